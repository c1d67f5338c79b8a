//! Restarts a WAL: removes its checkpointed frames, so that frame numbers and the wal-index stay
//! small. Their images were already freed by the checkpoint.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::database::{Database, DatabaseInner};
use crate::history::History;
use crate::lock;
use crate::locks::{CHECKPOINT, READ_SLOTS, WRITE};
use crate::sync::atomic::Ordering;
use crate::sync::sleep;

/// The polling interval of a parked read transaction.
const PARKED_SLEEP: Duration = Duration::from_micros(50);

impl Database {
    /// Like [`Database::restart_carrying_over`], but only if all frames are checkpointed, so that
    /// the WAL is empty afterwards.
    pub fn restart(&self) -> bool {
        self.restart_if(|pending_frames| pending_frames == 0)
    }

    /// Restarts the WAL: removes its checkpointed frames, renumbers the others from 1, and begins a
    /// new generation. It does no IO. Connections stay valid, and each clears its page cache at its
    /// next read.
    ///
    /// Returns false without any effect if no frame is checkpointed, a commit is not captured or is
    /// pinned, a checkpoint is running, or a connection has an open transaction. It never waits.
    /// [`park`](Database::park) holds new transactions back for it.
    ///
    /// The commit points from the last checkpointed one on stay valid, whether final or not.
    pub fn restart_carrying_over(&self) -> bool {
        self.restart_if(|_| true)
    }

    fn restart_if(&self, may_carry_over: impl Fn(u32) -> bool) -> bool {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        let epoch = inner.epoch();
        let removed = epoch.live.index.backfilled();
        let is_possible = |history: &History| {
            removed > 0
                && !epoch.is_dead()
                && may_carry_over(history.committed.max_frame() - removed)
                && history.captured == history.committed
                && history.oldest_pin().is_none()
                && !inner.jointly_committed.load(Ordering::SeqCst)
        };
        // This is cheaper than taking the slots, and usually decides.
        if !is_possible(&lock(&inner.history)) {
            return false;
        }
        let Some(write) = epoch.live.locks.take_write_for_vfs(Duration::ZERO) else {
            return false;
        };
        // This includes READ(0). Otherwise a transaction that has read only from the file would,
        // when it later writes, fail as if another connection had committed.
        let slots = std::iter::once(CHECKPOINT)
            .chain(READ_SLOTS)
            .filter(|slot| *slot == CHECKPOINT || !mutation!(RestartUnderReaders));
        let Some(slots) = epoch.live.locks.take_for_vfs(slots) else {
            return false;
        };
        let slots_of_committed = std::iter::once(WRITE).chain(READ_SLOTS);
        let Some(slots_of_committed) = epoch.committed.locks.take_for_vfs(slots_of_committed)
        else {
            return false;
        };
        let mut history = lock(&inner.history);
        if !is_possible(&history) {
            return false;
        }
        lock(&inner.changed_pages).before_restart(&epoch, removed);
        let generation = history.generation() + 1;
        epoch.restart(generation);
        history.restart(removed, generation);
        drop(history);
        drop(slots_of_committed);
        drop(slots);
        drop(write);
        true
    }

    /// Makes new transactions wait at their first read, until the returned value is dropped or
    /// `limit` has elapsed. Open transactions continue and can end, so that
    /// [`restart`](Database::restart) can succeed however many readers there are. The limit must be
    /// short (milliseconds). The caller must not begin a transaction on its own thread meanwhile,
    /// because it would wait for itself.
    pub fn park(&self, limit: Duration) -> Parking {
        *lock(&self.inner.parked_until) = Some(Instant::now() + limit);
        self.inner.parked.store(true, Ordering::Release);
        Parking {
            database: self.inner.clone(),
        }
    }
}

/// Blocks new transactions until it is dropped or its time limit elapses. A database can have only
/// one at a time.
#[must_use]
pub struct Parking {
    database: Arc<DatabaseInner>,
}

impl Drop for Parking {
    fn drop(&mut self) {
        self.database.parked.store(false, Ordering::Release);
        *lock(&self.database.parked_until) = None;
    }
}

impl fmt::Debug for Parking {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Parking")
            .field("database", &self.database.name)
            .finish_non_exhaustive()
    }
}

impl DatabaseInner {
    /// Waits until transactions may begin.
    pub(crate) fn wait_while_parked(&self) {
        while self.parked.load(Ordering::Acquire) {
            let until = *lock(&self.parked_until);
            if until.is_none_or(|until| Instant::now() >= until) {
                return;
            }
            sleep(PARKED_SLEEP);
        }
    }
}
