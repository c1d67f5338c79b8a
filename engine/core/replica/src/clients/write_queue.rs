//! The write lock of each database, and the queue of sessions that wait for it.
//!
//! A session locks all of its databases or none: it joins all their queues in one step, and
//! proceeds when it is first in each. Each waiting request has a ticket, and queues are ordered by
//! ticket. The lowest ticket thus never waits for another waiter, so sessions that attached
//! databases in opposite orders cannot deadlock.

use std::collections::{BTreeMap, VecDeque};

use ringlite_types::{DatabaseId, RequestId, SessionId, Work};

use super::select_text::SelectText;

/// A number that orders requests by the start of their wait.
pub(super) type Ticket = u64;

/// A request that waits for write locks.
#[derive(Debug)]
pub(super) struct Parked {
    pub(super) request: RequestId,
    pub(super) work: Work,
    /// The tick at which it times out.
    pub(super) deadline: u64,
    /// Its session's busy timeout.
    pub(super) wait_ticks: u64,
    /// The databases of its session.
    pub(super) databases: Vec<DatabaseId>,
    /// Its text, if it is a transaction's first SELECT, which need not wait as long as a writer.
    pub(super) opens_with: Option<SelectText>,
}

/// The holder of one database's write lock, and the requests that wait for it.
#[derive(Debug, Default)]
struct WriteQueue {
    holder: Option<SessionId>,
    waiting: VecDeque<Ticket>,
}

/// The queues of all databases.
#[derive(Debug, Default)]
pub(super) struct WriteQueues {
    queues: BTreeMap<DatabaseId, WriteQueue>,
    parked: BTreeMap<Ticket, Parked>,
    tickets: Ticket,
}

impl WriteQueues {
    /// Whether `session` may write in these databases without overtaking another request.
    pub(super) fn admits(&self, session: SessionId, databases: &[DatabaseId]) -> bool {
        databases.iter().all(|database| {
            self.queues.get(database).is_none_or(|queue| {
                queue.holder == Some(session)
                    || (queue.holder.is_none() && queue.waiting.is_empty())
            })
        })
    }

    /// The session that holds the write lock of a database, or has it reserved for one run.
    pub(super) fn holder(&self, database: DatabaseId) -> Option<SessionId> {
        self.queues.get(&database)?.holder
    }

    /// All locked databases, with their holders.
    pub(super) fn holders(&self) -> impl Iterator<Item = (DatabaseId, SessionId)> {
        let queues = self.queues.iter();
        queues.filter_map(|(database, queue)| Some((*database, queue.holder?)))
    }

    /// Makes `session` the holder of these databases' locks.
    pub(super) fn hold(&mut self, session: SessionId, databases: &[DatabaseId]) {
        for database in databases {
            self.queues.entry(*database).or_default().holder = Some(session);
        }
    }

    /// Releases the locks of these databases that `session` holds.
    pub(super) fn release(&mut self, session: SessionId, databases: &[DatabaseId]) {
        for database in databases {
            if let Some(queue) = self.queues.get_mut(database)
                && queue.holder == Some(session)
            {
                queue.holder = None;
            }
        }
    }

    /// How many requests wait in the longest of these queues.
    pub(super) fn longest(&self, databases: &[DatabaseId]) -> usize {
        let queues = databases.iter().filter_map(|id| self.queues.get(id));
        queues.map(|queue| queue.waiting.len()).max().unwrap_or(0)
    }

    /// Adds a request to the end of its queues.
    pub(super) fn park(&mut self, parked: Parked) {
        self.tickets += 1;
        for database in &parked.databases {
            let queue = self.queues.entry(*database).or_default();
            queue.waiting.push_back(self.tickets);
        }
        self.parked.insert(self.tickets, parked);
    }

    /// The request that has waited longest, among those that `can_run`, are first in all of their
    /// queues, and whose databases are unlocked.
    pub(super) fn next(&self, can_run: impl Fn(&Parked) -> bool) -> Option<Ticket> {
        let is_next = |ticket: &Ticket| {
            let is_free = |id: &DatabaseId| {
                self.holder(*id).is_none() && self.first(*id, &can_run) == Some(*ticket)
            };
            let parked = self.parked.get(ticket);
            parked.is_some_and(|parked| parked.databases.iter().all(is_free))
        };
        let free = self.queues.iter();
        let free = free.filter(|(_, queue)| queue.holder.is_none() && !queue.waiting.is_empty());
        let first = free.filter_map(|(database, _)| self.first(*database, &can_run));
        first.filter(is_next).min()
    }

    /// Dequeues a request. Its session counts as the holder until its run shows whether it writes.
    pub(super) fn admit(&mut self, ticket: Ticket) -> Option<Parked> {
        let parked = self.take(ticket)?;
        self.hold(parked.request.session, &parked.databases);
        Some(parked)
    }

    fn first(&self, database: DatabaseId, can_run: impl Fn(&Parked) -> bool) -> Option<Ticket> {
        let mut waiting = self.queues.get(&database)?.waiting.iter();
        waiting
            .find(|ticket| self.parked.get(ticket).is_some_and(&can_run))
            .copied()
    }

    /// How many requests wait.
    pub(super) fn len(&self) -> usize {
        self.parked.len()
    }

    /// Whether no request waits.
    pub(super) fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    /// Whether a request waits.
    pub(super) fn has(&self, request: RequestId) -> bool {
        let mut waiting = self.parked.values();
        waiting.any(|parked| parked.request == request)
    }

    /// The waiting request of a session.
    pub(super) fn ticket_of(&self, session: SessionId) -> Option<Ticket> {
        let mut waiting = self.parked.iter();
        let (ticket, _) = waiting.find(|(_, parked)| parked.request.session == session)?;
        Some(*ticket)
    }

    fn take(&mut self, ticket: Ticket) -> Option<Parked> {
        let parked = self.parked.remove(&ticket)?;
        for database in &parked.databases {
            if let Some(queue) = self.queues.get_mut(database)
                && let Some(place) = queue.waiting.iter().position(|other| *other == ticket)
            {
                queue.waiting.remove(place);
            }
        }
        Some(parked)
    }

    fn take_all(&mut self, tickets: Vec<Ticket>) -> Vec<Parked> {
        let tickets = tickets.into_iter();
        tickets.filter_map(|ticket| self.take(ticket)).collect()
    }

    /// Removes the requests for which `wanted` returns true.
    pub(super) fn take_if(&mut self, wanted: impl Fn(&Parked) -> Option<bool>) -> Vec<Parked> {
        let waiting = self.parked.iter();
        let wanted = waiting.filter(|(_, parked)| wanted(parked) == Some(true));
        let wanted = wanted.map(|(ticket, _)| *ticket).collect();
        self.take_all(wanted)
    }

    /// Removes the requests whose deadline has passed.
    pub(super) fn expired(&mut self, now: u64) -> Vec<Parked> {
        self.take_if(|parked| Some(parked.deadline <= now))
    }

    /// Removes the writers that wait for a database for which `matches` is true.
    pub(super) fn withdraw_writers(&mut self, matches: impl Fn(DatabaseId) -> bool) -> Vec<Parked> {
        let is_wanted = |parked: &Parked| parked.databases.iter().any(|id| matches(*id));
        self.take_if(|parked| Some(parked.opens_with.is_none() && is_wanted(parked)))
    }

    /// The databases that requests wait for.
    pub(super) fn waited_for(&self) -> Vec<DatabaseId> {
        let queues = self.queues.iter();
        let queues = queues.filter(|(_, queue)| !queue.waiting.is_empty());
        queues.map(|(database, _)| *database).collect()
    }

    /// Gives each request that waits for a database at least the `ticks` for it again.
    pub(super) fn postpone(
        &mut self,
        database: DatabaseId,
        now: u64,
        ticks: impl Fn(&Parked) -> u64,
    ) {
        let waiting = self.parked.values_mut();
        for parked in waiting.filter(|parked| parked.databases.contains(&database)) {
            parked.deadline = parked.deadline.max(now.saturating_add(ticks(parked)));
        }
    }

    /// Forgets the queues that are not in use, so that idle databases cost no time.
    pub(super) fn forget_unused(&mut self) {
        (self.queues).retain(|_, queue| queue.holder.is_some() || !queue.waiting.is_empty());
    }

    /// Removes the waiting requests of a session.
    pub(super) fn withdraw(&mut self, session: SessionId) -> Vec<Parked> {
        let waiting = self.parked.iter();
        let own = waiting.filter(|(_, parked)| parked.request.session == session);
        let own = own.map(|(ticket, _)| *ticket).collect();
        self.take_all(own)
    }

    /// Removes the queue of a dropped database, and returns its requests.
    pub(super) fn remove(&mut self, database: DatabaseId) -> Vec<Parked> {
        let queue = self.queues.remove(&database).unwrap_or_default();
        self.take_all(queue.waiting.into())
    }

    /// Releases all locks after a loss of leadership, and returns the waiting requests.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Parked> + use<> {
        self.queues.clear();
        std::mem::take(&mut self.parked).into_values()
    }
}

#[cfg(test)]
mod tests {
    use ringlite_raft::LogIndex;

    use super::*;

    const A: DatabaseId = DatabaseId(LogIndex(1));
    const B: DatabaseId = DatabaseId(LogIndex(2));
    const C: DatabaseId = DatabaseId(LogIndex(3));

    fn park(queues: &mut WriteQueues, session: u64, databases: &[DatabaseId]) {
        queues.park(Parked {
            request: RequestId {
                session: SessionId(session),
                serial: 1,
            },
            work: Work::Continue,
            deadline: session,
            wait_ticks: 0,
            databases: databases.to_vec(),
            opens_with: None,
        });
    }

    fn next(queues: &mut WriteQueues) -> Option<u64> {
        let ticket = queues.next(|_| true)?;
        let next = queues.admit(ticket)?;
        Some(next.request.session.0)
    }

    #[test]
    fn a_session_locks_all_its_databases_or_none() {
        let mut queues = WriteQueues::default();
        let one = SessionId(1);
        queues.hold(one, &[B]);
        park(&mut queues, 2, &[A, B]);
        assert!(next(&mut queues).is_none());
        assert_eq!(queues.holder(A), None);
        // No other session overtakes it in the queue that is free.
        assert!(!queues.admits(SessionId(3), &[A]));
        assert!(queues.admits(SessionId(3), &[C]));
        queues.release(one, &[A, B]);
        assert_eq!(next(&mut queues), Some(2));
        assert_eq!(queues.holder(A), Some(SessionId(2)));
        assert!(queues.admits(SessionId(2), &[A, B, C]));
    }

    #[test]
    fn opposite_orders_do_not_deadlock() {
        let mut queues = WriteQueues::default();
        queues.hold(SessionId(1), &[A, B, C]);
        park(&mut queues, 2, &[A, B]);
        park(&mut queues, 3, &[B, A]);
        park(&mut queues, 4, &[C, B]);
        park(&mut queues, 5, &[A]);
        queues.release(SessionId(1), &[A, B, C]);
        let mut order = Vec::new();
        while let Some(session) = next(&mut queues) {
            order.push(session);
            let held: Vec<_> = queues.holders().map(|(database, _)| database).collect();
            queues.release(SessionId(session), &held);
        }
        assert_eq!(order, [2, 3, 4, 5]);
        assert!(queues.is_empty());
    }

    #[test]
    fn a_removed_request_leaves_every_queue() {
        let mut queues = WriteQueues::default();
        for session in 1..=4 {
            park(&mut queues, session, &[A, B]);
        }
        assert_eq!(queues.longest(&[C, B]), 4);
        assert_eq!(queues.expired(1).len(), 1);
        assert_eq!(queues.withdraw(SessionId(2)).len(), 1);
        assert_eq!(next(&mut queues), Some(3));
        assert_eq!(queues.remove(A).len(), 1);
        assert_eq!((queues.longest(&[A, B]), queues.holder(A)), (0, None));
        assert_eq!(queues.holder(B), Some(SessionId(3)));
    }
}
