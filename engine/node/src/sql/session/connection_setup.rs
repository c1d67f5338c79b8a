//! Opens and configures a session's connection.

use std::sync::Arc;

use ringlite_replica::Error;
use ringlite_vfs::{Database, VfsError};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ffi};

use super::super::authorizer::{self, Permissions};
use super::super::functions::Defined;
use super::super::watch::Watch;
use super::super::{functions, limits, text_functions};

/// What a session's connection has beyond what the VFS gives it.
pub(super) fn configure(
    connection: &mut Connection,
    database: &Database,
    permissions: Permissions,
    watch: &Arc<Watch>,
) -> rusqlite::Result<()> {
    connection.pragma_update(None, "query_only", permissions.attaches_in.is_none())?;
    limits::set(connection)?;
    // SQL that corrupts the database file on purpose is refused, as writing the tables behind a
    // full-text index.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    let defined = match database.has_extensions() {
        true => Defined::of(connection)?,
        false => Defined::default(),
    };
    functions::add_built_in(connection, &defined, Some(watch))?;
    text_functions::add(connection, &defined)?;
    authorizer::install(connection, permissions, Arc::clone(watch))
}

pub(super) fn connection_to(database: &Database, only_reads: bool) -> Result<Connection, Error> {
    let connected = match only_reads {
        true => database.connect_committed(),
        false => database.connect(),
    };
    connected.map_err(|error| match &error {
        VfsError::Connect {
            source: rusqlite::Error::SqliteFailure(source, _),
            ..
        } if source.extended_code == ffi::SQLITE_IOERR_DATA => damaged(database),
        error => cannot_open(database, error),
    })
}

pub(super) fn cannot_open(database: &Database, error: &dyn std::fmt::Display) -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_CANTOPEN,
        message: format!("cannot open database {:?}: {error}", database.name()),
    }
}

/// What to tell of a page that was not given out.
pub(super) fn damaged(database: &Database) -> Error {
    let place = database.damage().map(|page| {
        let offset = u64::from(page.0 - 1) * u64::from(database.page_size().bytes());
        format!(", at page {page} (offset {offset}) at least")
    });
    Error::Sqlite {
        // Clients of dqlite take the code that the VFS gives for that of a node that does not lead.
        code: ffi::SQLITE_CORRUPT,
        message: format!(
            "the file of database {:?} is corrupt on this node{}: checksum mismatch. A node in a \
             cluster repairs it from another node; on a single node, restore the database from a \
             backup",
            database.name(),
            place.unwrap_or_default(),
        ),
    }
}
