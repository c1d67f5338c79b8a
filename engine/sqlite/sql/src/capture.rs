//! Records a connection's row changes, and stores them in their database when it commits.
//! `docs/internals/changes.md` explains the design.
//!
//! SQLite calls back from within statements, including those that this module runs. So `pending` is
//! never borrowed while SQL runs, and only the commit callback borrows `sources`.

#[cfg(capture)]
pub(crate) mod hook;
mod reserved_table;
mod retention;
pub(crate) mod transaction_table;

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_int};
use std::rc::Rc;
use std::sync::Arc;

use ringlite_changes::TRANSACTION_TABLE;
use ringlite_changes::log::ChangeLog;
use ringlite_changes::tables::{Captured, Queries};
use ringlite_syntax::literal::quoted;
use ringlite_types::{DatabaseId, Error, Result};
use rusqlite::config::DbConfig;
use rusqlite::ffi;

use self::reserved_table::Appender;
pub(super) use self::reserved_table::Table;
use super::authorizer;
use super::counts::Counts;
use super::joint_commit::JointCommits;
use super::statement::{InternalStatements, Statement};
use crate::Environment;

/// The capture of one connection. It exists once one of its databases may have a change stream.
pub(super) struct Recorder {
    internal: InternalStatements,
    counts: Arc<Counts>,
    joint: Arc<JointCommits>,
    environment: Environment,
    /// One for each database of the connection that may have a stream, as in `pending`.
    sources: RefCell<Vec<Source>>,
    pending: RefCell<Vec<Pending>>,
    join: RefCell<Statement>,
    /// Whether SQLite reports the savepoints and the end of the open transaction.
    is_joined: Cell<bool>,
    /// Whether a partial rollback may have changed a schema since it was read.
    may_be_outdated: Cell<bool>,
    /// Why the transaction's changes are incomplete, so that it must not commit.
    failure: RefCell<Option<Error>>,
}

/// The statements for one database.
struct Source {
    id: DatabaseId,
    table: Table,
    /// SQLite recompiles it whenever the schema has changed.
    probe: Statement,
    /// How often it had been recompiled when the schema was read.
    probed: Option<c_int>,
    appender: Option<Appender>,
}

/// The changes of the open transaction in one database.
struct Pending {
    schema: CString,
    captured: Option<Rc<Captured>>,
    log: ChangeLog,
    /// The size of the log at each open savepoint, including that of the running statement.
    savepoints: Vec<u64>,
}

impl Recorder {
    pub(super) fn install(
        internal: InternalStatements,
        counts: Arc<Counts>,
        joint: Arc<JointCommits>,
        environment: Environment,
    ) -> Result<Rc<Self>> {
        let connection = &Rc::clone(internal.connection());
        let link = transaction_table::register(connection)?;
        let join = internal.prepare(transaction_table::JOIN)?;
        let recorder = Rc::new(Self {
            internal,
            counts,
            joint,
            environment,
            sources: RefCell::default(),
            pending: RefCell::default(),
            join: RefCell::new(join),
            is_joined: Cell::new(false),
            may_be_outdated: Cell::new(false),
            failure: RefCell::default(),
        });
        link.replace(Rc::downgrade(&recorder));
        #[cfg(capture)]
        hook::install(connection, &link)?;
        // A DELETE without WHERE that was compiled before the hook reports no rows. Switching any
        // flag makes SQLite compile all statements again.
        let flag = DbConfig::SQLITE_DBCONFIG_TRIGGER_EQP;
        let switched =
            (connection.set_db_config(flag, true)).and(connection.set_db_config(flag, false));
        switched.map_err(|error| Error::misuse(ffi::SQLITE_ERROR, error.to_string()))?;
        Ok(recorder)
    }

    /// Prepares for a statement that writes, within a transaction.
    pub(super) fn begin(&self) -> Result<()> {
        if !self.is_joined.get() {
            self.follow_databases()?;
            self.keeping_counts(|| self.join.borrow_mut().run_to_end())?;
        }
        if !self.is_joined.get() {
            let what = format!("cannot capture changes: rename {TRANSACTION_TABLE}");
            return Err(Error::misuse(ffi::SQLITE_ERROR, what));
        }
        self.read_schemas(None)
    }

    /// Keeps a source for each database that may have a stream. ATTACH and DETACH occur only
    /// between transactions, but a stream may be turned on within one.
    pub(super) fn follow_databases(&self) -> Result<()> {
        let (databases, mut sources) = (self.joint.databases(), self.sources.borrow_mut());
        let wanted = databases.iter().filter(|it| it.database.is_marked());
        for index in (0..sources.len()).rev() {
            let mut pending = self.pending.borrow_mut();
            let known = (sources[index].id, &*pending[index].schema);
            if !wanted.clone().any(|it| (it.id, &*it.schema) == known) {
                drop((sources.remove(index), pending.remove(index)));
            }
        }
        for database in wanted {
            if sources.iter().all(|source| source.id != database.id) {
                let schema = quoted(&database.schema.to_string_lossy());
                let probe = format!("SELECT 1 FROM {schema}.sqlite_schema LIMIT 0");
                sources.push(Source {
                    id: database.id,
                    probe: self.internal.prepare(&probe)?,
                    table: Table::new(&schema, database.id, self.environment.clone()),
                    probed: None,
                    appender: None,
                });
                self.pending.borrow_mut().push(Pending {
                    schema: CString::from(&*database.schema),
                    captured: None,
                    log: self.new_log(),
                    savepoints: Vec::new(),
                });
            }
        }
        Ok(())
    }

    fn new_log(&self) -> ChangeLog {
        ChangeLog::new(Arc::clone(&self.environment.temporary_directory))
    }

    /// Reads the schemas that have changed. If the statement that changed them is given, it also
    /// logs the changes.
    fn read_schemas(&self, statement: Option<&str>) -> Result<()> {
        for (index, source) in self.sources.borrow_mut().iter_mut().enumerate() {
            source.probe.run_to_end()?;
            let compiled = Some(source.probe.recompilations());
            if source.probed == compiled {
                continue;
            }
            let before = self.pending.borrow()[index].captured.clone();
            let table = &source.table;
            let renamed = before.as_ref().zip(statement);
            if let Some(renamed) = renamed.and_then(|(it, sql)| it.configuration_after(sql)) {
                self.keeping_counts(|| table.put_configuration(&self.internal, &renamed))?;
            }
            let now = Captured::load(&self.internal, &table.schema, before.as_deref())?;
            if let (Some(statement), Some(before), Some(now)) = (statement, before, &now) {
                let mut log = self.take_log(index);
                let connection = (&self.internal as &dyn Queries, table.schema.as_str());
                let logged = now.log_differences(&before, statement, connection, &mut log);
                self.put_log(index, log);
                logged?;
            }
            self.pending.borrow_mut()[index].captured = now.map(Rc::new);
            source.probed = compiled;
        }
        self.may_be_outdated.set(false);
        Ok(())
    }

    /// Logs the effects of a statement that may have changed a schema.
    pub(super) fn note_schema_change(&self, statement: &str) -> Result<()> {
        (self.read_schemas(Some(statement))).inspect_err(|error| self.fail(error.clone()))
    }

    /// The tables that a database captured at the last write.
    #[cfg(capture)]
    fn captured(&self, schema: &CStr) -> Option<Rc<Captured>> {
        let pending = self.pending.borrow();
        pending
            .iter()
            .find(|it| *it.schema == *schema)?
            .captured
            .clone()
    }

    /// Whether the open transaction has changes for a stream that it has turned off since.
    pub(super) fn has_orphans(&self, schema: &CStr) -> bool {
        let is_orphaned = |it: &Pending| it.captured.is_none() && it.log.bytes() > 0;
        self.pending
            .borrow()
            .iter()
            .any(|it| *it.schema == *schema && is_orphaned(it))
    }

    pub(super) fn captures_anything(&self) -> bool {
        self.pending.borrow().iter().any(|it| it.captured.is_some())
    }

    /// Keeps the open transaction from committing.
    pub(super) fn fail(&self, error: Error) {
        if self.is_joined.get() {
            self.failure.borrow_mut().get_or_insert(error);
        } else {
            self.joint.veto_commit();
        }
    }

    fn take_log(&self, index: usize) -> ChangeLog {
        let empty = self.new_log();
        std::mem::replace(&mut self.pending.borrow_mut()[index].log, empty)
    }

    /// Drops the log if an error has ended its transaction meanwhile.
    fn put_log(&self, index: usize, log: ChangeLog) {
        if self.is_joined.get() {
            self.pending.borrow_mut()[index].log = log;
        }
    }

    /// Runs writes that `changes()` and `last_insert_rowid()` must not show.
    pub(super) fn keeping_counts<T>(&self, writes: impl FnOnce() -> T) -> T {
        let rowid = self.internal.connection().last_insert_rowid();
        // SAFETY: the connection is open, and the counts belong to it.
        let (handle, counts) = unsafe {
            (
                self.internal.connection().handle(),
                self.counts.get(self.internal.connection().handle()),
            )
        };
        let result = writes();
        // SAFETY: as above.
        unsafe {
            ffi::sqlite3_set_last_insert_rowid(handle, rowid);
            self.counts.set(handle, counts);
        }
        result
    }

    /// SQLite opens the savepoint with this number. It reports none from before the join.
    fn open_savepoint(&self, number: usize) {
        for pending in self.pending.borrow_mut().iter_mut() {
            pending.savepoints.resize(number, 0);
            pending.savepoints.push(pending.log.bytes());
        }
    }

    /// `None` is the savepoint that began the transaction.
    fn roll_back_to(&self, number: Option<usize>) {
        self.may_be_outdated.set(true);
        for pending in self.pending.borrow_mut().iter_mut() {
            let bytes = number.and_then(|number| pending.savepoints.get(number));
            pending.log.truncate(bytes.copied().unwrap_or(0));
        }
    }

    /// Stores the changes, immediately before SQLite commits.
    fn store(&self) -> Result<()> {
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        let count = self.pending.borrow().len();
        let mut changed = (0..count).filter(|index| self.pending.borrow()[*index].log.bytes() > 0);
        changed.try_for_each(|index| {
            authorizer::nested(self.internal.connection(), || {
                (self.internal).despite_query_only(|| self.keeping_counts(|| self.store_log(index)))
            })
        })
    }

    fn store_log(&self, index: usize) -> Result<()> {
        if self.may_be_outdated.get() {
            self.read_schemas(None)?;
        }
        let Some(captured) = self.pending.borrow()[index].captured.clone() else {
            return Ok(());
        };
        let Source {
            table, appender, ..
        } = &mut self.sources.borrow_mut()[index];
        let appender = match appender {
            Some(appender) => appender,
            empty => empty.insert(Appender::new(&self.internal, table)?),
        };
        let mut log = self.take_log(index);
        appender.append(&log, &captured.configuration, (&self.internal, table))?;
        log.truncate(0);
        self.put_log(index, log);
        Ok(())
    }

    /// The transaction has committed or rolled back.
    fn end(&self) {
        self.is_joined.set(false);
        self.failure.take();
        for pending in self.pending.borrow_mut().iter_mut() {
            pending.log.truncate(0);
            pending.savepoints.clear();
        }
    }
}
