//! A connection, which stays usable whenever a future is dropped.
//!
//! An operation that may change anything belongs to the connection, not to its caller's future. If
//! the caller leaves, the next operation first completes it. A pool does that on release.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use async_lock::OnceCell;
use futures_core::future::BoxFuture;
use futures_lite::future::block_on;
use ringlite_syntax::nesting::Nesting;
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Reply, Source, Work};
use sqlx_core::Error;
use sqlx_core::connection::{Connection, LogSettings};
use sqlx_core::sql_str::SqlStr;
use sqlx_core::transaction::{Transaction, TransactionManager};

use crate::backend::Backend;
use crate::error::{database_error, is_retryable};
use crate::plan::{Plan, Step, plan};
use crate::session::Session;
use crate::{Ringlite, RingliteConnectOptions};

/// `ping` sends a request only if the connection has had no reply for this long.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PLAN_SQL_BYTES_MAX: usize = 64 << 10;

type Pending = BoxFuture<'static, Result<Reply, Error>>;

/// The numbers are levels of transactions.
enum Operation {
    Run(Work),
    Begin(usize, Option<SqlStr>),
    Commit(usize),
    Rollback(usize),
}

impl Operation {
    async fn run(self, session: &Session) -> Result<Reply, Error> {
        match self {
            Self::Run(work) => return session.run(work).await,
            Self::Begin(level, statement) => session.begin(level, statement).await?,
            Self::Commit(level) => session.commit(level).await?,
            Self::Rollback(level) => session.roll_back(level).await?,
        }
        Ok(Reply::Done)
    }
}

/// A session on a database. It follows the leader, and so survives a leader change.
pub struct RingliteConnection {
    pub(crate) session: Arc<Session>,
    /// The mutex only makes the connection `Sync`.
    pending: Mutex<Option<Pending>>,
    /// The number of sqlx's `Transaction` values that are open.
    depth: usize,
    /// The transaction that SQL has begun, as the caller sees it. It outlasts a loss.
    nesting: Nesting,
    /// Whether its commit has just failed by a loss. The caller may still send a `ROLLBACK`.
    has_lost_commit: bool,
    plans: HashMap<SqlStr, Plan>,
    plans_max: usize,
    closing_pragmas: Vec<String>,
    /// The time of the last reply, unless that was an error.
    replied: Option<Instant>,
    /// The run between two calls of its migrator. sqlx does not report every end of a run, so any
    /// other use of the connection ends it.
    #[cfg(feature = "migrate")]
    pub(crate) migration_run: Option<Box<crate::migration_run::Run>>,
    pub(crate) last_insert_rowid: i64,
    pub(crate) is_read_only: bool,
    pub(crate) log_settings: LogSettings,
}

impl RingliteConnection {
    pub(crate) fn new(backend: Backend, options: &RingliteConnectOptions) -> Self {
        Self {
            session: Arc::new(Session::new(backend)),
            pending: Mutex::default(),
            depth: 0,
            nesting: Nesting::default(),
            has_lost_commit: false,
            plans: HashMap::new(),
            plans_max: options.plans_max,
            closing_pragmas: options.closing_pragmas.clone(),
            replied: None,
            #[cfg(feature = "migrate")]
            migration_run: None,
            last_insert_rowid: 0,
            is_read_only: options.query_only() == Some(true),
            log_settings: options.log_settings.clone(),
        }
    }

    pub(crate) fn plan(&mut self, sql: &SqlStr, is_persistent: bool) -> Result<Plan, Error> {
        if let Some(known) = self.plans.get(sql.as_str()) {
            return Ok(Arc::clone(known));
        }
        let new = plan(sql.as_str())?;
        if is_persistent && self.plans_max > 0 && sql.as_str().len() <= PLAN_SQL_BYTES_MAX {
            if self.plans.len() == self.plans_max {
                self.plans.clear();
            }
            self.plans.insert(sql.clone(), Arc::clone(&new));
        }
        Ok(new)
    }

    fn pending(&mut self) -> &mut Option<Pending> {
        self.pending
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an operation after the pending one.
    fn queue(&mut self, operation: Operation) {
        self.end_migration_run();
        let session = Arc::clone(&self.session);
        self.append(async move { operation.run(&session).await });
    }

    pub(crate) fn queue_task(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.append(async {
            task.await;
            Ok(Reply::Done)
        });
    }

    fn append(&mut self, next: impl Future<Output = Result<Reply, Error>> + Send + 'static) {
        let (earlier, next) = (self.pending().take(), Box::pin(next));
        *self.pending() = Some(match earlier {
            None => next,
            Some(earlier) => Box::pin(async move {
                // Its caller has left.
                drop(earlier.await);
                next.await
            }),
        });
    }

    /// Ends a run that its migrator has left.
    pub(crate) fn end_migration_run(&mut self) {
        #[cfg(feature = "migrate")]
        if let Some(mut run) = self.migration_run.take().filter(|run| run.is_active()) {
            self.queue_task(async move { run.end().await });
            self.settle_in_background();
        }
    }

    /// Completes the pending operations on another thread, even if the connection is dropped.
    pub(crate) fn settle_in_background(&mut self) {
        let Some(operations) = self.pending().take() else {
            return;
        };
        let ended = Arc::new(OnceCell::new());
        let ends = Arc::clone(&ended);
        let complete = move || {
            drop(block_on(operations));
            let _ = ends.set_blocking(());
        };
        blocking::unblock(complete).detach();
        self.queue_task(async move { *ended.wait().await });
    }

    /// Completes the pending operations, and returns the result of the last one.
    pub(crate) async fn settle(&mut self) -> Result<Reply, Error> {
        self.end_migration_run();
        let Some(pending) = self.pending() else {
            return Ok(Reply::Done);
        };
        let result = pending.await;
        *self.pending() = None;
        result
    }

    /// Runs work that continues if this future is dropped.
    pub(crate) async fn write(&mut self, work: Work) -> Result<Reply, Error> {
        self.queue(Operation::Run(work));
        let reply = self.settle().await;
        self.show_to_caller(reply)
    }

    /// Runs work that is cancelled if this future is dropped.
    pub(crate) async fn read(&mut self, work: Work) -> Result<Reply, Error> {
        drop(self.settle().await);
        let reply = self.session.run(work).await;
        self.show_to_caller(reply)
    }

    /// If SQLite rolls back a transaction that a statement has begun, later statements
    /// autocommit. After a loss that only a cluster has, they fail until the caller ends it. Within
    /// sqlx's own transactions, they always do.
    fn show_to_caller(&mut self, reply: Result<Reply, Error>) -> Result<Reply, Error> {
        self.replied = reply.is_ok().then(Instant::now);
        self.has_lost_commit = false;
        let ends_loss = |error: &Error| !is_retryable(error) || !self.nesting.is_open();
        if self.depth == 0 && reply.as_ref().is_err_and(ends_loss) {
            self.session.forget_loss();
        }
        reply
    }

    /// Runs a statement that controls transactions or savepoints.
    pub(crate) async fn control(&mut self, sql: &Arc<str>) -> Result<(), Error> {
        drop(self.settle().await);
        let work = Work::Execute(Source::text(Arc::clone(sql), Vec::new()));
        if self.depth > 0 {
            return self.write(work).await.map(drop);
        }
        let verb = first_keyword(sql);
        if std::mem::take(&mut self.has_lost_commit) && is_one_of(verb, &["ROLLBACK"]) {
            return Ok(());
        }
        if is_one_of(verb, &["BEGIN"]) {
            self.session.forget_loss();
        }
        self.update_nesting();
        let was_open = self.nesting.is_open();
        let result = self.write(work).await.map(drop);
        let is_lost = self.session.is_aborted()
            || was_open
                && !self.session.in_transaction()
                && result.as_ref().is_err_and(is_retryable);
        if result.is_ok() || is_lost {
            self.nesting.follow(sql);
        }
        if is_lost && !self.nesting.is_open() {
            self.session.forget_loss();
            if is_one_of(verb, &["ROLLBACK"]) {
                return Ok(());
            }
            self.has_lost_commit = true;
        }
        result
    }

    /// Records statements of a query that will not run, or whose results nobody will see. They may
    /// include the end of its transaction. `has_failed`: the caller has seen an error instead.
    pub(crate) fn skip(&mut self, steps: &[Step], has_failed: bool) {
        if self.depth > 0 || has_failed && !self.session.is_aborted() {
            return;
        }
        steps.iter().for_each(|step| self.nesting.follow(&step.sql));
        if has_failed && !self.nesting.is_open() {
            self.session.forget_loss();
            self.has_lost_commit = true;
        }
    }

    /// Forgets a transaction that SQLite has ended.
    fn update_nesting(&mut self) {
        if !self.session.in_transaction() && !self.session.is_aborted() {
            self.nesting = Nesting::default();
        }
    }
}

impl Drop for RingliteConnection {
    fn drop(&mut self) {
        self.end_migration_run();
    }
}

/// Begins and ends the transactions of a [`RingliteConnection`], for sqlx.
///
/// sqlx calls `start_rollback` whenever one of the other methods fails or is dropped.
#[derive(Debug)]
pub struct RingliteTransactionManager;

impl RingliteTransactionManager {
    async fn end(
        connection: &mut RingliteConnection,
        operation: fn(usize) -> Operation,
    ) -> Result<(), Error> {
        if connection.depth > 0 {
            connection.queue(operation(connection.depth));
            connection.settle().await?;
            connection.depth -= 1;
        }
        Ok(())
    }
}

impl TransactionManager for RingliteTransactionManager {
    type Database = Ringlite;

    async fn begin(connection: &mut RingliteConnection, sql: Option<SqlStr>) -> Result<(), Error> {
        // As in SQLite, it fails within a transaction that SQL has begun, even a lost one.
        connection.update_nesting();
        connection.depth += 1;
        connection.queue(Operation::Begin(connection.depth, sql));
        let reply = connection.settle().await;
        if connection.depth == 1 && !connection.nesting.is_open() && reply.is_err() {
            connection.session.forget_loss();
        }
        connection.show_to_caller(reply).map(drop)
    }

    async fn commit(connection: &mut RingliteConnection) -> Result<(), Error> {
        Self::end(connection, Operation::Commit).await
    }

    async fn rollback(connection: &mut RingliteConnection) -> Result<(), Error> {
        Self::end(connection, Operation::Rollback).await
    }

    fn start_rollback(connection: &mut RingliteConnection) {
        if connection.depth == 0 {
            return;
        }
        connection.end_migration_run();
        let is_first = connection.pending().is_none();
        connection.queue(Operation::Rollback(connection.depth));
        connection.depth -= 1;
        // The write lock is released even if the connection stays idle. One poll sends the
        // rollback, unless that has to wait for another reply.
        let (pending, context) = (
            connection.pending(),
            &mut Context::from_waker(Waker::noop()),
        );
        if is_first {
            pending.take_if(|rollback| rollback.as_mut().poll(context).is_ready());
        } else {
            connection.settle_in_background();
        }
    }

    fn get_transaction_depth(connection: &RingliteConnection) -> usize {
        connection.depth
    }
}

impl Connection for RingliteConnection {
    type Database = Ringlite;
    type Options = RingliteConnectOptions;

    async fn close(mut self) -> Result<(), Error> {
        drop(self.settle().await);
        for pragma in std::mem::take(&mut self.closing_pragmas) {
            // They are only hints, so another writer or a leader change is no reason to fail.
            match self.write(Work::query(&pragma, Vec::new())).await {
                Err(error) if !is_retryable(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    async fn close_hard(self) -> Result<(), Error> {
        Ok(())
    }

    /// It fails from the loss of the session on, so that a pool replaces the connection and runs
    /// `after_connect` again. A pool calls this twice for each use, so it rarely sends a request.
    async fn ping(&mut self) -> Result<(), Error> {
        drop(self.settle().await);
        // A program may send each statement of a transaction through a pool of one connection. On
        // a new connection, the rest of a lost one would autocommit.
        self.update_nesting();
        if self.depth == 0 && self.nesting.is_open() {
            return Ok(());
        }
        self.session.check()?;
        let backend = self.session.backend();
        let is_recent = self.replied.is_some_and(|at| at.elapsed() < PING_INTERVAL);
        // A request would keep an abandoned transaction from timing out.
        if !is_recent && !self.session.in_transaction() && !backend.session.is_lost() {
            backend.probe().await.map_err(database_error)?;
            self.replied = Some(Instant::now());
        }
        if backend.session.is_lost() {
            Err(database_error(ringlite_types::Error::NotLeader {
                leader: None,
            }))
        } else {
            Ok(())
        }
    }

    async fn begin(&mut self) -> Result<Transaction<'_, Ringlite>, Error> {
        Transaction::begin(self, None).await
    }

    fn cached_statements_size(&self) -> usize {
        self.plans.len()
    }

    async fn clear_cached_statements(&mut self) -> Result<(), Error> {
        self.plans.clear();
        Ok(())
    }

    fn shrink_buffers(&mut self) {}

    async fn flush(&mut self) -> Result<(), Error> {
        drop(self.settle().await);
        self.session.check()
    }

    fn should_flush(&self) -> bool {
        self.pending.lock().is_ok_and(|pending| pending.is_some())
    }
}

sqlx_core::impl_acquire!(Ringlite, RingliteConnection);

impl fmt::Debug for RingliteConnection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RingliteConnection")
            .field("transaction_depth", &self.depth)
            .finish_non_exhaustive()
    }
}
