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

/// Why a node does not start, or has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The settings do not make sense together.
    #[error("{what}")]
    Settings {
        /// What does not, and what to do.
        what: String,
    },
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// Why not.
        source: std::io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(Box<StorageError>),
    /// The cluster does not take the node.
    #[error("this node cannot join the cluster: {reason}")]
    Join {
        /// What the leader says.
        reason: String,
    },
    /// The thread or the executor of a shard cannot be started.
    #[error("cannot start a shard on core {core}: {reason}")]
    Executor {
        /// The core.
        core: usize,
        /// What stands in the way.
        reason: String,
    },
    /// The node had to stop.
    #[error("the node stopped: {reason}")]
    Halted {
        /// Why.
        reason: String,
    },
    /// No leader was found in time.
    #[error("no leader after {waited:?}: is a majority of the members running?")]
    NoLeader {
        /// How long it was waited for.
        waited: Duration,
    },
    /// The log is damaged, and the node may have been alone or not.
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

/// A running node. Dropping it stops it, and waits for that as [`Node::stop`] does: up to some ten
/// seconds, since what is committed goes into the database files first.
pub struct Node {
    thread: Option<life::ShardThread>,
    others: life::OtherShards,
    listens_at: Option<SocketAddr>,
    doors: Doors,
    remote: Remote,
    stopping: stopping::Stopping,
}

impl Node {
    /// Settings for a node with its data in `data`, which is created if it is missing.
    pub fn builder(data: impl AsRef<Path>) -> NodeBuilder {
        NodeBuilder::new(data.as_ref())
    }

    /// The database of this name, created if there is none.
    ///
    /// On a node that does not lead, its calls go to the leader by themselves, except for reads at
    /// the level [`ReadLevel::Local`](crate::ReadLevel::Local). One that this node has a copy of
    /// can also be had while there is no leader.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if this node has no such database, and no leader is found within 10 s.
    pub fn database(&self, name: &str) -> Result<Database> {
        self.remote.database(name)
    }

    /// Creates a database with pages of a certain size, which stays what it is for ever.
    /// [`Node::database`] creates them with pages of 4096 bytes.
    ///
    /// # Errors
    /// If there is one of this name, or `page_size_bytes` is no power of two from 512 to 65536;
    /// [`Error::NotLeader`] if no leader is found within 10 s; after [`Error::OutcomeUnknown`] it
    /// may be there or not.
    pub fn create_database(&self, name: &str, page_size_bytes: u32) -> Result<()> {
        self.remote.create_database(name, page_size_bytes)
    }

    /// Drops a database: what is open on it is ended, its file is removed on every node, and its
    /// name is free.
    ///
    /// # Errors
    /// If there is none of this name; [`Error::NotLeader`] if no leader is found within 10 s; after
    /// [`Error::OutcomeUnknown`] it may be there or not.
    pub fn drop_database(&self, name: &str) -> Result<()> {
        self.remote.drop_database(name)
    }

    /// The databases as this node has applied them, by name.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn databases(&self) -> Result<Vec<DatabaseEntry>> {
        block_on(self.databases_async())
    }

    /// Where the node stands, as its first shard has it; `None` before it has started and after it
    /// has stopped.
    pub fn status(&self) -> Option<Status> {
        self.remote.status()
    }

    /// Whether it has stopped, because it was told to or could not go on. [`Node::wait`] tells
    /// which.
    pub fn has_stopped(&self) -> bool {
        self.remote.commands.is_closed()
    }

    /// Where each of its shards stands, in order.
    ///
    /// # Errors
    /// [`Error::Stopped`], also before it has started.
    pub fn shard_statuses(&self) -> Result<Vec<Status>> {
        block_on(self.shard_statuses_async())
    }

    /// How long each stage of the commits that this node led has taken, since it was started: those
    /// of its shards one behind the other. On a node that does not lead only those of its own log
    /// have been gone through.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn stages(&self) -> Result<Vec<StageTimes>> {
        block_on(self.stages_async())
    }

    /// Waits until a leader serves.
    ///
    /// # Errors
    /// If none does within `timeout`, or the node stops.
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

    /// Where it listens, if it does; with the port that the system has chosen if it was told 0.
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

    /// A handle that stops the node from elsewhere.
    pub fn stopper(&self) -> impl Fn() + Send + Sync + use<> {
        let (stopping, commands) = (self.stopping.clone(), self.remote.commands.clone());
        move || stopping.begin(&commands)
    }

    /// Waits until the node has stopped.
    ///
    /// # Errors
    /// If it stopped because it could not go on.
    pub fn wait(mut self) -> std::result::Result<(), NodeError> {
        self.join()
    }

    /// Stops the node and waits for it.
    ///
    /// # Errors
    /// If it could not go on before.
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
