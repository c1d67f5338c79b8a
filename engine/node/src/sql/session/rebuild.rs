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
//! `drop_guard.rs` covers rebuilds without a transaction.

use std::collections::BTreeSet;

use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;
use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::{is_one_of, tokens, unquoted};
use rusqlite::config::DbConfig;
use rusqlite::ffi;
use rusqlite::hooks::TransactionOperation;

use super::super::access::Needs;
use super::super::authorizer;
use super::super::statement::{Control, Statement, Step};
use super::super::subject::{Subject, TableName};
use super::super::verb::Verb;
use super::SqlSession;
use super::internal_statements::{literal, qualified, run_to_end};
use super::marks::{FOREIGN_KEYS_OFF, LEGACY_ALTER_TABLE_ON, Mark};
use crate::users::Rights;

const FOREIGN_KEYS: DbConfig = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
const LEGACY_ALTER_TABLE: DbConfig = DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE;

/// What the open transaction has done to parent tables.
#[derive(Default)]
pub(super) struct Rebuilds {
    dropped: Vec<DroppedParent>,
    /// Tables as they were named before an ALTER TABLE, with their rowid in `sqlite_schema`.
    pub(super) altered: Vec<(TableName, i64)>,
    /// The open savepoints, if the transaction began with one.
    savepoints: Vec<String>,
    /// Whether a mark has switched `legacy_alter_table` on for the running statement.
    is_legacy_by_mark: bool,
}

/// A column of a foreign key.
pub(super) struct Reference {
    pub(super) child: String,
    pub(super) column: String,
    /// Whether its ON DELETE action deletes or updates rows.
    pub(super) changes_rows: bool,
}

/// A table whose foreign key actions are deferred.
#[derive(Clone)]
pub(super) struct DroppedParent {
    table: TableName,
    /// Its names earlier in the transaction.
    former_names: Vec<String>,
    /// The temporary table with its keys.
    keys: TableName,
    /// The columns and constraints of its stand-in.
    definition: String,
    /// Whether its own rows may forbid the DROP.
    restricts_itself: bool,
}

impl SqlSession {
    /// Prepares for a statement that may commit, drop a table or rename one. `defers`: foreign keys
    /// are on by default only. The result is for [`SqlSession::after_rebuild_step`].
    pub(super) fn before_rebuild_step(
        &self,
        statement: &mut Statement,
        defers: bool,
    ) -> Result<Option<DroppedParent>, Error> {
        if !self.in_transaction() {
            self.rebuilds.take();
        } else if self.commits_dropped_parents(statement) {
            self.atomically(|| self.settle_dropped_parents())?;
        }
        // `DROP TABLE IF EXISTS` looks like a VACUUM if the table was missing at compile time.
        let may_affect = statement.verb() == Verb::Vacuum
            && statement.text().is_some_and(|text| is_drop(&text))
            || matches!(
                statement.subject(),
                Some(Subject::DropTable(_) | Subject::AlterTable(_))
            );
        if !may_affect || statement.explains() {
            return Ok(None);
        }
        let parent = match defers {
            true => self.choose_foreign_keys(statement)?,
            false => None,
        };
        match statement.subject() {
            Some(Subject::AlterTable(table)) => self.follow_legacy_mark(table)?,
            Some(Subject::DropTable(table)) if !defers && self.is_rebuilt_by_drizzle(table) => {
                self.switch(FOREIGN_KEYS, false)?;
            }
            _ => {}
        }
        Ok(parent)
    }

    fn follow_legacy_mark(&self, table: &TableName) -> Result<(), Error> {
        let chosen = authorizer::settings(&self.connection);
        if chosen.iter().all(|at| at.name() != LEGACY_ALTER_TABLE_ON)
            && self.mark(&table.schema, LEGACY_ALTER_TABLE_ON)? == Mark::Valid
        {
            self.rebuilds.borrow_mut().is_legacy_by_mark = true;
            self.switch(LEGACY_ALTER_TABLE, true)?;
        }
        Ok(())
    }

    /// Switches foreign keys on or off for a DROP or an ALTER.
    fn choose_foreign_keys(
        &self,
        statement: &mut Statement,
    ) -> Result<Option<DroppedParent>, Error> {
        // The name may refer to another table than when the statement was compiled.
        for at in self.databases().iter() {
            let schema = quoted(&at.schema.to_string_lossy());
            self.run_own(&format!("SELECT 1 FROM {schema}.sqlite_schema LIMIT 0"))?;
        }
        self.switch(FOREIGN_KEYS, false)?;
        statement.recompile()?;
        self.check_rights(statement)?;
        let is_off = match statement.subject() {
            Some(Subject::AlterTable(table)) => {
                self.mark(&table.schema, FOREIGN_KEYS_OFF)? == Mark::Valid
            }
            Some(Subject::DropTable(table)) => self.drop_keeps_children(table)?,
            _ => false,
        };
        let parent = match statement.subject() {
            _ if !self.in_transaction() => None,
            Some(Subject::AlterTable(table)) => {
                if let Some(name) = new_name(&statement.text().unwrap_or_default()) {
                    self.vacate_name(&name, table)?;
                }
                let altered = (table.clone(), self.schema_rowid(table)?);
                self.rebuilds.borrow_mut().altered.push(altered);
                None
            }
            Some(Subject::DropTable(table)) if !is_off && self.defers_drop(table)? => {
                self.save_keys(table)?
            }
            _ => None,
        };
        self.switch(FOREIGN_KEYS, !is_off && parent.is_none())?;
        Ok(parent)
    }

    /// Compiles the first statement of a text, as [`Statement::prepare`] does.
    ///
    /// With foreign keys on, a DROP does not compile if a child has another parent that is missing
    /// in the middle of a rebuild. Any other statement fails again when it starts, with them on.
    pub(super) fn compile(&self, sql: &str) -> Result<(Option<Statement>, usize), Error> {
        match Statement::prepare(&self.connection, sql) {
            Err(error)
                if error.code() == ffi::SQLITE_ERROR
                    && (is_drop(sql) || !self.rebuilds.borrow().dropped.is_empty()) =>
            {
                self.switch(FOREIGN_KEYS, false)?;
                Statement::prepare(&self.connection, sql)
            }
            compiled => compiled,
        }
    }

    /// The first step of a statement. With `count_changes`, a DROP returns a row when it has
    /// emptied a parent table. A reset then would commit the deletion and keep the table.
    pub(super) fn step_past_drop_count(&self, statement: &mut Statement) -> Result<Step, Error> {
        let step = self.joint.step(statement, &self.connection)?;
        let is_drop = matches!(statement.subject(), Some(Subject::DropTable(_)));
        match step == Step::Row && is_drop && !statement.explains() {
            true => self.joint.step(statement, &self.connection),
            false => Ok(step),
        }
    }

    /// Records the outcome of a statement. `was_open`: a transaction was open before it.
    pub(super) fn after_rebuild_step(
        &self,
        statement: &Statement,
        parent: Option<DroppedParent>,
        was_open: bool,
        succeeded: bool,
    ) {
        let rebuilds = &mut *self.rebuilds.borrow_mut();
        if std::mem::take(&mut rebuilds.is_legacy_by_mark) {
            // SQLite knows the flag, so this cannot fail.
            drop(self.switch(LEGACY_ALTER_TABLE, false));
        }
        match (parent, statement.subject()) {
            (Some(parent), _) if succeeded => rebuilds.dropped.push(parent),
            // If this fails too, the session keeps a temporary table that nothing uses.
            (Some(parent), _) => drop(self.drop_own(&parent.keys)),
            (None, Some(Subject::Savepoint(operation, name)))
                if succeeded && !statement.explains() =>
            {
                let open = &mut rebuilds.savepoints;
                match (operation, innermost(open, name)) {
                    (TransactionOperation::Begin, _) if !was_open || !open.is_empty() => {
                        open.push(name.clone());
                    }
                    (TransactionOperation::Release, Some(place)) => open.truncate(place),
                    (TransactionOperation::Rollback, Some(place)) => open.truncate(place + 1),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn commits_dropped_parents(&self, statement: &Statement) -> bool {
        let rebuilds = self.rebuilds.borrow();
        if rebuilds.dropped.is_empty() || statement.explains() {
            return false;
        }
        match statement.subject() {
            Some(Subject::Savepoint(TransactionOperation::Release, name)) => {
                innermost(&rebuilds.savepoints, name) == Some(0)
            }
            _ => statement.control() == Some(Control::Commit),
        }
    }

    /// Runs statements of the node's own. If one fails, the transaction stays open and
    /// unchanged, as it does for SQLite's own deferred constraints.
    pub(super) fn atomically(&self, run: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let handle = &self.connection;
        // SAFETY: the connection is open, and the counts are its own.
        let counts = unsafe { self.counts.get(handle.handle()) };
        let rowid = handle.last_insert_rowid();
        let is_legacy = handle.db_config(LEGACY_ALTER_TABLE).unwrap_or(false);
        self.run_own("SAVEPOINT ringlite_rebuild")?;
        let finished = run();
        self.switch(LEGACY_ALTER_TABLE, is_legacy)?;
        self.apply_foreign_keys()?;
        // SAFETY: as above.
        unsafe {
            ffi::sqlite3_set_last_insert_rowid(handle.handle(), rowid);
            self.counts.set(handle.handle(), counts);
        }
        if !self.in_transaction() {
            return finished;
        }
        if finished.is_err() && self.run_own("ROLLBACK TO ringlite_rebuild").is_err() {
            // A later COMMIT must not commit half of the actions.
            self.run_own("ROLLBACK")?;
            return finished;
        }
        self.run_own("RELEASE ringlite_rebuild").and(finished)
    }

    /// Prepares for the rename of `table` to `name`. If that was the temporary name of an earlier
    /// rebuild, the children of both parents would refer to it and could not be told apart.
    ///
    /// A table without children may instead be a replacement, which is meant to inherit them.
    fn vacate_name(&self, name: &str, table: &TableName) -> Result<(), Error> {
        let mut earlier = self.rebuilds.borrow().dropped.clone();
        earlier.retain(|at| {
            at.table.schema == table.schema && at.table.name.eq_ignore_ascii_case(name)
        });
        let is_other = |at: &Reference| !at.child.eq_ignore_ascii_case(&table.name);
        if earlier.is_empty() || !self.references(table)?.iter().any(is_other) {
            return Ok(());
        }
        for parent in earlier {
            let Some(successor) = self.successor(&parent) else {
                continue;
            };
            if self.schema_rowid(&parent.keys)? == 0 || self.schema_rowid(&parent.table)? != 0 {
                continue;
            }
            // The drop now counts under the former name. Renaming the keys records that, and a
            // rollback undoes it.
            let moved = DroppedParent {
                table: successor,
                former_names: Vec::new(),
                keys: self.name_for_keys(),
                ..parent.clone()
            };
            self.atomically(|| {
                self.redirect_children(&parent, &moved.table)?;
                let (keys, to) = (qualified(&parent.keys), quoted(&moved.keys.name));
                self.run_own(&format!("ALTER TABLE {keys} RENAME TO {to}"))
            })?;
            self.rebuilds.borrow_mut().dropped.push(moved);
        }
        Ok(())
    }

    /// Performs the deferred actions.
    fn settle_dropped_parents(&self) -> Result<(), Error> {
        let all = self.rebuilds.borrow().dropped.clone();
        let (mut dropped, mut gone, mut displaced) = (Vec::new(), Vec::new(), Vec::new());
        for parent in all {
            if self.schema_rowid(&parent.keys)? == 0 {
                // The DROP was rolled back.
                continue;
            }
            if !self.is_table(&parent.table)
                && (parent.restricts_itself || self.has_children(&parent.table)?)
            {
                displaced.extend(self.displace(&parent.table)?);
                match self.successor(&parent) {
                    Some(successor) => self.redirect_children(&parent, &successor)?,
                    None => gone.push(parent.clone()),
                }
            }
            dropped.push(parent);
        }
        for (place, parent) in gone.iter().enumerate() {
            // A cascade needs the other parents of the child that were dropped later.
            for later in &gone[place..] {
                if self.schema_rowid(&later.table)? == 0 {
                    self.create_stand_in(later)?;
                }
            }
            self.check_mark_of_drop(&parent.table)?;
            self.switch(FOREIGN_KEYS, true)?;
            // Triggers of the children run with the permissions of the session.
            self.run_checked(&format!("DROP TABLE {}", qualified(&parent.table)))?;
        }
        // The session may have given the keys children, whose triggers must not run as the node.
        self.switch(FOREIGN_KEYS, false)?;
        displaced.iter().try_for_each(|sql| self.run_checked(sql))?;
        dropped.iter().try_for_each(|at| self.drop_own(&at.keys))
    }

    /// Drops the view or index that has taken the name of a parent, which its stand-in needs.
    /// Returns the statements that recreate it, with its triggers.
    fn displace(&self, parent: &TableName) -> Result<Vec<String>, Error> {
        let (schema, name) = (quoted(&parent.schema), literal(&parent.name));
        let objects = self.own_texts(&format!(
            "SELECT upper(type), sql FROM {schema}.sqlite_schema \
             WHERE {name} COLLATE NOCASE = iif(type = 'trigger', tbl_name, name) \
             ORDER BY type = 'trigger'"
        ))?;
        if let Some(object) = objects.first() {
            self.run_checked(&format!("DROP {} {}", object[0], qualified(parent)))?;
        }
        // SQLite stores each statement with its keywords in upper case, and without its schema.
        let qualify = |object: &Vec<String>| {
            let kind = format!(" {} ", object[0]);
            object[1].replacen(&kind, &format!("{kind}{schema}."), 1)
        };
        Ok(objects.iter().map(qualify).collect())
    }

    /// Runs a statement with the permissions of the session.
    fn run_checked(&self, sql: &str) -> Result<(), Error> {
        let (statement, _) = Statement::prepare(&self.connection, sql)?;
        run_to_end(statement)
    }

    /// The table that has taken a former name of a parent that was renamed before it was dropped.
    fn successor(&self, parent: &DroppedParent) -> Option<TableName> {
        let mut tables = parent.former_names.iter().map(|name| TableName {
            schema: parent.table.schema.clone(),
            name: name.clone(),
        });
        tables.find(|table| self.is_table(table))
    }

    /// Points the foreign keys that have followed a renamed parent to its successor.
    ///
    /// In legacy mode, a rename changes references only in foreign keys, and only if they are on.
    fn redirect_children(
        &self,
        parent: &DroppedParent,
        successor: &TableName,
    ) -> Result<(), Error> {
        let rename = |table: &TableName, to: &str, redirects: bool| {
            self.switch(FOREIGN_KEYS, redirects)?;
            let (table, to) = (qualified(table), quoted(to));
            self.run_own(&format!("ALTER TABLE {table} RENAME TO {to}"))
        };
        let aside = TableName {
            schema: successor.schema.clone(),
            name: format!("{}_successor", parent.keys.name),
        };
        self.switch(LEGACY_ALTER_TABLE, true)?;
        rename(successor, &aside.name, false)?;
        self.create_empty_stand_in(parent)?;
        rename(&parent.table, &successor.name, true)?;
        self.switch(FOREIGN_KEYS, false)?;
        self.drop_own(successor)?;
        rename(&aside, &successor.name, false)
    }

    fn create_empty_stand_in(&self, parent: &DroppedParent) -> Result<(), Error> {
        let table = qualified(&parent.table);
        self.run_own(&format!("CREATE TABLE {table} ({})", parent.definition))
    }

    fn create_stand_in(&self, parent: &DroppedParent) -> Result<(), Error> {
        self.switch(FOREIGN_KEYS, false)?;
        self.create_empty_stand_in(parent)?;
        let (table, keys) = (qualified(&parent.table), qualified(&parent.keys));
        // The session may have replaced the keys with a view.
        self.run_checked(&format!("INSERT INTO {table} SELECT * FROM {keys}"))
    }

    /// Copies the keys of a table. `None` if it has none, so that no foreign key can act on it.
    fn save_keys(&self, table: &TableName) -> Result<Option<DroppedParent>, Error> {
        let (columns, mut constraints) = self.indexed_keys(table)?;
        let rowid_alias = self.rowid_alias(table)?;
        let mut columns: BTreeSet<_> = columns.into_iter().collect();
        columns.extend(rowid_alias.clone());
        if columns.is_empty() {
            return Ok(None);
        }
        let (own_columns, mut restrictions) = self.self_restrictions(table)?;
        let restricts_itself = !restrictions.is_empty();
        columns.extend(own_columns);
        constraints.append(&mut restrictions);
        // The session can read the copy.
        let mut needs = Needs::default();
        needs.add(Some(&table.schema), Rights::READ);
        authorizer::check(&self.connection, &mut needs)?;
        let keys = self.name_for_keys();
        let names: Vec<_> = columns.iter().map(|column| quoted(column)).collect();
        let (from, into, list) = (qualified(table), qualified(&keys), names.join(", "));
        // The order of the rows decides whether a restriction applies.
        self.run_own(&format!(
            "CREATE TABLE {into} AS SELECT {list} FROM {from} NOT INDEXED"
        ))?;
        let mut parts = Vec::new();
        // The types of the copy stand for the affinities of the original.
        for (column, copy) in columns.iter().zip(self.describe("table_info", &keys)?) {
            let collation = quoted(&self.collation(table, column)?);
            let kind = match rowid_alias.as_ref() == Some(column) {
                true => "INTEGER PRIMARY KEY",
                false => &copy[2],
            };
            parts.push(format!("{} {kind} COLLATE {collation}", quoted(column)));
        }
        parts.append(&mut constraints);
        let rowid = self.schema_rowid(table)?;
        let rebuilds = self.rebuilds.borrow();
        let altered = rebuilds.altered.iter();
        let former = altered.filter(|(at, row)| at.schema == table.schema && *row == rowid);
        Ok(Some(DroppedParent {
            table: table.clone(),
            former_names: former.map(|(at, _)| at.name.clone()).collect(),
            keys,
            definition: parts.join(", "),
            restricts_itself,
        }))
    }

    fn name_for_keys(&self) -> TableName {
        let number = self.keys_saved.replace(self.keys_saved.get() + 1);
        TableName {
            schema: "temp".to_owned(),
            name: format!("ringlite_dropped_{number}"),
        }
    }

    /// The columns of the indexes that a foreign key can refer to, and these as constraints.
    fn indexed_keys(&self, table: &TableName) -> Result<(Vec<String>, Vec<String>), Error> {
        let (mut columns, mut constraints) = (Vec::new(), Vec::new());
        for index in self.describe("index_list", table)? {
            let [_, name, is_unique, origin, is_partial] = &index[..] else {
                continue;
            };
            let name = TableName {
                schema: table.schema.clone(),
                name: name.clone(),
            };
            // Rank, column number, name, order, collation, and whether it is part of the key.
            let mut parts = self.describe("index_xinfo", &name)?;
            parts.retain(|part| part[5] == "1");
            let has_expression = parts.iter().any(|part| part[1].starts_with('-'));
            if is_unique != "1" || is_partial == "1" || has_expression {
                continue;
            }
            let term =
                |part: &Vec<String>| format!("{} COLLATE {}", quoted(&part[2]), quoted(&part[4]));
            let terms: Vec<_> = parts.iter().map(term).collect();
            let kind = if origin == "pk" {
                "PRIMARY KEY"
            } else {
                "UNIQUE"
            };
            constraints.push(format!("{kind} ({})", terms.join(", ")));
            columns.extend(parts.into_iter().map(|mut part| part.swap_remove(2)));
        }
        Ok((columns, constraints))
    }

    /// The columns of a table's `ON DELETE RESTRICT` references to itself, and these as
    /// constraints.
    fn self_restrictions(&self, table: &TableName) -> Result<(Vec<String>, Vec<String>), Error> {
        // Key number, rank, parent table, column, parent column, ON UPDATE and ON DELETE.
        let mut parts = self.describe("foreign_key_list", table)?;
        parts.retain(|part| part[2].eq_ignore_ascii_case(&table.name) && part[6] == "RESTRICT");
        let constraints = parts.chunk_by(|a, b| a[0] == b[0]).map(|key| {
            let list = |field: usize| {
                let names: Vec<_> = key.iter().map(|part| quoted(&part[field])).collect();
                format!("({})", names.join(", "))
            };
            let parent_key = match key[0][4].is_empty() {
                true => String::new(),
                false => list(4),
            };
            let (columns, parent) = (list(3), quoted(&table.name));
            format!("FOREIGN KEY {columns} REFERENCES {parent} {parent_key} ON DELETE RESTRICT")
        });
        let columns = parts.iter().map(|part| part[3].clone());
        Ok((columns.collect(), constraints.collect()))
    }

    /// The INTEGER PRIMARY KEY of a table, which is the only primary key without an index.
    fn rowid_alias(&self, table: &TableName) -> Result<Option<String>, Error> {
        let indexes = self.describe("index_list", table)?;
        let is_indexed = indexes.iter().any(|index| index[3] == "pk");
        let mut columns = self.describe("table_info", table)?.into_iter();
        let key = columns.find(|column| column[5] == "1" && !is_indexed);
        Ok(key.map(|mut column| column.swap_remove(1)))
    }

    /// A DROP with foreign keys off does not update SQLite's count of deferred violations. So while
    /// there are any, it is deferred only if it would change child rows.
    fn defers_drop(&self, table: &TableName) -> Result<bool, Error> {
        let (mut violations, mut peak) = (0, 0);
        // SAFETY: the connection is open, and both places are valid.
        unsafe {
            let (handle, what) = (self.connection.handle(), ffi::SQLITE_DBSTATUS_DEFERRED_FKS);
            ffi::sqlite3_db_status(handle, what, &raw mut violations, &raw mut peak, 0);
        }
        let references = self.references(table)?;
        Ok(references
            .iter()
            .any(|at| violations == 0 || at.changes_rows))
    }

    /// Whether a foreign key refers to this name.
    fn has_children(&self, table: &TableName) -> Result<bool, Error> {
        Ok(!self.references(table)?.is_empty())
    }

    /// The foreign keys that refer to this name.
    pub(super) fn references(&self, table: &TableName) -> Result<Vec<Reference>, Error> {
        // A cheap filter first. Quotes within the name may be doubled in the schema.
        let plain = table
            .name
            .split(['"', '\'', '`'])
            .next()
            .unwrap_or_default();
        let (schema, plain) = (quoted(&table.schema), literal(plain));
        let candidates = self.own_texts(&format!(
            "SELECT name FROM {schema}.sqlite_schema WHERE type = 'table' \
             AND instr(lower(sql), 'references') AND instr(lower(sql), lower({plain}))"
        ))?;
        let mut references = Vec::new();
        for name in candidates.concat() {
            for key in self.describe("foreign_key_list", &table.sibling(&name))? {
                if key[2].eq_ignore_ascii_case(&table.name) {
                    references.push(Reference {
                        child: name.clone(),
                        column: key[3].clone(),
                        changes_rows: !matches!(&*key[6], "NO ACTION" | "RESTRICT"),
                    });
                }
            }
        }
        Ok(references)
    }

    /// The rowid in `sqlite_schema` of the table, view or index of this name; 0 if there is none.
    fn schema_rowid(&self, table: &TableName) -> Result<i64, Error> {
        let (schema, name) = (quoted(&table.schema), literal(&table.name));
        self.own_number(&format!(
            "SELECT max(rowid) FROM {schema}.sqlite_schema \
             WHERE type <> 'trigger' AND name = {name} COLLATE NOCASE"
        ))
    }

    pub(super) fn is_table(&self, table: &TableName) -> bool {
        let (schema, name) = (table.schema.as_str(), table.name.as_str());
        let exists = self.connection.table_exists(Some(schema), name);
        exists.unwrap_or(false)
    }

    fn collation(&self, table: &TableName, column: &str) -> Result<String, Error> {
        let (schema, name) = (table.schema.as_str(), table.name.as_str());
        match self.connection.column_metadata(Some(schema), name, column) {
            Ok((_, collation, ..)) => Ok(collation.unwrap_or(c"BINARY").to_string_lossy().into()),
            Err(error) => Err(Error::misuse(ffi::SQLITE_ERROR, error.to_string())),
        }
    }

    /// The rows of a PRAGMA that describes a table or an index.
    fn describe(&self, pragma: &str, object: &TableName) -> Result<Vec<Vec<String>>, Error> {
        let (schema, name) = (quoted(&object.schema), quoted(&object.name));
        self.own_texts(&format!("PRAGMA {schema}.{pragma}({name})"))
    }

    fn drop_own(&self, table: &TableName) -> Result<(), Error> {
        self.run_own(&format!("DROP TABLE IF EXISTS {}", qualified(table)))
    }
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
