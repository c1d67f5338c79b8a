//! The client's state machine. It decides, without IO, when a call is sent, whether it is retried,
//! what a lost transaction means for other calls, and which state a new session gets.
//!
//! Every front end drives it with its own transport, and so does the simulator:
//!
//! 1. [`ClientMachine::issue`] a call when its caller makes it.
//! 2. Perform the [`Action`]s of [`ClientMachine::next`], and report their results, until one is
//!    [`Action::Return`]. The caller must get that result, since it now counts as seen.
//! 3. If the caller leaves before that, [`ClientMachine::abandon`] the call.
//!
//! The machine knows the transaction as the *caller* has seen it. A call that is issued in one goes
//! only to the session that has it, and is marked, so that the leader rejects it if the transaction
//! has been lost. An error that only a dropped call has received therefore changes nothing.

mod call;
mod destination;
mod failure;
mod order;
mod retry;
mod session_state;
mod settings;
#[cfg(test)]
mod tests;
mod transaction;

use std::time::{Duration, Instant};

use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, Executed, Reply, Result, TransactionState, Work};
use rusqlite::ffi;

pub use self::call::{Action, Call, Delivery, Dispatch};
use self::call::{Conclusion, FollowUp, Stage};
pub use self::destination::Destination;
pub use self::failure::{Attempted, Failure};
use self::order::{CallOrder, Follows, Rerun};
use self::retry::PAUSE_MAX;
pub use self::retry::{LEADER_TIMEOUT, Leadership, Retry, WriteId};
pub use self::session_state::Carryover;
use self::session_state::{COUNTS_QUERY, SessionState};
pub use self::settings::RecordedSettings;
pub use self::transaction::{AfterLoss, TransactionStatus};
use self::transaction::{Member, Traits, Transaction, View};

/// How long a call waits for earlier ones that are in flight. Their futures may never be polled
/// again, so there has to be a limit.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(60);

/// What the machine needs to know from its transport. None of it may block.
pub trait Environment {
    /// The session that can take a request now, if there is one. A new one gets `carryover`.
    fn session(&mut self, carryover: &Carryover) -> Option<Destination>;

    /// The time. It is needed only when a call has to wait.
    fn now(&self) -> Instant;

    /// What is known about the leader.
    fn leadership(&self) -> Leadership {
        Leadership::default()
    }
}

/// The calls of one session, across the leaders that serve it.
#[derive(Debug, Default)]
pub struct ClientMachine {
    order: CallOrder,
    view: View,
    after_loss: AfterLoss,
    settings: RecordedSettings,
    state: SessionState,
    /// Whether the lost transaction may have committed.
    is_outcome_unknown: bool,
    /// The calls below this number are interrupted.
    interrupted_below: u64,
    /// The calls below this number were issued before the last reset.
    reset_below: u64,
    /// The first session that has replied.
    first_session: Option<Destination>,
}

impl ClientMachine {
    /// A session that starts with these PRAGMAs.
    pub fn new(settings: Settings, after_loss: AfterLoss) -> Self {
        Self {
            settings: RecordedSettings::new(settings),
            after_loss,
            ..Self::default()
        }
    }

    /// The PRAGMAs that its calls have set.
    pub fn settings(&self) -> &Settings {
        self.settings.get()
    }

    /// The PRAGMAs for a transaction in another session, which uses up the transient ones.
    pub fn settings_for_transaction(&mut self) -> Settings {
        self.settings.for_transaction()
    }

    /// What a new session is given.
    pub fn carryover(&self) -> Carryover {
        Carryover {
            settings: *self.settings.get(),
            counts: self.state.counts(),
        }
    }

    /// Whether the session's leader has shown that it is newer than version 0.4.0.
    pub fn accepts_series(&self) -> bool {
        self.state.has_reports()
    }

    /// Whether the caller may rely on temporary objects or attached databases, lost or not.
    pub fn has_private_state(&self) -> bool {
        self.state.has_private_state()
    }

    /// Fails if those are known to be lost. `is_on_leader`: the transport's own node leads, so that
    /// no other session than the transport's current one can be alive.
    pub fn check_private_state(
        &mut self,
        environment: &mut impl Environment,
        is_on_leader: bool,
    ) -> Result<()> {
        let session = environment.session(&self.carryover());
        if session.is_some() || is_on_leader {
            self.state.note_current(session);
        }
        self.state.check()
    }

    /// Whether these statements read counts that their session may not have.
    pub fn doubts_counts(&self, sql: &str) -> bool {
        self.state.doubts_counts(sql)
    }

    /// Continues from the state of another machine, whose session this one replaces.
    pub fn succeed(&mut self, other: &Self) {
        self.state = other.state.clone();
        self.state.move_to(None);
    }

    /// Forgets all but the PRAGMAs, and interrupts the current calls. The transport must end its
    /// session before the next call.
    pub fn reset(&mut self) {
        self.interrupt();
        self.reset_below = self.interrupted_below;
        (self.view, self.state, self.first_session) = (View::None, SessionState::default(), None);
    }

    /// Does that only if private state is lost, and returns whether it was.
    pub fn reset_if_lost(&mut self) -> bool {
        let is_lost = self.state.is_lost;
        if is_lost {
            self.reset();
        }
        is_lost
    }

    /// The transaction, as the caller has seen it.
    pub fn transaction(&self) -> TransactionStatus {
        match self.view.status() {
            TransactionStatus::None if self.order.has_pipelined_begin() => {
                TransactionStatus::Beginning
            }
            status => status,
        }
    }

    /// The session that has the caller's transaction.
    pub fn session_of_transaction(&self) -> Option<Destination> {
        self.view.open().map(|transaction| transaction.session)
    }

    /// Whether a session that has run its calls is known to have ended.
    pub fn has_lost_session(&self, environment: &mut impl Environment) -> bool {
        environment.leadership().is_stopped
            || self.first_session.is_some()
                && self.first_session != environment.session(&self.carryover())
    }

    /// Sets what follows the loss of a transaction.
    pub fn set_after_loss(&mut self, after_loss: AfterLoss) {
        self.after_loss = after_loss;
    }

    /// Records that the caller has learned of its transaction's loss, other than from a call.
    pub fn lose_transaction(&mut self) {
        (self.view, self.is_outcome_unknown) = (self.after_loss.view(), false);
    }

    /// Lets calls run again after a loss.
    pub fn forget_loss(&mut self) {
        if matches!(self.view, View::Aborted) {
            self.view = View::None;
        }
    }

    /// Keeps the current calls from being sent, or sent again. The transport interrupts those in
    /// flight.
    pub fn interrupt(&mut self) {
        self.interrupted_below = self.order.next_number();
    }

    /// Takes the numbers of the calls whose [`Action::Wait`] is over.
    pub fn take_woken(&mut self) -> Vec<u64> {
        self.order.take_woken()
    }

    /// Gives a call its place among the others.
    pub fn issue(&mut self, call: &mut Call) {
        // A session for one transaction cannot begin another.
        call.traits.begins &= self.after_loss != AfterLoss::Final;
        // Blocking callers do not know of each other, so only a transaction orders them.
        call.is_ordered |=
            call.traits.begins || self.order.has_begin() || !matches!(self.view, View::None);
        call.number = self.order.append(call);
        call.stage = Stage::Attempting;
    }

    /// What to do next for a call.
    pub fn next(&mut self, call: &mut Call, environment: &mut impl Environment) -> Action {
        if matches!(call.stage, Stage::Attempting) {
            match self.next_attempt(call, environment) {
                Ok(action) => return action,
                Err(error) => call.conclude(Err(error)),
            }
        }
        match call.next_follow_up() {
            Some(dispatch) => Action::Send(dispatch),
            None => Action::Return(self.finish(call)),
        }
    }

    /// Records that the request of [`Action::Send`] is on its way, so that later calls can follow.
    pub fn sent(&mut self, call: &Call, to: Destination) {
        if matches!(call.stage, Stage::Attempting) {
            self.order.set_sent_to(call.number, to);
        }
    }

    /// Takes the result of [`Action::Connect`].
    pub fn connected(&mut self, call: &mut Call, connected: Attempted<()>) {
        call.has_connected = connected.is_ok();
        if let Err(failure) = connected {
            call.settle(Err(failure));
        }
    }

    /// Takes the result of [`Action::Send`].
    pub fn delivered(&mut self, call: &mut Call, to: Destination, delivery: Delivery) {
        call.is_in_flight = false;
        match &mut call.stage {
            Stage::Attempting => self.attempted(call, to, delivery),
            Stage::CheckingCounts => self.checked_counts(call, to, delivery),
            Stage::Concluding(conclusion) => {
                if let Some(follow_up) = conclusion.follow_ups.pop()
                    && let Delivery::Replied {
                        reply: Ok(Reply::Rows(batch)),
                        ..
                    } = &delivery
                {
                    match follow_up {
                        FollowUp::Probe(probe) => self.settings.note_probed(&probe, &batch.rows),
                        FollowUp::PrivateState => {
                            self.state
                                .note_queried(to, call.number, &batch.rows.concat());
                        }
                        FollowUp::Replay(_) => {}
                    }
                }
            }
            Stage::Idle => unreachable!("the call has not been issued, or has ended"),
        }
    }

    /// Ends a call whose caller has left. Its transport must already have asked the leader to roll
    /// back any transaction that it has begun.
    pub fn abandon(&mut self, call: &mut Call) {
        if matches!(std::mem::take(&mut call.stage), Stage::Idle) {
            return;
        }
        if call.number >= self.reset_below {
            self.state.is_lost |= call.may_hide_private_state;
            if call.is_in_flight {
                let stays_in_transaction = call.member.is_some() && !call.may_commit;
                (self.state).presume(call.traits, stays_in_transaction, self.order.next_number());
            }
        }
        self.order.remove(call.number, call.is_ordered, false);
    }

    /// The error is the result of the call.
    fn next_attempt(
        &mut self,
        call: &mut Call,
        environment: &mut impl Environment,
    ) -> Result<Action> {
        if let Some(error) = self.order.take_cancellation(call.number) {
            return Err(call.retry.unless_in_doubt(error));
        }
        if std::mem::take(&mut call.must_pause) {
            let time = (call.retry).pause(environment.now(), environment.leadership())?;
            return Ok(Action::Pause(time));
        }
        let is_in_doubt = call.retry.is_in_doubt();
        let member = self.view.member().filter(|_| !is_in_doubt);
        let follows = self.follows(call)?;
        if follows == Follows::Unknown {
            return self.wait(call, environment);
        }
        if matches!(self.view, View::Aborted) {
            return self.run_aborted(call);
        }
        if call.number < self.interrupted_below {
            call.prevent_rerun(Error::interrupted())?;
        }
        self.state
            .check()
            .or_else(|lost| call.prevent_rerun(lost))?;
        let pinned = member.map(|member| member.session);
        match (
            pinned.or_else(|| environment.session(&self.carryover())),
            follows,
        ) {
            (Some(to), Follows::Nothing) => self.dispatch(call, to, member),
            (Some(to), Follows::CallTo(same)) if to == same => self.dispatch(call, to, member),
            // The rows of a query end with its session.
            (None, _) if call.traits.continues_query => Err(Error::NotLeader { leader: None }),
            (None, Follows::Nothing) if std::mem::take(&mut call.has_connected) => {
                call.must_pause = true;
                self.next_attempt(call, environment)
            }
            (None, Follows::Nothing) => Ok(Action::Connect),
            _ => self.wait(call, environment),
        }
    }

    /// What the next attempt of a call has to follow. The error is the result of the call.
    fn follows(&mut self, call: &mut Call) -> Result<Follows> {
        if !call.is_ordered {
            return Ok(Follows::Nothing);
        }
        let (number, is_in_doubt) = (call.number, call.retry.is_in_doubt());
        if is_in_doubt && self.order.postpone(number) {
            call.retry.only_look_up();
            return Ok(Follows::Nothing);
        }
        if self.order.is_postponed(number) {
            let overtaken = Error::NotLeader { leader: None };
            match self.order.rerun(number) {
                Rerun::Allowed => {}
                Rerun::Undecided => return Ok(Follows::Unknown),
                Rerun::Overtaken => return Err(call.retry.unless_in_doubt(overtaken)),
            }
        }
        Ok(self.order.follows(number, is_in_doubt))
    }

    fn wait(&mut self, call: &mut Call, environment: &impl Environment) -> Result<Action> {
        let (now, leadership) = (environment.now(), environment.leadership());
        let time = if self.order.waits_for_reply(call.number) && !leadership.is_stopped {
            if now - *call.waits_since.get_or_insert(now) >= IN_FLIGHT_WAIT_MAX {
                return Err(call.retry.unless_in_doubt(Error::write_lock_held()));
            }
            PAUSE_MAX
        } else {
            call.retry.pause(now, leadership)?
        };
        self.order.set_waiting(call.number);
        Ok(Action::Wait(time))
    }

    /// Only a rollback succeeds after a loss, and needs no request.
    fn run_aborted(&mut self, call: &mut Call) -> Result<Action> {
        if self.after_loss == AfterLoss::FailUntilEnd && call.traits.only_ends {
            self.view = View::None;
            if !call.traits.commits {
                call.conclude(Ok(if call.traits.is_query {
                    Reply::no_rows()
                } else {
                    Reply::Executed(Executed::default())
                }));
                return Ok(Action::Return(self.finish(call)));
            }
        }
        Err(if self.is_outcome_unknown {
            Error::OutcomeUnknown
        } else {
            transaction_aborted()
        })
    }

    fn dispatch(
        &mut self,
        call: &mut Call,
        to: Destination,
        member: Option<Member>,
    ) -> Result<Action> {
        self.state.move_to(Some(to));
        self.state
            .check()
            .or_else(|lost| call.prevent_rerun(lost))?;
        call.has_connected = false;
        call.member = call.member.or(member);
        let traits = call.traits;
        let mut dispatch = Dispatch {
            to,
            instead: None,
            in_transaction: member.is_some(),
            is_marked: member.is_some() && self.after_loss != AfterLoss::Final,
            may_commit: match member {
                Some(member) if !member.may_follow_commit => traits.may_commit_transaction,
                _ => traits.may_autocommit,
            },
        };
        if call.counts_checked_in != Some(to) && self.state.doubts_counts(&call.sql) {
            call.stage = Stage::CheckingCounts;
            dispatch.instead = Some(Work::query(COUNTS_QUERY, Vec::new()));
            (dispatch.may_commit, call.may_commit) = (false, false);
            return Ok(Action::Send(dispatch));
        }
        if member.is_some() && traits.commits {
            self.order.note_commit(call.number);
        }
        if self.after_loss != AfterLoss::Final {
            self.view.note_sent(call.number, traits);
        }
        self.order.note_dispatch(call.number, dispatch.may_commit);
        (call.may_commit, call.is_in_flight) = (dispatch.may_commit, true);
        Ok(Action::Send(dispatch))
    }

    fn attempted(&mut self, call: &mut Call, to: Destination, delivery: Delivery) {
        let is_member = call.member.is_some() && !call.retry.is_in_doubt();
        let queries_state = self.note_state(call, to, &delivery);
        let mut report = None;
        let attempted = match delivery {
            Delivery::Replied {
                reply, transaction, ..
            } => {
                report = Some((transaction, Transaction::new(to)));
                reply.map_err(Failure::Final)
            }
            Delivery::OpenFailed(error) => Err(Failure::OpenFailed(error)),
            // That COMMIT may have committed it, and has the only write id.
            _ if is_member && self.order.precedes_commit(call.number) && !call.traits.is_read => {
                Err(Failure::Final(Error::OutcomeUnknown))
            }
            Delivery::Lost if call.may_commit => Err(Failure::Unknown {
                in_transaction: is_member || call.traits.commits,
            }),
            // In another session it would autocommit, or find no query.
            _ if is_member || call.traits.continues_query => {
                Err(Failure::Final(Error::NotLeader { leader: None }))
            }
            Delivery::Lost | Delivery::Unsent => Err(Failure::NotExecuted),
        };
        call.has_lost_transaction |= report.is_none();
        let is_in_doubt = call.retry.is_in_doubt();
        let sql = call.sql.clone();
        if report.is_some() {
            self.first_session.get_or_insert(to);
        }
        let is_rejected = matches!(&attempted, Err(Failure::Final(error)) if error.is_retryable());
        if is_rejected && !is_in_doubt && !call.traits.is_script {
            self.order.note_not_committed(call.number);
        }
        if matches!(attempted, Ok(Reply::NotCommitted)) {
            self.order.note_not_committed(call.number);
            if self.order.is_postponed(call.number) && call.may_rerun() {
                call.retry.start_over();
                return self.order.set_retrying(call.number, false);
            }
        }
        let Some(conclusion) = call.settle(attempted) else {
            return (self.order).set_retrying(call.number, call.retry.is_in_doubt());
        };
        if let Some((state, transaction)) = report {
            (conclusion.state, conclusion.transaction) = (state, Some(transaction));
            self.record_settings((&sql, is_member), conclusion, is_in_doubt);
            (conclusion.follow_ups).extend(queries_state.then_some(FollowUp::PrivateState));
        }
    }

    /// Takes what an attempt shows about the session's state. Returns whether a query has to find
    /// out if it has private state.
    fn note_state(&mut self, call: &mut Call, to: Destination, delivery: &Delivery) -> bool {
        // The session of one transaction has no successor.
        if self.after_loss == AfterLoss::Final || call.number < self.reset_below {
            return false;
        }
        let (state, is_member) = (&mut self.state, call.member.is_some());
        match *delivery {
            Delivery::Replied {
                transaction: Some(transaction),
                report,
                ..
            } => {
                state.note_reply(to, (call.number, call.traits), transaction, report);
                // A rejection reports nothing, but a script may have run in part.
                if call.traits.is_script && report.is_some_and(|it| it.serial == 0) {
                    let stays_in_transaction = transaction == TransactionState::Open;
                    state.presume(call.traits, stays_in_transaction, self.order.next_number());
                }
                !state.has_reports()
                    && state.commits_private_state()
                    && transaction == TransactionState::None
                    && (call.traits.may_change_schema || is_member)
            }
            Delivery::Lost => {
                call.may_hide_private_state |=
                    call.traits.creates_private || is_member && state.commits_private_state();
                // Only for a lone statement does the result show in time what has become of it.
                let is_alone = !call.traits.is_script && !self.order.is_followed(call.number);
                state.is_lost |= call.may_hide_private_state && call.may_commit && !is_alone;
                false
            }
            _ => false,
        }
    }

    /// Takes the reply to the query for the counts that a call reads.
    fn checked_counts(&mut self, call: &mut Call, to: Destination, delivery: Delivery) {
        call.stage = Stage::Attempting;
        match delivery {
            Delivery::Replied {
                reply: Ok(Reply::Rows(batch)),
                report,
                ..
            } => {
                let query = (call.number, Traits::default());
                (self.state).note_reply(to, query, TransactionState::Open, report);
                call.counts_checked_in = Some(to);
                let checked = self.state.check_counts(&call.sql, &batch.rows.concat());
                if let Err(error) = checked.or_else(|lost| call.prevent_rerun(lost)) {
                    call.conclude(Err(error));
                }
            }
            // This error says nothing about the earlier attempt.
            Delivery::Replied {
                reply: Err(error), ..
            } if call.retry.is_in_doubt() => self.attempted(call, to, Delivery::OpenFailed(error)),
            delivery => self.attempted(call, to, delivery),
        }
    }

    fn record_settings(
        &mut self,
        (sql, was_open): (&str, bool),
        conclusion: &mut Conclusion,
        was_in_doubt: bool,
    ) {
        match &conclusion.result {
            Ok(Reply::NotCommitted | Reply::Expired) => {}
            Ok(_) if was_in_doubt => {
                let before = *self.settings.get();
                self.settings.note_success(sql, was_open);
                // The recorded reply of a script was returned without running its PRAGMAs.
                if *self.settings.get() != before {
                    let pragmas = self.settings.get().iter().map(FollowUp::Replay);
                    conclusion.follow_ups.extend(pragmas);
                    conclusion.follow_ups.reverse();
                }
            }
            Ok(_) => self.settings.note_success(sql, was_open),
            // The next session gets the settings from before the request.
            Err(Error::Stopped | Error::DatabaseGone { .. } | Error::OutcomeUnknown) => {}
            Err(_) => {
                let probe = self.settings.note_failure(sql, was_open);
                conclusion.follow_ups.extend(probe.map(FollowUp::Probe));
            }
        }
    }

    /// Ends a call, and takes what its caller now learns about the transaction.
    fn finish(&mut self, call: &mut Call) -> Result<Reply> {
        let Stage::Concluding(conclusion) = std::mem::take(&mut call.stage) else {
            unreachable!("the call has a result");
        };
        let result = call.explain(conclusion.result);
        if call.may_hide_private_state && call.number >= self.reset_below {
            self.state.is_lost |= match &result {
                // A retry that has run again has created the state in the new session.
                Ok(_) => call.member.is_some() || !self.state.has_private_state(),
                Err(error) => matches!(error, Error::OutcomeUnknown),
            };
        }
        let is_member = call.member.is_some();
        let state = match conclusion.state {
            None if is_member && call.has_lost_transaction => Some(TransactionState::None),
            // The request has not reached the session.
            None if is_member => Some(TransactionState::Open),
            state => state,
        };
        match (state, conclusion.transaction) {
            _ if call.traits.discards_query => {}
            (_, Some(transaction)) if self.after_loss == AfterLoss::Final => {
                if result.is_ok() && matches!(self.view, View::None) {
                    self.view = View::Open(transaction);
                }
            }
            _ if self.after_loss == AfterLoss::Final => {}
            (Some(TransactionState::Begun), Some(transaction)) => {
                self.view = View::Open(transaction);
            }
            (Some(TransactionState::None), _) => match &result {
                Err(error) if is_member && self.view.member().is_some() => self.lose(call, error),
                _ => self.view.close(),
            },
            (Some(_), _) => {
                let has_run = result.is_ok() && !call.traits.continues_query;
                self.view.note_open(call.number, has_run);
            }
            (None, _) => {}
        }
        (self.order).remove(call.number, call.is_ordered, result.is_ok());
        result
    }

    /// The caller is about to see that its transaction has failed. The calls that it has already
    /// issued in it, and that have not been sent, will not be.
    fn lose(&mut self, call: &Call, error: &Error) {
        self.lose_transaction();
        self.is_outcome_unknown = matches!(error, Error::OutcomeUnknown);
        if !mutation!(UnsentCallOutlivesTransaction) {
            self.order.cancel_rest_of_transaction(
                call.number,
                &match error {
                    Error::NotLeader { .. } => error.clone(),
                    _ => Error::rolled_back_earlier(),
                },
            );
        }
    }
}

/// The error of the calls that follow a loss, if they do not autocommit.
pub fn transaction_aborted() -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_ABORT_ROLLBACK,
        message:
            "an earlier error aborted this transaction, and none of it was committed: roll it \
                  back, and run it again"
                .to_owned(),
    }
}
