//! Lends connections to application code: closures, procedures and open transactions. See
//! [`ringlite_sql::borrowed_connection`].
//!
//! Such code may block, so it never runs on the event loop. The event loop waits for it as long as
//! it would run a statement itself. Queued transactions thus follow each other within an iteration,
//! and share its commit.

use std::sync::Arc;
use std::time::Instant;

use ringlite_replica::request::{MayWrite, Ran};
use ringlite_replica::{Input, Replica};
use ringlite_runtime::slow_commits::Cause;
use ringlite_sql::borrowed_connection::BorrowedConnection;
use ringlite_types::{Error, RequestId, SessionId, Work};
use rusqlite::ffi;

use super::nested_writes::Writing;
use super::pending_requests::Waiter;
use super::{Shard, time_of};

/// Application code that takes a connection.
pub type Job = Box<dyn FnOnce(BorrowedConnection) + Send>;

/// Who gets the connection that a request is for.
pub enum Borrower {
    /// The caller's own thread.
    Caller(flume::Sender<BorrowedConnection>),
    /// A job on one of the shard's threads. It is dropped if the request gets no connection.
    Job(Job),
}

impl Shard {
    /// Whether work runs on a borrowed connection. The SQL layer rejects unknown procedures.
    pub(super) fn needs_lending(&self, work: &Work) -> bool {
        match work.unrecorded() {
            Work::Call { name, .. } => {
                work.is_application_code()
                    && self.shards.procedures().is_some_and(|it| it.has(name))
            }
            work => matches!(work, Work::Borrow | Work::Closure),
        }
    }

    /// Lends a connection for a request, if it may take the write lock.
    pub(super) fn lend(&self, request: RequestId, work: Work, may_write: MayWrite) {
        let (started_at, returns) = (Instant::now(), self.paused_runs.return_channel());
        let lent = (self.sql.borrow_mut()).lend(request, &work, may_write, returns);
        let (mut connection, captures) = match lent {
            Ok(lent) => lent,
            Err(ran) => return self.end_lending(*ran),
        };
        if work.is_application_code() {
            self.trace_lock_wait(request);
        }
        self.trace(request, Cause::Sql, started_at);
        let writes = true;
        self.replica.step(Input::MovedToWorker { request, writes });
        self.replica.step(Input::Captured { captures });
        let (is_closure, time) = (work == Work::Closure, self.sql.borrow().event_loop_time());
        let returned = match self.borrower_of(request, work) {
            Some(Borrower::Job(job)) => self.runner.run(job, connection, time),
            Some(Borrower::Caller(caller)) => {
                // Without other writers, the event loop has better things to do.
                let waits = is_closure && self.with_replica(Replica::has_waiting_writers);
                let expected = waits.then(|| connection.expect_return());
                // If the caller has left, the connection returns as it is dropped.
                drop((caller.send(connection), caller));
                expected.and_then(|expected| expected.wait(time))
            }
            None => None,
        };
        if let Some(waiting) = self.waiters.borrow_mut().get_mut(&request) {
            waiting.lent_at = Some(started_at);
        }
        let ran = returned.and_then(|returned| self.sql.borrow_mut().take_back(returned));
        ran.into_iter().for_each(|ran| self.end_lending(ran));
    }

    fn borrower_of(&self, request: RequestId, work: Work) -> Option<Borrower> {
        let (id, work) = match work {
            Work::Recorded(recorded) => (Some(recorded.id), recorded.work),
            work => (None, work),
        };
        let Work::Call { name, input } = work else {
            return match &mut self.waiters.borrow_mut().get_mut(&request)?.waiter {
                Waiter::Remote(requester) => requester.borrower.take(),
                Waiter::Local(_) => None,
            };
        };
        let (procedures, readers) = (Arc::clone(self.shards.procedures()?), self.readers.clone());
        Some(Borrower::Job(Box::new(move |connection| {
            let _writing = Writing::enter(&readers, connection.database());
            connection.call(id, |direct| procedures.run(&name, direct, &input));
        })))
    }

    /// Application code goes straight to the write queue, so it has waited there since it arrived.
    fn trace_lock_wait(&self, request: RequestId) {
        if let Some(waiting) = self.waiters.borrow_mut().get_mut(&request) {
            waiting.trace.enter(Cause::Lock, waiting.received_at);
        }
    }

    fn end_lending(&self, ran: Ran) {
        self.time_lending(&ran);
        self.trace_end(&ran);
        self.replica.step(Input::Ran(ran));
    }

    /// Records the times of a run if it had a borrowed connection, and has committed.
    pub(super) fn time_lending(&self, ran: &Ran) {
        let lent_at = (self.waiters.borrow_mut().get_mut(&ran.request)).and_then(|it| it.lent_at);
        if let Some(lent_at) = lent_at.filter(|_| !ran.captures.is_empty()) {
            self.time_write(ran.request, lent_at);
        }
    }

    /// Takes back a borrowed connection if it has been unused for `ticks`.
    pub(super) fn end_idle(&self, session: SessionId, ticks: u64, reason: Error) {
        let is_for_idling = reason.code() == ffi::SQLITE_ABORT_ROLLBACK;
        let ended = (self.sql.borrow_mut()).end_idle(session, time_of(ticks), reason);
        if let Some(ran) = ended {
            if is_for_idling {
                self.report_idle(session);
            }
            self.replica.step(Input::Ran(ran));
        }
    }

    pub(super) fn report_idle(&self, session: SessionId) {
        if let Some(database) = self.sql.borrow().database_of(session) {
            warn!(
                "rolled back a transaction in the database {database} that was idle while other \
                 writers waited: keep transactions short, or raise --idle-transaction-timeout"
            );
        }
    }
}
