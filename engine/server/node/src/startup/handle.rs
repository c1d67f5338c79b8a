//! The handle through which any thread reaches a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_os::deadline;
use ringlite_os::transport::Transport;
use ringlite_replica::Status;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_types::{Error, NodeAddress, Result};

use super::error::NodeError;
use crate::server::Admission;
use crate::server::http::HttpAccess;
use crate::shard::commands::{Commands, ShardCommand, query};
use crate::shard::handles::Shards;

/// A handle by which other threads reach a node. It does not keep the node running.
#[derive(Clone)]
pub struct NodeHandle {
    /// The command channel of the first shard, which forms the cluster and lives as long as the
    /// node.
    pub(super) commands: Commands,
    /// The node's shards.
    pub shards: Shards,
    /// The counter from which sessions in this process take their ids.
    pub sessions: Arc<AtomicU64>,
    /// Counts the connections.
    pub admission: Arc<Admission>,
    /// The advertised address; empty if it does not listen.
    pub address: String,
    /// The data directory.
    pub data: PathBuf,
    /// How the node connects to others, and its TLS configuration.
    pub transport: Transport,
    /// The cores for threads other than the shards'.
    pub cores: WorkerCores,
    /// The allowed HTTP hosts and origins.
    pub http_access: Arc<HttpAccess>,
    /// The SQLite extensions that the node loads.
    pub extensions: Arc<[ringlite_vfs::Extension]>,
}

impl NodeHandle {
    /// Whether the first shard has stopped.
    pub fn has_stopped(&self) -> bool {
        self.commands.is_closed()
    }

    /// The status of the first shard, if it is running.
    pub fn status(&self) -> Option<Status> {
        block_on(self.status_async())
    }

    /// As [`Self::status`], without blocking.
    pub async fn status_async(&self) -> Option<Status> {
        query(&self.commands, ShardCommand::Status).await.ok()
    }

    pub(super) fn shard_statuses(&self) -> Result<Vec<Status>> {
        block_on(self.query_all(ShardCommand::Summary))
    }

    /// Waits until each shard has a leader that is serving.
    pub(super) fn wait_for_all_leaders(
        &self,
        timeout: Duration,
    ) -> std::result::Result<(), NodeError> {
        let start = Instant::now();
        loop {
            let statuses = self.shard_statuses();
            let has_leader = |status: &Status| status.leader.is_some();
            if statuses.is_ok_and(|statuses| statuses.iter().all(has_leader)) {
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

    /// Queries each shard, in order.
    ///
    /// # Errors
    /// A shard is not running.
    pub async fn query_all<T>(
        &self,
        command: fn(flume::Sender<T>) -> ShardCommand,
    ) -> Result<Vec<T>> {
        let mut responses = Vec::new();
        for shard in self.shards.all().ok_or(Error::Stopped)? {
            responses.push(query(&shard.commands, command).await?);
        }
        Ok(responses)
    }

    /// Waits until the first shard has a leader, and returns it.
    ///
    /// # Errors
    /// The timeout expires, the node stops, or `is_wanted` returns false.
    pub fn wait_for_leader(
        &self,
        timeout: Duration,
        is_wanted: impl Fn() -> bool,
    ) -> std::result::Result<NodeAddress, NodeError> {
        let start = Instant::now();
        let deadline = deadline::after(timeout);
        loop {
            let status = block_on(query(&self.commands, ShardCommand::Summary)).ok();
            if let Some(leader) = status.and_then(|status| status.leader) {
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
