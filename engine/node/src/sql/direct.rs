//! A connection that one thread uses exclusively for a transaction, without involving the event
//! loop.
//!
//! Rows are returned one by one, and the application may run other statements between them.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringlite_replica::{
    Error,
    request::{Executed, Outcome, RecordedWork, Work},
    rows::{Column, RowBatch, Value},
    writes::WriteId,
};
use rusqlite::ffi;

use super::RunLimits;
use super::session::{Running, SqlSession, Stop, Wanted, rolled_back, too_many_parameters};
use super::settings::Settings;

/// A session that moves between threads as a whole.
struct Movable(Box<SqlSession>);

// SAFETY: all shares of the session's `Rc`s are inside the session, or in statements of it that are
// used under the same lock, and SQLite does not tie a connection without mutexes to a thread (see
// `Paused`).
unsafe impl Send for Movable {}

/// A connection in a transaction.
pub struct Direct {
    at_hand: Mutex<AtHand>,
    limits: RunLimits,
}

struct AtHand {
    /// What went wrong, once it was taken away.
    session: Result<Movable, Error>,
    /// Statements between two of their rows.
    running: usize,
    /// The id that commits with the open transaction.
    write: Option<WriteId>,
}

impl Direct {
    /// Takes a session over, which is in no transaction.
    pub(super) fn new(session: Box<SqlSession>, limits: RunLimits, may_write: bool) -> Self {
        session.begin_direct(&limits, may_write);
        Self {
            at_hand: Mutex::new(AtHand {
                session: Ok(Movable(session)),
                running: 0,
                write: None,
            }),
            limits,
        }
    }

    fn lock(&self) -> MutexGuard<'_, AtHand> {
        self.at_hand.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a transaction that may write.
    pub(super) fn begin(&self, settings: &Settings) -> Result<(), Error> {
        let mut at_hand = self.lock();
        let session = at_hand.session()?;
        session.begin_direct(&self.limits, true);
        session.stopper().watch.begin_transaction();
        session.adopt(settings)?;
        session.control_here(&self.limits, "BEGIN IMMEDIATE")
    }

    /// Applies a session's settings to a transaction that only reads, until its end.
    pub fn adopt_for_reads(&self, settings: &Settings) -> Result<(), Error> {
        self.lock().session()?.adopt(&settings.for_reads())
    }

    /// Ends it.
    pub(super) fn end_transaction(&self, commits: bool) -> Result<(), Error> {
        let mut at_hand = self.lock();
        let write = at_hand.write.take();
        let end = |session: &mut SqlSession| session.end_here(&self.limits, commits);
        at_hand.session()?.commit_as(write, end).map(drop)
    }

    /// Sets the id that commits with the transaction.
    pub(super) fn set_write(&self, id: WriteId) {
        self.lock().write = Some(id);
    }

    /// Begins one that only reads.
    pub(super) fn begin_read(&self) -> Result<(), Error> {
        self.lock().session()?.hold_snapshot(true)
    }

    /// Ends one that only reads, and gives the session back.
    pub(super) fn end_read(&self) -> Option<Box<SqlSession>> {
        let mut session = self.take()?;
        // If it cannot end, the connection is of no use, which whoever has it next finds.
        drop(session.hold_snapshot(false));
        // If this fails, the connection is not as new, and is not used again.
        drop(session.adopt(&Settings::NONE));
        Some(session)
    }

    /// Ends the transaction and gives the session back, unless it was taken away.
    pub(super) fn end(&self, commits: bool) -> Option<(Box<SqlSession>, Result<Executed, Error>)> {
        let taken = self.lock().take(Error::Stopped)?;
        self.end_taken(taken, commits)
    }

    /// Rolls the transaction back if nobody has used it for so long. What follows in it is told
    /// why.
    pub(super) fn end_idle(
        &self,
        time: Duration,
        why: Error,
    ) -> Option<(Box<SqlSession>, Result<Executed, Error>)> {
        // Whoever holds the lock uses it.
        let mut at_hand = self.at_hand.try_lock().ok()?;
        let is_idle = at_hand.running == 0
            && at_hand
                .session()
                .is_ok_and(|session| session.run_time() >= time);
        let taken = is_idle.then(|| at_hand.take(why))?;
        drop(at_hand);
        self.end_taken(taken?, false)
    }

    fn end_taken(
        &self,
        Movable(mut session): Movable,
        commits: bool,
    ) -> Option<(Box<SqlSession>, Result<Executed, Error>)> {
        let ended = session.end_here(&self.limits, commits);
        Some((session, ended))
    }

    /// Runs something in the transaction, unless an earlier statement has ended that: what follows
    /// would be committed by itself.
    fn run<T>(
        &self,
        run: impl FnOnce(&mut SqlSession, &RunLimits) -> Result<T, Stop>,
    ) -> Result<(T, MutexGuard<'_, AtHand>), Error> {
        let mut at_hand = self.lock();
        let session = at_hand.session()?;
        if !session.in_transaction() {
            return Err(rolled_back());
        }
        match run(session, &self.limits) {
            Ok(ran) => Ok((ran, at_hand)),
            Err(Stop::Failed(error)) => Err(error),
            Err(Stop::NeedsWriteLock) => Err(only_reads()),
        }
    }

    /// Runs one statement to its first row. `arrange` gives the values of its parameters.
    pub fn query(
        &self,
        sql: &str,
        arrange: impl FnOnce(Wanted<'_>) -> Result<Vec<Value>, Error>,
    ) -> Result<DirectRows<'_>, Error> {
        let arrange = |wanted: Wanted<'_>| Ok(Cow::Owned(arrange(wanted)?));
        let (running, mut at_hand) =
            self.run(|session, limits| session.query_here(limits, sql, arrange))?;
        at_hand.running += 1;
        Ok(DirectRows {
            columns: Arc::clone(&running.columns),
            running: Some(running),
            direct: self,
        })
    }

    /// Runs one statement and collects at most `bytes_max` of rows. Missing parameters are NULL.
    pub fn query_all(
        &self,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
    ) -> Result<RowBatch, Error> {
        let mut running = self.query(sql, |wanted| match wanted.parameters() {
            takes if takes < parameters.len() => Err(too_many_parameters(takes, parameters.len())),
            _ => Ok(parameters.to_vec()),
        })?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some((row, row_bytes)) = running.next_sized_row()? {
            if bytes > bytes_max {
                return Err(Error::result_too_large());
            }
            bytes += row_bytes;
            rows.push(row);
        }
        Ok(RowBatch {
            columns: Arc::clone(&running.columns),
            rows,
            complete: true,
        })
    }

    /// Runs one statement that gives no rows. `arrange` gives the values of its parameters.
    pub fn execute(
        &self,
        sql: &str,
        arrange: impl FnOnce(Wanted<'_>) -> Result<Vec<Value>, Error>,
    ) -> Result<Executed, Error> {
        let executed =
            self.run(|session, limits| session.execute_one_here(limits, sql, arrange))?;
        Ok(executed.0)
    }

    /// Runs statements that take no parameters and give no rows.
    pub fn execute_batch(&self, sql: &str) -> Result<(), Error> {
        self.run(|session, limits| session.execute_here(limits, sql))
            .map(|_| ())
    }

    /// Runs what a session is asked, as the core does it. Returns whether it is in the same
    /// transaction still.
    pub(super) fn run_work(&self, mut work: Work) -> Result<(Outcome, bool), Error> {
        let mut at_hand = self.lock();
        let write = at_hand.write;
        let session = at_hand.session()?;
        let stopped = session.stopper().watch.stop_error();
        // An operator means the transaction, and all others a statement that is over.
        if let Some(stopped) = stopped.filter(|why| *why == Error::stopped_by_operator()) {
            drop(session.end_here(&self.limits, false));
            return Ok((Outcome::Failed(stopped), false));
        }
        session.begin_direct(&self.limits, true);
        if let Some(id) = write {
            work = session.record(RecordedWork {
                work,
                id,
                progress: None,
                has_changed_session: false,
            });
        }
        let outcome = session.run(work);
        Ok((outcome, session.is_within()))
    }

    /// Takes the session back as it is.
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
        let ((), mut at_hand) = self.run(|_, _| Ok(()))?;
        let taken = (at_hand.running == 0).then(|| at_hand.take(in_use()));
        drop(at_hand);
        let mut session = taken.flatten().ok_or_else(in_use)?;
        let result = session.0.expose(&self.limits, work);
        self.lock().session = Ok(session);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Whether [`Direct::with_connection`] was called, so that no other transaction may follow.
    pub fn was_exposed(&self) -> bool {
        (self.lock().session()).is_ok_and(|session| session.was_exposed())
    }

    /// Compiles a statement, which is kept for its first run.
    pub fn prepare(&self, sql: &str) -> Result<(), Error> {
        self.run(|session, limits| session.prepare_here(limits, sql))
            .map(|_| ())
    }
}

impl AtHand {
    /// Takes the session away. Who asks for it later is told why.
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

/// A statement writes in a transaction that is to read.
pub fn only_reads() -> Error {
    Error::misuse(
        ffi::SQLITE_READONLY,
        "this transaction is read-only: use `Database::write` to write",
    )
}

/// The rows of a statement that runs. Dropped, it ends.
pub struct DirectRows<'a> {
    pub columns: Arc<[Column]>,
    /// None once it has ended.
    running: Option<Running>,
    direct: &'a Direct,
}

impl DirectRows<'_> {
    /// The next row; `None` behind the last one.
    pub fn next_row(&mut self) -> Result<Option<Vec<Value>>, Error> {
        Ok(self.next_sized_row()?.map(|(row, _)| row))
    }

    fn next_sized_row(&mut self) -> Result<Option<(Vec<Value>, usize)>, Error> {
        let Some(running) = &mut self.running else {
            return Ok(None);
        };
        self.direct.lock().session()?.next_row(running)
    }

    /// Ends the statement, with what it has written.
    pub fn end(mut self) -> Result<Executed, Error> {
        self.end_now()
    }

    fn end_now(&mut self) -> Result<Executed, Error> {
        let Some(running) = self.running.take() else {
            return Ok(Executed::default());
        };
        let mut at_hand = self.direct.lock();
        at_hand.running -= 1;
        at_hand.session()?.end_rows(running)
    }
}

impl Drop for DirectRows<'_> {
    fn drop(&mut self) {
        drop(self.end_now());
    }
}
