//! A session's SQLite connection, on which all parts of the session work.

use std::cell::{Cell, RefCell, RefMut};
use std::ffi::{CStr, c_int};
use std::rc::Rc;
use std::sync::Arc;

use ringlite_replica::Positions;
use ringlite_types::{Error, Executed, SessionCounts};
use ringlite_vfs::Database;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ffi};

use super::connection_setup::{cannot_open, configure, connection_to, corruption_error};
use crate::Environment;
use crate::authorizer::Policy;
use crate::capture::transaction_table;
use crate::counts::{self, Counts};
use crate::joint_commit::JointCommits;
use crate::schemas::SessionDatabase;
use crate::statement::{InternalStatements, Statement, Step, renew_schema};
use crate::statistics::Tracker;
use crate::watch::{Stopper, Watch};

/// An internal statement that stays compiled.
#[derive(Clone, Copy)]
pub(super) enum Control {
    Begin,
    Commit,
    RollBack,
    Savepoint,
    Release,
    ListTemporaryObjects,
    /// It never runs, and so stays expired once SQLite has expired all statements.
    Sentinel,
}

/// The text of each [`Control`]. SQLite's own tables are not a client's.
const CONTROLS: [&str; 7] = [
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT ringlite_flush",
    "RELEASE ringlite_flush",
    "SELECT name FROM temp.sqlite_schema WHERE name NOT GLOB 'sqlite_*'",
    "SELECT 1",
];

/// A connection with its hooks, and the state of its transaction.
///
/// An autocommit statement can be wrapped in an *implicit* transaction, so that internal statements
/// commit with it. That ends with the statement, and [`SessionConnection::in_transaction`] does not
/// count it.
pub(super) struct SessionConnection {
    /// The id of the statement whose implicit transaction is open.
    implicit: Cell<Option<usize>>,
    /// Whether that transaction outlasts a statement that succeeds.
    postpones_commit: Cell<bool>,
    /// One for each [`Control`], compiled on first use.
    controls: RefCell<[Option<Statement>; CONTROLS.len()]>,
    /// Whether it has the table that sets SQLite's own `changes()`.
    has_counter: Cell<bool>,
    environment: Environment,
    counts: Arc<Counts>,
    stopper: Arc<Stopper>,
    /// Each statement holds a reference. The connection closes when the last one is dropped.
    sqlite: InternalStatements,
    joint: Arc<JointCommits>,
    database: Database,
}

impl SessionConnection {
    /// Opens a connection, which is read-only if the policy allows no ATTACH.
    pub(super) fn open(
        own: &SessionDatabase,
        policy: Policy,
        check_steps: i32,
        environment: &Environment,
    ) -> Result<Self, Error> {
        let database = &own.database;
        let failed = |error: rusqlite::Error| cannot_open(database, &error);
        let mut connection = connection_to(database, policy.attaches_in.is_none())?;
        let counts = Arc::new(Counts::default());
        let watch = Watch::new();
        configure(&mut connection, database, policy, &watch)
            .and_then(|()| counts.install(&connection))
            .map_err(failed)?;
        ringlite_vfs::accompany(&connection, "main", watch.clone());
        let joint = Arc::new(JointCommits::new(Arc::clone(&watch), own.clone()));
        watch
            .watch_progress(&connection, check_steps)
            .and_then(|()| joint.install(&mut connection))
            .and_then(|()| environment.functions.register(&connection, Some(&watch)))
            .map_err(failed)?;
        let tracker = Tracker::new(database.name(), environment.statement_totals.clone());
        Ok(Self {
            implicit: Cell::default(),
            postpones_commit: Cell::default(),
            controls: RefCell::default(),
            has_counter: Cell::default(),
            environment: environment.clone(),
            counts,
            stopper: Arc::new(Stopper {
                watch,
                interrupt: connection.get_interrupt_handle(),
                tracker,
            }),
            sqlite: InternalStatements::new(Rc::new(connection)),
            joint,
            database: database.clone(),
        })
    }

    pub(super) fn environment(&self) -> &Environment {
        &self.environment
    }

    pub(super) fn sqlite(&self) -> &Rc<Connection> {
        self.sqlite.connection()
    }

    /// Runs the node's internal statements, which need no permissions.
    pub(super) fn internal(&self) -> &InternalStatements {
        &self.sqlite
    }

    pub(super) fn stopper(&self) -> &Arc<Stopper> {
        &self.stopper
    }

    pub(super) fn watch(&self) -> &Arc<Watch> {
        &self.stopper.watch
    }

    pub(super) fn joint(&self) -> &Arc<JointCommits> {
        &self.joint
    }

    /// The main database.
    pub(super) fn database(&self) -> &Database {
        &self.database
    }

    /// All databases, with the main one first.
    pub(super) fn databases(&self) -> Arc<[SessionDatabase]> {
        self.joint.databases()
    }

    pub(super) fn has_attached(&self) -> bool {
        self.joint.has_attached()
    }

    /// The result of `sqlite3_txn_state`.
    pub(super) fn transaction_state(&self, schema: &CStr) -> c_int {
        // SAFETY: the connection is open, and the schema name is NUL-terminated.
        unsafe { ffi::sqlite3_txn_state(self.sqlite().handle(), schema.as_ptr()) }
    }

    /// Whether the connection holds the write lock of any of its databases.
    pub(super) fn has_write_lock(&self) -> bool {
        self.databases()
            .iter()
            .any(|at| self.transaction_state(&at.schema) == ffi::SQLITE_TXN_WRITE)
    }

    /// Whether a transaction is open, other than an implicit one.
    pub(super) fn in_transaction(&self) -> bool {
        !self.sqlite().is_autocommit() && !self.has_implicit()
    }

    /// Adds the position of the latest read snapshot in each database.
    pub(super) fn add_snapshots(&self, snapshots: &mut Positions) {
        for at in self.databases().iter() {
            let schema = at.schema.to_str().unwrap_or_default();
            if let Some(position) = ringlite_vfs::read_position(self.sqlite(), schema) {
                snapshots.raise(at.id, position);
            }
        }
    }

    /// Runs a statement to its next row or its end, where its implicit transaction ends too.
    pub(super) fn step(&self, statement: &mut Statement) -> Result<Step, Error> {
        let stepped = self.step_only(statement);
        if stepped != Ok(Step::Row) {
            self.end_implicit(statement, stepped.as_ref().err())?;
        }
        stepped
    }

    /// As [`SessionConnection::step`], but leaves an implicit transaction open.
    pub(super) fn step_only(&self, statement: &mut Statement) -> Result<Step, Error> {
        self.joint.step(statement, self.sqlite())
    }

    /// Resets a statement. This commits an autocommit write that has not reached its end.
    ///
    /// # Errors
    /// Those of [`Statement::reset`].
    pub(super) fn reset(&self, statement: &mut Statement) -> Result<(), Error> {
        let ended = self.joint.settle(statement.reset());
        let committed = self.end_implicit(statement, ended.as_ref().err());
        if self.sqlite().is_autocommit() && !self.has_no_snapshot() {
            // A failed write to an R-tree leaves its snapshot open until a later read ends.
            drop(self.internal().run("PRAGMA main.schema_version"));
        }
        committed.and(ended)
    }

    /// Resets a write that has made its changes but has to fail, and rolls back its transaction.
    /// SQLite does the same if it interrupts a write, or runs out of memory in one.
    pub(super) fn undo(&self, statement: &mut Statement) {
        self.joint.forbid_commits(true);
        self.postpone_commit(false);
        drop(self.reset(statement));
        self.joint.forbid_commits(false);
        // If even this fails, the connection has been invalidated, which ends its transaction.
        drop(self.roll_back());
        self.count_no_changes();
    }

    /// For a write that has failed, although SQLite has not seen that.
    pub(super) fn count_no_changes(&self) {
        let mut counts = self.counts();
        counts.changes.0 = 0;
        self.set_counts(counts);
    }

    /// The same if the statement has changed rows, and is returning them. Returns whether it was.
    pub(super) fn undo_returning(&self, statement: &mut Statement) -> bool {
        let has_written = statement.is_write_of_rows() && !statement.explains();
        if has_written {
            self.undo(statement);
        }
        has_written
    }

    /// Makes SQLite load the schemas that have changed. Returns whether there may be any.
    pub(super) fn refresh_schemas(&self) -> bool {
        let sqlite = self.sqlite();
        let attached = self.has_attached().then(|| self.databases());
        let attached = attached.iter().flat_map(|all| &all[1..]);
        let names = attached.filter_map(|it| it.schema.to_str().ok());
        let names = names.chain(["main"]);
        let has_changed = |name| ringlite_vfs::schema_may_have_changed(sqlite, name);
        let any_has_changed = names.clone().any(has_changed);
        if any_has_changed && self.transaction_state(c"temp") == ffi::SQLITE_TXN_WRITE {
            // The temporary schema is reloaded with any other. A failure would recur in the commit.
            drop(self.flush_virtual_tables());
        }
        if any_has_changed && renew_schema(sqlite) {
            names.for_each(|name| ringlite_vfs::note_schema_checked(sqlite, name));
        }
        any_has_changed
    }

    /// If SQLite rolls back only a statement, its cached schema keeps that statement's changes, and
    /// the raised cookie. The next change by another connection would make that cookie look valid.
    pub(super) fn forget_failed_schema_change(&self) {
        if self.has_write_lock() && !renew_schema(self.sqlite()) {
            // This discards the cached schema too.
            drop(self.roll_back());
        }
    }

    /// Whether SQLite has expired all statements since the last call, as it does when it rolls back
    /// a schema change. It recompiles them in their next step, but not for a description.
    pub(super) fn take_expiry(&self) -> bool {
        if (self.control(Control::Sentinel)).is_ok_and(|sentinel| !sentinel.is_expired()) {
            return false;
        }
        self.controls.borrow_mut()[Control::Sentinel as usize] = None;
        // If this fails, the next call tries again.
        drop(self.control(Control::Sentinel));
        true
    }

    /// Frees the cached pages that are not in use.
    pub(super) fn release_memory(&self) {
        // SAFETY: the connection is open, and no other thread uses it.
        unsafe { ffi::sqlite3_db_release_memory(self.sqlite().handle()) };
    }

    /// Rolls back the open transaction, if there is one.
    pub(super) fn roll_back(&self) -> Result<(), Error> {
        if self.in_transaction() {
            let (statement, _) = Statement::prepare(self.sqlite(), "ROLLBACK")?;
            self.step(&mut statement.expect("the text is a statement"))?;
        }
        Ok(())
    }

    pub(super) fn has_implicit(&self) -> bool {
        self.implicit.get().is_some()
    }

    /// Begins an implicit transaction for a statement, unless a transaction is open.
    pub(super) fn begin_implicit(&self, statement: &Statement) -> Result<(), Error> {
        if self.in_transaction() || self.has_implicit() {
            return Ok(());
        }
        // Even a BEGIN that reports an interrupt may have taken effect.
        self.implicit.set(Some(statement.id()));
        self.run_control(Control::Begin)
    }

    /// Ends the implicit transaction of a statement that has ended, as autocommit would.
    pub(super) fn end_implicit(
        &self,
        statement: &Statement,
        error: Option<&Error>,
    ) -> Result<(), Error> {
        let commits = error.is_none_or(may_keep_changes);
        if self.implicit.get() != Some(statement.id()) || commits && self.postpones_commit() {
            return Ok(());
        }
        self.finish_implicit(statement, commits)
    }

    /// Sets whether each autocommit write leaves an implicit transaction open, for
    /// [`SessionConnection::finish_implicit`].
    pub(super) fn postpone_commit(&self, postpones: bool) {
        self.postpones_commit.set(postpones);
    }

    pub(super) fn postpones_commit(&self) -> bool {
        self.postpones_commit.get()
    }

    /// Commits the implicit transaction, or rolls it back.
    pub(super) fn finish_implicit(
        &self,
        statement: &Statement,
        commits: bool,
    ) -> Result<(), Error> {
        self.implicit.set(None);
        let ended = if commits && self.in_transaction() {
            self.commit_implicit(statement)
        } else {
            Ok(())
        };
        if self.in_transaction() {
            // If even this fails, the connection has been invalidated, which ends its transaction.
            drop(self.run_control(Control::RollBack));
        }
        ended
    }

    /// A full-text index writes during a commit. In autocommit, SQLite counts the statement's rows
    /// after that, and only if the commit succeeds.
    fn commit_implicit(&self, statement: &Statement) -> Result<(), Error> {
        let (changes, _) = self.counts().changes;
        let committed = self.run_control(Control::Commit);
        if statement.is_write_of_rows() {
            let mut counts = self.counts();
            counts.changes = match committed {
                Ok(()) => (changes, counts.changes.1),
                Err(_) => (0, counts.changes.1 - changes),
            };
            self.set_counts(counts);
        }
        committed
    }

    /// If the commit of a `RELEASE` fails, SQLite rolls back the changes and the savepoints, but
    /// does not return to autocommit. Later writes would run in a transaction that nobody ends.
    pub(super) fn finish_failed_release(&self) {
        if self.in_transaction() && !self.has_write_lock() {
            // If even this fails, the connection has been invalidated, which ends its transaction.
            drop(self.run_control(Control::RollBack));
        }
    }

    /// Begins or ends a read transaction, without the session's bookkeeping.
    pub(super) fn hold_snapshot(&self, begins: bool) -> Result<(), Error> {
        let control = if begins {
            Control::Begin
        } else {
            Control::Commit
        };
        self.control(control)?.run_unobserved()
    }

    pub(super) fn run_control(&self, control: Control) -> Result<(), Error> {
        let mut statement = self.control(control)?;
        let stepped = self.step_only(&mut statement);
        drop(statement.reset());
        stepped.map(drop)
    }

    pub(super) fn control(&self, control: Control) -> Result<RefMut<'_, Statement>, Error> {
        let (mut controls, index) = (self.controls.borrow_mut(), control as usize);
        if controls[index].is_none() {
            controls[index] = Some(self.internal().prepare(CONTROLS[index])?);
        }
        Ok(RefMut::map(controls, |all| {
            all[index].as_mut().expect("it was just compiled")
        }))
    }

    /// Sets a flag of the connection. If it changes, SQLite recompiles all statements.
    pub(super) fn set_flag(&self, flag: DbConfig, is_on: bool) -> Result<(), Error> {
        let switched = self.sqlite().set_db_config(flag, is_on);
        let failed = |error: rusqlite::Error| Error::misuse(ffi::SQLITE_ERROR, error.to_string());
        switched.map(drop).map_err(failed)
    }

    /// The state behind `changes()` and `total_changes()`.
    pub(super) fn change_counts(&self) -> &Arc<Counts> {
        &self.counts
    }

    pub(super) fn counts(&self) -> SessionCounts {
        SessionCounts {
            last_insert_rowid: self.sqlite().last_insert_rowid(),
            // SAFETY: the connection is open, and the counts belong to it.
            changes: unsafe { self.counts.get(self.sqlite().handle()) },
        }
    }

    /// Makes the connection continue from these counts, which may be those of another one.
    pub(super) fn set_counts(&self, counts: SessionCounts) {
        // SAFETY: the connection is open, and the counts are its own.
        unsafe {
            let connection = self.sqlite().handle();
            ffi::sqlite3_set_last_insert_rowid(connection, counts.last_insert_rowid);
            self.counts.set(connection, counts.changes);
        }
    }

    /// Gives SQLite's own `changes()` the session's value, and reports that from now on. Each
    /// statement of a trigger replaces it until the trigger ends. A transaction must be open.
    pub(super) fn use_own_changes(&self) -> Result<(), Error> {
        let counts = self.counts();
        let changes = counts.changes.0.max(0);
        if self.sqlite().changes().cast_signed() != changes {
            if !self.has_counter.get() {
                transaction_table::register_counter(self.sqlite())?;
                self.has_counter.set(true);
            }
            let counted = transaction_table::count(self.internal(), changes);
            self.set_counts(counts);
            counted?;
        }
        self.counts.note_write();
        Ok(())
    }

    /// The counts that are reported to the client after a write.
    pub(super) fn executed_counts(&self) -> Executed {
        let counts = counts::or_zero(self.counts());
        Executed {
            last_insert_rowid: counts.last_insert_rowid,
            changes: counts.changes.0.cast_unsigned(),
        }
    }

    /// Replaces an error whose cause SQLite does not report with one that names it.
    pub(super) fn explain(&self, error: Error) -> Error {
        match error {
            // SQLite reports only an interrupt, or that the commit hook has rejected the commit.
            Error::Sqlite {
                code: ffi::SQLITE_INTERRUPT | ffi::SQLITE_CONSTRAINT_COMMITHOOK,
                ..
            } => self.stopper.watch.stop_error().unwrap_or(error),
            // SQLite reports only "disk I/O error".
            Error::Sqlite {
                code: ffi::SQLITE_IOERR_DATA,
                ..
            } => {
                let databases = self.databases();
                let corrupt = databases.iter().find(|at| at.database.damage().is_some());
                corruption_error(corrupt.map_or(&self.database, |at| &at.database))
            }
            error => error,
        }
    }
}

/// Whether autocommit would keep the changes that a statement made before this error, as with `OR
/// FAIL`. With any other conflict clause, SQLite has undone them already. A type error in a STRICT
/// table has no such clause, and within a transaction SQLite does not always undo the changes.
pub(super) fn may_keep_changes(error: &Error) -> bool {
    let code = error.code();
    code & 0xff == ffi::SQLITE_CONSTRAINT && code != ffi::SQLITE_CONSTRAINT_DATATYPE
}
