//! A connection that only reads, for any thread.

use std::borrow::Cow;
use std::sync::Arc;

use ringlite_replica::{
    DatabaseId, Error,
    request::{Batch, BatchAnswer, Nanoseconds, Outcome, Reply, StopReason},
    rows::{RowBatch, Value},
};
use ringlite_vfs::Database;
use rusqlite::ffi;

use super::RunLimits;
use super::access::Access;
use super::direct::Direct;
use super::session::{SqlSession, Stop, Wanted, too_many_parameters};
use super::settings::Environment;
use super::watch::Stopper;
use crate::machine::memory::Reservation;

/// A read-only connection, which sees what is committed.
pub struct Reader {
    session: Box<SqlSession>,
}

// SAFETY: all shares of the session's `Rc`s are inside the session, and SQLite does not tie a
// connection without mutexes to a thread (see `Paused`).
unsafe impl Send for Reader {}

/// Why a read has given nothing.
pub enum ReadFailure {
    /// It is not a read.
    Writes,
    /// The connection is of no more use, for instance because of a roll-back.
    Connection(Error),
}

/// Ends what a reader is at, from another thread.
pub struct ReadStopper(Arc<Stopper>);

impl ReadStopper {
    /// The snapshot is needed no longer: the read gets "snapshot too old".
    pub(crate) fn end_snapshot(&self) {
        self.0.stop(StopReason::SnapshotTooOld);
    }

    /// Nobody needs the answer, or wants to wait for it.
    pub fn interrupt(&self) {
        self.0.stop(StopReason::Interrupted);
    }
}

impl Reader {
    pub fn stopper(&self) -> ReadStopper {
        ReadStopper(Arc::clone(self.session.stopper()))
    }

    /// Gives a new reader what all sessions of its node have.
    pub(crate) fn follow(&mut self, environment: &Environment) -> Result<(), Error> {
        self.session.follow(environment)
    }

    pub fn connect(id: DatabaseId, database: &Database) -> Result<Self, Error> {
        let session = Box::new(SqlSession::connect_reader(id, database)?);
        Ok(Self { session })
    }

    /// Begins a transaction on it, for a thread that has it to itself.
    pub fn begin(self, limits: RunLimits) -> Result<Direct, (Error, Option<Self>)> {
        let direct = Direct::new(self.session, limits, false);
        match direct.begin_read() {
            Ok(()) => Ok(direct),
            Err(error) => Err((error, Self::of(&direct))),
        }
    }

    /// Takes it back, and ends the transaction.
    pub fn of(direct: &Direct) -> Option<Self> {
        direct.end_read().map(|session| Self { session })
    }

    /// From now on it reads for somebody else, or for the node itself.
    pub(crate) fn run_for(&mut self, access: Option<Access>) {
        self.session.stopper().watch.forget_stop();
        self.session.run_for(access);
    }

    /// Whether it may read for others.
    pub(crate) fn is_as_new(&self) -> bool {
        self.session.is_as_new()
    }

    /// Whether a roll-back, or the end of the database, has made it useless.
    pub(crate) fn is_ended(&self) -> bool {
        self.session.is_ended()
    }

    /// Runs statements that read, one after the other.
    pub fn batch(
        &mut self,
        batch: Batch,
        limits: &RunLimits,
    ) -> Result<Result<Vec<(BatchAnswer, Nanoseconds)>, Error>, ReadFailure> {
        self.session.stopper().watch.begin(limits, false, false);
        match self.session.batch_here(batch) {
            Outcome::NeedsWriteLock(_) => answered(Stop::NeedsWriteLock),
            Outcome::Failed(error) => answered(Stop::Failed(error)),
            Outcome::Reply(Reply::Batch { answers, .. }) => Ok(Ok(answers)),
            Outcome::Reply(other) => unreachable!("a batch has an answer each, and not {other:?}"),
        }
    }

    /// Runs one statement that gives rows, at most `bytes_max` of them. The answer are they, or
    /// what SQLite says is wrong with it. `is_own`: it may ask what its session has written last.
    pub fn query(
        &mut self,
        sql: &str,
        parameters: &[Value],
        bytes_max: usize,
        limits: &RunLimits,
        is_own: bool,
    ) -> Result<Result<RowBatch, Error>, ReadFailure> {
        let rows = self.gather(sql, parameters, limits, is_own, |bytes| {
            match bytes > bytes_max {
                true => Err(Error::result_too_large()),
                false => Ok(()),
            }
        })?;
        Ok(rows.map(|(rows, _)| rows))
    }

    /// The same for a network client, whose rows count in the memory budget.
    pub(crate) fn query_counted(
        &mut self,
        sql: &str,
        bytes_max: usize,
        limits: &RunLimits,
    ) -> Result<Result<(RowBatch, Reservation), Error>, ReadFailure> {
        let mut memory = Reservation::default();
        let rows = self.gather(sql, &[], limits, true, |bytes| match bytes > bytes_max {
            true => Err(Error::result_too_large()),
            false => Ok(memory.resize(bytes)?),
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
        is_own: bool,
        mut admit: impl FnMut(usize) -> Result<(), Error>,
    ) -> Result<Result<(RowBatch, usize), Error>, ReadFailure> {
        let session = &mut self.session;
        let arrange = |wanted: Wanted<'_>| match parameters.len() > wanted.parameters() {
            true => Err(too_many_parameters(wanted.parameters(), parameters.len()).into()),
            false if !is_own && wanted.asks_session() => Err(Stop::NeedsWriteLock),
            false => Ok(Cow::Borrowed(parameters)),
        };
        let mut running = match session.query_here(limits, sql, arrange) {
            Ok(running) => running,
            Err(stop) => return answered(stop),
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
        let read = loop {
            match session.next_row(&mut running) {
                Ok(Some((row, row_bytes))) => {
                    if let Err(error) = admit(bytes) {
                        break Err(error);
                    }
                    bytes += row_bytes;
                    batch.rows.push(row);
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        let ended = session.end_statement(running);
        match read.and(ended) {
            Ok(()) => Ok(Ok((batch, bytes))),
            Err(error) => answered(Stop::Failed(error)),
        }
    }
}

/// What it means for a read that it has stopped early.
fn answered<T>(stop: Stop) -> Result<Result<T, Error>, ReadFailure> {
    match stop {
        Stop::NeedsWriteLock => Err(ReadFailure::Writes),
        Stop::Failed(error) if error.code() & 0xff == ffi::SQLITE_IOERR => {
            Err(ReadFailure::Connection(error))
        }
        Stop::Failed(error) => Ok(Err(error)),
    }
}
