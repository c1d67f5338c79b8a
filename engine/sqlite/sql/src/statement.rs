//! A compiled statement that shares ownership of its connection.
//!
//! rusqlite's statement borrows the connection and does not expose the unparsed tail of the SQL, so
//! a session could keep neither statements nor partly read results. This is a minimal wrapper of
//! `sqlite3_stmt`.

mod bindings;
mod calls;
mod inspection;
mod internal;
mod rows;
mod vacuum;

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::rc::Rc;
use std::sync::Arc;

use calls::OpenCall;
use inspection::{Inspection, RECOMPILATIONS_MAX};
pub(super) use internal::InternalStatements;
use ringlite_types::{Column, Error};
use ringlite_users::Permissions;
use rusqlite::{Connection, ffi};

use super::access::{Needs, not_authorized};
use super::authorizer::{self, Call, Denial, Observed};
use super::depth::{self, GuardedDrop, guarded};
use super::last_error::last_error;
use super::subject::Subject;
use super::verb::Verb;
use super::watch::offload;
use crate::statistics::Meter;

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Row,
    Done,
}

/// A statement that Ringlite implements, wholly or in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Special {
    /// ATTACH, with the name of the database.
    Attach(Box<str>),
    /// DETACH.
    Detach,
    /// `PRAGMA delete_database`, which SQLite does not know.
    DeleteDatabase,
    /// `PRAGMA adopt_virtual_table` with its value, which SQLite does not know either.
    AdoptVirtualTable(Box<str>),
    /// A PRAGMA that configures the change stream. It counts as a write.
    Capture(Box<CapturePragma>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CapturePragma {
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) value: Option<String>,
}

/// The kind of a transaction control statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    Begin,
    Commit,
    RollBack,
    /// SAVEPOINT, RELEASE or ROLLBACK TO.
    Savepoint,
}

/// An error of SQLite, and the reason if the authorizer has caused it.
type Failure = (Error, Option<Denial>);

/// A compiled statement.
pub(super) struct Statement {
    raw: *mut ffi::sqlite3_stmt,
    connection: GuardedDrop<Rc<Connection>>,
    parameters: u32,
    /// The positions of the parameters that are bound to a TEXT or BLOB.
    bound_buffers: Vec<c_int>,
    is_readonly: bool,
    returns_rows: bool,
    special: Option<Special>,
    is_write_of_rows: bool,
    triggers_read_changes: bool,
    reads_counts: bool,
    uses_session_state: bool,
    is_outdated: bool,
    optimizes: bool,
    checks_integrity: bool,
    /// It is added to the integers of its rows, and is 0 except for `PRAGMA data_version`.
    integer_base: u32,
    is_costly: bool,
    analyzed: Vec<Box<str>>,
    grows_connection: bool,
    switches_auto_vacuum_on: Option<Box<str>>,
    verb: Verb,
    control: Option<Control>,
    is_pragma: bool,
    memory_bytes: Option<usize>,
    /// Its columns, with the value of [`Statement::recompilations`] when they were read.
    columns: Cell<Option<(c_int, Arc<[Column]>)>>,
    needs: Needs,
    /// `None` unless `needs` covers the current program.
    inspection: Option<Inspection>,
    /// As in [`Observed`], over all of its compilations.
    selects: bool,
    modified: Needs,
    subject: Option<Subject>,
    /// Whether it is an internal statement, which needs no permissions.
    is_internal: bool,
    /// `None` for an internal statement, whose calls are not counted.
    meter: Option<Meter>,
    call: Option<OpenCall>,
}

impl Statement {
    /// Compiles the first statement of `sql`. That is `None` if there are only whitespace and
    /// comments. Also returns the offset of the rest of `sql`.
    pub(super) fn prepare(
        connection: &Rc<Connection>,
        sql: &str,
    ) -> Result<(Option<Self>, usize), Error> {
        Self::prepare_as(Call::Prepare, connection, sql)
    }

    /// As [`Statement::prepare`], and passes the purpose of the call to the authorizer.
    pub(super) fn prepare_as(
        call: Call,
        connection: &Rc<Connection>,
        sql: &str,
    ) -> Result<(Option<Self>, usize), Error> {
        let checked = || depth::check_text(sql).and_then(|()| compile(call, connection, sql));
        let (raw, consumed, mut observed) = guarded(checked)?;
        if raw.is_null() {
            return Ok((None, consumed));
        }
        // SAFETY: `raw` is a statement that was just compiled.
        let (parameters, readonly, columns) = unsafe {
            (
                ffi::sqlite3_bind_parameter_count(raw),
                ffi::sqlite3_stmt_readonly(raw) != 0,
                ffi::sqlite3_column_count(raw),
            )
        };
        let readonly = readonly && !matches!(observed.special, Some(Special::Capture(_)));
        let is_write_of_rows = !readonly && observed.is_write_of_rows();
        let is_vacuum = !readonly && observed.is_silent();
        adjust(&mut observed, readonly);
        let mut statement = Self {
            raw,
            meter: calls::meter(call, &sql[..consumed], &observed),
            connection: Rc::clone(connection).into(),
            parameters: u32::try_from(parameters).unwrap_or(0),
            bound_buffers: Vec::new(),
            is_readonly: readonly && !observed.optimizes,
            // A PRAGMA may have columns but no rows, and so may an ALTER that checks constraints.
            // Virtual tables also compile PRAGMAs on first use.
            returns_rows: columns > 0 && (is_write_of_rows || readonly && !observed.is_pragma),
            is_write_of_rows,
            triggers_read_changes: observed.triggers_read_changes,
            reads_counts: observed.reads_counts,
            uses_session_state: observed.touches_connection
                || matches!(observed.subject, Some(Subject::Setting(at)) if !at.is_hint()),
            is_outdated: false,
            optimizes: observed.optimizes,
            checks_integrity: observed.checks_integrity,
            integer_base: observed.data_version_base * u32::from(columns == 1),
            is_costly: observed.is_costly,
            analyzed: observed.analyzed,
            grows_connection: observed.grows_connection,
            switches_auto_vacuum_on: observed.switches_auto_vacuum_on,
            verb: observed.verb,
            control: observed.control,
            is_pragma: observed.is_pragma,
            memory_bytes: None,
            columns: Cell::default(),
            special: observed.special,
            needs: observed.needs,
            inspection: None,
            selects: observed.selects,
            modified: observed.modified,
            subject: observed.subject,
            is_internal: call == Call::Internal,
            call: None,
        };
        if let Some(all) = observed.optimize_all.filter(|_| !statement.explains()) {
            return Ok((Self::prepare_as(call, connection, &all)?.0, consumed));
        }
        if call == Call::Prepare {
            if is_vacuum {
                statement.add_vacuum_needs()?;
            }
            statement.check_permissions()?;
        }
        Ok((Some(statement), consumed))
    }

    /// Checks that the connection's current user may run it.
    pub(super) fn check_permissions(&mut self) -> Result<(), Error> {
        // A user who has lost all permissions must still be able to release the write lock.
        if self.control == Some(Control::RollBack) {
            return Ok(());
        }
        authorizer::check(&self.connection, &mut self.needs)?;
        self.inspect(Call::Prepare).map_err(explained)
    }

    /// Its memory use. SQLite walks the whole statement to measure that, so the result is cached
    /// until the statement is recompiled.
    pub(super) fn memory_bytes(&mut self) -> usize {
        // SAFETY: the statement is live.
        let status = |what, forget| unsafe { ffi::sqlite3_stmt_status(self.raw, what, forget) };
        let is_new = status(ffi::SQLITE_STMTSTATUS_REPREPARE, 1) > 0;
        if is_new {
            self.columns.take();
        }
        match self.memory_bytes.filter(|_| !is_new) {
            Some(bytes) => bytes,
            None => {
                let bytes = status(ffi::SQLITE_STMTSTATUS_MEMUSED, 0);
                *self
                    .memory_bytes
                    .insert(usize::try_from(bytes).unwrap_or(0))
            }
        }
    }

    /// Distinguishes it from the connection's other statements.
    pub(super) fn id(&self) -> usize {
        self.raw.addr()
    }

    /// The number of its parameters.
    pub(super) fn parameters(&self) -> u32 {
        self.parameters
    }

    /// The name of a parameter, with its prefix. Parameters are numbered from 1.
    pub(super) fn parameter_name(&self, number: usize) -> Option<String> {
        let number = c_int::try_from(number).ok()?;
        // SAFETY: the statement is live. The name is valid as long as it is, and is copied here.
        unsafe { text_at(ffi::sqlite3_bind_parameter_name(self.raw, number)) }
    }

    /// Whether it changes no database.
    pub(super) fn is_readonly(&self) -> bool {
        self.is_readonly
    }

    /// Whether it is a query, or a write with a RETURNING clause.
    pub(super) fn returns_rows(&self) -> bool {
        self.returns_rows
    }

    /// Recompiles a PRAGMA, which SQLite applies or evaluates when it compiles it, and an EXPLAIN,
    /// which holds pointers into SQLite's cached schema.
    pub(super) fn renew(&mut self) -> Result<(), Error> {
        if self.is_pragma || self.explains() {
            self.recompile()
        } else {
            Ok(())
        }
    }

    /// Recompiles it. Its bindings are lost.
    pub(super) fn recompile(&mut self) -> Result<(), Error> {
        if let Some(text) = self.text()
            && let (Some(mut renewed), _) = Self::prepare(&self.connection, &text)?
        {
            if self.optimizes {
                // This may become known only in a step, which would then be rejected and retried
                // forever.
                renewed.optimizes = true;
                renewed.is_readonly = false;
            }
            renewed.call = self.call.take();
            *self = renewed;
        }
        Ok(())
    }

    /// The setting, savepoint or table that it acted on when it was compiled.
    pub(super) fn subject(&self) -> Option<&Subject> {
        self.subject.as_ref()
    }

    /// Whether it may call `optimize`, which runs writing statements of its own.
    pub(super) fn optimizes(&self) -> bool {
        self.optimizes
    }

    pub(super) fn checks_integrity(&self) -> bool {
        self.checks_integrity
    }

    /// The schemas whose statistics it renews. Those of a `PRAGMA optimize` are known once it ran.
    pub(super) fn analyzed(&self) -> &[Box<str>] {
        &self.analyzed
    }

    /// Whether it may change what a name refers to: it writes, and is no INSERT, UPDATE or DELETE,
    /// no transaction control, and no PRAGMA of SQLite's own.
    pub(super) fn may_change_schema(&self) -> bool {
        let keeps_names = self.is_write_of_rows
            || self.control.is_some()
            || self.is_pragma && self.special.is_none();
        !self.is_readonly() && !keeps_names && !self.explains()
    }

    /// Whether it is a write that has the same effect within a transaction.
    pub(super) fn changes_rows_or_schema(&self) -> bool {
        self.is_write_of_rows && !self.explains()
            || self.may_change_schema() && self.verb != Verb::Vacuum
    }

    /// The permissions that it needs.
    pub(super) fn needs(&self) -> &Needs {
        &self.needs
    }

    /// Its effect on the transaction, if it is a transaction control statement.
    pub(super) fn control(&self) -> Option<Control> {
        self.control
    }

    /// The number of its VM steps since the last call.
    pub(super) fn take_steps(&self) -> u64 {
        // SAFETY: the statement is live.
        let steps =
            unsafe { ffi::sqlite3_stmt_status(self.raw, ffi::SQLITE_STMTSTATUS_VM_STEP, 1) };
        u64::from(steps.cast_unsigned())
    }

    /// Whether it uses a function of which a single call can be slow.
    pub(super) fn is_costly(&self) -> bool {
        self.is_costly
    }

    /// The schema for which it switches `auto_vacuum` on, if it is that PRAGMA.
    pub(super) fn switches_auto_vacuum_on(&self) -> Option<&str> {
        self.switches_auto_vacuum_on.as_deref()
    }

    /// Its kind, if it writes.
    pub(super) fn verb(&self) -> Verb {
        self.verb
    }

    /// Whether it is one of the writes that free space on a full disk.
    pub(super) fn only_removes(&self) -> bool {
        matches!(self.verb, Verb::Delete | Verb::Drop)
            || matches!(self.special, Some(Special::Capture(_)))
    }

    /// Whether its rows have columns.
    pub(super) fn has_columns(&self) -> bool {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_column_count(self.raw) > 0 }
    }

    /// Its kind, if Ringlite implements it wholly or in part.
    pub(super) fn special(&self) -> Option<&Special> {
        self.special.as_ref()
    }

    /// Whether it is an INSERT, an UPDATE or a DELETE.
    pub(super) fn is_write_of_rows(&self) -> bool {
        self.is_write_of_rows
    }

    /// Whether one of its triggers calls `changes()` after a write by a trigger.
    pub(super) fn triggers_read_changes(&self) -> bool {
        self.triggers_read_changes
    }

    /// Whether it calls `changes()`, `last_insert_rowid()` or a similar function.
    pub(super) fn reads_counts(&self) -> bool {
        self.reads_counts
    }

    /// Whether it adds a temporary object or row, or attaches a database.
    pub(super) fn grows_connection(&self) -> bool {
        self.grows_connection
    }

    /// Whether it sets a PRAGMA, attaches a database or uses a temporary table.
    pub(super) fn uses_session_state(&self) -> bool {
        self.uses_session_state
    }

    /// Whether the last step was rejected because the statement may write after all. From now on it
    /// counts as a write.
    pub(super) fn take_outdated(&mut self) -> bool {
        let is_outdated = std::mem::take(&mut self.is_outdated);
        self.is_readonly &= !is_outdated;
        is_outdated
    }

    fn step_call(&self) -> Call {
        let is_readonly = self.is_readonly;
        Call::Step { is_readonly }
    }

    /// Whether it needs a recompilation. After a failed step, this means that nothing has run: the
    /// schema has changed, and the statement no longer compiles.
    pub(super) fn is_expired(&self) -> bool {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_expired(self.raw) != 0 }
    }

    /// How often SQLite has recompiled it since the last call of [`Statement::memory_bytes`].
    pub(super) fn recompilations(&self) -> c_int {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_stmt_status(self.raw, ffi::SQLITE_STMTSTATUS_REPREPARE, 0) }
    }

    /// Its SQL text.
    pub(super) fn text(&self) -> Option<Arc<str>> {
        // SAFETY: the statement is live, and so is its text, which is copied here.
        let text = unsafe { CStr::from_ptr(ffi::sqlite3_sql(self.raw)) };
        text.to_str().ok().map(Arc::from)
    }

    /// The declared types of its columns; empty for expressions.
    pub(super) fn declared_types(&self) -> Vec<String> {
        // SAFETY: as in `columns`.
        let declared = |column| unsafe { text_at(ffi::sqlite3_column_decltype(self.raw, column)) };
        // SAFETY: the statement is live.
        let columns = unsafe { ffi::sqlite3_column_count(self.raw) };
        (0..columns)
            .map(|column| declared(column).unwrap_or_default())
            .collect()
    }

    /// Whether it is an EXPLAIN.
    pub(super) fn explains(&self) -> bool {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_stmt_isexplain(self.raw) != 0 }
    }

    /// Recompiles it now instead of in the next step, if its plan depends on the bindings.
    pub(super) fn compile_for_bindings(&mut self) -> Result<(), Error> {
        if self.is_internal || !self.is_expired() {
            return Ok(());
        }
        let call = self.step_call();
        self.inspection = None;
        match self.program(call) {
            Ok(_) => self.inspect(call).map_err(explained),
            // The step tries again, and handles the failure.
            Err(_) => Ok(()),
        }
    }

    /// Runs to the next row or to the end.
    pub(super) fn step(&mut self) -> Result<Step, Error> {
        let call = match self.special {
            _ if self.is_internal => Call::Internal,
            Some(_) => Call::Attach,
            None => self.step_call(),
        };
        let mut stepped = self.step_checked(call);
        if let Err((error, None)) = &stepped
            && error.code() == ffi::SQLITE_ERROR
            && self.is_expired()
        {
            // SQLite has failed to recompile it with a cached schema that may be outdated, and has
            // run nothing. It may be valid for the current schema.
            renew_schema(&self.connection);
            // SAFETY: the statement is live. It keeps its bindings.
            guarded(|| unsafe { ffi::sqlite3_reset(self.raw) });
            stepped = self.step_checked(call);
        }
        match stepped {
            Err((_, Some(Denial::VacuumInto(path)))) => {
                drop(self.reset());
                self.vacuum_into(&path)
            }
            Err((error, Some(Denial::Changed))) => {
                self.is_outdated = true;
                Err(error)
            }
            stepped => stepped.map_err(explained),
        }
    }

    /// Runs and resets an internal statement that returns no rows, without [`authorizer::observe`].
    pub(super) fn run_unobserved(&mut self) -> Result<(), Error> {
        // SAFETY: the statement is live.
        let code = guarded(|| unsafe {
            offload::step(&self.connection, self.raw, false);
            // This returns the error of the step.
            ffi::sqlite3_reset(self.raw)
        });
        self.check(code)
    }

    /// Runs it to its end, discards its rows, and resets it. With `count_changes`, even a DROP
    /// returns a row.
    pub(super) fn run_to_end(&mut self) -> Result<(), Error> {
        let mut step = self.step();
        while step == Ok(Step::Row) {
            step = self.step();
        }
        let reset = self.reset();
        step.and(reset)
    }

    fn step_as(&mut self, call: Call) -> Result<Step, Failure> {
        let rolls_back = self.control == Some(Control::RollBack);
        // SAFETY: the statement is live.
        let (code, observed) = authorizer::observe_if_any(&self.connection, call, || unsafe {
            offload::step(&self.connection, self.raw, rolls_back)
        });
        let denial = observed.and_then(|observed| {
            self.note_recompiled(&observed);
            observed.denial
        });
        match code {
            ffi::SQLITE_ROW => Ok(Step::Row),
            ffi::SQLITE_DONE => Ok(Step::Done),
            code => Err((last_error(&self.connection, code), denial)),
        }
    }

    /// Adds the authorizer's observations of a call that may have recompiled it.
    fn note_recompiled(&mut self, observed: &Observed) {
        self.optimizes |= observed.optimizes;
        self.is_costly |= observed.is_costly;
        for schema in &observed.analyzed {
            if !self.analyzed.contains(schema) {
                self.analyzed.push(schema.clone());
            }
        }
        self.selects |= observed.selects;
        self.modified.add_all(&observed.modified);
        if !self.is_readonly() || self.optimizes {
            return self.needs.add_all(&observed.needs);
        }
        // Virtual tables compile statements that write when they are first used.
        let mut needs = observed.needs.clone();
        needs.keep_reading();
        self.needs.add_all(&needs);
    }

    /// Makes it ready to run again, and releases its read snapshot. An unfinished statement ends
    /// here, which may commit.
    ///
    /// # Errors
    /// The error of the last step, or that of the commit.
    pub(super) fn reset(&mut self) -> Result<(), Error> {
        // SAFETY: the statement is live.
        let code = guarded(|| unsafe { ffi::sqlite3_reset(self.raw) });
        let result = self.check(code);
        self.free_bound_buffers();
        result
    }

    fn check(&self, code: c_int) -> Result<(), Error> {
        match code {
            ffi::SQLITE_OK => Ok(()),
            code => Err(last_error(&self.connection, code)),
        }
    }
}

/// Corrects the verb and the permissions that the authorizer has derived, given whether the
/// statement writes.
fn adjust(observed: &mut Observed, readonly: bool) {
    if !readonly && observed.is_silent() {
        observed.verb = Verb::Vacuum;
    }
    if !readonly && observed.control == Some(Control::Begin) {
        // It holds the write lock, so that no other session can write until it ends.
        observed.needs.add(None, Permissions::WRITE);
    }
    if readonly && !observed.optimizes {
        observed.needs.keep_reading();
    }
}

impl Drop for Statement {
    fn drop(&mut self) {
        // Its client may have left between two batches of rows.
        self.end_call();
        // SAFETY: the statement is live, and this is its last use. Its connection is open, because
        // the statement holds a reference to it.
        guarded(|| unsafe { ffi::sqlite3_finalize(self.raw) });
    }
}

/// Compiles the first statement of `sql`, which is null if there is none. Also returns the offset
/// of the rest, and the authorizer's observations.
fn compile(
    call: Call,
    connection: &Rc<Connection>,
    sql: &str,
) -> Result<(*mut ffi::sqlite3_stmt, usize, Observed), Error> {
    let length = c_int::try_from(sql.len()).map_err(|_| Error::Sqlite {
        code: ffi::SQLITE_TOOBIG,
        message: "the SQL text is longer than 2 GiB".into(),
    })?;
    let mut raw = std::ptr::null_mut();
    let mut tail: *const c_char = std::ptr::null();
    let mut prepare = || {
        // SAFETY: the connection is open while `connection` lives. The text is valid for `length`
        // bytes, and SQLite writes both out-pointers before it returns. `raw` is null or the
        // statement of an earlier attempt, to which nothing else refers.
        authorizer::observe(connection, call, || unsafe {
            ffi::sqlite3_finalize(raw);
            ffi::sqlite3_prepare_v3(
                connection.handle(),
                sql.as_ptr().cast(),
                length,
                ffi::SQLITE_PREPARE_PERSISTENT,
                &raw mut raw,
                &raw mut tail,
            )
        })
    };
    // A virtual table fails to connect if another session has changed the schema since the
    // compilation began. SQLite itself retries that only once.
    let mut attempt = || {
        let mut attempts = std::iter::repeat_with(&mut prepare).take(RECOMPILATIONS_MAX);
        (attempts.find(|(code, _)| *code != ffi::SQLITE_SCHEMA)).unwrap_or_else(&mut prepare)
    };
    let (mut code, mut observed) = attempt();
    // The cached schema may be outdated, and the text may be valid for the current one.
    if code == ffi::SQLITE_ERROR {
        renew_schema(connection);
        (code, observed) = attempt();
    }
    if code != ffi::SQLITE_OK {
        let error = explained((last_error(connection, code), observed.denial));
        if call == Call::Prepare && code == ffi::SQLITE_ERROR {
            // An error such as "no such column" describes a schema.
            authorizer::check(connection, &mut Needs::all_schemas())?;
        }
        return Err(error);
    }
    let consumed = (tail as usize)
        .checked_sub(sql.as_ptr() as usize)
        .map_or(sql.len(), |offset| offset.min(sql.len()));
    Ok((raw, consumed, observed))
}

/// The error for the client. SQLite itself reports only "not authorized".
fn explained((error, denial): Failure) -> Error {
    match denial {
        Some(Denial::Because(reason)) => not_authorized(&reason),
        Some(Denial::Lacking(lacking)) => lacking,
        Some(Denial::Interrupted) => Error::interrupted(),
        _ => error,
    }
}

/// Makes SQLite discard its cached schema if that is outdated. SQLite checks this only when a name
/// is not found, and no table can have this reserved name. A query would not do, because within a
/// transaction it would keep its snapshot. Returns whether SQLite has got as far as that check.
pub(super) fn renew_schema(connection: &Connection) -> bool {
    let probe = c"SELECT 1 FROM sqlite_missing";
    let mut raw = std::ptr::null_mut();
    // SAFETY: the connection is open, the text is NUL-terminated, and the pointer for the tail may
    // be null. The compilation fails, so there is no statement to finalize.
    let (code, _) = authorizer::observe(connection, Call::Internal, || unsafe {
        ffi::sqlite3_prepare_v2(
            connection.handle(),
            probe.as_ptr(),
            -1,
            &raw mut raw,
            std::ptr::null_mut(),
        )
    });
    code == ffi::SQLITE_ERROR
}

/// # Safety
/// `text` must be null or point to a NUL-terminated string.
unsafe fn text_at(text: *const c_char) -> Option<String> {
    if text.is_null() {
        return None;
    }
    // SAFETY: guaranteed by the caller.
    Some(
        unsafe { CStr::from_ptr(text) }
            .to_string_lossy()
            .into_owned(),
    )
}
