//! Runs statements for a thread that has exclusive use of the session: a reader thread, or an
//! application thread that has borrowed the connection.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use ringlite_types::{Column, Error, Executed, RowBatch, Value, WriteId};
use rusqlite::{Connection, ffi};

use super::script::Script;
use super::statement_cache::{Home, Ready};
use super::{SqlSession, Stop, exposure};
use crate::authorizer::Exposure;
use crate::progress;
use crate::statement::{Control, Statement, Step};
use crate::watch::RunLimits;

/// A statement that has started, and whose rows are read one by one.
pub(crate) struct Running {
    statement: Statement,
    home: Home,
    pub(crate) columns: Arc<[Column]>,
    step: Step,
    /// Whether the current row has been returned.
    is_read: bool,
}

/// The parameters that a compiled statement expects.
pub struct ExpectedParameters<'a>(&'a Statement);

impl ExpectedParameters<'_> {
    /// The number of parameters.
    pub fn parameters(&self) -> usize {
        self.0.parameters() as usize
    }

    /// The name of a parameter, with its prefix. Parameters are numbered from 1.
    pub fn name(&self, number: usize) -> Option<String> {
        self.0.parameter_name(number)
    }

    /// Whether the statement calls `changes()`, `last_insert_rowid()` or a similar function.
    pub(crate) fn reads_counts(&self) -> bool {
        self.0.reads_counts() && self.0.is_readonly()
    }
}

impl SqlSession {
    /// Runs a single statement to its first row, with the values that `arrange` returns.
    pub(crate) fn start_rows<'a>(
        &mut self,
        limits: &RunLimits,
        sql: &str,
        arrange: impl FnOnce(ExpectedParameters<'_>) -> Result<Cow<'a, [Value]>, Stop>,
    ) -> Result<Running, Stop> {
        self.begin_statement(limits);
        let mut ready = self.only_statement(sql)?;
        let started = arrange(ExpectedParameters(&ready.statement))
            .and_then(|values| self.start(&mut ready.statement, &values));
        match started {
            Ok(step) => Ok(Running {
                columns: ready.statement.columns(),
                statement: ready.statement,
                home: ready.home,
                step,
                is_read: false,
            }),
            Err(stop) => {
                self.put_back(ready.statement, ready.home);
                Err(self.explain_stop(stop))
            }
        }
    }

    /// Runs a single statement that returns no rows.
    pub(crate) fn execute_statement(
        &mut self,
        limits: &RunLimits,
        sql: &str,
        arrange: impl FnOnce(ExpectedParameters<'_>) -> Result<Vec<Value>, Error>,
    ) -> Result<Executed, Stop> {
        self.begin_statement(limits);
        let ready = self.only_statement(sql)?;
        let values = match arrange(ExpectedParameters(&ready.statement)) {
            Ok(values) => values,
            Err(error) => {
                self.put_back(ready.statement, ready.home);
                return Err(error.into());
            }
        };
        self.execute_one(ready, &values)
            .map_err(|stop| self.explain_stop(stop))?;
        Ok(self.connection.executed_counts())
    }

    /// Runs statements that return no rows and take no parameters.
    pub(crate) fn execute_script(&mut self, limits: &RunLimits, sql: &str) -> Result<(), Stop> {
        self.begin_statement(limits);
        let (script, mut from) = (Script::new(sql)?, 0);
        while let Some(ready) = self.take_text(&script, from)? {
            from = ready.end;
            if let Err(error) = reject_control(&ready.statement) {
                self.put_back(ready.statement, ready.home);
                return Err(error.into());
            }
            self.execute_one(ready, &[])
                .map_err(|stop| self.explain_stop(stop))?;
            if script.continues_after(from) {
                self.continue_script()
                    .map_err(|error| self.connection.explain(error))?;
            }
        }
        Ok(())
    }

    /// Compiles a statement, and caches it for its first run.
    pub(crate) fn prepare_cached(&mut self, limits: &RunLimits, sql: &str) -> Result<(), Stop> {
        self.begin_statement(limits);
        let ready = self.only_statement(sql)?;
        self.put_back(ready.statement, ready.home);
        Ok(())
    }

    /// Gives the calling thread exclusive use of the session.
    pub(crate) fn begin_direct(&self, limits: &RunLimits, may_write: bool) {
        self.connection.watch().forget_stop();
        self.connection.watch().begin(limits, may_write, may_write);
        self.connection
            .watch()
            .placement
            .set_may_block(limits.threads_may_block);
    }

    /// Whether the transaction that was open before the last run is still open.
    pub(crate) fn is_same_transaction(&self) -> bool {
        self.in_transaction() && !self.was_outside
    }

    /// The time since the last statement began.
    pub(crate) fn run_time(&self) -> Duration {
        self.connection.watch().clock.run_time()
    }

    /// Begins or ends a read transaction, without the session's bookkeeping.
    pub(crate) fn hold_snapshot(&mut self, begins: bool) -> Result<(), Error> {
        if begins {
            (self.session.configuration).apply_foreign_keys(&self.connection, false)?;
        }
        self.connection.hold_snapshot(begins)
    }

    /// Runs a statement with which the node begins or ends a transaction.
    pub(crate) fn run_control(&mut self, limits: &RunLimits, sql: &str) -> Result<(), Error> {
        self.begin_statement(limits);
        let ready = self.take_only(sql)?;
        self.execute_one(ready, &[]).map_err(|stop| match stop {
            Stop::Failed(error) => self.connection.explain(error),
            Stop::NeedsWriteLock => {
                Error::misuse(ffi::SQLITE_BUSY, "another transaction holds the write lock")
            }
        })
    }

    /// Ends the open transaction. It is rolled back if it was stopped.
    pub(crate) fn end_transaction(
        &mut self,
        limits: &RunLimits,
        commits: bool,
    ) -> Result<Executed, Error> {
        let ended = match self.connection.watch().stop_error() {
            _ if !self.in_transaction() => Err(Error::rolled_back_earlier()),
            Some(stopped) => Err(stopped),
            None if commits => self.commit(limits),
            None => Ok(()),
        };
        if self.in_transaction() {
            // If even this fails, the connection has been invalidated, which ends its transaction.
            drop(self.run_control(limits, "ROLLBACK"));
        }
        match ended {
            Err(_) if !commits => Ok(Executed::default()),
            ended => ended.map(|()| self.connection.executed_counts()),
        }
    }

    /// SQLite checks for an interrupt once more after it has committed, which is too late.
    fn commit(&mut self, limits: &RunLimits) -> Result<(), Error> {
        let before = self.connection.watch().commits.count();
        match self.run_control(limits, "COMMIT") {
            Err(stop)
                if stop.is_interrupt() && self.connection.watch().commits.count() > before =>
            {
                Ok(())
            }
            committed => committed,
        }
    }

    /// Runs the COMMIT of a borrowed connection as the write `id`. A procedure has an `output`.
    pub(crate) fn commit_as<T>(
        &mut self,
        id: Option<WriteId>,
        output: Option<&RowBatch>,
        commit: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let Some(id) = id else {
            return commit(self);
        };
        let counts = self.connection.executed_counts();
        let progress = match output.filter(|_| !mutation!(OutputNotRecorded)) {
            Some(output) => progress::output(counts, output),
            None => progress::executed(counts),
        };
        self.connection.watch().commits.record_with(id, &progress);
        let committed = commit(self);
        self.connection.watch().commits.record_as(None);
        committed
    }

    /// Whether another caller's transaction may follow on this connection. Application code that
    /// has had the `rusqlite::Connection` may have changed it in any way.
    pub(crate) fn is_reusable(&self) -> bool {
        !self.was_exposed
            && !self.connection.has_own_state()
            && !self.connection.has_unsure_memory()
    }

    /// Calls `work` with the connection. The outer error is its panic.
    pub(crate) fn expose<T>(
        &mut self,
        limits: &RunLimits,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> std::thread::Result<Result<T, Error>> {
        self.begin_statement(limits);
        let exposure = match self.prepare_exposure() {
            Ok(prepared) => prepared,
            Err(error) => return Ok(Err(error)),
        };
        self.was_exposed = true;
        let exposed = exposure::run(&self.connection, exposure, work);
        // It may have changed the schema.
        self.statements.clear();
        if self.connection.watch().has_failed_comparison() {
            let error = self
                .connection
                .joint()
                .roll_back_failed_comparison(self.connection.sqlite());
            return exposed.result.map(|_| Err(error));
        }
        let settled = if exposed.has_rolled_back {
            // A SAVEPOINT may have begun another transaction since.
            self.abort().and(Err(Error::rolled_back_earlier()))
        } else {
            Ok(())
        };
        let result = exposed
            .result?
            .map_err(|error| self.connection.explain(error));
        Ok(result.and_then(|value| settled.map(|()| value)))
    }

    fn prepare_exposure(&mut self) -> Result<Exposure, Error> {
        self.refresh_schemas();
        let connection = &self.connection;
        (self.session.configuration).apply_foreign_keys(connection, false)?;
        let keeps_children = !super::configuration::enforces_drops(connection);
        let captures = self.capture.before_exposure(connection)?;
        if connection.has_write_lock() {
            connection.use_own_changes()?;
        }
        Ok(Exposure::new(connection.sqlite(), keeps_children, captures))
    }

    fn begin_statement(&mut self, limits: &RunLimits) {
        let watch = self.connection.watch();
        let writes = watch.write_state.may_write();
        watch.begin(limits, writes, writes);
        self.begin_run();
    }

    fn only_statement(&mut self, sql: &str) -> Result<Ready, Error> {
        let ready = (self.take_only(sql)).map_err(|error| self.connection.explain(error))?;
        match reject_control(&ready.statement) {
            Ok(()) => Ok(ready),
            Err(error) => {
                self.put_back(ready.statement, ready.home);
                Err(self.connection.explain(error))
            }
        }
    }

    /// The next row, with its size in bytes. `None` after the last one.
    pub(crate) fn next_row(
        &self,
        running: &mut Running,
    ) -> Result<Option<(Vec<Value>, usize)>, Error> {
        if running.is_read {
            let stepped = self.connection.step(&mut running.statement);
            running.step = stepped.map_err(|error| self.connection.explain(error))?;
        }
        running.is_read = true;
        match running.step {
            Step::Row => (running.statement.row().map(Some)).inspect_err(|_| {
                self.undo(running);
            }),
            Step::Done => Ok(None),
        }
    }

    /// For a statement whose rows cannot be returned: rolls back the transaction if it has changed
    /// rows, and returns whether it has.
    pub(crate) fn undo(&self, running: &mut Running) -> bool {
        running.step = Step::Done;
        running.is_read = false;
        self.connection.undo_returning(&mut running.statement)
    }

    /// Ends a statement, even if it has more rows.
    ///
    /// # Errors
    /// Those of [`Statement::reset`]: a write may have failed to commit.
    pub(crate) fn end_statement(&mut self, mut running: Running) -> Result<(), Error> {
        let ended = self.connection.reset(&mut running.statement);
        self.statements.keep(running.statement, running.home);
        ended.map_err(|error| self.connection.explain(error))
    }

    /// As [`SqlSession::end_statement`], and returns the change counts.
    pub(crate) fn end_rows(&mut self, running: Running) -> Result<Executed, Error> {
        self.end_statement(running)?;
        Ok(self.connection.executed_counts())
    }

    fn explain_stop(&self, stop: Stop) -> Stop {
        match stop {
            Stop::Failed(error) => Stop::Failed(self.connection.explain(error)),
            stop => stop,
        }
    }
}

/// Rejects a statement that ends the transaction, because the API call that began it does that.
fn reject_control(statement: &Statement) -> Result<(), Error> {
    match statement.control() {
        Some(Control::Commit | Control::RollBack) => Err(managed_transaction_error()),
        _ => Ok(()),
    }
}

/// The error for a COMMIT or ROLLBACK in a transaction that an API call manages.
pub fn managed_transaction_error() -> Error {
    Error::misuse(
        ffi::SQLITE_MISUSE,
        "the transaction ends when its closure returns, and cannot be ended by a statement",
    )
}
