//! Frees the WAL indexes of databases that are not in use.
//!
//! An index is allocated at its first use. A database *rests* by restarting its WAL, and replacing
//! its epoch with an equal one that has no index yet.

use std::sync::Arc;

use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::page::free_recycled_pages;
use crate::registration::Vfs;
use crate::sync::atomic::Ordering;
use crate::{lock, read_lock, write_lock};

impl Vfs {
    /// The number of databases that have WAL indexes.
    pub fn awake_databases(&self) -> usize {
        lock(&self.inner.awake).len()
    }

    /// Frees the WAL indexes of databases without connections, pins and frames to checkpoint,
    /// except for the `kept` that were woken last. Returns how many databases have come to rest.
    ///
    /// The last commit point of each stays valid. Call it on the thread that applies commits.
    pub fn rest_idle_databases(&self, kept: usize) -> usize {
        let mut older = {
            let mut awake = lock(&self.inner.awake);
            let count = awake.len().saturating_sub(kept);
            Vec::from_iter(awake.drain(..count))
        };
        let before = older.len();
        older.retain(|it| it.upgrade().is_some_and(|inner| !Database { inner }.rest()));
        let rested = before - older.len();
        lock(&self.inner.awake).splice(..0, older);
        rested
    }

    /// Frees the pages that are cached or kept for reuse. After a peak they are scattered over the
    /// heap, and keep the allocator from returning many times their size.
    pub fn free_spare_pages(&self) {
        self.inner.pages.clear();
        free_recycled_pages();
    }
}

impl DatabaseInner {
    /// Records that its indexes are in use. The caller holds its epoch.
    pub(crate) fn note_awake(self: &Arc<Self>) {
        if !self.is_awake.swap(true, Ordering::Relaxed) {
            lock(&self.vfs.awake).push(Arc::downgrade(self));
        }
    }
}

impl Database {
    /// Returns whether it has left the databases that are awake.
    fn rest(&self) -> bool {
        let inner = &*self.inner;
        if Arc::strong_count(&read_lock(&inner.current)) > 1 {
            return false;
        }
        self.restart();
        let _maintenance = lock(&inner.maintenance);
        let history = lock(&inner.history);
        let mut current = write_lock(&inner.current);
        if current.is_dead() {
            return true;
        }
        // Without another reference to the epoch, nothing is reading or changing it.
        let is_idle = Arc::strong_count(&current) == 1 && history.committed.max_frame() == 0;
        if is_idle {
            let header = current.live.index.live_header();
            *current = Arc::new(Epoch::empty(inner.page_size, &header, current.generation()));
            inner.is_awake.store(false, Ordering::Relaxed);
        }
        is_idle
    }
}
