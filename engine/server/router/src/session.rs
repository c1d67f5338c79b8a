//! A stateful session that follows the leader: on this node's shard while it leads, and otherwise
//! on the leader's.

mod deadline;
mod exclusive;
mod read_sessions;
pub(crate) mod transport;

use std::fmt;
use std::sync::{Arc, Weak};

use async_lock::Semaphore;
use ringlite_node::shard::nested_writes::Writing;
use ringlite_session::machine::{
    AfterLoss, Call, Carryover, ClientMachine, Failure, LEADER_TIMEOUT, WriteId,
};
use ringlite_session::{Calls, RemoteSession, Scope, SideSession, is_read};
use ringlite_syntax::statement_text::{first_keyword, is_single_read};
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, Reply, Result, SessionOptions, Source, Work};

use self::read_sessions::ReadSessions;
use self::transport::{LocalState, ViaNode};
use crate::changes::WatchedDatabase;
use crate::closure_session::ClosureSession;
use crate::local_session::LocalSession;
use crate::mode::Mode;
use crate::route::{Route, Step};
use crate::shard_client::{READ_CLOSURES_MAX, ShardClient};

/// One has the write lock, and the others wait for it on the leader.
const FORWARDED_WRITERS_MAX: usize = 4;

/// A session on one database. Any number of threads may use it concurrently.
pub struct NodeSession {
    pub(crate) scope: Arc<Scope>,
    pub(crate) local: Arc<LocalSession>,
    pub(crate) remote: Arc<RemoteSession>,
    pub(crate) closures: Arc<ClosureSession>,
    /// For calls, and for batches. A batch that waits for the write lock would hold calls back.
    sides: Arc<[SideSession<Self>; 2]>,
    readers: Arc<ReadSessions>,
    /// Cancels the interrupt at the deadline when it is dropped.
    alarm: Option<flume::Sender<()>>,
    pub(crate) calls: Arc<Calls>,
    local_state: LocalState,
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
    closures: Weak<ClosureSession>,
    sides: Weak<[SideSession<NodeSession>; 2]>,
    readers: Weak<ReadSessions>,
    calls: Weak<Calls>,
}

impl InterruptHandle {
    pub(crate) fn has_session(&self) -> bool {
        self.calls.strong_count() > 0
    }

    /// Cancels the statement that is running or waiting for the write lock, and reads at any level.
    /// They fail with `SQLITE_INTERRUPT`. Does nothing if no statement is running.
    pub fn interrupt(&self) {
        if let Some(calls) = self.calls.upgrade() {
            calls.with(ClientMachine::interrupt);
        }
        if let Some(remote) = self.remote.upgrade() {
            remote.interrupt();
        }
        if let Some(closures) = self.closures.upgrade() {
            closures.interrupt();
        }
        if let Some(sides) = self.sides.upgrade() {
            let used = sides.iter().filter_map(SideSession::current);
            used.for_each(|side| side.interrupt_handle().interrupt());
        }
        if let Some(readers) = self.readers.upgrade() {
            readers.interrupt();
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

impl NodeSession {
    /// A session that opens its database at its first request.
    pub(crate) fn new(shard: &Arc<ShardClient>, scope: Scope, settings: Settings) -> Self {
        let after_loss = if scope.options.is_transaction {
            AfterLoss::Final
        } else {
            AfterLoss::Autocommit
        };
        let scope = Arc::new(scope);
        let mut session = Self {
            local: Arc::new(LocalSession::new(shard, scope.options)),
            remote: RemoteSession::new(Arc::<ShardClient>::clone(shard), &scope),
            closures: Arc::default(),
            sides: Arc::default(),
            readers: Arc::default(),
            alarm: None,
            calls: Arc::new(Calls::new(settings, after_loss)),
            local_state: LocalState::default(),
            forwarded_writers: Semaphore::new(FORWARDED_WRITERS_MAX),
            current_readers: Semaphore::new(READ_CLOSURES_MAX),
            scope,
        };
        session.set_alarm();
        session
    }

    /// The same for a handle with default PRAGMAs.
    pub(crate) fn lazy(shard: &Arc<ShardClient>, name: &str) -> Self {
        Self::new(
            shard,
            Scope::new(name, SessionOptions::HANDLE),
            Settings::NONE,
        )
    }

    /// Opens a database, and creates it if it does not exist. One of which this node has a copy
    /// needs no leader.
    pub(crate) async fn connect(shard: &Arc<ShardClient>, name: &str) -> Result<Self> {
        let session = Self::lazy(shard, name);
        match session
            .open_locally(true, &Carryover::of(Settings::NONE))
            .await
        {
            Err(Error::NotLeader { .. }) if shard.local_copy(name).await.is_ok() => {}
            Err(Error::NotLeader { .. } | Error::OutcomeUnknown) => session.create().await?,
            opened => opened?,
        }
        Ok(session)
    }

    /// Opens the database on the leader, and creates it if it does not exist.
    async fn create(&self) -> Result<()> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            let opened = match route.next(Some(self.shard()))? {
                Step::Local if self.is_local() => {
                    let opened = self
                        .open_locally(true, &Carryover::of(Settings::NONE))
                        .await;
                    opened.map_err(Failure::of_open)
                }
                Step::Local => continue,
                Step::Leader => self.remote.open(true).await,
                Step::Wait(time) => {
                    self.shard().pause(time).await;
                    continue;
                }
            };
            if let Some(opened) = route.settle(opened) {
                return opened;
            }
        }
    }

    /// A new session with this one's databases and PRAGMAs, and `others` attached.
    #[must_use]
    pub fn fork(&self, others: &[&str]) -> Self {
        self.derive(SessionOptions::HANDLE, self.calls.settings(), others)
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
        self.derive(options, self.calls.settings(), &[])
    }

    /// Like [`NodeSession::fork_with`], for a session that takes this one's place. It gets the
    /// counts, and fails until a reset if this one has private state.
    #[must_use]
    pub fn successor(&self, adjust: impl FnOnce(&mut SessionOptions)) -> Self {
        let next = self.fork_with(adjust);
        next.calls.succeed(&self.calls);
        next
    }

    /// Continues in a new session that has only the databases and PRAGMAs of this one. That rolls
    /// back its transaction, interrupts its statements, and ends its failure after a loss of state.
    pub fn reset(&self) {
        self.calls.reset(|| self.close());
    }

    /// Does that only if private state is lost. Of the callers that have seen one loss, only the
    /// first then resets the session.
    pub fn reset_if_lost(&self) {
        if !self.has_lost_state() {
            return;
        }
        self.calls.with(|machine| {
            if machine.reset_if_lost() {
                self.close();
            }
        });
    }

    /// Whether its private state is known to be lost.
    pub fn has_lost_state(&self) -> bool {
        self.check_private_state().is_err()
    }

    fn close(&self) {
        self.close_locally();
        self.remote.close();
    }

    /// Whether its calls may have created temporary objects or attached databases.
    pub fn has_private_state(&self) -> bool {
        self.calls.has_private_state()
    }

    /// Fails if those are known to be lost. It is for calls that run in another session.
    pub(crate) fn check_private_state(&self) -> Result<()> {
        if !self.has_private_state() {
            return Ok(());
        }
        let mut node = ViaNode {
            session: self,
            mode: Mode::Async,
        };
        self.calls
            .with(|machine| machine.check_private_state(&mut node, self.is_on_leader()))
    }

    /// The same for a transaction that writes. It must not be within another on this thread.
    pub(crate) fn check_write(&self) -> Result<()> {
        Writing::check(&self.shard().readers, self.database())?;
        self.check_deadline()?;
        self.check_private_state()
    }

    /// Whether its databases include attached ones, which a procedure on the leader cannot use.
    pub fn has_attached(&self) -> bool {
        !self.scope.attached.is_empty()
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
        let mut scope = Scope {
            options,
            ..Scope::clone(&self.scope)
        };
        scope.attached.extend(others.iter().map(|&at| at.into()));
        Self::new(self.shard(), scope, settings)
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

    /// A handle that cancels its statements.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle {
            local: Arc::downgrade(&self.local),
            remote: Arc::downgrade(&self.remote),
            closures: Arc::downgrade(&self.closures),
            sides: Arc::downgrade(&self.sides),
            readers: Arc::downgrade(&self.readers),
            calls: Arc::downgrade(&self.calls),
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

    /// Runs SQL text, a procedure or an atomic batch on the leader, exactly once. Dropping the
    /// future cancels a read.
    ///
    /// # Errors
    /// SQLite's, `NotLeader` if nothing was committed, and `OutcomeUnknown`.
    pub async fn run(&self, work: Work, mode: Mode) -> Result<Reply> {
        if work.is_one_trip_transaction() {
            self.check_write()?;
            let fork = |settings| self.derive(self.scope.options, settings, &[]);
            let is_batch = matches!(work, Work::Batch(_));
            let side = self.sides[usize::from(is_batch)].get(self, fork)?;
            return side.run_call(&work, Call::new(&work, false), mode).await;
        }
        if let Err(nested) = Writing::check(&self.shard().readers, self.database())
            && !self.scope.options.is_transaction
            && may_need_write_lock(&work)
        {
            return Err(nested);
        }
        let call = Call::new(&work, mode == Mode::Async);
        self.readers
            .in_own_session(&work, self.run_call(&work, call, mode))
            .await
    }

    pub(crate) async fn run_call(&self, work: &Work, call: Call, mode: Mode) -> Result<Reply> {
        let mut transport = ViaNode {
            session: self,
            mode,
        };
        self.check_deadline()?;
        let reply = self.calls.run(&mut transport, work, call);
        let reply = match self.until_deadline(reply).await {
            Some(reply) => reply,
            None if is_read(work) => Err(Error::interrupted()),
            None => Err(Error::OutcomeUnknown),
        };
        reply.map_err(|error| self.shard().name_leader(error))
    }
}

fn may_need_write_lock(work: &Work) -> bool {
    let (Work::Execute(Source::Text { sql, .. })
    | Work::Query {
        source: Source::Text { sql, .. },
        ..
    }) = work
    else {
        return false;
    };
    !is_single_read(sql) && !is_one_of(first_keyword(sql), &["PRAGMA", "EXPLAIN"])
}

impl Drop for NodeSession {
    fn drop(&mut self) {
        self.remote.close();
    }
}
