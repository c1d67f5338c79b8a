//! Connections that a shard lends to application threads, each for one transaction.
//!
//! The replica treats this as a writing statement on another thread: it holds the write lock until
//! the connection is returned, and its commits are captured in the same way.

use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::request::{MayWrite, Outcome, Ran};
use ringlite_types::pragmas::Settings;
use ringlite_types::{DatabaseId, Error, Executed, Reply, RequestId, SessionId, Work, WriteTag};
use ringlite_vfs::Capture;

use super::direct::Direct;
use super::run::{Finished, Returned};
use super::session::SqlSession;
use super::workers::WorkerEvent;
use super::{OffLoopRun, Sql, capture};

/// A connection that an application thread has borrowed. Dropping it rolls back its transaction and
/// returns it to the shard.
pub struct BorrowedConnection {
    direct: Arc<Direct>,
    request: RequestId,
    run: u64,
    back: flume::Sender<WorkerEvent>,
}

impl BorrowedConnection {
    /// Begins the transaction, with default settings.
    pub fn begin(&self) -> Result<(), Error> {
        self.begin_with(&Settings::NONE)
    }

    /// Begins the transaction, with the settings of the session that it belongs to.
    pub fn begin_with(&self, settings: &Settings) -> Result<(), Error> {
        self.direct.begin(settings)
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

    /// Ends the transaction. Another one may begin after it.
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
        // If the shard has stopped, the connection is dropped here.
        drop(self.back.send(WorkerEvent::Returned(Returned {
            request: self.request,
            run: self.run,
            finished,
            stack: None,
        })));
    }
}

impl Drop for BorrowedConnection {
    fn drop(&mut self) {
        if let Some((session, ended)) = self.direct.end(false) {
            self.send_back(finished(session, ended));
        }
    }
}

/// Captured commits, by database.
type Captures = Vec<(DatabaseId, Capture)>;

fn finished(session: Box<SqlSession>, ended: Result<Executed, Error>) -> Finished {
    Finished {
        connection_state: session.connection_state(),
        session,
        outcome: match ended {
            Ok(executed) => Outcome::Reply(Reply::Executed(executed)),
            Err(error) => Outcome::Failed(error),
        },
    }
}

impl Sql {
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
        may_write: MayWrite,
        back: &flume::Sender<WorkerEvent>,
    ) -> Result<(BorrowedConnection, Captures), Box<Ran>> {
        let lock_wait = std::mem::take(&mut self.lock_wait);
        if may_write == MayWrite::No && self.sessions.contains_key(&request.session) {
            return Err(self.ended(request, Outcome::NeedsWriteLock(Work::Borrow)));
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
            databases,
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
            back: back.clone(),
        };
        Ok((borrowed, captures))
    }
}
