//! Keeps capture on when a file without a change stream, such as a dump, replaces a database.

use std::path::Path;

use rusqlite::{Connection, OpenFlags};

use super::TABLE;
use super::configuration::Configuration;
use super::tables::DEFINITION;

/// Whether a file has its own capture settings, or uses the name of the reserved table for
/// something else.
pub fn has_stream(file: &Connection) -> rusqlite::Result<bool> {
    let find = format!("SELECT 1 FROM sqlite_schema WHERE name = '{TABLE}' COLLATE NOCASE");
    file.prepare(&find)?.exists([])
}

/// Adds an empty stream with the settings of the replaced database to a temporary file, unless it
/// has a stream. No write after the restore can then be missed.
pub fn add_stream(file: &Path, configuration: &Configuration) -> rusqlite::Result<()> {
    let file = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    if has_stream(&file)? {
        return Ok(());
    }
    file.execute_batch(&format!(
        "PRAGMA journal_mode = MEMORY; PRAGMA synchronous = OFF;
         BEGIN; CREATE TABLE {TABLE} {DEFINITION}"
    ))?;
    let insert = format!("INSERT INTO {TABLE} (id, total_bytes, data) VALUES (0, 0, ?)");
    file.execute(&insert, [serde_json::json!(configuration).to_string()])?;
    file.execute_batch("COMMIT")
}
