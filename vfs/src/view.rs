//! The views through which connections see the WAL of an epoch.
//!
//! There are two. Read-write connections see the *live* view, whose header SQLite publishes with
//! each commit. Read-only connections see the *committed* view, whose header the VFS publishes when
//! the caller declares a commit final. Both share the frames and the file. Each view has its own
//! index, read marks and lock slots, because its readers set their marks from its header. SQLite's
//! reasoning about readers thus holds within each view. Any operation that checkpoints or drops
//! frames must check both.
//!
//! `nBackfill <= committed view's mxFrame <= live view's mxFrame`, with `nBackfill` the same in
//! both.

use std::time::Duration;

use crate::header::IndexHeader;
use crate::locks::{LockTable, READ_FIRST, READ_SLOTS};
use crate::sync::atomic::{Ordering, fence};
use crate::wal_index::{READ_MARK_UNUSED, WalIndex};

/// Which view a connection has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ViewKind {
    /// The newest commit, made by SQL or applied.
    Live,
    /// The newest final commit.
    Committed,
}

/// A wal-index, and the lock slots of its users.
pub(crate) struct View {
    pub(crate) index: WalIndex,
    pub(crate) locks: LockTable,
}

impl View {
    /// A view of an empty WAL.
    pub(crate) fn new(header: &IndexHeader) -> View {
        View {
            index: WalIndex::new(header),
            locks: LockTable::new(),
        }
    }

    /// Advances to the commit of `header`. Calls must not overlap, and nothing else publishes in
    /// this view.
    pub(crate) fn advance(&self, header: &IndexHeader) {
        // A reader that finds the header in the middle of this change waits for this slot. It is
        // never held for long: in the committed view only a scout takes it, and not during this.
        let _write = self.locks.take_write_for_vfs(Duration::ZERO);
        self.index.publish(header);
    }

    /// The newest frame up to `wanted` that is not above any read transaction's snapshot. Older
    /// marks that no reader holds are reset, so that no new reader starts at them. The header must
    /// already include `wanted`.
    pub(crate) fn safe_frame(&self, wanted: u32) -> u32 {
        // A reader stores its mark, executes a fence, and then compares the header. So either its
        // mark is seen here, or it sees a header that includes `wanted`.
        fence(Ordering::SeqCst);
        let mut safe = wanted;
        for slot in READ_SLOTS.skip(1) {
            let place = slot - READ_FIRST;
            let mark = self.index.read_mark(place);
            if mark >= safe {
                continue;
            }
            match self.locks.take_for_vfs([slot]) {
                Some(_held) => {
                    // SQLite keeps one mark in use, so that readers always have one to share.
                    let unheld = if place == 1 { safe } else { READ_MARK_UNUSED };
                    self.index.set_read_mark(place, unheld);
                }
                None => safe = mark,
            }
        }
        safe
    }

    /// The oldest frame that a read transaction may have its snapshot at.
    pub(crate) fn oldest_mark(&self) -> Option<u32> {
        let marks = READ_SLOTS.filter(|slot| self.locks.is_shared(*slot));
        let marks = marks.map(|slot| match slot {
            READ_FIRST => self.index.backfilled(),
            _ => self.index.read_mark(slot - READ_FIRST),
        });
        marks.min()
    }
}
