//! Async versions of a node's methods. An operation that has started continues if its future is
//! dropped.

use std::sync::Arc;
use std::time::Duration;

use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::startup::NodeError;
use ringlite_protocol::DatabaseEntry;
use ringlite_replica::Status;
use ringlite_types::{NodeAddress, Result};

use super::{Node, NodeBuilder};
use crate::Database;
use crate::on_thread::{NoThread, on_thread};

impl From<NoThread> for NodeError {
    fn from(error: NoThread) -> Self {
        let what = error.to_string();
        Self::Settings { what }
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
    /// Async version of [`NodeBuilder::start`].
    ///
    /// # Errors
    /// See [`NodeBuilder::start`].
    pub async fn start_async(self) -> std::result::Result<Node, NodeError> {
        on_thread(move || self.start()).await?
    }
}

impl Node {
    /// Async version of [`Node::database`].
    ///
    /// # Errors
    /// See [`Node::database`].
    pub async fn database_async(&self, name: &str) -> Result<Database> {
        let (router, name) = (Arc::clone(&self.router), name.to_owned());
        let session = on_thread(move || router.connect(&name)).await??;
        Ok(Database::new(session, &self.procedures))
    }

    /// Async version of [`Node::create_database`].
    ///
    /// # Errors
    /// See [`Node::create_database`].
    pub async fn create_database_async(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        let (router, name) = (Arc::clone(&self.router), name.to_owned());
        on_thread(move || router.create_database(&name, page_size_bytes)).await?
    }

    /// Async version of [`Node::drop_database`].
    ///
    /// # Errors
    /// See [`Node::drop_database`].
    pub async fn drop_database_async(&self, name: &str) -> Result<()> {
        let (router, name) = (Arc::clone(&self.router), name.to_owned());
        on_thread(move || router.drop_database(&name)).await?
    }

    /// Async version of [`Node::databases`].
    ///
    /// # Errors
    /// See [`Node::databases`].
    pub async fn databases_async(&self) -> Result<Vec<DatabaseEntry>> {
        let mut databases = self
            .handle()
            .query_all(ShardCommand::Databases)
            .await?
            .concat();
        databases.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(databases)
    }

    /// Async version of [`Node::status`].
    pub async fn status_async(&self) -> Option<Status> {
        self.handle().status_async().await
    }

    /// Async version of [`Node::shard_statuses`].
    ///
    /// # Errors
    /// See [`Node::shard_statuses`].
    pub async fn shard_statuses_async(&self) -> Result<Vec<Status>> {
        self.handle().query_all(ShardCommand::Status).await
    }

    /// Async version of [`Node::wait_for_leader`].
    ///
    /// # Errors
    /// See [`Node::wait_for_leader`].
    pub async fn wait_for_leader_async(
        &self,
        timeout: Duration,
    ) -> std::result::Result<NodeAddress, NodeError> {
        let node = self.handle().clone();
        let (_waits, waiting) = flume::bounded::<()>(0);
        on_thread(move || node.wait_for_leader(timeout, || !waiting.is_disconnected())).await?
    }

    /// Async version of [`Node::wait`]. Dropping the future stops the node.
    ///
    /// # Errors
    /// See [`Node::wait`].
    pub async fn wait_async(self) -> std::result::Result<(), NodeError> {
        let _stops = Stops(self.stopper());
        on_thread(move || self.wait()).await?
    }

    /// Async version of [`Node::stop`].
    ///
    /// # Errors
    /// See [`Node::stop`].
    pub async fn stop_async(self) -> std::result::Result<(), NodeError> {
        on_thread(move || self.stop()).await?
    }
}
