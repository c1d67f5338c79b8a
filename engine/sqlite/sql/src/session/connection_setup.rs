//! Opens and configures a session's connection.

use std::error::Error as StdError;
use std::sync::Arc;

use ringlite_types::Error;
use ringlite_vfs::{Database, VfsError};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, ffi};

use crate::authorizer::{self, Policy};
use crate::functions::Defined;
use crate::watch::Watch;
use crate::{functions, limits, text_functions};

/// Adds the limits, functions and authorizer to a connection that the VFS has opened.
pub(super) fn configure(
    connection: &mut Connection,
    database: &Database,
    policy: Policy,
    watch: &Arc<Watch>,
) -> rusqlite::Result<()> {
    connection.pragma_update(None, "query_only", policy.attaches_in.is_none())?;
    limits::set(connection)?;
    // Rejects SQL that deliberately corrupts the database file, such as writes to the shadow tables
    // of a full-text index.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    let defined = if database.has_extensions() {
        Defined::of(connection)?
    } else {
        Defined::default()
    };
    functions::add_built_in(connection, &defined, Some(watch))?;
    text_functions::add(connection, &defined)?;
    authorizer::install(connection, policy, Arc::clone(watch))
}

pub(super) fn connection_to(database: &Database, only_reads: bool) -> Result<Connection, Error> {
    let connected = if only_reads {
        database.connect_committed()
    } else {
        database.connect()
    };
    connected.map_err(|error| match &error {
        VfsError::Connect {
            source: rusqlite::Error::SqliteFailure(source, _),
            ..
        } if source.extended_code == ffi::SQLITE_IOERR_DATA => corruption_error(database),
        error => cannot_open(database, error),
    })
}

pub(super) fn cannot_open(database: &Database, error: &(dyn StdError + 'static)) -> Error {
    let causes = std::iter::successors(Some(error), |it| (*it).source());
    let mut codes =
        causes.filter_map(|it| it.downcast_ref::<rusqlite::Error>()?.sqlite_error_code());
    if codes.any(|code| code == ErrorCode::OutOfMemory) {
        let message = if limits::heap_bytes() < limits::heap_limit() / 4 {
            format!(
                "out of memory: the schema of {:?} exceeds this node's memory limit for SQLite: \
                 raise --memory",
                database.name()
            )
        } else {
            crate::memory::NO_ROOM_FOR_SESSION.into()
        };
        let code = ffi::SQLITE_NOMEM;
        return Error::Sqlite { code, message };
    }
    let cause = crate::last_error::gone_file(database).unwrap_or_else(|| error.to_string());
    Error::Sqlite {
        code: ffi::SQLITE_CANTOPEN,
        message: format!("cannot open database {:?}: {cause}", database.name()),
    }
}

/// The error for a page that the VFS has rejected as corrupt.
pub(super) fn corruption_error(database: &Database) -> Error {
    let place = database.damage().map(|page| {
        let offset = u64::from(page.0 - 1) * u64::from(database.page_size().bytes());
        format!(", at page {page} (offset {offset}) at least")
    });
    Error::Sqlite {
        // Not the VFS's I/O error code, which dqlite clients interpret as "not the leader".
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
