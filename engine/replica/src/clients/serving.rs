//! Dispatches client requests and handles the results of their statements.

use std::collections::BTreeSet;

use ringlite_vfs::PageSize;

use super::retries::Retries;
use super::select_text::SelectText;
use super::session::Session;
use super::write_queue::Parked;
use crate::databases::no_database;
use crate::payload::DatabaseAct;
use crate::request::{
    Admin, MayWrite, Outcome, Ran, Reply, Request, RequestId, SessionId, SessionOptions, Until,
    Work,
};
use crate::{DatabaseId, Effect, Error, Replica};

/// The serial of requests that the replica makes itself; nobody waits for their reply.
pub(crate) const INTERNAL_SERIAL: u64 = u64::MAX;

/// What one database has waiting for the log is at most so small a part of what all may have.
const DATABASE_SHARES: usize = 4;

impl Replica {
    pub(crate) fn asked(&mut self, id: RequestId, options: SessionOptions, request: Request) {
        match request {
            Request::CatchUp { index: Some(index) } if index <= self.applied => {
                return self.answer(id, Ok(Reply::Done), Until::Now);
            }
            Request::CatchUp { index } if !self.serving => {
                return self.catch_up_as_follower(id, index);
            }
            _ => {}
        }
        let is_heard = !matches!(&request, Request::Sql(work) if !work.is_heard());
        if is_heard && let Some(error) = self.clients.close_reasons.tell(id.session) {
            self.refuse(id, error);
            return;
        }
        let Some(request) = self.hold_back(id, options, request) else {
            return;
        };
        if !self.serving {
            self.refuse(id, self.not_leader());
            return;
        }
        if self.is_flushing() {
            self.refuse(id, Error::Stopped);
            return;
        }
        match request {
            Request::Open { database, create } => self.open(id, options, database, create),
            Request::CatchUp { .. } => self.administer(id, Admin::Confirm),
            Request::Admin(admin) => self.administer(id, admin),
            Request::Members(wanted) => self.change_members(id, wanted),
            Request::Sql(work) => self.run(id, work),
            Request::Write { work, tag } => self.write_once(id, work, tag),
        }
    }

    pub(super) fn open(
        &mut self,
        id: RequestId,
        options: SessionOptions,
        name: String,
        create: bool,
    ) {
        if self.clients.sessions.contains_key(&id.session) {
            self.refuse(id, Error::AlreadyOpen);
        } else if let Some(database) = self.databases.catalogue().find_lasting(&name) {
            self.clients
                .sessions
                .insert(id.session, Session::new(options, database, self.now));
            self.effects.push_back(Effect::Run {
                request: id,
                work: Work::Connect { database, options },
                may_write: MayWrite::No,
            });
        } else if let Err(error) = self.check_name(&name) {
            self.refuse(id, error);
        } else if self.databases.catalogue().is_creating(&name) {
            self.clients
                .opening
                .entry(name)
                .or_default()
                .push((id, options));
        } else if !create {
            self.answer(id, Err(no_database(&name)), Until::AllOfTheLog);
        } else if let Err(error) = self.check_one_more().and_then(|()| self.check_creation()) {
            self.answer(id, Err(error), Until::AllOfTheLog);
        } else {
            // Without leadership whoever waits is told when its loss takes effect.
            self.propose_act(DatabaseAct::Create {
                name: name.clone(),
                page_size: PageSize::DEFAULT,
            });
            self.clients
                .opening
                .entry(name)
                .or_default()
                .push((id, options));
        }
    }

    /// Runs a session's SQL now, if its session is in order.
    pub(super) fn run(&mut self, id: RequestId, work: Work) {
        let now = self.now;
        let Some(work) = self.wait_for_session(id, work) else {
            return;
        };
        let Some(session) = self.clients.sessions.get_mut(&id.session) else {
            self.refuse(id, Error::NoDatabaseOpened);
            return;
        };
        session.last_active_tick = now;
        let is_only_transaction = session.options.is_transaction;
        if work.is_heard()
            && let Some(error) = session.ending.tell(is_only_transaction)
        {
            self.refuse(id, error);
            return;
        }
        if let Work::Abandon(abandoned) = work {
            if !session.was_begun_by(abandoned) {
                return;
            }
            // It waits for the write lock in the middle of its transaction.
            if let Some(parked) = self.clients.queues.withdraw_request(abandoned) {
                self.refuse(parked.request, Error::interrupted());
            }
        }
        let Some(work) = self.wait_for_turn(id, work) else {
            return;
        };
        if let Some(session) = self.clients.sessions.get_mut(&id.session) {
            session.runs(&work);
        }
        self.effects.push_back(Effect::Run {
            request: id,
            work,
            // If it still may when the effect is taken.
            may_write: MayWrite::OnCore,
        });
    }

    /// Nobody awaits the answer to a request any more.
    pub(crate) fn unheard(&mut self, request: RequestId) {
        let id = RequestId {
            serial: INTERNAL_SERIAL,
            ..request
        };
        self.run(id, Work::Abandon(request));
    }

    /// Whether a session may take the write locks of its databases: of all or of none.
    pub(crate) fn may_write(&self, id: SessionId) -> bool {
        let Some(session) = self.clients.sessions.get(&id) else {
            return false;
        };
        let mut databases = session.databases.iter();
        if databases.all(|database| self.clients.queues.holder(*database) == Some(id)) {
            return true;
        }
        let mut databases = session.databases.iter();
        self.clients.queues.admits(id, &session.databases)
            && self.has_room()
            && databases.all(|database| self.has_room_in(*database))
    }

    /// Whether more may commit in this database: it takes no more than its share of what may wait
    /// for Raft, and its WAL is not about to begin anew.
    pub(super) fn has_room_in(&self, database: DatabaseId) -> bool {
        let share_bytes = self.config.uncommitted_bytes_max.div_ceil(DATABASE_SHARES);
        self.speculation.batch().bytes_of(database) < share_bytes && !self.is_parked(database)
    }

    /// Whether more may commit locally before Raft has caught up, the disk has room for it, and
    /// leadership is to stay.
    pub(super) fn has_room(&self) -> bool {
        let bytes_max = self.config.uncommitted_bytes_max;
        // Large transactions do not keep others waiting, unless there are several of them.
        let has_room = self.speculation.bytes() < bytes_max
            && self.speculation.batch().large_bytes() < 2 * bytes_max
            && !self.speculation.batch().is_full_of_records()
            && self.check_writes().is_ok();
        has_room && !self.is_handing_over()
    }

    /// A run is over: its request has ended, or waits for the write lock.
    pub(crate) fn ran(&mut self, ran: Ran) {
        let Ran {
            request,
            outcome,
            standing,
            captures,
            ahead,
        } = ran;
        let id = request.session;
        let Some(session) = self.clients.sessions.get_mut(&id) else {
            // To go on without them would leave this node with what no other one has.
            assert!(captures.is_empty(), "{id:?} has written after its end");
            return;
        };
        if let Outcome::Reply(Reply::Prepared { statement, .. }) = &outcome {
            session.prepared(*statement);
        }
        self.clients.retries.ran(request, &standing);
        let ends_database = standing.ends_database;
        let ended = session.ran(request, standing, !captures.is_empty(), self.now);
        let databases = session.databases.clone();
        // Before the reply, which has seen them.
        self.all_captured(captures, Some(request));
        let has_lost_one = self.settle_write_locks(id);
        let has_failed = matches!(outcome, Outcome::Failed(_));
        if request.serial == INTERNAL_SERIAL {
            self.ran_internally(request);
        }
        if let Some((text, has_written)) = ended.habit {
            self.learn(text, has_written);
        }
        if ended.transaction {
            self.transaction_ended(request, has_failed);
        }
        let reply = match outcome {
            Outcome::Reply(reply) if ends_database => {
                self.record_deletion(request);
                return self.delete_database(request, databases[0], reply);
            }
            Outcome::NeedsWriteLock(work) => {
                self.park(request, work, None);
                None
            }
            Outcome::Reply(reply) => Some(Ok(reply)),
            Outcome::Failed(error) => Some(Err(error)),
        };
        if let Some(reply) = reply {
            // Before the reply, which tells whether a transaction is open.
            self.end_script(request, has_failed);
            self.answer_run(request, reply, ahead, ended.needs_confirmation);
        }
        if ended.run.connects && has_failed {
            // Its client may try again.
            self.end_session(id);
            return;
        }
        if ended.run.away.is_some() {
            self.after_long_run(id, &databases);
        }
        let session = self.clients.sessions.get(&id);
        if session.is_some_and(|session| !session.waiting.is_empty()) {
            self.clients.freed.push_back(id);
        }
        if has_lost_one {
            self.wind_up_session(id);
        }
    }

    /// After a run, a session has its places in the write queues of its databases if it writes, or
    /// keeps its turn to. Returns whether it has attached a database whose end is in the log.
    fn settle_write_locks(&mut self, id: SessionId) -> bool {
        let Some(session) = self.clients.sessions.get(&id) else {
            return false;
        };
        let has_turn = session.has_turn();
        if !has_turn {
            self.clients.queues.release(id, &session.databases);
        }
        let has_lost_one = self.take_attached(id);
        if has_turn && let Some(session) = self.clients.sessions.get(&id) {
            self.clients.queues.hold(id, &session.databases);
        }
        has_lost_one
    }

    /// Nothing follows the end of the transaction that a session is for.
    fn transaction_ended(&mut self, request: RequestId, has_failed: bool) {
        let is_unasked = has_failed || request.serial == INTERNAL_SERIAL;
        let is_rolled_back = is_unasked && !self.clients.gate.has_written(request);
        let session = self.clients.sessions.get_mut(&request.session);
        if let Some(session) = session.filter(|session| session.options.is_transaction) {
            session
                .ending
                .end_only_transaction(|| match is_rolled_back {
                    true => Error::misuse(
                        rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
                        "the transaction was rolled back when an earlier statement failed; run it \
                         again",
                    ),
                    false => Error::misuse(
                        rusqlite::ffi::SQLITE_MISUSE,
                        "the transaction has ended with its COMMIT or ROLLBACK: begin another one",
                    ),
                });
        }
    }

    /// A request has ended. If it has failed, the transaction that it has begun is rolled back
    /// where others share its session: they would go on in that without a word of it.
    fn end_script(&mut self, request: RequestId, has_failed: bool) {
        let Some(session) = self.clients.sessions.get_mut(&request.session) else {
            return;
        };
        let has_begun = session.request_ended(request);
        if has_begun && has_failed && session.options.ends_failed_scripts {
            self.run_internally(request.session, Work::Abort);
        }
    }

    /// Takes note of what a session has attached or detached, between two transactions. Returns
    /// whether it has attached a database whose end is in the log.
    fn take_attached(&mut self, id: SessionId) -> bool {
        let Some(session) = self.clients.sessions.get_mut(&id) else {
            return false;
        };
        if session.databases[1..] == session.standing.attached {
            return false;
        }
        session.databases.truncate(1);
        session
            .databases
            .extend_from_slice(&session.standing.attached);
        let mut attached = session.standing.attached.iter();
        let gone = attached.find(|database| !self.databases.catalogue().is_lasting(**database));
        let gone = gone.map(|gone| self.databases.catalogue().gone(*gone));
        let has_lost_one = gone.is_some();
        if let Some(gone) = gone {
            session.ending.lose_database(gone);
        }
        // What it waits to write with was queued for other databases.
        for parked in self.clients.queues.withdraw(id) {
            self.park(parked.request, parked.work, parked.opens_with);
        }
        has_lost_one
    }

    fn ran_internally(&mut self, request: RequestId) {
        let id = request.session;
        let wrote = self.clients.gate.has_written(request);
        let Some(session) = self.clients.sessions.get_mut(&id) else {
            return;
        };
        if wrote {
            session.ending.has_committed();
        }
        if session.ending.is_begun() {
            self.end_session(id);
        }
    }

    /// Runs what no client has asked for.
    pub(super) fn run_internally(&mut self, session: SessionId, work: Work) {
        if let Some(session) = self.clients.sessions.get_mut(&session) {
            session.runs(&work);
        }
        self.effects.push_back(Effect::Run {
            request: RequestId {
                session,
                serial: INTERNAL_SERIAL,
            },
            work,
            may_write: MayWrite::OnCore,
        });
    }

    /// Keeps a request until its session may write. `opens_with` is given if it is to read first.
    pub(super) fn park(&mut self, request: RequestId, work: Work, opens_with: Option<SelectText>) {
        let Some(session) = self.clients.sessions.get(&request.session) else {
            return;
        };
        if self.clients.queues.longest(&session.databases) >= self.config.write_queue_max {
            self.refuse_waiting(request, Error::busy(crate::BusyReason::WriterQueueFull));
            return;
        }
        let own_wait = session.options.write_wait_ticks;
        let wait_ticks = own_wait.map_or(self.config.write_wait_ticks, |ticks| ticks.get().into());
        self.clients.queues.park(Parked {
            request,
            work,
            deadline: self.now + wait_ticks,
            wait_ticks,
            databases: session.databases.clone(),
            opens_with,
        });
    }

    /// Fails a request that the write lock cannot be had for. A transaction that it has begun
    /// itself ends with it, as whoever hears that nothing was done does not know of any.
    pub(super) fn refuse_waiting(&mut self, request: RequestId, error: Error) {
        let session = self.clients.sessions.get(&request.session);
        if session.is_some_and(|session| session.was_begun_by(request)) {
            self.run_internally(request.session, Work::Abort);
        }
        self.refuse(request, error);
    }

    /// Ends transactions and requests that have idled or waited for too long.
    pub(crate) fn expire(&mut self) {
        self.pass_turns();
        self.expire_retries();
        self.end_idle_lending();
        self.stop_writers();
        let now = self.now;
        let mut idle = BTreeSet::new();
        for (_, id) in self.clients.queues.holders() {
            if let Some(session) = self.clients.sessions.get(&id)
                && session.held == 0
                && session.long_run().is_none()
                && session.last_active_tick + self.config.write_idle_ticks <= now
                && self.is_waited_for(&session.databases)
                && !self.members.holds_back(id)
            {
                idle.insert(id);
            }
        }
        for database in self.clients.queues.waited_for() {
            // That has an end, and to ask again would not bring it nearer.
            if self.is_filing_large(database) && !self.clients.is_writing_in(database) {
                let deadline = now + self.config.write_wait_ticks;
                self.clients.queues.postpone(database, deadline);
            }
        }
        let (deadline, error) = match self.check_writes() {
            Err(error) => (u64::MAX, error),
            Ok(()) => (now, Error::write_lock_held()),
        };
        for parked in self.clients.queues.expired(deadline) {
            self.refuse_waiting(parked.request, error.clone());
        }
        for id in idle {
            if let Some(session) = self.clients.sessions.get_mut(&id) {
                session.ending.end_transaction(Error::misuse(
                    rusqlite::ffi::SQLITE_ABORT_ROLLBACK,
                    "the transaction idled too long while it held the write lock, and was rolled \
                     back to unblock other writers; run it again",
                ));
            }
            self.run_internally(id, Work::Abort);
        }
    }

    /// Nobody waits for a lock of somebody who can do nothing with it. A session that is at work
    /// finds out by itself.
    pub(crate) fn rights_revoked(&mut self, id: SessionId) {
        let Some(session) = self.clients.sessions.get_mut(&id) else {
            return;
        };
        let is_idle = session.held == 0 && !session.is_running() && session.long_run().is_none();
        if is_idle && session.standing.in_transaction {
            session.ending.end_transaction(Error::misuse(
                rusqlite::ffi::SQLITE_AUTH,
                "the transaction used a permission that has since been revoked, and was rolled \
                 back",
            ));
            self.run_internally(id, Work::Abort);
        }
    }

    /// A database of this name is there now: who has waited for it goes on.
    pub(crate) fn resume_opening(&mut self, name: &str) {
        for (request, options) in self.clients.opening.remove(name).unwrap_or_default() {
            self.open(request, options, name.to_owned(), true);
        }
    }

    /// Answers every request, with `refusal` if nothing of it is in the log; returns the databases
    /// that are changed by more than the entries in flight.
    pub(crate) fn forget_clients(&mut self, refusal: &Error) -> BTreeSet<DatabaseId> {
        // No entry of the batch exists, so that nothing of it can ever commit.
        let mut changed = self.speculation.abandon();
        self.refuse_held(refusal);
        let mut requests = self.forget_long_runs();
        // A statement between two of its rows is committed by SQLite when its connection is closed:
        // too late for the batch, so that only a roll-back takes it away.
        changed.extend(self.clients.queues.holders().map(|(database, _)| database));
        requests.extend(self.clients.queues.drain().map(|parked| parked.request));
        requests.extend(self.forget_member_work());
        requests.extend(self.clients.follower_reads.withdraw());
        let opening = std::mem::take(&mut self.clients.opening);
        requests.extend(opening.into_values().flatten().map(|(request, _)| request));
        requests.extend(self.withdraw_runs(|_| true));
        requests.extend(self.clients.retries.withdraw(|_, _| true));
        for request in requests {
            self.refuse(request, refusal.clone());
        }
        self.clients.retries = Retries::default();
        changed
    }
}
