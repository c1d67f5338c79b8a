//! A compiled statement that shares ownership of its connection.
//!
//! rusqlite's statement borrows the connection and does not expose the unparsed tail of the SQL, so
//! a session could keep neither statements nor partly read results. This is a minimal wrapper of
//! `sqlite3_stmt`.

mod bindings;
mod inspection;
mod rows;
mod vacuum;

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::rc::Rc;
use std::sync::Arc;

use inspection::Inspection;
use ringlite_replica::{Error, rows::Column};
use rusqlite::{Connection, ffi};

use super::access::{Needs, not_authorized};
use super::authorizer::{self, Call, Kind, Observed, Refusal};
use super::last_error::last_error;
use super::subject::Subject;
use super::verb::Verb;
use crate::users::Rights;

/// What one step gave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Row,
    Done,
}

/// A statement that SQLite does not carry out by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Special {
    /// It attaches the database of this name.
    Attach(Box<str>),
    /// It detaches one.
    Detach,
    /// It is `PRAGMA delete_database`, which SQLite does not know.
    DeleteDatabase,
    /// It is `PRAGMA adopt_virtual_table` with this value, which SQLite does not know either.
    AdoptVirtualTable(Box<str>),
    /// It is a PRAGMA about the change stream, which writes.
    Capture(Box<CapturePragma>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CapturePragma {
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) value: Option<String>,
}

/// What a statement does to the transaction that it runs in, or begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    Begin,
    Commit,
    RollBack,
    /// It makes a savepoint, releases one, or goes back to one.
    Savepoint,
}

/// An error of SQLite, and the reason if the authorizer has caused it.
type Failure = (Error, Option<Refusal>);

/// A compiled statement.
pub(super) struct Statement {
    raw: *mut ffi::sqlite3_stmt,
    connection: Rc<Connection>,
    parameters: u32,
    /// The positions of the parameters that are bound to a TEXT or BLOB.
    bound_buffers: Vec<c_int>,
    kind: Kind,
    returns_rows: bool,
    special: Option<Special>,
    is_write_of_rows: bool,
    counts_within: bool,
    asks_session: bool,
    uses_session_state: bool,
    is_outdated: bool,
    optimizes: bool,
    is_costly: bool,
    creates_view: bool,
    switches_auto_vacuum_on: Option<Box<str>>,
    verb: Verb,
    control: Option<Control>,
    is_pragma: bool,
    memory_bytes: Option<usize>,
    /// Its columns, and how often it was compiled anew by then.
    columns: Cell<Option<(c_int, Arc<[Column]>)>>,
    needs: Needs,
    /// `None` unless `needs` covers the current program.
    inspection: Option<Inspection>,
    /// As in [`Observed`], over all of its compilations.
    selects: bool,
    modified: Needs,
    subject: Option<Subject>,
    /// It is the node's own, and needs no permissions.
    is_own: bool,
}

impl Statement {
    /// Compiles the first statement of `sql`; `None` if there is none but blanks and comments.
    /// Also returns where in `sql` the rest begins.
    pub(super) fn prepare(
        connection: &Rc<Connection>,
        sql: &str,
    ) -> Result<(Option<Self>, usize), Error> {
        Self::prepare_as(Call::Prepare, connection, sql)
    }

    /// As [`Statement::prepare`], with what the authorizer is to know of it.
    pub(super) fn prepare_as(
        call: Call,
        connection: &Rc<Connection>,
        sql: &str,
    ) -> Result<(Option<Self>, usize), Error> {
        let (raw, consumed, mut observed) = compile(call, connection, sql)?;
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
        if is_vacuum {
            observed.verb = Verb::Vacuum;
        }
        adjust_needs(&mut observed, readonly);
        let mut statement = Self {
            raw,
            connection: Rc::clone(connection),
            parameters: u32::try_from(parameters).unwrap_or(0),
            bound_buffers: Vec::new(),
            kind: Kind {
                is_readonly: readonly && !observed.optimizes,
                is_lone_write: is_write_of_rows && !observed.touches_connection,
            },
            // A PRAGMA may have columns, and no row; so has an ALTER that looks whether it may.
            // Virtual tables compile some when they are met.
            returns_rows: columns > 0 && (is_write_of_rows || readonly && !observed.is_pragma),
            is_write_of_rows,
            counts_within: observed.counts_within,
            asks_session: observed.asks_session,
            uses_session_state: observed.touches_connection
                || matches!(observed.subject, Some(Subject::Setting(at)) if !at.is_hint()),
            is_outdated: false,
            optimizes: observed.optimizes,
            is_costly: observed.is_costly,
            creates_view: observed.creates_view,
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
            is_own: call == Call::Own,
        };
        // A user who has lost all permissions must still be able to release the write lock.
        if call == Call::Prepare && statement.control != Some(Control::RollBack) {
            if is_vacuum {
                statement.add_vacuum_needs()?;
            }
            authorizer::check(connection, &mut statement.needs)?;
            statement.inspect(call).map_err(explained)?;
        }
        Ok((Some(statement), consumed))
    }

    /// The memory that it takes, in bytes. SQLite goes through all of it to tell, so that it is
    /// asked only when it has compiled the statement, or compiled it anew.
    pub(super) fn memory_bytes(&mut self) -> usize {
        // SAFETY: the statement is live.
        let ask = |what, forget| unsafe { ffi::sqlite3_stmt_status(self.raw, what, forget) };
        let is_new = ask(ffi::SQLITE_STMTSTATUS_REPREPARE, 1) > 0;
        if is_new {
            self.columns.take();
        }
        match self.memory_bytes.filter(|_| !is_new) {
            Some(bytes) => bytes,
            None => {
                let bytes = ask(ffi::SQLITE_STMTSTATUS_MEMUSED, 0);
                *self
                    .memory_bytes
                    .insert(usize::try_from(bytes).unwrap_or(0))
            }
        }
    }

    /// Tells it from the connection's other statements.
    pub(super) fn id(&self) -> usize {
        self.raw.addr()
    }

    /// How many parameters it takes.
    pub(super) fn parameters(&self) -> u32 {
        self.parameters
    }

    /// The name of one of them, from 1 on, with its prefix.
    pub(super) fn parameter_name(&self, number: usize) -> Option<String> {
        let number = c_int::try_from(number).ok()?;
        // SAFETY: the statement is live, and the name is valid as long, and copied here.
        unsafe { text_at(ffi::sqlite3_bind_parameter_name(self.raw, number)) }
    }

    /// Whether it changes no database.
    pub(super) fn is_readonly(&self) -> bool {
        self.kind.is_readonly
    }

    /// Whether it is made to return rows.
    pub(super) fn returns_rows(&self) -> bool {
        self.returns_rows
    }

    /// Whether its program is for the schema that it was compiled with, and never looks whether
    /// that is still there: a PRAGMA or an EXPLAIN. The latter even tells of tables by pointers to
    /// what SQLite knows of them.
    fn trusts_schema(&self) -> bool {
        self.is_pragma || self.explains()
    }

    /// Compiles it anew if nothing else would do that when the schema has changed.
    pub(super) fn renew(&mut self) -> Result<(), Error> {
        match self.trusts_schema() {
            true => self.recompile(),
            false => Ok(()),
        }
    }

    /// Compiles it anew, without its bindings.
    pub(super) fn recompile(&mut self) -> Result<(), Error> {
        if let Some(text) = self.text()
            && let (Some(mut renewed), _) = Self::prepare(&self.connection, &text)?
        {
            if self.optimizes {
                // Only a step may show it, which would be rejected and repeated without end.
                renewed.optimizes = true;
                renewed.kind.is_readonly = false;
            }
            *self = renewed;
        }
        Ok(())
    }

    /// What it acted on when it was compiled.
    pub(super) fn subject(&self) -> Option<&Subject> {
        self.subject.as_ref()
    }

    /// Whether it may call something that writes by statements of its own, while it runs.
    pub(super) fn optimizes(&self) -> bool {
        self.optimizes
    }

    /// Whether it may change what a name means: it writes, and neither rows nor the end of a
    /// transaction.
    pub(super) fn may_change_schema(&self) -> bool {
        !self.is_readonly() && !self.is_write_of_rows && self.control.is_none()
    }

    /// The rights that it needs.
    pub(super) fn needs(&self) -> &Needs {
        &self.needs
    }

    /// What it does to the transaction, if it is made for that.
    pub(super) fn control(&self) -> Option<Control> {
        self.control
    }

    /// How many steps SQLite's machine has taken for it since this was asked last.
    pub(super) fn take_steps(&self) -> u64 {
        // SAFETY: the statement is live.
        let steps =
            unsafe { ffi::sqlite3_stmt_status(self.raw, ffi::SQLITE_STMTSTATUS_VM_STEP, 1) };
        u64::from(steps.cast_unsigned())
    }

    /// Whether it calls a function of which one call can take long.
    pub(super) fn is_costly(&self) -> bool {
        self.is_costly
    }

    /// Whether it creates a view.
    pub(super) fn creates_view(&self) -> bool {
        self.creates_view
    }

    /// The schema whose `auto_vacuum` it switches on, if it is made for that.
    pub(super) fn switches_auto_vacuum_on(&self) -> Option<&str> {
        self.switches_auto_vacuum_on.as_deref()
    }

    /// What it is called if it writes.
    pub(super) fn verb(&self) -> Verb {
        self.verb
    }

    /// Whether it is one of the writes that make space on a full disk.
    pub(super) fn only_removes(&self) -> bool {
        matches!(self.verb, Verb::Delete | Verb::Drop)
            || matches!(self.special, Some(Special::Capture(_)))
    }

    /// Whether its rows have columns.
    pub(super) fn has_columns(&self) -> bool {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_column_count(self.raw) > 0 }
    }

    /// What it does that SQLite does not do by itself.
    pub(super) fn special(&self) -> Option<&Special> {
        self.special.as_ref()
    }

    /// Whether it is an INSERT, an UPDATE or a DELETE.
    pub(super) fn is_write_of_rows(&self) -> bool {
        self.is_write_of_rows
    }

    /// Whether it is that and depends on nothing but the database, and on what is counted.
    pub(super) fn is_lone_write(&self) -> bool {
        self.kind.is_lone_write
    }

    /// Whether a trigger of it asks what its own statements have changed.
    pub(super) fn counts_within(&self) -> bool {
        self.counts_within
    }

    /// Whether it asks what its session has written last.
    pub(super) fn asks_session(&self) -> bool {
        self.asks_session
    }

    /// Whether it sets a PRAGMA, attaches a database or uses a temporary table.
    pub(super) fn uses_session_state(&self) -> bool {
        self.uses_session_state
    }

    /// Whether the last step has done nothing, as the statement is not what it was taken for. From
    /// now on it is taken for one that may do anything.
    pub(super) fn take_outdated(&mut self) -> bool {
        let is_outdated = std::mem::take(&mut self.is_outdated);
        if is_outdated {
            self.kind = Kind::default();
            self.counts_within = true;
        }
        is_outdated
    }

    /// Whether a step that has failed has run nothing, as the schema has changed and it could not
    /// be compiled anew.
    pub(super) fn is_expired(&self) -> bool {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_expired(self.raw) != 0 }
    }

    /// How often it was compiled anew since [`Statement::memory_bytes`] was asked for.
    pub(super) fn times_renewed(&self) -> c_int {
        // SAFETY: the statement is live.
        unsafe { ffi::sqlite3_stmt_status(self.raw, ffi::SQLITE_STMTSTATUS_REPREPARE, 0) }
    }

    /// Its own text.
    pub(super) fn text(&self) -> Option<Arc<str>> {
        // SAFETY: the statement is live, and its text with it, which is copied here.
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
        if self.is_own || !self.is_expired() {
            return Ok(());
        }
        let call = Call::Step(self.kind);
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
            _ if self.is_own => Call::Own,
            Some(_) => Call::Attach,
            None => Call::Step(self.kind),
        };
        let mut stepped = self.step_checked(call);
        if let Err((error, None)) = &stepped
            && error.code() == ffi::SQLITE_ERROR
            && self.is_expired()
        {
            // SQLite has compiled it anew with a schema that others may have changed since, and has
            // run nothing. It may be right for the schema that there is now.
            renew_schema(&self.connection);
            // SAFETY: the statement is live. It keeps its bindings.
            unsafe { ffi::sqlite3_reset(self.raw) };
            stepped = self.step_checked(call);
        }
        match stepped {
            Err((_, Some(Refusal::VacuumInto(path)))) => {
                drop(self.reset());
                self.vacuum_into(&path)
            }
            Err((error, Some(Refusal::Changed))) => {
                self.is_outdated = true;
                Err(error)
            }
            stepped => stepped.map_err(explained),
        }
    }

    /// Runs a statement of the node's own to its end, that gives no rows and needs no permission.
    pub(super) fn run_own(&mut self) -> Result<(), Error> {
        // SAFETY: the statement is live.
        let code = unsafe {
            ffi::sqlite3_step(self.raw);
            // It tells what the step has.
            ffi::sqlite3_reset(self.raw)
        };
        self.check(code)
    }

    fn step_as(&mut self, call: Call) -> Result<Step, Failure> {
        // SAFETY: the statement is live.
        let (code, observed) = authorizer::observe(&self.connection, call, || unsafe {
            ffi::sqlite3_step(self.raw)
        });
        self.note_recompiled(&observed);
        match code {
            ffi::SQLITE_ROW => Ok(Step::Row),
            ffi::SQLITE_DONE => Ok(Step::Done),
            code => Err((last_error(&self.connection, code), observed.refusal)),
        }
    }

    /// Adds what the authorizer has seen in a call that may have recompiled it.
    fn note_recompiled(&mut self, observed: &Observed) {
        self.optimizes |= observed.optimizes;
        self.is_costly |= observed.is_costly;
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

    /// Makes it ready to run again and ends the reading of its snapshot. A statement that has not
    /// come to its end ends here, which may commit.
    ///
    /// # Errors
    /// The last step's, again, or that of the commit.
    pub(super) fn reset(&mut self) -> Result<(), Error> {
        // SAFETY: the statement is live.
        let code = unsafe { ffi::sqlite3_reset(self.raw) };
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

/// Corrects the permissions that the authorizer has derived, given whether the statement writes.
fn adjust_needs(observed: &mut Observed, readonly: bool) {
    if !readonly && observed.control == Some(Control::Begin) {
        // Others cannot write as long as it goes on.
        observed.needs.add(None, Rights::WRITE);
    }
    if readonly && !observed.optimizes {
        observed.needs.keep_reading();
    }
}

impl Drop for Statement {
    fn drop(&mut self) {
        // SAFETY: the statement is live and this is its last use; its connection is open, because
        // the statement owns a share of it.
        unsafe { ffi::sqlite3_finalize(self.raw) };
    }
}

/// Compiles the first statement of `sql`, which is null if there is none. Also returns where the
/// rest begins, and what the authorizer has seen.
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
    let mut attempt = || {
        // SAFETY: the connection is open while `connection` lives; the text is valid for
        // `length` bytes, and SQLite writes both out-pointers before it returns. What it was
        // compiled to before nobody else has.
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
    let (mut code, mut observed) = attempt();
    // It may be right for the schema that there is now. And a PRAGMA that tells of a table
    // answers from the one that is known, whatever became of it.
    if code == ffi::SQLITE_ERROR || observed.is_pragma && call == Call::Prepare {
        renew_schema(connection);
        (code, observed) = attempt();
    }
    if code != ffi::SQLITE_OK {
        let error = explained((last_error(connection, code), observed.refusal));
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
fn explained((error, refusal): Failure) -> Error {
    match refusal {
        Some(Refusal::Because(reason)) => not_authorized(&reason),
        Some(Refusal::Lacking(lacking)) => lacking,
        Some(Refusal::Interrupted) => Error::interrupted(),
        _ => error,
    }
}

/// Has SQLite forget what it knows of the schema if that has changed. It looks only where a name is
/// missing, and nobody can make a table of this one. No statement that reads would do, as it began
/// a snapshot in a transaction.
pub(super) fn renew_schema(connection: &Connection) {
    let look = c"SELECT 1 FROM sqlite_missing";
    let mut raw = std::ptr::null_mut();
    // SAFETY: the connection is open, the text ends with a NUL, and there may be no place for the
    // tail. No statement comes of it.
    authorizer::observe(connection, Call::Own, || unsafe {
        ffi::sqlite3_prepare_v2(
            connection.handle(),
            look.as_ptr(),
            -1,
            &raw mut raw,
            std::ptr::null_mut(),
        )
    });
}

/// # Safety
/// `text` must be null or point to a NUL-terminated text.
unsafe fn text_at(text: *const c_char) -> Option<String> {
    if text.is_null() {
        return None;
    }
    // SAFETY: the caller says so.
    Some(
        unsafe { CStr::from_ptr(text) }
            .to_string_lossy()
            .into_owned(),
    )
}
