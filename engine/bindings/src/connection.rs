//! A session in one database, with the semantics of a SQLite connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringlite::replica::request::Executed;
use ringlite::rusqlite::ffi;
use ringlite::{Database, InterruptHandle, ReadLevel, Rows, StatementKind, StatementText, Value};

use crate::{Error, ErrorKind, Node, Result, Waiting};

/// A session that runs one statement at a time, in a transaction if it has begun one.
///
/// A leader change can abort a transaction at any time. A caller that ignores the error must not
/// commit only the remaining statements. So all later statements fail too, until a rollback or a
/// commit, which also fails.
#[derive(Debug)]
pub struct Connection {
    /// Keeps the node running.
    _node: Node,
    database: Database,
    interrupter: Interrupter,
    is_transaction_lost: bool,
    read_level: ReadLevel,
}

/// Interrupts a connection's statements from any thread.
#[derive(Clone, Debug, Default)]
pub struct Interrupter {
    statement: Arc<Mutex<Option<InterruptHandle>>>,
    /// Interrupts a script between two statements.
    is_set: Arc<AtomicBool>,
}

impl Interrupter {
    /// Interrupts the running statement or script, if any.
    pub fn interrupt(&self) {
        self.is_set.store(true, Ordering::Relaxed);
        if let Some(statement) = &*self.statement() {
            statement.interrupt();
        }
    }

    fn statement(&self) -> MutexGuard<'_, Option<InterruptHandle>> {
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
        let database = node.database(name)?;
        let interrupter = Interrupter::default();
        *interrupter.statement() = Some(database.interrupt_handle());
        Ok(Self {
            _node: node.clone(),
            database,
            interrupter,
            is_transaction_lost: false,
            read_level: ReadLevel::Linearizable,
        })
    }

    /// Returns the handle of the connection's session.
    pub fn database(&self) -> Database {
        self.database.clone()
    }

    /// Ends the session and its transaction, and continues in a new one with the same PRAGMAs.
    fn replace_session(&mut self) {
        self.database = self.database.new_session();
        *self.interrupter.statement() = Some(self.database.interrupt_handle());
    }

    /// Returns a handle that interrupts the connection's statements.
    pub fn interrupter(&self) -> Interrupter {
        self.interrupter.clone()
    }

    /// Sets the consistency level for `SELECT` statements outside a transaction.
    pub fn set_read_level(&mut self, level: ReadLevel) {
        self.read_level = level;
    }

    /// Whether a transaction still needs a commit or rollback.
    pub fn in_transaction(&self) -> bool {
        self.is_transaction_lost || self.database.in_transaction()
    }

    /// Runs a statement that returns no rows.
    ///
    /// # Errors
    /// Those of [`Database::execute`]. Also fails unless there is one value per parameter.
    pub fn execute(
        &mut self,
        text: &StatementText,
        values: Vec<Value>,
        waiting: &mut Waiting<'_>,
    ) -> Result<Executed> {
        check_count(text, &values)?;
        self.run(text, |database| match waiting.skips_polling() {
            true => Some(database.execute(text.sql(), values)),
            false => waiting.until(database.execute_async(text.sql(), values), || {
                database.interrupt_handle().interrupt();
            }),
        })
        .map(Option::unwrap_or_default)
    }

    /// Runs any statement, and returns all its rows. `None` means no columns and no rows.
    ///
    /// # Errors
    /// Those of [`Database::query_with`]. Also fails unless there is one value per parameter.
    pub fn query(
        &mut self,
        text: &StatementText,
        values: Vec<Value>,
        waiting: &mut Waiting<'_>,
    ) -> Result<Option<Rows>> {
        check_count(text, &values)?;
        let level = match text.kind() == StatementKind::Select && !self.in_transaction() {
            true => self.read_level,
            false => ReadLevel::Linearizable,
        };
        self.run(text, |database| match waiting.skips_polling() {
            true => Some(database.query_with(level, text.sql(), values)),
            false => waiting.until(database.query_with_async(level, text.sql(), values), || {
                database.interrupt_handle().interrupt();
            }),
        })
    }

    /// Runs statements without parameters until one fails, and discards their rows. If the script
    /// fails, a transaction that it started is rolled back.
    ///
    /// # Errors
    /// The error of the failed statement. A retryable error becomes "outcome unknown" if an earlier
    /// statement may have been committed.
    pub fn execute_script(&mut self, sql: &str, waiting: &mut Waiting<'_>) -> Result<()> {
        self.interrupter.is_set.store(false, Ordering::Relaxed);
        let mut is_callers_transaction = self.in_transaction();
        let mut may_have_committed = false;
        let ran = StatementText::all(sql).try_for_each(|text| {
            if waiting.is_stopped() || self.interrupter.is_set.load(Ordering::Relaxed) {
                return Err(interrupted());
            }
            let text = text?;
            self.query(&text, Vec::new(), waiting)?;
            is_callers_transaction &= self.in_transaction();
            may_have_committed |= !self.in_transaction() && text.kind() != StatementKind::Select;
            Ok(())
        });
        if ran.is_err() && !is_callers_transaction {
            self.rollback(waiting);
        }
        ran.map_err(|error| match error.kind {
            ErrorKind::Retry if may_have_committed => Error {
                message: format!(
                    "part of the script was committed, so check the data before you run it again; \
                     the next statement failed: {}",
                    error.message
                ),
                ..ringlite::Error::OutcomeUnknown.into()
            },
            _ => error,
        })
    }

    /// Begins a transaction, and waits for the write lock.
    ///
    /// # Errors
    /// Those of [`Database::execute`]. Also fails if a transaction is already open.
    pub fn begin(&mut self, waiting: &mut Waiting<'_>) -> Result<()> {
        if self.in_transaction() {
            return Err(Error::misuse(
                "a transaction is already open: commit it or roll it back first",
            ));
        }
        self.control("BEGIN IMMEDIATE", waiting)
    }

    /// Commits the transaction. It stays open only after a constraint violation.
    ///
    /// # Errors
    /// Those of [`Database::execute`]. Also fails if no transaction is open.
    pub fn commit(&mut self, waiting: &mut Waiting<'_>) -> Result<()> {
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
    pub fn rollback(&mut self, waiting: &mut Waiting<'_>) {
        if self.in_transaction()
            && self.control("ROLLBACK", waiting).is_err()
            && self.database.in_transaction()
        {
            self.replace_session();
        }
    }

    fn control(&mut self, sql: &str, waiting: &mut Waiting<'_>) -> Result<()> {
        let executed = self.execute(&StatementText::new(sql)?, Vec::new(), waiting);
        executed.map(drop)
    }

    /// Runs a statement with `send`, and tracks the transaction state. Returns `None` for the
    /// rollback of an aborted transaction, which needs no request.
    fn run<T>(
        &mut self,
        text: &StatementText,
        send: impl FnOnce(&Database) -> Option<ringlite::Result<T>>,
    ) -> Result<Option<T>> {
        let ends = matches!(text.kind(), StatementKind::Commit | StatementKind::Rollback);
        if self.is_transaction_lost {
            self.is_transaction_lost = !ends;
            return match text.kind() {
                StatementKind::Rollback => Ok(None),
                _ => Err(transaction_lost()),
            };
        }
        let was_open = self.in_transaction();
        let result = send(&self.database);
        if result.is_none() {
            // The session's state is unknown. Closing it ends any open statement and transaction.
            self.replace_session();
        }
        let has_failed = !matches!(result, Some(Ok(_)));
        self.is_transaction_lost = has_failed && was_open && !ends && !self.in_transaction();
        Ok(Some(result.ok_or(ringlite::Error::OutcomeUnknown)??))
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
        message: "the script was interrupted".into(),
    }
}

fn transaction_lost() -> Error {
    Error {
        kind: ErrorKind::Retry,
        code: ffi::SQLITE_ABORT_ROLLBACK,
        message:
            "an earlier error aborted this transaction, and none of it was committed: roll it \
             back, and run it again"
                .into(),
    }
}
