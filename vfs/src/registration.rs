//! The registration of a VFS with SQLite, and the databases that are open in it.

use std::collections::HashMap;
use std::ffi::CString;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::ffi;

use crate::creation::validate_database_name;
use crate::database::{Database, DatabaseInner};
use crate::error::VfsError;
use crate::extensions;
use crate::ffi_vfs::new_sqlite3_vfs;
use crate::lock;
use crate::options::VfsOptions;
use crate::page::PageSize;
use crate::page_pool::PagePool;
use crate::sync::Mutex;
use crate::vfs_state::{RawVfs, VfsInner};

/// Counts the registrations of this process, for their names.
static REGISTRATIONS: AtomicU64 = AtomicU64::new(0);

/// A VFS that is registered with SQLite under a name of its own. Several may be, as for several
/// nodes in one process. A clonable handle; the registration ends when the last handle, the last
/// [`Database`] and the last connection are gone.
#[derive(Clone)]
pub struct Vfs {
    pub(crate) inner: Arc<VfsInner>,
}

impl Vfs {
    /// Registers a new VFS. The directories have to exist by the time they are used. Fails with
    /// [`VfsError::Extension`] if an extension cannot be loaded.
    pub fn register(options: VfsOptions) -> Result<Vfs, VfsError> {
        let number = REGISTRATIONS.fetch_add(1, Ordering::Relaxed);
        let name = format!("ringlite-{number}");
        let registered_name = CString::new(name).map_err(|_| VfsError::Register {
            code: ffi::SQLITE_MISUSE,
        })?;
        let pages = Arc::new(PagePool::new(options.page_pool_bytes));
        let inner = Arc::new_cyclic(|weak| {
            let raw = new_sqlite3_vfs(&registered_name, weak.as_ptr());
            VfsInner {
                options,
                registered_name,
                databases: Mutex::new(HashMap::new()),
                damaged: Mutex::new(Vec::new()),
                pages,
                growth_limit: Mutex::new(None),
                raw: RawVfs::new(raw),
            }
        });
        // SAFETY: the structure is complete, and it and what it points to stay in place until it is
        // unregistered.
        match unsafe { ffi::sqlite3_vfs_register(inner.raw.0, 0) } {
            ffi::SQLITE_OK => {}
            code => return Err(VfsError::Register { code }),
        }
        extensions::check(&inner.options.extensions, &inner.registered_name)?;
        Ok(Vfs { inner })
    }

    /// Opens an existing database file as the base of an empty in-memory WAL. What a power loss has
    /// left of a backfill is not noticed here: the caller replays the log up to the `target` of the
    /// file before anybody reads. Fails if it is no database in WAL mode, and with
    /// [`VfsError::AlreadyOpen`] if the name is in use: each database of a VFS is there once, so
    /// that all see the same WAL.
    pub fn open(&self, name: &str) -> Result<Database, VfsError> {
        self.open_as(name, None)
    }

    /// Opens a database whose file a backfill may have been writing when everything ended: what the
    /// file holds is not looked at, and its size may be any. The caller knows the page size, and
    /// applies every commit that the backfill may have begun to write before anybody reads.
    pub fn reopen(&self, name: &str, page_size: PageSize) -> Result<Database, VfsError> {
        self.open_as(name, Some(page_size))
    }

    /// The databases of which a damaged page was met since the last call, by their labels
    /// ([`Database::label`]); each once until its damage is forgotten.
    pub fn take_damaged(&self) -> Vec<u64> {
        std::mem::take(&mut lock(&self.inner.damaged))
    }

    fn open_as(&self, name: &str, page_size: Option<PageSize>) -> Result<Database, VfsError> {
        validate_database_name(name)?;
        let mut databases = lock(&self.inner.databases);
        databases.retain(|_, database| database.strong_count() > 0);
        if databases.contains_key(name) {
            return Err(VfsError::AlreadyOpen {
                name: name.to_owned(),
            });
        }
        let directory = &self.inner.options.directory;
        let inner = Arc::new(DatabaseInner::open(
            self.inner.clone(),
            directory,
            name,
            page_size,
        )?);
        databases.insert(name.to_owned(), Arc::downgrade(&inner));
        Ok(Database { inner })
    }
}

impl fmt::Debug for Vfs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Vfs")
            .field("name", &self.inner.registered_name)
            .field("directory", &self.inner.options.directory)
            .finish_non_exhaustive()
    }
}
