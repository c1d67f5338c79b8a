//! Resumes requests that were waiting for their session, for a write lock, or for a leadership
//! transfer that failed.
//!
//! They resume one at a time. Many may be queued after a long transaction, and clock, disk and peer
//! events must be handled between them.

use super::session::Session;
use super::write_queue::{Parked, Ticket};
use crate::request::{MayWrite, SessionId};
use crate::{Effect, Replica};

impl Replica {
    /// Lets one request go on that has waited and need wait no longer; false if there is none. To
    /// be called until then before another request of a client is taken, which would else overtake
    /// these.
    pub(crate) fn resume(&mut self) -> bool {
        if let Some(session) = self.clients.freed.pop_front() {
            self.next_of_session(session);
        } else if let Some((id, options, request)) = self.next_held_back() {
            self.asked(id, options, request);
        } else if let Some(position) = self.next_retry() {
            self.resume_retry(position);
        } else if let Some(ticket) = self.next_writer() {
            self.resume_writer(ticket);
        } else {
            return false;
        }
        true
    }

    /// Whether [`Replica::resume`] has something to do.
    pub(crate) fn can_resume(&self) -> bool {
        let is_held_back = self.members.has_held_back();
        !self.clients.freed.is_empty()
            || is_held_back
            || self.next_retry().is_some()
            || self.next_writer().is_some()
    }

    /// A run has ended: the next request that waited for the session goes on.
    fn next_of_session(&mut self, id: SessionId) {
        // One that is refused begins nothing, whose end would come here again.
        while let Some(session) = self.clients.sessions.get_mut(&id)
            && let Some(next) = session.next_waiting()
            && let Some((request, work)) = session.waiting.remove(next)
        {
            self.run(request, work);
        }
    }

    /// The writer that has waited longest, of those whose turn has come.
    fn next_writer(&self) -> Option<Ticket> {
        if self.clients.queues.is_empty() {
            return None;
        }
        let has_room = self.has_room();
        // Before leadership leaves, what is done in part comes to its end.
        if !has_room && !self.is_handing_over() {
            return None;
        }
        self.clients.queues.next(|parked| {
            let may_run = has_room || self.clients.gate.has_written(parked.request);
            may_run && self.can_run(parked)
        })
    }

    fn resume_writer(&mut self, ticket: Ticket) {
        let Some(parked) = self.clients.queues.admit(ticket) else {
            return;
        };
        if let Some(text) = parked.opens_with {
            return self.turn_to_read(parked, text);
        }
        if let Some(session) = self.clients.sessions.get_mut(&parked.request.session) {
            session.runs(&parked.work);
        }
        self.effects.push_back(Effect::Run {
            request: parked.request,
            work: parked.work,
            may_write: MayWrite::Anywhere,
        });
    }

    /// Whether a request that waits for its turn could go on when that has come: its session is
    /// free for it, and all of its databases have room.
    fn can_run(&self, parked: &Parked) -> bool {
        let session = self.clients.sessions.get(&parked.request.session);
        let is_free = |session: &Session| session.is_free_for(parked.request, &parked.work);
        let mut databases = parked.databases.iter();
        session.is_none_or(is_free) && databases.all(|database| self.has_room_in(*database))
    }
}
