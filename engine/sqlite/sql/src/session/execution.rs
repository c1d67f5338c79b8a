//! Prepares and runs a client's statements, scripts and queries.

use std::sync::Arc;

use ringlite_replica::request::Outcome;
use ringlite_syntax::normalise::normalise;
use ringlite_types::{BusyReason, Error, Reply, RowLimit, Source, StatementId, Value, Work};
use rusqlite::ffi;

use super::cursor::Cursor;
use super::script::Script;
use super::statement_cache::{Home, Origin, Ready};
use super::{SqlSession, Stop, empty_statement, too_many_parameters};
use crate::statement::{Statement, Step};
use crate::subject::Subject;

impl SqlSession {
    pub(super) fn prepare(&mut self, sql: &str, allow_tail: bool) -> Result<Reply, Error> {
        let script = Script::new(sql)?;
        let ready = self.take(Origin::Prepared, &script, 0)?;
        let mut ready = ready.ok_or_else(empty_statement)?;
        let (parameters, tail) = (ready.statement.parameters(), ready.end);
        // It may have been compiled for another user.
        let checked = ready.statement.check_permissions();
        self.statements.keep(ready.statement, ready.home);
        checked?;
        if !allow_tail {
            script.reject_tail(tail)?;
        }
        Ok(Reply::Prepared {
            statement: self.session.prepared.add(sql[..tail].into())?,
            parameters,
            tail,
        })
    }

    pub(super) fn finalize(&mut self, id: StatementId) -> Result<Reply, Error> {
        self.end_query()?;
        self.session.prepared.finalize(id).map(|()| Reply::Done)
    }

    /// Makes later statements see the schemas as they are now.
    pub(super) fn refresh_schemas(&mut self) {
        let has_changed = self.connection.refresh_schemas();
        if self.connection.take_expiry() || has_changed {
            self.statements.clear();
        }
    }

    /// Takes the first statement at or after `from` out of the cache, or compiles it.
    fn take(
        &mut self,
        origin: Origin,
        script: &Script<'_>,
        from: usize,
    ) -> Result<Option<Ready>, Error> {
        let text = script.rest(from);
        // After the last statement, SQLite would find nothing, or could run out of memory although
        // all statements have finished.
        if text.trim_ascii_start().is_empty() {
            return Ok(None);
        }
        self.refresh_schemas();
        if let Some(ready) = self.statements.take(origin, text, from) {
            return Ok(Some(ready));
        }
        let compiled = super::configuration::compile(&self.connection, script.for_sqlite(from));
        let (statement, length) = compiled.inspect_err(|_| self.reads.note_compile_error())?;
        Ok(statement.map(|it| self.statements.adopt(origin, text, (it, length), from)))
    }

    /// Takes the statement of a text that is to run now.
    pub(super) fn take_text(
        &mut self,
        script: &Script<'_>,
        from: usize,
    ) -> Result<Option<Ready>, Error> {
        let taken = self.take(Origin::Text, script, from);
        if taken.is_err() {
            // The compilation may have been slow.
            let (stopper, text) = (self.stopper(), || normalise(script.rest(from), |_| false));
            stopper.end_statement(stopper.watch.statement_begun_at(), text);
        }
        taken
    }

    /// The same for a text that must have exactly one statement.
    pub(super) fn take_only(&mut self, sql: &str) -> Result<Ready, Error> {
        let script = Script::new(sql)?;
        let ready = self.take_text(&script, 0)?.ok_or_else(empty_statement)?;
        match script.reject_tail(ready.end) {
            Ok(()) => Ok(ready),
            Err(error) => {
                self.put_back(ready.statement, ready.home);
                Err(error)
            }
        }
    }

    fn take_prepared(&mut self, id: StatementId) -> Result<Ready, Error> {
        let text = Arc::clone(self.session.prepared.get(id)?);
        let ready = self.take(Origin::Prepared, &Script::new(&text)?, 0)?;
        ready.ok_or_else(empty_statement)
    }

    /// Resets a statement that has finished or failed, and returns it to the cache.
    pub(super) fn put_back(&mut self, mut statement: Statement, home: Home) {
        // The last step has already reported any error.
        let _ = self.connection.reset(&mut statement);
        self.statements.keep(statement, home);
    }

    /// Runs a prepared statement, or a script whose statements return no rows.
    pub(super) fn execute(&mut self, source: Source) -> Outcome {
        match source {
            Source::Prepared {
                statement: id,
                parameters,
            } => {
                let ran = self
                    .take_prepared(id)
                    .map_err(Stop::Failed)
                    .and_then(|ready| self.execute_one(ready, &parameters));
                self.executed(ran, || Source::Prepared {
                    statement: id,
                    parameters,
                })
            }
            Source::Text {
                sql,
                mut from,
                parameters,
                mut parameters_used,
            } => {
                let script = match Script::new(&sql) {
                    Ok(script) => script,
                    Err(error) => return Outcome::Failed(error),
                };
                let ran = loop {
                    let ready = match self.take_text(&script, from) {
                        Ok(Some(ready)) => ready,
                        Ok(None) => break Ok(()),
                        Err(error) => break Err(Stop::Failed(error)),
                    };
                    let end = ready.end;
                    let takes = ready.statement.parameters() as usize;
                    let given = &parameters[parameters_used.min(parameters.len())..];
                    let given = &given[..takes.min(given.len())];
                    if let Err(stop) = self.execute_one(ready, given) {
                        break Err(stop);
                    }
                    self.was_outside |= !self.in_transaction();
                    parameters_used += given.len();
                    from = end;
                    // A script is long although each of its statements is short.
                    if script.continues_after(from) {
                        self.recording
                            .record_script(&self.connection, from, parameters_used);
                        if let Err(error) = self.continue_script() {
                            break Err(Stop::Failed(error));
                        }
                    }
                };
                self.executed(ran, || Source::Text {
                    sql,
                    from,
                    parameters,
                    parameters_used,
                })
            }
        }
    }

    /// Called between two statements of a script. A stop rolls back the open transaction, as it
    /// does within a write, so the outcome does not depend on its moment.
    pub(super) fn continue_script(&mut self) -> Result<(), Error> {
        if self.connection.watch().must_stop() {
            self.abort()?;
            return Err(Error::interrupted());
        }
        // A permission that was revoked during one statement does not apply to the next.
        self.refresh_permissions();
        Ok(())
    }

    fn executed(&self, ran: Result<(), Stop>, rest: impl FnOnce() -> Source) -> Outcome {
        match ran {
            Ok(()) => Outcome::Reply(Reply::Executed(self.connection.executed_counts())),
            Err(Stop::NeedsWriteLock) => Outcome::NeedsWriteLock(Work::Execute(rest())),
            Err(Stop::Failed(error)) => Outcome::Failed(error),
        }
    }

    pub(super) fn execute_one(
        &mut self,
        mut ready: Ready,
        parameters: &[Value],
    ) -> Result<(), Stop> {
        let yields_rows = || {
            Stop::Failed(Error::Misuse {
                what: "rows yielded when none expected for EXEC request".into(),
                code: ffi::SQLITE_ERROR,
            })
        };
        let is_setting = matches!(ready.statement.subject(), Some(Subject::Setting(_)));
        // A write that returns rows is rejected first: it makes its changes before its first row.
        let result = if !ready.statement.is_readonly() && ready.statement.returns_rows() {
            Err(yields_rows())
        } else {
            self.start(&mut ready.statement, parameters)
                .and_then(|step| self.skip_empty_rows(&mut ready.statement, step))
                .and_then(|step| match step {
                    Step::Done => Ok(()),
                    // The PRAGMA has taken effect, and only repeats its value.
                    Step::Row if is_setting => Ok(()),
                    Step::Row => Err(yields_rows()),
                })
        };
        self.put_back(ready.statement, ready.home);
        result
    }

    /// SQLite returns a row without columns for each page that `PRAGMA incremental_vacuum` frees.
    pub(super) fn skip_empty_rows(
        &self,
        statement: &mut Statement,
        mut step: Step,
    ) -> Result<Step, Stop> {
        while step == Step::Row && !statement.has_columns() {
            step = self.connection.step(statement)?;
        }
        Ok(step)
    }

    pub(super) fn query(&mut self, source: Source, limit: RowLimit) -> Outcome {
        match self.start_query(&source, limit) {
            Ok(reply) => Outcome::Reply(reply),
            Err(Stop::NeedsWriteLock) => Outcome::NeedsWriteLock(Work::Query { source, limit }),
            Err(Stop::Failed(error)) => Outcome::Failed(error),
        }
    }

    fn start_query(&mut self, source: &Source, limit: RowLimit) -> Result<Reply, Stop> {
        let (mut ready, parameters) = match source {
            Source::Prepared {
                statement,
                parameters,
            } => (self.take_prepared(*statement)?, parameters),
            Source::Text {
                sql, parameters, ..
            } => (self.take_only(sql)?, parameters),
        };
        if parameters.len() > ready.statement.parameters() as usize {
            let takes = ready.statement.parameters() as usize;
            self.put_back(ready.statement, ready.home);
            return Err(too_many_parameters(takes, parameters.len()).into());
        }
        let first = match self.start(&mut ready.statement, parameters) {
            Ok(step) => step,
            Err(stop) => {
                self.put_back(ready.statement, ready.home);
                return Err(stop);
            }
        };
        let read = self
            .reads
            .begin_read(&self.connection, &ready.statement, parameters);
        let limit = self.recording.row_limit(&ready.statement, limit);
        self.cursor = Some(Cursor::new(
            ready,
            limit,
            read,
            self.session.options.declares_types,
        ));
        Ok(self.fetch_from(first)?)
    }

    pub(super) fn fetch(&mut self) -> Result<Reply, Error> {
        // A write has already made its changes, so only reads are checked again.
        let reads = |cursor: &Cursor| cursor.statement().is_readonly();
        if self.cursor.as_ref().is_some_and(reads)
            && let Err(denied) = self.session.permissions.check_used(&self.connection)
        {
            drop(self.end_query());
            return Err(denied);
        }
        let Some(cursor) = &mut self.cursor else {
            return Err(Error::misuse(ffi::SQLITE_MISUSE, "no query is running"));
        };
        let step = cursor.step(&self.connection);
        let step = step.inspect_err(|_| drop(self.end_query()))?;
        self.fetch_from(step)
    }

    /// Reads a batch of rows. `step` is the result of its first step.
    fn fetch_from(&mut self, step: Step) -> Result<Reply, Error> {
        let has_write_lock = self.has_write_lock();
        let cursor = self.cursor.as_mut().expect("the query is running");
        let fetched = cursor.fetch(&self.connection, step, self.session.rows_memory.as_mut());
        if fetched.is_last {
            let ended = self.end_query();
            if fetched.commits {
                ended?;
            }
        } else if !cursor.admit_as_stream(has_write_lock) {
            drop(self.end_query());
            return Err(Error::busy(BusyReason::Memory));
        }
        fetched.rows.map(Reply::Rows)
    }

    /// Ends the running query, if there is one.
    ///
    /// # Errors
    /// Those of [`Statement::reset`].
    pub(super) fn end_query(&mut self) -> Result<(), Error> {
        match self.cursor.take() {
            Some(cursor) => cursor.close(&self.connection, &mut self.reads, &mut self.statements),
            None => Ok(()),
        }
    }
}
