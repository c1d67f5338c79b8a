//! Keeps the calls of a session in order, also while they wait for a leader.
//!
//! A session runs requests in the order in which it gets them. But after a leader change each call
//! retries separately. So a call is sent only after its predecessor, and only to the same session.
//!
//! Three kinds of call must have returned before a later one is sent:
//!
//! - One that begins a transaction. If its future is dropped, the transaction is rolled back, along
//!   with any write that had already run in it and been acknowledged. It also waits for all earlier
//!   calls, so that the calls in flight never belong to two transactions.
//! - A script that may commit. Its retry would run the statements after its last commit.
//! - A retry whose earlier attempt may have committed. It waits at the leader, outside the
//!   session's queue. The leader keeps such retries in order, so they may follow each other.
//!
//! A write that has failed, or has changed nothing, leaves no record. If its reply is lost, a retry
//! would run it after the later writes that have committed. So several writes with lost replies are
//! *postponed*: each is first only looked up, in any order. One that has not committed starts over
//! once it is known that no later one has, and otherwise fails.

use std::collections::BTreeMap;

use ringlite_types::Error;
use rusqlite::ffi;

use super::call::Call;
use super::destination::Destination;

/// The calls that have not returned.
#[derive(Debug, Default)]
pub(super) struct CallOrder {
    next_number: u64,
    ordered: BTreeMap<u64, Entry>,
    /// How many calls have no place in the order. They are all older than any that `begins`.
    unordered_count: usize,
    begin_count: usize,
    /// The calls that must not be sent, with their errors.
    cancelled: BTreeMap<u64, Error>,
    /// The number of the latest call that has ended, and may have committed.
    overtaken_below: u64,
    woken: Vec<u64>,
}

#[derive(Debug, Default)]
struct Entry {
    begins: bool,
    /// Whether its caller may have issued later calls that rely on its transaction.
    is_relied_on: bool,
    ends: bool,
    is_script: bool,
    /// Where it is in flight.
    sent_to: Option<Destination>,
    is_retry: bool,
    /// Whether one of its attempts may have committed, or still may.
    may_commit: bool,
    /// Whether it is looked up, or has been and has not been sent again.
    is_postponed: bool,
    /// Whether a later call has been sent after its last attempt.
    is_followed: bool,
    /// Whether a call that commits its transaction has been sent after it.
    precedes_commit: bool,
    is_waiting: bool,
}

/// What a call has to follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Follows {
    Nothing,
    /// A call that is in flight to this session.
    CallTo(Destination),
    /// A call that has to be sent, or to return, first.
    Unknown,
}

/// Whether a call that has lost a reply may run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rerun {
    Allowed,
    /// A later call has yet to find out whether it has committed.
    Undecided,
    /// A later call may have committed.
    Overtaken,
}

impl CallOrder {
    pub(super) fn next_number(&self) -> u64 {
        self.next_number
    }

    /// Adds a call, and returns its number.
    pub(super) fn append(&mut self, call: &Call) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        if call.is_ordered {
            let (entry, traits) = (self.ordered.entry(number).or_default(), call.traits);
            entry.is_relied_on = traits.begins && call.is_pipelined;
            (entry.begins, entry.ends) = (traits.begins, traits.ends);
            entry.is_script = traits.is_script;
            self.begin_count += usize::from(traits.begins);
        } else {
            self.unordered_count += 1;
        }
        number
    }

    /// Whether a call that may begin a transaction has not returned.
    pub(super) fn has_begin(&self) -> bool {
        self.begin_count > 0
    }

    /// Whether the caller of such a call is free to issue further ones.
    pub(super) fn has_pipelined_begin(&self) -> bool {
        self.has_begin() && self.ordered.values().any(|entry| entry.is_relied_on)
    }

    pub(super) fn follows(&self, number: u64, is_retry: bool) -> Follows {
        let begins = self.has_begin() && self.ordered[&number].begins;
        match self.ordered.range(..number).next_back() {
            None if begins && self.unordered_count > 0 => Follows::Unknown,
            None => Follows::Nothing,
            Some((_, before)) if begins || before.begins => Follows::Unknown,
            Some((_, before)) if before.is_script && before.may_commit => Follows::Unknown,
            Some((_, before)) if before.is_retry && !is_retry => Follows::Unknown,
            Some((_, before)) => before.sent_to.map_or(Follows::Unknown, Follows::CallTo),
        }
    }

    /// Postpones a call whose reply is lost, unless it is the only such write. Returns whether it
    /// is postponed.
    pub(super) fn postpone(&mut self, number: u64) -> bool {
        let is_postponed = self.ordered.range(..=number).any(|(_, it)| it.is_postponed)
            || self.rerun(number) != Rerun::Allowed;
        self.change(number, |entry| entry.is_postponed = is_postponed);
        is_postponed
    }

    pub(super) fn is_postponed(&self, number: u64) -> bool {
        (self.ordered.get(&number)).is_some_and(|entry| entry.is_postponed)
    }

    pub(super) fn rerun(&self, number: u64) -> Rerun {
        if number < self.overtaken_below {
            Rerun::Overtaken
        } else if (self.ordered.range(number + 1..)).any(|(_, it)| it.may_commit) {
            Rerun::Undecided
        } else {
            Rerun::Allowed
        }
    }

    /// Records that no attempt of a call has committed.
    pub(super) fn note_not_committed(&mut self, number: u64) {
        self.change(number, |entry| entry.may_commit = false);
        self.wake_first_from(0);
    }

    /// Whether a call that cannot be sent waits for an earlier one to return, and not for a leader.
    pub(super) fn waits_for_reply(&self, number: u64) -> bool {
        let first = self.ordered.range(..number).next();
        self.unordered_count > 0 || first.is_some_and(|(_, entry)| entry.sent_to.is_some())
    }

    pub(super) fn set_waiting(&mut self, number: u64) {
        self.change(number, |entry| entry.is_waiting = true);
    }

    /// Records that a call is about to be sent.
    pub(super) fn note_dispatch(&mut self, number: u64, may_commit: bool) {
        self.change(number, |entry| {
            (entry.is_followed, entry.may_commit) = (false, may_commit);
            entry.is_postponed &= entry.is_retry;
        });
        if let Some((_, before)) = self.ordered.range_mut(..number).next_back() {
            before.is_followed = true;
        }
    }

    pub(super) fn set_sent_to(&mut self, number: u64, to: Destination) {
        self.change(number, |entry| entry.sent_to = Some(to));
        self.wake_first_from(number + 1);
    }

    /// Records that an attempt has failed, and that another follows.
    pub(super) fn set_retrying(&mut self, number: u64, is_in_doubt: bool) {
        self.change(number, |entry| {
            (entry.sent_to, entry.is_retry) = (None, is_in_doubt);
            entry.may_commit = is_in_doubt;
        });
    }

    /// Records that this call may commit the transaction of the earlier ones.
    pub(super) fn note_commit(&mut self, number: u64) {
        let earlier = self.ordered.range_mut(..number);
        earlier.for_each(|(_, entry)| entry.precedes_commit = true);
    }

    pub(super) fn precedes_commit(&self, number: u64) -> bool {
        (self.ordered.get(&number)).is_some_and(|entry| entry.precedes_commit)
    }

    pub(super) fn is_followed(&self, number: u64) -> bool {
        (self.ordered.get(&number)).is_some_and(|entry| entry.is_followed)
    }

    pub(super) fn take_cancellation(&mut self, number: u64) -> Option<Error> {
        self.cancelled.remove(&number)
    }

    /// Cancels the calls after `number` that have not been sent, up to the caller's own `COMMIT` or
    /// `ROLLBACK`.
    pub(super) fn cancel_rest_of_transaction(&mut self, number: u64, error: &Error) {
        let mut from = number + 1;
        while let Some((&number, entry)) = self.ordered.range(from..).next() {
            let (ends, is_sent) = (entry.ends, entry.sent_to.is_some() || entry.is_retry);
            if !is_sent {
                self.cancel(number, error.clone());
            }
            if ends {
                return;
            }
            from = number + 1;
        }
    }

    /// Ends a call. If it was to begin a transaction and has not succeeded, the later calls would
    /// autocommit, and are cancelled. Those behind a blocking call are from other threads, and run.
    pub(super) fn remove(&mut self, number: u64, is_ordered: bool, has_succeeded: bool) {
        if !is_ordered {
            self.unordered_count -= 1;
            return self.wake_first_from(0);
        }
        self.cancelled.remove(&number);
        if self.take(number).is_some_and(|entry| entry.is_relied_on) && !has_succeeded {
            while let Some((&later, _)) = self.ordered.range(number..).next() {
                self.take(later);
                self.cancelled.insert(later, not_run());
            }
        }
    }

    pub(super) fn take_woken(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.woken)
    }

    fn cancel(&mut self, number: u64, error: Error) {
        self.remove(number, true, false);
        self.cancelled.insert(number, error);
    }

    /// Removes an entry, and wakes it and its successor.
    fn take(&mut self, number: u64) -> Option<Entry> {
        let entry = self.ordered.remove(&number)?;
        self.begin_count -= usize::from(entry.begins);
        if entry.may_commit {
            self.overtaken_below = self.overtaken_below.max(number);
        }
        if entry.is_postponed {
            self.wake_first_from(0);
        }
        self.woken.extend(entry.is_waiting.then_some(number));
        self.wake_first_from(number);
        Some(entry)
    }

    fn change(&mut self, number: u64, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.ordered.get_mut(&number) {
            change(entry);
        }
    }

    fn wake_first_from(&mut self, number: u64) {
        if let Some((&number, entry)) = self.ordered.range_mut(number..).next()
            && std::mem::take(&mut entry.is_waiting)
        {
            self.woken.push(number);
        }
    }
}

fn not_run() -> Error {
    Error::misuse(
        ffi::SQLITE_ABORT,
        "the statement was not run, because an earlier BEGIN or SAVEPOINT on this handle has \
         failed, or its future was dropped, or its transaction was rolled back",
    )
}
