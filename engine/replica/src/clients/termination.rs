//! Ending sessions and transactions, and reporting the reason to their clients.

use std::collections::BTreeMap;

use crate::request::{RequestId, SessionId, StopReason, Work};
use crate::{DatabaseEffect, DatabaseId, Effect, Error, Replica};

/// How a session ends, or the transaction in it.
#[derive(Debug, Default)]
pub(super) struct Termination {
    /// Why the open transaction was ended without being asked. In a session for one transaction,
    /// why there is none any more.
    of_transaction: Option<Error>,
    /// Why the session itself ends.
    of_session: Option<Error>,
    /// The session ends with the statement that it is in.
    is_begun: bool,
    /// The client has left, so that nobody will hear of it.
    is_deserted: bool,
}

impl Termination {
    /// The open transaction was ended without being asked.
    pub(super) fn end_transaction(&mut self, why: Error) {
        self.of_transaction = Some(why);
    }

    /// The one transaction of its session is over; the first reason counts.
    pub(super) fn end_only_transaction(&mut self, why: impl FnOnce() -> Error) {
        self.of_transaction.get_or_insert_with(why);
    }

    /// What the next request hears instead of an answer. In a session for one transaction every
    /// later one hears it too.
    pub(super) fn tell(&mut self, is_only_transaction: bool) -> Option<Error> {
        match is_only_transaction {
            true => self.of_transaction.clone(),
            false => self.of_transaction.take(),
        }
    }

    /// A database of the session is gone; the first one counts.
    pub(super) fn lose_database(&mut self, why: Error) {
        self.of_session.get_or_insert(why);
    }

    /// The session's own database is gone, which is the next thing that its client hears, unless it
    /// has still to hear of a doubt.
    pub(super) fn end_with_database(&mut self, why: Error) {
        let why = match self.is_in_doubt() {
            true => Error::OutcomeUnknown,
            false => why,
        };
        self.of_transaction = None;
        self.of_session = Some(why);
    }

    /// What was ended has committed something. Outside of a transaction SQLite commits a statement
    /// that is ended between two of its rows: it was not rolled back, and must not be run again
    /// without a look at the data.
    pub(super) fn has_committed(&mut self) {
        for why in [&mut self.of_transaction, &mut self.of_session] {
            if why.is_some() {
                *why = Some(Error::OutcomeUnknown);
            }
        }
    }

    fn is_in_doubt(&self) -> bool {
        [&self.of_transaction, &self.of_session].contains(&&Some(Error::OutcomeUnknown))
    }

    /// Whether the session ends as soon as the statement has that it is in.
    pub(super) fn is_begun(&self) -> bool {
        self.is_begun
    }
}

/// What clients have still to hear whose sessions have ended.
#[derive(Debug, Default)]
pub(super) struct CloseReasons(BTreeMap<SessionId, Error>);

impl CloseReasons {
    pub(super) fn has(&self, session: SessionId) -> bool {
        self.0.contains_key(&session)
    }

    /// What the next request of a session hears instead of an answer.
    pub(super) fn tell(&mut self, session: SessionId) -> Option<Error> {
        self.0.remove(&session)
    }
}

/// What the other rooms ask.
impl Replica {
    /// Whatever a session asks next, this is what it hears.
    pub(crate) fn leave_word(&mut self, session: SessionId, word: Error) {
        self.clients.close_reasons.0.insert(session, word);
    }

    /// Whether a session has still to be told why it has ended.
    pub(crate) fn is_word_left(&self, session: SessionId) -> bool {
        self.clients.close_reasons.has(session)
    }

    /// Ends every session on a database whose end is in the log. That is the next thing that each
    /// is told, though not before it is committed.
    pub(crate) fn end_sessions_of(&mut self, database: DatabaseId, error: &Error) {
        let parked = self.clients.queues.remove(database).into_iter();
        let mut unanswered: Vec<_> = parked.map(|parked| parked.request).collect();
        self.refuse_ahead_in(database, error);
        let mut ended = Vec::new();
        let mut ending = Vec::new();
        let sessions = self.clients.sessions.iter_mut();
        for (id, session) in sessions.filter(|(_, at)| at.databases.contains(&database)) {
            unanswered.extend(session.waiting.drain(..).map(|(request, _)| request));
            session.ending.end_with_database(error.clone());
            if session.databases.len() > 1 {
                // It may hold the write locks of its other databases until its run has ended.
                ending.push(*id);
                continue;
            }
            unanswered.extend(session.forget_long_run());
            ended.push(*id);
        }
        for request in unanswered {
            self.refuse(request, error.clone());
        }
        for id in ended {
            self.end_session(id);
        }
        for id in ending {
            self.wind_up_session(id);
        }
    }
}

impl Replica {
    /// A client has closed its session, or is gone.
    pub(crate) fn close_session(&mut self, id: SessionId) {
        // Whoever asked is most likely gone, but each request has one answer.
        let mut unanswered = self.forget_held_back(id);
        for waiting in self.clients.opening.values_mut() {
            let of_session = waiting.extract_if(.., |(request, _)| request.session == id);
            unanswered.extend(of_session.map(|(request, _)| request));
        }
        for request in unanswered {
            self.refuse(request, Error::NoDatabaseOpened);
        }
        drop(self.clients.close_reasons.tell(id));
        self.answer_retries(id, &Err(Error::NoDatabaseOpened));
        self.abort_upload(id);
        if let Some(session) = self.clients.sessions.get_mut(&id) {
            session.ending.is_deserted = true;
            self.wind_up_session(id);
        }
    }

    /// Ends a session as soon as what it has committed is, or will be, in the batch.
    pub(super) fn wind_up_session(&mut self, id: SessionId) {
        let Some(session) = self.clients.sessions.get_mut(&id) else {
            return;
        };
        if session.long_run().is_some() {
            session.ending.is_begun = true;
            self.effects.push_back(Effect::StopRun {
                session: id,
                reason: StopReason::Interrupted,
            });
            return;
        }
        if session.standing.has_write_lock && !session.standing.in_transaction {
            // It is between two rows of a statement that writes, which SQLite commits when the
            // connection ends. That commit has to get into the batch like every other one.
            session.ending.is_begun = true;
            self.run_internally(id, Work::Interrupt);
        } else {
            self.end_session(id);
        }
    }

    pub(super) fn end_session(&mut self, id: SessionId) {
        let Some(closed) = self.clients.sessions.remove(&id) else {
            return;
        };
        self.clients.retries.session_ended(id);
        let unbegun = self.withdraw_runs(|session| session == id);
        self.effects
            .push_back(DatabaseEffect::CloseSession { session: id }.into());
        let parked = self.clients.queues.withdraw(id).into_iter();
        let parked = parked.map(|parked| parked.request);
        let waiting = closed.waiting.into_iter().map(|(request, _)| request);
        let Termination {
            of_session: word,
            is_deserted,
            ..
        } = closed.ending;
        for request in waiting.chain(parked).chain(unbegun) {
            let error = word.clone();
            self.refuse(request, error.unwrap_or(Error::NoDatabaseOpened));
        }
        if let Some(word) = word.filter(|_| !is_deserted) {
            self.leave_word(id, word);
        }
        self.clients.queues.release(id, &closed.databases);
    }

    /// Takes back the runs of sessions that are over: this step has let them go on, and they have
    /// not begun. They must not: what they committed would find no session and no batch, and stay
    /// in this node's databases alone. Returns the requests.
    pub(super) fn withdraw_runs(&mut self, is_over: impl Fn(SessionId) -> bool) -> Vec<RequestId> {
        let mut withdrawn = Vec::new();
        self.effects.retain(|effect| match effect {
            Effect::Run { request, .. } if is_over(request.session) => {
                withdrawn.push(*request);
                false
            }
            _ => true,
        });
        withdrawn
    }

    /// All sessions end with this node's leadership.
    pub(crate) fn end_all_sessions(&mut self) {
        // The ends of databases that are not committed may never be.
        let is_of_end = |error: &Error| matches!(error, Error::DatabaseGone { .. });
        let close_reasons = &mut self.clients.close_reasons.0;
        close_reasons.retain(|_, error| !is_of_end(error));
        for (id, session) in std::mem::take(&mut self.clients.sessions) {
            self.effects
                .push_back(DatabaseEffect::CloseSession { session: id }.into());
            if session.ending.is_in_doubt() && !session.ending.is_deserted {
                // Its next request must not be told that nothing was committed.
                self.clients
                    .close_reasons
                    .0
                    .insert(id, Error::OutcomeUnknown);
            }
        }
    }
}
