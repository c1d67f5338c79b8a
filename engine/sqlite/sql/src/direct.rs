//! A connection that one thread uses exclusively for a transaction, without involving the event
//! loop.
//!
//! Rows are returned one by one, and the application may run other statements between them.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_replica::request::Outcome;
use ringlite_types::pragmas::Settings;
use ringlite_types::{
    Column, Error, Executed, RecordedWork, RowBatch, SessionCounts, Value, Work, WriteId,
};
use rusqlite::ffi;

use super::RunLimits;
use super::depth::guarded;
use super::reader::check_read;
use super::session::{ExpectedParameters, Running, SqlSession, Stop};

/// A session that moves between threads as a whole.
struct Movable(Box<SqlSession>);

// SAFETY: all clones of the session's `Rc`s are inside the session, or in its statements, which are
// used under the same lock. SQLite does not tie a connection without mutexes to a thread (see
// `Paused`).
unsafe impl Send for Movable {}

/// A connection in a transaction.
pub struct Direct {
    state: Mutex<State>,
    limits: RunLimits,
}

struct State {
    /// The session, or the error for later calls once it has been taken.
    session: Result<Movable, Error>,
    /// The number of statements that are between two rows.
    running: usize,
    /// The id that commits with the open transaction.
    write: Option<WriteId>,
}

impl Direct {
    /// Takes ownership of a session that has no open transaction.
    pub(super) fn new(session: Box<SqlSession>, limits: RunLimits, may_write: bool) -> Self {
        session.begin_direct(&limits, may_write);
        Self {
            state: Mutex::new(State {
                session: Ok(Movable(session)),
                running: 0,
                write: None,
            }),
            limits,
        }
    }

    pub(super) fn limits(&self) -> &RunLimits {
        &self.limits
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Begins a transaction that may write, as a new session with these settings, or with those of
    /// its session.
    pub(super) fn begin(&self, settings: Option<&Settings>) -> Result<(), Error> {
        let mut state = self.lock();
        let session = state.session()?;
        session.begin_direct(&self.limits, true);
        session.stopper().watch.begin_transaction();
        session.set_counts(SessionCounts::default());
        session.isolate(settings)?;
        session.run_control(&self.limits, "BEGIN IMMEDIATE")
    }

    /// Commits or rolls back the transaction.
    pub(super) fn end_transaction(&self, commits: bool) -> Result<(), Error> {
        let mut state = self.lock();
        let write = state.write.take();
        let end = |session: &mut SqlSession| session.end_transaction(&self.limits, commits);
        state.session()?.commit_as(write, None, end).map(drop)
    }

    /// Sets the id that commits with the transaction.
    pub(super) fn set_write(&self, id: WriteId) {
        self.lock().write = Some(id);
    }

    /// Begins a read-only transaction.
    pub(super) fn begin_read(&self) -> Result<(), Error> {
        self.lock().session()?.hold_snapshot(true)
    }

    /// Ends a read-only transaction, and returns the session.
    pub(super) fn end_read(&self) -> Option<Box<SqlSession>> {
        let mut session = self.take()?;
        // If this fails, the connection does not return to its pool.
        drop(session.hold_snapshot(false));
        Some(session)
    }

    /// Ends the transaction and returns the session, unless it has already been taken.
    pub(super) fn end(&self, commits: bool) -> Option<(Box<SqlSession>, Result<Executed, Error>)> {
        let taken = self.lock().take(Error::Stopped)?;
        self.end_taken(taken, commits)
    }

    /// Rolls back the transaction if it has been idle for `time`. Later calls fail with `why`.
    pub(super) fn end_idle(
        &self,
        time: Duration,
        why: Error,
    ) -> Option<(Box<SqlSession>, Result<Executed, Error>)> {
        // If the lock is held, the transaction is in use.
        let mut state = self.state.try_lock().ok()?;
        let is_idle = state.running == 0
            && state
                .session()
                .is_ok_and(|session| session.run_time() >= time);
        let taken = is_idle.then(|| state.take(why))?;
        drop(state);
        self.end_taken(taken?, false)
    }

    fn end_taken(
        &self,
        Movable(mut session): Movable,
        commits: bool,
    ) -> Option<(Box<SqlSession>, Result<Executed, Error>)> {
        let ended = session.end_transaction(&self.limits, commits);
        Some((session, ended))
    }

    /// Calls `run` within the transaction. Fails if an earlier statement has ended the transaction,
    /// because later ones would autocommit.
    fn run<T>(
        &self,
        run: impl FnOnce(&mut SqlSession, &RunLimits) -> Result<T, Stop>,
    ) -> Result<(T, MutexGuard<'_, State>), Error> {
        let mut state = self.lock();
        let session = state.session()?;
        if !session.in_transaction() {
            return Err(Error::rolled_back_earlier());
        }
        match run(session, &self.limits) {
            Ok(ran) => Ok((ran, state)),
            Err(Stop::Failed(error)) => Err(error),
            Err(Stop::NeedsWriteLock) => Err(only_reads()),
        }
    }

    /// Runs one statement to its first row. `arrange` returns the values of its parameters.
    pub fn query(
        &self,
        sql: &str,
        arrange: impl FnOnce(ExpectedParameters<'_>) -> Result<Vec<Value>, Error>,
    ) -> Result<DirectRows<'_>, Error> {
        let arrange = |wanted: ExpectedParameters<'_>| Ok(Cow::Owned(arrange(wanted)?));
        let (running, mut state) =
            self.run(|session, limits| session.start_rows(limits, sql, arrange))?;
        state.running += 1;
        Ok(DirectRows {
            columns: Arc::clone(&running.columns),
            running: Some(running),
            direct: self,
        })
    }

    /// As [`Reader::query`](crate::reader::Reader::query), within this transaction.
    pub fn query_all(
        &self,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
    ) -> Result<RowBatch, Error> {
        let mut running = self.query(sql, |wanted| {
            check_read(&wanted, parameters).map(|()| parameters.to_vec())
        })?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        // Otherwise each step would switch stacks.
        guarded(|| {
            while let Some((row, row_bytes)) = running.next_sized_row()? {
                if bytes > bytes_max {
                    return Err(running.reject()?);
                }
                bytes += row_bytes;
                rows.push(row);
            }
            Ok(())
        })?;
        Ok(RowBatch {
            columns: Arc::clone(&running.columns),
            rows,
            complete: true,
        })
    }

    /// Runs one statement that returns no rows. `arrange` returns the values of its parameters.
    pub fn execute(
        &self,
        sql: &str,
        arrange: impl FnOnce(ExpectedParameters<'_>) -> Result<Vec<Value>, Error>,
    ) -> Result<Executed, Error> {
        let executed =
            self.run(|session, limits| session.execute_statement(limits, sql, arrange))?;
        Ok(executed.0)
    }

    /// Runs statements that take no parameters and return no rows.
    pub fn execute_batch(&self, sql: &str) -> Result<(), Error> {
        self.run(|session, limits| session.execute_script(limits, sql))
            .map(|_| ())
    }

    /// Runs a session's request as the event loop would. Also returns whether the same transaction
    /// is still open.
    pub(super) fn run_work(&self, mut work: Work) -> Result<(Outcome, bool), Error> {
        let mut state = self.lock();
        let write = state.write;
        let session = state.session()?;
        let stopped = session.stopper().watch.stop_error();
        // An operator's stop applies to the transaction. Other stops were for an earlier statement.
        if let Some(stopped) = stopped.filter(|why| *why == Error::stopped_by_operator()) {
            drop(session.end_transaction(&self.limits, false));
            return Ok((Outcome::Failed(stopped), false));
        }
        session.begin_direct(&self.limits, true);
        if let Some(id) = write {
            work = session.record(RecordedWork {
                work,
                id,
                key: None,
                progress: None,
                has_changed_session: false,
                has_committed: false,
            });
        }
        let outcome = session.run(work);
        Ok((outcome, session.is_same_transaction()))
    }

    /// Takes the session, without ending its transaction.
    pub(super) fn take(&self) -> Option<Box<SqlSession>> {
        let Movable(session) = self.lock().take(Error::Stopped)?;
        Some(session)
    }

    /// Calls `work` with the SQLite connection. The session is out of its slot meanwhile, so that
    /// neither the shard nor another thread can reach it.
    pub fn with_connection<T>(
        &self,
        work: impl FnOnce(&rusqlite::Connection) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        let in_use = || {
            let what = "the connection is in use: `with_connection` cannot be nested with other \
                        calls of the transaction";
            Error::misuse(ffi::SQLITE_MISUSE, what)
        };
        let ((), mut state) = self.run(|_, _| Ok(()))?;
        let taken = (state.running == 0).then(|| state.take(in_use()));
        drop(state);
        let mut session = taken.flatten().ok_or_else(in_use)?;
        let result = session.0.expose(&self.limits, work);
        self.lock().session = Ok(session);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Compiles a statement, which is kept for its first run.
    pub fn prepare(&self, sql: &str) -> Result<(), Error> {
        self.run(|session, limits| session.prepare_cached(limits, sql))
            .map(|_| ())
    }
}

impl State {
    /// Takes the session. Later calls fail with `why`.
    fn take(&mut self, why: Error) -> Option<Movable> {
        std::mem::replace(&mut self.session, Err(why)).ok()
    }

    fn session(&mut self) -> Result<&mut SqlSession, Error> {
        match &mut self.session {
            Ok(Movable(session)) => Ok(session),
            Err(why) => Err(why.clone()),
        }
    }
}

/// The error for a write in a read-only transaction.
pub fn only_reads() -> Error {
    Error::misuse(
        ffi::SQLITE_READONLY,
        "this transaction is read-only: use `Database::write` to write",
    )
}

/// The rows of a running statement. Dropping this ends the statement.
pub struct DirectRows<'a> {
    /// The result columns.
    pub columns: Arc<[Column]>,
    /// `None` once the statement has ended.
    running: Option<Running>,
    direct: &'a Direct,
}

impl DirectRows<'_> {
    /// The next row, or `None` after the last.
    pub fn next_row(&mut self) -> Result<Option<Vec<Value>>, Error> {
        Ok(self.next_sized_row()?.map(|(row, _)| row))
    }

    fn next_sized_row(&mut self) -> Result<Option<(Vec<Value>, usize)>, Error> {
        let Some(running) = &mut self.running else {
            return Ok(None);
        };
        self.direct.lock().session()?.next_row(running)
    }

    /// The error for a result that is too large. A write is rolled back.
    fn reject(&mut self) -> Result<Error, Error> {
        let mut state = self.direct.lock();
        let session = state.session()?;
        Ok(
            if self.running.as_mut().is_some_and(|it| session.undo(it)) {
                Error::returned_too_much()
            } else {
                Error::result_too_large()
            },
        )
    }

    /// Ends the statement, and returns its change counts.
    pub fn end(mut self) -> Result<Executed, Error> {
        self.end_now()
    }

    fn end_now(&mut self) -> Result<Executed, Error> {
        let Some(running) = self.running.take() else {
            return Ok(Executed::default());
        };
        let mut state = self.direct.lock();
        state.running -= 1;
        state.session()?.end_rows(running)
    }
}

impl Drop for DirectRows<'_> {
    fn drop(&mut self) {
        drop(self.end_now());
    }
}
