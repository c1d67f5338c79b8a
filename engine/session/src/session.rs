//! A stateful session that follows the leader: on this node's shard while it leads, and otherwise
//! on the leader's.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};

use async_lock::Semaphore;
use futures_lite::FutureExt as _;
use futures_lite::future::poll_once;
use ringlite_node::shard::commands::ShardCommand;
use ringlite_replica::request::{Reply, RequestId, SessionOptions, Work, WriteTag};
use ringlite_replica::{Error, Result};
use ringlite_sql::settings::Settings;
use ringlite_syntax::statement_text::{
    commits_open_transaction, may_commit, may_leave_transaction_open,
};
use rusqlite::ffi;

use crate::changes::WatchedDatabase;
use crate::dropped_calls::{DroppedCalls, probe, rolled_back};
use crate::failure::{Attempted, Failure, explain_lost_query};
use crate::local_session::{LocalSession, PendingReply, sql_request};
use crate::order::{CallOrder, Destination, Place};
use crate::remote_call::RemoteCall;
use crate::remote_session::{RemoteSession, Upstream};
use crate::route::{LEADER_TIMEOUT, PAUSE_MAX, Route, Step, WriteId};
use crate::scope::{Scope, is_read, sql_of};
use crate::shard_client::{READ_CLOSURES_MAX, ShardClient};
use crate::workers::Mode;
use crate::write_queue::WriteQueue;

/// One has the write lock, and the others wait for it on the leader.
const FORWARDED_WRITERS_MAX: usize = 4;

/// A session on one database. Any number of threads may use it concurrently.
pub struct Session {
    pub(crate) scope: Arc<Scope>,
    pub(crate) local: Arc<LocalSession>,
    pub(crate) remote: Arc<RemoteSession>,
    pub(crate) writers: Arc<WriteQueue>,
    /// Keeps requests of other threads from coming between a local open and its setup.
    opening: RwLock<()>,
    /// Counts the requests to open a local session. It changes only under `opening`.
    opens: AtomicU64,
    order: CallOrder,
    dropped_calls: DroppedCalls,
    /// Counts the requests that commit a transaction which an earlier request has begun.
    commits: AtomicU64,
    /// Counts the transactions that have ended with their leader.
    lost_transactions: AtomicU64,
    /// Bound the closures of asynchronous callers that have a session on the leader.
    pub(crate) forwarded_writers: Semaphore,
    pub(crate) current_readers: Semaphore,
}

/// Cancels the running statement of a `Database` or a transaction, from any thread.
///
/// ```no_run
/// # fn example(database: &ringlite::Database) {
/// let handle = database.interrupt_handle();
/// std::thread::spawn(move || {
///     std::thread::sleep(std::time::Duration::from_secs(1));
///     handle.interrupt();
/// });
/// let result = database.query("SELECT count(*) FROM events a, events b", ());
/// # }
/// ```
#[derive(Clone)]
pub struct InterruptHandle {
    local: Weak<LocalSession>,
    remote: Weak<RemoteSession>,
    writers: Weak<WriteQueue>,
}

impl InterruptHandle {
    /// Cancels the statement that is running or waiting for the write lock, and reads at any level.
    /// They fail with `SQLITE_INTERRUPT`. Does nothing if no statement is running.
    pub fn interrupt(&self) {
        if let Some(remote) = self.remote.upgrade() {
            remote.interrupt();
        }
        if let Some(writers) = self.writers.upgrade() {
            writers.interrupt();
        }
        if let Some(local) = self.local.upgrade() {
            local.shard.readers.interrupt(local.id);
            local.interrupt();
        }
    }
}

impl fmt::Debug for InterruptHandle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("InterruptHandle").finish_non_exhaustive()
    }
}

impl Session {
    /// A session that opens its database at its first request.
    pub(crate) fn new(shard: &Arc<ShardClient>, scope: Scope) -> Self {
        let scope = Arc::new(scope);
        Self {
            local: Arc::new(LocalSession::new(shard, scope.options)),
            remote: RemoteSession::new(Upstream::Shard(Arc::clone(shard)), &scope),
            writers: WriteQueue::new(shard, &scope),
            opening: RwLock::default(),
            opens: AtomicU64::new(0),
            order: CallOrder::default(),
            dropped_calls: DroppedCalls::default(),
            commits: AtomicU64::new(0),
            lost_transactions: AtomicU64::new(0),
            forwarded_writers: Semaphore::new(FORWARDED_WRITERS_MAX),
            current_readers: Semaphore::new(READ_CLOSURES_MAX),
            scope,
        }
    }

    /// Opens a database, and creates it if it does not exist. One of which this node has a copy
    /// needs no leader.
    pub(crate) async fn connect(shard: &Arc<ShardClient>, name: &str, mode: Mode) -> Result<Self> {
        let scope = Scope {
            database: name.to_owned(),
            options: SessionOptions::HANDLE,
            ..Scope::default()
        };
        let session = Self::new(shard, scope);
        match session.open_locally(true).await {
            Err(Error::NotLeader { .. }) if shard.local_copy(name).await.is_ok() => {}
            Err(Error::NotLeader { .. } | Error::OutcomeUnknown) => {
                let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
                session.open(true, &mut route, mode).await?;
            }
            opened => opened?,
        }
        Ok(session)
    }

    /// A new session with this one's databases and PRAGMAs, and `others` attached.
    #[must_use]
    pub fn fork(&self, others: &[&str]) -> Self {
        self.derive(SessionOptions::HANDLE, self.scope.settings.get(), others)
    }

    /// A new session with this one's databases, and default PRAGMAs.
    #[must_use]
    pub fn fork_with_defaults(&self) -> Self {
        self.derive(SessionOptions::HANDLE, Settings::NONE, &[])
    }

    /// A new session with this one's databases, PRAGMAs and options, which `adjust` may change.
    #[must_use]
    pub fn fork_with(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        let mut options = self.scope.options;
        adjust(&mut options);
        self.derive(options, self.scope.settings.get(), &[])
    }

    /// Whether this node is the leader of its database.
    pub fn is_on_leader(&self) -> bool {
        self.shard().leadership().is_serving()
    }

    pub(crate) fn derive(
        &self,
        options: SessionOptions,
        settings: Settings,
        others: &[&str],
    ) -> Self {
        let mut scope = self.scope.derive(options, settings);
        scope.attached.extend(others.iter().map(|&at| at.into()));
        Self::new(self.shard(), scope)
    }

    pub(crate) fn shard(&self) -> &Arc<ShardClient> {
        &self.local.shard
    }

    /// The name of its database.
    pub fn database(&self) -> &str {
        &self.scope.database
    }

    /// Its database, for a consumer of changes.
    pub fn watch(&self) -> WatchedDatabase {
        WatchedDatabase::new(self.shard(), self.database())
    }

    /// Whether the last reply left a transaction open.
    pub fn in_transaction(&self) -> bool {
        self.local.in_transaction() || self.remote.in_transaction()
    }

    /// A handle that cancels its statements.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle {
            local: Arc::downgrade(&self.local),
            remote: Arc::downgrade(&self.remote),
            writers: Arc::downgrade(&self.writers),
        }
    }

    /// A function that ends the session, from any thread.
    pub(crate) fn closer(&self) -> impl FnOnce() + Send + use<> {
        let (local, remote) = (Arc::clone(&self.local), Arc::clone(&self.remote));
        move || {
            local.close();
            remote.close();
        }
    }

    /// Runs SQL text on the leader, exactly once. Dropping the future cancels a read.
    ///
    /// # Errors
    /// SQLite's, and those of [`Route::next`].
    pub async fn run(&self, work: Work, mode: Mode) -> Result<Reply> {
        let sql = sql_of(&work);
        // Another thread may begin or end a transaction before the request runs.
        let id = match may_commit(sql, false) || may_commit(sql, true) {
            true => WriteId::Automatic,
            false => WriteId::None,
        };
        let mut route = Route::new(LEADER_TIMEOUT, id);
        let settings = self.scope.settings.get();
        let reply = self.follow(&work, &mut route, mode).await;
        if route.is_in_doubt() && self.scope.settings.get() != settings {
            // The recorded reply of a script with PRAGMAs was returned without running them.
            for setting in self.scope.settings.get().iter() {
                let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
                let pragma = Work::query(&setting.statement(), Vec::new());
                drop(self.follow(&pragma, &mut route, mode).await);
            }
        }
        reply.map_err(|error| explain_lost_query(&work, error))
    }

    /// Makes attempts along `route` until the request has a result.
    pub(crate) async fn follow(&self, work: &Work, route: &mut Route, mode: Mode) -> Result<Reply> {
        let is_shared = !self.scope.options.is_transaction;
        let needs_check = self.dropped_calls.take(sql_of(work));
        let call = (is_shared && (needs_check || self.in_transaction()))
            .then(|| self.dropped_calls.begin_call(sql_of(work), needs_check));
        // A blocking caller has one call at a time, but must not run in a transaction that may
        // still be abandoned.
        let reply = if mode == Mode::Blocking && !needs_check && !self.order.has_begin() {
            self.make_attempts(work, route, mode, None).await
        } else {
            self.run_in_order(work, route, mode, needs_check).await
        };
        if let Some(call) = call {
            call.finish();
        }
        reply
    }

    async fn run_in_order(
        &self,
        work: &Work,
        route: &mut Route,
        mode: Mode,
        needs_check: bool,
    ) -> Result<Reply> {
        // Like a BEGIN, the check holds back the later calls, and cancels them if it fails.
        let check = needs_check.then(|| self.order.append(true));
        let begins = !self.scope.options.is_transaction && may_leave_transaction_open(sql_of(work));
        let place = self.order.append(begins);
        if let Some(check) = check {
            let (probe, mut route) = (probe(), Route::new(LEADER_TIMEOUT, WriteId::None));
            let probed = Box::pin(self.make_attempts(&probe, &mut route, mode, Some(&check))).await;
            if !self.in_transaction() {
                return Err(rolled_back(probed));
            }
            check.finish();
        }
        let reply = self.make_attempts(work, route, mode, Some(&place)).await;
        if reply.is_ok() {
            place.finish();
        }
        reply
    }

    async fn make_attempts(
        &self,
        work: &Work,
        route: &mut Route,
        mode: Mode,
        place: Option<&Place<'_>>,
    ) -> Result<Reply> {
        let earlier_losses = self.lost_transactions.load(Ordering::Relaxed);
        loop {
            let step = self.next_step(route).await?;
            let is_lookup =
                step == Step::Local && route.is_in_doubt() && !self.local.in_transaction();
            // To the retry of a committed write, the shard reports a missing session as unknown.
            // Only the first call opens it, because the others cannot follow it past an open.
            let opened = match is_lookup && place.is_none_or(Place::is_first) {
                true => self.open_locally(false).await.map_err(Failure::of_open),
                false => Ok(()),
            };
            // It may have been meant for that transaction, and would now autocommit.
            let is_orphaned = self.lost_transactions.load(Ordering::Relaxed) != earlier_losses;
            let attempted = match (opened, place) {
                _ if is_orphaned && route.may_run() => {
                    Err(Failure::Final(self.shard().leadership().not_leader()))
                }
                (Err(failure), _) => Err(failure),
                (Ok(()), None) => self.attempt(step, None, work, route, mode).await,
                (Ok(()), Some(place)) => {
                    self.attempt_in_order(place, step, work, route, mode).await
                }
            };
            match route.settle(attempted) {
                Some(Ok(Reply::NotCommitted)) => {
                    return Err(self.shard().leadership().not_leader());
                }
                Some(Ok(Reply::Expired)) => return Err(Error::OutcomeUnknown),
                Some(result) => return result,
                None => {}
            }
        }
    }

    /// Makes an attempt after those of the earlier calls, or waits for them.
    async fn attempt_in_order(
        &self,
        place: &Place<'_>,
        step: Step,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Attempted<Reply> {
        let destination = match step {
            Step::Local => self.local_destination(),
            _ => self.remote.destination(),
        };
        if route.is_in_doubt() {
            place.mark_retry();
        }
        let may_send = place.may_send(destination);
        // Afterwards, because the end of its predecessor both releases and cancels it.
        if place.is_cancelled() {
            let what = "the statement was not run, because an earlier BEGIN or SAVEPOINT on this \
                        handle has failed, or its future was dropped, or its transaction was \
                        rolled back";
            return Err(Failure::Final(Error::misuse(ffi::SQLITE_ABORT, what)));
        }
        if !may_send {
            let time = match place.waits_for_reply() && !self.shard().leadership().is_stopped() {
                true if place.has_timed_out() => Err(Error::write_lock_held()),
                true => Ok(PAUSE_MAX),
                false => route.pause(Some(self.shard())),
            };
            let time = time.map_err(Failure::Final)?;
            let moved = place.predecessor_moved(destination);
            moved.or(self.shard().pause(time)).await;
            route.restart();
            return Err(Failure::NotExecuted);
        }
        let mut attempt = pin!(self.attempt(step, Some(destination), work, route, mode));
        // The first poll sends the request.
        if let Some(attempted) = poll_once(&mut attempt).await {
            return attempted;
        }
        place.set_sent_to(Some(destination));
        let attempted = attempt.await;
        if attempted.is_err() {
            place.set_sent_to(None);
        }
        attempted
    }

    /// With `only_to`, the request is not sent if another session has replaced that one.
    async fn attempt(
        &self,
        step: Step,
        only_to: Option<Destination>,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Attempted<Reply> {
        let commits = commits_open_transaction(sql_of(work));
        let earlier_commits = match commits {
            true => self.commits.fetch_add(1, Ordering::Relaxed) + 1,
            false => self.commits.load(Ordering::Relaxed),
        };
        let attempted = match step {
            Step::Local => self.attempt_locally(only_to, work, route, mode).await,
            _ => self.attempt_remotely(only_to, work, route, mode).await,
        };
        let is_followed_by_commit = self.commits.load(Ordering::Relaxed) != earlier_commits;
        let attempted = match attempted {
            Err(Failure::Unknown { .. }) if commits => Err(Failure::Unknown {
                in_transaction: true,
            }),
            // It may be part of a transaction that this COMMIT has committed. The write id is that
            // of the COMMIT, so a retry would run it a second time.
            Err(
                Failure::NotExecuted
                | Failure::Unknown { .. }
                | Failure::Final(Error::NotLeader { .. }),
            ) if is_followed_by_commit && !commits && !is_read(work) => {
                Err(Failure::Final(Error::OutcomeUnknown))
            }
            attempted => attempted.and_then(|reply| reply.ok_or(Failure::NotExecuted)),
        };
        let has_lost_transaction = match &attempted {
            Err(Failure::Unknown { in_transaction }) => *in_transaction,
            Err(Failure::Final(Error::NotLeader { .. })) => true,
            Err(Failure::Final(Error::OutcomeUnknown)) => is_followed_by_commit,
            _ => false,
        };
        if has_lost_transaction && !route.is_in_doubt() {
            self.lost_transactions.fetch_add(1, Ordering::Relaxed);
        }
        attempted
    }

    /// Opens the database on the leader.
    pub(crate) async fn open(&self, create: bool, route: &mut Route, mode: Mode) -> Result<()> {
        loop {
            let step = self.next_step(route).await?;
            if let Some(opened) = route.settle(self.open_at(step, create, mode).await) {
                return opened;
            }
        }
    }

    pub(crate) async fn open_at(&self, step: Step, create: bool, mode: Mode) -> Attempted<()> {
        match step {
            Step::Local => self.open_locally(create).await.map_err(Failure::of_open),
            _ => self.remote.open(create, mode).await,
        }
    }

    /// The step that can reach the session now. An open transaction stays where it is.
    pub(crate) fn current_step(&self) -> Option<Step> {
        let leadership = self.shard().leadership();
        let is_local = self.local.in_transaction() || leadership.is_serving();
        if !self.remote.in_transaction() && (is_local || leadership.is_stopped()) {
            return Some(Step::Local);
        }
        (self.remote.in_transaction() || leadership.leader_id().is_some()).then_some(Step::Leader)
    }

    /// Waits for the next step that can reach the session.
    async fn next_step(&self, route: &mut Route) -> Result<Step> {
        loop {
            match route.next(Some(self.shard()))? {
                Step::Wait(time) => self.shard().pause(time).await,
                step if Some(step) == self.current_step() => return Ok(step),
                _ => {}
            }
        }
    }

    fn local_destination(&self) -> Destination {
        Destination::Local(self.opens.load(Ordering::Relaxed))
    }

    async fn open_locally(&self, create: bool) -> Result<()> {
        let (opened, setup): (_, Vec<PendingReply>) = {
            let _exclusive = self.opening.write().unwrap_or_else(PoisonError::into_inner);
            self.opens.fetch_add(1, Ordering::Relaxed);
            let opened = self.local.open(self.database(), create);
            let run = |sql: &String| {
                self.local
                    .send(sql_request(Work::query(sql, Vec::new()), None))
            };
            (opened, self.scope.setup().iter().map(run).collect())
        };
        match opened.wait().await {
            // Another thread was faster.
            Err(Error::AlreadyOpen) => return Ok(()),
            opened => drop(opened?),
        }
        for reply in setup {
            // The session must not continue without its scope.
            reply.wait().await.inspect_err(|_| self.local.close())?;
        }
        Ok(())
    }

    /// `None`: the request has reached no session.
    pub(crate) async fn attempt_locally(
        &self,
        only_to: Option<Destination>,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Attempted<Option<Reply>> {
        let is_transaction = self.scope.options.is_transaction;
        let in_transaction = is_transaction || self.local.in_transaction();
        let tag = route.tag(self.shard());
        let Some(reply) = self.send_locally(only_to, work.clone(), tag, mode).await else {
            return Ok(None);
        };
        match reply {
            // Elsewhere, the rest of the transaction would autocommit.
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)
                if (self.local.notes.in_transaction).swap(false, Ordering::Relaxed)
                    || in_transaction =>
            {
                Err(Failure::Final(self.shard().leadership().not_leader()))
            }
            // The session is new, or this node has lost and regained leadership.
            Err(Error::NoDatabaseOpened) => {
                self.open_locally(false).await.map_err(Failure::of_open)?;
                route.restart();
                Ok(None)
            }
            Err(Error::OutcomeUnknown) => Err(Failure::Unknown { in_transaction }),
            reply => {
                self.record_settings(sql_of(work), &reply, mode).await;
                Ok(Some(reply?))
            }
        }
    }

    /// `None`: it was not sent, because another session may have replaced `only_to`.
    async fn send_locally(
        &self,
        only_to: Option<Destination>,
        work: Work,
        tag: Option<WriteTag>,
        mode: Mode,
    ) -> Option<Result<Reply>> {
        let id = self.local.new_request_id();
        let (guard, reply) = {
            let _shared = self.opening.read().unwrap_or_else(PoisonError::into_inner);
            if only_to.is_some_and(|only| only != self.local_destination()) {
                return None;
            }
            let guard = AbandonGuard::new(self, id, &work, mode);
            (guard, self.local.send_tracked(id, sql_request(work, tag)))
        };
        let reply = reply.wait().await;
        guard.disarm();
        Some(reply)
    }

    /// Records the PRAGMAs that a local request has changed.
    async fn record_settings(&self, sql: &str, reply: &Result<Reply>, mode: Mode) {
        let settings = &self.scope.settings;
        match reply {
            Ok(Reply::NotCommitted | Reply::Expired) => {}
            Ok(_) => settings.note_success(sql),
            // The next session gets the settings from before the request.
            Err(Error::NotLeader { .. } | Error::Stopped | Error::DatabaseGone { .. }) => {}
            Err(_) => {
                if let Some(probe) = settings.note_failure(sql)
                    && let query = Work::query(&probe.sql, Vec::new())
                    && let Some(Ok(Reply::Rows(batch))) =
                        self.send_locally(None, query, None, mode).await
                {
                    settings.note_probed(&probe, &batch.rows);
                }
            }
        }
    }

    /// `None`: the request has reached no session.
    pub(crate) async fn attempt_remotely(
        &self,
        only_to: Option<Destination>,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Attempted<Option<Reply>> {
        let call = RemoteCall {
            id: self.local.new_request_id(),
            work,
            tag: route.tag(self.shard()),
            needs_tag: route.is_in_doubt(),
        };
        self.remote.run(only_to, call, mode).await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.remote.close();
    }
}

/// If the future of a local request is dropped, cancels a read, or rolls back the transaction that
/// the request began. Other users of the session would continue in that transaction, and none of
/// them would commit it.
struct AbandonGuard<'a> {
    shard: Option<&'a ShardClient>,
    request: RequestId,
    is_read: bool,
}

impl<'a> AbandonGuard<'a> {
    fn new(session: &'a Session, request: RequestId, work: &Work, mode: Mode) -> Self {
        let is_read = mode == Mode::Async && is_read(work);
        // The session of a transaction has no other users.
        let is_needed = is_read || mode == Mode::Async && !session.scope.options.is_transaction;
        Self {
            shard: is_needed.then_some(session.shard()),
            request,
            is_read,
        }
    }

    fn disarm(mut self) {
        self.shard = None;
    }
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        if let Some(shard) = self.shard {
            shard.notify(match self.is_read {
                true => ShardCommand::CancelRead(self.request),
                false => ShardCommand::Abandoned(self.request),
            });
        }
    }
}
