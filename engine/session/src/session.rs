//! A stateful session that follows the leader: on this node's shard while it leads, and otherwise
//! on the leader's.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock, Weak};

use ringlite_node::shard::commands::ShardCommand;
use ringlite_node::sql::settings::Settings;
use ringlite_replica::request::{Reply, RequestId, SessionOptions, Work, WriteTag};
use ringlite_replica::{Error, Result};
use ringlite_syntax::statement_text::may_commit;

use crate::changes::WatchedDatabase;
use crate::failure::{Attempted, Failure};
use crate::local_session::{LocalSession, PendingReply, sql_request};
use crate::remote_session::{RemoteCall, RemoteSession};
use crate::route::{LEADER_TIMEOUT, Route, Step, WriteId};
use crate::scope::{Scope, sql_of};
use crate::shard_client::ShardClient;
use crate::workers::Mode;
use crate::write_queue::WriteQueue;

/// A session on one database. Any number of threads may use it concurrently.
pub struct Session {
    pub(crate) scope: Arc<Scope>,
    pub(crate) local: Arc<LocalSession>,
    pub(crate) remote: Arc<RemoteSession>,
    pub(crate) writers: Arc<WriteQueue>,
    /// Keeps requests of other threads from coming between a local open and its setup.
    opening: RwLock<()>,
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
            remote: RemoteSession::new(shard, &scope),
            writers: WriteQueue::new(shard, &scope),
            opening: RwLock::default(),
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

    /// Runs SQL text on the leader, exactly once.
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
        reply
    }

    /// Makes attempts along `route` until the request has a result.
    pub(crate) async fn follow(&self, work: &Work, route: &mut Route, mode: Mode) -> Result<Reply> {
        loop {
            let attempted = match self.next_step(route, mode).await? {
                Step::Local => self.attempt_locally(work, route, mode).await,
                _ => self.attempt_remotely(work, route, mode).await,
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

    /// Opens the database on the leader.
    pub(crate) async fn open(&self, create: bool, route: &mut Route, mode: Mode) -> Result<()> {
        loop {
            let attempted = match self.next_step(route, mode).await? {
                Step::Local => self.open_locally(create).await.map_err(Failure::of_open),
                _ => self.remote.open(create, mode).await,
            };
            if let Some(opened) = route.settle(attempted) {
                return opened;
            }
        }
    }

    /// Waits for the next step that can reach the session. An open transaction stays where it is.
    async fn next_step(&self, route: &mut Route, mode: Mode) -> Result<Step> {
        loop {
            let step = route.next(Some(self.shard()))?;
            let leadership = self.shard().leadership();
            let is_remote = self.remote.in_transaction()
                || !self.local.in_transaction()
                    && !leadership.is_serving()
                    && !leadership.is_stopped()
                    && leadership.leader().is_some();
            match step {
                Step::Wait(time) => self.remote.sleep(time, mode).await?,
                step if is_remote == (step == Step::Leader) => return Ok(step),
                _ => {}
            }
        }
    }

    async fn open_locally(&self, create: bool) -> Result<()> {
        let (opened, setup): (_, Vec<PendingReply>) = {
            let _exclusive = self.opening.write().unwrap_or_else(PoisonError::into_inner);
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

    pub(crate) async fn attempt_locally(
        &self,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Attempted<Reply> {
        let is_transaction = self.scope.options.is_transaction;
        let in_transaction = is_transaction || self.local.in_transaction();
        if route.is_in_doubt() && !in_transaction {
            // To the retry of a committed write, the shard reports a missing session as unknown.
            self.open_locally(false).await.map_err(Failure::of_open)?;
        }
        loop {
            let tag = route.tag(self.shard());
            let reply = self.send_locally(work.clone(), tag, mode).await;
            match reply {
                // Elsewhere, the rest of the transaction would autocommit.
                Err(Error::NotLeader { .. } | Error::NoDatabaseOpened)
                    if (self.local.notes.in_transaction).swap(false, Ordering::Relaxed)
                        || is_transaction =>
                {
                    return Err(Failure::Final(self.shard().leadership().not_leader()));
                }
                // The session is new, or this node has lost and regained leadership.
                Err(Error::NoDatabaseOpened) => {
                    self.open_locally(false).await.map_err(Failure::of_open)?;
                }
                Err(Error::OutcomeUnknown) => return Err(Failure::Unknown { in_transaction }),
                reply => {
                    self.record_settings(sql_of(work), &reply, mode).await;
                    return Ok(reply?);
                }
            }
        }
    }

    async fn send_locally(&self, work: Work, tag: Option<WriteTag>, mode: Mode) -> Result<Reply> {
        let id = self.local.new_request_id();
        let guard = AbandonGuard::new(self, id, Step::Local, mode);
        let reply = {
            let _shared = self.opening.read().unwrap_or_else(PoisonError::into_inner);
            self.local.send_tracked(id, sql_request(work, tag))
        };
        let reply = reply.wait().await;
        guard.disarm();
        reply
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
                    && let Ok(Reply::Rows(batch)) =
                        (self.send_locally(Work::query(&probe.sql, Vec::new()), None, mode)).await
                {
                    settings.note_probed(&probe, &batch.rows);
                }
            }
        }
    }

    pub(crate) async fn attempt_remotely(
        &self,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Attempted<Reply> {
        let call = RemoteCall {
            id: self.local.new_request_id(),
            work: work.clone(),
            tag: route.tag(self.shard()),
            needs_tag: route.is_in_doubt(),
        };
        let guard = AbandonGuard::new(self, call.id, Step::Leader, mode);
        let attempted = self.remote.run(call, mode).await;
        guard.disarm();
        attempted
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.remote.cancel();
    }
}

/// Rolls back the transaction that a request began if its future is dropped. Other users of the
/// session would continue in that transaction, and none of them would commit it.
struct AbandonGuard<'a> {
    session: Option<&'a Session>,
    request: RequestId,
    place: Step,
}

impl<'a> AbandonGuard<'a> {
    fn new(session: &'a Session, request: RequestId, place: Step, mode: Mode) -> Self {
        // The session of a transaction has no other users.
        let is_needed = mode == Mode::Async && !session.scope.options.is_transaction;
        Self {
            session: is_needed.then_some(session),
            request,
            place,
        }
    }

    fn disarm(mut self) {
        self.session = None;
    }
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        match (self.session, self.place) {
            (None, _) => {}
            (Some(session), Step::Local) => {
                session.shard().notify(ShardCommand::Unheard(self.request));
            }
            (Some(session), _) => session.remote.abandon(self.request),
        }
    }
}
