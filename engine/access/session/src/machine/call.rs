//! One call, and the messages between the machine and a transport.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlite_types::pragmas::Setting;
use ringlite_types::{
    Error, Reply, Result, SessionReport, Source, TransactionState, Work, WriteIds, WriteTag,
};
use rusqlite::ffi;

use super::destination::Destination;
use super::failure::Attempted;
use super::retry::{LEADER_TIMEOUT, Retry, WriteId};
use super::session_state::PRIVATE_STATE_QUERY;
use super::settings::Probe;
use super::transaction::{Member, Traits, Transaction};

/// What a transport does next for a call.
#[derive(Debug)]
pub enum Action {
    /// Send a request, and report its [`Delivery`].
    Send(Dispatch),
    /// Make one attempt to get a session on the leader.
    Connect,
    /// Wait for this long, or until leadership changes.
    Pause(Duration),
    /// Wait for this long, or until the machine wakes the call.
    Wait(Duration),
    /// Give the caller this result.
    Return(Result<Reply>),
}

/// A request to send.
#[derive(Debug)]
pub struct Dispatch {
    /// No other session may get it.
    pub to: Destination,
    /// A query of the machine's own, in place of the call's work.
    pub instead: Option<Work>,
    /// Whether it belongs to that session's transaction.
    pub in_transaction: bool,
    /// Whether to tell the leader so.
    pub is_marked: bool,
    /// Whether it needs a write id.
    pub(super) may_commit: bool,
}

impl Dispatch {
    /// A request that belongs to no transaction, and needs no write id.
    pub fn outside_transaction(to: Destination, instead: Option<Work>) -> Self {
        Self {
            to,
            instead,
            in_transaction: false,
            is_marked: false,
            may_commit: false,
        }
    }
}

/// What has become of a request.
#[derive(Debug)]
pub enum Delivery {
    /// It has a result.
    Replied {
        /// The result.
        reply: Result<Reply>,
        /// The session's transaction after it; `None` if the request has not reached the session.
        transaction: Option<TransactionState>,
        /// The rest of the session's state. Version 0.4.0 does not report it.
        report: Option<SessionReport>,
    },
    /// It has not run, and its session is over.
    Unsent,
    /// It may have run, and its session is over.
    Lost,
    /// It has not run, because its session could not be opened.
    OpenFailed(Error),
}

impl Delivery {
    /// A request that has failed before it reached its session.
    pub fn rejected(error: Error) -> Self {
        Self::Replied {
            reply: Err(error),
            transaction: None,
            report: None,
        }
    }

    /// Classifies a leader's reply.
    pub fn of_reply(
        reply: Result<Reply>,
        transaction: Option<TransactionState>,
        report: Option<SessionReport>,
    ) -> Self {
        match reply {
            Err(Error::OutcomeUnknown) => Self::Lost,
            Err(error) if error.ends_session() => Self::Unsent,
            reply => Self::Replied {
                reply,
                transaction,
                report,
            },
        }
    }
}

#[derive(Debug, Default)]
pub(super) enum Stage {
    /// It has not been issued, or has ended.
    #[default]
    Idle,
    Attempting,
    /// It waits to learn whether its session has the counts that it reads.
    CheckingCounts,
    /// It has a result, which its caller has not seen.
    Concluding(Conclusion),
}

#[derive(Debug)]
pub(super) struct Conclusion {
    pub(super) result: Result<Reply>,
    /// The transaction state in the reply.
    pub(super) state: Option<TransactionState>,
    /// The transaction that the reply's session would have.
    pub(super) transaction: Option<Transaction>,
    /// The queries that keep the session's state and its record equal, from last to first.
    pub(super) follow_ups: Vec<FollowUp>,
}

#[derive(Debug)]
pub(super) enum FollowUp {
    Probe(Probe),
    Replay(Setting),
    PrivateState,
}

/// One statement or script, from its first attempt to its result.
#[derive(Debug)]
pub struct Call {
    pub(super) sql: Arc<str>,
    pub(super) traits: Traits,
    pub(super) retry: Retry,
    pub(super) number: u64,
    /// Whether its caller may issue further calls before it returns.
    pub(super) is_pipelined: bool,
    /// Whether it takes effect after the earlier calls.
    pub(super) is_ordered: bool,
    pub(super) stage: Stage,
    /// Set once it has been sent in a transaction.
    pub(super) member: Option<Member>,
    /// Whether its last attempt may commit.
    pub(super) may_commit: bool,
    pub(super) has_lost_transaction: bool,
    pub(super) has_connected: bool,
    pub(super) must_pause: bool,
    pub(super) waits_since: Option<Instant>,
    /// Whether an attempt is in flight.
    pub(super) is_in_flight: bool,
    /// The session whose counts have been checked for it.
    pub(super) counts_checked_in: Option<Destination>,
    /// Whether an attempt without a reply may have left private state in its session.
    pub(super) may_hide_private_state: bool,
    has_failed_before: bool,
    /// Its result if no attempt has committed, once it may not run again.
    instead_of_rerun: Option<Error>,
}

impl Call {
    /// A call that runs SQL text. Unless it `is_pipelined`, it may overtake calls outside a
    /// transaction.
    pub fn new(work: &Work, is_pipelined: bool) -> Self {
        let sql = match work {
            Work::Execute(Source::Text { sql, .. })
            | Work::Query {
                source: Source::Text { sql, .. },
                ..
            } => Arc::clone(sql),
            _ => Arc::default(),
        };
        Self {
            traits: Traits::of(work, &sql),
            sql,
            retry: Retry::new(LEADER_TIMEOUT, WriteId::Automatic),
            number: 0,
            is_pipelined,
            is_ordered: is_pipelined,
            stage: Stage::Idle,
            member: None,
            may_commit: false,
            has_lost_transaction: false,
            has_connected: false,
            must_pause: false,
            waits_since: None,
            is_in_flight: false,
            counts_checked_in: None,
            may_hide_private_state: false,
            has_failed_before: false,
            instead_of_rerun: None,
        }
    }

    /// Sets its timeout, its write id, and its earlier attempts.
    #[must_use]
    pub fn with_retry(self, retry: Retry) -> Self {
        Self { retry, ..self }
    }

    /// Its number in its session, once it is issued.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Whether later calls wait until it is sent.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Whether it has been issued, and has not ended.
    pub fn is_pending(&self) -> bool {
        !matches!(self.stage, Stage::Idle)
    }

    /// The tag of a request that is about to be sent. Without `ids`, a write gets no new id.
    pub fn tag(&mut self, dispatch: &Dispatch, ids: Option<&WriteIds>) -> Option<WriteTag> {
        dispatch.may_commit.then(|| self.retry.tag(ids)).flatten()
    }

    /// Takes the outcome of an attempt. Returns the conclusion, unless another attempt follows.
    pub(super) fn settle(&mut self, attempted: Attempted<Reply>) -> Option<&mut Conclusion> {
        match self.retry.settle(attempted) {
            Some(result) => self.conclude(result),
            // After a first failure, finding the next leader is all the wait that is needed.
            None => self.must_pause = std::mem::replace(&mut self.has_failed_before, true),
        }
        match &mut self.stage {
            Stage::Concluding(conclusion) => Some(conclusion),
            _ => None,
        }
    }

    pub(super) fn conclude(&mut self, result: Result<Reply>) {
        self.stage = Stage::Concluding(Conclusion {
            result,
            state: None,
            transaction: None,
            follow_ups: Vec::new(),
        });
    }

    pub(super) fn next_follow_up(&self) -> Option<Dispatch> {
        let Stage::Concluding(conclusion) = &self.stage else {
            return None;
        };
        let sql = match conclusion.follow_ups.last()? {
            FollowUp::Probe(probe) => probe.sql.clone(),
            FollowUp::Replay(setting) => setting.statement(),
            FollowUp::PrivateState => PRIVATE_STATE_QUERY.to_owned(),
        };
        let (to, query) = (
            conclusion.transaction?.session,
            Work::query(&sql, Vec::new()),
        );
        Some(Dispatch::outside_transaction(to, Some(query)))
    }

    /// Makes it fail between two attempts. It continues only to look up whether an earlier attempt
    /// has committed. A lookup would complete a script that has committed a part.
    pub(super) fn prevent_rerun(&mut self, error: Error) -> Result<()> {
        if !self.retry.is_in_doubt() || self.traits.is_script {
            return Err(self.retry.unless_in_doubt(error));
        }
        self.instead_of_rerun = Some(error);
        self.retry.only_look_up();
        Ok(())
    }

    /// Whether it may still run if no attempt has committed.
    pub(super) fn may_rerun(&self) -> bool {
        self.member.is_none() && !self.traits.commits && self.instead_of_rerun.is_none()
    }

    /// The result as its caller gets it.
    pub(super) fn explain(&self, result: Result<Reply>) -> Result<Reply> {
        match result {
            Ok(Reply::NotCommitted) => Err(match &self.instead_of_rerun {
                Some(error) if self.member.is_none() => error.clone(),
                _ => Error::NotLeader { leader: None },
            }),
            Ok(Reply::Expired) => Err(Error::OutcomeUnknown),
            // It has reached a new session after a leader change, which has no query.
            Err(error) if self.traits.continues_query && error.code() == ffi::SQLITE_MISUSE => {
                Err(Error::NotLeader { leader: None })
            }
            result => result,
        }
    }
}
