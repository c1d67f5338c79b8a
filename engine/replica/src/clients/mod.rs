//! Client sessions, write locks and responses.
//!
//! Other modules use the methods defined here to end sessions and to answer requests. They do not
//! access sessions, queues or the gate.

mod deferred_begin;
mod follower_reads;
mod gate;
mod long_runs;
mod resume;
mod retries;
mod select_text;
mod serving;
mod session;
mod termination;
mod write_queue;

use std::collections::{BTreeMap, VecDeque};

use crate::DatabaseId;
use crate::Replica;
use crate::request::{RequestId, SessionId, SessionOptions};
use deferred_begin::WritePredictor;
use follower_reads::FollowerReads;
use gate::Gate;
use retries::Retries;
pub(crate) use serving::INTERNAL_SERIAL;
use session::Session;
use termination::CloseReasons;
use write_queue::WriteQueues;

/// What a replica knows of its clients.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    sessions: BTreeMap<SessionId, Session>,
    close_reasons: CloseReasons,
    /// Sessions that wait for the creation of a database, by its name.
    opening: BTreeMap<String, Vec<(RequestId, SessionOptions)>>,
    queues: WriteQueues,
    predictor: WritePredictor,
    gate: Gate,
    follower_reads: FollowerReads,
    retries: Retries,
    /// Sessions whose run has ended while other requests waited for it.
    freed: VecDeque<SessionId>,
}

impl Clients {
    /// How many sessions have a database open.
    pub(crate) fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Whether a session has a database open, or has still to be told why it has none any more.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session) || self.close_reasons.has(session)
    }

    /// Whether somebody holds the write lock of a database.
    pub(crate) fn is_writing_in(&self, database: DatabaseId) -> bool {
        self.queues.holder(database).is_some()
    }

    /// Whether a session has a run that has left the core.
    pub(crate) fn is_away(&self, session: SessionId) -> bool {
        let session = self.sessions.get(&session);
        session.is_some_and(|session| session.long_run().is_some())
    }

    /// Whether no reply waits.
    pub(crate) fn are_answered(&self) -> bool {
        self.gate.is_empty()
    }

    /// Whether replies wait for a round that is not sent yet.
    pub(crate) fn need_round(&self) -> bool {
        self.gate.needs_round()
    }

    /// What a request asks for is in the log.
    pub(crate) fn proposed(&mut self, by: RequestId) {
        self.gate.proposed(by);
    }

    /// Other databases have taken the place of all that there were.
    pub(crate) fn databases_replaced(&mut self) {
        self.queues = WriteQueues::default();
    }
}

impl Replica {
    /// Checks what must hold of clients between two turns.
    pub(crate) fn check_clients(&self) {
        let Clients {
            sessions,
            queues,
            gate,
            opening,
            ..
        } = &self.clients;
        for (id, session) in sessions {
            let next = session.next_waiting();
            assert!(next.is_none(), "a request of session {id} waits for nobody");
        }
        for (database, holder) in queues.holders() {
            let session = sessions.get(&holder);
            assert!(
                session.is_some_and(Session::has_turn),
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
        // While no reply waits, each of them is still at work.
        for request in gate.writers().filter(|_| gate.is_empty()) {
            let session = sessions.get(&request.session);
            let long_run = session.and_then(Session::long_run);
            assert!(
                long_run.is_some_and(|run| run.request == *request) || queues.has(*request),
                "{request:?} has an end, and what it has committed is kept"
            );
        }
        let nothing = sessions.is_empty()
            && gate.is_empty()
            && gate.writers().next().is_none()
            && self.clients.retries.is_empty()
            && opening.is_empty();
        assert!(
            self.serving || nothing,
            "clients of an earlier leadership are left"
        );
    }
}
