//! One epoch: the in-memory WAL as one set of file handles sees it.

use crate::frames::{FrameStore, Frames};
use crate::header::IndexHeader;
use crate::page::PageSize;
use crate::schema_version::SchemaVersion;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::view::{View, ViewKind};
use crate::wal_position::WalPosition;

/// The frames, indexes and locks between two rollbacks. Each connection holds the epoch in which it
/// was opened, so the memory that SQLite has mapped outlives a rollback, and is freed with the last
/// connection.
pub(crate) struct Epoch {
    /// The generation in the positions of its commits. A WAL restart changes it while holding every
    /// read slot.
    generation: AtomicU64,
    /// The view of read-write connections.
    pub(crate) live: View,
    /// The view of read-only connections. It changes only under the database's `maintenance` lock.
    pub(crate) committed: View,
    /// The frames.
    pub(crate) frames: FrameStore,
    /// Where the schema last changed.
    pub(crate) schema: SchemaVersion,
}

impl Epoch {
    /// An epoch with an empty WAL.
    pub(crate) fn empty(page_size: PageSize, header: &IndexHeader, generation: u64) -> Epoch {
        Epoch {
            generation: AtomicU64::new(generation),
            live: View::new(header),
            committed: View::new(header),
            frames: FrameStore::new(page_size, Frames::empty()),
            schema: SchemaVersion::new(),
        }
    }

    /// Ends this epoch and returns the next one, in which both views end with the commit of
    /// `header` and `generation` begins. Checkpointed frames remain checkpointed, and a running
    /// checkpoint keeps its slots.
    ///
    /// The regions and the lock table are new. When an old connection whose transaction has spilled
    /// finally runs ROLLBACK, it clears hash slots directly in the memory that it has mapped.
    /// Rejecting its calls could not stop it from doing so in the middle of the new epoch.
    pub(crate) fn succeed(
        &self,
        page_size: PageSize,
        header: &IndexHeader,
        generation: u64,
    ) -> Epoch {
        let mut frames = self.frames.poison_and_take();
        frames.truncate(header.max_frame() as usize);
        Epoch {
            generation: AtomicU64::new(generation),
            live: View {
                index: self.live.index.succeed(header),
                locks: self.live.locks.succeed(),
            },
            committed: View {
                index: self.live.index.succeed(header),
                locks: self.committed.locks.succeed(),
            },
            frames: FrameStore::new(page_size, frames),
            schema: SchemaVersion::new(),
        }
    }

    /// The generation of its next commit. For a caller that holds a read slot, it is also that of
    /// the snapshot.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The position of a frame of the current generation.
    pub(crate) fn position(&self, frame: u32) -> WalPosition {
        let generation = self.generation();
        WalPosition { generation, frame }
    }

    /// Removes the checkpointed frames from the WAL, and renumbers the others from 1. The caller
    /// holds every slot of both views.
    pub(crate) fn restart(&self, generation: u64) {
        let removed = self.live.index.backfilled();
        self.schema.restart(self.position(removed), generation);
        self.generation.store(generation, Ordering::Release);
        self.frames.restart();
        for View { index, .. } in [&self.live, &self.committed] {
            let header = index.live_header();
            let frames = header.max_frame() - removed;
            // An abandoned checkpoint may have written some of the remaining frames.
            let attempted = index.backfill_attempted().saturating_sub(removed);
            index.restart(&header.ending_at(frames));
            index.set_backfill_attempted(attempted);
        }
    }

    /// The view of this kind.
    pub(crate) fn view(&self, kind: ViewKind) -> &View {
        match kind {
            ViewKind::Live => &self.live,
            ViewKind::Committed => &self.committed,
        }
    }

    /// Advances the committed view to the commit of `header`, unless it is already there. The
    /// caller holds `maintenance`, and the epoch is alive.
    pub(crate) fn show_committed(&self, header: &IndexHeader) {
        if header.max_frame() > self.committed.index.live_max_frame() {
            self.committed.advance(header);
        }
    }

    /// The newest frame up to `wanted` that is not above any read transaction's snapshot: see
    /// [`View::safe_frame`].
    pub(crate) fn safe_frame(&self, wanted: u32) -> u32 {
        self.committed.safe_frame(self.live.safe_frame(wanted))
    }

    /// Whether a rollback, or the removal of the database, has ended this epoch.
    pub(crate) fn is_dead(&self) -> bool {
        self.frames.is_poisoned()
    }
}
