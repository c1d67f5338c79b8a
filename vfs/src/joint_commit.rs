//! Atomic commits of one connection in several databases.
//!
//! In WAL mode SQLite commits the databases one by one: it publishes each new header, and then
//! releases the write locks. After a failure in between, it rolls back only the unpublished ones. A
//! [`JointCommit`] rolls back the rest. No read transaction can begin on any of the databases in
//! the meantime, so a partial commit is never visible.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::database::{Database, DatabaseInner};
use crate::header::CommitPoint;
use crate::lock;
use crate::sync::atomic::Ordering;

/// How long an undo waits for a reader that holds WRITE to reread a header. Only such a reader can
/// hold it, but its thread may have to wait for a CPU.
const WRITE_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A commit of one connection in several databases, from before the first database commits until
/// after the last. While it exists, other connections cannot begin read transactions on them,
/// except those that see only final commits. SQLite retries automatically, with increasing delays,
/// for about 10 s.
#[must_use = "dropping it completes the joint commit"]
pub struct JointCommit {
    /// Each database with its last commit before this one.
    before: Vec<(Arc<DatabaseInner>, CommitPoint)>,
}

impl JointCommit {
    /// Begins a joint commit. Call it from SQLite's commit hook, when the connection holds the
    /// write lock of every database that it changes. A database can be in only one at a time.
    pub fn begin<'a>(databases: impl IntoIterator<Item = &'a Database>) -> Self {
        let databases = databases.into_iter();
        let before = databases.map(|database| {
            let inner = Arc::clone(&database.inner);
            // Set before the commit is published, so that a reader that has seen its header also
            // sees the flag.
            inner.jointly_committed.store(true, Ordering::SeqCst);
            let commit_point = lock(&inner.history).commit_point();
            (inner, commit_point)
        });
        Self {
            before: before.collect(),
        }
    }

    /// After SQLite has failed, reverts the commit in the databases where it succeeded. No other
    /// connection may have written to them since.
    ///
    /// # Panics
    /// If another writer holds a write lock, since half of a transaction would remain.
    pub fn undo(self) {
        for (database, before) in &self.before {
            database.undo_commit(before);
        }
    }
}

impl Drop for JointCommit {
    fn drop(&mut self) {
        for (database, _) in &self.before {
            database.jointly_committed.store(false, Ordering::SeqCst);
        }
    }
}

impl fmt::Debug for JointCommit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.before.iter().map(|(database, _)| &database.name);
        formatter.debug_list().entries(names).finish()
    }
}

impl DatabaseInner {
    /// Makes `before` the last commit again, within the same epoch. No snapshot has seen a later
    /// one.
    fn undo_commit(&self, before: &CommitPoint) {
        let _maintenance = lock(&self.maintenance);
        if lock(&self.history).commit_point() == *before {
            return;
        }
        let epoch = self.epoch();
        if epoch.is_dead() {
            // The database was removed, and the commit with it.
            return;
        }
        let Some(write) = epoch.live.locks.take_write_for_vfs(WRITE_LOCK_TIMEOUT) else {
            panic!(
                "cannot undo a partial joint commit in {:?}: another writer holds the lock",
                self.name
            );
        };
        let mut history = lock(&self.history);
        if history.generation() != before.position.generation {
            // A rollback has already discarded it.
            return;
        }
        let frames = before.header.max_frame();
        epoch.live.index.publish(&before.header);
        epoch.frames.end_at(frames);
        history.committed = before.header;
        history.notes.retain(|(frame, _)| *frame <= frames);
        (history.digest_changes).retain(|(frame, _)| *frame <= frames);
        let is_changed = history.captured != history.committed;
        self.changed.store(is_changed, Ordering::Release);
        drop(history);
        drop(write);
    }
}
