//! Table rebuilds that keep the rows of child tables.
//!
//! Migration tools change a table by creating a new one, copying the rows, dropping the old one and
//! renaming the new one. They rely on SQLite's default, in which foreign keys are off. With foreign
//! keys on, the DROP deletes the child rows by cascade.
//!
//! So while foreign keys are on by default only, the foreign key actions of a DROP within a
//! transaction are deferred. The table is dropped with foreign keys off, and its keys are saved in
//! a temporary table, which rollbacks and savepoints remove together with the DROP. If no table has
//! taken its name by the commit, a stand-in with those keys is created and dropped with foreign
//! keys on, so that SQLite performs the actions and checks.
//!
//! Other tools rename the old table first, and the foreign keys follow it. They are redirected to
//! the successor that has its former name: at the commit, or before another parent takes its name.
//!
//! `rebuild/drop_guard.rs` covers rebuilds without a transaction.

mod drop_guard;
mod dropped_parent;
mod schema;

use dropped_parent::{DroppedParent, KeyTables};
use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use rusqlite::config::DbConfig;
use rusqlite::ffi;
use rusqlite::hooks::TransactionOperation;
use schema::{Reference, references, schema_rowid};

use super::configuration::Configuration;
use super::connection::SessionConnection;
use super::marks::{FOREIGN_KEYS_OFF, LEGACY_ALTER_TABLE_ON, Mark, Marks};
use super::permissions::PermissionChecks;
use super::savepoint::atomically;
use crate::authorizer;
use crate::statement::{Control, Statement};
use crate::subject::{Subject, TableName};
use crate::verb::Verb;

const FOREIGN_KEYS: DbConfig = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
const LEGACY_ALTER_TABLE: DbConfig = DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE;

/// The other parts of the session that a rebuild uses.
pub(super) struct Context<'a> {
    pub(super) connection: &'a SessionConnection,
    pub(super) configuration: &'a mut Configuration,
    pub(super) permissions: &'a mut PermissionChecks,
    pub(super) marks: Marks<'a>,
}

/// The parent table that the starting statement drops, if its foreign key actions are deferred.
pub(super) struct PendingDrop(Option<DroppedParent>);

/// The effects of the open transaction on parent tables.
#[derive(Default)]
pub(super) struct Rebuilds {
    dropped: Vec<DroppedParent>,
    /// Tables as they were named before an ALTER TABLE, with their rowid in `sqlite_schema`.
    altered: Vec<(TableName, i64)>,
    /// The open savepoints, if the transaction began with one.
    savepoints: Vec<String>,
    /// Whether a mark has switched `legacy_alter_table` on for the running statement.
    is_legacy_by_mark: bool,
    key_tables: KeyTables,
}

impl Rebuilds {
    /// Prepares for a statement that may commit, drop a table or rename one. `defers`: foreign keys
    /// are on by default only. The result is for [`Rebuilds::after_step`].
    pub(super) fn before_step(
        &mut self,
        mut context: Context<'_>,
        statement: &mut Statement,
        defers: bool,
    ) -> Result<PendingDrop, Error> {
        let (connection, marks) = (context.connection, context.marks);
        if !connection.in_transaction() {
            let key_tables = std::mem::take(&mut self.key_tables);
            *self = Self {
                key_tables,
                ..Self::default()
            };
        } else if self.commits_dropped_parents(statement) {
            let settle = || dropped_parent::settle(connection, marks, &self.dropped);
            atomically(connection, context.configuration, settle)?;
        }
        // `DROP TABLE IF EXISTS` looks like a VACUUM if the table was missing at compile time.
        let may_affect = statement.verb() == Verb::Vacuum
            && statement.text().is_some_and(|text| is_drop(&text))
            || matches!(
                statement.subject(),
                Some(Subject::DropTable(_) | Subject::AlterTable(_))
            );
        if !may_affect || statement.explains() {
            return Ok(PendingDrop(None));
        }
        let parent = match defers {
            true => self.choose_foreign_keys(&mut context, statement)?,
            false => None,
        };
        match statement.subject() {
            Some(Subject::AlterTable(table)) => self.follow_legacy_mark(&context, table)?,
            Some(Subject::DropTable(table))
                if !defers && drop_guard::is_rebuilt_by_drizzle(connection, table) =>
            {
                connection.set_flag(FOREIGN_KEYS, false)?;
            }
            _ => {}
        }
        Ok(PendingDrop(parent))
    }

    fn follow_legacy_mark(
        &mut self,
        context: &Context<'_>,
        table: &TableName,
    ) -> Result<(), Error> {
        let (connection, marks) = (context.connection, context.marks);
        let chosen = authorizer::settings(connection.sqlite());
        if chosen.iter().all(|at| at.name() != LEGACY_ALTER_TABLE_ON)
            && marks.get(&table.schema, LEGACY_ALTER_TABLE_ON)? == Mark::Valid
        {
            self.is_legacy_by_mark = true;
            connection.set_flag(LEGACY_ALTER_TABLE, true)?;
        }
        Ok(())
    }

    /// Switches foreign keys on or off for a DROP or an ALTER.
    fn choose_foreign_keys(
        &mut self,
        context: &mut Context<'_>,
        statement: &mut Statement,
    ) -> Result<Option<DroppedParent>, Error> {
        let (connection, marks) = (context.connection, context.marks);
        // The name may refer to another table than when the statement was compiled.
        for at in connection.databases().iter() {
            let schema = quoted(&at.schema.to_string_lossy());
            connection
                .internal()
                .run(&format!("SELECT 1 FROM {schema}.sqlite_schema LIMIT 0"))?;
        }
        connection.set_flag(FOREIGN_KEYS, false)?;
        statement.recompile()?;
        context.permissions.check(connection, statement)?;
        let is_off = match statement.subject() {
            Some(Subject::AlterTable(table)) => {
                marks.get(&table.schema, FOREIGN_KEYS_OFF)? == Mark::Valid
            }
            Some(Subject::DropTable(table)) => {
                drop_guard::drop_keeps_children(connection, marks, table)?
            }
            _ => false,
        };
        let parent = match statement.subject() {
            _ if !connection.in_transaction() => None,
            Some(Subject::AlterTable(table)) => {
                if let Some(name) = new_name(&statement.text().unwrap_or_default()) {
                    self.vacate_name(context, &name, table)?;
                }
                let altered = (table.clone(), schema_rowid(connection, table)?);
                self.altered.push(altered);
                None
            }
            Some(Subject::DropTable(table)) if !is_off && defers_drop(connection, table)? => {
                DroppedParent::save(connection, table, &self.altered, &mut self.key_tables)?
            }
            _ => None,
        };
        connection.set_flag(FOREIGN_KEYS, !is_off && parent.is_none())?;
        Ok(parent)
    }

    /// Records tables that were renamed without the session: their former names and their rowids.
    pub(super) fn note_altered(&mut self, altered: Vec<(TableName, i64)>) {
        self.altered.extend(altered);
    }

    /// Compiles the first statement of a text, as [`Statement::prepare`] does.
    ///
    /// With foreign keys on, a DROP does not compile if a child has another parent that is missing
    /// in the middle of a rebuild. Any other statement fails again when it starts, with them on.
    pub(super) fn compile(
        &self,
        connection: &SessionConnection,
        sql: &str,
    ) -> Result<(Option<Statement>, usize), Error> {
        match Statement::prepare(connection.sqlite(), sql) {
            Err(error)
                if error.code() == ffi::SQLITE_ERROR
                    && (is_drop(sql) || !self.dropped.is_empty()) =>
            {
                connection.set_flag(FOREIGN_KEYS, false)?;
                Statement::prepare(connection.sqlite(), sql)
            }
            compiled => compiled,
        }
    }

    /// Records the outcome of a statement. `was_open`: a transaction was open before it.
    pub(super) fn after_step(
        &mut self,
        connection: &SessionConnection,
        statement: &Statement,
        PendingDrop(parent): PendingDrop,
        was_open: bool,
        succeeded: bool,
    ) {
        if std::mem::take(&mut self.is_legacy_by_mark) {
            // SQLite knows the flag, so this cannot fail.
            drop(connection.set_flag(LEGACY_ALTER_TABLE, false));
        }
        match (parent, statement.subject()) {
            (Some(parent), _) if succeeded => self.dropped.push(parent),
            // If this fails too, the session keeps a temporary table that nothing uses.
            (Some(parent), _) => drop(parent.drop_keys(connection)),
            (None, Some(Subject::Savepoint(operation, name)))
                if succeeded && !statement.explains() =>
            {
                let open = &mut self.savepoints;
                match (operation, innermost(open, name)) {
                    (TransactionOperation::Begin, _) if !was_open || !open.is_empty() => {
                        open.push(name.clone());
                    }
                    (TransactionOperation::Release, Some(index)) => open.truncate(index),
                    (TransactionOperation::Rollback, Some(index)) => open.truncate(index + 1),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn commits_dropped_parents(&self, statement: &Statement) -> bool {
        if self.dropped.is_empty() || statement.explains() {
            return false;
        }
        match statement.subject() {
            Some(Subject::Savepoint(TransactionOperation::Release, name)) => {
                innermost(&self.savepoints, name) == Some(0)
            }
            _ => statement.control() == Some(Control::Commit),
        }
    }

    /// Prepares for the rename of `table` to `name`. If that was the temporary name of an earlier
    /// rebuild, the children of both parents would refer to it and could not be told apart.
    ///
    /// A table without children may instead be a replacement, which is meant to inherit them.
    fn vacate_name(
        &mut self,
        context: &mut Context<'_>,
        name: &str,
        table: &TableName,
    ) -> Result<(), Error> {
        let connection = context.connection;
        let mut earlier = self.dropped.clone();
        earlier.retain(|parent| parent.is_named(&table.schema, name));
        let is_other = |at: &Reference| !at.child.eq_ignore_ascii_case(&table.name);
        if earlier.is_empty() || !references(connection, table)?.iter().any(is_other) {
            return Ok(());
        }
        for parent in earlier {
            let moved = parent.move_to_successor(
                connection,
                context.configuration,
                &mut self.key_tables,
            )?;
            self.dropped.extend(moved);
        }
        Ok(())
    }
}

/// A DROP with foreign keys off does not update SQLite's count of deferred violations. So while
/// there are any, it is deferred only if it would change child rows.
fn defers_drop(connection: &SessionConnection, table: &TableName) -> Result<bool, Error> {
    let (mut violations, mut peak) = (0, 0);
    // SAFETY: the connection is open, and both pointers are valid.
    unsafe {
        let (handle, what) = (
            connection.sqlite().handle(),
            ffi::SQLITE_DBSTATUS_DEFERRED_FKS,
        );
        ffi::sqlite3_db_status(handle, what, &raw mut violations, &raw mut peak, 0);
    }
    let references = references(connection, table)?;
    Ok(references
        .iter()
        .any(|at| violations == 0 || at.changes_rows))
}

/// The name that an ALTER TABLE gives its table, if it renames it.
pub(super) fn new_name(alter: &str) -> Option<String> {
    let mut rest = tokens(alter).skip_while(|token| !token.eq_ignore_ascii_case("RENAME"));
    rest.nth(1).filter(|word| word.eq_ignore_ascii_case("TO"))?;
    rest.next().map(unquoted)
}

fn is_drop(sql: &str) -> bool {
    is_one_of(first_keyword(sql), &["DROP"])
}

/// The savepoint that a name refers to.
fn innermost(savepoints: &[String], name: &str) -> Option<usize> {
    let mut savepoints = savepoints.iter();
    savepoints.rposition(|known| known.eq_ignore_ascii_case(name))
}
