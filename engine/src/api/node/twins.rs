//! The calls of a node for those who must not block. What has begun goes on if its future is
//! dropped.

use std::time::Duration;

use ringlite_replica::{NodeAddress, Result, Status};

use super::remote::ask;
use super::{Node, NodeBuilder, NodeError};
use crate::api::Database;
use crate::api::on_thread::{NoThread, on_thread};
use crate::shard::commands::ShardCommand;
use crate::stages::StageTimes;
use crate::wire::DatabaseEntry;

impl From<NoThread> for NodeError {
    fn from(error: NoThread) -> Self {
        super::settings(error.to_string())
    }
}

/// Stops a node when it is dropped, as the node itself does.
struct Stops<Stop: Fn()>(Stop);

impl<Stop: Fn()> Drop for Stops<Stop> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl NodeBuilder {
    /// [`NodeBuilder::start`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn start_async(self) -> std::result::Result<Node, NodeError> {
        on_thread(move || self.start()).await?
    }
}

impl Node {
    /// [`Node::database`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn database_async(&self, name: &str) -> Result<Database> {
        let (node, name) = (self.remote(), name.to_owned());
        on_thread(move || node.database(&name)).await?
    }

    /// [`Node::create_database`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn create_database_async(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        let (node, name) = (self.remote(), name.to_owned());
        on_thread(move || node.create_database(&name, page_size_bytes)).await?
    }

    /// [`Node::drop_database`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn drop_database_async(&self, name: &str) -> Result<()> {
        let (node, name) = (self.remote(), name.to_owned());
        on_thread(move || node.drop_database(&name)).await?
    }

    /// [`Node::databases`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn databases_async(&self) -> Result<Vec<DatabaseEntry>> {
        let mut databases = self.remote.ask_all(ShardCommand::Databases).await?.concat();
        databases.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(databases)
    }

    /// [`Node::status`], without blocking the thread.
    pub async fn status_async(&self) -> Option<Status> {
        ask(&self.remote.commands, ShardCommand::Status).await.ok()
    }

    /// [`Node::shard_statuses`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn shard_statuses_async(&self) -> Result<Vec<Status>> {
        self.remote.ask_all(ShardCommand::Status).await
    }

    /// [`Node::stages`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn stages_async(&self) -> Result<Vec<StageTimes>> {
        Ok(self.remote.ask_all(ShardCommand::Stages).await?.concat())
    }

    /// [`Node::wait_for_leader`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn wait_for_leader_async(
        &self,
        timeout: Duration,
    ) -> std::result::Result<NodeAddress, NodeError> {
        let node = self.remote();
        let (_waits, waiting) = flume::bounded::<()>(0);
        on_thread(move || node.wait_for_leader(timeout, || !waiting.is_disconnected())).await?
    }

    /// [`Node::wait`], without blocking the thread. To drop the future stops the node.
    ///
    /// # Errors
    /// The same.
    pub async fn wait_async(self) -> std::result::Result<(), NodeError> {
        let _stops = Stops(self.stopper());
        on_thread(move || self.wait()).await?
    }

    /// [`Node::stop`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn stop_async(self) -> std::result::Result<(), NodeError> {
        on_thread(move || self.stop()).await?
    }
}
