//! Stateless batches of statements for any user, on pooled sessions of this node.
//!
//! A [`BatchRunner`] belongs to one thread, which runs Ringlite's executor. On a shard's thread,
//! it submits the batches for that shard directly.

mod admission;
mod reads;
mod streams;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

pub use admission::BatchAdmission;
use admission::RunningWrite;
use futures_lite::FutureExt as _;
pub use reads::{BatchLevel, only_selects};
use ringlite_node::shard::Shard;
use ringlite_replica::request::Request;
use ringlite_runtime::executor;
use ringlite_session::machine::{Attempted, Failure};
use ringlite_sql::memory::{Pressure, limit_bytes};
use ringlite_types::{
    Account, Batch, BatchUse, Error, Nanoseconds, Reply, Result, SessionOptions, StatementResult,
    Work, WriteTag,
};
use ringlite_users::Permissions;
use rusqlite::ffi;
pub use streams::StreamSession;

use crate::local_session::LocalSession;
use crate::router::Router;
use crate::shard_client::ShardClient;

/// Sessions of one account on one database that are opened without delay. Each takes about 150 KB.
const POOL_SIZE: usize = 64;
/// A further one is opened for a request that has waited for this long.
const POOL_WAIT_MAX: Duration = Duration::from_millis(5);
/// How many idle sessions a pool keeps, and for how long.
const IDLE_MAX: usize = 64;
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The same while memory is short.
const IDLE_TIME_MIN: Duration = Duration::from_millis(500);

/// The result of each statement of a batch, and its duration.
pub type BatchResults = Vec<(StatementResult, Nanoseconds)>;

/// The errors among the results of a batch.
pub fn errors(results: &BatchResults) -> impl Iterator<Item = &Error> {
    results.iter().filter_map(|(result, _)| match result {
        StatementResult::Failed(error) => Some(error),
        _ => None,
    })
}

/// Runs batches on this node. Its owner routes them to the leader with a [`Route`](crate::Route).
pub struct BatchRunner {
    router: Arc<Router>,
    /// The shard on whose executor it runs, if any.
    own_shard: Option<Rc<Shard>>,
    pools: RefCell<HashMap<PoolKey, Arc<Pool>>>,
    admission: Arc<BatchAdmission>,
    running_writes: Arc<AtomicUsize>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct PoolKey {
    account: Account,
    database: String,
    /// Whether its transactions span several requests, so that their reads may need validation.
    is_interactive: bool,
}

impl PoolKey {
    fn new(account: Account, database: &str) -> Self {
        Self {
            account,
            database: database.to_owned(),
            is_interactive: false,
        }
    }
}

/// The sessions of one account on one database. A stream may return its own from another thread.
struct Pool {
    /// Idle sessions, each with the time of its last use.
    idle: flume::Sender<(PooledSession, Instant)>,
    next: flume::Receiver<(PooledSession, Instant)>,
    /// Each open session holds a clone.
    open: Arc<()>,
}

type PooledSession = (LocalSession, Arc<()>);

impl Pool {
    fn new() -> Arc<Self> {
        let (idle, next) = flume::unbounded();
        let open = Arc::default();
        Arc::new(Self { idle, next, open })
    }

    fn open_count(&self) -> usize {
        Arc::strong_count(&self.open) - 1
    }

    /// An idle session, or `None` if another should be opened.
    async fn take(&self) -> Option<PooledSession> {
        let idle = self.next.try_recv().ok().map(|(session, _)| session);
        if idle.is_some() || self.open_count() < POOL_SIZE {
            return idle;
        }
        let next = async { self.next.recv_async().await.ok() };
        let late = async {
            executor::sleep(POOL_WAIT_MAX).await;
            None
        };
        next.or(late).await.map(|(session, _)| session)
    }

    fn put_back(&self, session: PooledSession, used_at: Instant) {
        if self.next.len() < IDLE_MAX {
            // The pool has the other end.
            let _ = self.idle.send((session, used_at));
        }
    }
}

/// A session that one request has for itself. Dropping it rolls back its transaction.
pub struct DedicatedSession<'a> {
    runner: &'a BatchRunner,
    session: LocalSession,
    account: Account,
    database: &'a str,
}

impl DedicatedSession<'_> {
    /// Opens the database, and creates it if the account may.
    ///
    /// # Errors
    /// Those of the shard.
    pub async fn open(&self) -> Result<()> {
        let opened = self.runner.open(&self.session, self.account, self.database);
        opened.await.map(drop)
    }

    /// Whether the last reply has left a transaction open.
    pub fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    /// Sends a request to this node's shard.
    ///
    /// # Errors
    /// Those of the shard.
    pub async fn send(&self, request: Request) -> Result<Reply> {
        self.runner
            .call(&self.session, self.database, request)
            .await
    }
}

impl BatchRunner {
    /// Creates it, on the executor of `own_shard` or on another one. The owner also spawns
    /// [`BatchRunner::close_idle_sessions`].
    pub fn new(
        router: Arc<Router>,
        admission: Arc<BatchAdmission>,
        own_shard: Option<Rc<Shard>>,
    ) -> Self {
        Self {
            router,
            own_shard,
            pools: RefCell::default(),
            running_writes: admission.new_counter(),
            admission,
        }
    }

    /// Admits a write. A clean stop waits for as long as the returned value lives.
    ///
    /// # Errors
    /// The node is stopping.
    pub fn begin_write(&self, database: &str) -> Result<RunningWrite<'_>> {
        let running = self.admission.begin_write(&self.running_writes);
        running.ok_or_else(|| self.unavailable(database))
    }

    /// Runs a request in a session on `database`, unless the node is stopping.
    async fn call(
        &self,
        session: &LocalSession,
        database: &str,
        request: Request,
    ) -> Result<Reply> {
        if self.admission.rejects_all() {
            return Err(self.unavailable(database));
        }
        let here = self.own_shard.as_deref().filter(|shard| {
            let own = &self.router.shards()[shard.place().number as usize];
            Arc::ptr_eq(own, &session.shard)
        });
        session.call(here, request).await
    }

    /// The error of a request that a stopping node does not execute.
    fn unavailable(&self, database: &str) -> Error {
        let shard = self.router.shard(database);
        if shard.is_none_or(|shard| shard.leadership().is_stopped()) {
            Error::Stopped
        } else {
            Error::NotLeader { leader: None }
        }
    }

    /// The shard of a database, if it takes requests.
    fn shard(&self, database: &str) -> Result<&Arc<ShardClient>> {
        if self.admission.rejects_all() {
            return Err(self.unavailable(database));
        }
        let shard = self.router.shard(database);
        shard.ok_or(Error::NotLeader { leader: None })
    }

    fn new_session(&self, key: &PoolKey) -> Result<LocalSession> {
        let options = SessionOptions {
            account: key.account,
            repeats_reads: key.is_interactive,
            is_embedded: false,
            ..SessionOptions::HANDLE
        };
        Ok(LocalSession::new(self.shard(&key.database)?, options))
    }

    fn pool(&self, key: PoolKey) -> Arc<Pool> {
        Arc::clone(self.pools.borrow_mut().entry(key).or_insert_with(Pool::new))
    }

    /// A new session on the shard of a database, outside the pools.
    ///
    /// # Errors
    /// The node is starting or stopping.
    pub fn dedicated<'a>(
        &'a self,
        account: Account,
        database: &'a str,
    ) -> Result<DedicatedSession<'a>> {
        Ok(DedicatedSession {
            runner: self,
            session: self.new_session(&PoolKey::new(account, database))?,
            account,
            database,
        })
    }

    /// Opens a database in a new session. Returns whether that has created it.
    async fn open(&self, session: &LocalSession, account: Account, name: &str) -> Result<bool> {
        let users = self.router.node().shards.users();
        let permissions = users.permissions(account, Some(name));
        if permissions == Permissions::NONE {
            return Err(users.refused(account, permissions, Some(name)).into());
        }
        match session.open(name, false).wait().await {
            Err(error)
                if permissions.has(Permissions::CREATE) && error.code() == ffi::SQLITE_NOTFOUND =>
            {
                session.open(name, true).wait().await?;
                info!("an HTTP request created the new database {name:?}");
                Ok(true)
            }
            opened => opened.map(|_| false),
        }
    }

    /// Runs a batch on this node's copy if `level` allows that, and otherwise as the leader. Sets
    /// `has_created` if the database did not exist.
    ///
    /// # Errors
    /// The batch as a whole has failed, or belongs on another node.
    pub async fn run(
        &self,
        (account, database): (Account, &str),
        batch: &Batch,
        level: BatchLevel,
        tag: Option<WriteTag>,
        has_created: &Cell<bool>,
    ) -> Attempted<BatchResults> {
        let _running = match batch.usage {
            BatchUse::Query => None,
            _ => Some(self.begin_write(database)?),
        };
        if batch.statements.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(results) = self.read_at(level, (account, database), batch).await? {
            return Ok(results);
        }
        // A follower's shard would only reject it.
        if self
            .router
            .shard(database)
            .is_some_and(|shard| shard.follows())
        {
            return Err(Failure::NotExecuted);
        }
        let pool = self.pool(PoolKey::new(account, database));
        loop {
            let idle = pool.take().await;
            let is_new = idle.is_none();
            let session = match idle {
                Some(session) => session,
                None => {
                    let key = PoolKey::new(account, database);
                    let grown = Box::pin(self.grow(&pool, &key, has_created));
                    grown.await.map_err(Failure::of_open)?
                }
            };
            let request = Request::run(Work::Batch(batch.clone()), tag, false);
            match self.call(&session.0, database, request).await {
                // The node has lost and regained leadership, or the database was replaced.
                Err(Error::NoDatabaseOpened | Error::DatabaseGone { .. }) if !is_new => {}
                Ok(Reply::Batch {
                    answers, has_state, ..
                }) => {
                    // The next request must not see this one's temporary tables.
                    if !has_state {
                        pool.put_back(session, Instant::now());
                    }
                    return Ok(answers);
                }
                // The id has expired, or a relayed tag is not that of a batch.
                Ok(_) => return Err(Failure::Final(Error::OutcomeUnknown)),
                Err(error) => return Ok(as_result(error)?),
            }
        }
    }

    /// Opens another session for a pool.
    async fn grow(
        &self,
        pool: &Pool,
        key: &PoolKey,
        has_created: &Cell<bool>,
    ) -> Result<PooledSession> {
        let count = Arc::clone(&pool.open);
        let opened = async {
            let session = self.new_session(key)?;
            if self.open(&session, key.account, &key.database).await? {
                has_created.set(true);
            }
            Ok((session, count))
        };
        opened.await.inspect_err(|_| {
            // Requests for databases that do not exist must leave nothing behind.
            let mut pools = self.pools.borrow_mut();
            pools.retain(|_, pool| pool.open_count() > 0);
        })
    }

    /// Closes sessions that have been idle for long. It never returns.
    pub async fn close_idle_sessions(&self) {
        loop {
            executor::sleep(limit_bytes().map_or(IDLE_TIME_MAX / 2, |_| IDLE_TIME_MIN)).await;
            let idle_time = match Pressure::now() {
                Pressure::Low => IDLE_TIME_MAX,
                _ => IDLE_TIME_MIN,
            };
            self.pools.borrow_mut().retain(|_, pool| {
                for (session, used_at) in pool.next.drain() {
                    if used_at.elapsed() < idle_time {
                        pool.put_back(session, used_at);
                    }
                }
                pool.open_count() > 0
            });
        }
    }
}

/// An SQL error that ends a whole batch, such as a failed COMMIT or a timeout, becomes its only
/// result, with a duration of 0. Other errors are failures of the request.
fn as_result(error: Error) -> Result<BatchResults> {
    match error {
        Error::Sqlite { code, .. } | Error::Misuse { code, .. } if code != ffi::SQLITE_AUTH => {
            Ok(vec![(StatementResult::Failed(error), 0)])
        }
        Error::ResultLost => Ok(vec![(StatementResult::Failed(error), 0)]),
        error => Err(error),
    }
}
