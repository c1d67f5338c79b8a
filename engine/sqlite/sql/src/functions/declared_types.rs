//! `ringlite_declared_types(SQL)`: the declared types of a statement's result columns, as a JSON
//! array. dqlite's protocol does not carry them, and Python's converters need them.

use ringlite_syntax::statement_text::{first_keyword, is_script};
use ringlite_syntax::tokens::is_one_of;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error};

/// Compiling other statements, such as a PRAGMA, may have side effects.
const KEYWORDS: [&str; 7] = [
    "SELECT", "VALUES", "WITH", "INSERT", "REPLACE", "UPDATE", "DELETE",
];

pub(super) fn add(connection: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    connection.create_scalar_function(c"ringlite_declared_types", 1, flags, |context| {
        let sql: String = context.get(0)?;
        if is_script(&sql) {
            return Err(Error::MultipleStatement);
        }
        if !is_one_of(first_keyword(&sql), &KEYWORDS) {
            return Ok("[]".to_owned());
        }
        // SAFETY: the connection is used only during this call, and is not closed.
        let connection = unsafe { context.get_connection() }?;
        let statement = connection.prepare(&sql)?;
        let columns: Vec<_> = statement.columns().collect();
        let types: Vec<_> = columns.iter().map(|column| column.decl_type()).collect();
        Ok(serde_json::json!(types).to_string())
    })
}
