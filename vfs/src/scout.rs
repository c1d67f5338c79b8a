//! Scouts: connections that run a write only to find out which page it needs from the disk.
//!
//! A scout reads the committed view, and takes that view's write lock, which no writer needs. Its
//! changes stay in SQLite's page cache until they are rolled back, because its WAL handle rejects
//! every write. When a write transaction ends, SQLite rereads the header of the index, and removes
//! later frames from the index if that has changed. So a scout gets the lock only while it keeps
//! the view from advancing.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::{Arc, OnceLock};

use rusqlite::Connection;

use crate::connection::with_handle;
use crate::database::Database;
use crate::disk_wait::{DiskWait, Missing, with_disk_wait};
use crate::error::VfsError;
use crate::lock;

/// A connection whose writes have no effect, and whose reads never wait for the disk. No extension
/// is loaded into it.
pub struct Scout {
    connection: Connection,
    database: Database,
}

/// A part of a file that a scout has not found in the page cache.
#[derive(Debug)]
pub struct ColdRange {
    /// The file.
    pub file: OwnedFd,
    /// Where the part begins, in bytes.
    pub offset: u64,
    /// How many bytes it has.
    pub bytes: usize,
}

/// Records the first read that would wait, and makes it fail.
#[derive(Default)]
struct FirstMiss(OnceLock<Missing>);

impl DiskWait for FirstMiss {
    fn before_wait(&self, missing: Missing) -> bool {
        self.0.get_or_init(|| missing);
        false
    }

    fn has_given_up(&self) -> bool {
        self.0.get().is_some()
    }
}

impl Database {
    /// Opens a scout. A rollback invalidates it, like any connection.
    pub fn connect_scout(&self) -> Result<Scout, VfsError> {
        let mut connection = self.connect_as_scout()?;
        // Without the hook a commit would fail too, but with an error that empties SQLite's cache.
        let hooked = connection.commit_hook(Some(|| true));
        hooked.map_err(|source| self.connect_error("set up a connection", source))?;
        let database = self.clone();
        Ok(Scout {
            connection,
            database,
        })
    }
}

impl Scout {
    /// The connection, for its settings. It cannot write outside [`Scout::run`].
    pub fn connection(&mut self) -> &mut Connection {
        &mut self.connection
    }

    /// Calls `statements`, whose reads fail from the first one that would wait for the disk.
    /// Returns what that read needs. Commits do not become final meanwhile, so it must be brief.
    /// Reads also fail after `pages_max`, since a single instruction may read a whole table.
    ///
    /// # Panics
    /// If `statements` leaves a write transaction open.
    pub fn run(&self, pages_max: u32, statements: impl FnOnce(&Connection)) -> Option<ColdRange> {
        let miss = Arc::new(FirstMiss::default());
        let _maintenance = lock(&self.database.inner.maintenance);
        with_handle(&self.connection, "main", |handle| {
            handle.is_scouting.set(true);
            handle.activity.scout_reads.set(Some(pages_max));
        });
        with_disk_wait(miss.clone(), || statements(&self.connection));
        with_handle(&self.connection, "main", |handle| {
            handle.is_scouting.set(false);
            handle.activity.scout_reads.set(Some(u32::MAX));
            assert!(!handle.holds_write_lock(), "a scout's transaction is open");
        });
        let missing = miss.0.get()?;
        // SAFETY: it is one of the database's files, which stay open while it has a handle.
        let file = unsafe { BorrowedFd::borrow_raw(missing.file) };
        Some(ColdRange {
            file: file.try_clone_to_owned().ok()?,
            offset: missing.offset,
            bytes: missing.bytes,
        })
    }
}
