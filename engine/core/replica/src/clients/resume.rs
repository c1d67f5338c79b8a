//! Resumes requests that were waiting for their session, for a write lock, or for a leadership
//! transfer that failed.
//!
//! They resume one at a time. Many may be queued after a long transaction, and clock, disk and peer
//! events must be handled between them.

use ringlite_entries::writes::WriteTable;
use ringlite_types::{RequestId, SessionId};

use super::session::Session;
use super::write_queue::{Parked, Ticket};
use super::{Admission, Clients};
use crate::Effect;
use crate::context::Context;
use crate::request::MayWrite;

impl Clients {
    /// Resumes the requests of one session whose run has ended. Returns false if there is none.
    pub(crate) fn resume_session(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
    ) -> bool {
        let Some(session) = self.freed.pop_front() else {
            return false;
        };
        self.next_of_session(context, admission, session);
        true
    }

    /// Resumes one retry, or else one request that waits for the write lock. Returns false if none
    /// can resume.
    pub(crate) fn resume_write(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        writes: &WriteTable,
    ) -> bool {
        if let Some(position) = self.next_retry(admission) {
            self.resume_retry(context, admission, writes, position);
        } else if let Some(ticket) = self.next_writer(context, admission) {
            self.resume_writer(context, ticket);
        } else {
            return false;
        }
        true
    }

    /// Whether one of those two functions has work to do.
    pub(crate) fn has_resumable(&self, context: &Context, admission: &Admission<'_>) -> bool {
        !self.freed.is_empty()
            || self.next_retry(admission).is_some()
            || self.next_writer(context, admission).is_some()
    }

    /// Resumes the requests that have waited for a session's run to end.
    fn next_of_session(&mut self, context: &mut Context, admission: &Admission<'_>, id: SessionId) {
        // A rejected request starts no run whose end would lead back here, hence the loop.
        while let Some(session) = self.sessions.get_mut(&id)
            && let Some(next) = session.next_waiting()
            && let Some(next) = session.waiting.remove(next)
        {
            session.resumed = next.blocked_since.map(|since| (next.request, since));
            self.run(context, admission, next.request, next.work);
        }
    }

    /// The writer that has waited longest, among those that can take the lock now.
    fn next_writer(&self, context: &Context, admission: &Admission<'_>) -> Option<Ticket> {
        if self.queues.is_empty() {
            return None;
        }
        // It has reserved the lock, but its run had moved to a worker before it began to write.
        let mut holders = self.lock_holders().filter(|_| !mutation!(WaitsForOwnLock));
        if let Some(holder) = holders.find(|id| self.waits_for_own_lock(*id)) {
            return self.queues.ticket_of(holder);
        }
        let has_capacity = admission.has_capacity(context);
        // Partly committed requests must finish before leadership is transferred.
        if !has_capacity && !admission.is_transferring() {
            return None;
        }
        self.queues.next(|parked| {
            let may_run = has_capacity || self.gate.has_written(parked.request);
            may_run && self.can_run(context, admission, parked)
        })
    }

    /// Whether a session that is not running holds a write lock, and has a request in its queue.
    pub(super) fn waits_for_own_lock(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| {
            let mut databases = session.databases.iter();
            session.parked.is_some()
                && !session.is_running()
                && databases.all(|database| self.queues.holder(*database) == Some(id))
        })
    }

    fn resume_writer(&mut self, context: &mut Context, ticket: Ticket) {
        let Some(parked) = self.queues.admit(ticket) else {
            return;
        };
        match parked.opens_with {
            Some(text) => self.read_with_lock(context, parked, text),
            None => self.run_parked(context, parked, MayWrite::Anywhere),
        }
    }

    /// Starts a request that has left the write queue.
    pub(super) fn run_parked(
        &mut self,
        context: &mut Context,
        parked: Parked,
        may_write: MayWrite,
    ) {
        if let Some(session) = self.sessions.get_mut(&parked.request.session) {
            session.unpark(parked.request);
            session.dequeued = Some(parked.request);
            session.runs(&parked.work);
        }
        context.effects.push_back(Effect::Run {
            request: parked.request,
            work: parked.work,
            may_write,
        });
    }

    /// Whether a request that is about to run comes from the write queue.
    pub(crate) fn has_waited_for_lock(&self, request: RequestId) -> bool {
        let session = self.sessions.get(&request.session);
        session.is_some_and(|session| session.dequeued == Some(request))
    }

    /// Whether a queued request could run if it got the lock: its session is free, and all of its
    /// databases have capacity.
    fn can_run(&self, context: &Context, admission: &Admission<'_>, parked: &Parked) -> bool {
        let session = self.sessions.get(&parked.request.session);
        let is_free = |session: &Session| session.is_free_for(parked.request, &parked.work);
        let mut databases = parked.databases.iter();
        session.is_none_or(is_free)
            && databases.all(|database| admission.has_capacity_in(context, *database))
    }
}
