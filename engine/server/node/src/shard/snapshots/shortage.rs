//! Keeps a member without space for a snapshot from writing the same bytes again and again.
//!
//! The files may grow during the transfer, so the member may only learn from a failed attempt that
//! they do not fit. It then rejects offers until there is a reason to expect another outcome.

use std::time::{Duration, Instant};

use ringlite_entries::SnapshotHead;
use ringlite_types::DatabaseId;

/// Free space must have grown by this much, which is more than its usual noise.
const GAIN_BYTES_MIN: u64 = 1 << 20;
/// The leader's databases may shrink unnoticed, so there is another attempt after this time. It
/// doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_mins(10);
const PAUSE_MAX: Duration = Duration::from_hours(24);

/// The circumstances in which a snapshot has not fitted.
#[derive(Debug)]
pub(super) struct Shortage {
    /// The free space without any part of the snapshot.
    free_bytes: u64,
    databases: Vec<DatabaseId>,
    since: Instant,
    pause: Duration,
}

/// The databases of a snapshot, in ascending order.
pub(super) fn databases_of(head: &SnapshotHead) -> Vec<DatabaseId> {
    head.databases.iter().map(|file| file.id).collect()
}

impl Shortage {
    /// `earlier` is that of the attempt before.
    pub(super) fn new(earlier: Option<Self>, databases: Vec<DatabaseId>, free_bytes: u64) -> Self {
        Self {
            free_bytes,
            databases,
            since: Instant::now(),
            pause: earlier.map_or(PAUSE_MIN, |earlier| PAUSE_MAX.min(2 * earlier.pause)),
        }
    }

    /// Whether a snapshot of these databases would presumably fail too.
    pub(super) fn lasts(&self, databases: &[DatabaseId], free_bytes: u64, now: Instant) -> bool {
        free_bytes < self.free_bytes.saturating_add(GAIN_BYTES_MIN)
            && self
                .databases
                .iter()
                .all(|id| databases.binary_search(id).is_ok())
            && now < self.since + self.pause
    }
}

#[cfg(test)]
mod tests {
    use ringlite_raft::LogIndex;

    use super::*;

    #[test]
    fn more_space_a_dropped_database_or_time_allows_another_attempt() {
        let ids = [1, 2, 3].map(|id| DatabaseId(LogIndex(id)));
        let shortage = Shortage::new(None, ids[..2].into(), 5 << 20);
        let now = Instant::now();
        assert!(shortage.lasts(&ids, (5 << 20) + 4096, now));
        assert!(!shortage.lasts(&ids, 6 << 20, now));
        assert!(!shortage.lasts(&ids[1..], 5 << 20, now));
        assert!(!shortage.lasts(&ids, 5 << 20, now + PAUSE_MIN));
        let again = Shortage::new(Some(shortage), ids.into(), 5 << 20);
        assert!(again.lasts(&ids, 5 << 20, now + PAUSE_MIN));
    }
}
