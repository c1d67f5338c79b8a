//! Keeps a DROP TABLE from deleting child rows in a rebuild that spans several sessions.
//!
//! Outside a transaction, nothing can be deferred until the rebuild is complete. A mark proves that
//! the user has switched foreign keys off. Without one, the PRAGMA may have gone to another
//! connection of a pool or to an earlier leader, or the tool may rely on SQLite's default. A copy
//! of the table then shows that a rebuild is likely, and the DROP fails.

use std::collections::BTreeSet;

use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;
use rusqlite::ffi;

use super::super::subject::TableName;
use super::SqlSession;
use super::internal_statements::qualified;
use super::marks::{FOREIGN_KEYS_OFF, Mark};
use crate::changes::TABLE;

/// Starts the name of drizzle-kit's copies. A migration of several tables that it generates
/// switches foreign keys on again after the first.
const DRIZZLE_PREFIX: &str = "__new_";

impl SqlSession {
    /// Whether a DROP runs with foreign keys off, although they are on by default.
    ///
    /// # Errors
    /// It would change child rows, and may be a step of a rebuild.
    pub(super) fn drop_keeps_children(&self, table: &TableName) -> Result<bool, Error> {
        if self.mark(&table.schema, FOREIGN_KEYS_OFF)? == Mark::Valid {
            return Ok(true);
        }
        if self.in_transaction() {
            return Ok(false);
        }
        if self.is_rebuilt_by_drizzle(table) {
            return Ok(true);
        }
        self.check_mark_of_drop(table)?;
        if let Some(child) = self.changed_child(table)?
            && let Some(copy) = self.copy_of(table)?
        {
            let reason = format!("{copy:?} looks like its copy in a table rebuild");
            return Err(ambiguous(table, &child, &reason));
        }
        Ok(false)
    }

    pub(super) fn is_rebuilt_by_drizzle(&self, table: &TableName) -> bool {
        self.is_table(&table.sibling(&format!("{DRIZZLE_PREFIX}{}", table.name)))
    }

    /// # Errors
    /// The DROP would change child rows, and the user has a mark.
    pub(super) fn check_mark_of_drop(&self, table: &TableName) -> Result<(), Error> {
        if self.mark(&table.schema, FOREIGN_KEYS_OFF)? != Mark::Absent
            && let Some(child) = self.changed_child(table)?
        {
            let reason = "an earlier PRAGMA foreign_keys = OFF was never switched back (it is over \
                          an hour old, or a node's clock is wrong)";
            return Err(ambiguous(table, &child, reason));
        }
        Ok(())
    }

    /// Another table whose rows the foreign key actions of a DROP may change.
    fn changed_child(&self, table: &TableName) -> Result<Option<String>, Error> {
        for reference in self.references(table)? {
            if !reference.changes_rows || reference.child.eq_ignore_ascii_case(&table.name) {
                continue;
            }
            let (parent, child) = (
                qualified(table),
                qualified(&table.sibling(&reference.child)),
            );
            let has_rows = format!(
                "SELECT EXISTS (SELECT 1 FROM {parent}) \
                 AND EXISTS (SELECT 1 FROM {child} WHERE {} NOTNULL)",
                quoted(&reference.column)
            );
            if self.own_number(&has_rows)? == 1 {
                return Ok(Some(reference.child));
            }
        }
        Ok(None)
    }

    /// A newer table that no other refers to, with similar columns, and with a similar name or as
    /// many rows.
    fn copy_of(&self, table: &TableName) -> Result<Option<String>, Error> {
        let (schema, rowid) = (quoted(&table.schema), self.schema_rowid(table)?);
        let newer = self.own_texts(&format!(
            "SELECT name FROM {schema}.sqlite_schema WHERE type = 'table' AND rootpage > 0 \
             AND rowid > {rowid} AND name NOT GLOB 'sqlite_*' AND name <> '{TABLE}'"
        ))?;
        let (columns, children) = (self.column_names(table)?, self.children(table)?);
        let own_name = table.name.to_ascii_lowercase();
        let count = |table| self.own_number(&format!("SELECT count(*) FROM {}", qualified(table)));
        let candidates = Vec::from_iter(newer.iter().map(|row| table.sibling(&row[0])));
        for other in &candidates {
            let name = other.name.to_ascii_lowercase();
            // The copy of a table that refers to itself may refer to the original.
            if children.contains(&name) && !children.contains(&own_name) {
                continue;
            }
            let shared = 2 * self.column_names(other)?.intersection(&columns).count();
            let is_similar = match name.contains(&own_name) || own_name.contains(&name) {
                true => shared >= columns.len() && count(other)? > 0,
                false => shared > columns.len() && count(other)? == count(table)?,
            };
            if is_similar && self.children(other)?.iter().all(|child| *child == name) {
                return Ok(Some(other.name.clone()));
            }
        }
        Ok(None)
    }

    /// In lower case.
    fn column_names(&self, table: &TableName) -> Result<BTreeSet<String>, Error> {
        let columns = self.describe("table_info", table)?;
        Ok((columns.iter().map(|at| at[1].to_ascii_lowercase())).collect())
    }

    /// In lower case.
    fn children(&self, table: &TableName) -> Result<BTreeSet<String>, Error> {
        let references = self.references(table)?;
        Ok((references.iter().map(|at| at.child.to_ascii_lowercase())).collect())
    }
}

fn ambiguous(table: &TableName, child: &str, reason: &str) -> Error {
    let what = format!(
        "DROP TABLE {:?} would delete or change rows of {child:?}, but {reason}: in the same \
         connection or HTTP request, first run PRAGMA foreign_keys = OFF to keep those rows, or \
         PRAGMA foreign_keys = ON to apply their ON DELETE actions",
        table.name
    );
    Error::misuse(ffi::SQLITE_ERROR, what)
}
