//! The handle of a running node.

mod async_methods;
mod builder;
mod leadership;

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::block_on;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::startup::{NodeError, NodeHandle, RunningNode};
use ringlite_protocol::DatabaseEntry;
use ringlite_replica::Status;
use ringlite_router::Router;
#[cfg(doc)]
use ringlite_types::Error;
use ringlite_types::statistics::StageTimes;
use ringlite_types::{NodeAddress, Result};
use tempfile::TempDir;

pub use self::builder::NodeBuilder;
use crate::database::Database;
use crate::registry::Registry;

/// A running node, embedded in this process.
///
/// ```no_run
/// use std::time::Duration;
///
/// let node = ringlite::Node::builder("data").listen("127.0.0.1:9001").start()?;
/// let leader = node.wait_for_leader(Duration::from_secs(10))?;
/// println!("the leader is at {}", leader.address);
/// node.database("app")?.execute("CREATE TABLE IF NOT EXISTS pets (name TEXT)", ())?;
/// node.stop()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Dropping a node stops it and blocks like [`Node::stop`]. This can take about ten seconds,
/// because the node first checkpoints its databases.
pub struct Node {
    runtime: RunningNode,
    router: Arc<Router>,
    procedures: Arc<Registry>,
    /// Removed after the node has stopped.
    directory: Option<TempDir>,
}

impl Node {
    fn new(runtime: RunningNode, procedures: Arc<Registry>) -> Self {
        let router = Arc::new(Router::new(runtime.handle().clone()));
        Self {
            runtime,
            router,
            procedures,
            directory: None,
        }
    }

    /// Returns a builder for a node with the data directory `data`, which is created if missing.
    pub fn builder(data: impl AsRef<Path>) -> NodeBuilder {
        NodeBuilder::new(data.as_ref())
    }

    /// Starts a node for a test. It has no port, and its data is deleted when it stops.
    ///
    /// ```
    /// let node = ringlite::Node::temporary()?;
    /// node.database("app")?.execute("CREATE TABLE pets (name TEXT)", ())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those of [`NodeBuilder::start`].
    pub fn temporary() -> std::result::Result<Self, NodeError> {
        Self::temporary_with(|builder| builder)
    }

    /// Like [`Node::temporary`], with the procedures and settings that `configure` adds.
    ///
    /// # Errors
    /// Those of [`NodeBuilder::start`].
    pub fn temporary_with(
        configure: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> std::result::Result<Self, NodeError> {
        let directory = TempDir::with_prefix("ringlite-").map_err(|error| NodeError::Settings {
            what: format!("cannot create a temporary directory, so set TMPDIR to another: {error}"),
        })?;
        let builder = Self::builder(directory.path().join("data")).save_power(true);
        let mut node = configure(builder).start()?;
        node.directory = Some(directory);
        Ok(node)
    }

    /// Allows the next node in the empty directory `data` to start a new cluster, like `ringlite
    /// init`. A node that other machines can reach needs that, because its disk may only be lost or
    /// not mounted. Call it once, on an operator's command, and never at each start.
    ///
    /// # Errors
    /// The directory belongs to a node, or cannot be written.
    pub fn init(data: impl AsRef<Path>) -> std::result::Result<(), NodeError> {
        ringlite_node::startup::init(data.as_ref())
    }

    /// Opens a database, and creates it if it does not exist.
    ///
    /// On a follower, the handle forwards calls to the leader automatically, except for reads at
    /// the level [`ReadLevel::Local`](ringlite_protocol::read_level::ReadLevel::Local). A
    /// database of which this node has a copy can be opened without a leader.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this node has no such database, and no leader is found within 10 s.
    pub fn database(&self, name: &str) -> Result<Database> {
        Ok(Database::new(self.router.connect(name)?, &self.procedures))
    }

    /// Creates a database with the given page size. [`Node::database`] creates databases with pages
    /// of 4096 bytes.
    ///
    /// # Errors
    /// Fails if the database exists, or `page_size_bytes` is not a power of two from 512 to 65536.
    /// Returns [`Error::NotLeader`] if no leader is found within 10 s. After
    /// [`Error::OutcomeUnknown`], the database may or may not exist.
    pub fn create_database(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        self.router.create_database(name, page_size_bytes)
    }

    /// Drops a database. Its sessions end, every node deletes its file, and its name can be reused.
    ///
    /// # Errors
    /// Fails if the database does not exist. Returns [`Error::NotLeader`] if no leader is found
    /// within 10 s. After [`Error::OutcomeUnknown`], the database may or may not exist.
    pub fn drop_database(&self, name: &str) -> Result<()> {
        self.router.drop_database(name)
    }

    /// Lists the databases that this node has applied, sorted by name.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn databases(&self) -> Result<Vec<DatabaseEntry>> {
        block_on(self.databases_async())
    }

    /// Returns the status of the node's first shard, or `None` if the node has not finished
    /// starting or has stopped.
    pub fn status(&self) -> Option<Status> {
        self.handle().status()
    }

    /// Whether the node has stopped, on request or after a fatal error. [`Node::wait`] returns the
    /// reason.
    pub fn has_stopped(&self) -> bool {
        self.handle().has_stopped()
    }

    /// Returns the status of each shard, in shard order.
    ///
    /// # Errors
    /// [`Error::Stopped`], also if the node has not finished starting.
    pub fn shard_statuses(&self) -> Result<Vec<Status>> {
        block_on(self.shard_statuses_async())
    }

    /// For the benchmark: the latency of each commit stage, shard by shard.
    #[doc(hidden)]
    pub fn stages(&self) -> Result<Vec<StageTimes>> {
        Ok(block_on(self.handle().query_all(ShardCommand::Stages))?.concat())
    }

    /// Waits until the cluster has a leader that serves requests, and returns it.
    ///
    /// # Errors
    /// Fails if there is none within `timeout`, or the node stops.
    pub fn wait_for_leader(
        &self,
        timeout: Duration,
    ) -> std::result::Result<NodeAddress, NodeError> {
        self.handle().wait_for_leader(timeout, || true)
    }

    /// Returns the listen address, if any. If port 0 was requested, it has the actual port.
    pub fn listens_at(&self) -> Option<SocketAddr> {
        self.runtime.listens_at()
    }

    /// The node's runtime and session layer, for Ringlite's own front ends. Not a stable API.
    #[doc(hidden)]
    pub fn internals(&self) -> (&RunningNode, &Arc<Router>) {
        (&self.runtime, &self.router)
    }

    fn handle(&self) -> &NodeHandle {
        self.runtime.handle()
    }

    /// Returns a function that stops the node from any thread.
    pub fn stopper(&self) -> impl Fn() + Send + Sync + use<> {
        self.runtime.stopper()
    }

    /// Waits until the node has stopped.
    ///
    /// # Errors
    /// Returns the fatal error that stopped the node, if any.
    pub fn wait(self) -> std::result::Result<(), NodeError> {
        self.runtime.wait()
    }

    /// Shuts the node down gracefully, and waits until it has stopped.
    ///
    /// # Errors
    /// Returns the fatal error that stopped the node earlier, if any.
    pub fn stop(self) -> std::result::Result<(), NodeError> {
        self.runtime.stop()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Node").finish_non_exhaustive()
    }
}
