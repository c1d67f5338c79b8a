//! Rolls back uncommitted transactions and starts a new epoch.

use std::sync::Arc;

use crate::database::Database;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::sync::atomic::Ordering;
use crate::{lock, write_lock};

impl Database {
    /// Cuts off everything after the commit `to`, which is committed for good, and begins a new
    /// epoch.
    ///
    /// Connections that are open on the old epoch get `SQLITE_IOERR` from whatever they read, write
    /// or lock from now on, and can only be closed; what their page caches still answer must not
    /// leave the node. They may live on for any time, in any state and on any thread. Commits that
    /// were not captured are gone. A backfill goes on in the new epoch, because what it writes has
    /// committed at or before `to`.
    ///
    /// Fails with [`VfsError::UnknownCommitPoint`] if `to` itself was cut off earlier or lies
    /// before the last restart of the WAL, and with [`VfsError::SnapshotTooOld`] if the file holds
    /// newer pages already; both without any effect.
    pub fn roll_back(&self, to: &CommitPoint) -> Result<(), VfsError> {
        let inner = &*self.inner;
        let _act = lock(&inner.acts);
        // From here no commit is noted and none is captured. A transaction of SQL that has WRITE
        // cannot be waited for (its session may be asleep), and need not be: the new epoch takes
        // from the old one only what had committed long before.
        let mut history = lock(&inner.history);
        let to = &inner.require(&history, to)?;
        let mut current = write_lock(&inner.current);
        inner.require_above_backfill(&current, to)?;
        let generation = history.generation() + 1;
        let next = current.succeed(inner.page_size, &to.header, generation);
        history.roll_back(to, generation);
        inner.changed.store(false, Ordering::Release);
        *current = Arc::new(next);
        Ok(())
    }
}
