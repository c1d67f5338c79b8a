//! A session on a connection: its running query and its open transaction.
//!
//! [`SqlSession`] only coordinates. Each of its parts has its own module and private state, and
//! gets its dependencies as parameters. The coordinating code is in:
//!
//! - this file, which dispatches a run's work;
//! - `pool.rs`, which joins a [`Session`] and a connection, and separates them;
//! - `execution.rs` and `batch.rs`, for single statements, scripts, queries and batches;
//! - `keyed_batch.rs`, for batches with an idempotency key;
//! - `first_step.rs`, through which every statement of a client starts;
//! - `exclusive.rs`, for threads that have the session to themselves.

mod adoption;
mod atomic_batch;
mod attached;
mod auto_vacuum;
mod batch;
mod change_capture;
mod configuration;
mod connection;
mod connection_setup;
mod cursor;
mod deferred_violations;
mod deletion;
mod exclusive;
mod execution;
mod exposure;
mod first_step;
mod key_table;
mod keyed_batch;
mod own_state;
mod permissions;
mod pool;
mod prepared;
mod read_validation;
mod recording;
mod replay;
mod request_scope;
mod savepoint;
mod script;
mod statement_cache;
mod statistics;
mod value;
mod virtual_tables;

use std::sync::Arc;
use std::time::Instant;

use attached::Attachments;
use change_capture::ChangeCapture;
use connection::SessionConnection;
use cursor::Cursor;
use deletion::Deletion;
pub(super) use exclusive::Running;
pub use exclusive::{ExpectedParameters, managed_transaction_error};
use key_table::KeyTable;
use pool::Cached;
pub use pool::Spare;
pub(super) use pool::{IdleSession, Pool};
use read_validation::ReadValidation;
use recording::Recording;
use ringlite_replica::request::{ConnectionState, Outcome};
use ringlite_types::pragmas::Settings;
use ringlite_types::{Error, RecordedWork, Reply, SessionCounts, Work};
use rusqlite::ffi;
pub use statement_cache::CACHED_TEXT_BYTES_MAX;
use statement_cache::Statements;
pub(super) use value::Session;

use super::counts;
use super::schemas::SessionDatabase;
use super::watch::Stopper;

/// The number of rows, and of their bytes, between two checks whether the run must pause or stop.
const PAUSE_ROWS: usize = 64;
const PAUSE_BYTES: usize = 64 << 10;

/// Why a run stops early.
pub(super) enum Stop {
    NeedsWriteLock,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A session with a connection. Dropping it rolls back its transaction, and closes the connection.
///
/// Only `session` and the parts of [`Cached`] outlast [`SqlSession::release`].
pub(super) struct SqlSession {
    /// The running query.
    cursor: Option<Cursor>,
    /// Whether no transaction was open after one of the run's statements.
    was_outside: bool,
    attachments: Attachments,
    reads: ReadValidation,
    deletion: Deletion,
    recording: Recording,
    /// Whether an application thread is using it.
    pub(super) was_borrowed: bool,
    was_exposed: bool,
    /// Whether it runs a closure, a procedure or an atomic batch. What such a transaction leaves in
    /// the connection does not reach the session's next one.
    is_isolated: bool,
    /// The time of its last use, unless it has dropped its caches since.
    pub(super) cached_since: Option<Instant>,
    capture: ChangeCapture,
    keys: KeyTable,
    statements: Statements,
    // After the parts that hold statements, so that it is dropped after them.
    connection: Box<SessionConnection>,
    pub(super) session: Box<Session>,
}

impl SqlSession {
    fn new(session: Box<Session>, cached: Cached) -> Self {
        Self {
            cursor: None,
            was_outside: false,
            attachments: Attachments::default(),
            reads: ReadValidation::new(session.options.repeats_reads),
            deletion: Deletion::default(),
            recording: Recording::default(),
            was_borrowed: false,
            was_exposed: false,
            is_isolated: false,
            cached_since: None,
            capture: cached.capture,
            keys: cached.keys,
            statements: cached.statements,
            connection: cached.connection,
            session,
        }
    }

    fn into_parts(self) -> (Box<Session>, Cached) {
        let cached = Cached {
            statements: self.statements,
            capture: self.capture,
            keys: self.keys,
            connection: self.connection,
        };
        (self.session, cached)
    }

    /// Replaces all settings of the connection.
    pub(super) fn set_settings(&mut self, wanted: &Settings) -> Result<(), Error> {
        self.session.configuration.replace(&self.connection, wanted)
    }

    /// Keeps the effects of the next transaction out of the session, which gets these settings.
    pub(super) fn isolate(&mut self, settings: Option<&Settings>) -> Result<(), Error> {
        self.is_isolated = true;
        if let Some(settings) = settings {
            self.set_settings(settings)?;
            self.session.settings = super::authorizer::settings(self.connection.sqlite());
        }
        Ok(())
    }

    /// Makes the session continue from these counts, for a new client.
    pub(super) fn set_counts(&mut self, counts: SessionCounts) {
        self.session.configuration.forget_use();
        self.connection.set_counts(counts);
    }

    /// Whether the open transaction has used a permission that has since been revoked.
    pub(super) fn has_used_revoked_permission(&self) -> bool {
        let is_revoked = |access| {
            self.session
                .permissions
                .has_used_revoked(&self.connection, access)
        };
        self.in_transaction() && self.session.access.as_ref().is_some_and(is_revoked)
    }

    /// The handle with which other threads stop the session's runs.
    pub(super) fn stopper(&self) -> &Arc<Stopper> {
        self.connection.stopper()
    }

    /// Makes the next run record its progress as this tagged write. Returns the work to run.
    pub(super) fn record(&mut self, recorded: RecordedWork) -> Work {
        self.recording
            .set_write(&self.connection, self.session.access.as_ref(), recorded)
    }

    /// Runs one unit of work, within the limits that were given to the session's watch.
    pub(super) fn run(&mut self, work: Work) -> Outcome {
        if work != Work::Continue {
            self.connection.watch().forget_stop();
        }
        self.begin_run();
        let outcome = match self.run_work(work) {
            Outcome::Failed(error) => Outcome::Failed(self.connection.explain(error)),
            outcome => outcome,
        };
        self.recording
            .end_run(&self.connection, self.cursor.is_some(), outcome)
    }

    fn begin_run(&mut self) {
        self.was_outside = false;
        self.attachments.begin_run();
        self.reads.begin_run();
        self.deletion.begin_run();
        self.refresh_permissions();
    }

    fn refresh_permissions(&mut self) {
        let session = &mut *self.session;
        (session.permissions).refresh(&self.connection, session.access.as_ref());
    }

    fn run_work(&mut self, mut work: Work) -> Outcome {
        if let Work::Batch(batch) = &mut work
            && let Some(counts) = batch.counts.take()
        {
            self.set_counts(*counts);
        }
        if work.may_have_write_id() {
            if let Err(error) = self.end_query() {
                return Outcome::Failed(error);
            }
            match self.look_up_key(&work) {
                Ok(()) => {}
                Err(Stop::NeedsWriteLock) => return Outcome::NeedsWriteLock(work),
                Err(Stop::Failed(error)) if error.is_retryable() => return Outcome::Failed(error),
                // An earlier attempt may have committed, which the error would deny.
                Err(Stop::Failed(_)) => return Outcome::Reply(Reply::Expired),
            }
            let access = self.session.access.as_ref();
            let declares_types = self.session.options.declares_types;
            if let Some(outcome) =
                (self.recording).begin_run(&self.connection, access, declares_types, &mut work)
            {
                return self.unless_stopped_after_commit(outcome);
            }
        }
        let result = match work {
            Work::Connect { .. } => unreachable!("a connected session is not connected again"),
            Work::Borrow | Work::Closure => unreachable!("a borrowed session runs no work here"),
            // It has no record, and the shard has not lent a connection for it.
            Work::Call { name, .. } => Err(Error::no_procedure(&name)),
            Work::Recorded(_) => unreachable!("the recording was set up before the run"),
            Work::Abandon(_) => unreachable!("the replica turns it into a rollback"),
            Work::Resume(counts) => {
                self.set_counts(counts);
                Ok(Reply::no_rows())
            }
            Work::Prepare { sql, allow_tail } => self.prepare(&sql, allow_tail),
            Work::Finalize(id) => self.finalize(id),
            Work::Continue => self.fetch(),
            Work::Interrupt => self.end_query().map(|()| Reply::Done),
            Work::Abort => self.abort(),
            Work::Execute(source) => return self.execute(source),
            Work::Query { source, limit } => return self.query(source, limit),
            Work::Batch(batch) => {
                self.is_isolated |= batch.is_atomic;
                let outcome = self.batch(batch);
                return self.store_response(outcome);
            }
        };
        match result {
            Ok(reply) => Outcome::Reply(reply),
            Err(error) => Outcome::Failed(error),
        }
    }

    /// Ends the running query, and rolls back the open transaction.
    fn abort(&mut self) -> Result<Reply, Error> {
        // The rollback must follow even if ending the query fails.
        let _ = self.end_query();
        self.connection.roll_back().map(|()| Reply::Done)
    }

    /// The session's databases, with the main one first.
    pub(super) fn databases(&self) -> Arc<[SessionDatabase]> {
        self.connection.databases()
    }

    /// Whether the session holds the write lock of any of its databases.
    pub(super) fn has_write_lock(&self) -> bool {
        self.connection.has_write_lock()
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.connection.in_transaction()
    }

    /// Whether a WAL rollback, or the removal of the database, has invalidated the connection.
    pub(super) fn is_ended(&self) -> bool {
        self.connection.is_ended()
    }

    /// The state of the connection after a run.
    pub(super) fn connection_state(&self) -> ConnectionState {
        // First, because it may load the schema, which takes a snapshot.
        let has_temporary_objects = !self.is_isolated && self.connection.has_temporary_objects();
        let databases = self.databases();
        let mut snapshots = self.attachments.detached_snapshots().clone();
        self.connection.add_snapshots(&mut snapshots);
        let states = databases
            .iter()
            .map(|at| self.connection.transaction_state(&at.schema));
        let state = states.max().unwrap_or(ffi::SQLITE_TXN_NONE);
        ConnectionState {
            in_transaction: self.in_transaction(),
            was_outside: self.was_outside,
            has_snapshot: state != ffi::SQLITE_TXN_NONE,
            has_write_lock: state == ffi::SQLITE_TXN_WRITE,
            is_renewed: self.reads.is_renewed(),
            ends_database: self.deletion.is_committed(),
            snapshots,
            attached: databases[1..].iter().map(|at| at.id).collect(),
            has_temporary_objects,
            counts: Some(counts::or_zero(self.connection.counts())),
        }
    }
}

/// dqlite reports this with code 0, after which the Go driver treats the connection as broken,
/// three times over.
fn empty_statement() -> Error {
    Error::misuse(ffi::SQLITE_ERROR, "empty statement")
}

pub(super) fn too_many_parameters(takes: usize, given: usize) -> Error {
    Error::Misuse {
        what: format!("the statement takes {takes} parameters, and {given} were given"),
        code: ffi::SQLITE_RANGE,
    }
}
