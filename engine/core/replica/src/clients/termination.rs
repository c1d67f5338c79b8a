//! Ending sessions, and reporting the reason to their clients.

use std::collections::BTreeMap;

use ringlite_types::{DatabaseId, Error, RequestId, SessionId, Work};

use super::Clients;
use crate::context::Context;
use crate::request::StopReason;
use crate::{DatabaseEffect, Effect};

/// Tracks why a session is ending.
#[derive(Debug, Default)]
pub(super) struct Termination {
    reason: Option<Error>,
    /// Whether the session ends as soon as its current statement does.
    is_begun: bool,
    /// Whether the client has left, so that no reason needs to be kept for it.
    is_abandoned: bool,
}

impl Termination {
    /// Records that one of the session's databases is gone. The first reason counts.
    pub(super) fn lose_database(&mut self, why: Error) {
        self.reason.get_or_insert(why);
    }

    /// Records that ending the statement has committed it. Outside a transaction, SQLite commits a
    /// statement that is ended between two rows. It was not rolled back, so the client must check
    /// the data before it retries.
    pub(super) fn has_committed(&mut self) {
        if self.reason.is_some() {
            self.reason = Some(Error::OutcomeUnknown);
        }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.reason == Some(Error::OutcomeUnknown)
    }

    /// Whether the session ends as soon as its current statement does.
    pub(super) fn is_begun(&self) -> bool {
        self.is_begun
    }
}

/// The errors that have yet to be reported to the clients of ended sessions.
#[derive(Debug, Default)]
pub(super) struct CloseReasons(BTreeMap<SessionId, Error>);

impl CloseReasons {
    pub(super) fn has(&self, session: SessionId) -> bool {
        self.0.contains_key(&session)
    }

    /// Takes the error that the next request of a session gets.
    pub(super) fn take_error(&mut self, session: SessionId) -> Option<Error> {
        self.0.remove(&session)
    }
}

impl Clients {
    /// Sets the error that the next request of a session gets.
    pub(crate) fn set_close_reason(&mut self, session: SessionId, reason: Error) {
        self.close_reasons.0.insert(session, reason);
    }

    /// Whether a session has yet to be notified of why it ended.
    pub(crate) fn has_close_reason(&self, session: SessionId) -> bool {
        self.close_reasons.has(session)
    }

    /// Ends every session on a database whose drop or replacement is in the log. Each gets `error`
    /// next, but not before that entry is committed.
    pub(crate) fn end_sessions_of(
        &mut self,
        context: &mut Context,
        database: DatabaseId,
        error: &Error,
    ) {
        let parked = self.queues.remove(database).into_iter();
        let mut pending: Vec<_> = parked.map(|parked| parked.request).collect();
        self.reject_ahead_in(context, database, error);
        let mut ended = Vec::new();
        let mut ending = Vec::new();
        let sessions = self.sessions.iter_mut();
        for (id, session) in sessions.filter(|(_, at)| at.databases.contains(&database)) {
            pending.extend(session.waiting.drain(..).map(|at| at.request));
            session.ending.reason = Some(if session.is_in_doubt() {
                Error::OutcomeUnknown
            } else {
                error.clone()
            });
            if session.databases.len() > 1 {
                // It may hold the write locks of its other databases until its run has ended.
                ending.push(*id);
                continue;
            }
            pending.extend(session.forget_long_run());
            ended.push(*id);
        }
        for request in pending {
            self.reject(context, request, error.clone());
        }
        for id in ended {
            self.end_session(context, id);
        }
        for id in ending {
            self.end_session_safely(context, id);
        }
    }

    /// Rejects the requests of a closed session that have not reached it: `unanswered`, and those
    /// that wait for a database or an earlier attempt. The caller has probably left, but every
    /// request gets one reply.
    pub(crate) fn reject_pending(
        &mut self,
        context: &mut Context,
        id: SessionId,
        mut pending: Vec<RequestId>,
    ) {
        for waiting in self.opening.values_mut() {
            let of_session = waiting.extract_if(.., |(request, _)| request.session == id);
            pending.extend(of_session.map(|(request, _)| request));
        }
        for request in pending {
            self.reject(context, request, Error::NoDatabaseOpened);
        }
        drop(self.close_reasons.take_error(id));
        self.respond_to_retries(context, id, &Err(Error::NoDatabaseOpened));
    }

    /// Ends a session as soon as all of its commits are sure to reach the batch.
    pub(super) fn end_session_safely(&mut self, context: &mut Context, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if session.long_run().is_some() {
            session.ending.is_begun = true;
            context.effects.push_back(Effect::StopRun {
                session: id,
                reason: StopReason::Interrupted,
            });
            return;
        }
        if session.connection_state.has_write_lock && !session.connection_state.in_transaction {
            // It is between two rows of a statement that writes, which SQLite commits when the
            // connection is closed. That commit must reach the batch like any other.
            session.ending.is_begun = true;
            self.run_internally(context, id, Work::Interrupt);
        } else {
            self.end_session(context, id);
        }
    }

    pub(super) fn end_session(&mut self, context: &mut Context, id: SessionId) {
        let Some(closed) = self.sessions.remove(&id) else {
            return;
        };
        self.retries.session_ended(id);
        let unstarted = withdraw_runs(context, |session| session == id);
        context
            .effects
            .push_back(DatabaseEffect::CloseSession { session: id }.into());
        let parked = self.queues.withdraw(id).into_iter();
        let parked = parked.map(|parked| parked.request);
        let waiting = closed.waiting.into_iter().map(|at| at.request);
        let Termination {
            reason,
            is_abandoned,
            ..
        } = closed.ending;
        for request in waiting.chain(parked).chain(unstarted) {
            let error = reason.clone();
            self.reject(context, request, error.unwrap_or(Error::NoDatabaseOpened));
        }
        if let Some(reason) = reason.filter(|_| !is_abandoned) {
            self.set_close_reason(id, reason);
        }
        self.queues.release(id, &closed.databases);
    }

    /// Ends all sessions after a loss of leadership.
    pub(crate) fn end_all_sessions(&mut self, context: &mut Context) {
        // A drop or replacement that is not committed yet may never be.
        let is_of_end = |error: &Error| matches!(error, Error::DatabaseGone { .. });
        let close_reasons = &mut self.close_reasons.0;
        close_reasons.retain(|_, error| !is_of_end(error));
        for (id, session) in std::mem::take(&mut self.sessions) {
            context
                .effects
                .push_back(DatabaseEffect::CloseSession { session: id }.into());
            if session.is_in_doubt() && !session.ending.is_abandoned {
                // Its next request must not get an error which claims that nothing was committed.
                self.close_reasons.0.insert(id, Error::OutcomeUnknown);
            }
        }
    }

    /// Ends a session whose client has left.
    pub(crate) fn abandon_session(&mut self, context: &mut Context, id: SessionId) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.ending.is_abandoned = true;
            self.end_session_safely(context, id);
        }
    }

    /// Takes the error that the next request of an ended session gets.
    pub(crate) fn take_close_reason(&mut self, session: SessionId) -> Option<Error> {
        self.close_reasons.take_error(session)
    }
}

/// Removes the queued runs of ended sessions, and returns their requests. They must not start:
/// their commits would have no session and reach no batch, and so exist only on this node.
pub(super) fn withdraw_runs(
    context: &mut Context,
    is_over: impl Fn(SessionId) -> bool,
) -> Vec<RequestId> {
    let mut withdrawn = Vec::new();
    context.effects.retain(|effect| match effect {
        Effect::Run { request, .. } if is_over(request.session) => {
            withdrawn.push(*request);
            false
        }
        _ => true,
    });
    withdrawn
}
