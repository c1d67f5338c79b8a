//! A leader's replication progress for one peer, including the appends in flight.

use std::collections::VecDeque;

use crate::entry::Entry;
use crate::{LogIndex, MemberRole};

/// How a leader sends the log to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// The leader searches for the index at which the logs agree, with one message at a time.
    Probe,
    /// The logs agree: messages are pipelined, up to the window.
    Replicate,
    /// The peer needs entries that the log no longer has. It gets a snapshot, and no entries until
    /// then.
    Snapshot,
}

/// After this many consecutive empty reads from storage, the peer is sent a snapshot instead.
/// Attempts are one tick apart.
const READS_FAILED_MAX: u32 = 20;

/// An append in flight.
#[derive(Clone, Copy, Debug, Hash)]
struct Sent {
    last: LogIndex,
    bytes: usize,
}

/// The leader's view of one peer. Always `match_index < next`.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Progress {
    pub(crate) role: MemberRole,
    pub(crate) mode: Mode,
    /// The peer's log equals the leader's up to here, durably.
    pub(crate) match_index: LogIndex,
    /// The next index to send.
    pub(crate) next: LogIndex,
    /// Whether a probe is in flight. Unused in replicate mode.
    pub(crate) probe_sent: bool,
    /// The next probe, or the append that detects a lost message, carries no entries, because an
    /// earlier one got no response and the peer may be down.
    pub(crate) nudge: bool,
    /// An acceptance has arrived since the last heartbeat.
    pub(crate) acked_since_heartbeat: bool,
    /// The highest commit index that was sent to the peer and that its log was long enough to use.
    pub(crate) sent_commit: LogIndex,
    /// The highest heartbeat round that the peer echoed in this term.
    pub(crate) round: u64,
    /// Ticks since the peer last responded.
    pub(crate) silent_ticks: u32,
    /// Its free disk space in bytes, as last reported.
    pub(crate) room_bytes: u64,
    /// Storage is reading entries for this peer, or a read failed during this tick.
    pub(crate) reading: bool,
    /// The last read returned nothing, and is retried after a tick.
    pub(crate) read_failed: bool,
    /// The number of consecutive reads that returned nothing.
    reads_failed: u32,
    /// In snapshot mode: the snapshot has been requested, and its outcome is not known yet. If
    /// false, it is requested as soon as the peer responds.
    pub(crate) snapshot_requested: bool,
    /// The entries that storage has read. The first is at `next`.
    staged: VecDeque<Entry>,
    in_flight: VecDeque<Sent>,
    in_flight_bytes: usize,
}

impl Progress {
    /// The progress of a peer whose log is not known yet, and is assumed to match the leader's.
    pub(crate) fn new(role: MemberRole, last: LogIndex) -> Progress {
        Progress {
            role,
            mode: Mode::Probe,
            match_index: LogIndex::ZERO,
            next: last.next(),
            probe_sent: false,
            nudge: false,
            acked_since_heartbeat: false,
            sent_commit: LogIndex::ZERO,
            round: 0,
            silent_ticks: 0,
            room_bytes: u64::MAX,
            reading: false,
            read_failed: false,
            reads_failed: 0,
            snapshot_requested: false,
            staged: VecDeque::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    /// Restarts probing at `next`, or right after the match index if that is higher.
    pub(crate) fn probe_from(&mut self, next: LogIndex) {
        self.mode = Mode::Probe;
        self.next = next.max(self.match_index.next());
        self.probe_sent = false;
        self.nudge = false;
        self.staged.clear();
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Resends from `next`, because the peer has dropped those entries. In probe mode, its
    /// acceptance of the probe has the same effect.
    pub(crate) fn rewind(&mut self, next: LogIndex) {
        if self.mode != Mode::Replicate || next <= self.match_index || next >= self.next {
            return;
        }
        self.next = next;
        self.staged.clear();
        self.in_flight.retain(|sent| sent.last < next);
        self.in_flight_bytes = self.in_flight.iter().map(|sent| sent.bytes).sum();
    }

    /// The peer's log was corrupt, so it may have lost the entries above `index`.
    pub(crate) fn forget_match_above(&mut self, index: LogIndex) {
        self.match_index = self.match_index.min(index);
        self.sent_commit = self.sent_commit.min(index);
    }

    /// The connection to the peer was lost. It may return with fewer entries, on another disk or
    /// with a truncated log, so its earlier acknowledgements no longer count.
    pub(crate) fn lost(&mut self) {
        self.match_index = LogIndex::ZERO;
        self.sent_commit = LogIndex::ZERO;
        if self.mode != Mode::Snapshot {
            self.probe_from(self.next);
            self.nudge = true;
        }
    }

    /// The peer needs the entry at `missing` or an earlier one, which the log cannot supply. Waits
    /// for a snapshot, or for an acceptance that shows that the peer has the entry from another
    /// source.
    pub(crate) fn await_snapshot(&mut self, missing: LogIndex) {
        self.probe_from(missing.next());
        self.mode = Mode::Snapshot;
        self.snapshot_requested = false;
        (self.reading, self.read_failed, self.reads_failed) = (false, false, 0);
    }

    /// Records a read that returned nothing. Returns true if it should not be retried.
    pub(crate) fn record_failed_read(&mut self) -> bool {
        self.read_failed = true;
        self.reads_failed += 1;
        self.reads_failed >= READS_FAILED_MAX
    }

    /// The peer's log matches up to `index`.
    pub(crate) fn accepted(&mut self, index: LogIndex) {
        self.match_index = self.match_index.max(index);
        self.acked_since_heartbeat = true;
        if self.mode == Mode::Snapshot && self.match_index.next() < self.next {
            return;
        }
        if self.mode != Mode::Replicate {
            self.probe_from(self.match_index.next());
            self.mode = Mode::Replicate;
        }
        self.advance_to(self.match_index.next());
        while self
            .in_flight
            .front()
            .is_some_and(|sent| sent.last <= self.match_index)
        {
            if let Some(arrived) = self.in_flight.pop_front() {
                self.in_flight_bytes -= arrived.bytes;
            }
        }
    }

    /// Records that the entries up to `last` are in flight.
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: usize) {
        assert!(
            last >= self.next,
            "{last} was sent, but {} was next",
            self.next
        );
        self.in_flight.push_back(Sent { last, bytes });
        self.in_flight_bytes += bytes;
        self.advance_to(last.next());
    }

    pub(crate) fn has_capacity(&self, window_bytes_max: usize) -> bool {
        self.in_flight_bytes < window_bytes_max
    }

    /// Storage has read entries that start at `next`.
    pub(crate) fn stage(&mut self, entries: Vec<Entry>) {
        assert!(entries.first().is_none_or(|entry| entry.index == self.next));
        self.reads_failed = 0;
        self.staged = entries.into();
    }

    /// Takes the staged entries that fit in `bytes_max`, but at least one if any is staged.
    pub(crate) fn take_staged(&mut self, bytes_max: usize) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = self.staged.front() {
            bytes += crate::log::entry_bytes(entry);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.extend(self.staged.pop_front());
        }
        entries
    }

    fn advance_to(&mut self, next: LogIndex) {
        self.next = self.next.max(next);
        while self
            .staged
            .front()
            .is_some_and(|entry| entry.index < self.next)
        {
            self.staged.pop_front();
        }
    }

    pub(crate) fn check_invariants(&self, last: LogIndex) {
        assert!(
            self.match_index < self.next,
            "{} matches, {} next",
            self.match_index,
            self.next
        );
        assert!(
            self.next <= last.next(),
            "{} is next, the log ends at {last}",
            self.next
        );
        let bytes: usize = self.in_flight.iter().map(|sent| sent.bytes).sum();
        assert_eq!(bytes, self.in_flight_bytes);
        let staged = self.staged.front();
        assert!(
            staged.is_none_or(|entry| entry.index == self.next),
            "stale entries are staged"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acceptance_ends_the_probe_and_frees_the_window() {
        let mut progress = Progress::new(MemberRole::Voter, LogIndex(10));
        progress.accepted(LogIndex(4));
        assert_eq!(
            (progress.mode, progress.next),
            (Mode::Replicate, LogIndex(5))
        );
        progress.sent(LogIndex(6), 100);
        progress.sent(LogIndex(9), 50);
        assert!(!progress.has_capacity(150));
        progress.accepted(LogIndex(6));
        assert!(progress.has_capacity(51) && !progress.has_capacity(50));
        progress.accepted(LogIndex(5));
        assert_eq!(
            (progress.match_index, progress.next),
            (LogIndex(6), LogIndex(10))
        );
        progress.check_invariants(LogIndex(10));
    }

    #[test]
    fn a_rewind_frees_the_window_and_ignores_late_requests() {
        let mut progress = Progress::new(MemberRole::Voter, LogIndex(10));
        progress.accepted(LogIndex(4));
        progress.sent(LogIndex(6), 100);
        progress.sent(LogIndex(9), 50);
        for ignored in [4, 10, 11] {
            progress.rewind(LogIndex(ignored));
            assert_eq!(progress.next, LogIndex(10));
        }
        progress.rewind(LogIndex(8));
        assert_eq!(
            (progress.mode, progress.next),
            (Mode::Replicate, LogIndex(8))
        );
        assert!(progress.has_capacity(101) && !progress.has_capacity(100));
        progress.check_invariants(LogIndex(10));
    }

    #[test]
    fn a_probe_never_goes_below_the_match_index() {
        let mut progress = Progress::new(MemberRole::Voter, LogIndex(10));
        progress.accepted(LogIndex(4));
        progress.sent(LogIndex(9), 50);
        progress.probe_from(LogIndex(2));
        assert_eq!((progress.mode, progress.next), (Mode::Probe, LogIndex(5)));
        assert!(progress.has_capacity(1));
        progress.check_invariants(LogIndex(10));
    }
}
