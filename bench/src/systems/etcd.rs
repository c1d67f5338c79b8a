//! etcd with its defaults: puts and linearizable ranges over gRPC, in place of SQL.

use std::net::SocketAddr;

use anyhow::Result;
use prost::Message;

use super::Site;
use super::grpc::Grpc;
use super::remote::{Client, Remote, check_rows};
use super::site::list;
use crate::tables::PUT;
use crate::workload::Parameter::{Blob, Integer};
use crate::workload::{APPEND, READ, Statement};

pub(super) fn start(site: &Site<'_>) -> Result<Remote<Etcd>> {
    let members = list(|id| format!("n{id}=http://{}", site.peers[id - 1]));
    let nodes = site.spawn_all(|id, command| {
        let [client, peer] =
            [&site.clients, &site.peers].map(|all| format!("http://{}", all[id - 1]));
        command.args(["--name", &format!("n{id}"), "--initial-cluster", &members]);
        command.args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ]);
        command.args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ]);
        command
            .args(["--log-level", "error", "--data-dir"])
            .arg(site.data(id))
    })?;
    Remote::new(nodes, &site.clients)
}

pub(super) struct Etcd {
    connection: Grpc,
    /// The key of the last appended row. It starts at a random number, and ascends.
    row: u64,
}

// The messages of etcd's `rpc.proto`, with the fields that are needed here.

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(string, tag = "1")]
    key: String,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Transaction {
    #[prost(message, repeated, tag = "2")]
    success: Vec<Step>,
}

#[derive(Clone, PartialEq, Message)]
struct Step {
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

impl Client for Etcd {
    async fn connect(address: SocketAddr) -> Result<Self> {
        Ok(Self {
            connection: Grpc::dial(address).await?,
            row: fastrand::u64(..u64::MAX / 2),
        })
    }

    async fn leads(&mut self, _: SocketAddr) -> Result<bool> {
        let status: Status = self
            .connection
            .call("/etcdserverpb.Maintenance/Status", &())
            .await?;
        Ok(status.header.is_some_and(|it| it.member == status.leader))
    }

    async fn request(&mut self, statements: &[Statement]) -> Result<()> {
        let mut puts = Vec::new();
        for statement in statements {
            let (key, value) = match (&*statement.sql, &statement.parameters[..]) {
                (READ, [Integer(key)]) => {
                    let key = format!("pair/{key}");
                    let range = self
                        .connection
                        .call("/etcdserverpb.KV/Range", &Range { key })
                        .await;
                    let RangeResponse { count } = range?;
                    return check_rows(statements, usize::try_from(count)?);
                }
                (PUT, [Integer(key), Blob(value)]) => (format!("pair/{key}"), value.clone()),
                (APPEND, [Blob(value)]) => {
                    self.row += 1;
                    (format!("item/{}", self.row), value.clone())
                }
                // These create and fill the tables of workloads that etcd does not run.
                _ => return Ok(()),
            };
            puts.push(Put { key, value });
        }
        if let [put] = &puts[..] {
            return self.connection.call("/etcdserverpb.KV/Put", put).await;
        }
        let success = puts
            .into_iter()
            .map(|put| Step { put: Some(put) })
            .collect();
        self.connection
            .call("/etcdserverpb.KV/Txn", &Transaction { success })
            .await
    }
}
