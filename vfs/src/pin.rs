//! Pins, which keep a commit readable without a connection.

use std::fmt;

use crate::database::Database;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::lock;
use crate::page_set::PageSet;
use crate::wal_position::WalPosition;

/// Keeps a commit readable by [`Database::read_pages_at`] until it is dropped: no checkpoint passes
/// it, and the WAL is not restarted. It is meant for long reads such as a backup, during which the
/// WAL keeps growing. A rollback to an earlier commit invalidates it.
#[must_use]
pub struct Pin {
    pub(crate) database: Database,
    at: CommitPoint,
    number: u64,
}

impl Database {
    /// Pins a commit. Fails with [`VfsError::UnknownCommitPoint`] if it was rolled back or is
    /// before the last restart of the WAL, and with [`VfsError::SnapshotTooOld`] if the file
    /// already holds newer pages, or is about to.
    pub fn pin(&self, at: &CommitPoint) -> Result<Pin, VfsError> {
        let inner = &*self.inner;
        let mut history = lock(&inner.history);
        let at = inner.require(&history, at)?;
        inner.require_readable(&inner.epoch(), &at)?;
        Ok(Pin {
            database: self.clone(),
            at,
            number: history.pin(at.position.frame),
        })
    }

    /// The oldest position at which a read transaction or a [`Pin`] blocks checkpoints or a WAL
    /// restart; `None` if there is none. [`held_snapshot`](crate::held_snapshot) identifies the
    /// connection. The position may be older than any snapshot that is actually held, because
    /// SQLite's readers share a few read marks.
    pub fn oldest_snapshot(&self) -> Option<WalPosition> {
        let inner = &*self.inner;
        let history = lock(&inner.history);
        let epoch = inner.epoch();
        let marks = [epoch.live.oldest_mark(), epoch.committed.oldest_mark()];
        let marks = marks.into_iter().flatten();
        let oldest = marks.chain(history.oldest_pin()).min()?;
        Some(WalPosition {
            generation: history.generation(),
            frame: oldest,
        })
    }

    /// Whether a pin blocks checkpoints at least as early as any read transaction.
    pub fn is_pin_oldest(&self) -> bool {
        let pin = lock(&self.inner.history).oldest_pin();
        pin.is_some() && self.oldest_snapshot().map(|it| it.frame) >= pin
    }
}

impl Pin {
    /// The database of the pinned commit.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// The pages that were written after the commit of the previous call, up to the pinned one. The
    /// first call starts the tracking, and returns all pages.
    ///
    /// A database may have only one caller. Its pins must be on final commits, and in order.
    pub fn take_changed_pages(&self) -> Result<PageSet, VfsError> {
        let inner = &*self.database.inner;
        let taken = lock(&inner.changed_pages).take(&inner.epoch(), self.at.position.frame);
        let taken = taken.map_err(|fault| inner.ended(fault))?;
        Ok(taken.unwrap_or_else(|| PageSet::all(self.at.page_count())))
    }

    /// The pinned commit, at its current position: the last commit before a WAL restart becomes
    /// frame 0.
    pub fn at(&self) -> &CommitPoint {
        &self.at
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        lock(&self.database.inner.history).unpin(self.number);
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Pin")
            .field("database", &self.database.name())
            .field("at", &self.at.position)
            .finish_non_exhaustive()
    }
}
