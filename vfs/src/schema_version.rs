//! Tracks where in the WAL the schema last changed.
//!
//! SQLite checks its cached schema only when a program opens a table. Compiling does not check it,
//! and neither does a query of a view of constants. With this module a connection finds out, for
//! the price of an atomic load, when it has to make SQLite check.

use std::ops::Range;

use crate::patch::Patch;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::wal_position::WalPosition;

/// The place of the schema cookie in page 1.
const COOKIE: Range<usize> = 40..44;

/// The schema cookie of a state of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cookie(u64);

impl Cookie {
    /// Counts as different from every cookie.
    pub(crate) const UNKNOWN: Self = Self(u64::MAX);

    pub(crate) fn of_page_one(page: &[u8]) -> Self {
        Self::at(page, COOKIE.start).unwrap_or(Self::UNKNOWN)
    }

    /// `None` if the patch leaves it unchanged. Its ranges are whole blocks, so none splits it.
    pub(crate) fn of_patch(patch: &Patch) -> Option<Self> {
        let mut ranges = patch.ranges();
        ranges.find_map(|(offset, bytes)| Self::at(bytes, COOKIE.start.checked_sub(offset)?))
    }

    fn at(bytes: &[u8], offset: usize) -> Option<Self> {
        let bytes = bytes.get(offset..offset + COOKIE.len())?.try_into().ok()?;
        Some(Self(u32::from_be_bytes(bytes).into()))
    }
}

/// The schema of an epoch. Only the holder of the write lock changes it.
pub(crate) struct SchemaVersion {
    /// That of the last commit.
    cookie: AtomicU64,
    /// Every snapshot from this position on has the newest schema.
    changed_at: AtomicU64,
}

impl SchemaVersion {
    pub(crate) fn new() -> Self {
        Self {
            cookie: AtomicU64::new(Cookie::UNKNOWN.0),
            changed_at: AtomicU64::new(0),
        }
    }

    /// Page 1 is about to get this cookie at `position`. Call it before the commit is visible.
    pub(crate) fn announce(&self, cookie: Cookie, position: WalPosition) {
        if cookie == Cookie::UNKNOWN || cookie.0 != self.cookie.load(Ordering::Relaxed) {
            self.changed_at.fetch_max(order(position), Ordering::SeqCst);
        }
    }

    /// Whether the schema may have changed after a snapshot, or at all.
    pub(crate) fn has_changed_since(&self, snapshot: Option<WalPosition>) -> bool {
        snapshot.map_or(0, order) < self.changed_at.load(Ordering::SeqCst)
    }

    /// The WAL restarts: `last_removed` and the frames before it go, and the others are renumbered
    /// in `generation`. A change in one of those may not be in the committed view yet.
    pub(crate) fn restart(&self, last_removed: WalPosition, generation: u64) {
        let changed_at = self.changed_at.load(Ordering::SeqCst);
        if let Some(frame @ 1..) = changed_at.checked_sub(order(last_removed)) {
            (self.changed_at).store((generation << 32) + frame, Ordering::SeqCst);
        }
    }

    /// The announced page has been committed.
    pub(crate) fn commit(&self, cookie: Cookie) {
        self.cookie.store(cookie.0, Ordering::Relaxed);
    }
}

/// A number that is ordered as the positions are.
fn order(position: WalPosition) -> u64 {
    position.generation << 32 | u64::from(position.frame)
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_a_restart_carries_over_is_still_ahead_of_earlier_snapshots() {
        let at = |generation, frame| WalPosition { generation, frame };
        let schema = SchemaVersion::new();
        schema.announce(Cookie(1), at(1, 100));
        schema.restart(at(1, 90), 2);
        assert!(schema.has_changed_since(Some(at(2, 9))));
        assert!(!schema.has_changed_since(Some(at(2, 10))));
        schema.restart(at(2, 10), 3);
        assert!(!schema.has_changed_since(Some(at(3, 0))));
    }
}
