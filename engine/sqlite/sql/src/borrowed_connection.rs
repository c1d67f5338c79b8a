//! Connections that a shard lends to application threads, each for one transaction.
//!
//! The replica treats this as a writing statement on another thread: it holds the write lock until
//! the connection is returned, and its commits are captured in the same way.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_replica::request::{MayWrite, Outcome, Ran};
use ringlite_types::pragmas::Settings;
use ringlite_types::{DatabaseId, Error, Reply, RequestId, SessionId, Work, WriteId, WriteTag};
use ringlite_vfs::Capture;
use rusqlite::ffi;

use super::direct::Direct;
use super::run::{Finished, Returned};
use super::schemas::SessionDatabase;
use super::session::SqlSession;
use super::workers::WorkerEvent;
use super::{OffLoopRun, Sql, capture};

/// A connection that an application thread has borrowed. Dropping it rolls back its transaction and
/// returns it to the shard.
pub struct BorrowedConnection {
    direct: Arc<Direct>,
    request: RequestId,
    run: u64,
    databases: Arc<[SessionDatabase]>,
    back: flume::Sender<WorkerEvent>,
    expected: Option<Arc<ExpectedReturn>>,
}

/// Lets the event loop wait for a connection, so that short transactions follow each other within
/// one iteration.
pub struct ExpectedReturn {
    slot: Mutex<Slot>,
    is_filled: Condvar,
}

#[expect(
    clippy::large_enum_variant,
    reason = "it is on the heap, and mostly gets filled"
)]
enum Slot {
    Awaited,
    Filled(Returned),
    /// The connection returns through the channel.
    Abandoned,
}

impl ExpectedReturn {
    /// Waits for up to `time`. After that the connection returns like a run on a worker.
    pub fn wait(&self, time: Duration) -> Option<Returned> {
        let is_empty = |slot: &mut Slot| matches!(slot, Slot::Awaited);
        let waited = (self.is_filled).wait_timeout_while(lock(&self.slot), time, is_empty);
        let (mut slot, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match std::mem::replace(&mut *slot, Slot::Abandoned) {
            Slot::Filled(returned) => Some(returned),
            _ => None,
        }
    }

    /// Gives the run back if the event loop no longer waits.
    fn fill(&self, returned: Returned) -> Option<Returned> {
        match &mut *lock(&self.slot) {
            slot @ Slot::Awaited => *slot = Slot::Filled(returned),
            _ => return Some(returned),
        }
        self.is_filled.notify_one();
        None
    }
}

impl BorrowedConnection {
    /// Begins the transaction, with default settings.
    pub fn begin(&self) -> Result<(), Error> {
        self.begin_with(&Settings::NONE)
    }

    /// Begins the transaction, with the settings of the session that it belongs to.
    pub fn begin_with(&self, settings: &Settings) -> Result<(), Error> {
        self.direct.begin(Some(settings))
    }

    /// The name of its database.
    pub fn database(&self) -> &str {
        self.databases[0].database.name()
    }

    /// Makes it return to [`ExpectedReturn::wait`], which the caller must call.
    pub fn expect_return(&mut self) -> Arc<ExpectedReturn> {
        Arc::clone(self.expected.insert(Arc::new(ExpectedReturn {
            slot: Mutex::new(Slot::Awaited),
            is_filled: Condvar::new(),
        })))
    }

    /// Returns it unused. Its request gets this error.
    pub fn fail(self, error: Error) {
        self.return_with(Outcome::Failed(error));
    }

    /// Ends the transaction and the request. If it `commits`, it records `reply` as the write `id`.
    pub(crate) fn finish(self, reply: Result<Reply, Error>, commits: bool, id: Option<WriteId>) {
        // First, so that the shard cannot take it back after the commit, and report a rollback.
        let Some(mut session) = self.direct.take() else {
            return;
        };
        let rows = match &reply {
            Ok(Reply::Rows(rows)) => Some(rows),
            _ => None,
        };
        let end = |session: &mut SqlSession| session.end_transaction(self.direct.limits(), commits);
        let ended = session.commit_as(id.filter(|_| commits), rows, end);
        self.send_back(finished(session, ended.and(reply)));
    }

    /// The connection, for the statements of the transaction.
    pub fn direct(&self) -> &Direct {
        &self.direct
    }

    /// Records this write with the commit of the open transaction, by [`BorrowedConnection::end`]
    /// or [`BorrowedConnection::run`].
    pub fn set_tag(&self, tag: WriteTag) {
        self.direct.set_write(tag.id());
    }

    /// Ends the transaction.
    ///
    /// # Errors
    /// The transaction was not committed.
    pub fn end(&self, commits: bool) -> Result<(), Error> {
        self.direct.end_transaction(commits)
    }

    /// Runs a request in the open transaction. If that ends the transaction, this returns `None`,
    /// and the connection goes back to the shard, which releases the outcome through the gate.
    pub fn run(&self, work: Work) -> Result<Option<Outcome>, Error> {
        let (outcome, is_open) = self.direct.run_work(work)?;
        if is_open {
            return Ok(Some(outcome));
        }
        self.return_with(outcome);
        Ok(None)
    }

    /// Returns the connection with its transaction open, to be continued on the event loop.
    pub fn return_open(self) {
        self.return_with(Outcome::Reply(Reply::Done));
    }

    fn return_with(&self, outcome: Outcome) {
        if let Some(session) = self.direct.take() {
            self.send_back(Finished {
                connection_state: session.connection_state(),
                session,
                outcome,
            });
        }
    }

    fn send_back(&self, finished: Finished) {
        let returned = Returned {
            request: self.request,
            run: self.run,
            finished,
            stack: None,
        };
        let late = match &self.expected {
            Some(expected) => expected.fill(returned),
            None => Some(returned),
        };
        if let Some(returned) = late {
            // If the shard has stopped, the connection is dropped here.
            drop(self.back.send(WorkerEvent::Returned(returned)));
        }
    }
}

impl Drop for BorrowedConnection {
    fn drop(&mut self) {
        if let Some((session, ended)) = self.direct.end(false) {
            self.send_back(finished(session, ended.map(Reply::Executed)));
        }
    }
}

/// Captured commits, by database.
type Captures = Vec<(DatabaseId, Capture)>;

fn finished(session: Box<SqlSession>, reply: Result<Reply, Error>) -> Finished {
    Finished {
        connection_state: session.connection_state(),
        session,
        outcome: reply.map_or_else(Outcome::Failed, Outcome::Reply),
    }
}

impl Sql {
    /// The name of the database of a session that is not running.
    pub fn database_of(&self, session: SessionId) -> Option<&str> {
        let pool = &self.idle_session(session)?.value().pool;
        Some(pool.database().database.name())
    }

    /// How long the event loop may spend on one request.
    pub fn event_loop_time(&self) -> Duration {
        self.limits.event_loop_time
    }

    /// Takes back a session's borrowed connection if it has been idle for `time`.
    pub fn end_idle(&mut self, session: SessionId, time: Duration, why: Error) -> Option<Ran> {
        let (request, borrowed) = self.off_loop.get(&session)?.borrowed.as_ref()?;
        let request = *request;
        let (session, ended) = borrowed.end_idle(time, why.clone())?;
        let finished = finished(session, ended.and(Err(why)));
        let run = self.off_loop.remove(&request.session)?;
        Some(self.finish(request, finished, &run.databases))
    }

    /// Lends a connection for a session, and returns the commits in its databases so far. The error
    /// is the result of a request that has ended without a connection.
    pub fn lend(
        &mut self,
        request: RequestId,
        work: &Work,
        may_write: MayWrite,
        back: &flume::Sender<WorkerEvent>,
    ) -> Result<(BorrowedConnection, Captures), Box<Ran>> {
        let lock_wait = std::mem::take(&mut self.lock_wait);
        if may_write == MayWrite::No && self.sessions.contains_key(&request.session) {
            return Err(self.ended(request, Outcome::NeedsWriteLock(work.clone())));
        }
        // Only the event loop can commit in several databases.
        let is_unfit = |it: &SqlSession| it.in_transaction() || it.databases().len() > 1;
        let own = self
            .idle_session(request.session)
            .and_then(|it| it.connected());
        if work.is_application_code() && own.is_some_and(is_unfit) {
            let what = "a procedure needs a session without a transaction or attached databases";
            let error = Error::misuse(ffi::SQLITE_MISUSE, what);
            return Err(self.ended(request, Outcome::Failed(error)));
        }
        let mut session = (self.take_session(request.session))
            .map_err(|error| self.ended(request, Outcome::Failed(error)))?;
        session.stopper().tracker.set_lock_wait(lock_wait);
        session.was_borrowed = true;
        self.runs += 1;
        let (databases, stopper) = (session.databases(), Arc::clone(session.stopper()));
        let captures = capture(databases.iter());
        let direct = Arc::new(Direct::new(session, self.limits, true));
        let run = OffLoopRun {
            databases: Arc::clone(&databases),
            serial: self.runs,
            writes: true,
            is_long: true,
            is_cold: false,
            borrowed: Some((request, Arc::clone(&direct))),
            stopper,
        };
        self.off_loop.insert(request.session, run);
        let borrowed = BorrowedConnection {
            direct,
            request,
            run: self.runs,
            databases,
            back: back.clone(),
            expected: None,
        };
        Ok((borrowed, captures))
    }
}
