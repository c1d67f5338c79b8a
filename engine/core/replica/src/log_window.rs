//! The tail of the log that is retained for lagging or offline members.
//!
//! A member that lags by more than the window gets a snapshot instead, so that it cannot block log
//! compaction. The window is measured in bytes, as it limits disk usage.
//!
//! While a snapshot or a restored file is being copied, the log is retained beyond the window, up
//! to the size of the copy plus a limit.

use std::collections::VecDeque;

use ringlite_raft::{Entry, LogIndex};

/// The number of marks in the window, which determines its precision.
const MARKS: u64 = 256;
/// Marks are at most this far apart, since a full disk leaves the log much less than the window.
const MARK_SPACING_BYTES_MAX: u64 = 256 << 10;

/// Tracks the size of the log after each entry, and so where the window starts.
#[derive(Debug)]
pub(crate) struct LogWindow {
    window_bytes: u64,
    /// How far the log may exceed the window plus the size of a copy for which it is retained.
    held_bytes_max: u64,
    /// The size of all entries appended so far.
    total_bytes: u64,
    /// Entries in ascending order, each with the total size up to it. The first is the newest one
    /// that the log may start after.
    marks: VecDeque<(LogIndex, u64)>,
}

impl LogWindow {
    pub(crate) fn new(window_bytes: u64, held_bytes_max: u64) -> Self {
        Self {
            window_bytes,
            held_bytes_max,
            total_bytes: 0,
            marks: VecDeque::new(),
        }
    }

    /// Records an appended entry.
    pub(crate) fn appended(&mut self, entry: &Entry) {
        // Truncated entries stay in the total. At worst that shortens the window by their size.
        let kept = self
            .marks
            .partition_point(|(index, _)| *index < entry.index);
        self.marks.truncate(kept);
        self.total_bytes += ringlite_raft::record_bytes(entry.payload.len()) as u64;
        let newest = self.marks.back().map_or(0, |(_, total)| *total);
        if self.total_bytes - newest >= MARK_SPACING_BYTES_MAX.min(self.window_bytes / MARKS) {
            self.marks.push_back((entry.index, self.total_bytes));
        }
    }

    /// Records that the log was compacted up to `base`.
    pub(crate) fn compacted(&mut self, base: LogIndex) {
        let gone = self.marks.partition_point(|(index, _)| *index <= base);
        self.marks.drain(..gone.saturating_sub(1));
    }

    /// Records that the log was replaced by an empty one that starts after `base`.
    pub(crate) fn replaced(&mut self, base: LogIndex) {
        self.marks = [(base, self.total_bytes)].into();
    }

    /// The newest entry that is outside the window.
    pub(crate) fn start(&self) -> LogIndex {
        self.start_of_last(self.window_bytes)
    }

    /// The same while the log is retained beyond the window.
    pub(crate) fn start_if_held(&self) -> LogIndex {
        self.start_of_last(self.window_bytes.saturating_add(self.held_bytes_max))
    }

    /// The newest entry that at least `bytes` of the log follow.
    pub(crate) fn start_of_last(&self, bytes: u64) -> LogIndex {
        let is_outside = |(_, total): &(_, u64)| self.total_bytes - total >= bytes;
        match self.marks.partition_point(is_outside) {
            0 => LogIndex::ZERO,
            outside => self.marks[outside - 1].0,
        }
    }

    /// The size of the log after an entry.
    pub(crate) fn bytes_after(&self, index: LogIndex) -> u64 {
        let at_or_before = self.marks.partition_point(|(at, _)| *at <= index);
        let total = match at_or_before {
            0 => 0,
            marks => self.marks[marks - 1].1,
        };
        self.total_bytes - total
    }

    /// Whether the log after `from` exceeds the limit for retaining it for a copy of `copy_bytes`.
    pub(crate) fn is_held_too_long(&self, from: LogIndex, copy_bytes: u64) -> bool {
        let allowed = self.window_bytes.saturating_add(self.held_bytes_max);
        self.bytes_after(from) > allowed.saturating_add(copy_bytes)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringlite_raft::{EntryKind, Term};

    use super::*;

    const RECORD_BYTES: u64 = 4096;

    fn append(window: &mut LogWindow, indexes: std::ops::RangeInclusive<u64>) {
        for index in indexes {
            window.appended(&Entry {
                term: Term(1),
                index: LogIndex(index),
                kind: EntryKind::Data,
                payload: Bytes::from_static(&[1; 100]),
            });
        }
    }

    #[test]
    fn the_window_keeps_its_size_and_little_more() {
        for records in [1, 10, 300, 1_000] {
            let mut window = LogWindow::new(records * RECORD_BYTES, 0);
            for last in 1..=3_000 {
                append(&mut window, last..=last);
                window.compacted(window.start());
                let kept = last - window.start().0;
                assert!(kept >= records.min(last), "{kept} of {records} at {last}");
                assert!(kept <= records + records / MARKS + 1, "{kept} at {last}");
            }
            assert!(window.marks.len() as u64 <= MARKS + 2);
        }
    }

    #[test]
    fn truncated_entries_leave_no_mark() {
        let mut window = LogWindow::new(10 * RECORD_BYTES, 0);
        append(&mut window, 1..=100);
        append(&mut window, 95..=96);
        assert!(window.start() < LogIndex(95));
        append(&mut window, 97..=110);
        assert_eq!(window.start(), LogIndex(100));
    }

    #[test]
    fn a_held_log_is_bounded_by_its_bytes() {
        let mut window = LogWindow::new(10 * RECORD_BYTES, 5 * RECORD_BYTES);
        append(&mut window, 1..=100);
        assert_eq!(window.bytes_after(LogIndex(60)), 40 * RECORD_BYTES);
        assert!(!window.is_held_too_long(LogIndex(60), 25 * RECORD_BYTES));
        assert!(window.is_held_too_long(LogIndex(59), 25 * RECORD_BYTES));
        window.compacted(LogIndex(70));
        append(&mut window, 101..=110);
        assert_eq!(window.bytes_after(LogIndex(70)), 40 * RECORD_BYTES);
        window.replaced(LogIndex(500));
        append(&mut window, 501..=502);
        assert_eq!(window.bytes_after(LogIndex(500)), 2 * RECORD_BYTES);
    }

    #[test]
    fn a_window_of_no_bytes_keeps_nothing() {
        let mut window = LogWindow::new(0, 0);
        append(&mut window, 1..=5);
        assert_eq!(window.start(), LogIndex(5));
    }
}
