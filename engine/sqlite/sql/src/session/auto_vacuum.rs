//! `PRAGMA auto_vacuum` in a new database.
//!
//! SQLite applies the setting only while a database has no pages. Ringlite creates the first page
//! with the database, so a VACUUM of the empty database applies it.

use ringlite_syntax::literal::quoted;
use ringlite_types::Error;

use super::connection::SessionConnection;
use crate::statement::Statement;

/// The VACUUM that has to follow a statement, if that has switched `auto_vacuum` on in a database
/// that has never had a table.
pub(super) fn vacuum_after(
    connection: &SessionConnection,
    statement: &Statement,
) -> Result<Option<Statement>, Error> {
    let schema = statement.switches_auto_vacuum_on();
    let Some(schema) = schema.filter(|_| !connection.in_transaction()) else {
        return Ok(None);
    };
    let schema = quoted(schema);
    let number = |pragma| {
        connection
            .internal()
            .number(&format!("PRAGMA {schema}.{pragma}"))
    };
    if number("page_count")? > 1 || number("auto_vacuum")? != 0 {
        return Ok(None);
    }
    // For a user who may not change the schema it does not compile, and the PRAGMA has no effect.
    let vacuum = Statement::prepare(connection.sqlite(), &format!("VACUUM {schema}"));
    Ok(vacuum.ok().and_then(|(vacuum, _)| vacuum))
}
