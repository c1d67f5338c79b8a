//! The database handle, with blocking and async methods for any thread.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use ringlite_node::client::leader_session::Probe;
use ringlite_node::client::leadership::LEADER_TIMEOUT;
use ringlite_node::shard::commands::{BackupPiece, Commands, ShardCommand};
use ringlite_node::shard::readers::{ReadDatabase, Readers};
use ringlite_node::sql::direct::Direct;
use ringlite_node::sql::settings::Settings;
use ringlite_node::startup::NodeHandle;
use ringlite_node::whole_file::WholeFile;
use ringlite_node::wire::backup_head::BackupHead;
use ringlite_node::wire::read_level::ReadLevel;
use ringlite_replica::{
    Error, Result,
    request::{Executed, Reply, Request, RowLimit, SessionId, SessionOptions},
    rows::Value,
};

use super::on_thread::on_thread;
use super::parameters::Parameters;
use super::requests::{begins_read, execute_request, executed, query_request, query_values, rows};
use super::rows::Rows;
use super::session::{CallerSession, InterruptHandle, NextStep};
use super::transaction::Transaction;
use super::write_turns::WriteTurns;

/// A single result may be this large; in a transaction it has no bound but memory.
const RESULT_BYTES_MAX: usize = 64 << 20;
const WHOLE: RowLimit = RowLimit::Whole {
    bytes_max: RESULT_BYTES_MAX,
};
/// Pieces of a backup between the shard and the thread that writes them.
const PIECES_IN_FLIGHT: usize = 2;

/// A handle to a database, obtained from [`Node::database`](crate::Node::database).
///
/// ```no_run
/// use ringlite::{Node, params};
///
/// let node = Node::builder("data").start()?;
/// let database = node.database("app")?;
/// database.execute("CREATE TABLE IF NOT EXISTS pets (name TEXT)", ())?;
/// let inserted = database.execute("INSERT INTO pets VALUES (?)", params!["Rex"])?;
/// assert_eq!(inserted.changes, 1);
/// let pets = database.query("SELECT name FROM pets", ())?;
/// println!("{} pets", pets.len());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A write returns when it is durable on a quorum. Reads are linearizable by default.
///
/// # Sessions and threads
///
/// Clones are cheap and may be used concurrently from any thread. They share one session, so a slow
/// statement delays the others. For an independent session, use [`Database::new_session`] or call
/// [`Node::database`](crate::Node::database) again.
///
/// PRAGMAs such as `foreign_keys` apply to all later calls and transactions of the handle, also
/// after a leader change.
///
/// # Failover
///
/// On a follower, calls are forwarded to the leader, and return the same [`Error`]s as on the
/// leader. Without a leader they wait for up to 10 s. When the leader changes, the handle opens a
/// new session. A transaction that was started with `BEGIN` is then rolled back, and one call
/// returns [`Error::NotLeader`] or [`Error::OutcomeUnknown`].
#[derive(Clone)]
pub struct Database {
    pub(super) session: Arc<CallerSession>,
    pub(super) writes: Arc<WriteTurns>,
    sessions: Arc<AtomicU64>,
    pub(super) readers: Arc<Readers>,
}

impl Database {
    /// Opens a database in a new session, and creates it if it does not exist.
    pub(crate) fn connect(node: &NodeHandle, name: &str) -> Result<Self> {
        let session = SessionId(node.sessions.fetch_add(1, Ordering::Relaxed));
        let shard = node.shard_of(name)?;
        let (commands, readers) = (shard.commands.clone(), Arc::clone(&shard.readers));
        let database = Self::new(commands, Arc::clone(&node.sessions), session, name, readers);
        database.open()?;
        Ok(database)
    }

    pub(crate) fn new(
        commands: Commands,
        sessions: Arc<AtomicU64>,
        id: SessionId,
        name: &str,
        readers: Arc<Readers>,
    ) -> Self {
        Self::with_settings(commands, sessions, id, name, readers, Settings::NONE)
    }

    fn with_settings(
        commands: Commands,
        sessions: Arc<AtomicU64>,
        id: SessionId,
        name: &str,
        readers: Arc<Readers>,
        settings: Settings,
    ) -> Self {
        let writes = WriteTurns::new(commands.clone(), name, Arc::clone(&sessions));
        Self {
            writes: Arc::new(writes),
            session: Arc::new(CallerSession::new(
                commands,
                id,
                SessionOptions::HANDLE,
                name,
                Arc::clone(&readers),
                settings,
            )),
            sessions,
            readers,
        }
    }

    /// Opens the database at the leader, and creates it if there is none. One that this node has a
    /// copy of needs no leader to be there for that.
    pub(crate) fn open(&self) -> Result<()> {
        let open = self.session.open_request(true);
        let opened = self.session.call_once(open)?;
        match self.session.judge(opened)? {
            NextStep::Ask if self.read_database().is_err() => self.session.open(true),
            _ => Ok(()),
        }
    }

    /// Returns a handle to the same database with its own session, which starts with this handle's
    /// PRAGMAs.
    #[must_use]
    pub fn new_session(&self) -> Self {
        Self::with_settings(
            self.session.commands.clone(),
            Arc::clone(&self.sessions),
            SessionId(self.sessions.fetch_add(1, Ordering::Relaxed)),
            self.name(),
            Arc::clone(&self.readers),
            self.session.settings.get(),
        )
    }

    /// The database's name.
    pub fn name(&self) -> &str {
        &self.session.database
    }

    /// Whether the last call left a `BEGIN` or `SAVEPOINT` transaction open in this handle's
    /// session. If the transaction has been lost since, the next call reports that.
    pub fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    /// Returns a handle that interrupts statements of this handle and its clones.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle {
            writes: Some(Arc::clone(&self.writes)),
            ..self.session.interrupt_handle()
        }
    }

    /// Runs one or more statements that return no rows. Each commits separately, unless `BEGIN` has
    /// opened a transaction, which may span several calls. A call that fails rolls back any
    /// transaction that it opened.
    ///
    /// A parameter without a value is NULL, and surplus values are ignored. In [`Database::write`]
    /// both are errors.
    ///
    /// # Errors
    /// - SQLite's errors.
    /// - [`Error::NotLeader`] if no leader is found in time. Nothing was committed.
    /// - [`Error::OutcomeUnknown`] if leadership or the connection to the leader was lost. The
    ///   statement may or may not have been committed.
    pub fn execute(&self, sql: &str, parameters: impl Parameters) -> Result<Executed> {
        self.call(sql, &execute_request(sql, parameters))
            .and_then(executed)
    }

    /// Async version of [`Database::execute`].
    ///
    /// Dropping the future does not cancel the statement: it may still commit, and occupies the
    /// session until it ends. Use [`Database::interrupt_handle`] to cancel it. A transaction that
    /// the dropped call opened and left open is rolled back.
    ///
    /// # Errors
    /// See [`Database::execute`].
    pub async fn execute_async(&self, sql: &str, parameters: impl Parameters) -> Result<Executed> {
        let request = execute_request(sql, parameters);
        self.call_async(sql, &request).await.and_then(executed)
    }

    /// Runs one statement and returns its rows, up to 64 MiB. A parameter without a value is NULL;
    /// in [`Database::read`] that is an error.
    ///
    /// # Errors
    /// See [`Database::execute`]. A larger result returns [`Error::Busy`].
    pub fn query(&self, sql: &str, parameters: impl Parameters) -> Result<Rows> {
        let parameters = parameters.into_values();
        if let Some(read) = self.query_here(sql, &parameters) {
            return read;
        }
        self.call(sql, &query_values(sql, parameters, WHOLE))
            .and_then(rows)
    }

    /// Runs a read on this thread, if it needs nothing that only the handle's session has, and this
    /// node leads.
    fn query_here(&self, sql: &str, parameters: &[Value]) -> Option<Result<Rows>> {
        if !begins_read(sql) || !self.session.is_plain() || self.read_settings(sql).is_some() {
            return None;
        }
        // Before the read: what is committed here from then on is all that was acknowledged before
        // this call.
        self.session.confirm_lead().ok()?;
        let database = self.read_database().ok()?;
        let id = self.session.id;
        let read = self
            .readers
            .query_plain(id, &database, sql, parameters, RESULT_BYTES_MAX)?;
        Some(read.map(|batch| Rows::new(batch.columns, batch.rows)))
    }

    /// Async version of [`Database::query`]. As with [`Database::execute_async`], dropping the
    /// future does not cancel the statement.
    ///
    /// # Errors
    /// See [`Database::query`].
    pub async fn query_async(&self, sql: &str, parameters: impl Parameters) -> Result<Rows> {
        let request = query_request(sql, parameters, WHOLE);
        self.call_async(sql, &request).await.and_then(rows)
    }

    /// Runs one statement at the given consistency level and returns its rows, up to 64 MiB.
    ///
    /// At the levels `leader` and `local`, the statement runs on the calling thread, concurrently
    /// with other reads and writes, subject to the [read
    /// timeout](crate::NodeBuilder::read_timeout). On a follower, a read at the level `leader` is
    /// forwarded as a linearizable read.
    ///
    /// # Errors
    /// - Those of [`Database::query`].
    /// - [`Error::NotLeader`] for a statement that writes, on a follower.
    /// - [`Error::Busy`] if the requested index is not applied in time.
    /// - [`Error::TooStale`] if the node exceeds the staleness bound.
    pub fn query_with(
        &self,
        level: ReadLevel,
        sql: &str,
        parameters: impl Parameters,
    ) -> Result<Rows> {
        let parameters = parameters.into_values();
        if self.is_leaders(level) {
            return self.query(sql, parameters);
        }
        let database = self.read_database()?;
        if let Some(settings) = self.read_settings(sql) {
            return self.query_with_settings(level, &database, &settings, sql, &parameters);
        }
        self.readers
            .query(
                self.session.id,
                level,
                &database,
                sql,
                &parameters,
                RESULT_BYTES_MAX,
            )
            .map(|batch| Rows::new(batch.columns, batch.rows))
    }

    /// The settings of the handle, if they can change the result of this read.
    fn read_settings(&self, sql: &str) -> Option<Settings> {
        let settings = self.session.settings.get();
        let is_relevant = settings != Settings::NONE
            && (settings.for_reads().differs_from_defaults() || !begins_read(sql));
        is_relevant.then_some(settings)
    }

    /// Reads in a transaction, which has the shared connection to itself and can configure it.
    fn query_with_settings(
        &self,
        level: ReadLevel,
        database: &ReadDatabase,
        settings: &Settings,
        sql: &str,
        parameters: &[Value],
    ) -> Result<Rows> {
        let read = |direct: &Direct| {
            direct.adopt_for_reads(settings)?;
            direct.query_all(sql, parameters, RESULT_BYTES_MAX)
        };
        let batch = self
            .readers
            .transact(self.session.id, level, database, read)?;
        Ok(Rows::new(batch.columns, batch.rows))
    }

    /// Whether a read at this level is for the leader's core, wherever that is.
    pub(super) fn is_leaders(&self, level: ReadLevel) -> bool {
        match level {
            ReadLevel::Local { .. } => false,
            ReadLevel::Leader => !self.readers.leadership().is_serving(),
            _ => true,
        }
    }

    /// Async version of [`Database::query_with`]. At the levels `leader` and `local`, the read runs
    /// on one of the node's threads, and dropping the future cancels it.
    ///
    /// # Errors
    /// See [`Database::query_with`]. Also [`Error::Busy`] if too many such reads are queued.
    pub async fn query_with_async(
        &self,
        level: ReadLevel,
        sql: &str,
        parameters: impl Parameters,
    ) -> Result<Rows> {
        let parameters = parameters.into_values();
        if self.is_leaders(level) {
            let request = query_values(sql, parameters, WHOLE);
            return self.call_async(sql, &request).await.and_then(rows);
        }
        let database = self.read_database_async().await?;
        let sql = sql.to_owned();
        if let Some(settings) = self.read_settings(&sql) {
            let handle = self.clone();
            let read =
                move || handle.query_with_settings(level, &database, &settings, &sql, &parameters);
            return self.readers.run_beside(read).await?;
        }
        self.readers
            .query_async(
                (self.session.id, None),
                level,
                database,
                sql,
                parameters,
                RESULT_BYTES_MAX,
            )
            .await
            .map(|batch| Rows::new(batch.columns, batch.rows))
    }

    pub(super) fn read_database(&self) -> Result<Arc<ReadDatabase>> {
        if let Some(known) = self.readers.find(self.name()) {
            return Ok(known);
        }
        self.ask_for_read_database()?
            .recv()
            .map_err(|_| Error::Stopped)?
    }

    pub(super) async fn read_database_async(&self) -> Result<Arc<ReadDatabase>> {
        if let Some(known) = self.readers.find(self.name()) {
            return Ok(known);
        }
        let database = self.ask_for_read_database()?;
        database.recv_async().await.map_err(|_| Error::Stopped)?
    }

    fn ask_for_read_database(&self) -> Result<flume::Receiver<Result<Arc<ReadDatabase>>>> {
        let (reply, database) = flume::bounded(1);
        let name = self.name().to_owned();
        let asked = self
            .session
            .commands
            .send(ShardCommand::Read { name, reply });
        asked.map_err(|_| Error::Stopped)?;
        Ok(database)
    }

    /// Waits for the write lock and starts a transaction. Dropping the transaction rolls it back.
    ///
    /// # Errors
    /// See [`Database::execute`].
    pub fn transaction(&self) -> Result<Transaction> {
        self.transaction_over(&[])
    }

    /// Starts a transaction that commits atomically in this database and in `others`. In SQL this
    /// database is `main`, and the others are attached under their names, as in `INSERT INTO
    /// other.t`.
    ///
    /// # Errors
    /// See [`Database::execute`]. Also fails if one of `others` does not exist.
    pub fn transaction_over(&self, others: &[&str]) -> Result<Transaction> {
        self.begin_with(self.session.settings.for_transaction(), others)
    }

    pub(super) fn begin_with(&self, settings: Settings, others: &[&str]) -> Result<Transaction> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let transaction = self.new_transaction(settings);
            match transaction.begin(others) {
                Ok(()) => return Ok(transaction),
                // It has done nothing yet.
                Err(Error::NotLeader { .. }) if Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Async version of [`Database::transaction`].
    ///
    /// # Errors
    /// See [`Database::transaction`].
    pub async fn transaction_async(&self) -> Result<Transaction> {
        self.transaction_over_async(&[]).await
    }

    /// Async version of [`Database::transaction_over`].
    ///
    /// # Errors
    /// See [`Database::transaction_over`].
    pub async fn transaction_over_async(&self, others: &[&str]) -> Result<Transaction> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let settings = self.session.settings.for_transaction();
        loop {
            let transaction = self.new_transaction(settings);
            match transaction.begin_async(others).await {
                Ok(()) => return Ok(transaction),
                // It has done nothing yet.
                Err(Error::NotLeader { .. }) if Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn new_transaction(&self, settings: Settings) -> Transaction {
        Transaction::new(CallerSession::new(
            self.session.commands.clone(),
            SessionId(self.sessions.fetch_add(1, Ordering::Relaxed)),
            SessionOptions::TRANSACTION,
            &self.session.database,
            Arc::clone(&self.readers),
            settings,
        ))
    }

    /// Writes a backup to `path` as a SQLite file, without blocking writers.
    ///
    /// The backup is a consistent snapshot that includes everything committed before the call. It
    /// is written to `PATH.partial` and then renamed, replacing any existing file.
    ///
    /// # Errors
    /// Fails if the file cannot be written, and with [`Error::NotLeader`] if no leader is found in
    /// time.
    pub fn backup(&self, path: impl AsRef<Path>) -> Result<BackupHead> {
        let path = path.as_ref();
        match self.back_up_here(path) {
            Err(Error::NotLeader { .. }) => {
                let leadership = self.readers.leadership();
                leadership.ask_leader(false, |leader| {
                    leader.backup(&self.session.database, false, path, |_, _| {})
                })
            }
            result => result,
        }
    }

    /// Async version of [`Database::backup`]. The backup continues if the future is dropped.
    ///
    /// # Errors
    /// See [`Database::backup`].
    pub async fn backup_async(&self, path: impl AsRef<Path>) -> Result<BackupHead> {
        let (database, path) = (self.clone(), path.as_ref().to_owned());
        on_thread(move || database.backup(path)).await?
    }

    fn back_up_here(&self, path: &Path) -> Result<BackupHead> {
        let failed = |error: std::io::Error| {
            Error::misuse(
                rusqlite::ffi::SQLITE_IOERR,
                format!("cannot write {}: {error}", path.display()),
            )
        };
        let (pieces, arriving) = flume::bounded(PIECES_IN_FLIGHT);
        let asked = self.session.commands.send(ShardCommand::Backup {
            database: self.session.database.clone(),
            pieces,
        });
        asked.map_err(|_| Error::Stopped)?;
        let next = || arriving.recv().map_err(|_| Error::Stopped)?;
        let BackupPiece::Head(head) = next()? else {
            return Err(Error::Stopped);
        };
        let mut file = WholeFile::create(path).map_err(failed)?;
        let mut left = head.bytes();
        while left > 0 {
            if let BackupPiece::Pages(bytes) = next()? {
                file.write(&bytes).map_err(failed)?;
                left = left.saturating_sub(bytes.len() as u64);
            }
        }
        file.finish().map_err(failed)?;
        Ok(head)
    }

    /// Runs the statements `sql` in the session, and records the settings that they change.
    fn call(&self, sql: &str, request: &Request) -> Result<Reply> {
        let reply = self.call_leader(request);
        if let Some(probe) = self.note_settings(sql, &reply)
            && let Ok(Reply::Rows(batch)) = self.call_leader(&query_request(&probe.sql, (), WHOLE))
        {
            self.session.settings.note_probed(&probe, &batch.rows);
        }
        reply
    }

    async fn call_async(&self, sql: &str, request: &Request) -> Result<Reply> {
        let reply = self.call_leader_async(request).await;
        if let Some(probe) = self.note_settings(sql, &reply) {
            let query = query_request(&probe.sql, (), WHOLE);
            if let Ok(Reply::Rows(batch)) = self.call_leader_async(&query).await {
                self.session.settings.note_probed(&probe, &batch.rows);
            }
        }
        reply
    }

    fn note_settings(&self, sql: &str, reply: &Result<Reply>) -> Option<Probe> {
        match reply {
            Ok(_) => self.session.settings.note_success(sql),
            // The next connection gets the settings from before the call.
            Err(Error::NotLeader { .. } | Error::OutcomeUnknown | Error::Stopped) => {}
            Err(Error::DatabaseGone { .. }) => {}
            Err(_) => return self.session.settings.note_failure(sql),
        }
        None
    }

    /// Calls where the leader is, and opens the database again if the session is another one than
    /// before. It is not created again should it have been dropped.
    fn call_leader(&self, request: &Request) -> Result<Reply> {
        let session = &self.session;
        loop {
            let answer = session.call_once(request.clone())?;
            match session.judge(answer)? {
                NextStep::Done(reply) => return Ok(reply),
                NextStep::Ask => {}
                NextStep::Open => session.open(false)?,
            }
        }
    }

    async fn call_leader_async(&self, request: &Request) -> Result<Reply> {
        let session = &self.session;
        loop {
            let answer = session.call_once_async(request.clone()).await?;
            match session.judge(answer)? {
                NextStep::Done(reply) => return Ok(reply),
                NextStep::Ask => {}
                NextStep::Open => session.open_async(false).await?,
            }
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Database")
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}
