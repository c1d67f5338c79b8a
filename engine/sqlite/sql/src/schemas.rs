//! The databases of a session, and their schema names.

use std::ffi::{CStr, CString};

use ringlite_types::DatabaseId;
use ringlite_vfs::Database;
use rusqlite::{Connection, ffi};

/// A session's main database, or an attached one.
#[derive(Clone)]
pub(super) struct SessionDatabase {
    /// Its name in SQL.
    pub(super) schema: CString,
    pub(super) id: DatabaseId,
    pub(super) database: Database,
}

impl SessionDatabase {
    pub(super) fn main(id: DatabaseId, database: &Database) -> Self {
        Self {
            schema: c"main".into(),
            id,
            database: database.clone(),
        }
    }
}

/// The schema names of a connection, with the main one first.
pub(super) fn schemas(connection: &Connection) -> Vec<CString> {
    let names = (0..).map_while(|index| {
        // SAFETY: the connection is open. The name is valid until a database is attached or
        // detached, and is copied immediately. It is null after the last database.
        let name = unsafe { ffi::sqlite3_db_name(connection.handle(), index) };
        // SAFETY: as above; it is NUL-terminated.
        (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_owned())
    });
    names.collect()
}
