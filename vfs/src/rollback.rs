//! Rolls back uncommitted transactions and starts a new epoch.

use std::sync::Arc;

use crate::database::Database;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::sync::atomic::Ordering;
use crate::{lock, write_lock};

impl Database {
    /// Discards all commits after `to`, which must be final, and begins a new epoch.
    ///
    /// Connections of the old epoch then get `SQLITE_IOERR` from every read, write or lock, and can
    /// only be closed. Results that they still produce from their page caches must not leave the
    /// node. They may stay open indefinitely, in any state and on any thread. Uncaptured commits
    /// are lost. A running checkpoint continues in the new epoch, because it writes only commits at
    /// or before `to`.
    ///
    /// Fails with [`VfsError::UnknownCommitPoint`] if `to` itself was rolled back or is before the
    /// last restart of the WAL, and with [`VfsError::SnapshotTooOld`] if the file already holds
    /// newer pages. Neither has any effect.
    pub fn roll_back(&self, to: &CommitPoint) -> Result<(), VfsError> {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        // From here on, no commit is recorded or captured. We cannot wait for an SQL transaction
        // that holds WRITE, since its session may be idle. Nor do we need to: the new epoch takes
        // only frames that were committed long before.
        let mut history = lock(&inner.history);
        let to = &inner.require(&history, to)?;
        let mut current = write_lock(&inner.current);
        inner.require_readable(&current, to)?;
        let generation = history.generation() + 1;
        let next = current.succeed(inner.page_size, &to.header, generation);
        history.roll_back(to, generation);
        inner.changed.store(false, Ordering::Release);
        *current = Arc::new(next);
        // A repair may have skipped a page because a commit that is now undone had replaced it.
        lock(&inner.unverified).report_again();
        Ok(())
    }
}
