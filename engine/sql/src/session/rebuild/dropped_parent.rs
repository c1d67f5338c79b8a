//! A dropped parent table whose foreign key actions are deferred until the commit.

use std::collections::BTreeSet;

use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;

use super::drop_guard::check_mark_of_drop;
use super::schema::{
    collation, describe, indexed_keys, is_table, references, rowid_alias, schema_rowid,
    self_restrictions,
};
use super::{FOREIGN_KEYS, LEGACY_ALTER_TABLE};
use crate::access::Needs;
use crate::authorizer;
use crate::session::configuration::Configuration;
use crate::session::connection::SessionConnection;
use crate::session::empty_statement;
use crate::session::marks::Marks;
use crate::session::savepoint::atomically;
use crate::statement::{Statement, literal};
use crate::subject::TableName;
use ringlite_users::Permissions;

/// Names the temporary tables that hold the keys of dropped parents.
#[derive(Default)]
pub(super) struct KeyTables {
    count: u64,
}

impl KeyTables {
    fn next_name(&mut self) -> TableName {
        let number = self.count;
        self.count += 1;
        TableName {
            schema: "temp".to_owned(),
            name: format!("ringlite_dropped_{number}"),
        }
    }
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

impl DroppedParent {
    /// Copies the keys of a table. `None` if it has none, so that no foreign key can act on it.
    /// `altered` has the former names of tables, with their rowids in `sqlite_schema`.
    pub(super) fn save(
        connection: &SessionConnection,
        table: &TableName,
        altered: &[(TableName, i64)],
        key_tables: &mut KeyTables,
    ) -> Result<Option<Self>, Error> {
        let (columns, mut constraints) = indexed_keys(connection, table)?;
        let rowid_alias = rowid_alias(connection, table)?;
        let mut columns: BTreeSet<_> = columns.into_iter().collect();
        columns.extend(rowid_alias.clone());
        if columns.is_empty() {
            return Ok(None);
        }
        let (own_columns, mut restrictions) = self_restrictions(connection, table)?;
        let restricts_itself = !restrictions.is_empty();
        columns.extend(own_columns);
        constraints.append(&mut restrictions);
        // The session can read the copy.
        let mut needs = Needs::default();
        needs.add(Some(&table.schema), Permissions::READ);
        authorizer::check(connection.sqlite(), &mut needs)?;
        let keys = key_tables.next_name();
        let names: Vec<_> = columns.iter().map(|column| quoted(column)).collect();
        let (from, into, list) = (table.qualified(), keys.qualified(), names.join(", "));
        // The order of the rows decides whether a restriction applies.
        connection.internal().run(&format!(
            "CREATE TABLE {into} AS SELECT {list} FROM {from} NOT INDEXED"
        ))?;
        let mut parts = Vec::new();
        // The types of the copy stand for the affinities of the original.
        for (column, copy) in columns
            .iter()
            .zip(describe(connection, "table_info", &keys)?)
        {
            let collation = quoted(&collation(connection, table, column)?);
            let kind = match rowid_alias.as_ref() == Some(column) {
                true => "INTEGER PRIMARY KEY",
                false => &copy[2],
            };
            parts.push(format!("{} {kind} COLLATE {collation}", quoted(column)));
        }
        parts.append(&mut constraints);
        let rowid = schema_rowid(connection, table)?;
        let altered = altered.iter();
        let former = altered.filter(|(at, row)| at.schema == table.schema && *row == rowid);
        Ok(Some(Self {
            table: table.clone(),
            former_names: former.map(|(at, _)| at.name.clone()).collect(),
            keys,
            definition: parts.join(", "),
            restricts_itself,
        }))
    }

    pub(super) fn is_named(&self, schema: &str, name: &str) -> bool {
        self.table.schema == schema && self.table.name.eq_ignore_ascii_case(name)
    }

    pub(super) fn drop_keys(&self, connection: &SessionConnection) -> Result<(), Error> {
        drop_table(connection, &self.keys)
    }

    /// Redirects the children to the successor now, which frees the name of this table. Returns the
    /// drop under its former name, or `None` if there is nothing to redirect.
    pub(super) fn move_to_successor(
        &self,
        connection: &SessionConnection,
        configuration: &mut Configuration,
        key_tables: &mut KeyTables,
    ) -> Result<Option<Self>, Error> {
        let Some(successor) = self.successor(connection) else {
            return Ok(None);
        };
        if schema_rowid(connection, &self.keys)? == 0 || schema_rowid(connection, &self.table)? != 0
        {
            return Ok(None);
        }
        // The drop now counts under the former name. Renaming the keys records that, and a
        // rollback undoes it.
        let moved = Self {
            table: successor,
            former_names: Vec::new(),
            keys: key_tables.next_name(),
            ..self.clone()
        };
        atomically(connection, configuration, || {
            self.redirect_children(connection, &moved.table)?;
            let (keys, to) = (self.keys.qualified(), quoted(&moved.keys.name));
            connection
                .internal()
                .run(&format!("ALTER TABLE {keys} RENAME TO {to}"))
        })?;
        Ok(Some(moved))
    }

    /// The table that has taken a former name of a parent that was renamed before it was dropped.
    fn successor(&self, connection: &SessionConnection) -> Option<TableName> {
        let mut tables = self
            .former_names
            .iter()
            .map(|name| self.table.sibling(name));
        tables.find(|table| is_table(connection, table))
    }

    /// Points the foreign keys that have followed a renamed parent to its successor.
    ///
    /// In legacy mode, a rename changes references only in foreign keys, and only if they are on.
    fn redirect_children(
        &self,
        connection: &SessionConnection,
        successor: &TableName,
    ) -> Result<(), Error> {
        let rename = |table: &TableName, to: &str, redirects: bool| {
            connection.set_flag(FOREIGN_KEYS, redirects)?;
            let (table, to) = (table.qualified(), quoted(to));
            connection
                .internal()
                .run(&format!("ALTER TABLE {table} RENAME TO {to}"))
        };
        let aside = successor.sibling(&format!("{}_successor", self.keys.name));
        connection.set_flag(LEGACY_ALTER_TABLE, true)?;
        rename(successor, &aside.name, false)?;
        self.create_empty_stand_in(connection)?;
        rename(&self.table, &successor.name, true)?;
        connection.set_flag(FOREIGN_KEYS, false)?;
        drop_table(connection, successor)?;
        rename(&aside, &successor.name, false)
    }

    fn create_empty_stand_in(&self, connection: &SessionConnection) -> Result<(), Error> {
        let (table, definition) = (self.table.qualified(), &self.definition);
        connection
            .internal()
            .run(&format!("CREATE TABLE {table} ({definition})"))
    }

    fn create_stand_in(&self, connection: &SessionConnection) -> Result<(), Error> {
        connection.set_flag(FOREIGN_KEYS, false)?;
        self.create_empty_stand_in(connection)?;
        let (table, keys) = (self.table.qualified(), self.keys.qualified());
        // The session may have replaced the keys with a view.
        run_checked(
            connection,
            &format!("INSERT INTO {table} SELECT * FROM {keys}"),
        )
    }
}

/// Performs the deferred actions.
pub(super) fn settle(
    connection: &SessionConnection,
    marks: Marks<'_>,
    all: &[DroppedParent],
) -> Result<(), Error> {
    let (mut dropped, mut gone, mut displaced) = (Vec::new(), Vec::new(), Vec::new());
    for parent in all {
        if schema_rowid(connection, &parent.keys)? == 0 {
            // The DROP was rolled back.
            continue;
        }
        if !is_table(connection, &parent.table)
            && (parent.restricts_itself || !references(connection, &parent.table)?.is_empty())
        {
            displaced.extend(displace(connection, &parent.table)?);
            match parent.successor(connection) {
                Some(successor) => parent.redirect_children(connection, &successor)?,
                None => gone.push(parent),
            }
        }
        dropped.push(parent);
    }
    for (index, parent) in gone.iter().enumerate() {
        // A cascade needs the other parents of the child that were dropped later.
        for later in &gone[index..] {
            if schema_rowid(connection, &later.table)? == 0 {
                later.create_stand_in(connection)?;
            }
        }
        check_mark_of_drop(connection, marks, &parent.table)?;
        connection.set_flag(FOREIGN_KEYS, true)?;
        // Triggers of the children run with the permissions of the session.
        run_checked(
            connection,
            &format!("DROP TABLE {}", parent.table.qualified()),
        )?;
    }
    // The session may have given the keys children, whose triggers must not run as the node.
    connection.set_flag(FOREIGN_KEYS, false)?;
    displaced
        .iter()
        .try_for_each(|sql| run_checked(connection, sql))?;
    dropped.iter().try_for_each(|at| at.drop_keys(connection))
}

/// Drops the view or index that has taken the name of a parent, which its stand-in needs.
/// Returns the statements that recreate it, with its triggers.
fn displace(connection: &SessionConnection, parent: &TableName) -> Result<Vec<String>, Error> {
    let (schema, name) = (quoted(&parent.schema), literal(&parent.name));
    let objects = connection.internal().texts(&format!(
        "SELECT upper(type), sql FROM {schema}.sqlite_schema \
         WHERE {name} COLLATE NOCASE = iif(type = 'trigger', tbl_name, name) \
         ORDER BY type = 'trigger'"
    ))?;
    if let Some(object) = objects.first() {
        run_checked(
            connection,
            &format!("DROP {} {}", object[0], parent.qualified()),
        )?;
    }
    // SQLite stores each statement with its keywords in upper case, and without its schema.
    let qualify = |object: &Vec<String>| {
        let kind = format!(" {} ", object[0]);
        object[1].replacen(&kind, &format!("{kind}{schema}."), 1)
    };
    Ok(objects.iter().map(qualify).collect())
}

/// Runs a statement with the permissions of the session.
fn run_checked(connection: &SessionConnection, sql: &str) -> Result<(), Error> {
    let (statement, _) = Statement::prepare(connection.sqlite(), sql)?;
    statement.ok_or_else(empty_statement)?.run_to_end()
}

fn drop_table(connection: &SessionConnection, table: &TableName) -> Result<(), Error> {
    connection
        .internal()
        .run(&format!("DROP TABLE IF EXISTS {}", table.qualified()))
}
