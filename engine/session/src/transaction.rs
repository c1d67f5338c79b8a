//! A transaction that spans several calls, in a session of its own.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ringlite_replica::request::{Outcome, Reply, SessionOptions, Work};
use ringlite_replica::{Error, Result};
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_sql::settings::Settings;

use crate::failure::{Attempted, Failure};
use crate::local_session::PendingReply;
use crate::lock;
use crate::route::{LEADER_TIMEOUT, Route, WriteId};
use crate::scope::Scope;
use crate::session::Session;
use crate::workers::Mode;

const BEGIN_WRITE: &str = "BEGIN IMMEDIATE";
const BEGIN_READ: &str = "PRAGMA query_only = ON; BEGIN";

/// Dropping it rolls it back. It stays on the node where it began.
pub struct Transaction {
    /// The SQLite connection, while statements run on the caller's thread. It is returned before
    /// the session closes.
    borrowed: Mutex<Option<(BorrowedConnection, PendingReply)>>,
    session: Session,
    /// Whether a leader change has rolled it back.
    is_lost: AtomicBool,
}

impl fmt::Debug for Transaction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Transaction")
            .field("database", &self.session.database())
            .finish_non_exhaustive()
    }
}

fn execute(sql: &str) -> Work {
    Work::execute(sql, Vec::new())
}

impl Session {
    /// Waits for the write lock and starts a transaction, with `others` attached.
    ///
    /// # Errors
    /// Those of [`Session::run`].
    pub async fn begin(&self, others: &[&str], mode: Mode) -> Result<Transaction> {
        let settings = self.scope.settings.for_transaction();
        self.begin_write(settings, others, mode).await
    }

    pub(crate) async fn begin_write(
        &self,
        settings: Settings,
        others: &[&str],
        mode: Mode,
    ) -> Result<Transaction> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            let attempted = self.try_begin(BEGIN_WRITE, settings, others, mode).await;
            if let Some(begun) = route.settle(attempted) {
                return begun;
            }
            self.shard().pause(route.pause(Some(self.shard()))?).await;
        }
    }

    /// One attempt to start the transaction of an asynchronous closure.
    pub(crate) async fn try_begin_write(&self, settings: Settings) -> Attempted<Transaction> {
        (self.try_begin(BEGIN_WRITE, settings, &[], Mode::Async)).await
    }

    /// One attempt to start a read-only transaction on the leader.
    pub(crate) async fn try_begin_read(&self, mode: Mode) -> Attempted<Transaction> {
        let settings = self.scope.settings.get().for_reads();
        self.try_begin(BEGIN_READ, settings, &[], mode).await
    }

    async fn try_begin(
        &self,
        sql: &str,
        settings: Settings,
        others: &[&str],
        mode: Mode,
    ) -> Attempted<Transaction> {
        let transaction = Transaction {
            borrowed: Mutex::default(),
            session: self.derive(SessionOptions::TRANSACTION, settings, others),
            is_lost: AtomicBool::new(false),
        };
        let step = transaction.session.current_step();
        let step = step.ok_or(Failure::NotExecuted)?;
        transaction.session.open_at(step, false, mode).await?;
        match transaction.start(sql, mode).await {
            Ok(()) => Ok(transaction),
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened) => Err(Failure::NotExecuted),
            Err(error) => Err(Failure::Final(error)),
        }
    }

    /// Completes the route of a COMMIT, whose first attempt had this outcome. If that is unknown,
    /// the next leader is asked. [`Error::NotLeader`] means that nothing was committed.
    pub(crate) async fn finish_commit(
        &self,
        attempted: Attempted<()>,
        mut route: Route,
        mode: Mode,
    ) -> Result<()> {
        if let Some(committed) = route.settle(attempted) {
            return committed;
        }
        let scope = Scope {
            database: self.database().to_owned(),
            options: SessionOptions::HANDLE,
            ..Scope::default()
        };
        let session = Self::new(self.shard(), scope);
        let commit = execute("COMMIT");
        session.follow(&commit, &mut route, mode).await.map(drop)
    }
}

impl Transaction {
    async fn start(&self, sql: &str, mode: Mode) -> Result<()> {
        self.run(execute(sql), mode).await?;
        let session = &self.session;
        let is_local = !session.remote.in_transaction() && session.scope.attached.is_empty();
        if is_local && sql == BEGIN_WRITE && mode == Mode::Blocking {
            // Leadership is confirmed and the snapshot is committed, so no reply before the commit
            // has to wait for the shard.
            let borrowed = session.local.borrow_connection(None).wait().await?;
            *lock(&self.borrowed) = Some(borrowed);
        }
        Ok(())
    }

    /// The session in which it runs.
    pub fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    /// Runs SQL text in the transaction.
    ///
    /// # Errors
    /// SQLite's, and [`Error::NotLeader`] if a leader change has rolled the transaction back.
    pub async fn run(&self, work: Work, mode: Mode) -> Result<Reply> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        let attempted = self.attempt(work, &mut route, mode).await;
        let settled = route.settle(attempted);
        settled.unwrap_or_else(|| Err(self.session.shard().leadership().not_leader()))
    }

    /// Commits, and finds out the outcome if the leader fails meanwhile.
    ///
    /// # Errors
    /// Those of [`Transaction::run`] and [`Route::next`].
    pub async fn commit(self, mode: Mode) -> Result<()> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::Automatic);
        let attempted = self.attempt(execute("COMMIT"), &mut route, mode).await;
        (self.session.finish_commit(attempted.map(drop), route, mode)).await
    }

    /// Rolls back, unless that has already happened.
    ///
    /// # Errors
    /// Those of [`Transaction::run`].
    pub async fn rollback(self, mode: Mode) -> Result<()> {
        match self.run(execute("ROLLBACK"), mode).await {
            Err(error) if error.code() == rusqlite::ffi::SQLITE_ABORT_ROLLBACK => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// The only attempt of a request. It never ends with [`Failure::NotExecuted`].
    async fn attempt(&self, work: Work, route: &mut Route, mode: Mode) -> Attempted<Reply> {
        let session = &self.session;
        let attempted = if session.remote.in_transaction() {
            session.attempt_remotely(None, &work, route, mode).await
        } else if let Some(attempted) = self.attempt_on_this_thread(&work, route, mode) {
            attempted.map(Some)
        } else {
            session.attempt_locally(None, &work, route, mode).await
        };
        match attempted {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) | Err(Failure::NotExecuted | Failure::Final(Error::NotLeader { .. })) => {
                self.is_lost.store(true, Ordering::Relaxed);
                Err(Failure::Final(session.shard().leadership().not_leader()))
            }
            Err(Failure::Unknown { .. }) => Err(Failure::Unknown {
                in_transaction: true,
            }),
            Err(failure) => Err(failure),
        }
    }

    /// Returns `None` if the connection is not borrowed.
    fn attempt_on_this_thread(
        &self,
        work: &Work,
        route: &mut Route,
        mode: Mode,
    ) -> Option<Attempted<Reply>> {
        let mut borrowed = lock(&self.borrowed);
        let (connection, reply) = borrowed.take()?;
        if mode == Mode::Async {
            connection.return_open();
            return None;
        }
        if let Some(tag) = route.tag(self.session.shard()) {
            connection.set_tag(tag);
        }
        let result = match connection.run(work.clone()).transpose() {
            // The transaction has ended, and the connection has gone back.
            None => reply.0.recv().unwrap_or(Err(Error::Stopped)),
            Some(ran) => match (reply.0.try_recv(), ran) {
                // The shard replies early if the transaction can no longer commit.
                (Ok(Err(error)), _) | (_, Err(error)) => Err(error),
                (_, Ok(outcome)) => {
                    *borrowed = Some((connection, reply));
                    match outcome {
                        Outcome::Reply(reply) => Ok(reply),
                        Outcome::Failed(error) => Err(error),
                        Outcome::NeedsWriteLock(_) => unreachable!("it has the write lock"),
                    }
                }
            },
        };
        Some(result.map_err(Failure::from))
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use ringlite_node::startup::NodeSettings;
    use ringlite_replica::request::Executed;

    use super::*;
    use crate::router::Router;

    /// The caller's thread can lose its core right after it has returned the connection.
    #[test]
    fn a_commit_succeeds_if_the_shard_responds_before_the_caller_looks() {
        let directory = tempfile::tempdir().unwrap();
        let node = NodeSettings::new(directory.path()).start().unwrap();
        let session = Router::new(node.handle().clone()).connect("app").unwrap();
        let transaction = block_on(session.begin(&[], Mode::Blocking)).unwrap();
        block_on(transaction.run(execute("CREATE TABLE t (a)"), Mode::Blocking)).unwrap();
        let (respond, response) = flume::bounded(1);
        let executed = Reply::Executed(Executed::default());
        respond.send(Ok(executed)).unwrap();
        drop(respond);
        lock(&transaction.borrowed).as_mut().unwrap().1 = PendingReply(response);
        assert_eq!(block_on(transaction.commit(Mode::Blocking)), Ok(()));
    }
}
