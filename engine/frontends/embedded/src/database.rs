//! The database handle, with blocking and async methods for any thread.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use futures_lite::future::block_on;
use ringlite_client::{Params, Rows};
use ringlite_protocol::backup_head::BackupHead;
use ringlite_protocol::position::Position;
use ringlite_protocol::read_level::ReadLevel;
use ringlite_router::{InterruptHandle, Mode, NodeSession};
use ringlite_session::ExclusiveSession as _;
use ringlite_types::{Executed, Reply, Result, Work};

use crate::on_thread::on_thread;
use crate::registry::Registry;

/// A handle to a database, obtained from [`Node::database`](crate::Node::database).
///
/// ```no_run
/// use ringlite::Node;
///
/// let node = Node::builder("data").start()?;
/// let database = node.database("app")?;
/// database.execute("CREATE TABLE IF NOT EXISTS pets (name TEXT, age INTEGER)", ())?;
/// let inserted = database.execute("INSERT INTO pets VALUES (?, ?)", ("Rex", 3))?;
/// assert_eq!(inserted.changes, 1);
/// let names: Vec<String> = database.query_as("SELECT name FROM pets WHERE age > ?", [2])?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A write returns when it is durable on a quorum. Reads are linearizable by default.
///
/// # Sessions and threads
///
/// Clones are cheap and may be used concurrently from any thread. They share one session. A slow
/// read does not delay other calls, unless that session has a transaction, temporary objects or
/// unanswered writes. For an independent session, use [`Database::new_session`] or call
/// [`Node::database`](crate::Node::database) again. Async statements take effect after the writes
/// that were first polled before them. Concurrent writes share commits.
///
/// PRAGMAs such as `foreign_keys` apply to all later calls and transactions of the handle, also
/// after a leader change.
///
/// # Failover
///
/// A follower serves reads from its own copy, once it has caught up with the leader. It forwards
/// other calls, which return the same errors as on the leader. Without a leader they wait for up to
/// 10 s. A write whose leader fails is completed by the next one, exactly once.
///
/// When the leader changes, the handle opens a new session. A transaction that was started with
/// `BEGIN` is then rolled back, and one call returns `Error::NotLeader`. The new session
/// continues `last_insert_rowid()`, `changes()` and `total_changes()`. If the old one had temporary
/// objects or had run `ATTACH`, calls fail until [`Database::reset_session`].
#[derive(Clone)]
pub struct Database {
    pub(crate) session: Arc<NodeSession>,
    pub(crate) procedures: Arc<Registry>,
}

impl Database {
    pub(crate) fn new(session: NodeSession, procedures: &Arc<Registry>) -> Self {
        let (session, procedures) = (Arc::new(session), Arc::clone(procedures));
        Self {
            session,
            procedures,
        }
    }

    /// Returns a handle to the same database with its own session, which starts with this handle's
    /// PRAGMAs.
    #[must_use]
    pub fn new_session(&self) -> Self {
        self.with_attached(&[])
    }

    /// Like [`Database::new_session`], for calls that must end by `deadline`.
    ///
    /// At that time, a call that waits for a leader or the write lock, or is still running, is
    /// interrupted: it fails with `SQLITE_INTERRUPT`, and its transaction is rolled back. So do all
    /// later calls. A call that does not learn within another 300 ms whether it has committed
    /// returns `Error::OutcomeUnknown`.
    ///
    /// ```no_run
    /// # use std::time::{Duration, Instant};
    /// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
    /// let urgent = database.with_deadline(Instant::now() + Duration::from_millis(200));
    /// urgent.execute("INSERT INTO bids (amount) VALUES (?)", [25])?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_deadline(&self, deadline: Instant) -> Self {
        Self::new(self.session.fork_until(deadline), &self.procedures)
    }

    /// Like [`Database::new_session`], with the databases `others` attached under their names, as
    /// in `INSERT INTO other.t`. Its transactions commit atomically in all of them.
    ///
    /// ```no_run
    /// use ringlite::Statements;
    ///
    /// # fn example(shop: &ringlite::Database) -> ringlite::Result<()> {
    /// shop.with_attached(&["archive"]).write(|tx| {
    ///     tx.execute_batch("INSERT INTO archive.orders SELECT * FROM orders; DELETE FROM orders")
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Its reads are linearizable, even if they request a weaker level. Its calls fail if one of
    /// `others` does not exist, or is in another shard.
    #[must_use]
    pub fn with_attached(&self, others: &[&str]) -> Self {
        Self::new(self.session.fork(others), &self.procedures)
    }

    /// Call this after an error with the code `CODE_STATE_LOST`, and then create the temporary
    /// objects and attach the databases again.
    ///
    /// It gives this handle and its clones a new session, which has only their PRAGMAs and the
    /// databases of [`Database::with_attached`]. It cancels running statements, and does not block.
    /// It does nothing unless state is lost, so every clone that gets the error may call it.
    pub fn reset_session(&self) {
        self.session.reset_if_lost();
    }

    /// The database's name.
    pub fn name(&self) -> &str {
        self.session.database()
    }

    /// Whether the last call left a `BEGIN` or `SAVEPOINT` transaction open in this handle's
    /// session. If the transaction has been lost since, the next call reports that.
    pub fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    /// A position that includes every write and transaction that has returned on this node, in this
    /// database. Pass it to a read on any node with [`ReadLevel::After`].
    ///
    /// # Errors
    /// None in this version.
    pub fn position(&self) -> Result<Position> {
        Ok(self.session.position())
    }

    /// Returns a handle that interrupts statements of this handle and its clones.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.session.interrupt_handle()
    }

    /// Runs one or more statements that return no rows. Each commits separately, unless `BEGIN` has
    /// opened a transaction, which may span several calls. A call that fails rolls back any
    /// transaction that it opened.
    ///
    /// Only a single statement can have [parameters](ringlite_client::Params), and each needs one
    /// value.
    ///
    /// # Errors
    /// - SQLite's errors.
    /// - `Error::NotLeader` if no leader is found in time. Nothing was committed.
    /// - `Error::OutcomeUnknown` if the leader failed, and no other was elected in time. The
    ///   statement may or may not have been committed.
    pub fn execute(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let work = Work::execute(sql, parameters.into_given()?.for_script(sql)?);
        block_on(self.session.run(work, Mode::Blocking)).map(Reply::into_executed)
    }

    /// Async version of [`Database::execute`].
    ///
    /// Dropping the future does not cancel the statement: it may still commit, and occupies the
    /// session until it ends. Use [`Database::interrupt_handle`] to cancel it. A transaction that
    /// the dropped call opened and left open is rolled back.
    ///
    /// # Errors
    /// See [`Database::execute`].
    pub async fn execute_async(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let work = Work::execute(sql, parameters.into_given()?.for_script(sql)?);
        self.session
            .run(work, Mode::Async)
            .await
            .map(Reply::into_executed)
    }

    /// Runs one statement and returns its rows, up to 64 MiB. Parameters are as for
    /// [`Database::execute`].
    ///
    /// # Errors
    /// See [`Database::execute`]. A larger result returns `Error::Busy`.
    pub fn query(&self, sql: &str, parameters: impl Params) -> Result<Rows> {
        self.query_with(ReadLevel::Linearizable, sql, parameters)
    }

    /// Async version of [`Database::query`]. Dropping the future cancels a statement that only
    /// reads. One that writes continues, as with [`Database::execute_async`].
    ///
    /// # Errors
    /// See [`Database::query`].
    pub async fn query_async(&self, sql: &str, parameters: impl Params) -> Result<Rows> {
        (self.query_with_async(ReadLevel::Linearizable, sql, parameters)).await
    }

    /// Runs one statement at the given consistency level and returns its rows, up to 64 MiB.
    ///
    /// At the levels `leader` and `local`, the statement runs on the calling thread, concurrently
    /// with other reads and writes, subject to the [read
    /// timeout](crate::NodeBuilder::read_timeout). On a follower, a read at the level `leader` is
    /// linearizable.
    ///
    /// # Errors
    /// - Those of [`Database::query`].
    /// - `Error::NotLeader` for a statement that writes, on a follower.
    /// - `Error::Busy` if the requested index is not applied in time.
    /// - `Error::TooStale` if the node exceeds the staleness bound.
    pub fn query_with(&self, level: ReadLevel, sql: &str, parameters: impl Params) -> Result<Rows> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        self.session.query(level, sql, values).map(Rows::new)
    }

    /// Async version of [`Database::query_with`]. At the levels `leader` and `local`, the read runs
    /// on one of the node's threads. Dropping the future cancels a read at any level.
    ///
    /// # Errors
    /// See [`Database::query_with`]. Also `Error::Busy` if too many such reads are queued.
    pub async fn query_with_async(
        &self,
        level: ReadLevel,
        sql: &str,
        parameters: impl Params,
    ) -> Result<Rows> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        (self.session.query_async(level, sql, values).await).map(Rows::new)
    }

    /// Its session, for Ringlite's own front ends. Not a stable API.
    #[doc(hidden)]
    pub fn session(&self) -> &Arc<NodeSession> {
        &self.session
    }

    /// Writes a backup to `path` as a SQLite file, without blocking writers.
    ///
    /// The backup is a consistent snapshot that includes everything committed before the call. It
    /// is written to `PATH.partial` and then renamed, replacing any existing file.
    ///
    /// # Errors
    /// Fails if the file cannot be written, and with `Error::NotLeader` if no leader is found in
    /// time.
    pub fn backup(&self, path: impl AsRef<Path>) -> Result<BackupHead> {
        self.session.backup(path.as_ref())
    }

    /// Async version of [`Database::backup`]. The backup continues if the future is dropped.
    ///
    /// # Errors
    /// See [`Database::backup`].
    pub async fn backup_async(&self, path: impl AsRef<Path>) -> Result<BackupHead> {
        let (database, path) = (self.clone(), path.as_ref().to_owned());
        on_thread(move || database.backup(path)).await?
    }
}

#[doc(hidden)]
impl From<NodeSession> for Database {
    fn from(session: NodeSession) -> Self {
        Self::new(session, &Arc::default())
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Database")
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}
