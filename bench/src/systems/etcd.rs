//! etcd: three nodes, puts and ranges over gRPC, as its own clients ask.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use prost::Message;

use crate::error::LoadError;
use crate::load::Client;
use crate::operation::Operation;
use crate::systems::grpc::Grpc;
use crate::systems::remote::Replicated;
use crate::workload::VALUE_BYTES;

pub(super) const PROGRAM: &str = "etcd";
pub(super) const SETTINGS: &str = "the defaults, with --max-txn-ops 1024: the log is synced before \
     a commit is acknowledged; puts and linearizable ranges over gRPC to the leader, connections \
     kept open";

/// Keys that one transaction of the preparation writes.
const SEED_STEP: i64 = 250;

/// The arguments of node `id`, given the client and peer addresses of all nodes.
pub(super) fn arguments(
    directory: &Path,
    clients: &[String],
    peers: &[String],
    id: usize,
) -> Vec<String> {
    let members: Vec<String> = (1..)
        .zip(peers)
        .map(|(id, peer)| format!("n{id}=http://{peer}"))
        .collect();
    let data = directory.join(format!("node-{id}"));
    let [client, peer] = [clients, peers].map(|all| format!("http://{}", all[id - 1]));
    let words = [
        "--name",
        &format!("n{id}"),
        "--data-dir",
        &data.to_string_lossy(),
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
        "--initial-cluster",
        &members.join(","),
        "--initial-cluster-token",
        "ringlite-bench",
        "--initial-cluster-state",
        "new",
        "--max-txn-ops",
        "1024",
        "--logger",
        "zap",
        "--log-level",
        "error",
    ];
    words.map(str::to_owned).into()
}

/// A connection to the leader.
pub(crate) struct Etcd {
    connection: Grpc,
    /// The keys of its rows begin with this, and no other connection's do.
    number: u64,
    rows: u64,
}

// The messages of etcd's `rpc.proto`, with the fields that are needed here.

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeAnswer {
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Transaction {
    #[prost(message, repeated, tag = "2")]
    success: Vec<Act>,
}

#[derive(Clone, PartialEq, Message)]
struct Act {
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(uint64, tag = "6")]
    term: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

impl Client for Etcd {
    /// Only the leader itself says so: others name an id.
    async fn to_leader_by(address: SocketAddr) -> Result<Option<Self>, LoadError> {
        let mut client = Self::to_follower(address).await?;
        let status = client.status().await?;
        let leads = status
            .header
            .is_some_and(|header| header.member == status.leader);
        Ok(leads.then_some(client))
    }

    async fn to_follower(address: SocketAddr) -> Result<Self, LoadError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Ok(Self {
            connection: Grpc::dial(address).await?,
            number: NEXT.fetch_add(1, Ordering::Relaxed),
            rows: 0,
        })
    }

    fn leader(&self) -> SocketAddr {
        self.connection.host()
    }

    async fn perform(&mut self, operation: Operation) -> Result<(), LoadError> {
        match operation {
            Operation::Insert(row) => {
                let key = self.next_row();
                self.put(Put { key, value: row }).await
            }
            Operation::Upsert(key, value) => {
                let key = key_name(key);
                self.put(Put { key, value }).await
            }
            Operation::InsertAll(rows) | Operation::InsertMany(rows) => {
                let rows = rows.into_iter();
                let puts = rows.map(|value| Put {
                    key: self.next_row(),
                    value,
                });
                let puts = puts.collect();
                self.put_all(puts).await
            }
            Operation::SeedKeys(first, end) => {
                let step = usize::try_from(SEED_STEP).unwrap_or(1);
                for first in (first..end).step_by(step) {
                    let keys = first..end.min(first + SEED_STEP);
                    let puts = keys.map(|key| Put {
                        key: key_name(key),
                        value: vec![0; VALUE_BYTES],
                    });
                    self.put_all(puts.collect()).await?;
                }
                Ok(())
            }
            Operation::Read(key) => {
                let range = Range { key: key_name(key) };
                let method = "/etcdserverpb.KV/Range";
                let found: RangeAnswer = self.connection.call(method, &range).await?;
                if found.count == 0 {
                    return Err(LoadError::Answer("nothing has the key".to_owned()));
                }
                Ok(())
            }
            Operation::Define(_)
            | Operation::Execute(_)
            | Operation::SeedOrders
            | Operation::ReadAndWrite(_)
            | Operation::Order(_) => Err(LoadError::Unsupported),
        }
    }
}

impl Replicated for Etcd {
    fn write_marker(number: i64) -> Operation {
        Operation::Upsert(number, Vec::new())
    }

    /// A node serves a linearizable read only after it has applied all earlier commits.
    async fn has_marker(address: SocketAddr, number: i64) -> Result<bool, LoadError> {
        let mut client = Self::to_follower(address).await?;
        client.perform(Operation::Read(number)).await.map(|()| true)
    }

    async fn term(address: SocketAddr) -> Result<u64, LoadError> {
        Ok(Self::to_follower(address).await?.status().await?.term)
    }
}

impl Etcd {
    async fn status(&mut self) -> Result<Status, LoadError> {
        let method = "/etcdserverpb.Maintenance/Status";
        self.connection.call(method, &()).await
    }

    fn next_row(&mut self) -> Vec<u8> {
        self.rows += 1;
        format!("row/{}/{}", self.number, self.rows).into()
    }

    async fn put(&mut self, put: Put) -> Result<(), LoadError> {
        self.connection.call("/etcdserverpb.KV/Put", &put).await
    }

    async fn put_all(&mut self, puts: Vec<Put>) -> Result<(), LoadError> {
        let acts = puts.into_iter().map(|put| Act { put: Some(put) });
        let transaction = Transaction {
            success: acts.collect(),
        };
        let method = "/etcdserverpb.KV/Txn";
        self.connection.call(method, &transaction).await
    }
}

fn key_name(key: i64) -> Vec<u8> {
    format!("pair/{key}").into()
}
