//! Client sessions, write locks and responses.
//!
//! Other modules use the methods of [`Clients`] to end sessions and to respond to requests. They
//! cannot access sessions, queues or the gate.

mod admission;
mod deferred_begin;
mod early_begin;
mod follower_reads;
mod gate;
mod long_runs;
mod open_transactions;
mod resume;
mod retries;
mod select_text;
mod serving;
mod session;
mod termination;
mod transaction_end;
mod write_queue;

use std::collections::{BTreeMap, VecDeque};

pub(crate) use admission::Admission;
use deferred_begin::WritePredictor;
use follower_reads::FollowerReads;
use gate::Gate;
use retries::Retries;
use ringlite_types::{DatabaseId, RequestId, SessionId, SessionOptions};
pub(crate) use serving::{INTERNAL_SERIAL, internal_request};
use session::Session;
use termination::CloseReasons;
use write_queue::WriteQueues;

use crate::context::Context;

/// The state of a replica's clients.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    sessions: BTreeMap<SessionId, Session>,
    close_reasons: CloseReasons,
    /// Sessions that wait for the creation of a database, by its name.
    opening: BTreeMap<String, Vec<(RequestId, SessionOptions)>>,
    queues: WriteQueues,
    predictor: WritePredictor,
    gate: Gate,
    pub(crate) follower_reads: FollowerReads,
    retries: Retries,
    /// Sessions whose run has ended while other requests waited for it.
    freed: VecDeque<SessionId>,
}

impl Clients {
    /// How many sessions have a database open.
    pub(crate) fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Whether a session has a database open, or has yet to be notified of why it was closed.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session) || self.close_reasons.has(session)
    }

    /// Whether a session holds the write lock of a database.
    pub(crate) fn is_writing_in(&self, database: DatabaseId) -> bool {
        self.queues.holder(database).is_some()
    }

    /// The databases that a session has open.
    pub(crate) fn databases_of(&self, session: SessionId) -> &[DatabaseId] {
        self.sessions.get(&session).map_or(&[], |it| &it.databases)
    }

    /// Whether a session has a run on another thread.
    pub(crate) fn has_long_run(&self, session: SessionId) -> bool {
        let session = self.sessions.get(&session);
        session.is_some_and(|session| session.long_run().is_some())
    }

    /// Whether no reply waits.
    pub(crate) fn holds_no_replies(&self) -> bool {
        self.gate.is_empty()
    }

    /// Whether replies wait for a round that is not sent yet.
    pub(crate) fn need_round(&self) -> bool {
        self.gate.needs_round()
    }

    /// Records that an entry was proposed for this request.
    pub(crate) fn proposed(&mut self, by: RequestId) {
        self.gate.proposed(by);
    }

    /// Resets the write locks after a snapshot has replaced all databases.
    pub(crate) fn databases_replaced(&mut self) {
        self.queues = WriteQueues::default();
    }

    /// Checks the invariants that hold between two iterations.
    pub(crate) fn check_clients(&self, context: &Context) {
        let Clients {
            sessions,
            queues,
            gate,
            opening,
            ..
        } = self;
        for (id, session) in sessions {
            let next = session.next_waiting();
            assert!(next.is_none(), "session {id} has a request that could run");
            assert!(
                !self.waits_for_own_lock(*id),
                "session {id} has a request that waits for the session's own lock"
            );
        }
        for (database, holder) in queues.holders() {
            let session = sessions.get(&holder);
            assert!(
                session.is_some_and(Session::holds_lock),
                "{database}: session {holder} does not write"
            );
        }
        for (id, session) in sessions {
            let own = &session.databases;
            let held = own.iter().filter(|at| queues.holder(**at) == Some(*id));
            let held = held.count();
            assert!(
                held == 0 || held == own.len() || session.ending.is_begun(),
                "session {id} may write in some of its databases only"
            );
        }
        // If no reply waits, each of these requests must still be running or queued.
        for request in gate.writers().filter(|_| gate.is_empty()) {
            let session = sessions.get(&request.session);
            let long_run = session.and_then(Session::long_run);
            assert!(
                long_run.is_some_and(|run| run.request == *request) || queues.has(*request),
                "{request:?} has ended, but the gate still tracks its commits"
            );
        }
        let nothing = sessions.is_empty()
            && gate.is_empty()
            && gate.writers().next().is_none()
            && self.retries.is_empty()
            && opening.is_empty();
        assert!(
            context.serving || nothing,
            "clients of an earlier leadership are left"
        );
    }
}
