//! A transaction that spans several calls.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringlite_node::client::forwarder::Forwarded;
use ringlite_replica::{
    Error, Result,
    request::{Executed, Reply, Request, RowLimit, Work},
};

use super::lent_session::{LentSession, Ran};
use super::parameters::Parameters;
use super::requests::{attach, execute_request, executed, query_request, rows};
use super::rows::Rows;
use super::session::{Answer, CallerSession, InterruptHandle};

const UNBOUNDED: RowLimit = RowLimit::Whole {
    bytes_max: usize::MAX,
};

/// A write transaction from [`Database::transaction`](super::Database::transaction). Dropping it
/// rolls it back.
///
/// ```no_run
/// use ringlite::params;
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// let transaction = database.transaction()?;
/// transaction.execute("INSERT INTO pets (name) VALUES (?)", params!["Rex"])?;
/// let pets = transaction.query("SELECT name FROM pets", ())?;
/// transaction.commit()?;
/// # Ok(())
/// # }
/// ```
///
/// It has its own session, so its writes are invisible to others until it commits. Once it has
/// ended for any reason, all further calls fail.
pub struct Transaction {
    /// Its connection, while its statements run on the threads that call. It goes back before the
    /// session ends.
    lent: Mutex<Option<LentSession>>,
    session: CallerSession,
}

impl Transaction {
    /// Makes a transaction that has still to begin, in a session that is not open yet.
    pub(super) fn new(session: CallerSession) -> Self {
        Self {
            session,
            lent: Mutex::default(),
        }
    }

    pub(super) fn begin(&self, others: &[&str]) -> Result<()> {
        self.session.open(false)?;
        for other in others {
            self.execute(&attach(other), ())?;
        }
        self.execute("BEGIN IMMEDIATE", ())?;
        if others.is_empty() {
            // Leadership is confirmed, and what it sees is committed: nothing that it tells from
            // now on waits for anything.
            *self.lent() = self.session.lend()?;
        }
        Ok(())
    }

    fn lent(&self) -> MutexGuard<'_, Option<LentSession>> {
        self.lent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins one that takes no turn to write.
    pub(super) fn begin_to_read(&self) -> Result<()> {
        self.session.open(false)?;
        self.execute("PRAGMA query_only = ON; BEGIN", ()).map(drop)
    }

    pub(super) async fn begin_async(&self, others: &[&str]) -> Result<()> {
        self.session.open_async(false).await?;
        for other in others {
            self.execute_async(&attach(other), ()).await?;
        }
        self.execute_async("BEGIN IMMEDIATE", ()).await.map(drop)
    }

    fn call(&self, request: Request) -> Result<Reply> {
        if let Request::Sql(work) = &request
            && let Some(reply) = self.call_here(work)
        {
            return reply;
        }
        let answer = self.session.call_once(request)?;
        self.answered(answer)
    }

    /// Runs something on this thread, if the connection is here.
    fn call_here(&self, work: &Work) -> Option<Result<Reply>> {
        let mut place = self.lent();
        let ran = place.as_ref()?.run(work.clone());
        if !matches!(ran, Ran::Open(_)) {
            *place = None;
        }
        let (Ran::Open(reply) | Ran::Ended(reply)) = ran;
        Some(reply)
    }

    async fn call_async(&self, request: Request) -> Result<Reply> {
        // What would block this thread goes on at the core.
        let lent = self.lent().take();
        if let Some(LentSession { lent, .. }) = lent {
            lent.return_open();
        }
        let answer = self.session.call_once_async(request).await?;
        self.answered(answer)
    }

    fn answered(&self, answer: Answer) -> Result<Reply> {
        match answer {
            // The session has ended with this node's leadership, which came back.
            Answer::Here(Err(Error::NoDatabaseOpened)) => Err(self.session.not_leader()),
            Answer::Here(reply) | Answer::Leader(Forwarded::Answered(reply)) => reply,
            Answer::Leader(Forwarded::Home) => {
                unreachable!("a transaction stays where it has begun")
            }
        }
    }

    /// Returns a handle that interrupts the transaction's statements. As in SQLite, interrupting a
    /// write rolls back the whole transaction.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.session.interrupt_handle()
    }

    /// Runs statements that return no rows. A parameter without a value is NULL, and surplus values
    /// are ignored.
    ///
    /// # Errors
    /// See [`Database::execute`](super::Database::execute). Some errors roll the transaction back,
    /// such as a full disk or an interrupted write. All later calls then fail with
    /// `SQLITE_ABORT_ROLLBACK`.
    pub fn execute(&self, sql: &str, parameters: impl Parameters) -> Result<Executed> {
        self.call(execute_request(sql, parameters))
            .and_then(executed)
    }

    /// Async version of [`Transaction::execute`]. If the future is dropped, the statement may or
    /// may not be part of the transaction.
    ///
    /// # Errors
    /// See [`Transaction::execute`].
    pub async fn execute_async(&self, sql: &str, parameters: impl Parameters) -> Result<Executed> {
        let request = execute_request(sql, parameters);
        self.call_async(request).await.and_then(executed)
    }

    /// Runs one statement and returns all its rows. A parameter without a value is NULL.
    ///
    /// # Errors
    /// See [`Database::execute`](super::Database::execute).
    pub fn query(&self, sql: &str, parameters: impl Parameters) -> Result<Rows> {
        self.call(query_request(sql, parameters, UNBOUNDED))
            .and_then(rows)
    }

    /// Async version of [`Transaction::query`].
    ///
    /// # Errors
    /// See [`Transaction::query`].
    pub async fn query_async(&self, sql: &str, parameters: impl Parameters) -> Result<Rows> {
        let request = query_request(sql, parameters, UNBOUNDED);
        self.call_async(request).await.and_then(rows)
    }

    /// Commits the transaction. On return, it is durable on a quorum.
    ///
    /// # Errors
    /// See [`Database::execute`](super::Database::execute). After [`Error::OutcomeUnknown`], it may
    /// or may not have been committed.
    pub fn commit(self) -> Result<()> {
        self.execute("COMMIT", ()).map(|_| ())
    }

    /// Async version of [`Transaction::commit`].
    ///
    /// # Errors
    /// See [`Transaction::commit`].
    pub async fn commit_async(self) -> Result<()> {
        self.execute_async("COMMIT", ()).await.map(|_| ())
    }

    /// Rolls the transaction back. Unlike dropping it, this waits for the rollback. It also
    /// succeeds if the transaction was already rolled back.
    ///
    /// # Errors
    /// See [`Database::execute`](super::Database::execute).
    pub fn rollback(self) -> Result<()> {
        rolled_back(self.execute("ROLLBACK", ()))
    }

    /// Async version of [`Transaction::rollback`].
    ///
    /// # Errors
    /// See [`Transaction::rollback`].
    pub async fn rollback_async(self) -> Result<()> {
        rolled_back(self.execute_async("ROLLBACK", ()).await)
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Transaction")
            .field("database", &self.session.database)
            .finish_non_exhaustive()
    }
}

fn rolled_back(answer: Result<Executed>) -> Result<()> {
    match answer {
        Err(error) if error.code() == rusqlite::ffi::SQLITE_ABORT_ROLLBACK => Ok(()),
        answer => answer.map(|_| ()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The caller's thread can lose its core right after it has returned the connection.
    #[test]
    fn a_commit_succeeds_if_the_shard_responds_before_the_caller_looks() {
        let directory = tempfile::tempdir().unwrap();
        let node = crate::Node::builder(directory.path()).start().unwrap();
        let transaction = node.database("app").unwrap().transaction().unwrap();
        transaction.execute("CREATE TABLE t (a)", ()).unwrap();
        let (respond, response) = flume::bounded(1);
        let executed = Reply::Executed(Executed::default());
        respond.send(Ok(executed)).unwrap();
        drop(respond);
        transaction.lent().as_mut().unwrap().answer = response;
        assert_eq!(transaction.commit(), Ok(()));
    }
}
