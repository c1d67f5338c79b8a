//! Keeps the asynchronous calls of a session in order, also while they wait for a leader.
//!
//! A session runs requests in the order in which it gets them. But after a leader change each call
//! retries separately. So a call is sent only after its predecessor, and only to the same session.
//!
//! Two kinds of call must have returned before a later one is sent:
//!
//! - One that begins a transaction. If its future is dropped, the transaction is rolled back, along
//!   with any write that had already run in it and been acknowledged. It also waits for all
//!   earlier calls, which could otherwise take the error that reports the transaction's loss.
//! - A retry whose earlier attempt may have committed. It waits at the leader, outside the
//!   session's queue. The leader keeps such retries in order, so they may follow each other.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Mutex, OnceLock};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::lock;

/// How long a call waits for earlier ones that are in flight. Their futures may never be polled
/// again, so there has to be a limit.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(60);

/// Identifies a session on this node or on the leader, between its opening and its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Local(u64),
    Remote(u64),
}

/// The calls that have not returned, by number.
#[derive(Default)]
pub(crate) struct CallOrder(Mutex<BTreeMap<u64, Entry>>);

#[derive(Default)]
struct Entry {
    /// Where it is in flight.
    sent_to: Option<Destination>,
    is_retry: bool,
    /// Whether it may begin a transaction, and has not returned.
    begins: bool,
    /// Whether an earlier call that begins a transaction has failed or was dropped.
    is_cancelled: bool,
    /// Woken when the predecessor is sent, or returns.
    waker: Option<Waker>,
}

/// A call's place in the order.
pub(crate) struct Place<'a> {
    order: &'a CallOrder,
    number: u64,
    waits_since: OnceLock<Instant>,
}

impl CallOrder {
    /// Adds a call. `begins` is whether it may leave a new transaction open.
    pub(crate) fn append(&self, begins: bool) -> Place<'_> {
        let mut calls = lock(&self.0);
        let number = calls.last_key_value().map_or(0, |(last, _)| last + 1);
        calls.entry(number).or_default().begins = begins;
        Place {
            order: self,
            number,
            waits_since: OnceLock::new(),
        }
    }

    /// Whether a call that may begin a transaction has not returned.
    pub(crate) fn has_begin(&self) -> bool {
        lock(&self.0).values().any(|entry| entry.begins)
    }
}

impl Place<'_> {
    fn follows(&self, calls: &BTreeMap<u64, Entry>, destination: Destination) -> bool {
        let Some((_, predecessor)) = calls.range(..self.number).next_back() else {
            return true;
        };
        let own = &calls[&self.number];
        predecessor.sent_to == Some(destination)
            && !(predecessor.begins || own.begins)
            && (!predecessor.is_retry || own.is_retry)
    }

    fn with_entry<T>(&self, action: impl FnOnce(&mut Entry) -> T) -> T {
        action(lock(&self.order.0).entry(self.number).or_default())
    }

    /// Whether all earlier calls have returned.
    pub(crate) fn is_first(&self) -> bool {
        lock(&self.order.0).range(..self.number).next().is_none()
    }

    /// Records that an earlier attempt of the call may have committed.
    pub(crate) fn mark_retry(&self) {
        self.with_entry(|entry| entry.is_retry = true);
    }

    /// Whether it may have been meant for the transaction of a call that has failed or was dropped.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.with_entry(|entry| entry.is_cancelled)
    }

    /// Whether a call that may not be sent waits for an earlier one to return, and not for a
    /// leader.
    pub(crate) fn waits_for_reply(&self) -> bool {
        let calls = lock(&self.order.0);
        let first = calls.range(..self.number).next();
        first.is_some_and(|(_, entry)| entry.sent_to.is_some())
    }

    /// Whether it has waited too long for that, since the first call of this function.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.waits_since.get_or_init(Instant::now).elapsed() >= IN_FLIGHT_WAIT_MAX
    }

    /// Ends a call that has succeeded. Dropping it instead cancels the later ones, if it begins a
    /// transaction.
    pub(crate) fn finish(self) {
        self.with_entry(|entry| (entry.begins, entry.sent_to) = (false, None));
    }

    /// Whether the call may be sent there now.
    pub(crate) fn may_send(&self, destination: Destination) -> bool {
        self.follows(&lock(&self.order.0), destination)
    }

    /// Completes when it may be sent there, or its predecessor has made other progress.
    pub(crate) async fn predecessor_moved(&self, destination: Destination) {
        let mut is_registered = false;
        let moved = poll_fn(|context| {
            let mut calls = lock(&self.order.0);
            let may_send = self.follows(&calls, destination);
            let waker = &mut calls.entry(self.number).or_default().waker;
            if may_send || std::mem::replace(&mut is_registered, true) && waker.is_none() {
                return Poll::Ready(());
            }
            *waker = Some(context.waker().clone());
            Poll::Pending
        });
        moved.await;
    }

    /// Records where the call is in flight, if it is.
    pub(crate) fn set_sent_to(&self, destination: Option<Destination>) {
        self.change(destination.is_some(), |calls| {
            calls.entry(self.number).or_default().sent_to = destination;
        });
    }

    fn change(&self, wakes_successor: bool, change: impl FnOnce(&mut BTreeMap<u64, Entry>)) {
        let mut calls = lock(&self.order.0);
        change(&mut calls);
        let successor = calls.range_mut(self.number + 1..).next();
        let waker = successor.and_then(|(_, entry)| entry.waker.take_if(|_| wakes_successor));
        drop(calls);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.change(true, |calls| {
            if calls.remove(&self.number).is_some_and(|entry| entry.begins) {
                let later = calls.range_mut(self.number..);
                later.for_each(|(_, entry)| entry.is_cancelled = true);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_call_follows_its_predecessor_to_a_new_leader() {
        let (old, new) = (Destination::Remote(1), Destination::Remote(2));
        let order = CallOrder::default();
        let [first, second, third] = [(); 3].map(|()| order.append(false));
        assert!(first.may_send(old) && !second.may_send(old));
        first.set_sent_to(Some(old));
        assert!(second.may_send(old) && !second.may_send(new) && !third.may_send(old));
        let mut moved = pin!(second.predecessor_moved(new));
        assert!(block_on(poll_once(&mut moved)).is_none());
        first.set_sent_to(None);
        assert!(block_on(poll_once(&mut moved)).is_none());
        drop(first);
        assert!(block_on(poll_once(&mut moved)).is_some() && second.may_send(new));
    }

    #[test]
    fn a_begin_is_in_flight_alone() {
        let (order, to) = (CallOrder::default(), Destination::Remote(1));
        let [before, begin, after] = [false, true, false].map(|begins| order.append(begins));
        before.set_sent_to(Some(to));
        assert!(!begin.may_send(to));
        before.finish();
        assert!(begin.may_send(to));
        begin.set_sent_to(Some(to));
        assert!(!after.may_send(to) && after.waits_for_reply());
        begin.finish();
        assert!(after.may_send(to) && !after.is_cancelled());
    }

    #[test]
    fn only_a_retry_follows_a_retry() {
        let (order, to) = (CallOrder::default(), Destination::Remote(1));
        let [first, second] = [(); 2].map(|()| order.append(false));
        first.mark_retry();
        first.set_sent_to(Some(to));
        assert!(!second.may_send(to));
        second.mark_retry();
        assert!(second.may_send(to));
    }
}
