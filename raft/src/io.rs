//! Tracks pending disk operations, and the effects that wait for them to be durable.
//!
//! Hard states and appends share one sequence, so that a vote and an append are never reordered
//! (openraft, "io ordering").

use std::collections::VecDeque;

use crate::LogIndex;
use crate::config::HardState;
use crate::effect::Effect;
use crate::entry::Entry;
use crate::types::IoId;

/// An append stops merging further entries once it has this many bytes. Each completion shows that
/// the disk is not stalled, so no single append may take long.
const APPEND_BYTES_FULL: usize = 4 << 20;

/// An append that is not known to be durable yet.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    io: IoId,
    /// The highest index that its completion proves durable. A truncation lowers it, so that a late
    /// completion never counts for entries that replaced the truncated ones (the ABA case in etcd's
    /// rawnode.go).
    last: LogIndex,
}

/// The state of Raft's disk operations.
#[derive(Clone, Debug)]
pub(crate) struct Io {
    issued: IoId,
    persisted: IoId,
    /// The newest save of the hard state.
    hard_state: IoId,
    /// In order of id.
    appends: VecDeque<InFlight>,
    /// The operations of this iteration in order of id, not yet returned to the runtime.
    pending: Vec<Effect>,
    /// The payload size of the newest append.
    append_bytes: usize,
    /// Everything up to here is on stable storage; never above the end of the log.
    durable: LogIndex,
    /// Ticks so far.
    now: u64,
    /// The tick at which each unfinished operation was issued, in order of id. For the first one,
    /// it is the tick at which its predecessor completed, if that was later.
    outstanding: VecDeque<(IoId, u64)>,
}

impl Io {
    pub(crate) fn new(durable: LogIndex) -> Io {
        Io {
            issued: IoId(0),
            persisted: IoId(0),
            hard_state: IoId(0),
            appends: VecDeque::new(),
            pending: Vec::new(),
            append_bytes: 0,
            durable,
            now: 0,
            outstanding: VecDeque::new(),
        }
    }

    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Saves a hard state. Consecutive saves are merged, because the newer state supersedes the
    /// older.
    pub(crate) fn save(&mut self, state: HardState) {
        if let Some(Effect::SaveHardState { hard_state, .. }) = self.pending.last_mut() {
            *hard_state = state;
            return;
        }
        let io = self.issue();
        self.hard_state = io;
        self.pending.push(Effect::SaveHardState {
            io,
            hard_state: state,
        });
    }

    /// Appends entries after all earlier ones, merging them into the previous append if possible.
    pub(crate) fn append(&mut self, truncate: Option<LogIndex>, new: Vec<Entry>) {
        let Some(last) = new.last().map(|entry| entry.index) else {
            return;
        };
        let bytes: usize = new.iter().map(|entry| entry.payload.len()).sum();
        if let Some(from) = truncate {
            self.forget_from(from);
        } else if self.append_bytes < APPEND_BYTES_FULL
            && let Some(Effect::Append { io, entries, .. }) = self.pending.last_mut()
        {
            self.append_bytes += bytes;
            entries.extend(new);
            let in_flight = self.appends.back_mut();
            let in_flight = in_flight.filter(|in_flight| in_flight.io == *io);
            in_flight.expect("a pending append is in flight").last = last;
            return;
        }
        self.append_bytes = bytes;
        let io = self.issue();
        self.appends.push_back(InFlight { io, last });
        self.pending.push(Effect::Append {
            io,
            truncate_from: truncate,
            entries: new,
        });
    }

    /// Entries from `from` onwards are truncated, so earlier appends no longer cover those indexes.
    fn forget_from(&mut self, from: LogIndex) {
        self.durable = self.durable.min(from.prev());
        if mutation!(LateCompletionCounts) {
            return;
        }
        for in_flight in &mut self.appends {
            in_flight.last = in_flight.last.min(from.prev());
        }
    }

    /// The log is now durably empty after `base`. Completions of earlier appends cover no entries.
    pub(crate) fn replaced(&mut self, base: LogIndex) {
        let mut pending = self.pending.iter();
        assert!(
            pending.all(|effect| matches!(effect, Effect::SaveHardState { .. })),
            "an append would follow the snapshot that discards it"
        );
        self.durable = base;
        for in_flight in &mut self.appends {
            in_flight.last = base;
        }
    }

    pub(crate) fn tick(&mut self) {
        self.now += 1;
    }

    /// The age of the oldest unfinished operation, in ticks; 0 if there is none.
    pub(crate) fn oldest_age_ticks(&self) -> u64 {
        let oldest = self.outstanding.front();
        oldest.map_or(0, |(_, issued)| self.now - issued)
    }

    /// Everything up to `io` is durable. True if the durable part of the log grew.
    pub(crate) fn persisted(&mut self, io: IoId) -> bool {
        assert!(
            io <= self.issued,
            "{io} is durable, but only {} was issued",
            self.issued
        );
        self.persisted = self.persisted.max(io);
        while self
            .outstanding
            .front()
            .is_some_and(|(oldest, _)| *oldest <= io)
        {
            self.outstanding.pop_front();
        }
        if let Some((_, since)) = self.outstanding.front_mut() {
            *since = self.now;
        }
        let before = self.durable;
        while self
            .appends
            .front()
            .is_some_and(|in_flight| in_flight.io <= io)
        {
            if let Some(done) = self.appends.pop_front() {
                self.durable = self.durable.max(done.last);
            }
        }
        self.durable > before
    }

    /// The operation that a message must wait for if it depends only on the term or the vote.
    pub(crate) fn after_hard_state(&self) -> Option<IoId> {
        let waits = self.hard_state > self.persisted && !mutation!(VoteBeforeSync);
        waits.then_some(self.hard_state)
    }

    /// The operation that a message must wait for if it reports the log as durable up to `index`.
    pub(crate) fn after_index(&self, index: LogIndex) -> Option<IoId> {
        let append = if index <= self.durable || mutation!(AcknowledgedBeforeSync) {
            None
        } else {
            let covering = self
                .appends
                .iter()
                .find(|in_flight| in_flight.last >= index);
            Some(
                covering
                    .expect("an index that is not durable is in flight")
                    .io,
            )
        };
        append.max(self.after_hard_state())
    }

    /// The operations of this iteration, in order of id.
    pub(crate) fn take_pending(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.pending)
    }

    fn issue(&mut self) -> IoId {
        self.issued = IoId(self.issued.0 + 1);
        self.outstanding.push_back((self.issued, self.now));
        self.issued
    }

    pub(crate) fn check_invariants(&self, last: LogIndex) {
        assert!(
            self.durable <= last,
            "durable {} is above last {last}",
            self.durable
        );
        assert!(self.persisted <= self.issued);
        let mut before = self.persisted;
        for in_flight in &self.appends {
            assert!(in_flight.io > before, "{} is out of order", in_flight.io);
            assert!(
                in_flight.last <= last,
                "{} covers more than the log",
                in_flight.io
            );
            before = in_flight.io;
        }
        let covered = self
            .appends
            .back()
            .map_or(self.durable, |newest| newest.last);
        assert!(
            self.durable.max(covered) == last,
            "the end of the log is neither durable nor in flight"
        );
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::Term;
    use crate::entry::EntryKind;

    fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
        indexes
            .map(|index| Entry {
                term: Term(1),
                index: LogIndex(index),
                kind: EntryKind::Data,
                payload: Bytes::new(),
            })
            .collect()
    }

    #[test]
    fn appends_of_one_iteration_are_one_operation() {
        let mut io = Io::new(LogIndex(0));
        io.append(None, entries(1..=2));
        io.append(None, entries(3..=3));
        assert_eq!(io.take_pending().len(), 1);
        io.append(None, entries(4..=4));
        assert_eq!(io.after_index(LogIndex(3)), Some(IoId(1)));
        assert_eq!(io.after_index(LogIndex(4)), Some(IoId(2)));
        assert!(io.persisted(IoId(1)));
        assert_eq!(
            (io.durable(), io.after_index(LogIndex(3))),
            (LogIndex(3), None)
        );
    }

    /// Its parts are consecutive entries, which take a slow disk a long time to write.
    #[test]
    fn a_large_transaction_does_not_count_as_a_disk_stall() {
        let mut io = Io::new(LogIndex(0));
        let part = |index| {
            let mut part = entries(index..=index);
            part[0].payload = vec![0; APPEND_BYTES_FULL / 2].into();
            part
        };
        (1..=6).for_each(|index| io.append(None, part(index)));
        assert_eq!(io.take_pending().len(), 3);
        for done in 1..=3 {
            (0..10).for_each(|_| io.tick());
            assert_eq!(io.oldest_age_ticks(), 10);
            assert!(io.persisted(IoId(done)));
        }
        assert_eq!((io.durable(), io.oldest_age_ticks()), (LogIndex(6), 0));
    }

    #[test]
    fn a_late_completion_does_not_cover_replaced_entries() {
        let mut io = Io::new(LogIndex(0));
        io.append(None, entries(1..=5));
        io.take_pending();
        io.append(Some(LogIndex(3)), entries(3..=5));
        assert!(io.persisted(IoId(1)));
        assert_eq!(io.durable(), LogIndex(2));
        assert_eq!(io.after_index(LogIndex(4)), Some(IoId(2)));
        assert!(io.persisted(IoId(2)));
        assert_eq!(io.durable(), LogIndex(5));
    }

    #[test]
    fn a_truncation_lowers_the_durable_index() {
        let mut io = Io::new(LogIndex(9));
        io.append(Some(LogIndex(4)), entries(4..=4));
        assert_eq!(io.durable(), LogIndex(3));
        io.check_invariants(LogIndex(4));
    }

    #[test]
    fn an_acknowledgement_waits_for_an_older_hard_state_too() {
        let mut io = Io::new(LogIndex(9));
        io.save(HardState {
            term: Term(2),
            vote: None,
        });
        assert_eq!(io.after_index(LogIndex(9)), Some(IoId(1)));
        io.append(None, entries(10..=10));
        assert_eq!(io.after_index(LogIndex(10)), Some(IoId(2)));
        assert_eq!(io.after_index(LogIndex(9)), Some(IoId(1)));
    }

    #[test]
    fn hard_states_are_merged_unless_an_append_is_between_them() {
        let mut io = Io::new(LogIndex(0));
        io.save(HardState {
            term: Term(2),
            vote: None,
        });
        io.save(HardState {
            term: Term(3),
            vote: None,
        });
        assert_eq!(io.take_pending().len(), 1);
        io.save(HardState {
            term: Term(4),
            vote: None,
        });
        io.append(None, entries(1..=1));
        io.save(HardState {
            term: Term(5),
            vote: None,
        });
        io.append(None, entries(2..=2));
        assert_eq!(io.take_pending().len(), 4);
    }

    #[test]
    #[should_panic(expected = "only io0 was issued")]
    fn completing_an_unissued_operation_panics() {
        Io::new(LogIndex(0)).persisted(IoId(1));
    }
}
