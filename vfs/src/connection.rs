//! Opens SQLite connections on the VFS, and inspects their state.

use std::borrow::Cow;
use std::ffi::{CStr, CString};
use std::sync::Arc;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, ffi};

use crate::database::Database;
use crate::error::VfsError;
use crate::extensions;
use crate::ffi_file::{MAIN_METHODS, handle_of};
use crate::large::{Companion, Refusal};
use crate::main_handle::MainHandle;
use crate::wal_position::WalPosition;

impl Database {
    /// Opens a new SQLite connection on this database.
    ///
    /// The connection has these settings:
    ///
    /// - WAL mode, which is verified, and `synchronous=OFF`, because the log provides durability;
    /// - no automatic checkpoints, and none on close;
    /// - foreign keys enforced, and temporary tables in temporary files;
    /// - the extensions of the [`crate::VfsOptions`] loaded, and loading of others disabled;
    /// - no busy handler, so that a held lock is reported immediately.
    ///
    /// SQLite does not serialise its use (`SQLITE_OPEN_NOMUTEX`). It may move between threads but
    /// not be shared, which its Rust type enforces. Other open databases of the same [`crate::Vfs`]
    /// can be attached by name.
    ///
    /// The caller is responsible for authorisation and limits. In particular, a URI in `ATTACH` can
    /// name another VFS, which this crate cannot prevent.
    pub fn connect(&self) -> Result<Connection, VfsError> {
        self.connect_as(OpenFlags::SQLITE_OPEN_READ_WRITE)
    }

    /// Opens a new read-only SQLite connection that sees only final commits: those up to the last
    /// [`Database::show_committed`] or [`Database::apply`]. Its results can be returned to clients
    /// without waiting for replication. Otherwise it is like a connection from
    /// [`Database::connect`], and a rollback also invalidates it.
    pub fn connect_committed(&self) -> Result<Connection, VfsError> {
        let connection = self.connect_as(OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        // This lets SQLite use the VFS's cached pages in place. The value does not limit that
        // cache.
        connection
            .pragma_update(None, "mmap_size", i32::MAX)
            .map_err(|source| self.connect_error("set up a connection", source))?;
        Ok(connection)
    }

    /// Whether extensions are loaded into its connections.
    pub fn has_extensions(&self) -> bool {
        !self.inner.vfs.options.extensions.is_empty()
    }

    /// A rollback on another thread also ends a connection that is still being opened. Each
    /// further attempt needs another rollback.
    fn connect_as(&self, access: OpenFlags) -> Result<Connection, VfsError> {
        loop {
            let epoch = self.inner.epoch();
            let connected = self.try_connect(access);
            if connected.is_ok() || Arc::ptr_eq(&epoch, &self.inner.epoch()) {
                return connected;
            }
        }
    }

    /// Opens the connection of a [`Scout`](crate::Scout).
    pub(crate) fn connect_as_scout(&self) -> Result<Connection, VfsError> {
        let connection = self.open(OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        let is_scout = with_handle(&connection, "main", MainHandle::make_scout) == Some(true);
        let mode = if is_scout && self.owns(&connection) {
            self.set_up(&connection)
        } else {
            Err(rusqlite::Error::InvalidQuery)
        };
        mode.map_err(|source| self.connect_error("set up a connection", source))?;
        Ok(connection)
    }

    fn open(&self, access: OpenFlags) -> Result<Connection, VfsError> {
        self.inner.require_present()?;
        let vfs_name = &*self.inner.vfs.registered_name;
        let flags = access | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        Connection::open_with_flags_and_vfs(self.name(), flags, vfs_name)
            .map_err(|source| self.connect_error("open a connection", source))
    }

    fn try_connect(&self, access: OpenFlags) -> Result<Connection, VfsError> {
        let connection = self.open(access)?;
        let mode = self
            .set_up(&connection)
            .map_err(|source| self.connect_error("set up a connection", source))?;
        extensions::load(&connection, &self.inner.vfs.options.extensions)?;
        match mode.as_str() {
            // The name may belong to another database by now.
            "wal" if !self.owns(&connection) => Err(VfsError::Removed {
                name: self.name().to_owned(),
            }),
            "wal" => Ok(connection),
            _ => Err(VfsError::NotWal {
                name: self.name().to_owned(),
                mode,
            }),
        }
    }

    /// Applies the settings that [`Database::connect`] documents, and returns the journal mode.
    fn set_up(&self, connection: &Connection) -> rusqlite::Result<String> {
        connection.busy_timeout(std::time::Duration::ZERO)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
        // SAFETY: the handle is that of an open connection. The two calls change only settings.
        unsafe {
            ffi::sqlite3_enable_load_extension(connection.handle(), 0);
            ffi::sqlite3_wal_autocheckpoint(connection.handle(), 0);
        }
        let mode =
            connection.query_row("PRAGMA journal_mode=WAL", [], |row| row.get::<_, String>(0))?;
        connection.pragma_update(None, "synchronous", "OFF")?;
        connection.pragma_update(None, "temp_store", "DEFAULT")?;
        Ok(mode)
    }

    /// Whether the connection is open on this database.
    fn owns(&self, connection: &Connection) -> bool {
        let is_this = |handle: &MainHandle| Arc::ptr_eq(&handle.database, &self.inner);
        with_handle(connection, "main", is_this).unwrap_or(false)
    }

    pub(crate) fn connect_error(
        &self,
        operation: &'static str,
        source: rusqlite::Error,
    ) -> VfsError {
        VfsError::Connect {
            operation,
            name: self.name().to_owned(),
            source,
        }
    }
}

/// The snapshot that a connection was last granted on one of its schemas (`main`, or the name of an
/// attached database). `None` if it has not read yet, or if the schema is not a [`Database`].
///
/// It is exactly the state that a running read transaction sees, because it is the last commit that
/// was live when the read lock was granted. The connection's own commits do not change it. While
/// another thread commits, it may briefly be ahead of [`Database::commit_point`], because SQLite
/// publishes a commit before it releases the write lock.
pub fn read_position(connection: &Connection, schema: &str) -> Option<WalPosition> {
    with_handle(connection, schema, MainHandle::snapshot).flatten()
}

/// Whether a connection would now see another version of one of its schemas than at the last
/// [`note_schema_checked`]. It errs towards true.
pub fn schema_may_have_changed(connection: &Connection, schema: &str) -> bool {
    let may_differ = with_handle(connection, schema, |handle| {
        let checked = handle.schema_checked_at.get();
        handle.epoch.schema.has_changed_since(checked) && checked != Some(handle.visible_position())
    });
    may_differ.unwrap_or(false)
}

/// Records that SQLite has compared its cached schema with that of the connection's last snapshot.
pub fn note_schema_checked(connection: &Connection, schema: &str) {
    with_handle(connection, schema, |handle| {
        handle.schema_checked_at.set(handle.snapshot());
    });
}

/// Sets the [`read_position`] back to that of the last [`note_schema_checked`], for a connection
/// whose next user depends on nothing else that it has read.
pub fn forget_reads(connection: &Connection, schema: &str) {
    with_handle(connection, schema, MainHandle::forget_reads);
}

/// The snapshot of a connection's open read transaction on one of its schemas; `None` if it has
/// none. While the transaction is open, no checkpoint passes that snapshot and the WAL is not
/// restarted.
pub fn held_snapshot(connection: &Connection, schema: &str) -> Option<WalPosition> {
    with_handle(connection, schema, MainHandle::held_snapshot).flatten()
}

/// Makes the writes of a connection's open read transaction on one of its schemas fail with
/// `SQLITE_BUSY_SNAPSHOT`, as if another connection had committed there.
pub fn outdate_snapshot(connection: &Connection, schema: &str) {
    with_handle(connection, schema, |handle| handle.is_outdated.set(true));
}

/// Whether a rollback or the removal of the database has invalidated one of a connection's schemas.
/// The connection can then only be closed.
pub fn is_ended(connection: &Connection, schema: &str) -> bool {
    with_handle(connection, schema, |handle| handle.epoch.is_dead()).unwrap_or(false)
}

/// Whether the last write transaction of a connection on one of its schemas got `SQLITE_FULL`
/// because it had put [`crate::VfsOptions::transaction_bytes_max`] bytes into the WAL.
pub fn transaction_is_too_large(connection: &Connection, schema: &str) -> bool {
    let is_it = |handle: &MainHandle| *handle.activity.refusal.borrow() == Some(Refusal::TooLarge);
    with_handle(connection, schema, is_it).unwrap_or(false)
}

/// Takes the reason for which the WAL returned `SQLITE_FULL` to a connection's last write
/// transaction on one of its schemas, if it did. Later calls return `None`.
pub fn take_refusal(connection: &Connection, schema: &str) -> Option<Refusal> {
    with_handle(connection, schema, |handle| handle.activity.refusal.take()).flatten()
}

/// Sets the companion for one of a connection's schemas, unless it already has one.
pub fn accompany(connection: &Connection, schema: &str, companion: Arc<dyn Companion>) {
    with_handle(connection, schema, |handle| {
        drop(handle.activity.companion.set(companion));
    });
}

/// Whether a connection holds the write lock on one of its schemas; false if the schema is not a
/// [`Database`].
pub fn holds_write_lock(connection: &Connection, schema: &str) -> bool {
    with_handle(connection, schema, MainHandle::holds_write_lock).unwrap_or(false)
}

/// The database that backs one of a connection's schemas; `None` if the schema is not a
/// [`Database`].
pub fn schema_database(connection: &Connection, schema: &str) -> Option<Database> {
    with_handle(connection, schema, |handle| Database {
        inner: Arc::clone(&handle.database),
    })
}

/// Calls `inspect` with the file handle of a schema, if the handle belongs to this VFS.
pub(crate) fn with_handle<T>(
    connection: &Connection,
    schema: &str,
    inspect: impl FnOnce(&MainHandle) -> T,
) -> Option<T> {
    let schema: Cow<'_, CStr> = match schema {
        "main" => c"main".into(),
        other => CString::new(other).ok()?.into(),
    };
    let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
    // SAFETY: the connection is open and not in use by another thread, since it is not `Sync`. The
    // operation stores a pointer to the file of the schema.
    let code = unsafe {
        ffi::sqlite3_file_control(
            connection.handle(),
            schema.as_ptr(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            (&raw mut file).cast(),
        )
    };
    if code != ffi::SQLITE_OK || file.is_null() {
        return None;
    }
    // SAFETY: SQLite returned a file object, whose first field is its methods (null if closed).
    let methods = unsafe { (*file).pMethods };
    if !std::ptr::eq(methods, &raw const MAIN_METHODS) {
        return None;
    }
    // SAFETY: these are the methods of main files, so this is one of our open files. The
    // connection, which keeps it open, is borrowed.
    Some(inspect(unsafe { handle_of::<MainHandle>(file) }))
}
