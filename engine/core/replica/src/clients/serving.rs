//! Runs the requests of sessions, and handles their results.

use std::collections::BTreeSet;

use ringlite_types::{
    DatabaseId, Error, FormatLevel, Reply, RequestId, SessionId, SessionOptions, Work,
};

use super::gate::RunReply;
use super::retries::Retries;
use super::select_text::SelectText;
use super::session::{Ended, Session};
use super::termination::withdraw_runs;
use super::transaction_end::Cause;
use super::write_queue::Parked;
use super::{Admission, Clients};
use crate::Effect;
use crate::context::Context;
use crate::databases::Catalogue;
use crate::request::{ConnectionState, MayWrite, Outcome, Until};
use crate::speculation::Speculation;

/// The serial of the replica's own requests, which get no reply.
pub(crate) const INTERNAL_SERIAL: u64 = u64::MAX;

/// A run between [`Clients::record_run`] and [`Clients::finish_run`]. Its captures go into the
/// batch in the meantime.
pub(crate) struct RecordedRun {
    request: RequestId,
    ended: Ended,
    /// Whether its SQL drops the session's own database.
    ends_database: bool,
    databases: Vec<DatabaseId>,
}

/// The id for work of a session that no client has requested.
pub(crate) fn internal_request(session: SessionId) -> RequestId {
    let serial = INTERNAL_SERIAL;
    RequestId { session, serial }
}

impl Clients {
    /// Runs SQL in a session, unless it has to wait or the session has an error to report.
    pub(crate) fn run(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        id: RequestId,
        work: Work,
    ) {
        let now = context.now;
        let Some(work) = self.wait_for_session(context, id, work.or_resume()) else {
            return;
        };
        let Some(session) = self.sessions.get_mut(&id.session) else {
            self.reject(context, id, Error::NoDatabaseOpened);
            return;
        };
        session.last_active_tick = now;
        if work.is_awaited()
            && let Some(error) = session.rejection(false)
        {
            self.reject(context, id, error);
            return;
        }
        if let Work::Abandon(abandoned) = work {
            if session.was_begun_by(abandoned) {
                self.end_transaction(context, id.session, Cause::BeginFailed);
            }
            return;
        }
        if work.is_one_trip_transaction() && context.format_level() < FormatLevel::PROCEDURES {
            return self.reject(context, id, Error::needs_newer_cluster());
        }
        if work.is_application_code() {
            return self.park(context, id, work, None);
        }
        let Some(work) = self.wait_before_read(context, admission, id, work) else {
            return;
        };
        if let Some(session) = self.sessions.get_mut(&id.session) {
            session.runs(&work);
        }
        context.effects.push_back(Effect::Run {
            request: id,
            work,
            // This is checked again when the effect is taken from the queue.
            may_write: MayWrite::OnEventLoop,
        });
    }

    /// Rolls back the transaction that a request began, because its caller no longer awaits the
    /// reply.
    pub(crate) fn abandon(
        &mut self,
        context: &mut Context,
        admission: &Admission<'_>,
        request: RequestId,
    ) {
        if self.retries.withdraw_request(request) {
            return self.respond(context, request, Ok(Reply::Expired), Until::Now);
        }
        let session = self.sessions.get(&request.session);
        if session.is_some_and(|session| session.may_have_transaction(request)) {
            let id = internal_request(request.session);
            self.run(context, admission, id, Work::Abandon(request));
        }
    }

    /// Whether a session may take the write locks of all its databases.
    pub(crate) fn may_write(
        &self,
        context: &Context,
        admission: &Admission<'_>,
        id: SessionId,
    ) -> bool {
        let Some(session) = self.sessions.get(&id) else {
            return false;
        };
        let mut databases = session.databases.iter();
        if databases.all(|database| self.queues.holder(*database) == Some(id)) {
            return true;
        }
        let mut databases = session.databases.iter();
        self.queues.admits(id, &session.databases)
            && admission.has_capacity(context)
            && databases.all(|database| admission.has_capacity_in(context, *database))
    }

    /// Runs work that no client has requested.
    pub(super) fn run_internally(&mut self, context: &mut Context, session: SessionId, work: Work) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.runs(&work);
        }
        context.effects.push_back(Effect::Run {
            request: internal_request(session),
            work,
            may_write: MayWrite::OnEventLoop,
        });
    }

    /// Queues a request for the write lock. `opens_with` is set if it is a transaction's first
    /// SELECT.
    pub(super) fn park(
        &mut self,
        context: &mut Context,
        request: RequestId,
        work: Work,
        opens_with: Option<SelectText>,
    ) {
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return;
        };
        let is_full = self.queues.longest(&session.databases) >= context.config.write_queue_max;
        if is_full && !session.options.is_embedded {
            self.reject_waiting(
                context,
                request,
                Error::busy(ringlite_types::BusyReason::WriterQueueFull),
            );
            return;
        }
        let own_wait = session.options.write_wait_ticks;
        let wait_ticks =
            own_wait.map_or(context.config.write_wait_ticks, |ticks| ticks.get().into());
        let resumed = session.resumed.take_if(|(resumed, _)| *resumed == request);
        // Application code is in no transaction of the session, so nothing has to wait behind it.
        if !work.is_application_code() {
            session.parked.get_or_insert(request);
        }
        self.queues.park(Parked {
            request,
            work,
            deadline: resumed.map_or(context.now, |(_, since)| since) + wait_ticks,
            wait_ticks,
            databases: session.databases.clone(),
            opens_with,
        });
    }

    /// Rejects a request that cannot get the write lock. A transaction that the request itself
    /// began is rolled back, since a caller that gets "no effect" does not expect one to be open.
    pub(super) fn reject_waiting(
        &mut self,
        context: &mut Context,
        request: RequestId,
        error: Error,
    ) {
        let session = self.sessions.get(&request.session);
        if session.is_some_and(|session| session.was_begun_by(request)) {
            self.end_transaction(context, request.session, Cause::BeginFailed);
        }
        self.reject(context, request, error);
    }

    /// Ends transactions and requests that have idled or waited for too long.
    pub(crate) fn expire(&mut self, context: &mut Context, admission: &Admission<'_>) {
        self.expire_reservations(context, admission);
        self.queues.forget_unused();
        self.expire_retries(context);
        self.reclaim_idle_connections(context, admission);
        self.stop_cancelled_runs(context);
        let now = context.now;
        let mut idle = BTreeSet::new();
        for (_, id) in self.queues.holders() {
            if let Some(session) = self.sessions.get(&id)
                && session.held == 0
                && !session.is_running()
                && session.last_active_tick + context.config.write_idle_ticks <= now
                && self.is_waited_for(context, admission, &session.databases)
                && !admission.has_held_request(id)
            {
                idle.insert(id);
            }
        }
        for database in self.queues.waited_for() {
            if self.is_writing_in(database) {
                continue;
            }
            // These checkpoints will end, and a retry would not speed them up.
            if admission.is_checkpointing_large(database) {
                (self.queues).postpone(database, now, |_| context.config.write_wait_ticks);
            } else if admission.is_throttling(context, database) {
                let of_writer = |it: &Parked| u64::from(it.opens_with.is_none()) * it.wait_ticks;
                self.queues.postpone(database, now, of_writer);
            }
        }
        for parked in self
            .queues
            .withdraw_writers(|id| admission.is_disputed(context, id))
        {
            self.reject_waiting(context, parked.request, Error::copies_differ());
        }
        let (deadline, error) = match admission.check_writable(context) {
            Err(error) => (u64::MAX, error),
            Ok(()) => (now, Error::write_lock_held()),
        };
        for parked in self.queues.expired(deadline) {
            self.reject_waiting(context, parked.request, error.clone());
        }
        for id in idle {
            context
                .effects
                .push_back(Effect::ReportIdle { session: id });
            self.end_transaction(context, id, Cause::Idle);
        }
    }

    /// Rolls back an idle transaction whose permissions were revoked, so that other writers do not
    /// wait for a lock that it cannot use. A running session detects the revocation itself.
    pub(crate) fn permissions_revoked(&mut self, context: &mut Context, id: SessionId) {
        let is_idle = |session: &Session| !session.is_running() && session.transaction.is_some();
        if self.sessions.get(&id).is_some_and(is_idle) {
            self.end_transaction(context, id, Cause::Revoked);
        }
    }

    /// Ends every request, `others` included, with `rejection` if no part of it is in the log.
    /// Returns the databases whose write lock was held.
    pub(crate) fn reject_all(
        &mut self,
        context: &mut Context,
        others: impl Iterator<Item = RequestId>,
        rejection: &Error,
    ) -> Vec<DatabaseId> {
        self.reject_held(context, rejection);
        let cancelled = self.cancelled_runs();
        let mut requests = self.forget_long_runs();
        // SQLite commits a statement that is between two rows when its connection is closed. That
        // is too late for the batch, so only a rollback removes it.
        let locked = self.queues.holders().map(|(database, _)| database);
        let locked = locked.collect();
        requests.extend(self.queues.drain().map(|parked| parked.request));
        requests.extend(others);
        requests.extend(self.follower_reads.withdraw());
        let opening = std::mem::take(&mut self.opening);
        requests.extend(opening.into_values().flatten().map(|(request, _)| request));
        requests.extend(withdraw_runs(context, |_| true));
        requests.extend(self.retries.withdraw(|_| true));
        for request in requests {
            let error = if cancelled.contains(&request) {
                // After `rejection`, the next leader would run it.
                Error::stopped_by_operator()
            } else {
                rejection.clone()
            };
            self.reject(context, request, error);
        }
        self.retries = Retries::default();
        locked
    }

    pub(crate) fn has_waiting_writers(&self) -> bool {
        !self.queues.is_empty()
    }

    /// How many requests wait for a write lock, in its queue or behind another of their session.
    pub(crate) fn waiting_writers(&self) -> usize {
        if !self.has_waiting_writers() {
            return 0;
        }
        let blocked = self.sessions.values().filter(|it| it.parked.is_some());
        self.queues.len() + blocked.map(|it| it.waiting.len()).sum::<usize>()
    }

    pub(crate) fn is_open(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Starts a session, and has its connection opened.
    pub(crate) fn connect(
        &mut self,
        context: &mut Context,
        id: RequestId,
        options: SessionOptions,
        database: DatabaseId,
    ) {
        self.sessions
            .insert(id.session, Session::new(options, database, context.now));
        context.effects.push_back(Effect::Run {
            request: id,
            work: Work::Connect { database, options },
            may_write: MayWrite::No,
        });
    }

    /// Keeps an open request until the creation of its database is committed.
    pub(crate) fn await_creation(&mut self, id: RequestId, options: SessionOptions, name: String) {
        self.opening.entry(name).or_default().push((id, options));
    }

    /// Removes the open requests that wait for this database.
    pub(crate) fn take_opening(&mut self, name: &str) -> Vec<(RequestId, SessionOptions)> {
        self.opening.remove(name).unwrap_or_default()
    }

    /// Updates a session after a run. Returns `None` if the session has ended.
    pub(crate) fn record_run(
        &mut self,
        context: &Context,
        request: RequestId,
        outcome: &Outcome,
        connection_state: ConnectionState,
        has_committed: bool,
    ) -> Option<RecordedRun> {
        let session = self.sessions.get_mut(&request.session)?;
        if let Outcome::Reply(Reply::Prepared { statement, .. }) = outcome {
            session.prepared(*statement);
        }
        self.retries.ran(request, &connection_state);
        let ends_database = connection_state.ends_database;
        let ended = session.ran(request, connection_state, has_committed, context.now);
        Some(RecordedRun {
            request,
            ended,
            ends_database,
            databases: session.databases.clone(),
        })
    }

    /// Replies to the request of a run, or queues it for the write lock. If the run drops its
    /// database, this returns the database and the reply instead, for the caller to propose that.
    pub(crate) fn finish_run(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        speculation: &Speculation,
        run: RecordedRun,
        outcome: Outcome,
        ahead: Vec<DatabaseId>,
    ) -> Option<(DatabaseId, Reply)> {
        let RecordedRun {
            request,
            ended,
            ends_database,
            databases,
        } = run;
        let id = request.session;
        let has_lost_one = self.settle_write_locks(context, catalogue, id);
        let has_failed = matches!(outcome, Outcome::Failed(_));
        self.advance_phase(context, request, ended.transaction, has_failed);
        if request.serial == INTERNAL_SERIAL {
            self.ran_internally(context, request);
        }
        if let Some((text, has_written)) = ended.observation {
            self.learn(text, has_written);
        }
        let reply = match outcome {
            Outcome::Reply(reply) if ends_database => return Some((databases[0], reply)),
            Outcome::NeedsWriteLock(work) => {
                if (ended.run.on_worker.as_ref()).is_some_and(|run| run.is_interrupted) {
                    self.reject_waiting(context, request, Error::interrupted());
                } else {
                    self.park(context, request, work, None);
                }
                None
            }
            Outcome::Reply(reply) => Some(Ok(reply)),
            Outcome::Failed(error) => Some(Err(error)),
        };
        if let Some(reply) = reply {
            // This precedes the reply, which reports whether a transaction is open.
            self.end_script(context, request, has_failed);
            let needs_confirmation = ended.needs_confirmation;
            let run = RunReply {
                request,
                reply,
                ahead,
                needs_confirmation,
            };
            self.respond_to_run(context, catalogue, speculation, run);
        }
        if ended.run.connects && has_failed {
            // Its client may retry.
            self.end_session(context, id);
            return None;
        }
        self.continue_stop(context, id);
        if ended.run.on_worker.is_some() {
            self.after_long_run(context, catalogue, speculation, id, &databases);
        }
        let session = self.sessions.get(&id);
        if session.is_some_and(|session| !session.waiting.is_empty()) {
            self.freed.push_back(id);
        }
        if has_lost_one {
            self.end_session_safely(context, id);
        }
        None
    }

    /// After a run, a session keeps the write locks of its databases only if it writes or has
    /// reserved them. Returns whether it has attached a database whose drop is in the log.
    fn settle_write_locks(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        id: SessionId,
    ) -> bool {
        let Some(session) = self.sessions.get(&id) else {
            return false;
        };
        let holds_lock = session.holds_lock();
        if !holds_lock {
            self.queues.release(id, &session.databases);
        }
        let has_lost_one = self.take_attached(context, catalogue, id);
        if holds_lock && let Some(session) = self.sessions.get(&id) {
            self.queues.hold(id, &session.databases);
        }
        has_lost_one
    }

    /// Ends a request. If it failed in a shared session, the transaction that it began is rolled
    /// back, since other callers would continue in it unawares.
    fn end_script(&mut self, context: &mut Context, request: RequestId, has_failed: bool) {
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return;
        };
        let has_begun = session.request_ended(request);
        if has_begun && has_failed && session.options.ends_failed_scripts {
            self.end_transaction(context, request.session, Cause::BeginFailed);
        }
    }

    /// Records the databases that a session has attached or detached between two transactions.
    /// Returns whether it has attached one whose drop is in the log.
    fn take_attached(
        &mut self,
        context: &mut Context,
        catalogue: &Catalogue,
        id: SessionId,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else {
            return false;
        };
        if session.databases[1..] == session.connection_state.attached {
            return false;
        }
        session.databases.truncate(1);
        session
            .databases
            .extend_from_slice(&session.connection_state.attached);
        let mut attached = session.connection_state.attached.iter();
        let gone = attached.find(|database| !catalogue.is_live(**database));
        let gone = gone.map(|gone| catalogue.gone(*gone));
        let has_lost_one = gone.is_some();
        if let Some(gone) = gone {
            session.ending.lose_database(gone);
        }
        // Its waiting requests were queued for the previous set of databases.
        for parked in self.queues.withdraw(id) {
            self.park(context, parked.request, parked.work, parked.opens_with);
        }
        has_lost_one
    }

    fn ran_internally(&mut self, context: &mut Context, request: RequestId) {
        let id = request.session;
        let wrote = self.gate.has_written(request);
        let Some(session) = self.sessions.get_mut(&id) else {
            return;
        };
        if wrote {
            session.ending.has_committed();
        }
        if session.ending.is_begun() {
            self.end_session(context, id);
        }
    }
}
