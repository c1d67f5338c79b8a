//! Rejects SQL that would bypass replication or break the node.
//!
//! SQLite calls the authorizer for each action of a statement while compiling it, and reports only
//! "not authorized". The reason is therefore stored with the connection, for the caller to read
//! ([`observe`]). A thread-local would not do: a call of SQLite may return on another thread.

mod exposure;
mod permissions;

use std::ffi::{CStr, c_void};
use std::mem::take;
use std::path::PathBuf;
use std::sync::atomic::AtomicPtr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(super) use exposure::Exposure;
pub(super) use permissions::{Permissions, vacuum_into};
use ringlite_replica::Error;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use rusqlite::{Connection, ffi};

use super::access::{Allowed, Needs};
use super::pragmas;
use super::settings::Settings;
use super::statement::{CapturePragma, Control, Special};
use super::subject::Subject;
use super::verb::Verb;
use super::watch::Watch;
use crate::changes::configuration::Command;
use crate::users::Rights;

/// How many actions of a statement lie between two looks at the clock. Most statements have fewer.
const LOOK_ACTIONS: u32 = 16;

/// Why SQLite was told to refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// For this reason, a sentence for the client.
    Because(String),
    /// Whoever it runs for may not do that.
    Lacking(Error),
    /// `VACUUM INTO` names a file that may be written, but not by this VFS: run
    /// [`vacuum_into`] instead.
    VacuumInto(PathBuf),
    /// It is not what it was taken for, as the schema has changed, or as a virtual table reads a
    /// view.
    Changed,
    /// SQLite was about to recompile a statement whose program must be inspected before it runs.
    Recompilation,
    /// The run has to stop.
    Interrupted,
}

/// What a compiled statement was taken for, which decides where and when it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Kind {
    /// It changes no database.
    pub(super) is_readonly: bool,
    /// It writes rows, and depends on nothing but the database and on what is counted.
    pub(super) is_lone_write: bool,
}

/// What a call of SQLite is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// Compiling a text.
    Prepare,
    /// Compiling or running a statement of the node's own, to which everything is allowed.
    Own,
    /// Running a statement of this kind, which compiles statements of its own for VACUUM, and is
    /// compiled anew itself if the schema has changed.
    Step(Kind),
    /// Running ATTACH or DETACH, which may be compiled anew.
    Attach,
    /// Running [`vacuum_into`].
    VacuumInto,
}

/// What the authorizer has seen during a call.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) refusal: Option<Refusal>,
    /// How many actions SQLite has asked about.
    actions: u32,
    /// What was compiled is more than SQLite does by itself.
    pub(super) special: Option<Special>,
    /// It is a PRAGMA.
    pub(super) is_pragma: bool,
    /// It may write by statements of its own, which SQLite takes for reading.
    pub(super) optimizes: bool,
    /// It begins or ends a transaction.
    pub(super) control: Option<Control>,
    /// It calls a function of which one call can take long.
    pub(super) is_costly: bool,
    /// It creates a view.
    pub(super) creates_view: bool,
    /// It switches `auto_vacuum` on for this schema.
    pub(super) switches_auto_vacuum_on: Option<Box<str>>,
    /// What it is called if it writes.
    pub(super) verb: Verb,
    /// It writes rows.
    writes_rows: bool,
    /// A trigger of it does.
    writes_within: bool,
    /// It does something else than to read and write rows.
    does_more: bool,
    /// It has to do with what only its connection has, or changes how that does things.
    pub(super) touches_connection: bool,
    /// A trigger of it asks what its own statements have changed.
    pub(super) counts_within: bool,
    /// It asks what its session has written last.
    pub(super) asks_session: bool,
    /// The rights that it needs.
    pub(super) needs: Needs,
    /// It contains a SELECT.
    pub(super) selects: bool,
    /// `read` for each database in which it updates or deletes rows.
    pub(super) modified: Needs,
    pub(super) subject: Option<Subject>,
}

impl Observed {
    /// Whether it has asked for nothing that changes a database or the connection, as a VACUUM.
    pub(super) fn is_silent(&self) -> bool {
        let changes = self.writes_rows || self.does_more || self.is_pragma;
        !changes && self.control.is_none() && self.special.is_none()
    }

    /// Whether it is an INSERT, an UPDATE or a DELETE, if it writes. (What a virtual table compiles
    /// when it is met for the first time is seen too.)
    pub(super) fn is_write_of_rows(&self) -> bool {
        self.writes_rows && !self.does_more
    }

    fn note(&mut self, context: &AuthContext<'_>) {
        self.verb = self.verb.after(context);
        if self.subject.is_none() {
            self.subject = Subject::of(context);
        }
        if let AuthAction::Update { .. } | AuthAction::Delete { .. } = context.action {
            self.modified.add(context.database_name, Rights::READ);
        }
        // Tables of its own, and what is about them.
        self.touches_connection |= context.database_name == Some("temp");
        match context.action {
            AuthAction::Insert { .. } | AuthAction::Update { .. } | AuthAction::Delete { .. } => {
                self.writes_rows = true;
                self.writes_within |= context.accessor.is_some();
            }
            // It tells of what other connections have written.
            AuthAction::Read { table_name, .. } => {
                self.touches_connection |= table_name.eq_ignore_ascii_case("pragma_data_version");
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } => {
                let tells = pragma_name.eq_ignore_ascii_case("data_version");
                // Lasting settings are recorded one by one instead.
                let is_recorded =
                    matches!(self.subject, Some(Subject::Setting(at)) if !at.is_transient());
                self.touches_connection |=
                    tells || !is_recorded && pragmas::changes_session(pragma_name, pragma_value);
                if pragmas::switches_auto_vacuum_on(pragma_name, pragma_value) {
                    self.switches_auto_vacuum_on =
                        Some(context.database_name.unwrap_or("main").into());
                }
            }
            AuthAction::Function { function_name } => {
                // SQLite counts for each connection. A view or a common table expression of the
                // statement is an accessor as a trigger is, but is compiled before any trigger
                // writes.
                let counts = function_name.eq_ignore_ascii_case("changes");
                let asks = [
                    "total_changes",
                    "last_insert_rowid",
                    "ringlite_reset_counts",
                ];
                let mut asks = asks.iter();
                self.asks_session |=
                    counts || asks.any(|asks| function_name.eq_ignore_ascii_case(asks));
                let is_within = counts && context.accessor.is_some();
                self.touches_connection |= is_within;
                self.counts_within |= is_within && self.writes_within;
            }
            AuthAction::Select | AuthAction::Recursive => self.selects = true,
            AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { .. } => {
                self.does_more = true;
                self.touches_connection = true;
            }
            _ => self.does_more = true,
        }
    }

    /// Notes what else it is than a statement that reads or writes rows.
    fn classify(&mut self, context: &AuthContext<'_>) {
        match context.action {
            AuthAction::Attach { filename } => {
                self.special = Some(Special::Attach(filename.into()));
            }
            // A name that is no literal is not told, so that the action is unknown.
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
                self.optimizes |= pragma_name.eq_ignore_ascii_case("optimize");
                if pragma_name.eq_ignore_ascii_case("delete_database") {
                    self.special = Some(Special::DeleteDatabase);
                }
            }
            // Of a full-text index (FTS3, FTS4).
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
            AuthAction::CreateView { .. } | AuthAction::CreateTempView { .. } => {
                self.creates_view = true;
            }
            // The PRAGMA as a table, which compiles it only when it is read.
            AuthAction::Read { table_name, .. } => {
                self.optimizes |= table_name.eq_ignore_ascii_case("pragma_optimize");
            }
            _ => {}
        }
    }
}

/// What the authorizer and the caller of SQLite tell each other.
struct Conversation {
    call: Call,
    observed: Observed,
    /// Whether a statement has to do with what only the connection has, as it was compiled, or
    /// compiled anew.
    has_state: bool,
    /// What may be done for whom it runs; `None`: everything.
    allowed: Option<Arc<Allowed>>,
    /// The lasting settings that PRAGMAs have applied to the connection.
    settings: Settings,
    /// The statement that SQLite may not recompile during this call, or null.
    inspected: AtomicPtr<ffi::sqlite3_stmt>,
    /// Whether a SELECT that is compiled during this call needs `read` in every database.
    distrusts_selects: bool,
    /// Set while application code uses the connection.
    exposure: Option<Exposure>,
    watch: Arc<Watch>,
}

impl Conversation {
    /// Whether SQLite is recompiling the inspected statement. A statement that runs compiles only
    /// others, for virtual tables or VACUUM.
    fn is_recompiling_inspected(&mut self) -> bool {
        let statement = *self.inspected.get_mut();
        // SAFETY: the pointer is set only for one step of that statement, during which it is live.
        // The call reads a field and does not allocate.
        !statement.is_null() && unsafe { ffi::sqlite3_stmt_busy(statement) } == 0
    }

    /// Records an action and decides on it.
    fn authorize(&mut self, permissions: &Permissions, context: &AuthContext<'_>) -> Authorization {
        if self.is_recompiling_inspected() {
            return self.deny(Refusal::Recompilation);
        }
        if let Some(Err(reason)) = self.exposure.as_mut().map(|at| at.check(context)) {
            return self.deny(Refusal::Because(reason));
        }
        self.observed.note(context);
        self.observed.classify(context);
        if self.distrusts_selects && context.action == AuthAction::Select {
            self.observed.needs.add(None, Rights::READ);
        }
        if let Call::Step(kind) = self.call {
            let observed = &self.observed;
            // Most of what virtual tables compile for themselves is in no trigger and no view.
            let is_shared_no_more =
                kind.is_lone_write && observed.touches_connection && context.accessor.is_some();
            if kind.is_readonly && observed.optimizes || is_shared_no_more {
                return self.deny(Refusal::Changed);
            }
        }
        if self.call != Call::Own
            && let Err(refused) = self.note_needs(context)
        {
            return refused;
        }
        match permissions.decide(self.call, context) {
            Ok(authorization) => {
                if let Some(Subject::Setting(setting)) = self.observed.subject {
                    self.settings.set(setting);
                    self.settings.forget_transient();
                }
                authorization
            }
            Err(refusal) => self.deny(refusal),
        }
    }

    fn deny(&mut self, refusal: Refusal) -> Authorization {
        self.observed.refusal = Some(refusal);
        Authorization::Deny
    }

    /// Notes what an action needs. What is compiled while a statement runs has to be allowed at
    /// once; of others [`Statement`](super::statement::Statement) looks whether it may run.
    fn note_needs(&mut self, context: &AuthContext<'_>) -> Result<(), Authorization> {
        let Some(allowed) = &self.allowed else {
            self.observed.needs.note(context);
            return Ok(());
        };
        // Programs send it when they disconnect, and it is a hint. Nothing else may be ignored:
        // SQLite carries out a DELETE all the same.
        if let AuthAction::Pragma { pragma_name, .. } = context.action
            && pragma_name.eq_ignore_ascii_case("optimize")
            && !allowed.may_optimize()
        {
            return Err(Authorization::Ignore);
        }
        self.observed.needs.note(context);
        let checked = match self.call {
            // The permission `backup` covers the statements that make the copy.
            Call::Prepare | Call::Own | Call::VacuumInto => Ok(()),
            _ if self.observed.control == Some(Control::RollBack) => Ok(()),
            Call::Step(kind) if kind.is_readonly => {
                self.observed.needs.keep_reading();
                allowed.check(&self.observed.needs)
            }
            Call::Step(_) | Call::Attach => allowed.check(&self.observed.needs),
        };
        checked.map_err(|error| self.deny(Refusal::Lacking(error)))
    }
}

/// Shared by the authorizer of a connection and, as client data of the connection, by its callers.
type SharedConversation = Arc<Mutex<Conversation>>;

/// The name of the client data.
const CLIENT_DATA: &CStr = c"ringlite conversation";

fn lock(conversation: &Mutex<Conversation>) -> MutexGuard<'_, Conversation> {
    conversation.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The conversation of a connection with an authorizer of ours.
fn conversation_of(connection: &Connection) -> Option<&Mutex<Conversation>> {
    // SAFETY: the connection is open. The client data of this name is a share of the conversation
    // that `install` leaves there until the connection is closed.
    unsafe {
        let data = ffi::sqlite3_get_clientdata(connection.handle(), CLIENT_DATA.as_ptr());
        data.cast::<Mutex<Conversation>>().as_ref()
    }
}

/// Gives back the share that a connection has of its conversation.
unsafe extern "C" fn drop_shared(data: *mut c_void) {
    // SAFETY: SQLite calls this once for what `install` has made of a share.
    drop(unsafe { SharedConversation::from_raw(data.cast()) });
}

/// Calls SQLite, and also returns what the authorizer has seen.
pub(super) fn observe<T>(
    connection: &Connection,
    call: Call,
    sqlite: impl FnOnce() -> T,
) -> (T, Observed) {
    let conversation = conversation_of(connection);
    if let Some(conversation) = conversation {
        let mut conversation = lock(conversation);
        conversation.call = call;
        conversation.observed = Observed::default();
    }
    let result = sqlite();
    let Some(conversation) = conversation else {
        return (result, Observed::default());
    };
    let mut conversation = lock(conversation);
    conversation.inspected = AtomicPtr::default();
    conversation.distrusts_selects = false;
    let observed = take(&mut conversation.observed);
    // Also of a text that is wrong: a PRAGMA may have taken effect before SQLite has seen that.
    let is_compiled = call == Call::Prepare || observed.refusal == Some(Refusal::Changed);
    conversation.has_state |= is_compiled && observed.touches_connection;
    (result, observed)
}

/// Runs statements of the node's own from within a call of SQLite, which sees nothing of them.
pub(super) fn nested<T>(connection: &Connection, statements: impl FnOnce() -> T) -> T {
    let Some(conversation) = conversation_of(connection) else {
        return statements();
    };
    let outer = {
        let it = &mut *lock(conversation);
        let taken = (
            take(&mut it.observed),
            take(&mut it.inspected),
            it.exposure.take(),
        );
        (it.call, take(&mut it.distrusts_selects), taken)
    };
    let result = statements();
    let it = &mut *lock(conversation);
    (
        it.call,
        it.distrusts_selects,
        (it.observed, it.inspected, it.exposure),
    ) = outer;
    result
}

/// Runs application code that uses the connection. Also returns the last refusal.
pub(super) fn expose<T>(
    connection: &Connection,
    exposure: Exposure,
    application: impl FnOnce() -> T,
) -> (T, Option<Refusal>) {
    let set = |exposure| {
        if let Some(conversation) = conversation_of(connection) {
            lock(conversation).exposure = exposure;
        }
    };
    set(Some(exposure));
    let (result, observed) = observe(connection, Call::Prepare, application);
    set(None);
    (result, observed.refusal)
}

/// Whether the connection may differ from a new one, by its settings or otherwise.
pub(super) fn has_state(connection: &Connection) -> bool {
    has_private_state(connection) || settings(connection) != Settings::NONE
}

/// Whether the connection may have state that cannot move to another one, such as a temporary
/// table.
pub(super) fn has_private_state(connection: &Connection) -> bool {
    conversation_of(connection).is_some_and(|conversation| lock(conversation).has_state)
}

/// The lasting settings of a connection.
pub(super) fn settings(connection: &Connection) -> Settings {
    conversation_of(connection).map_or(Settings::NONE, |at| lock(at).settings)
}

/// The choice about foreign keys among those settings.
pub(super) fn foreign_keys(connection: &Connection) -> Option<bool> {
    lock(conversation_of(connection)?).settings.foreign_keys()
}

/// Replaces the record of the settings.
pub(super) fn set_settings(connection: &Connection, mut settings: Settings) {
    settings.forget_transient();
    if let Some(conversation) = conversation_of(connection) {
        lock(conversation).settings = settings;
    }
}

/// Whether the program of a statement with these needs must be inspected before it runs.
pub(super) fn must_inspect(connection: &Connection, needs: &Needs) -> bool {
    conversation_of(connection).is_some_and(|conversation| {
        let conversation = lock(conversation);
        let allowed = conversation.allowed.as_ref();
        allowed.is_some_and(|allowed| allowed.must_inspect(needs))
    })
}

/// Keeps the next call, which steps an inspected statement, from running other programs unchecked.
///
/// The step fails with [`Refusal::Recompilation`] rather than recompile the statement. A SELECT
/// that an SQL function compiles cannot be inspected, so it needs `read` everywhere. Those of a
/// virtual table stay within its database, for which the statement needs `read` already.
pub(super) fn guard(
    connection: &Connection,
    statement: *mut ffi::sqlite3_stmt,
    uses_virtual_table: bool,
) {
    if let Some(conversation) = conversation_of(connection) {
        let mut conversation = lock(conversation);
        conversation.inspected = AtomicPtr::new(statement);
        conversation.distrusts_selects = !uses_virtual_table;
    }
}

/// Whether the run has to stop. It may pause here.
pub(super) fn must_stop(connection: &Connection) -> bool {
    let watch = conversation_of(connection).map(|at| Arc::clone(&lock(at).watch));
    watch.is_some_and(|watch| watch.must_stop())
}

/// Whether what a connection has compiled may run.
pub(super) fn check(connection: &Connection, needs: &mut Needs) -> Result<(), Error> {
    let allowed = conversation_of(connection).and_then(|at| lock(at).allowed.clone());
    allowed.map_or(Ok(()), |allowed| {
        needs.place(connection);
        allowed.check(needs)
    })
}

/// From now on a connection does no more than this; `None`: everything.
pub(super) fn allow(connection: &Connection, allowed: Option<Arc<Allowed>>) {
    if let Some(conversation) = conversation_of(connection) {
        lock(conversation).allowed = allowed;
    }
}

/// Makes the connection ask for permission, and look at the clock while it compiles. A short text
/// over views of views takes seconds, in which SQLite hardly calls its progress handler.
pub(super) fn install(
    connection: &mut Connection,
    permissions: Permissions,
    watch: Arc<Watch>,
) -> rusqlite::Result<()> {
    let conversation = SharedConversation::new(Mutex::new(Conversation {
        call: Call::Prepare,
        observed: Observed::default(),
        has_state: false,
        allowed: None,
        settings: Settings::NONE,
        inspected: AtomicPtr::default(),
        distrusts_selects: false,
        exposure: None,
        watch: Arc::clone(&watch),
    }));
    let share = SharedConversation::into_raw(SharedConversation::clone(&conversation));
    // SAFETY: the connection is open; the share is given back by the destructor, which SQLite also
    // calls if it fails.
    let code = unsafe {
        ffi::sqlite3_set_clientdata(
            connection.handle(),
            CLIENT_DATA.as_ptr(),
            share.cast_mut().cast(),
            Some(drop_shared),
        )
    };
    if code != ffi::SQLITE_OK {
        return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
    }
    connection.authorizer(Some(move |context: AuthContext<'_>| {
        let mut asked = lock(&conversation);
        asked.observed.actions += 1;
        let looks = asked.observed.actions.is_multiple_of(LOOK_ACTIONS);
        // The run may pause where it looks, and go on on another thread.
        drop(asked);
        if looks && watch.must_stop() {
            return lock(&conversation).deny(Refusal::Interrupted);
        }
        lock(&conversation).authorize(&permissions, &context)
    }))
}
