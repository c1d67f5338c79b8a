//! A session with sqlx's nested transactions. Level 1 is the transaction, and the others are
//! savepoints.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, PoisonError, RwLock};

use ringlite_session::machine::{ClientMachine, transaction_aborted};
use ringlite_types::{Reply, Work};
use rusqlite::ffi;
use sqlx_core::Error;
use sqlx_core::sql_str::SqlStr;

use crate::backend::Backend;
use crate::error::{RingliteError, database_error, is_retryable};

/// Its connection runs one operation at a time. The fields are synchronised only to be shared with
/// the future of an operation that outlives its caller.
pub(crate) struct Session {
    backend: RwLock<Arc<Backend>>,
    /// The levels that have begun on the leader, and have not been ended.
    levels: AtomicUsize,
    /// Whether a rollback has failed, so that the pool must not reuse the connection.
    is_broken: AtomicBool,
}

impl Session {
    pub(crate) fn new(backend: Backend) -> Self {
        Self {
            backend: RwLock::new(Arc::new(backend)),
            levels: AtomicUsize::new(0),
            is_broken: AtomicBool::new(false),
        }
    }

    pub(crate) fn backend(&self) -> Arc<Backend> {
        Arc::clone(&self.backend.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_broken(&self) {
        self.is_broken.store(true, Relaxed);
    }

    pub(crate) fn in_transaction(&self) -> bool {
        let session = &self.backend().session;
        session.in_transaction() && !session.calls().is_aborted()
    }

    /// Whether statements fail, because their transaction is lost.
    pub(crate) fn is_aborted(&self) -> bool {
        self.backend().session.calls().is_aborted()
    }

    /// Lets statements autocommit again, once the caller knows that its transaction is over.
    pub(crate) fn forget_loss(&self) {
        (self.backend().session.calls()).with(ClientMachine::forget_loss);
    }

    /// Whether the connection can run statements.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.is_broken.load(Relaxed) {
            return Err(database_error(ringlite_types::Error::Sqlite {
                code: ffi::SQLITE_ABORT_ROLLBACK,
                message: "a rollback has failed on this connection: use another one".to_owned(),
            }));
        }
        if self.is_aborted() {
            Err(database_error(transaction_aborted()))
        } else {
            Ok(())
        }
    }

    pub(crate) async fn run(&self, work: Work) -> Result<Reply, Error> {
        self.check()?;
        (self.backend().session.call(work).await).map_err(database_error)
    }

    pub(crate) async fn execute(&self, sql: &str) -> Result<(), Error> {
        self.run(Work::execute(sql, Vec::new())).await.map(drop)
    }

    /// Ends a query with unread rows, so that it releases its snapshot. It needs no reply.
    pub(crate) fn end_query(&self) {
        self.backend().session.end_query();
    }

    pub(crate) async fn begin(&self, level: usize, statement: Option<SqlStr>) -> Result<(), Error> {
        match (level, statement) {
            (1, statement) => {
                let sql = statement.as_ref().map_or("BEGIN", SqlStr::as_str);
                match self.execute(sql).await {
                    // It returns rows, or is empty.
                    Err(error) if is_misuse(&error) && !self.in_transaction() => {}
                    result => result?,
                }
            }
            (_, None) => {
                self.execute(&format!("SAVEPOINT {}", savepoint(level)))
                    .await?;
            }
            (_, Some(_)) => return Err(Error::InvalidSavePointStatement),
        }
        if !self.in_transaction() {
            return Err(Error::BeginFailed);
        }
        self.levels.store(level, Relaxed);
        Ok(())
    }

    pub(crate) async fn commit(&self, level: usize) -> Result<(), Error> {
        match level {
            1 => self.execute("COMMIT").await?,
            _ => {
                self.execute(&format!("RELEASE {}", savepoint(level)))
                    .await?;
            }
        }
        self.levels.store(level - 1, Relaxed);
        Ok(())
    }

    /// It succeeds if the level has never begun, or has already ended in any way.
    pub(crate) async fn roll_back(&self, level: usize) -> Result<(), Error> {
        if self.levels.fetch_min(level - 1, Relaxed) < level {
            return Ok(());
        }
        let sql = match level {
            1 => "ROLLBACK".to_owned(),
            _ => format!("ROLLBACK TO {0}; RELEASE {0}", savepoint(level)),
        };
        if self.in_transaction()
            && let Err(error) = self.execute(&sql).await
            && self.in_transaction()
        {
            self.set_broken();
            return Err(error);
        }
        if level == 1 {
            self.forget_loss();
        }
        Ok(())
    }
}

#[cfg(feature = "migrate")]
impl Session {
    pub(crate) async fn rows(&self, sql: &str) -> Result<Vec<Vec<rusqlite::types::Value>>, Error> {
        Ok(self
            .run(Work::query(sql, Vec::new()))
            .await?
            .into_rows()
            .rows)
    }

    /// Rolls back a transaction that a statement has begun, if there is one.
    pub(crate) async fn abort(&self) {
        self.levels.store(1, Relaxed);
        drop(self.roll_back(1).await);
    }

    /// The PRAGMAs that outlast a transaction.
    pub(crate) fn settings(&self) -> ringlite_types::pragmas::Settings {
        let mut settings = self.backend().session.calls().settings();
        settings.forget_transient();
        settings
    }

    /// Another session with the same PRAGMAs.
    pub(crate) fn fork(&self) -> Self {
        Self::new(self.backend().fork(self.settings(), |_| {}))
    }

    /// Continues in a new session with these PRAGMAs.
    pub(crate) fn replace(&self, settings: ringlite_types::pragmas::Settings) {
        let next = Arc::new(self.backend().fork(settings, |_| {}));
        *self.backend.write().unwrap_or_else(PoisonError::into_inner) = next;
    }
}

fn is_misuse(error: &Error) -> bool {
    let inner = RingliteError::of(error).map(RingliteError::inner);
    matches!(inner, Some(ringlite_types::Error::Misuse { .. })) && !is_retryable(error)
}

fn savepoint(level: usize) -> String {
    format!("_sqlx_savepoint_{}", level - 1)
}
