//! Runs a batch of statements in order, with a result for each.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use ringlite_os::printable::shorten;
use ringlite_replica::request::Outcome;
use ringlite_syntax::nesting::Nesting;
use ringlite_syntax::statement_text::reads_journal_mode;
use ringlite_types::{
    Batch, BatchStatement, BatchUse, Error, ErrorKind, Executed, Nanoseconds, PackedRows, Reply,
    StatementResult, Value, Work,
};
use rusqlite::ffi;

use super::atomic_batch::check_control;
use super::recording::batch_reply;
use super::script::Script;
use super::statement_cache::Ready;
use super::{PAUSE_BYTES, SqlSession, Stop};
use crate::authorizer;
use crate::statement::{Statement, Step};

/// The limit for the packed rows of one statement.
const ROWS_BYTES_MAX: usize = 64 << 20;
/// Memory for rows is reserved in steps of this size.
const RESERVE_BYTES: usize = 4 << 10;

/// After a failure that has left no transaction, fails the statements for which the caller expects
/// one, up to its end. They would autocommit. `was_open`: there was one before the failed text.
fn reject_rest_of_transaction(batch: &mut Batch, was_open: bool) {
    let (statements, mut expected) = (batch.statements.clone(), Nesting::default());
    let (done, rest) = statements.split_at(batch.progress.answers.len());
    let (failed, earlier) = done.split_last().expect("a statement has failed");
    if was_open && let Some(start) = &batch.progress.transaction_start {
        for statement in earlier.iter().skip(start.answer_count) {
            expected.follow(&statement.sql);
        }
    }
    // It is older than the batch, or a failure has skipped its end.
    if was_open && !expected.is_open() {
        expected = Nesting::begun();
    }
    expected.follow(&failed.sql);
    for statement in rest {
        if !expected.is_open() {
            return;
        }
        let mut answer = StatementResult::Failed(Error::rolled_back_earlier());
        count_failure(batch, &mut answer);
        batch.progress.answers.push((answer, 0));
        expected.follow(&statement.sql);
    }
}

impl SqlSession {
    pub(super) fn batch(&mut self, mut batch: Batch) -> Outcome {
        let ran = match batch.usage {
            BatchUse::Check => self.check_batch(&mut batch),
            _ => self.run_without_conflict(&mut batch),
        };
        match ran {
            Ok(()) if batch.is_series => series_outcome(batch.progress.answers),
            Ok(()) => Outcome::Reply(batch_reply(&self.connection, batch.progress.answers)),
            Err(Stop::NeedsWriteLock) => Outcome::NeedsWriteLock(Work::Batch(batch)),
            Err(Stop::Failed(error)) => Outcome::Failed(error),
        }
    }

    /// Runs a batch on a reader. Unlike [`SqlSession::run`], this does not clear an interrupt that
    /// arrived just before.
    pub(crate) fn run_read_batch(&mut self, batch: Batch) -> Outcome {
        self.begin_run();
        match self.batch(batch) {
            Outcome::Failed(error) => Outcome::Failed(self.connection.explain(error)),
            outcome => outcome,
        }
    }

    /// SQLite applies a PRAGMA when it compiles it, which a check has to undo.
    fn check_batch(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        let settings = authorizer::settings(self.connection.sqlite());
        let checked = self.run_batch(batch);
        self.set_settings(&settings)?;
        checked
    }

    /// A transaction that has read and then waited for the write lock may find its snapshot
    /// outdated. If the batch began it, the client has seen none of its reads, so it runs again.
    /// The run now holds the lock, which rules out a second conflict.
    fn run_without_conflict(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        match self.run_batch(batch) {
            Err(Stop::Failed(error)) if self.is_own_conflict(batch, &error) => {
                self.rewind_transaction(batch)?;
                self.run_batch(batch)
            }
            Err(Stop::NeedsWriteLock) if self.waits_without_connection(batch) => {
                self.rewind_transaction(batch)?;
                Err(Stop::NeedsWriteLock)
            }
            ran => ran,
        }
    }

    /// Whether a batch should start again once it has the write lock. On a worker it does not,
    /// since it would repeat a slow read while it holds that lock.
    fn waits_without_connection(&self, batch: &Batch) -> bool {
        batch.is_transaction
            && self.in_transaction()
            && !self.has_write_lock()
            && !self.connection.watch().placement.is_off_loop()
    }

    fn rewind_transaction(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        self.abort()?;
        self.session.configuration.rewind(&self.connection)?;
        if let Some(start) = &batch.progress.transaction_start {
            self.connection.set_counts(start.counts);
        }
        batch.progress.rewind_transaction();
        Ok(())
    }

    fn is_own_conflict(&self, batch: &Batch, error: &Error) -> bool {
        error.code() == ffi::SQLITE_BUSY_SNAPSHOT
            && batch.progress.transaction_start.is_some()
            && self.in_transaction()
    }

    fn begin_batch(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        if let Some(time) = batch.time_max {
            let time = Duration::from_nanos(time);
            self.connection.watch().clock.shorten(time);
        }
        if batch.is_transaction && !batch.progress.has_begun {
            self.control("BEGIN")?;
            let start = batch.progress.position(self.connection.counts());
            batch.progress.transaction_start = Some(Box::new(start));
            batch.progress.has_begun = true;
        }
        Ok(())
    }

    fn run_batch(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        self.begin_batch(batch)?;
        let statements = batch.statements.clone();
        let answers = &mut batch.progress.answers;
        answers.reserve_exact(statements.len() - answers.len());
        while let Some(statement) = statements.get(batch.progress.answers.len()) {
            self.begin_request(batch)?;
            let (begun, was_open) = (Instant::now(), self.in_transaction());
            let mut commits = self.connection.watch().commits.count();
            let mut answer = match self.run_statement(statement, batch, &mut commits) {
                Ok(answer) => self.require_changes(statement, answer),
                Err(Stop::NeedsWriteLock) => return Err(Stop::NeedsWriteLock),
                // The request was cancelled or has timed out, so the other statements do not run.
                Err(Stop::Failed(error)) if error.is_interrupt() => {
                    return self.stop_batch(batch, error, commits, begun);
                }
                Err(Stop::Failed(error)) if self.is_own_conflict(batch, &error) => {
                    return Err(error.into());
                }
                // Nothing is committed, so the client can retry the whole request.
                Err(Stop::Failed(error @ Error::Busy { .. }))
                    if batch.is_transaction || batch.usage == BatchUse::Query =>
                {
                    self.abort()?;
                    return Err(error.into());
                }
                Err(Stop::Failed(error)) => self.fail_statement(error)?,
            };
            let has_memory = count_failure(batch, &mut answer);
            (batch.progress.from, batch.progress.parameters_used) = (0, 0);
            batch.progress.executed = Executed::default();
            let has_failed = matches!(answer, StatementResult::Failed(_));
            batch.progress.answers.push((answer, time_since(begun)));
            self.was_outside |= !self.in_transaction();
            self.note_leftovers(batch);
            // As in rqlite, the other queries of a read transaction still run.
            let continues = has_memory && batch.usage == BatchUse::Query && self.in_transaction();
            if has_failed && batch.is_transaction && !continues {
                self.abort()?;
                return Ok(());
            }
            if !has_memory || has_failed && batch.is_chain {
                break;
            }
            if has_failed && !self.in_transaction() {
                reject_rest_of_transaction(batch, was_open);
            }
            // A batch of short statements can be long too, so the run may pause between them.
            let has_more = batch.progress.answers.len() < statements.len();
            if has_more {
                self.recording.record_batch(&self.connection, batch);
            }
            if has_more && self.connection.watch().must_stop() {
                return self.stop_between_statements(batch);
            }
            if has_more && batch.is_chain {
                self.connection.watch().clock.restart_timeout();
            }
            // A permission that was revoked during one statement does not apply to the next.
            self.refresh_permissions();
        }
        self.end_batch(batch)
    }

    /// SQLite rolls a transaction back only after some failed allocations. After the others, a
    /// `COMMIT` that was sent along would commit it without a valid statement.
    fn fail_statement(&mut self, error: Error) -> Result<StatementResult, Error> {
        let error = self.connection.explain(error);
        if matches!(error.code(), ffi::SQLITE_NOMEM | ffi::SQLITE_IOERR_NOMEM) {
            // An error replaces the results of earlier statements, which may have committed.
            self.abort().map_err(|_| Error::OutcomeUnknown)?;
        }
        Ok(StatementResult::Failed(error))
    }

    fn stop_between_statements(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        let commits = self.connection.watch().commits.count();
        let error = Error::interrupted();
        // A transaction may have been cancelled for the statement that has just ended.
        if batch.is_transaction {
            Err(error.into())
        } else {
            self.stop_batch(batch, error, commits, Instant::now())
        }
    }

    /// Ends a batch whose current statement was stopped. An operator's cancellation becomes that
    /// statement's result, so that the client learns which others have committed. So does the
    /// timeout of a batch with a key, which would otherwise recur in each repetition. `commits` is
    /// the connection's number of commits before that statement.
    fn stop_batch(
        &mut self,
        batch: &mut Batch,
        error: Error,
        commits: u64,
        begun: Instant,
    ) -> Result<(), Stop> {
        let mut error = self.connection.explain(error);
        // An interrupt can hide the result of a statement that has committed.
        let has_committed = commits != self.connection.watch().commits.count();
        let stays_open = batch.keeps_transaction && self.in_transaction();
        let is_result = error.is_cancellation()
            || error.kind() == ErrorKind::StatementTimeout
                && self.recording.key().is_some()
                && self.recording.has_committed(&self.connection);
        if !is_result || has_committed || stays_open {
            return Err(error.into());
        }
        self.abort()?;
        self.was_outside = true;
        if let Error::Sqlite { message, .. } = &mut error
            && batch.progress.from > 0
            && !batch.is_transaction
        {
            message.push_str("; earlier statements of this SQL text may have committed");
        }
        let answer = (StatementResult::Failed(error), time_since(begun));
        batch.progress.answers.push(answer);
        Ok(())
    }

    fn end_batch(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        if batch.keeps_transaction {
            return Ok(());
        }
        if !batch.is_transaction && self.in_transaction() {
            self.roll_back_unfinished(batch)?;
        }
        let has_leftovers = self.reject_leftovers(batch);
        if !self.in_transaction() {
            Ok(())
        } else if has_leftovers {
            Ok(self.abort().map(drop)?)
        } else {
            self.store_last_progress(batch)?;
            self.control("COMMIT")
        }
    }

    /// Ends a transaction that a batch has left open, in which the next request would run.
    fn roll_back_unfinished(&mut self, batch: &mut Batch) -> Result<(), Stop> {
        self.abort()?;
        let bytes = batch.progress.fail_unfinished_transaction()?;
        self.was_outside = true;
        reserve(batch, bytes).map_err(|_| Error::OutcomeUnknown)?;
        batch.progress.answer_bytes += bytes;
        Ok(())
    }

    /// Begins or ends the transaction.
    fn control(&mut self, sql: &str) -> Result<(), Stop> {
        let Ready {
            mut statement,
            home,
            ..
        } = self.take_only(sql)?;
        let started = self.start(&mut statement, &[]);
        self.put_back(statement, home);
        started.map(drop)
    }

    /// Runs the remaining statements of one SQL text of the batch. Sets `commits` to the
    /// connection's number of commits after each that succeeds.
    fn run_statement(
        &mut self,
        all: &BatchStatement,
        batch: &mut Batch,
        commits: &mut u64,
    ) -> Result<StatementResult, Stop> {
        let mut answer = StatementResult::Executed(batch.progress.executed);
        let mut answer_bytes = 0;
        let script = Script::new(&all.sql)?;
        while let Some(mut ready) = self.take_text(&script, batch.progress.from)? {
            // Only the last statement of a text has a result.
            drop(answer);
            let start =
                (!self.in_transaction()).then(|| batch.progress.position(self.connection.counts()));
            let given = &all.parameters[batch.progress.parameters_used..];
            let rest = script.continues_after(ready.end).then_some(ready.end);
            let ran = match batch.usage {
                BatchUse::Check => self
                    .check_one(&mut ready.statement, batch)
                    .map_err(Stop::Failed),
                _ => (self.before_keyed_statement(&ready.statement, batch, rest))
                    .and_then(|()| arrange(&ready.statement, given, &all.named))
                    .map_err(Stop::Failed)
                    .and_then(|(parameters, taken)| {
                        let ran = self.run_one(&mut ready.statement, &parameters, batch)?;
                        batch.progress.parameters_used += taken;
                        Ok(ran)
                    }),
            };
            let ran = self.after_keyed_statement(&mut ready.statement, ran, batch, rest);
            self.put_back(ready.statement, ready.home);
            // One text can end a transaction and begin another.
            self.was_outside |= !self.in_transaction();
            (answer, answer_bytes) = ran?;
            *commits = self.connection.watch().commits.count();
            if start.is_some() && self.in_transaction() {
                batch.progress.transaction_start = start.map(Box::new);
            }
            batch.progress.from = ready.end;
            // Before the next compile, which may move the run to a worker thread: a commit in
            // several databases must be captured on the event loop, and needs its record for that.
            if rest.is_some() {
                self.recording.record_batch(&self.connection, batch);
                self.continue_script()?;
            }
        }
        batch.progress.answer_bytes += answer_bytes;
        Ok(answer)
    }

    fn check_one(
        &mut self,
        statement: &mut Statement,
        batch: &Batch,
    ) -> Result<(StatementResult, usize), Error> {
        self.session
            .permissions
            .check(&self.connection, statement)?;
        self.read_all(statement, Step::Done, batch)
    }

    /// Returns the result, and its size in bytes.
    fn run_one(
        &mut self,
        statement: &mut Statement,
        parameters: &[Value],
        batch: &mut Batch,
    ) -> Result<(StatementResult, usize), Stop> {
        if batch.usage == BatchUse::Query && !only_reads(statement) {
            let what = "attempt to change database via query operation";
            return Err(Error::misuse(ffi::SQLITE_READONLY, what).into());
        }
        check_control(batch, statement)?;
        let step = self.start(statement, parameters)?;
        let mut step = self.skip_empty_rows(statement, step)?;
        let returns_rows = batch.usage != BatchUse::Execute
            || statement.explains()
            || statement.is_write_of_rows();
        if statement.has_columns() && returns_rows {
            let mut read = self
                .reads
                .begin_read(&self.connection, statement, parameters);
            let result = self.read_all(statement, step, batch)?;
            if let (Some(read), StatementResult::Rows(rows)) = (&mut read, &result.0) {
                read.add_all(rows, batch.rows_max);
            }
            self.reads.end_read(read, statement);
            return Ok(result);
        }
        while step == Step::Row {
            step = self.connection.step(statement)?;
        }
        if batch.keeps_columns && statement.has_columns() {
            return Ok(self.read_all(statement, step, batch)?);
        }
        if statement.is_write_of_rows() {
            batch.progress.executed = self.connection.executed_counts();
        }
        Ok((StatementResult::Executed(batch.progress.executed), 0))
    }

    /// Gathers the rows, and counts the memory of each value before it is copied.
    fn read_all(
        &self,
        statement: &mut Statement,
        mut step: Step,
        batch: &Batch,
    ) -> Result<(StatementResult, usize), Error> {
        let columns = if batch.names_tables {
            statement.columns_of_tables()
        } else {
            statement.columns()
        };
        let mut rows = PackedRows::new(columns, statement.declared_types());
        let writes = !only_reads(statement);
        let mut size = ResultSize::new(batch);
        let mut gathered = size.add(rows.overhead_bytes());
        let mut checked_at = 0;
        let rows_max = batch.rows_max.filter(|_| !writes).map(u64::from);
        let has_enough = |rows: &PackedRows| rows_max.is_some_and(|max| rows.row_count() >= max);
        while gathered.is_ok() && step == Step::Row && !has_enough(&rows) {
            gathered = statement.values().enumerate().try_for_each(|(at, value)| {
                let value = value?;
                size.add(PackedRows::bytes_of(value))?;
                rows.push(at, value);
                // Large values take long in few steps of SQLite. A write is not abandoned here.
                if size.bytes >= checked_at + PAUSE_BYTES {
                    checked_at = size.bytes;
                    if self.connection.watch().must_stop() && !writes {
                        return Err(Error::interrupted());
                    }
                }
                Ok(())
            });
            if gathered.is_ok() && !has_enough(&rows) {
                step = self.connection.step(statement)?;
            }
        }
        if let Err(error) = gathered {
            drop(rows);
            let has_written = step == Step::Row && self.connection.undo_returning(statement);
            // Other requests need the memory more urgently than this batch's next statement.
            reserve(batch, 0)?;
            return Err(if has_written && !batch.is_transaction {
                Error::returned_too_much()
            } else {
                error
            });
        }
        rows.finish();
        rows.is_readonly = statement.is_readonly();
        if writes {
            rows.last_insert_rowid = self.connection.executed_counts().last_insert_rowid;
        }
        Ok((StatementResult::Rows(Box::new(rows)), size.bytes))
    }
}

/// The memory of the result that is being gathered.
struct ResultSize<'a> {
    batch: &'a Batch,
    bytes: usize,
    reserved_bytes: usize,
}

impl<'a> ResultSize<'a> {
    fn new(batch: &'a Batch) -> Self {
        Self {
            batch,
            bytes: 0,
            reserved_bytes: 0,
        }
    }

    fn add(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        if self.bytes > ROWS_BYTES_MAX {
            return Err(too_large(format!(
                "the result is larger than the limit of {} MiB for one statement: select fewer \
                 rows or columns, for example with LIMIT",
                ROWS_BYTES_MAX >> 20
            )));
        }
        if self.bytes > self.reserved_bytes {
            self.reserved_bytes = self.bytes.next_multiple_of(RESERVE_BYTES);
            reserve(self.batch, self.reserved_bytes)?;
        }
        Ok(())
    }
}

fn series_outcome(answers: Vec<(StatementResult, Nanoseconds)>) -> Outcome {
    let mut all = Executed::default();
    for (answer, _) in answers {
        match answer {
            StatementResult::Executed(one) => {
                all.changes += one.changes;
                all.last_insert_rowid = one.last_insert_rowid;
            }
            StatementResult::Failed(error) => return Outcome::Failed(error),
            StatementResult::Rows(_) => {}
        }
    }
    Outcome::Reply(Reply::Executed(all))
}

/// Never 0, which marks an error of the whole batch.
fn time_since(begun: Instant) -> Nanoseconds {
    u64::try_from(begun.elapsed().as_nanos()).map_or(u64::MAX, |time| time.max(1))
}

/// Reserves memory in addition to that of the batch's finished statements.
fn reserve(batch: &Batch, bytes: usize) -> Result<(), Error> {
    let meter = batch.meter.as_ref();
    meter.map_or(Ok(()), |at| at.set(batch.progress.answer_bytes + bytes))
}

/// Counts an error message, which can quote a value of any size. Returns false if there is no
/// memory for it: the batch ends then, and the error reports that.
fn count_failure(batch: &mut Batch, answer: &mut StatementResult) -> bool {
    const QUOTED_CHARACTERS_MAX: usize = 200;
    let StatementResult::Failed(
        Error::Sqlite { message, .. } | Error::Misuse { what: message, .. },
    ) = answer
    else {
        return true;
    };
    if reserve(batch, message.len()).is_ok() {
        batch.progress.answer_bytes += message.len();
        return true;
    }
    let message = format!(
        "{}; the statements after this one were not executed, because the node has no memory for \
         more results: send them in another request",
        shorten(message, QUOTED_CHARACTERS_MAX)
    );
    let code = ffi::SQLITE_NOMEM;
    *answer = StatementResult::Failed(Error::Sqlite { code, message });
    false
}

fn too_large(message: String) -> Error {
    let code = ffi::SQLITE_TOOBIG;
    Error::Sqlite { code, message }
}

/// The parameter values of a statement, and how many positional ones it consumes.
fn arrange<'a>(
    statement: &Statement,
    positional: &'a [Value],
    named: &[(String, Value)],
) -> Result<(Cow<'a, [Value]>, usize), Error> {
    let wanted = statement.parameters() as usize;
    if let ([], Some(values)) = (named, positional.get(..wanted)) {
        return Ok((Cow::Borrowed(values), wanted));
    }
    let mut taken = 0;
    let mut given = positional.iter().cloned().inspect(|_| taken += 1);
    let values = statement.arrange(&mut given, named)?;
    Ok((Cow::Owned(values), taken))
}

/// SQLite also counts the EXPLAIN of a write and a query of the journal mode as writes.
fn only_reads(statement: &Statement) -> bool {
    statement.is_readonly()
        || statement.explains()
        || !statement.is_write_of_rows()
            && statement
                .text()
                .is_some_and(|text| reads_journal_mode(&text))
}
