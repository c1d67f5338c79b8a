//! The handle through which any thread reaches a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_replica::{Error, NodeAddress, Result, Status};

use super::error::NodeError;
use crate::deadline;
use crate::machine::cores::WorkerCores;
use crate::server::Admission;
use crate::server::http::HttpAccess;
use crate::shard::commands::{Commands, ShardCommand, query};
use crate::shard::handles::Shards;
use crate::tls::Tls;

/// A node as other parts of its process reach it, which do not keep it alive.
#[derive(Clone)]
pub struct NodeHandle {
    /// Those of its first shard, which forms the cluster and lives as long as the node.
    pub(super) commands: Commands,
    pub shards: Shards,
    /// Counts the sessions of this process.
    pub sessions: Arc<AtomicU64>,
    /// Counts the connections.
    pub admission: Arc<Admission>,
    /// The advertised address; empty if it does not listen.
    pub address: String,
    /// The data directory.
    pub data: PathBuf,
    pub tls: Option<Arc<Tls>>,
    /// For threads beside the shards.
    pub cores: WorkerCores,
    pub http_access: Arc<HttpAccess>,
    /// The SQLite extensions that the node loads.
    pub extensions: Arc<[ringlite_vfs::Extension]>,
}

impl NodeHandle {
    pub fn has_stopped(&self) -> bool {
        self.commands.is_closed()
    }

    /// The status of the first shard, if it is running.
    pub fn status(&self) -> Option<Status> {
        block_on(self.status_async())
    }

    pub async fn status_async(&self) -> Option<Status> {
        query(&self.commands, ShardCommand::Status).await.ok()
    }

    pub(super) fn shard_statuses(&self) -> Result<Vec<Status>> {
        block_on(self.ask_all(ShardCommand::Status))
    }

    /// Waits until each shard has a leader that serves.
    pub(super) fn wait_for_all_leaders(
        &self,
        timeout: Duration,
    ) -> std::result::Result<(), NodeError> {
        let start = Instant::now();
        loop {
            let statuses = self.shard_statuses();
            let is_led = |status: &Status| status.leader.is_some();
            if statuses.is_ok_and(|statuses| statuses.iter().all(is_led)) {
                return Ok(());
            }
            if start.elapsed() >= timeout || self.has_stopped() {
                return Err(NodeError::NoLeader {
                    waited: start.elapsed(),
                });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Asks each shard, in order.
    pub async fn ask_all<T>(
        &self,
        question: fn(flume::Sender<T>) -> ShardCommand,
    ) -> Result<Vec<T>> {
        let mut answers = Vec::new();
        for shard in self.shards.all().ok_or(Error::Stopped)? {
            answers.push(query(&shard.commands, question).await?);
        }
        Ok(answers)
    }

    /// Gives up as soon as the leader is not wanted any more.
    pub fn wait_for_leader(
        &self,
        timeout: Duration,
        is_wanted: impl Fn() -> bool,
    ) -> std::result::Result<NodeAddress, NodeError> {
        let start = Instant::now();
        let deadline = deadline::after(timeout);
        loop {
            if let Some(leader) = self.status().and_then(|status| status.leader) {
                return Ok(leader);
            }
            if Instant::now() >= deadline || self.commands.is_closed() || !is_wanted() {
                return Err(NodeError::NoLeader {
                    waited: start.elapsed(),
                });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
