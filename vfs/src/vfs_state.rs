//! The state of a registered VFS. It lives as long as any of its handles, databases or connections.

use std::collections::HashMap;
use std::ffi::CString;
use std::sync::{Arc, PoisonError, Weak};

use rusqlite::ffi;

use crate::database::DatabaseInner;
use crate::lock;
use crate::main_file::Reach;
use crate::open_files::OpenFiles;
use crate::options::VfsOptions;
use crate::page_pool::PagePool;
use crate::sync::Mutex;

/// The state that a VFS's handles, its databases and SQLite share.
pub(crate) struct VfsInner {
    pub(crate) options: VfsOptions,
    /// The name that SQLite knows this VFS by.
    pub(crate) registered_name: CString,
    pub(crate) databases: Mutex<HashMap<String, Weak<DatabaseInner>>>,
    /// The databases that have WAL indexes, in the order in which they got them.
    pub(crate) awake: Mutex<Vec<Weak<DatabaseInner>>>,
    pub(crate) files: Arc<OpenFiles>,
    /// The labels of databases that were found corrupt and have not been reported yet.
    pub(crate) corrupt: Mutex<Vec<u64>>,
    /// The shared cache of recently read database pages.
    pub(crate) pages: Arc<PagePool>,
    pub(crate) growth_limit: Mutex<Option<ActiveLimit>>,
    /// See [`Vfs::capture_bases`](crate::Vfs::capture_bases).
    pub(crate) reach_of_bases: Mutex<Option<Reach>>,
    pub(crate) raw: RawVfs,
}

/// See [`Vfs::limit_growth`](crate::Vfs::limit_growth).
pub(crate) struct ActiveLimit {
    pub(crate) reason: String,
    pub(crate) transaction_bytes_max: u64,
    /// The growth that is still allowed for transactions that free space.
    pub(crate) allowance_bytes: u64,
}

/// The C structure. It is never freed: `sqlite3_close` calls its `xDlClose` for each extension
/// after it has closed the connection's files, which may have ended the registration.
pub(crate) struct RawVfs(pub(crate) *mut ffi::sqlite3_vfs);

/// The structures of ended registrations, which later ones reuse.
static RETIRED: std::sync::Mutex<Vec<RawVfs>> = std::sync::Mutex::new(Vec::new());

impl RawVfs {
    pub(crate) fn new(vfs: ffi::sqlite3_vfs) -> Self {
        let retired = RETIRED.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let Some(raw) = retired else {
            return Self(Box::into_raw(Box::new(vfs)));
        };
        // SAFETY: the structure is allocated and unregistered. A connection that is still closing
        // reads only `xDlClose`, and registrations differ only in these two fields.
        unsafe {
            (*raw.0).zName = vfs.zName;
            (*raw.0).pAppData = vfs.pAppData;
        }
        raw
    }
}

// SAFETY: after its registration only SQLite uses the structure, under its own mutex, until it is
// unregistered in the drop of the owner.
unsafe impl Send for RawVfs {}

// SAFETY: as above; nothing here reads through a shared reference.
unsafe impl Sync for RawVfs {}

impl VfsInner {
    /// The open database of that name.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<DatabaseInner>> {
        lock(&self.databases).get(name)?.upgrade()
    }
}

impl Drop for VfsInner {
    fn drop(&mut self) {
        // SAFETY: the structure is the one that was registered (or rejected, which this ignores).
        // No file uses it any more, because each holds its database and that holds this.
        unsafe { ffi::sqlite3_vfs_unregister(self.raw.0) };
        let mut retired = RETIRED.lock().unwrap_or_else(PoisonError::into_inner);
        retired.push(RawVfs(self.raw.0));
    }
}
