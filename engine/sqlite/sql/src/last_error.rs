//! Converts the last error of a connection into an error that names the cause.

use std::ffi::{CStr, c_int};

use ringlite_types::Error;
use ringlite_vfs::{DATABASE_FILE_SUFFIXES, Database, Refusal};
use rusqlite::{Connection, ffi};

use super::depth;
use super::limits::{LENGTH_MAX, heap_bytes_of_others, heap_limit};
use super::memory::{HEAP_IN_USE, HEAP_PARTLY_IN_USE};
use super::schemas::schemas;
use super::watch::allocations::take_oversized;

/// The connection's last error, with SQLite's message unless a better one is known.
pub(super) fn last_error(connection: &Connection, code: c_int) -> Error {
    if let Some(too_deep) = depth::take_error() {
        return too_deep;
    }
    // SAFETY: the connection is open, and SQLite has a message for each error. It is copied before
    // the next call on the connection.
    let (extended, message) = unsafe {
        let handle = connection.handle();
        let message = CStr::from_ptr(ffi::sqlite3_errmsg(handle));
        let message = message.to_string_lossy().into_owned();
        (ffi::sqlite3_extended_errcode(handle), message)
    };
    let code = match extended {
        ffi::SQLITE_OK => code,
        extended => extended,
    };
    let message = match code {
        ffi::SQLITE_BUSY_SNAPSHOT => "this transaction cannot write, because another one has \
            committed since its first read: roll back and run it again, or begin it with BEGIN \
            IMMEDIATE"
            .into(),
        ffi::SQLITE_NOMEM | ffi::SQLITE_IOERR_NOMEM => out_of_memory(connection),
        ffi::SQLITE_TOOBIG if heap_limit() < LENGTH_MAX as usize => {
            let limit = heap_limit() >> 20;
            format!("{message}: this node's memory limit for SQLite is {limit} MiB")
        }
        ffi::SQLITE_IOERR_READ => (schemas(connection).iter())
            .filter_map(|it| ringlite_vfs::schema_database(connection, it.to_str().ok()?))
            .find_map(|database| gone_file(&database))
            .unwrap_or(message),
        ffi::SQLITE_FULL => match rejection(connection) {
            None if !ringlite_vfs::has_spare_descriptors() => format!(
                "{message}, or temporary tables and sorts have used up their file descriptors: \
                 drop some, or raise the node's limit (ulimit -n)"
            ),
            None => message,
            Some(Refusal::Stopped) => return Error::interrupted(),
            Some(Refusal::Because(reason)) => reason,
            Some(Refusal::TooLarge) => "the transaction exceeds the size limit, and was rolled \
                back: make it smaller, or start the nodes with a greater --transaction-size"
                .into(),
            Some(Refusal::NoRoom) => "the leader's disk is too full for a transaction of this \
                size: free some space, or change or delete fewer rows at a time"
                .into(),
        },
        _ => message,
    };
    Error::Sqlite { code, message }
}

/// How much more the statement would have needed is often unknown. Its error is never "busy",
/// which would make clients retry it although SQLite may have rolled back its transaction.
fn out_of_memory(connection: &Connection) -> String {
    const EXCEEDS: &str =
        "out of memory: the statement exceeds this node's memory limit for SQLite";
    let (others, limit) = (heap_bytes_of_others(connection), heap_limit());
    if take_oversized() {
        EXCEEDS.into()
    } else if others > limit / 3 {
        HEAP_IN_USE.into()
    } else if others > limit / 16 {
        let (others, limit) = (others.div_ceil(1 << 20), limit >> 20);
        format!(
            "{EXCEEDS} of {limit} MiB, of which other sessions hold {others} MiB: \
             {HEAP_PARTLY_IN_USE}"
        )
    } else {
        let remedy = "delete, change or sort fewer rows at a time, or raise --memory";
        format!("{EXCEEDS} of {} MiB: {remedy}", limit >> 20)
    }
}

/// The message for a database with a file that is out of reach, if it has one.
pub(super) fn gone_file(database: &Database) -> Option<String> {
    let mut suffixes = DATABASE_FILE_SUFFIXES.into_iter();
    let suffix = suffixes.find(|suffix| database.is_file_gone(suffix))?;
    Some(format!(
        "the file {}{suffix} was deleted, moved or replaced on this node: move it back, or retry \
         once the node has fetched it from another member",
        database.name()
    ))
}

/// Why the VFS rejected a write of the transaction, if it did.
fn rejection(connection: &Connection) -> Option<Refusal> {
    schemas(connection).iter().find_map(|schema| {
        let schema = schema.to_str().unwrap_or_default();
        ringlite_vfs::take_refusal(connection, schema)
    })
}
