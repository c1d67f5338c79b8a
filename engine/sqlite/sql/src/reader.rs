//! Read-only connections, for any thread.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::request::{Outcome, StopReason};
use ringlite_types::pragmas::Settings;
use ringlite_types::statistics::RunningStatement;
use ringlite_types::{
    Batch, DatabaseId, Error, Nanoseconds, Reply, RequestId, RowBatch, SessionOptions,
    StatementResult, Value, Work,
};
use ringlite_vfs::Database;
use rusqlite::ffi;

use super::RunLimits;
use super::access::Access;
use super::authorizer::Policy;
use super::depth::guarded;
use super::direct::Direct;
use super::run::{self, Begun, Finished, Paused, Resumed, Returned, Stacks};
use super::schemas::SessionDatabase;
pub use super::session::Spare;
use super::session::{ExpectedParameters, Pool, Session, SqlSession, Stop, too_many_parameters};
use super::watch::Stopper;
use crate::Environment;
use crate::memory::{Pressure, Reservation};

thread_local! {
    /// Those of an event loop's reads, of which each reader thread may have one.
    static STACKS: Cell<Stacks<32>> = Cell::default();
}

/// The read-only connections of a database, which see the committed view.
pub struct ReaderPool(Arc<Pool>);

impl ReaderPool {
    /// It opens its connections on demand.
    pub fn new(id: DatabaseId, database: &Database, environment: Environment) -> Self {
        let policy = Policy {
            page_bytes: database.page_size().bytes(),
            vacuum_directory: None,
            attaches_in: None,
        };
        let database = SessionDatabase::main(id, database);
        let check_steps = RunLimits::default().check_steps;
        Self(Pool::new(database, policy, check_steps, environment))
    }

    /// Starts a new session. Without `access` it runs for the node itself.
    pub fn take(&self, access: Option<Access>, settings: &Settings) -> Result<Reader, Error> {
        let mut session = Session::new(Arc::clone(&self.0), SessionOptions::default(), access);
        session.settings = settings.for_reads();
        let session = session.connect().map_err(|(_, error)| error)?;
        Ok(Reader { session })
    }

    /// Whether a session without settings would not have to open a connection.
    pub fn has_spare(&self) -> bool {
        self.0.has_default_spare()
    }

    /// Removes the connections that are not in use. Dropping them closes them.
    pub fn remove_spares(&self) -> Vec<Spare> {
        self.0.remove_spares(usize::MAX)
    }
}

/// A session on a read-only connection. Dropping it closes the connection.
pub struct Reader {
    session: Box<SqlSession>,
}

// SAFETY: all clones of the session's `Rc`s are inside the session, and SQLite does not tie a
// connection without mutexes to a thread (see `Paused`).
unsafe impl Send for Reader {}

/// Why a reader could not run a request.
pub enum ReadFailure {
    /// The request writes.
    Writes,
    /// The connection has become unusable, for example after a rollback of the database.
    Connection(Error),
}

/// The result of a reader's batch.
pub type BatchRead = Result<Result<Vec<(StatementResult, Nanoseconds)>, Error>, ReadFailure>;

/// A batch after its time on the event loop.
pub enum BegunRead {
    /// It has ended.
    Ended((Reader, BatchRead)),
    /// It is long, or needs the disk.
    Paused(PausedRead),
}

/// A batch that has to continue on another thread.
pub struct PausedRead(Paused);

impl PausedRead {
    /// Runs it to its end.
    pub fn finish(self) -> ReturnedRead {
        let mut paused = self.0;
        paused.stopper.watch.leave();
        loop {
            match paused.resume(Duration::MAX) {
                Resumed::Paused(again) | Resumed::NeedsEventLoop(again) => paused = again,
                Resumed::Returned(returned) => return ReturnedRead(returned),
            }
        }
    }
}

/// A batch that has ended on another thread.
pub struct ReturnedRead(Returned);

impl ReturnedRead {
    /// Call it on the event loop, which reuses the stack.
    pub fn take_back(self) -> (Reader, BatchRead) {
        let mut stacks = STACKS.take();
        stacks.put_back(self.0.stack);
        STACKS.set(stacks);
        ended(self.0.finished)
    }
}

/// Stops a reader's statement from another thread.
#[derive(Clone)]
pub struct ReadStopper(Arc<Stopper>);

impl PartialEq for ReadStopper {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl ReadStopper {
    /// Ends the read snapshot. The read fails with "snapshot too old".
    pub fn end_snapshot(&self, reason: StopReason) {
        self.0.stop(reason);
    }

    /// Interrupts the read, whose result is no longer wanted.
    pub fn interrupt(&self) {
        self.0.stop(StopReason::Interrupted);
    }

    /// The reader's statement, if it has been running for long enough to be listed.
    pub fn running_statement(&self) -> Option<RunningStatement> {
        self.0.tracker.describe(None)
    }

    /// Stops the statement for an operator. Returns false unless it is running and has this id.
    pub fn cancel(&self, id: u64) -> bool {
        self.0.cancel_read(id)
    }
}

impl Reader {
    /// A handle that stops this reader's statements.
    pub fn stopper(&self) -> ReadStopper {
        ReadStopper(Arc::clone(self.session.stopper()))
    }

    /// A session of the node itself, on a new connection without the application's functions.
    pub fn connect(id: DatabaseId, database: &Database) -> Result<Self, Error> {
        ReaderPool::new(id, database, Environment::default()).take(None, &Settings::NONE)
    }

    /// Ends the session, and returns the connection to its pool unless memory is short.
    pub fn release(self) {
        if Pressure::now() != Pressure::High {
            drop(self.session.release());
        }
    }

    /// Begins a transaction, for a thread that uses the reader exclusively.
    pub fn begin(self, limits: RunLimits) -> Result<Direct, (Error, Option<Self>)> {
        let direct = Direct::new(self.session, limits, false);
        match direct.begin_read() {
            Ok(()) => Ok(direct),
            Err(error) => Err((error, Self::of(&direct))),
        }
    }

    /// Ends a transaction of [`Reader::begin`], and returns its reader.
    pub fn of(direct: &Direct) -> Option<Self> {
        direct.end_read().map(|session| Self { session })
    }

    /// Whether a rollback or the removal of the database has made it unusable.
    pub fn is_ended(&self) -> bool {
        self.session.is_ended()
    }

    /// Runs read-only statements in order.
    pub fn batch(&mut self, batch: Batch, limits: &RunLimits) -> BatchRead {
        self.session.stopper().watch.begin(limits, false, false);
        results_of(self.session.run_read_batch(batch))
    }

    /// Runs a batch on an event loop, for about as long as two thread switches would take.
    pub fn begin_batch(self, read: RequestId, batch: Batch, limits: &RunLimits) -> BegunRead {
        let limits = RunLimits {
            event_loop_time: Duration::from_micros(50),
            ..*limits
        };
        self.session.stopper().watch.begin(&limits, false, false);
        let mut stacks = STACKS.take();
        let begun = run::begin(&mut stacks, self.session, Work::Batch(batch), read, 0);
        STACKS.set(stacks);
        match begun {
            Begun::Finished(finished) => BegunRead::Ended(ended(finished)),
            Begun::Paused(paused) => BegunRead::Paused(PausedRead(paused)),
        }
    }

    /// Runs one statement, and returns at most `bytes_max` of rows, or SQLite's error. See
    /// [`needs_session`].
    pub fn query(
        &mut self,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
        limits: &RunLimits,
    ) -> Result<Result<RowBatch, Error>, ReadFailure> {
        let rows = self.gather(sql, parameters, limits, |bytes| {
            if bytes > bytes_max {
                Err(Error::result_too_large())
            } else {
                Ok(())
            }
        })?;
        Ok(rows.map(|(rows, _)| rows))
    }

    /// The same for a network client, whose rows count in the memory budget.
    pub fn query_counted(
        &mut self,
        sql: &str,
        bytes_max: usize,
        limits: &RunLimits,
    ) -> Result<Result<(RowBatch, Reservation), Error>, ReadFailure> {
        let mut memory = Reservation::default();
        let rows = self.gather(sql, &[], limits, |bytes| {
            if bytes > bytes_max {
                Err(Error::result_too_large())
            } else {
                Ok(memory.resize(bytes)?)
            }
        })?;
        Ok(rows.and_then(|(rows, bytes)| {
            memory.resize(bytes)?;
            Ok((rows, memory))
        }))
    }

    /// Returns the rows and their memory. Before each row, `admit` gets the memory so far.
    fn gather(
        &mut self,
        sql: &str,
        parameters: &[Value],
        limits: &RunLimits,
        mut admit: impl FnMut(usize) -> Result<(), Error>,
    ) -> Result<Result<(RowBatch, usize), Error>, ReadFailure> {
        let session = &mut self.session;
        let arrange = |wanted: ExpectedParameters<'_>| {
            check_read(&wanted, parameters)?;
            Ok(Cow::Borrowed(parameters))
        };
        let mut running = match session.start_rows(limits, sql, arrange) {
            Ok(running) => running,
            Err(stop) => return stopped_early(stop),
        };
        if running.columns.is_empty() {
            drop(session.end_statement(running));
            return Err(ReadFailure::Connection(Error::misuse(
                ffi::SQLITE_MISUSE,
                "a read at this level must be one statement that returns rows",
            )));
        }
        let mut batch = RowBatch {
            columns: Arc::clone(&running.columns),
            rows: Vec::new(),
            complete: true,
        };
        let mut bytes = 0;
        // Otherwise each step would switch stacks.
        let read = guarded(|| {
            while let Some((row, row_bytes)) = session.next_row(&mut running)? {
                admit(bytes)?;
                bytes += row_bytes;
                batch.rows.push(row);
            }
            Ok(())
        });
        let ended = session.end_statement(running);
        match read.and(ended) {
            Ok(()) => Ok(Ok((batch, bytes))),
            Err(error) => stopped_early(Stop::Failed(error)),
        }
    }
}

fn ended(finished: Finished) -> (Reader, BatchRead) {
    let session = finished.session;
    (Reader { session }, results_of(finished.outcome))
}

fn results_of(outcome: Outcome) -> BatchRead {
    match outcome {
        Outcome::NeedsWriteLock(_) => stopped_early(Stop::NeedsWriteLock),
        Outcome::Failed(error) => stopped_early(Stop::Failed(error)),
        Outcome::Reply(Reply::Batch { answers, .. }) => Ok(Ok(answers)),
        Outcome::Reply(other) => {
            unreachable!("a batch returns a result for each statement, not {other:?}")
        }
    }
}

/// The result of a read that has stopped early.
fn stopped_early<T>(stop: Stop) -> Result<Result<T, Error>, ReadFailure> {
    match stop {
        Stop::NeedsWriteLock => Err(ReadFailure::Writes),
        Stop::Failed(error) if error.code() & 0xff == ffi::SQLITE_IOERR => {
            Err(ReadFailure::Connection(error))
        }
        Stop::Failed(error) => Ok(Err(error)),
    }
}

/// Checks a single query that runs outside its client's session.
pub(crate) fn check_read(wanted: &ExpectedParameters<'_>, values: &[Value]) -> Result<(), Error> {
    if values.len() > wanted.parameters() {
        Err(too_many_parameters(wanted.parameters(), values.len()))
    } else if wanted.reads_counts() {
        Err(has_no_session())
    } else {
        Ok(())
    }
}

/// Whether a reader has rejected a query because only the client's session has its result.
pub fn needs_session(error: &Error) -> bool {
    *error == has_no_session()
}

fn has_no_session() -> Error {
    let what = "a read at this level has no last_insert_rowid(), changes() or data_version of its \
                session: use the level linearizable";
    Error::misuse(ffi::SQLITE_MISUSE, what)
}
