//! A node: one process, or one embedded instance, with one data directory and one id.

mod builder;
mod expiry;
mod first_cores;
mod life;
mod listening;
mod remote;
mod stopping;
mod timeouts;
mod twins;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
#[cfg(doc)]
use ringlite_replica::Error;
use ringlite_replica::{NodeAddress, Result, Status};

pub use self::builder::NodeBuilder;
pub(crate) use self::remote::Remote;
pub(crate) use self::stopping::StopStep;
use super::database::Database;
use crate::server::Doors;
use crate::server::http::HttpCaller;
use crate::stages::StageTimes;
use crate::storage::StorageError;
use crate::wire::DatabaseEntry;

/// Sessions of callers in this process; those of connections count from 1.
const EMBEDDED_SESSION_BIT: u64 = 1 << 63;

/// The reason why a node failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The settings are invalid or conflict.
    #[error("{what}")]
    Settings {
        /// The problem and its remedy.
        what: String,
    },
    /// The node cannot listen on its address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(Box<StorageError>),
    /// The cluster rejected the node.
    #[error("this node cannot join the cluster: {reason}")]
    Join {
        /// The leader's reason.
        reason: String,
    },
    /// The thread or the executor of a shard cannot be started.
    #[error("cannot start a shard on core {core}: {reason}")]
    Executor {
        /// The shard's CPU core.
        core: usize,
        /// The cause.
        reason: String,
    },
    /// The node stopped after a fatal error.
    #[error("the node stopped: {reason}")]
    Halted {
        /// The cause.
        reason: String,
    },
    /// No leader was found in time.
    #[error("no leader after {waited:?}: is a majority of the members running?")]
    NoLeader {
        /// The time spent waiting.
        waited: Duration,
    },
    /// The log is corrupt, and there is no leader to repair it from.
    #[error(
        "the log in {} is damaged, and there is no leader to repair it from: start the other \
         members; if there are none, restore a backup, or go on with what is left for sure by \
         `ringlite recover {}`",
        data.display(), data.display()
    )]
    NotRepaired {
        /// The data directory.
        data: PathBuf,
    },
}

impl From<StorageError> for NodeError {
    fn from(error: StorageError) -> Self {
        Self::Storage(Box::new(error))
    }
}

fn settings(what: impl Into<String>) -> NodeError {
    NodeError::Settings { what: what.into() }
}

fn stopped() -> NodeError {
    NodeError::Halted {
        reason: "it was asked to".into(),
    }
}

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
    thread: Option<life::ShardThread>,
    others: life::OtherShards,
    listens_at: Option<SocketAddr>,
    doors: Doors,
    remote: Remote,
    stopping: stopping::Stopping,
}

impl Node {
    /// Returns a builder for a node with the data directory `data`, which is created if missing.
    pub fn builder(data: impl AsRef<Path>) -> NodeBuilder {
        NodeBuilder::new(data.as_ref())
    }

    /// Opens a database, and creates it if it does not exist.
    ///
    /// On a follower, the handle forwards calls to the leader automatically, except for reads at
    /// the level [`ReadLevel::Local`](crate::ReadLevel::Local). A database of which this node has a
    /// copy can be opened without a leader.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this node has no such database, and no leader is found within 10 s.
    pub fn database(&self, name: &str) -> Result<Database> {
        self.remote.database(name)
    }

    /// Creates a database with the given page size. [`Node::database`] creates databases with pages
    /// of 4096 bytes.
    ///
    /// # Errors
    /// Fails if the database exists, or `page_size_bytes` is not a power of two from 512 to 65536.
    /// Returns [`Error::NotLeader`] if no leader is found within 10 s. After
    /// [`Error::OutcomeUnknown`], the database may or may not exist.
    pub fn create_database(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        self.remote.create_database(name, page_size_bytes)
    }

    /// Drops a database. Its sessions end, every node deletes its file, and its name can be reused.
    ///
    /// # Errors
    /// Fails if the database does not exist. Returns [`Error::NotLeader`] if no leader is found
    /// within 10 s. After [`Error::OutcomeUnknown`], the database may or may not exist.
    pub fn drop_database(&self, name: &str) -> Result<()> {
        self.remote.drop_database(name)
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
        self.remote.status()
    }

    /// Whether the node has stopped, on request or after a fatal error. [`Node::wait`] returns the
    /// reason.
    pub fn has_stopped(&self) -> bool {
        self.remote.commands.is_closed()
    }

    /// Returns the status of each shard, in shard order.
    ///
    /// # Errors
    /// [`Error::Stopped`], also if the node has not finished starting.
    pub fn shard_statuses(&self) -> Result<Vec<Status>> {
        block_on(self.shard_statuses_async())
    }

    /// Returns the latency of each commit stage since the node started, shard by shard. A follower
    /// records only the stages of its own log writes.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn stages(&self) -> Result<Vec<StageTimes>> {
        block_on(self.stages_async())
    }

    /// Waits until the cluster has a leader that serves requests, and returns it.
    ///
    /// # Errors
    /// Fails if there is none within `timeout`, or the node stops.
    pub fn wait_for_leader(
        &self,
        timeout: Duration,
    ) -> std::result::Result<NodeAddress, NodeError> {
        self.remote.wait_for_leader(timeout, || true)
    }

    /// Waits until each shard has a leader that serves.
    fn wait_for_all_leaders(&self, timeout: Duration) -> std::result::Result<(), NodeError> {
        let start = Instant::now();
        loop {
            let statuses = self.shard_statuses();
            let is_led = |status: &Status| status.leader.is_some();
            if statuses.is_ok_and(|statuses| statuses.iter().all(is_led)) {
                return Ok(());
            }
            if start.elapsed() >= timeout || self.remote.commands.is_closed() {
                return Err(NodeError::NoLeader {
                    waited: start.elapsed(),
                });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns the listen address, if any. If port 0 was requested, it has the actual port.
    pub fn listens_at(&self) -> Option<SocketAddr> {
        self.listens_at
    }

    /// From now on callers of HTTP come here. To be called once.
    pub(crate) fn open_http(&self) -> flume::Receiver<HttpCaller> {
        self.doors.open_http()
    }

    /// The steps of a stop that the HTTP thread performs. To be called once.
    pub(crate) fn stop_steps(&self) -> flume::Receiver<StopStep> {
        self.stopping.subscribe()
    }

    /// The node as other parts of its process reach it.
    pub(crate) fn remote(&self) -> Remote {
        self.remote.clone()
    }

    /// Returns a function that stops the node from any thread.
    pub fn stopper(&self) -> impl Fn() + Send + Sync + use<> {
        let (stopping, commands) = (self.stopping.clone(), self.remote.commands.clone());
        move || stopping.begin(&commands)
    }

    /// Waits until the node has stopped.
    ///
    /// # Errors
    /// Returns the fatal error that stopped the node, if any.
    pub fn wait(mut self) -> std::result::Result<(), NodeError> {
        self.join()
    }

    /// Shuts the node down gracefully, and waits until it has stopped.
    ///
    /// # Errors
    /// Returns the fatal error that stopped the node earlier, if any.
    pub fn stop(mut self) -> std::result::Result<(), NodeError> {
        self.stopping.begin(&self.remote.commands);
        self.join()
    }

    fn join(&mut self) -> std::result::Result<(), NodeError> {
        // The drop after `wait` or `stop` must not wait again: the HTTP thread may end without
        // taking another step.
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        let first = life::end_of(thread);
        let ended = self.others.wait().and(first);
        self.stopping.finish();
        ended
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Node").finish_non_exhaustive()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stopping.begin(&self.remote.commands);
        let _logs = self.remote.cores.logs();
        if let Err(error) = self.join() {
            error!("{error}");
        }
    }
}
