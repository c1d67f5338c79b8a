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
use crate::open_files::OpenFiles;
use crate::options::VfsOptions;
use crate::page::PageSize;
use crate::page_pool::PagePool;
use crate::sync::Mutex;
use crate::vfs_state::{RawVfs, VfsInner};

/// Counts the registrations of this process, for their names.
static REGISTRATIONS: AtomicU64 = AtomicU64::new(0);

/// A VFS that is registered with SQLite under a unique name. A process may have several, for
/// example one per node. This is a clonable handle. The VFS is unregistered when the last handle,
/// [`Database`] and connection are gone.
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
        let files = OpenFiles::new(options.open_files_max);
        let inner = Arc::new_cyclic(|weak| {
            let raw = new_sqlite3_vfs(&registered_name, weak.as_ptr());
            VfsInner {
                options,
                registered_name,
                databases: Mutex::new(HashMap::new()),
                awake: Mutex::new(Vec::new()),
                files,
                corrupt: Mutex::new(Vec::new()),
                pages,
                growth_limit: Mutex::new(None),
                reach_of_bases: Mutex::new(None),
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

    /// Opens an existing database file with an empty in-memory WAL. It does not detect a checkpoint
    /// that a power loss interrupted: the caller must replay the log up to the file's `target`
    /// before any read. Fails if the file is not a database in WAL mode, and with
    /// [`VfsError::AlreadyOpen`] if the name is in use. Each database is open only once per VFS, so
    /// that all connections see the same WAL.
    pub fn open(&self, name: &str) -> Result<Database, VfsError> {
        self.open_as(name, None)
    }

    /// Opens a database whose file a checkpoint may have been writing at a crash. Neither its
    /// contents nor its size are checked. The caller supplies the page size, and must apply every
    /// commit that the checkpoint may have begun to write before any read.
    pub fn reopen(&self, name: &str, page_size: PageSize) -> Result<Database, VfsError> {
        self.open_as(name, Some(page_size))
    }

    /// The labels ([`Database::label`]) of the databases in which a corrupt page was found since
    /// the last call. Each is reported only once until [`Database::forget_damage`] is called.
    pub fn take_damaged(&self) -> Vec<u64> {
        std::mem::take(&mut lock(&self.inner.corrupt))
    }

    fn open_as(&self, name: &str, page_size: Option<PageSize>) -> Result<Database, VfsError> {
        validate_database_name(name)?;
        let mut databases = lock(&self.inner.databases);
        if databases.len() == databases.capacity() {
            databases.retain(|_, database| database.strong_count() > 0);
        }
        if databases.get(name).is_some_and(|it| it.strong_count() > 0) {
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
