//! Runs statements row by row, for a thread that has exclusive use of the session.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::{
    Error,
    request::Executed,
    rows::{Column, Value},
};
use rusqlite::ffi;

use super::super::authorizer::Call;
use super::super::statement::{Control, Statement, Step};
use super::super::watch::RunLimits;
use super::slow_query_log::Asked;
use super::statement_cache::{Home, Ready};
use super::{SqlSession, Stop, empty_statement};

/// A statement between two of its rows.
pub(crate) struct Running {
    statement: Statement,
    home: Home,
    pub(crate) columns: Arc<[Column]>,
    step: Step,
    /// Whether the row that it stands on was given out.
    is_read: bool,
}

/// What a compiled statement wants to know before it runs.
pub struct Wanted<'a>(&'a Statement);

impl Wanted<'_> {
    /// How many parameters it takes.
    pub fn parameters(&self) -> usize {
        self.0.parameters() as usize
    }

    /// The name of one of them, from 1 on, with its prefix.
    pub fn name(&self, number: usize) -> Option<String> {
        self.0.parameter_name(number)
    }

    /// Whether it asks what its session has written last.
    pub(crate) fn asks_session(&self) -> bool {
        self.0.asks_session()
    }
}

impl SqlSession {
    /// Runs the only statement of a text to its first row, with the values that `arrange` gives.
    pub(in super::super) fn query_here<'a>(
        &mut self,
        limits: &RunLimits,
        sql: &str,
        arrange: impl FnOnce(Wanted<'_>) -> Result<Cow<'a, [Value]>, Stop>,
    ) -> Result<Running, Stop> {
        self.begin_here(limits);
        let mut ready = self.only_statement(sql)?;
        let started = arrange(Wanted(&ready.statement))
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
                Err(self.told_stop(stop))
            }
        }
    }

    /// Runs the only statement of a text, which gives no rows.
    pub(in super::super) fn execute_one_here(
        &mut self,
        limits: &RunLimits,
        sql: &str,
        arrange: impl FnOnce(Wanted<'_>) -> Result<Vec<Value>, Error>,
    ) -> Result<Executed, Stop> {
        self.begin_here(limits);
        let ready = self.only_statement(sql)?;
        let values = match arrange(Wanted(&ready.statement)) {
            Ok(values) => values,
            Err(error) => {
                self.put_back(ready.statement, ready.home);
                return Err(error.into());
            }
        };
        self.execute_one(ready, &values)
            .map_err(|stop| self.told_stop(stop))?;
        Ok(self.executed_counts())
    }

    /// Runs statements that give no rows and take no parameters.
    pub(in super::super) fn execute_here(
        &mut self,
        limits: &RunLimits,
        sql: &str,
    ) -> Result<(), Stop> {
        self.begin_here(limits);
        let mut from = 0;
        while let Some(ready) = self.take_text(sql, from)? {
            from = ready.end;
            if let Err(error) = refuse_control(&ready.statement) {
                self.put_back(ready.statement, ready.home);
                return Err(error.into());
            }
            self.execute_one(ready, &[])
                .map_err(|stop| self.told_stop(stop))?;
            if self.stopper.watch.must_stop() {
                return Err(self.told(Error::interrupted()).into());
            }
        }
        Ok(())
    }

    /// Compiles a statement, and keeps it for its first run.
    pub(in super::super) fn prepare_here(
        &mut self,
        limits: &RunLimits,
        sql: &str,
    ) -> Result<(), Stop> {
        self.begin_here(limits);
        let ready = self.only_statement(sql)?;
        self.put_back(ready.statement, ready.home);
        Ok(())
    }

    /// A thread has the session to itself from now on, for statements that may write or not.
    pub(in super::super) fn begin_direct(&self, limits: &RunLimits, may_write: bool) {
        self.stopper.watch.forget_stop();
        self.stopper.watch.begin(limits, may_write, may_write);
        self.stopper.watch.set_may_block(limits.threads_wait);
    }

    /// Whether the transaction is open still that was open before the last run.
    pub(in super::super) fn is_within(&self) -> bool {
        self.in_transaction() && !self.was_outside
    }

    /// How long ago the last statement has begun.
    pub(in super::super) fn run_time(&self) -> Duration {
        self.stopper.watch.run_time()
    }

    /// Begins or ends a transaction that only reads, of which nobody has to know.
    pub(in super::super) fn hold_snapshot(&mut self, begins: bool) -> Result<(), Error> {
        let (place, text) = match begins {
            true => (0, "BEGIN"),
            false => (1, "COMMIT"),
        };
        let statement = match &mut self.holds[place] {
            Some(known) => known,
            empty => {
                let (statement, _) = Statement::prepare_as(Call::Own, &self.connection, text)?;
                empty.insert(statement.ok_or_else(empty_statement)?)
            }
        };
        statement.run_own()
    }

    /// Runs a statement of the node's own that begins or ends a transaction.
    pub(in super::super) fn control_here(
        &mut self,
        limits: &RunLimits,
        sql: &str,
    ) -> Result<(), Error> {
        self.begin_here(limits);
        let ready = self.take_text(sql, 0)?.ok_or_else(empty_statement)?;
        self.execute_one(ready, &[]).map_err(|stop| match stop {
            Stop::Failed(error) => self.told(error),
            Stop::NeedsWriteLock => {
                Error::misuse(ffi::SQLITE_BUSY, "another transaction holds the write lock")
            }
        })
    }

    /// Ends the open transaction. One that was stopped is rolled back.
    pub(in super::super) fn end_here(
        &mut self,
        limits: &RunLimits,
        commits: bool,
    ) -> Result<Executed, Error> {
        let ended = match self.stopper.watch.stop_error() {
            _ if !self.in_transaction() => Err(rolled_back()),
            Some(stopped) => Err(stopped),
            None if commits => self.control_here(limits, "COMMIT"),
            None => Ok(()),
        };
        if self.in_transaction() {
            // A connection that cannot do even this is ended, and so is its transaction.
            drop(self.control_here(limits, "ROLLBACK"));
        }
        match ended {
            Err(_) if !commits => Ok(Executed::default()),
            ended => ended.map(|()| self.executed_counts()),
        }
    }

    pub(super) fn begin_here(&mut self, limits: &RunLimits) {
        let watch = &self.stopper.watch;
        let writes = watch.may_write();
        watch.begin(limits, writes, writes);
        self.begin_run();
    }

    fn only_statement(&mut self, sql: &str) -> Result<Ready, Error> {
        let ready = self.take_text(sql, 0).map_err(|error| self.told(error))?;
        let ready = ready.ok_or_else(empty_statement)?;
        let checked = self
            .refuse_tail(&sql[ready.end..])
            .and_then(|()| refuse_control(&ready.statement));
        match checked {
            Ok(()) => Ok(ready),
            Err(error) => {
                self.put_back(ready.statement, ready.home);
                Err(self.told(error))
            }
        }
    }

    /// Its next row, with the memory that it takes; `None` behind the last one.
    pub(in super::super) fn next_row(
        &self,
        running: &mut Running,
    ) -> Result<Option<(Vec<Value>, usize)>, Error> {
        if running.is_read {
            let stepped = self.step(&mut running.statement);
            running.step = stepped.map_err(|error| self.told(error))?;
        }
        running.is_read = true;
        match running.step {
            Step::Row => running.statement.row().map(Some),
            Step::Done => Ok(None),
        }
    }

    /// Ends a statement, wherever it is.
    ///
    /// # Errors
    /// Those of [`Statement::reset`]: one that writes may have come to nothing.
    pub(in super::super) fn end_statement(&mut self, mut running: Running) -> Result<(), Error> {
        let ended = self.reset(&mut running.statement);
        let time = self.stopper.watch.run_time();
        if self.stopper.watch.is_slow(time)
            && let Some(text) = running.statement.text()
        {
            self.note_time(&Asked::Text(text), time);
        }
        self.keep(running.statement, running.home);
        ended.map_err(|error| self.told(error))
    }

    /// The same, with what it has changed.
    ///
    /// # Errors
    /// The same.
    pub(in super::super) fn end_rows(&mut self, running: Running) -> Result<Executed, Error> {
        self.end_statement(running)?;
        Ok(self.executed_counts())
    }

    fn told_stop(&self, stop: Stop) -> Stop {
        match stop {
            Stop::Failed(error) => Stop::Failed(self.told(error)),
            stop => stop,
        }
    }
}

/// Refuses what ends the transaction: whoever has called does that.
fn refuse_control(statement: &Statement) -> Result<(), Error> {
    match statement.control() {
        Some(Control::Commit | Control::RollBack) => Err(ends_with_its_call()),
        _ => Ok(()),
    }
}

/// A statement is to end a transaction that is not its caller's to end.
pub fn ends_with_its_call() -> Error {
    Error::misuse(
        ffi::SQLITE_MISUSE,
        "the transaction ends when its closure returns, and cannot be ended by a statement",
    )
}

/// An earlier statement has ended the transaction.
pub(in super::super) fn rolled_back() -> Error {
    Error::misuse(
        ffi::SQLITE_ABORT_ROLLBACK,
        "the transaction was rolled back when an earlier statement failed; run it again",
    )
}

pub(in super::super) fn too_many_parameters(takes: usize, given: usize) -> Error {
    Error::Misuse {
        what: format!("the statement takes {takes} parameters, and {given} were given"),
        code: ffi::SQLITE_RANGE,
    }
}
