//! Stateless batches of statements for any user, on pooled sessions of this node.
//!
//! A [`BatchRunner`] belongs to one thread, which runs Ringlite's executor. On a shard's thread,
//! it submits the batches for that shard directly.

mod admission;
mod reads;
mod streams;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub use admission::BatchAdmission;
use admission::RunningWrite;
use foldhash::HashMap;
pub use reads::{BatchLevel, only_selects};
use ringlite_node::shard::Shard;
use ringlite_os::lock;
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

/// How long an unused session stays open.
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

/// The idle sessions of one account on one database, each with the time of its last use, the newest
/// last. They save requests the step that opens a database. A stream may return its own from
/// another thread.
#[derive(Default)]
struct Pool(Mutex<Vec<(LocalSession, Instant)>>);

impl Pool {
    fn take(&self) -> Option<LocalSession> {
        lock(&self.0).pop().map(|(session, _)| session)
    }

    fn put_back(&self, session: LocalSession) {
        lock(&self.0).push((session, Instant::now()));
    }

    fn clear(&self) {
        lock(&self.0).clear();
    }

    fn is_unused(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1 && lock(&self.0).is_empty()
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
        let key = PoolKey::new(account, database);
        loop {
            let taken = self.take_session(&key, has_created).await;
            let (session, pool, is_new) = taken.map_err(Failure::of_open)?;
            let request = Request::run(Work::Batch(batch.clone()), tag, false);
            match self.call(&session, database, request).await {
                // The node has lost and regained leadership, or the database was replaced.
                Err(Error::NoDatabaseOpened | Error::DatabaseGone { .. }) if !is_new => {
                    pool.clear();
                }
                Ok(Reply::Batch {
                    answers, has_state, ..
                }) => {
                    // The next request must not see this one's temporary tables.
                    if !has_state {
                        pool.put_back(session);
                    }
                    return Ok(answers);
                }
                // The id has expired, or a relayed tag is not that of a batch.
                Ok(_) => return Err(Failure::Final(Error::OutcomeUnknown)),
                Err(error) => return Ok(as_result(error)?),
            }
        }
    }

    /// An idle session or a new one, with the pool to return it to, and whether it is new.
    async fn take_session(
        &self,
        key: &PoolKey,
        has_created: &Cell<bool>,
    ) -> Result<(LocalSession, Arc<Pool>, bool)> {
        if let Some(pool) = self.pools.borrow().get(key)
            && let Some(session) = pool.take()
        {
            return Ok((session, Arc::clone(pool), false));
        }
        let session = self.new_session(key)?;
        if Box::pin(self.open(&session, key.account, &key.database)).await? {
            has_created.set(true);
        }
        let mut pools = self.pools.borrow_mut();
        Ok((
            session,
            Arc::clone(pools.entry(key.clone()).or_default()),
            true,
        ))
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
                lock(&pool.0).retain(|(_, used_at)| used_at.elapsed() < idle_time);
                !pool.is_unused()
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
