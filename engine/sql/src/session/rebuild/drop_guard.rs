//! Keeps a DROP TABLE from deleting child rows in a rebuild that spans several sessions.
//!
//! Outside a transaction, nothing can be deferred until the rebuild is complete. A mark proves that
//! the user has switched foreign keys off. If it is too old for that, the DROP fails rather than
//! change child rows.

use ringlite_replica::Error;
use ringlite_syntax::literal::quoted;
use rusqlite::ffi;

use super::schema::{is_table, references};
use crate::session::connection::SessionConnection;
use crate::session::marks::{FOREIGN_KEYS_OFF, Mark, Marks};
use crate::subject::TableName;

/// Starts the name of drizzle-kit's copies. A migration of several tables that it generates
/// switches foreign keys on again after the first.
const DRIZZLE_PREFIX: &str = "__new_";

/// Whether a DROP runs with foreign keys off, although they are on by default.
///
/// # Errors
/// It would change child rows, and the user has an old mark.
pub(super) fn drop_keeps_children(
    connection: &SessionConnection,
    marks: Marks<'_>,
    table: &TableName,
) -> Result<bool, Error> {
    if marks.get(&table.schema, FOREIGN_KEYS_OFF)? == Mark::Valid {
        return Ok(true);
    }
    if connection.in_transaction() {
        return Ok(false);
    }
    if is_rebuilt_by_drizzle(connection, table) {
        return Ok(true);
    }
    check_mark_of_drop(connection, marks, table).map(|()| false)
}

pub(super) fn is_rebuilt_by_drizzle(connection: &SessionConnection, table: &TableName) -> bool {
    is_table(
        connection,
        &table.sibling(&format!("{DRIZZLE_PREFIX}{}", table.name)),
    )
}

/// # Errors
/// The DROP would change child rows, and the user has a mark.
pub(super) fn check_mark_of_drop(
    connection: &SessionConnection,
    marks: Marks<'_>,
    table: &TableName,
) -> Result<(), Error> {
    if marks.get(&table.schema, FOREIGN_KEYS_OFF)? != Mark::Absent
        && let Some(child) = changed_child(connection, table)?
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
fn changed_child(
    connection: &SessionConnection,
    table: &TableName,
) -> Result<Option<String>, Error> {
    for reference in references(connection, table)? {
        if !reference.changes_rows || reference.child.eq_ignore_ascii_case(&table.name) {
            continue;
        }
        let (parent, child) = (
            table.qualified(),
            table.sibling(&reference.child).qualified(),
        );
        let has_rows = format!(
            "SELECT EXISTS (SELECT 1 FROM {parent}) \
             AND EXISTS (SELECT 1 FROM {child} WHERE {} NOTNULL)",
            quoted(&reference.column)
        );
        if connection.internal().number(&has_rows)? == 1 {
            return Ok(Some(reference.child));
        }
    }
    Ok(None)
}
