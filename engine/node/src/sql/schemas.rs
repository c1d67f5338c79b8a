//! The databases of a session, and their schema names.

use std::ffi::{CStr, CString};

use ringlite_replica::DatabaseId;
use ringlite_vfs::Database;
use rusqlite::{Connection, ffi};

/// A database that a session has: its own one, or one that it has attached.
pub(super) struct SessionDatabase {
    /// What SQL calls it.
    pub(super) schema: CString,
    pub(super) id: DatabaseId,
    pub(super) database: Database,
}

/// The names of the connection's databases, its own one first.
pub(super) fn schemas(connection: &Connection) -> Vec<CString> {
    let names = (0..).map_while(|place| {
        // SAFETY: the connection is open; the name is valid until a database is attached or
        // detached, and is copied at once. It is null behind the last database.
        let name = unsafe { ffi::sqlite3_db_name(connection.handle(), place) };
        // SAFETY: as above; it is NUL-terminated.
        (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_owned())
    });
    names.collect()
}
