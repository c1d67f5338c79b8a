//! Removing a database. Its name can be reused immediately.

use std::fs;
use std::io;
use std::sync::{Arc, Weak};

use crate::creation::validate_database_name;
use crate::database::{Database, DatabaseInner};
use crate::error::VfsError;
use crate::lock;
use crate::page_sums;
use crate::registration::Vfs;
use crate::sync::atomic::Ordering;

impl Vfs {
    /// Removes a database with its file and checksums. The name can be reused on return. The
    /// removal is durable once the directory is synced.
    ///
    /// As after a rollback, its open connections get `SQLITE_IOERR` from every read, write or lock,
    /// and can only be closed. Its handles return [`VfsError::Removed`]. The memory of its WAL is
    /// freed, except for captured pages. A missing file is not an error, so a removal can be
    /// retried after a crash.
    pub fn remove(&self, name: &str) -> Result<(), VfsError> {
        validate_database_name(name)?;
        // Held until the end, so that the name cannot be opened meanwhile.
        let mut databases = lock(&self.inner.databases);
        end(databases.remove(name));
        let directory = &self.inner.options.directory;
        let path = directory.join(name);
        match fs::remove_file(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(VfsError::io("remove", &path, source)),
        }
        page_sums::remove(directory, name)
    }

    /// Like [`Vfs::remove`], but the files stay, and can be opened again.
    pub fn close(&self, name: &str) {
        end(lock(&self.inner.databases).remove(name));
    }
}

fn end(database: Option<Weak<DatabaseInner>>) {
    if let Some(open) = database.and_then(|database| database.upgrade()) {
        open.end();
    }
}

impl Database {
    /// Drops a handle of a removed database. If it is the last one, this frees the blocks of the
    /// file, and blocks for a second or two per GiB.
    pub fn free(self) {
        if let Some(last) = Arc::into_inner(self.inner)
            && last.removed.load(Ordering::Acquire)
        {
            // Any remaining blocks are freed when the file is closed.
            let _ = last.file.free();
        }
    }
}

impl DatabaseInner {
    /// Invalidates all handles.
    fn end(&self) {
        let _maintenance = lock(&self.maintenance);
        let mut history = lock(&self.history);
        self.file.end();
        self.removed.store(true, Ordering::Release);
        // Uncaptured commits are discarded.
        history.captured = history.committed;
        self.changed.store(false, Ordering::Release);
        let frames = self.epoch().frames.poison_and_take();
        drop(history);
        drop(frames);
    }
}
