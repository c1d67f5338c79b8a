//! Temporary files in the data directory, for uploads and for converting backups.
//!
//! All functions block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ringlite_node::startup::NodeHandle;
use ringlite_sql::depth;
use ringlite_types::{Error, Result};
use ringlite_vfs::Disk;
use rusqlite::{Connection, OpenFlags, ffi};
use tempfile::NamedTempFile;

use super::operations::internal;

const PREFIX: &str = "http-";
/// This much of the disk, or a tenth of a smaller one, is left to the Raft log.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Files up to this size may use the reserve, and are cheap to delete.
const SMALL_BYTES: u64 = 1 << 20;
/// Without syncs the kernel writes gigabytes at once, and the log waits behind them.
const SYNC_EVERY_BYTES: u64 = 32 << 20;

/// A file that is deleted when it is dropped, or at the next start after a crash.
pub(super) struct ScratchFile {
    /// `None` only while it is dropped.
    file: Option<NamedTempFile>,
    bytes: u64,
}

impl ScratchFile {
    pub(super) fn create(node: &NodeHandle) -> Result<Self> {
        let file = tempfile::Builder::new()
            .prefix(PREFIX)
            .tempfile_in(directory(node));
        let file = Some(file.map_err(|error| file_error(&error))?);
        Ok(Self { file, bytes: 0 })
    }

    fn named(&self) -> &NamedTempFile {
        self.file
            .as_ref()
            .expect("the file exists until it is dropped")
    }

    pub(super) fn path(&self) -> &Path {
        self.named().path()
    }

    /// How many bytes were appended.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Fails unless the disk has space for `bytes` more.
    pub(super) fn check_space(&self, bytes: u64) -> Result<()> {
        let disk = Disk::of(self.named().as_file()).map_err(|error| file_error(&error))?;
        let reserve = RESERVE_BYTES_MAX.min(disk.bytes / 10);
        // Some file systems do not report their size.
        let fits = disk.bytes == 0 || disk.free_bytes >= reserve + bytes;
        if fits || self.bytes + bytes <= SMALL_BYTES {
            Ok(())
        } else {
            Err(file_error(&io::ErrorKind::StorageFull.into()))
        }
    }

    pub(super) fn append(&mut self, chunk: &[u8]) -> Result<()> {
        self.check_space(chunk.len() as u64)?;
        let (file, end) = (self.named().as_file(), self.bytes + chunk.len() as u64);
        let mut written = file.write_all_at(chunk, self.bytes);
        if self.bytes / SYNC_EVERY_BYTES < end / SYNC_EVERY_BYTES {
            written = written.and_then(|()| file.sync_data());
        }
        self.bytes = end;
        written.map_err(|error| file_error(&error))
    }

    /// Lets SQLite change the file.
    pub(super) fn edit(&mut self, edit: impl FnOnce(&Path) -> rusqlite::Result<()>) -> Result<()> {
        let edited = edit(self.path()).map_err(|error| sqlite_error(&error));
        let metadata = self.named().as_file().metadata();
        self.bytes = metadata.map_err(|error| file_error(&error))?.len();
        edited
    }

    /// At most `bytes_max` bytes from `offset` on.
    pub(super) fn read(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>> {
        let mut chunk = vec![0; self.bytes.saturating_sub(offset).min(bytes_max as u64) as usize];
        let read = self.named().as_file().read_exact_at(&mut chunk, offset);
        read.map(|()| chunk).map_err(|error| file_error(&error))
    }

    /// Opens it again, for reading from the start.
    pub(super) fn reopen(&self) -> Result<File> {
        self.named().reopen().map_err(|error| file_error(&error))
    }

    /// Opens it read-only as a database, with the functions and extensions of the node. Its header
    /// must be in rollback-journal mode, or SQLite creates files next to it. The connection must
    /// stay within [`depth::guarded`].
    pub(super) fn connect(&self, node: &NodeHandle) -> Result<Connection> {
        let open = || {
            let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
            let connection = Connection::open_with_flags(self.path(), flags)?;
            // SQLite's own temporary files would be outside the data directory.
            connection.pragma_update(None, "temp_store", "MEMORY")?;
            connection.pragma_update(None, "synchronous", "OFF")?;
            ringlite_sql::functions::add(&connection)?;
            depth::add_authorizer(&connection);
            Ok(connection)
        };
        let connection = open().map_err(|error| sqlite_error(&error))?;
        for extension in &*node.extensions {
            let loaded = extension.load(&connection);
            loaded.map_err(|error| internal(ffi::SQLITE_ERROR, error.to_string()))?;
        }
        let added = node.shards.functions().add_to(&connection);
        added.map_err(|error| sqlite_error(&error))?;
        Ok(connection)
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        // Deleting takes about a second per GiB, and this may be the thread that serves HTTP.
        if let Some(file) = self.file.take().filter(|_| self.bytes > SMALL_BYTES) {
            blocking::unblock(move || drop(file)).detach();
        }
    }
}

/// Changes the header at the start of a database file from WAL to rollback-journal mode.
pub(super) fn set_rollback_mode(start: &mut [u8]) {
    // The file format's write and read versions.
    for version in start
        .iter_mut()
        .take(20)
        .skip(18)
        .filter(|version| **version == 2)
    {
        *version = 1;
    }
}

/// Deletes the files that a crash has left.
pub(super) fn remove_leftovers(node: &NodeHandle) {
    for entry in directory(node).read_dir().into_iter().flatten().flatten() {
        if entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(PREFIX.as_bytes())
        {
            // The next start tries again.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

fn directory(node: &NodeHandle) -> PathBuf {
    // SQLite must not take a relative path that starts with `file:` for a URI.
    Path::new(".").join(&node.data).join("tmp")
}

pub(super) fn file_error(error: &io::Error) -> Error {
    let code = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ffi::SQLITE_FULL,
        _ => ffi::SQLITE_IOERR,
    };
    internal(
        code,
        format!("cannot use a temporary file in the node's data directory: {error}"),
    )
}

pub(super) fn sqlite_error(error: &rusqlite::Error) -> Error {
    if let Some(too_deep) = depth::take_error() {
        return too_deep;
    }
    let code = error
        .sqlite_error()
        .map_or(ffi::SQLITE_ERROR, |error| error.extended_code);
    internal(code, error.to_string())
}
