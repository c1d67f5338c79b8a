//! Keeps a DROP TABLE from deleting child rows in a rebuild that spans several sessions.
//!
//! Outside a transaction, nothing can be deferred until the rebuild is complete. A mark proves that
//! the user has switched foreign keys off. If it is too old for that, the DROP fails rather than
//! change child rows.

use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;
use rusqlite::ffi;

use super::super::subject::TableName;
use super::SqlSession;
use super::internal_statements::qualified;
use super::marks::{FOREIGN_KEYS_OFF, Mark};

/// Starts the name of drizzle-kit's copies. A migration of several tables that it generates
/// switches foreign keys on again after the first.
const DRIZZLE_PREFIX: &str = "__new_";

impl SqlSession {
    /// Whether a DROP runs with foreign keys off, although they are on by default.
    ///
    /// # Errors
    /// It would change child rows, and the user has an old mark.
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
        self.check_mark_of_drop(table).map(|()| false)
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
            let what = format!(
                "DROP TABLE {:?} would delete or change rows of {child:?}, but an earlier PRAGMA \
                 foreign_keys = OFF was never switched back (it is over an hour old, or a node's \
                 clock is wrong): in the same connection or HTTP request, first run PRAGMA \
                 foreign_keys = OFF to keep those rows, or PRAGMA foreign_keys = ON to apply their \
                 ON DELETE actions",
                table.name
            );
            return Err(Error::misuse(ffi::SQLITE_ERROR, what));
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
}
