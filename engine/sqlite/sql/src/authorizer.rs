//! Rejects SQL that would bypass replication or break the node.
//!
//! SQLite calls the authorizer for each action of a statement while compiling it, and reports only
//! "not authorized". The reason is therefore stored with the connection, for the caller to read
//! ([`observe`]). A thread-local would not do: a call of SQLite may return on another thread.

mod column_names;
mod exposure;
mod policy;

use std::ffi::{CStr, c_void};
use std::hash::{BuildHasher as _, RandomState};
use std::mem::take;
use std::path::PathBuf;
use std::sync::atomic::AtomicPtr;
use std::sync::{Arc, Mutex};

use column_names::ColumnNames;
pub(super) use exposure::Exposure;
pub(super) use policy::{KEY_TABLE, Policy, vacuum_into};
use ringlite_changes::configuration::Command;
use ringlite_os::lock;
use ringlite_syntax::tokens::is_one_of;
use ringlite_types::Error;
use ringlite_types::pragmas::{Setting, Settings};
use ringlite_users::Permissions;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use rusqlite::{Connection, ffi};

use super::access::{Allowed, Needs};
use super::statement::{CapturePragma, Control, Special};
use super::subject::Subject;
use super::verb::Verb;
use super::watch::Watch;
use super::{depth, pragmas};

/// The number of actions between two checks whether the run must pause or stop. Most statements
/// have fewer.
const CHECK_ACTIONS: u32 = 16;

/// Why the authorizer has denied an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Denial {
    /// No session may do it. The string is the reason for the client.
    Because(String),
    /// The user lacks a permission.
    Lacking(Error),
    /// `VACUUM INTO` names a file that is allowed, but that this VFS cannot write: run
    /// [`vacuum_into`] instead.
    VacuumInto(PathBuf),
    /// A statement that was read-only may write, because the schema has changed or a virtual table
    /// reads a view.
    Changed,
    /// SQLite was about to recompile a statement whose program must be inspected before it runs.
    Recompilation,
    /// The run has to stop.
    Interrupted,
}

/// The purpose of a call into SQLite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// Compiling a text.
    Prepare,
    /// Compiling or running an internal statement, which may do anything.
    Internal,
    /// Running a statement. SQLite recompiles it if the schema has changed, and VACUUM compiles
    /// further statements.
    Step { is_readonly: bool },
    /// Running ATTACH or DETACH, which may be recompiled.
    Attach,
    /// Running [`vacuum_into`].
    VacuumInto,
}

/// The properties of a statement, as the authorizer has seen them during a call.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) denial: Option<Denial>,
    /// The number of actions that SQLite has reported.
    actions: u32,
    /// Set if Ringlite implements the statement, wholly or in part.
    pub(super) special: Option<Special>,
    /// It is a PRAGMA.
    pub(super) is_pragma: bool,
    /// It may call `optimize`, which writes although SQLite considers the statement read-only.
    pub(super) optimizes: bool,
    /// It runs `integrity_check` or `quick_check`.
    pub(super) checks_integrity: bool,
    /// It begins or ends a transaction.
    pub(super) control: Option<Control>,
    /// It uses a function of which a single call can be slow.
    pub(super) is_costly: bool,
    /// It adds to what only its connection has: a temporary object or row, or an attachment.
    pub(super) grows_connection: bool,
    /// It switches `auto_vacuum` on for this schema.
    pub(super) switches_auto_vacuum_on: Option<Box<str>>,
    /// Its kind, if it writes.
    pub(super) verb: Verb,
    /// It writes rows.
    writes_rows: bool,
    /// One of its triggers writes rows.
    trigger_writes: bool,
    /// It does more than read and write rows.
    does_more: bool,
    /// It uses or changes state that only its connection has.
    pub(super) touches_connection: bool,
    /// It sets a PRAGMA that is neither a setting nor stored, or reads `data_version`.
    has_untracked_pragma: bool,
    /// It is `PRAGMA data_version`.
    is_data_version: bool,
    /// If so, that of its connection, and otherwise 0.
    pub(super) data_version_base: u32,
    /// The schemas whose statistics it renews.
    pub(super) analyzed: Vec<Box<str>>,
    /// If it is a `PRAGMA optimize` that would skip some tables: one that considers all.
    pub(super) optimize_all: Option<String>,
    /// One of its triggers calls `changes()` after a write by a trigger.
    pub(super) triggers_read_changes: bool,
    /// It reads `changes()`, `last_insert_rowid()` or another number that only its session has.
    pub(super) reads_counts: bool,
    /// The permissions that it needs.
    pub(super) needs: Needs,
    /// It contains a SELECT.
    pub(super) selects: bool,
    /// `read` for each database in which it updates or deletes rows.
    pub(super) modified: Needs,
    pub(super) subject: Option<Subject>,
    /// The columns that it reads or updates, if [`Call::Prepare`] has compiled it.
    pub(super) columns: ColumnNames,
}

impl Observed {
    /// Whether it has reported no action that changes a database or the connection. VACUUM reports
    /// none.
    pub(super) fn is_silent(&self) -> bool {
        let changes = self.writes_rows || self.does_more || self.is_pragma;
        !changes && self.control.is_none() && self.special.is_none()
    }

    /// Whether it is an INSERT, an UPDATE or a DELETE, provided that it writes. The authorizer also
    /// sees the statements that a virtual table compiles on first use.
    pub(super) fn is_write_of_rows(&self) -> bool {
        self.writes_rows && !self.does_more
    }

    fn note(&mut self, context: &AuthContext<'_>) {
        self.verb = self.verb.after(context);
        if self.subject.is_none() {
            self.subject = Subject::of(context);
        }
        if let AuthAction::Update { .. } | AuthAction::Delete { .. } = context.action {
            self.modified.add(context.database_name, Permissions::READ);
        }
        let is_temporary = context.database_name == Some("temp");
        self.grows_connection |= match context.action {
            AuthAction::Insert { .. } => is_temporary,
            AuthAction::Attach { .. } => true,
            _ => false,
        };
        match context.action {
            AuthAction::Insert { .. } | AuthAction::Update { .. } | AuthAction::Delete { .. } => {
                self.writes_rows = true;
                self.trigger_writes |= context.accessor.is_some();
            }
            // Its value depends on the connection: it changes when other connections write.
            AuthAction::Read { table_name, .. } => {
                let is = |name: &str| table_name.eq_ignore_ascii_case(name);
                self.has_untracked_pragma |= is("pragma_data_version");
                self.reads_counts |= is("pragma_data_version") || is("pragma_cache_size");
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } => {
                // A full-text index reads it for itself, within another statement.
                let is_data_version =
                    self.actions == 1 && pragma_name.eq_ignore_ascii_case("data_version");
                self.is_data_version |= is_data_version;
                self.reads_counts |= is_data_version;
                self.has_untracked_pragma |= is_data_version
                    || self.subject == Some(Subject::OtherPragma)
                        && (is_temporary || pragmas::changes_session(pragma_name, pragma_value));
                if pragmas::switches_auto_vacuum_on(pragma_name, pragma_value) {
                    self.switches_auto_vacuum_on =
                        Some(context.database_name.unwrap_or("main").into());
                }
            }
            AuthAction::Function { function_name } => {
                // SQLite keeps the counts for each connection. A view or a common table expression
                // of the statement is an accessor like a trigger, but is compiled before any write
                // of a trigger.
                let counts = function_name.eq_ignore_ascii_case("changes");
                let names = [
                    "total_changes",
                    "last_insert_rowid",
                    "ringlite_reset_counts",
                ];
                let mut names = names.iter();
                self.reads_counts |=
                    counts || names.any(|name| function_name.eq_ignore_ascii_case(name));
                let is_within = counts && context.accessor.is_some();
                self.triggers_read_changes |= is_within && self.trigger_writes;
            }
            AuthAction::Select | AuthAction::Recursive => self.selects = true,
            AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { .. } => {
                self.does_more = true;
                self.touches_connection = true;
            }
            _ => self.does_more = true,
        }
        // Temporary tables, and their indexes and triggers, belong to the connection.
        self.touches_connection |= is_temporary || self.has_untracked_pragma;
    }

    fn note_analysis(&mut self, context: &AuthContext<'_>) {
        let is_statistics = |table| ["sqlite_stat1", "sqlite_stat4"].contains(&table);
        let analyzes = match context.action {
            AuthAction::Analyze { .. } => true,
            // All that SQLite reports of `ANALYZE sqlite_schema`, which loads edited statistics.
            AuthAction::Delete { table_name } => is_statistics(table_name) && !self.does_more,
            AuthAction::DropTable { table_name } => is_statistics(table_name),
            _ => false,
        };
        if let Some(schema) = context.database_name.filter(|_| analyzes)
            && self.analyzed.iter().all(|known| **known != *schema)
        {
            self.analyzed.push(schema.into());
        }
    }

    /// Records the properties that go beyond reading and writing rows.
    fn classify(&mut self, context: &AuthContext<'_>) {
        match context.action {
            AuthAction::Attach { filename } => {
                self.special = Some(Special::Attach(filename.into()));
            }
            // If the name is not a literal, SQLite omits it, and rusqlite reports an unknown
            // action.
            AuthAction::Detach { .. }
            | AuthAction::Unknown {
                code: ffi::SQLITE_DETACH,
                ..
            } => self.special = Some(Special::Detach),
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } => {
                self.is_pragma = true;
                self.checks_integrity |=
                    is_one_of(pragma_name, &["integrity_check", "quick_check"]);
                if pragma_name.eq_ignore_ascii_case("adopt_virtual_table") {
                    let value = pragma_value.unwrap_or_default();
                    self.special = Some(Special::AdoptVirtualTable(value.into()));
                }
                if Command::is_pragma(pragma_name) {
                    self.special = Some(Special::Capture(Box::new(CapturePragma {
                        schema: context.database_name.unwrap_or("main").into(),
                        name: pragma_name.into(),
                        value: pragma_value.map(String::from),
                    })));
                }
                if pragma_name.eq_ignore_ascii_case("optimize") {
                    self.optimizes = true;
                    self.optimize_all = pragmas::optimize_all(context.database_name, pragma_value);
                }
                if pragma_name.eq_ignore_ascii_case("delete_database") {
                    self.special = Some(Special::DeleteDatabase);
                }
            }
            // `optimize()` is a function of full-text indexes (FTS3, FTS4).
            AuthAction::Function { function_name } => {
                self.optimizes |= function_name.eq_ignore_ascii_case("optimize");
                self.is_costly |= super::functions::is_costly(function_name);
            }
            AuthAction::Transaction { operation } => {
                self.control = Some(match operation {
                    TransactionOperation::Begin => Control::Begin,
                    TransactionOperation::Rollback => Control::RollBack,
                    _ => Control::Commit,
                });
            }
            AuthAction::Savepoint { .. } => self.control = Some(Control::Savepoint),
            // The table-valued form of the PRAGMA, which is compiled only when it is read.
            AuthAction::Read { table_name, .. } => {
                self.optimizes |= table_name.eq_ignore_ascii_case("pragma_optimize");
                self.checks_integrity |= is_one_of(
                    table_name,
                    &["pragma_integrity_check", "pragma_quick_check"],
                );
            }
            _ => {}
        }
    }
}

/// The state that a connection's authorizer shares with the code that calls SQLite.
struct State {
    call: Call,
    observed: Observed,
    /// Whether [`Observed::has_untracked_pragma`] has held for any statement.
    has_untracked_pragma: bool,
    /// A random number that is added to `PRAGMA data_version`. SQLite counts from the same number
    /// on each connection, so a session would miss the commits before a failover.
    data_version_base: u32,
    /// Whether a virtual table has compiled a write to its options, as FTS5 does for `rank`.
    has_configured_table: bool,
    /// The last `PRAGMA cache_size` of the main database that has taken effect.
    cache_size: Option<i64>,
    /// The permissions of the session's user. `None` allows everything.
    allowed: Option<Arc<Allowed>>,
    /// The lasting settings that PRAGMAs have applied to the connection.
    settings: Settings,
    /// Whether the last `PRAGMA defer_foreign_keys` has switched it on. SQLite may have reset it.
    may_defer: bool,
    /// The statement that SQLite may not recompile during this call, or null.
    inspected: AtomicPtr<ffi::sqlite3_stmt>,
    /// Whether a SELECT that is compiled during this call needs `read` in every database.
    distrusts_selects: bool,
    /// Set while application code uses the connection.
    exposure: Option<Exposure>,
    watch: Arc<Watch>,
}

impl State {
    /// Whether SQLite is recompiling the inspected statement. A statement that runs compiles only
    /// others, for virtual tables or VACUUM.
    fn is_recompiling_inspected(&mut self) -> bool {
        let statement = *self.inspected.get_mut();
        // SAFETY: the pointer is set only for one step of that statement, during which it is live.
        // The call reads a field and does not allocate.
        !statement.is_null() && unsafe { ffi::sqlite3_stmt_busy(statement) } == 0
    }

    /// Records an action and decides on it.
    fn authorize(&mut self, policy: &Policy, context: &AuthContext<'_>) -> Authorization {
        if self.is_recompiling_inspected() {
            return self.deny(Denial::Recompilation);
        }
        if let Some(Err(reason)) = self.exposure.as_mut().map(|at| at.check(context)) {
            return self.deny(Denial::Because(reason));
        }
        self.observed.note(context);
        self.observed.note_analysis(context);
        if self.observed.is_data_version {
            self.observed.data_version_base = self.data_version_base;
        }
        self.observed.classify(context);
        if self.call == Call::Prepare {
            self.observed.columns.note(context);
        } else if let AuthAction::Insert { table_name } = context.action {
            self.has_configured_table |= table_name.ends_with("_config");
        }
        if self.distrusts_selects && context.action == AuthAction::Select {
            self.observed.needs.add(None, Permissions::READ);
        }
        if self.call == (Call::Step { is_readonly: true }) && self.observed.optimizes {
            return self.deny(Denial::Changed);
        }
        if self.call != Call::Internal
            && let Err(denied) = self.note_needs(context)
        {
            return denied;
        }
        // Besides ATTACH itself, only a running VACUUM attaches a database.
        let is_vacuum = matches!(self.call, Call::Step { .. } | Call::VacuumInto)
            && matches!(self.observed.special, Some(Special::Attach(_)));
        match policy.decide(self.call, is_vacuum, context) {
            Ok(authorization) => {
                if authorization == Authorization::Allow {
                    self.note_pragma(context);
                }
                authorization
            }
            Err(denial) => self.deny(denial),
        }
    }

    /// Records the effect of a PRAGMA on the connection. It has one as soon as it is compiled.
    fn note_pragma(&mut self, context: &AuthContext<'_>) {
        if let Some(Subject::Setting(setting)) = self.observed.subject {
            self.settings.set(setting);
            self.settings.forget_transient();
            if setting.is_transient() {
                self.may_defer = setting == Setting::defer_foreign_keys(true);
            }
        }
        if let Some(size) = pragmas::cache_size(context) {
            self.cache_size = Some(size);
        }
        self.has_untracked_pragma |=
            self.call == Call::Prepare && self.observed.has_untracked_pragma;
    }

    fn deny(&mut self, denial: Denial) -> Authorization {
        self.observed.denial = Some(denial);
        Authorization::Deny
    }

    /// Records the permissions that an action needs. SQL that is compiled while a statement runs is
    /// checked immediately. Other SQL is checked by its [`Statement`](super::statement::Statement).
    fn note_needs(&mut self, context: &AuthContext<'_>) -> Result<(), Authorization> {
        // Applications send `PRAGMA optimize` when they disconnect, and it is only a hint. No other
        // action may be ignored: SQLite would still execute a DELETE.
        if let AuthAction::Pragma { pragma_name, .. } = context.action
            && pragma_name.eq_ignore_ascii_case("optimize")
            && (self.settings.is_query_only()
                || self.allowed.as_ref().is_some_and(|it| !it.may_optimize()))
        {
            return Err(Authorization::Ignore);
        }
        self.observed.needs.note(context);
        let Some(allowed) = &self.allowed else {
            return Ok(());
        };
        let checked = match self.call {
            // The permission `backup` covers the statements that make the copy.
            Call::Prepare | Call::Internal | Call::VacuumInto => Ok(()),
            _ if self.observed.control == Some(Control::RollBack) => Ok(()),
            Call::Step { is_readonly: true } => {
                self.observed.needs.keep_reading();
                allowed.check(&self.observed.needs)
            }
            Call::Step { .. } | Call::Attach => allowed.check(&self.observed.needs),
        };
        checked.map_err(|error| self.deny(Denial::Lacking(error)))
    }
}

/// The authorizer holds one reference. Another is the connection's client data, where callers find
/// it.
type SharedState = Arc<Mutex<State>>;

/// The name of the client data.
const CLIENT_DATA: &CStr = c"ringlite authorizer";

/// The state of a connection's authorizer, if [`install`] has added one.
fn state_of(connection: &Connection) -> Option<&Mutex<State>> {
    // SAFETY: the connection is open. The client data of this name is the reference that `install`
    // has stored, which stays until the connection is closed.
    unsafe {
        let data = ffi::sqlite3_get_clientdata(connection.handle(), CLIENT_DATA.as_ptr());
        data.cast::<Mutex<State>>().as_ref()
    }
}

/// Drops the connection's reference to the state.
unsafe extern "C" fn drop_shared(data: *mut c_void) {
    // SAFETY: SQLite calls this once, with the pointer that `install` got from `into_raw`.
    drop(unsafe { SharedState::from_raw(data.cast()) });
}

/// Calls SQLite, and also returns the authorizer's observations.
pub(super) fn observe<T>(
    connection: &Connection,
    call: Call,
    sqlite: impl FnOnce() -> T,
) -> (T, Observed) {
    let (result, observed) = observe_if_any(connection, call, sqlite);
    (result, observed.unwrap_or_default())
}

/// The same for each row's step, which seldom compiles anything: `None` if there are none.
#[inline]
pub(super) fn observe_if_any<T>(
    connection: &Connection,
    call: Call,
    sqlite: impl FnOnce() -> T,
) -> (T, Option<Observed>) {
    let state = state_of(connection);
    if let Some(state) = state {
        let mut state = lock(state);
        state.call = call;
        if state.observed.actions > 0 {
            state.observed = Observed::default();
        }
    }
    drop(depth::take_error());
    let result = depth::guarded(sqlite);
    let Some(state) = state else {
        return (result, None);
    };
    let mut state = lock(state);
    state.inspected = AtomicPtr::default();
    state.distrusts_selects = false;
    let has_any = state.observed.actions > 0;
    (result, has_any.then(|| take(&mut state.observed)))
}

/// Runs internal statements from within a call of SQLite, without affecting the observations of
/// that call.
pub(super) fn nested<T>(connection: &Connection, statements: impl FnOnce() -> T) -> T {
    let Some(state) = state_of(connection) else {
        return statements();
    };
    let outer = {
        let it = &mut *lock(state);
        let taken = (
            take(&mut it.observed),
            take(&mut it.inspected),
            it.exposure.take(),
        );
        (it.call, take(&mut it.distrusts_selects), taken)
    };
    let result = statements();
    let it = &mut *lock(state);
    (
        it.call,
        it.distrusts_selects,
        (it.observed, it.inspected, it.exposure),
    ) = outer;
    result
}

/// Runs application code that uses the connection. Also returns the last denial.
pub(super) fn expose<T>(
    connection: &Connection,
    exposure: Exposure,
    application: impl FnOnce() -> T,
) -> (T, Option<Denial>) {
    let set = |exposure| {
        if let Some(state) = state_of(connection) {
            lock(state).exposure = exposure;
        }
    };
    set(Some(exposure));
    let (result, observed) = observe(connection, Call::Prepare, application);
    set(None);
    (result, observed.denial)
}

/// Whether a PRAGMA has tied the connection to its session, with an effect that is not recorded.
pub(super) fn has_untracked_pragma(connection: &Connection) -> bool {
    state_of(connection).is_some_and(|state| lock(state).has_untracked_pragma)
}

/// Records such a PRAGMA of the node's own.
pub(super) fn note_untracked_pragma(connection: &Connection) {
    if let Some(state) = state_of(connection) {
        lock(state).has_untracked_pragma = true;
    }
}

/// Whether a virtual table may have options in memory that a rollback has removed from the file.
pub(super) fn has_configured_table(connection: &Connection) -> bool {
    state_of(connection).is_some_and(|state| lock(state).has_configured_table)
}

/// The `cache_size` of a connection, if it has been set.
pub(super) fn cache_size(connection: &Connection) -> Option<i64> {
    lock(state_of(connection)?).cache_size
}

/// The lasting settings of a connection.
pub(super) fn settings(connection: &Connection) -> Settings {
    state_of(connection).map_or(Settings::NONE, |at| lock(at).settings)
}

/// The choice about foreign keys among those settings.
pub(super) fn foreign_keys(connection: &Connection) -> Option<bool> {
    lock(state_of(connection)?).settings.foreign_keys()
}

/// Whether statements may have been compiled with `defer_foreign_keys` on.
pub(super) fn may_defer(connection: &Connection) -> bool {
    state_of(connection).is_some_and(|state| lock(state).may_defer)
}

/// Replaces the record of the settings.
pub(super) fn set_settings(connection: &Connection, mut settings: Settings) {
    settings.forget_transient();
    if let Some(state) = state_of(connection) {
        lock(state).settings = settings;
    }
}

/// Whether the program of a statement with these needs must be inspected before it runs.
pub(super) fn must_inspect(connection: &Connection, needs: &Needs) -> bool {
    state_of(connection).is_some_and(|state| {
        let state = lock(state);
        let allowed = state.allowed.as_ref();
        allowed.is_some_and(|allowed| allowed.must_inspect(needs))
    })
}

/// Keeps the next call, which steps an inspected statement, from running other programs unchecked.
///
/// The step fails with [`Denial::Recompilation`] rather than recompile the statement. A SELECT
/// that an SQL function compiles cannot be inspected, so it needs `read` everywhere. Those of a
/// virtual table stay within its database, for which the statement needs `read` already.
pub(super) fn guard(
    connection: &Connection,
    statement: *mut ffi::sqlite3_stmt,
    uses_virtual_table: bool,
) {
    if let Some(state) = state_of(connection) {
        let mut state = lock(state);
        state.inspected = AtomicPtr::new(statement);
        state.distrusts_selects = !uses_virtual_table;
    }
}

/// Whether the run has to stop. It may pause here.
pub(super) fn must_stop(connection: &Connection) -> bool {
    let watch = state_of(connection).map(|at| Arc::clone(&lock(at).watch));
    watch.is_some_and(|watch| watch.must_stop())
}

/// Checks that the connection's user has the permissions of a compiled statement.
pub(super) fn check(connection: &Connection, needs: &mut Needs) -> Result<(), Error> {
    let allowed = state_of(connection).and_then(|at| lock(at).allowed.clone());
    allowed.map_or(Ok(()), |allowed| {
        needs.resolve_tables(connection);
        allowed.check(needs)
    })
}

/// Sets the permissions of a connection. `None` allows everything.
pub(super) fn allow(connection: &Connection, allowed: Option<Arc<Allowed>>) {
    if let Some(state) = state_of(connection) {
        lock(state).allowed = allowed;
    }
}

/// Installs the authorizer, which also checks during a compilation whether the run must pause or
/// stop. A short text over nested views takes seconds to compile, in which SQLite hardly calls its
/// progress handler.
pub(super) fn install(
    connection: &mut Connection,
    policy: Policy,
    watch: Arc<Watch>,
) -> rusqlite::Result<()> {
    let state = SharedState::new(Mutex::new(State {
        call: Call::Prepare,
        observed: Observed::default(),
        has_untracked_pragma: false,
        has_configured_table: false,
        data_version_base: (RandomState::new().hash_one(()) >> 34) as u32,
        cache_size: None,
        allowed: None,
        settings: Settings::NONE,
        may_defer: false,
        inspected: AtomicPtr::default(),
        distrusts_selects: false,
        exposure: None,
        watch: Arc::clone(&watch),
    }));
    let reference = SharedState::into_raw(SharedState::clone(&state));
    // SAFETY: the connection is open. The destructor drops the reference, and SQLite also calls it
    // if this fails.
    let code = unsafe {
        ffi::sqlite3_set_clientdata(
            connection.handle(),
            CLIENT_DATA.as_ptr(),
            reference.cast_mut().cast(),
            Some(drop_shared),
        )
    };
    if code != ffi::SQLITE_OK {
        return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
    }
    connection.authorizer(Some(move |context: AuthContext<'_>| {
        if depth::is_exceeded() {
            return Authorization::Deny;
        }
        let mut locked = lock(&state);
        locked.observed.actions += 1;
        let checks = locked.observed.actions.is_multiple_of(CHECK_ACTIONS);
        // The run may pause in the check and resume on another thread, so the lock is released
        // first.
        drop(locked);
        if checks && watch.must_stop() {
            return lock(&state).deny(Denial::Interrupted);
        }
        lock(&state).authorize(&policy, &context)
    }))
}
