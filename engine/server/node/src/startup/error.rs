//! The errors of a node that fails to start, or stops.

use std::path::PathBuf;
use std::time::Duration;

use ringlite_log::StorageError;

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
    /// The backup that the node was to start from cannot be restored.
    #[error("cannot start from the backup: {reason}")]
    Restore {
        /// The cause.
        reason: String,
    },
    /// The node stopped without backing up its last changes, and no other member can do so.
    #[error(
        "the backup may lack the last changes until the cluster runs again, so keep its data \
         directories: {reason}"
    )]
    Backup {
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
        "the log in {} is corrupt, and there is no leader to repair it from: start the other \
         members; if there are none, restore a backup, or keep the intact part with `ringlite \
         recover {}`",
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

pub(super) fn settings(what: impl Into<String>) -> NodeError {
    NodeError::Settings { what: what.into() }
}

pub(super) fn stopped() -> NodeError {
    NodeError::Halted {
        reason: "on request".into(),
    }
}
