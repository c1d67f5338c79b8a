//! A node of hiqlite, and the load on its cluster from within this process, as hiqlite is used.
//!
//! `ringlite-bench` starts `ringlite-bench-hiqlite ID DATA RAFT,API RAFT,API RAFT,API`, and sends
//! it requests on standard input. Each request and each response is a line of JSON.

#![expect(dead_code, reason = "it needs only parts of the benchmark's files")]

#[path = "../../src/generator.rs"]
mod generator;
#[path = "../../src/tables.rs"]
mod tables;
#[path = "../../src/workload.rs"]
mod workload;

use std::borrow::Cow;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use hiqlite::{Client, LogSync, Node, NodeConfig, Param, Params};
use serde::Deserialize;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::timeout;

use crate::generator::{Caller, FAILURE_PAUSE, Load, Outcome};
use crate::workload::{Operation, Parameter, Statement, Workload, only_reads};

/// The same as in Ringlite's nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The version that Cargo.toml pins.
const HIQLITE_VERSION: &str = "0.15.3";
/// These equal the timeouts with which the failover of other systems is measured.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Fails unless this node is the leader, and all nodes vote.
    CheckLeader,
    Execute(Vec<Operation>),
    /// Appends a row, and retries until that succeeds.
    Append,
    Load(Load),
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments == ["--version"] {
        println!("hiqlite {HIQLITE_VERSION}");
        return Ok(());
    }
    let client = start(&arguments).await?;
    let mut lines = std::io::stdin().lines();
    while let Some(line) = block_in_place(|| lines.next()) {
        let result = serve(client.clone(), serde_json::from_str(&line?)?).await;
        let result = result.map_err(|error| format!("{error:#}"));
        println!("{}", serde_json::to_string(&result)?);
    }
    Ok(())
}

async fn start(arguments: &[String]) -> Result<Client> {
    let [id, data, members @ ..] = arguments else {
        bail!("usage: ringlite-bench-hiqlite ID DATA RAFT,API...");
    };
    let node_id = id.parse()?;
    let mut nodes = Vec::new();
    for (id, addresses) in (1..).zip(members) {
        let (addr_raft, addr_api) = addresses.split_once(',').context("RAFT,API")?;
        nodes.push(Node {
            id,
            addr_raft: addr_raft.to_owned(),
            addr_api: addr_api.to_owned(),
        });
    }
    let config = NodeConfig {
        node_id,
        nodes,
        listen_addr_api: Cow::Borrowed("127.0.0.1"),
        listen_addr_raft: Cow::Borrowed("127.0.0.1"),
        data_dir: data.clone().into(),
        wal_sync: LogSync::Immediate,
        secret_raft: "only-on-loopback-raft".to_owned(),
        secret_api: "only-on-loopback-api-".to_owned(),
        ..NodeConfig::default()
    };
    let client = hiqlite::start_node(config).await?;
    client.wait_until_healthy_db().await;
    Ok(client)
}

async fn serve(mut client: Client, request: Request) -> Result<Outcome> {
    match request {
        Request::CheckLeader => {
            let members = client.metrics_db().await?.membership_config;
            ensure!(client.is_leader_db().await && members.voter_ids().count() == 3);
        }
        Request::Execute(operations) => {
            for operation in operations {
                client.call(&operation).await?;
            }
        }
        Request::Append => {
            let append = Workload::Append.operation(&mut fastrand::Rng::new());
            let retries = async {
                while !matches!(
                    timeout(ATTEMPT_TIMEOUT, client.call(&append)).await,
                    Ok(Ok(()))
                ) {
                    smol::Timer::after(FAILURE_PAUSE).await;
                }
            };
            timeout(FAILOVER_TIMEOUT, retries).await?;
        }
        Request::Load(load) => {
            let start = Instant::now();
            let tasks = (0..load.clients).map(|number| load.drive(client.clone(), number, start));
            return Ok(JoinSet::from_iter(tasks)
                .join_all()
                .await
                .into_iter()
                .collect());
        }
    }
    Ok(Outcome::default())
}

impl Caller for Client {
    async fn call(&mut self, operation: &[Statement]) -> Result<()> {
        match operation {
            [only] if only_reads(operation) => {
                let rows = self
                    .query_consistent(only.sql.clone(), parameters(only))
                    .await?;
                ensure!(!rows.is_empty(), "a query has returned no row");
            }
            [only] => _ = self.execute(only.sql.clone(), parameters(only)).await?,
            _ => {
                let statements = operation.iter().map(|it| (it.sql.clone(), parameters(it)));
                for result in self.txn(Vec::from_iter(statements)).await? {
                    result?;
                }
            }
        }
        Ok(())
    }
}

fn parameters(statement: &Statement) -> Params {
    let parameters = statement.parameters.iter().cloned();
    Params::from_iter(parameters.map(|parameter| match parameter {
        Parameter::Integer(integer) => Param::Integer(integer),
        Parameter::Real(real) => Param::Real(real),
        Parameter::Text(text) => Param::Text(text),
        Parameter::Blob(bytes) => Param::Blob(bytes),
    }))
}
