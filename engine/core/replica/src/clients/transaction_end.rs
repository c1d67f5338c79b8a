//! The end of a transaction that its caller has not asked for.
//!
//! **The rule.** A statement that was issued in a transaction never runs outside it, unless the
//! caller has ended that transaction itself, or had seen it fail. Otherwise the statement would
//! autocommit, although the statements before it were rolled back.
//!
//! ```text
//!          end_transaction,            the run                  the rollback
//!          during a run                returns                  returns
//! Active ──────────────────► Stopping ─────────► RollingBack ──────────────► Ended
//!   │  └───────────── end_transaction, between runs ──┘                       ▲ │
//!   └───────────────── a run fails, and SQLite rolls back ────────────────────┘ │
//!   ▲                                                                           │
//!   └──────────────────────── the next transaction begins ──────────────────────┘
//! ```
//!
//! The step to `Ended` rejects the transaction's requests that wait for the session or for the
//! write lock. Others may still be on their way. A client that sends requests without waiting for
//! replies therefore marks them as [`Request::InTransaction`](crate::request::Request), and `Ended`
//! rejects all of those. Any other client has one request at a time, and gets the error once.
//!
//! A change of leaders, or the drop of a database, ends the whole session with all its requests.

use ringlite_types::{Error, RequestId, SessionId, Work};
use rusqlite::ffi;

use super::Clients;
use super::session::{Session, Transaction};
use crate::Effect;
use crate::context::Context;
use crate::request::StopReason;

/// Why the node ends a transaction, or a statement that holds a lock or a snapshot without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// An operator has cancelled it.
    Cancelled,
    /// It has held the write lock without using it, while others waited.
    Idle,
    /// A permission that it has used was revoked.
    Revoked,
    /// Its snapshot has exceeded the read timeout.
    SnapshotTooOld,
    /// Its snapshot keeps a full WAL or log from being checkpointed.
    BlocksCheckpoint,
    /// The request that began it has failed or was abandoned, so no caller knows that it is open.
    BeginFailed,
}

impl Cause {
    pub(super) fn error(self) -> Error {
        match self {
            Self::Cancelled => Error::stopped_by_operator(),
            Self::Idle => Error::misuse(
                ffi::SQLITE_ABORT_ROLLBACK,
                "the transaction idled too long while it held the write lock, and was rolled back \
                 to unblock other writers; run it again",
            ),
            Self::Revoked => Error::misuse(
                ffi::SQLITE_AUTH,
                "the transaction used a permission that has since been revoked, and was rolled \
                 back",
            ),
            Self::SnapshotTooOld => Error::snapshot_too_old(),
            Self::BlocksCheckpoint => Error::snapshot_blocks_checkpoint(),
            Self::BeginFailed => Error::rolled_back_earlier(),
        }
    }
}

/// How far the end of a session's transaction has come.
#[derive(Debug, Default)]
pub(super) enum Phase {
    /// The caller alone decides when a transaction ends.
    #[default]
    Active,
    /// The rollback waits for the current run.
    Stopping(Cause),
    /// The current run is the rollback.
    RollingBack(Cause),
    /// The last transaction is over. In a session for a single transaction, this is final.
    Ended {
        why: Error,
        /// Whether a reply has reported that.
        is_reported: bool,
    },
}

impl Phase {
    /// Whether the transaction is gone, or about to be, although the caller has not ended it.
    pub(super) fn is_lost(&self) -> bool {
        matches!(self, Self::RollingBack(_) | Self::Ended { .. })
    }

    pub(super) fn is_cancelled(&self) -> bool {
        matches!(self, Self::Stopping(Cause::Cancelled))
    }

    /// Whether the caller has yet to learn that a statement of unknown outcome was ended.
    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Ended { why: Error::OutcomeUnknown, is_reported } if !is_reported)
    }
}

impl Session {
    /// The error that a request gets instead of running. `is_marked`: its caller has issued it in
    /// a transaction.
    pub(super) fn rejection(&mut self, is_marked: bool) -> Option<Error> {
        let Phase::Ended { why, is_reported } = &mut self.phase else {
            return None;
        };
        let is_first = !std::mem::replace(is_reported, true);
        let is_marked = is_marked && !mutation!(LossReportedOnce);
        (is_first || is_marked || self.options.is_transaction).then(|| why.clone())
    }
}

impl Clients {
    /// Rolls back a session's transaction and ends its query, as soon as its run has returned.
    pub(super) fn end_transaction(&mut self, context: &mut Context, id: SessionId, cause: Cause) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if matches!(session.phase, Phase::RollingBack(_)) {
            return;
        }
        if session.is_running() {
            session.phase = Phase::Stopping(cause);
            return self.stop_cancelled_runs(context);
        }
        session.phase = Phase::RollingBack(cause);
        self.run_internally(context, id, Work::Abort);
    }

    /// Stops the long runs of cancelled sessions. Each tick repeats this, because a run misses a
    /// stop that comes between two of its statements.
    pub(super) fn stop_cancelled_runs(&self, context: &mut Context) {
        for request in self.cancelled_runs() {
            context.effects.push_back(Effect::StopRun {
                session: request.session,
                reason: StopReason::Operator,
            });
        }
    }

    /// The long runs that an operator has cancelled, and that have not returned yet.
    pub(super) fn cancelled_runs(&self) -> Vec<RequestId> {
        let holders = self.queues.holders();
        let cancelled = (holders.filter_map(|(_, id)| self.sessions.get(&id)))
            .filter(|session| session.phase.is_cancelled());
        (cancelled.filter_map(|session| Some(session.long_run()?.request))).collect()
    }

    /// The error for a request that was issued in a transaction, if that has been lost.
    pub(crate) fn rejection_in_transaction(&mut self, id: SessionId) -> Option<Error> {
        self.sessions.get_mut(&id)?.rejection(true)
    }

    /// Advances a session's phase after a run of `request`, and before its reply. `ended` is the
    /// transaction that the run has ended.
    pub(super) fn advance_phase(
        &mut self,
        context: &mut Context,
        request: RequestId,
        ended: Option<Transaction>,
        has_failed: bool,
    ) {
        let has_written = self.gate.has_written(request);
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return;
        };
        let is_over = ended.is_some() && session.transaction.is_none();
        let is_established = ended.is_some_and(|ended| ended.is_established());
        // `ends_waiting`: the session's waiting requests were issued in the lost transaction.
        let (why, is_reported, ends_waiting) = match session.phase {
            // SQLite commits a statement outside a transaction that is ended between two rows.
            Phase::RollingBack(_) if has_written => (Error::OutcomeUnknown, false, false),
            Phase::RollingBack(cause @ Cause::BeginFailed) => {
                let follows_another = ended.is_some_and(|ended| ended.follows_another);
                (cause.error(), true, follows_another)
            }
            Phase::RollingBack(cause) => (cause.error(), false, is_established),
            Phase::Stopping(cause) if is_over && has_failed && !has_written => {
                (cause.error(), true, is_established)
            }
            _ if is_over && has_failed && !has_written => {
                (Error::rolled_back_earlier(), true, is_established)
            }
            _ if is_over && (has_failed || session.options.is_transaction) => {
                (ended_by_caller(), true, is_established && has_failed)
            }
            Phase::Ended { .. } if session.transaction.is_some() => {
                session.phase = Phase::Active;
                return;
            }
            _ => return,
        };
        let mut requests = Vec::new();
        if session.parked.is_some() && !mutation!(ParkedWriteOutlivesRollback) {
            let parked = self.queues.withdraw(request.session).into_iter();
            requests.extend(parked.map(|parked| parked.request));
        }
        if ends_waiting && !mutation!(WaitingWriteOutlivesRollback) {
            requests.extend(session.take_awaited());
        }
        session.phase = Phase::Ended {
            why: why.clone(),
            is_reported: is_reported || !requests.is_empty(),
        };
        for request in requests {
            self.reject(context, request, why.clone());
        }
    }

    /// Starts the rollback that has waited for a run, unless the run has left nothing to end.
    pub(super) fn continue_stop(&mut self, context: &mut Context, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        let Phase::Stopping(cause) = session.phase else {
            return;
        };
        session.phase = Phase::Active;
        if session.transaction.is_some() || session.holds_lock() || session.parked.is_some() {
            self.end_transaction(context, id, cause);
        }
    }
}

fn ended_by_caller() -> Error {
    Error::misuse(
        ffi::SQLITE_MISUSE,
        "the transaction has ended with its COMMIT or ROLLBACK: begin another one",
    )
}
