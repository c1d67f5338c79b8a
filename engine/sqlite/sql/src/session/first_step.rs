//! Starts a statement: the checks before its first step, and the bookkeeping after it.

use std::sync::Arc;

use ringlite_types::{Account, Error, SessionCounts, Value};
use rusqlite::ffi;

use super::change_capture::ChangeCapture;
use super::connection::SessionConnection;
use super::statistics::Statistics;
use super::{
    Session, SqlSession, Stop, adoption, attached, auto_vacuum, read_validation, statistics,
};
use crate::access::Access;
use crate::authorizer;
use crate::memory::{HEAP_IN_USE, is_heap_exceeded};
use crate::statement::{Control, Special, Statement, Step};
use crate::subject::Subject;
use crate::watch::RunLimits;

/// How often a statement may start again, as in SQLite after schema changes.
const START_ATTEMPTS_MAX: usize = 50;

impl SqlSession {
    /// Checks that a statement may run now.
    fn admit(&mut self, statement: &mut Statement) -> Result<(), Stop> {
        statement.renew()?;
        self.session
            .permissions
            .check(&self.connection, statement)?;
        self.deletion.check(statement)?;
        if self.session.options.is_transaction || self.was_borrowed {
            self.session
                .configuration
                .check_transaction_end(statement)?;
        }
        // SQLite counts the EXPLAIN of a write as a write, although it does not run it.
        if !statement.is_readonly() && !statement.explains() {
            let watch = self.connection.watch();
            if !watch.write_state.may_write() {
                return Err(Stop::NeedsWriteLock);
            }
            watch.write_state.note_write(statement.verb());
            if statement.control().is_none() {
                watch.transaction.note_change(statement.only_removes());
            }
            attached::share_conflicts(&self.connection);
        } else if statement.returns_rows() && self.can_release_lock() {
            self.connection.watch().begin_read_after_write();
        }
        if statement.optimizes() && self.connection.has_attached() {
            return Err(Stop::Failed(optimizes_while_attached()));
        }
        // The memory beyond the limit is for statements that return it.
        if statement.grows_connection() && is_heap_exceeded() {
            let (code, message) = (ffi::SQLITE_NOMEM, HEAP_IN_USE.into());
            return Err(Stop::Failed(Error::Sqlite { code, message }));
        }
        Ok(())
    }

    /// Whether the run has the write lock only for writes that have ended. A batch with a key keeps
    /// it to store its response, and a borrowed connection for its next statement.
    fn can_release_lock(&self) -> bool {
        self.connection.watch().write_state.keeps_used_lock()
            && !self.in_transaction()
            && !self.has_write_lock()
            && !self.was_borrowed
            && self.recording.key().is_none()
    }

    /// Binds the parameters and steps once. A write in a run that may not write stops before it has
    /// any effect.
    pub(super) fn start(
        &mut self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<Step, Stop> {
        let account = self
            .session
            .access
            .as_ref()
            .map_or(Account::NODE, Access::account);
        statement.begin_call(self.stopper(), account);
        let counts = self.connection.counts();
        let started = self.start_with_retries(statement, parameters, counts);
        if matches!(started, Err(Stop::NeedsWriteLock)) {
            self.connection.set_counts(counts);
            statement.postpone_call();
        } else if statement.may_change_schema() {
            // SQLite recompiles only those statements that read a table.
            self.statements.clear();
        }
        started
    }

    fn start_with_retries(
        &mut self,
        statement: &mut Statement,
        parameters: &[Value],
        mut counts: SessionCounts,
    ) -> Result<Step, Stop> {
        if statement.checks_integrity() {
            self.connection.reconnect_virtual_tables()?;
            // They may have written their buffers.
            counts = self.connection.counts();
        }
        for _ in 0..START_ATTEMPTS_MAX {
            self.connection.set_counts(counts);
            if let Some(step) = self.try_start(statement, parameters)? {
                return Ok(step);
            }
        }
        let what = "the statement was recompiled repeatedly without running: retry it";
        Err(Error::misuse(ffi::SQLITE_SCHEMA, what).into())
    }

    /// One attempt of [`SqlSession::start`]. `None` if the statement was reset and has to be
    /// started again.
    fn try_start(
        &mut self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<Option<Step>, Stop> {
        self.recording.note_statement(statement);
        (self.session.configuration).before_statement(&self.connection, statement)?;
        self.admit(statement)?;
        if statement.special().is_some() {
            if self.in_transaction() {
                attached::take_snapshots(&self.connection)?;
            }
            let stepped = self.step_special(statement, parameters);
            return if is_outdated_snapshot(&stepped) && self.renew_snapshot()? {
                Ok(None)
            } else {
                stepped.map(Some).map_err(|error| stop_of(statement, error))
            };
        }
        let connection = &self.connection;
        let binds_first = bind_before_snapshots(connection, statement, parameters)?;
        // A savepoint reads nothing, and its snapshots could only make a later write conflict.
        let is_savepoint = matches!(statement.control(), Some(Control::Savepoint));
        let takes_snapshots = !is_savepoint && attached::take_snapshots(connection)?;
        if !binds_first {
            statement.bind(parameters)?;
        }
        let is_captured = before_step(connection, &mut self.capture, statement);
        let statistics = statistics::before_optimize(connection, statement);
        let recompilations = statement.recompilations();
        let (watch, is_costly) = (connection.watch(), statement.is_costly());
        let step =
            || (is_captured.clone()).and_then(|_| step_past_drop_count(connection, statement));
        let may_commit = is_savepoint && connection.has_write_lock();
        let stepped = watch.first_step(connection.sqlite(), is_costly, takes_snapshots, step);
        if may_commit && stepped.is_err() {
            connection.finish_failed_release();
        }
        if stepped.is_err() && !statement.is_readonly() && !statement.is_write_of_rows() {
            connection.forget_failed_schema_change();
        }
        // A BEGIN or SAVEPOINT has taken no snapshot, and must not run twice.
        let is_recompiled = statement.recompilations() > recompilations && !self.in_transaction();
        if self.must_restart(statement, &stepped, takes_snapshots && is_recompiled)? {
            return Ok(None);
        }
        count_changes(&self.connection, statement, is_captured.is_ok(), &stepped);
        let step = self.note_first_step(statement, stepped)?;
        self.after_step(statement, is_captured == Ok(true), &statistics)?;
        if step == Step::Done {
            self.connection.end_implicit(statement, None)?;
        }
        Ok(Some(step))
    }

    /// Adds what has to commit with a statement that has made its changes.
    fn after_step(
        &self,
        statement: &mut Statement,
        is_captured: bool,
        before: &Statistics,
    ) -> Result<(), Error> {
        let mut added = statistics::after_step(&self.connection, statement, before);
        if is_captured {
            added = added.and_then(|()| self.capture.after_step(statement));
        }
        added.inspect_err(|_| self.connection.undo(statement))
    }

    /// Whether a statement has to start again after its first step. If so, it has been reset.
    /// `was_recompiled`: it was recompiled in the step that took the snapshots of all databases.
    fn must_restart(
        &mut self,
        statement: &mut Statement,
        stepped: &Result<Step, Error>,
        was_recompiled: bool,
    ) -> Result<bool, Stop> {
        if was_recompiled
            && statement.is_readonly()
            && self.connection.watch().placement.is_off_loop()
        {
            // The schema has changed. During the recompilation the run has moved to a worker, so
            // its snapshots were not taken at the same moment. A write needs no retry, because no
            // other session commits meanwhile.
            drop(self.connection.reset(statement));
            return Ok(true);
        }
        if statement.take_outdated() {
            drop(self.connection.reset(statement));
            return Ok(true);
        }
        if is_outdated_snapshot(stepped) {
            drop(self.connection.reset(statement));
            return Ok(self.renew_snapshot()?);
        }
        Ok(false)
    }

    /// Runs a statement that Ringlite implements, wholly or in part.
    fn step_special(
        &mut self,
        statement: &mut Statement,
        parameters: &[Value],
    ) -> Result<Step, Error> {
        statement.bind(parameters)?;
        let (connection, access) = (&self.connection, self.session.access.as_ref());
        match statement.special() {
            Some(Special::DeleteDatabase) => {
                let is_first = !self.reads.has_statements();
                self.deletion
                    .request(connection, is_first)
                    .map(|()| Step::Done)
            }
            Some(Special::AdoptVirtualTable(value)) => {
                adoption::adopt_virtual_table(connection, value).map(|()| Step::Done)
            }
            Some(Special::Capture(pragma)) => self.capture.configure(
                connection,
                &mut self.session.configuration,
                statement,
                pragma,
            ),
            _ => {
                attached::admit(connection, access, statement, parameters)?;
                let stepped = self.attachments.step(connection, statement);
                self.capture.forget_check();
                self.session.permissions.reload(connection, access);
                stepped
            }
        }
    }

    /// Records the effects of a statement's first step on the session.
    fn note_first_step(
        &mut self,
        statement: &mut Statement,
        stepped: Result<Step, Error>,
    ) -> Result<Step, Stop> {
        self.reads.note_statement(statement.control());
        self.deletion.note_statement(&self.connection, statement);
        let stepped = stepped.map_err(|error| stop_of(statement, error));
        if stepped.is_ok() {
            self.session.permissions.note_used(statement);
            self.session
                .configuration
                .note_statement(&self.connection, statement)?;
        }
        if matches!(stepped, Ok(Step::Done))
            && let Some(mut vacuum) = auto_vacuum::vacuum_after(&self.connection, statement)?
        {
            self.start(&mut vacuum, &[])?;
        }
        stepped
    }

    /// Moves the open transaction to the newest snapshot, if all its reads have the same results
    /// there. Otherwise the transaction is unchanged, and the result is false.
    fn renew_snapshot(&mut self) -> Result<bool, Error> {
        if !self.reads.can_validate(&self.connection) {
            return Ok(false);
        }
        let mut newest = self.connect_for_validation()?;
        newest.refresh_schemas();
        let renewed = self.reads.renew(&self.connection, &newest.connection);
        drop(newest.release());
        renewed
    }

    /// A session with the same user, settings and counts, which sees the newest snapshot.
    fn connect_for_validation(&self) -> Result<Box<Self>, Error> {
        let own = &self.session;
        // A name that refers to a temporary table here may refer to a forbidden table there.
        let mut session = Session::new(Arc::clone(&own.pool), own.options, own.access.clone());
        session.settings = authorizer::settings(self.connection.sqlite());
        (session.cache_size, session.counts) = (own.cache_size, own.counts);
        // The run must not move to a worker while it opens a connection.
        self.connection.watch().commits.set_committing(true);
        let newest = session.connect();
        self.connection.watch().commits.set_committing(false);
        let newest = newest.map_err(|(_, error)| error)?;
        let limits = RunLimits {
            statement_time: read_validation::TIME_MAX,
            ..RunLimits::default()
        };
        newest.connection.watch().begin(&limits, false, false);
        // It has no coroutine, so a read that calls a slow function counts as changed.
        newest.connection.watch().placement.stay();
        Ok(newest)
    }
}

/// Prepares the transaction for a statement's first step. Returns whether its changes are captured.
fn before_step(
    connection: &SessionConnection,
    capture: &mut ChangeCapture,
    statement: &Statement,
) -> Result<bool, Error> {
    let is_captured = capture.before_step(connection, statement)?;
    statistics::before_step(connection, statement)?;
    if connection.postpones_commit() && statement.changes_rows_or_schema() {
        connection.begin_implicit(statement)?;
    }
    if statement.triggers_read_changes() && statement.is_write_of_rows() && !statement.explains() {
        connection.begin_implicit(statement)?;
        connection.use_own_changes()?;
    }
    Ok(is_captured)
}

/// After a write, SQLite's own `changes()` is the session's, unless the write has failed before
/// SQLite could run it: in its preparation, or in a recompilation, which leaves the count alone.
fn count_changes(
    connection: &SessionConnection,
    statement: &Statement,
    was_prepared: bool,
    stepped: &Result<Step, Error>,
) {
    if !statement.is_write_of_rows() || statement.explains() {
        return;
    }
    if !was_prepared {
        connection.count_no_changes();
    } else if stepped.is_ok() || !statement.is_expired() {
        connection.change_counts().note_write();
    }
}

/// Binding can move the run to a worker, and so can the recompilation that some bindings cause.
/// Both have to finish before it returns to the event loop for the snapshots of a query. Returns
/// whether that applies, in which case the parameters are now bound.
fn bind_before_snapshots(
    connection: &SessionConnection,
    statement: &mut Statement,
    parameters: &[Value],
) -> Result<bool, Error> {
    let applies = connection.has_attached()
        && !connection.in_transaction()
        && statement.is_readonly()
        && statement.parameters() > 0;
    if applies {
        statement.bind(parameters)?;
        statement.compile_for_bindings()?;
    }
    Ok(applies)
}

/// The first step of a statement. With `count_changes`, a DROP returns a row when it has
/// emptied a parent table. A reset then would commit the deletion and keep the table.
fn step_past_drop_count(
    connection: &SessionConnection,
    statement: &mut Statement,
) -> Result<Step, Error> {
    let step = connection.step_only(statement)?;
    let is_drop = matches!(statement.subject(), Some(Subject::DropTable(_)));
    if step == Step::Row && is_drop && !statement.explains() {
        connection.step_only(statement)
    } else {
        Ok(step)
    }
}

fn stop_of(statement: &Statement, error: Error) -> Stop {
    match error {
        // Another session on this node holds the write lock, so the run has to wait for it.
        Error::Sqlite {
            code: ffi::SQLITE_BUSY,
            ..
        } if !statement.is_readonly() => Stop::NeedsWriteLock,
        error => Stop::Failed(error),
    }
}

/// Whether a transaction cannot write because others have committed since it read.
fn is_outdated_snapshot(stepped: &Result<Step, Error>) -> bool {
    let code = stepped.as_ref().err().map(Error::code);
    code == Some(ffi::SQLITE_BUSY_SNAPSHOT)
}

/// Such a statement commits while it runs. With several databases, each commit blocks the event
/// loop until SQLite returns, which may be much later.
fn optimizes_while_attached() -> Error {
    Error::misuse(
        ffi::SQLITE_ERROR,
        "\"optimize\" cannot run while databases are attached: detach them, or use another session",
    )
}
