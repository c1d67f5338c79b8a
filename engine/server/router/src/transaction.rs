//! A transaction that spans several calls, in a session of its own.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_replica::request::Outcome;
use ringlite_session::Scope;
use ringlite_session::machine::{
    Attempted, Call, Destination, Failure, LEADER_TIMEOUT, Retry, WriteId,
};
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, Reply, Result, SessionOptions, Work, WriteTag};

use crate::local_session::PendingReply;
use crate::mode::Mode;
use crate::route::Route;
use crate::session::NodeSession;
use crate::shortcut::Shortcut;

const BEGIN_WRITE: &str = "BEGIN IMMEDIATE";
const BEGIN_READ: &str = "PRAGMA query_only = ON; BEGIN";

/// Dropping it rolls it back. It stays on the node where it began.
pub struct Transaction {
    /// The SQLite connection, while statements run on the caller's thread. It is returned before
    /// the session closes.
    borrowed: Mutex<Option<(BorrowedConnection, PendingReply)>>,
    session: NodeSession,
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

impl NodeSession {
    /// Waits for the write lock and starts a transaction, with `others` attached.
    ///
    /// # Errors
    /// Those of [`NodeSession::run`].
    pub async fn begin(&self, others: &[&str], mode: Mode) -> Result<Transaction> {
        self.check_write()?;
        let settings = self.calls.settings_for_transaction();
        let session = || self.derive(SessionOptions::TRANSACTION, settings, others);
        self.begin_write(session, mode).await
    }

    /// A session for the transaction of a closure. This one's interrupts reach it.
    pub(crate) fn for_closure(&self, options: SessionOptions, settings: Settings) -> Self {
        let session = self.derive(options, settings, &[]);
        self.closures.include(&session);
        session
    }

    pub(crate) async fn begin_write(
        &self,
        new_session: impl Fn() -> Self,
        mode: Mode,
    ) -> Result<Transaction> {
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::None);
        loop {
            let attempted = Transaction::begin(new_session(), BEGIN_WRITE, mode).await;
            if let Some(begun) = route.settle(attempted) {
                return begun;
            }
            self.pause(&mut route).await?;
        }
    }

    /// One attempt to start the transaction of an asynchronous closure.
    pub(crate) async fn try_begin_write(
        &self,
        settings: Settings,
        options: SessionOptions,
    ) -> Attempted<Transaction> {
        let session = self.for_closure(options, settings);
        Transaction::begin(session, BEGIN_WRITE, Mode::Async).await
    }

    /// One attempt to start a read-only transaction on the leader.
    pub(crate) async fn try_begin_read(&self, mode: Mode) -> Attempted<Transaction> {
        let settings = self.calls.settings().for_reads();
        let session = self.for_closure(SessionOptions::TRANSACTION, settings);
        Transaction::begin(session, BEGIN_READ, mode).await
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
        let scope = Scope::new(self.database(), SessionOptions::HANDLE);
        let session = Self::new(self.shard(), scope, Settings::NONE);
        let commit = execute("COMMIT");
        let call = Call::new(&commit, false).with_retry(route.retry);
        let looked_up = self
            .until_deadline(session.run_call(&commit, call, mode))
            .await;
        looked_up.unwrap_or(Err(Error::OutcomeUnknown)).map(drop)
    }
}

impl Transaction {
    async fn begin(session: NodeSession, sql: &str, mode: Mode) -> Attempted<Self> {
        let transaction = Self {
            borrowed: Mutex::default(),
            session,
            is_lost: AtomicBool::new(false),
        };
        match transaction.start(sql, mode).await {
            Ok(()) => Ok(transaction),
            // Neither text can commit anything, whatever has become of it.
            Err(Error::NotLeader { .. } | Error::NoDatabaseOpened | Error::OutcomeUnknown) => {
                Err(Failure::NotExecuted)
            }
            Err(error) => Err(Failure::Final(error)),
        }
    }

    async fn start(&self, sql: &str, mode: Mode) -> Result<()> {
        let (session, begin) = (&self.session, execute(sql));
        // The caller waits for a leader, because it may then run the transaction in another way.
        let call = Call::new(&begin, false).with_retry(Retry::new(Duration::ZERO, WriteId::None));
        session.run_call(&begin, call, mode).await?;
        let place = (session.calls).with(|machine| machine.session_of_transaction());
        let is_local = matches!(place, Some(Destination::Local(_)));
        if is_local
            && session.scope.attached.is_empty()
            && sql == BEGIN_WRITE
            && mode == Mode::Blocking
        {
            // Leadership is confirmed and the snapshot is committed, so no reply before the commit
            // has to wait for the shard.
            let borrowed = session.local.borrow_connection(Work::Borrow).wait().await?;
            *lock(&self.borrowed) = Some(borrowed);
        }
        Ok(())
    }

    /// The session in which it runs.
    pub fn session(&self) -> &NodeSession {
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
        self.session.check_deadline()?;
        let reply = match self.run_on_this_thread(&work, || None, mode) {
            Shortcut::Taken(reply) => reply,
            Shortcut::Unavailable => self.session.run(work, mode).await,
        };
        if matches!(reply, Err(Error::NotLeader { .. })) {
            self.is_lost.store(true, Ordering::Relaxed);
        }
        reply
    }

    /// Commits, and finds out the outcome if the leader fails meanwhile.
    ///
    /// # Errors
    /// Those of [`NodeSession::run`].
    pub async fn commit(self, mode: Mode) -> Result<()> {
        let (session, commit) = (&self.session, execute("COMMIT"));
        session.check_deadline()?;
        let mut route = Route::new(LEADER_TIMEOUT, WriteId::Automatic);
        let attempted = match self.run_on_this_thread(&commit, || route.tag(session.shard()), mode)
        {
            Shortcut::Unavailable => return session.run(commit, mode).await.map(drop),
            Shortcut::Taken(Err(Error::OutcomeUnknown)) => Err(Failure::Unknown {
                in_transaction: true,
            }),
            Shortcut::Taken(reply) => reply.map(drop).map_err(Failure::Final),
        };
        session.finish_commit(attempted, route, mode).await
    }

    /// Rolls back, unless that has already happened.
    ///
    /// # Errors
    /// Those of [`Transaction::run`].
    pub async fn rollback(self, mode: Mode) -> Result<()> {
        if self.session.check_deadline().is_err() {
            // Its session runs nothing more, and ends here.
            return Ok(());
        }
        match self.run(execute("ROLLBACK"), mode).await {
            Err(error) if error.code() == rusqlite::ffi::SQLITE_ABORT_ROLLBACK => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// Runs `work` on the borrowed connection, if there is one and this thread may block.
    fn run_on_this_thread(
        &self,
        work: &Work,
        tag: impl FnOnce() -> Option<WriteTag>,
        mode: Mode,
    ) -> Shortcut<Reply> {
        let mut borrowed = lock(&self.borrowed);
        let Some((connection, reply)) = borrowed.take() else {
            return Shortcut::Unavailable;
        };
        if mode == Mode::Async {
            connection.return_open();
            return Shortcut::Unavailable;
        }
        if let Some(tag) = tag() {
            connection.set_tag(tag);
        }
        let result = match connection.run(work.clone()).transpose() {
            // The transaction has ended, and the connection has gone back.
            None => (reply.0.recv()).map_or(Err(Error::Stopped), |replied| replied.reply),
            Some(ran) => match (reply.0.try_recv().map(|replied| replied.reply), ran) {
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
        Shortcut::Taken(result.map_err(|error| self.session.shard().name_leader(error)))
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use ringlite_node::startup::NodeSettings;
    use ringlite_replica::request::Replied;
    use ringlite_types::Executed;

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
        let replied = Replied::without_session(Ok(executed));
        respond.send(replied).unwrap();
        drop(respond);
        lock(&transaction.borrowed).as_mut().unwrap().1 = PendingReply(response);
        assert_eq!(block_on(transaction.commit(Mode::Blocking)), Ok(()));
    }
}
