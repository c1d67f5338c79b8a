//! `PRAGMA adopt_virtual_table = '["NAME", "CREATE VIRTUAL TABLE ..."]'`, which adds a virtual
//! table to the schema without calling its module. Existing tables become its shadow tables.
//!
//! A dump needs this for a virtual table that cannot be rebuilt from its rows. sqlite3 uses
//! `writable_schema` for it, which would allow any change of the schema. The module has to trust
//! the content of those tables, so the PRAGMA needs the same permission as a restore.

use ringlite_types::Error;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ffi};

use super::connection::SessionConnection;
use crate::authorizer::{self, Call};

const INSERT: &str = "INSERT INTO main.sqlite_schema (type, name, tbl_name, rootpage, sql) \
    VALUES ('table', ?1, ?1, 0, ?2)";

const IS_TAKEN: &str =
    "SELECT EXISTS (SELECT 1 FROM main.sqlite_schema WHERE name = ?1 COLLATE NOCASE)";

/// Runs the PRAGMA with this argument.
pub(super) fn adopt_virtual_table(
    connection: &SessionConnection,
    argument: &str,
) -> Result<(), Error> {
    if !connection.has_write_lock() || !connection.in_transaction() {
        return Err(rejected("it must be run in a write transaction"));
    }
    let Ok((name, sql)) = serde_json::from_str::<(String, String)>(argument) else {
        return Err(rejected(
            "its value must be a JSON array of a name and a statement",
        ));
    };
    if !is_valid(&name, &sql) {
        return Err(rejected(format!(
            "the statement is not a CREATE VIRTUAL TABLE for {name}"
        )));
    }
    let sqlite = connection.sqlite();
    let adopt = || {
        if sqlite.query_row(IS_TAKEN, [&name], |row| row.get(0))? {
            return Ok(false);
        }
        let inserted = allow_schema_writes(sqlite, true).and_then(|()| insert(sqlite, &name, &sql));
        allow_schema_writes(sqlite, false).and(inserted)?;
        Ok::<_, rusqlite::Error>(true)
    };
    let (adopted, _) =
        connection.reload_schema_after(|| authorizer::observe(sqlite, Call::Internal, adopt))?;
    match adopted {
        Ok(true) => Ok(()),
        Ok(false) => Err(rejected(format!("the name {name} is already in use"))),
        Err(error) => Err(Error::Sqlite {
            code: error
                .sqlite_error()
                .map_or(ffi::SQLITE_ERROR, |at| at.extended_code),
            message: error.to_string(),
        }),
    }
}

/// Whether SQLite can load a schema with this row. An invalid row would make the database
/// unreadable, so it is tried in a scratch database.
fn is_valid(name: &str, sql: &str) -> bool {
    let load = || {
        let scratch = Connection::open_in_memory()?;
        allow_schema_writes(&scratch, true)?;
        insert(&scratch, name, sql)?;
        allow_schema_writes(&scratch, false)?;
        let is_loaded = "SELECT count(*) = 1 FROM sqlite_schema";
        scratch.query_row(is_loaded, [], |row| row.get::<_, bool>(0))
    };
    let is_reserved = name.to_ascii_lowercase().starts_with("sqlite_");
    sql.starts_with("CREATE VIRTUAL TABLE ") && !is_reserved && load().unwrap_or(false)
}

pub(super) fn allow_schema_writes(
    connection: &Connection,
    is_allowed: bool,
) -> rusqlite::Result<()> {
    let writable = connection.set_db_config(DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, is_allowed);
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, !is_allowed)?;
    writable.map(drop)
}

/// The new schema version makes every connection, including this one, reload the schema.
fn insert(connection: &Connection, name: &str, sql: &str) -> rusqlite::Result<()> {
    let version: i32 = connection.query_row("PRAGMA main.schema_version", [], |row| row.get(0))?;
    connection.execute(INSERT, [name, sql])?;
    let next = version.wrapping_add(1);
    connection.execute_batch(&format!("PRAGMA main.schema_version = {next}"))
}

fn rejected(reason: impl std::fmt::Display) -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_ERROR,
        message: format!("PRAGMA adopt_virtual_table failed: {reason}"),
    }
}
