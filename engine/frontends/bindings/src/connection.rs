//! A session in one database, with the semantics of a SQLite connection.

mod batch;
mod series;
mod streaming;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringlite_client::{Position, ReadLevel, Rows};
use ringlite_router::BorrowedTransaction;
use ringlite_session::BlockingSession;
use ringlite_syntax::statement_kind::{StatementKind, StatementText};
use ringlite_syntax::statement_text::{first_keyword, may_leave_transaction_open};
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::{Executed, SessionOptions, Value, Work};
use rusqlite::ffi;

pub use self::batch::{BatchError, BatchStatement};
use self::streaming::Stream;
use crate::backend::{Backend, Interrupt, Waited};
use crate::{Error, ErrorKind, Losses, Node, Result, Waiting};

/// A session that runs one statement at a time, in a transaction if it has begun one.
///
/// A leader change can abort a transaction at any time. A caller that ignores the error must not
/// commit only the remaining statements. So all later statements fail too, until a rollback or a
/// commit, which also fails.
#[derive(Debug)]
pub struct Connection {
    /// The connection of a series of runs, which the calling thread has borrowed.
    borrowed: Option<BorrowedTransaction>,
    /// How many runs of a series have followed each other, with no other statement between them.
    series_runs: u32,
    backend: Backend,
    stream: Option<Stream>,
    interrupter: Interrupter,
    losses: Losses,
    /// Whether the transaction ends within the current call, so that no other thread is in it.
    is_private: bool,
    rollback_count: u64,
    read_level: ReadLevel,
}

/// Interrupts a connection's statements from any thread.
#[derive(Clone, Default)]
pub struct Interrupter {
    statement: Arc<Mutex<Option<Interrupt>>>,
    /// Interrupts a script or a series between two statements, and a stream between two batches.
    is_set: Arc<AtomicBool>,
}

impl fmt::Debug for Interrupter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Interrupter").finish_non_exhaustive()
    }
}

impl Interrupter {
    /// Interrupts the running statement or script, if any.
    pub fn interrupt(&self) {
        self.is_set.store(true, Ordering::Relaxed);
        if let Some(statement) = &*self.statement() {
            statement();
        }
    }

    /// Forgets earlier interrupts, at the start of a script, a series or a stream.
    pub fn reset(&self) {
        self.is_set.store(false, Ordering::Relaxed);
    }

    /// # Errors
    /// An interrupt has arrived since [`Interrupter::reset`].
    pub fn check(&self) -> Result<()> {
        if self.is_set.load(Ordering::Relaxed) {
            Err(interrupted())
        } else {
            Ok(())
        }
    }

    fn statement(&self) -> MutexGuard<'_, Option<Interrupt>> {
        let statement = self.statement.lock();
        statement.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Opens a database, and creates it if it does not exist.
    ///
    /// # Errors
    /// Fails if the name is invalid, or a leader is needed and not found within 10 s.
    pub fn open(node: &Node, name: &str) -> Result<Self> {
        Ok(Self::new(Backend::Embedded(
            node.database(name)?,
            node.clone(),
        )))
    }

    /// Opens a database of a cluster in other processes, and creates it if it does not exist.
    ///
    /// # Errors
    /// Fails if an option is invalid, the login is rejected, or no leader is found within 10 s.
    pub fn open_remote(
        addresses: Vec<String>,
        name: String,
        options: Vec<(String, String)>,
    ) -> Result<Self> {
        let target =
            ringlite_session::Target::new(addresses, name, options).map_err(Error::misuse)?;
        let session = BlockingSession::connect(target, ringlite_sql::is_cancelled)?;
        Ok(Self::new(Backend::Network(session)))
    }

    fn new(backend: Backend) -> Self {
        backend.calls().fail_until_end(false);
        let interrupter = Interrupter::default();
        *interrupter.statement() = Some(backend.interrupt());
        Self {
            borrowed: None,
            series_runs: 0,
            backend,
            stream: None,
            interrupter,
            losses: Losses::default(),
            is_private: false,
            rollback_count: 0,
            read_level: ReadLevel::Linearizable,
        }
    }

    /// Returns a job that writes a backup to `path`, and does not need the connection.
    pub fn backup(&self, path: PathBuf) -> impl FnOnce() -> Result<()> + Send + use<> {
        let backup = self.backend.backup(path);
        || Ok(backup()?)
    }

    /// Sets how long statements wait for the write lock, up to about 11 minutes. This starts a new
    /// session, so it belongs before the first statement.
    pub fn set_busy_timeout(&mut self, timeout: Duration) {
        self.replace_session(|options| options.set_busy_timeout_ms(timeout.as_millis()));
    }

    /// Lets a transaction that begins with a plain `BEGIN` write after concurrent commits, if its
    /// reads are still valid. This starts a new session too.
    pub fn validate_reads(&mut self) {
        self.replace_session(|options| options.repeats_reads = true);
    }

    /// Ends the session and its transaction, and continues in a new one with the same PRAGMAs.
    fn replace_session(&mut self, adjust: impl FnOnce(&mut SessionOptions)) {
        (self.backend, self.is_private) = (self.backend.fork(adjust), false);
        self.backend.calls().fail_until_end(false);
        *self.interrupter.statement() = Some(self.backend.interrupt());
    }

    /// Returns a handle that interrupts the connection's statements.
    pub fn interrupter(&self) -> Interrupter {
        self.interrupter.clone()
    }

    /// Returns the counter with which waiting threads detect the loss of their transaction.
    pub fn losses(&self) -> Losses {
        self.losses.clone()
    }

    /// Sets the consistency level for `SELECT` statements outside a transaction.
    pub fn set_read_level(&mut self, level: ReadLevel) {
        self.read_level = level;
    }

    /// A position that includes everything that the connection has committed.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Database::position`].
    pub fn position(&mut self) -> Result<Position> {
        Ok(self.backend.position()?)
    }

    /// A read after a position also sees what the connection has written since.
    fn level_with_own_writes(&mut self) -> ReadLevel {
        // Over the network, every read is linearizable.
        let (ReadLevel::After(given), Backend::Embedded(..)) = (self.read_level, &self.backend)
        else {
            return self.read_level;
        };
        let log = |position: Position| (position.cluster(), position.shard());
        match self.backend.position() {
            Ok(own) if log(own) == log(given) && own.index() > given.index() => {
                ReadLevel::After(own)
            }
            _ => self.read_level,
        }
    }

    /// Whether a transaction still needs a commit or rollback.
    pub fn in_transaction(&self) -> bool {
        self.backend.in_transaction() && self.stream != Some(Stream::InOwnTransaction)
    }

    /// Whether the transaction has been lost, so that statements fail until its end.
    pub fn is_aborted(&self) -> bool {
        self.backend.calls().is_aborted()
    }

    /// Declares that the caller ends its next transaction before it lets another thread in.
    pub fn make_transaction_private(&mut self) {
        self.is_private = true;
    }

    /// How often it has rolled back, also to a savepoint or after an error.
    pub fn rollback_count(&self) -> u64 {
        self.rollback_count
    }

    /// Whether it may have temporary objects or attached databases, or has lost some.
    pub fn has_private_state(&self) -> bool {
        self.backend.calls().has_private_state()
    }

    /// Runs a statement that returns no rows.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Database::execute`]. Also fails for a wrong number of values.
    pub fn execute(
        &mut self,
        text: &StatementText,
        values: Vec<Value>,
        waiting: &mut Waiting,
    ) -> Result<Executed> {
        check_count(text, &values)?;
        let work = Work::execute(text.sql(), values);
        let reply = self.run(text, waiting, |backend, waiting| backend.run(work, waiting))?;
        Ok(reply.into_executed())
    }

    /// Runs any statement, and returns all its rows.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Database::query_with`]. Also fails for a wrong number of
    /// values.
    pub fn query(
        &mut self,
        text: &StatementText,
        values: Vec<Value>,
        waiting: &mut Waiting,
    ) -> Result<Rows> {
        check_count(text, &values)?;
        let level = if text.kind() == StatementKind::Select && !self.in_transaction() {
            self.level_with_own_writes()
        } else {
            ReadLevel::Linearizable
        };
        let rows = self.run(text, waiting, |backend, waiting| {
            backend.query(level, text.sql(), values, waiting)
        });
        rows.map(Rows::from)
    }

    /// Runs statements without parameters until one fails, and discards their rows. If the script
    /// fails, a transaction that it started is rolled back.
    ///
    /// # Errors
    /// The error of the failed statement. A retryable error becomes "outcome unknown" if an earlier
    /// statement may have been committed.
    pub fn execute_script(&mut self, sql: &str, waiting: &mut Waiting) -> Result<()> {
        self.interrupter.reset();
        let mut is_callers_transaction = self.in_transaction();
        let mut may_have_committed = false;
        let is_left_open = may_leave_transaction_open(sql);
        let ran = StatementText::all(sql).try_for_each(|text| {
            if waiting.is_stopped() {
                return Err(interrupted());
            }
            self.interrupter.check()?;
            let text = text?;
            self.is_private = !is_callers_transaction && !is_left_open;
            self.query(&text, Vec::new(), waiting)?;
            is_callers_transaction &= self.in_transaction();
            may_have_committed |= !self.in_transaction() && text.kind() != StatementKind::Select;
            Ok(())
        });
        if ran.is_err() && !is_callers_transaction {
            self.rollback(waiting);
            if is_left_open {
                self.losses.add_one();
            }
        }
        self.is_private = false;
        ran.map_err(|error| match error.kind {
            ErrorKind::Retry if may_have_committed => Error {
                message: format!(
                    "part of the script was committed, so check the data before you run it again; \
                     the next statement failed: {}",
                    error.message
                ),
                ..ringlite_types::Error::OutcomeUnknown.into()
            },
            _ => error,
        })
    }

    /// Begins a transaction, and waits for the write lock.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Database::execute`]. Also fails if a transaction is already
    /// open.
    pub fn begin(&mut self, waiting: &mut Waiting) -> Result<()> {
        if self.in_transaction() {
            return Err(Error::misuse(
                "a transaction is already open: commit it or roll it back first",
            ));
        }
        self.control("BEGIN IMMEDIATE", waiting)
    }

    /// Begins a transaction for a write. No other thread relies on it if that fails.
    ///
    /// # Errors
    /// Those of [`Connection::begin`].
    pub fn begin_implicitly(&mut self, waiting: &mut Waiting) -> Result<()> {
        self.privately(|this| this.begin(waiting))
    }

    fn privately(&mut self, begin: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.is_private = true;
        let begun = begin(self);
        self.is_private = false;
        begun
    }

    /// Commits the transaction. It stays open only after a constraint violation.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Database::execute`]. Also fails if no transaction is open.
    pub fn commit(&mut self, waiting: &mut Waiting) -> Result<()> {
        if !self.in_transaction() {
            return Err(Error::misuse("no transaction is open: begin one first"));
        }
        let committed = self.control("COMMIT", waiting);
        if matches!(&committed, Err(error) if error.kind != ErrorKind::Constraint) {
            self.rollback(waiting);
        }
        committed
    }

    /// Rolls back the transaction, if any. If that fails, the session is replaced, which ends it.
    pub fn rollback(&mut self, waiting: &mut Waiting) {
        // An error means that nothing is left to roll back.
        drop(self.end_series());
        if self.in_transaction()
            && self.control("ROLLBACK", waiting).is_err()
            && self.backend.in_transaction()
        {
            self.replace_session(|_| {});
        }
        self.is_private = false;
    }

    /// After a loss of private state: rolls back, and continues in a new session that has only the
    /// PRAGMAs of this one. Of the threads that have seen one loss, only the first does that.
    pub fn reset_session(&mut self, waiting: &mut Waiting) {
        if !self.backend.has_lost_state() {
            return;
        }
        self.end_stream(waiting);
        self.rollback(waiting);
        self.backend.reset();
    }

    fn control(&mut self, sql: &str, waiting: &mut Waiting) -> Result<()> {
        let executed = self.execute(&StatementText::new(sql)?, Vec::new(), waiting);
        executed.map(drop)
    }

    /// Runs a statement with `send`.
    fn run<T>(
        &mut self,
        text: &StatementText,
        waiting: &mut Waiting,
        send: impl FnOnce(&mut Backend, &mut Waiting) -> Waited<T>,
    ) -> Result<T> {
        self.end_stream(waiting);
        let ends = matches!(text.kind(), StatementKind::Commit | StatementKind::Rollback);
        let (was_open, was_aborted) = (ends && self.in_transaction(), self.is_aborted());
        let result = self.send(ends, |backend| send(backend, waiting));
        let starts_with = |keywords| {
            text.kind() == StatementKind::Other && is_one_of(first_keyword(text.sql()), keywords)
        };
        if !self.in_transaction() {
            let is_shared = !std::mem::take(&mut self.is_private);
            let has_failed = result.is_err() && (was_open || starts_with(&["BEGIN", "SAVEPOINT"]));
            if is_shared && (was_aborted || has_failed) {
                self.losses.add_one();
            }
        }
        let has_rolled_back = match result {
            Ok(_) => text.kind() == StatementKind::Rollback || starts_with(&["ROLLBACK"]),
            Err(_) => was_open && !self.in_transaction(),
        };
        self.rollback_count += u64::from(has_rolled_back);
        result
    }

    /// Makes a request. `ends`: it is a commit or rollback.
    fn send<T>(
        &mut self,
        ends: bool,
        request: impl FnOnce(&mut Backend) -> Waited<T>,
    ) -> Result<T> {
        self.end_series()?;
        match request(&mut self.backend) {
            Waited::Returned(result) => Ok(result?),
            Waited::GaveUp => {
                // Closing the session ends any open statement and transaction.
                let is_lost = self.in_transaction() && !ends;
                self.replace_session(|_| {});
                self.backend.calls().fail_until_end(is_lost);
                Err(ringlite_types::Error::OutcomeUnknown.into())
            }
        }
    }
}

fn check_count(text: &StatementText, values: &[Value]) -> Result<()> {
    match (text.parameters().len(), values.len()) {
        (takes, given) if takes == given => Ok(()),
        (takes, given) => Err(Error::misuse(format!(
            "the statement takes {takes} parameters, and {given} were given"
        ))),
    }
}

fn interrupted() -> Error {
    Error {
        kind: ErrorKind::Interrupted,
        code: ffi::SQLITE_INTERRUPT,
        message: "the call was interrupted".into(),
    }
}
