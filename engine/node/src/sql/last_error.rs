//! What has gone wrong on a connection, in words that name the cause.

use std::ffi::{CStr, c_int};

use ringlite_replica::Error;
use ringlite_vfs::Refusal;
use rusqlite::{Connection, ffi};

use super::joint_commit::schemas;

/// The connection's last error, in SQLite's words where they help.
pub(super) fn last_error(connection: &Connection, code: c_int) -> Error {
    // SAFETY: the connection is open, and SQLite has a text for each error; it is copied before the
    // next call on the connection.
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
        ffi::SQLITE_BUSY_SNAPSHOT => "this transaction has read, and another one has committed \
             since, so that it cannot write any more: roll back and run it again, or begin it \
             with BEGIN IMMEDIATE"
            .into(),
        ffi::SQLITE_NOMEM | ffi::SQLITE_IOERR_NOMEM => {
            "out of memory: the statement needs more than this node gives to SQLite".into()
        }
        ffi::SQLITE_FULL => match refusal(connection) {
            None => message,
            Some(Refusal::Stopped) => return Error::interrupted(),
            Some(Refusal::Because(reason)) => reason,
            Some(Refusal::TooLarge) => "the transaction changes more than a transaction may, and \
                 was rolled back: make it smaller, or start the nodes with a greater \
                 --transaction-size"
                .into(),
            Some(Refusal::NoRoom) => "the leader's disk is too full for a transaction as large as \
                 this: free some room, or make it smaller"
                .into(),
        },
        _ => message,
    };
    Error::Sqlite { code, message }
}

/// Why the transaction was refused a page, if it was.
fn refusal(connection: &Connection) -> Option<Refusal> {
    schemas(connection).iter().find_map(|schema| {
        let schema = schema.to_str().unwrap_or_default();
        ringlite_vfs::take_refusal(connection, schema)
    })
}
