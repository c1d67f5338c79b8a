//! The error type of this crate.

use std::io;
use std::path::{Path, PathBuf};

use crate::page::PageNumber;
use crate::wal_position::WalPosition;

/// The errors of this crate's Rust API. The callbacks return result codes to SQLite instead.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VfsError {
    /// A database name that is not allowed as a file name in the data directory.
    #[error("the database name {name:?} is not allowed: {reason}")]
    InvalidName {
        /// The name as it was given.
        name: String,
        /// The rule that it breaks.
        reason: &'static str,
    },
    /// A page size that SQLite does not support.
    #[error("{bytes} is not a valid page size: use a power of two from 512 to 65536")]
    InvalidPageSize {
        /// The size as it was given, in bytes.
        bytes: u32,
    },
    /// A file system operation failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A page of a database file is corrupt: the disk or another process has changed it since it
    /// was written. It is never returned. [`Database::damage`](crate::Database::damage) reports it
    /// until it is repaired.
    #[error(
        "page {page} of {}, at offset {offset}, is corrupt: checksum mismatch. A node in a cluster \
         repairs it from another node; on a single node, restore the database from a backup",
        path.display()
    )]
    DamagedPage {
        /// The database file.
        path: PathBuf,
        /// The page.
        page: PageNumber,
        /// Where it begins in the file, in bytes.
        offset: u64,
    },
    /// A file, or a first page, that cannot be the base of an in-memory WAL.
    #[error("cannot open {} as a database: {reason}", path.display())]
    NotADatabase {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: &'static str,
    },
    /// A different file exists where a database was to be created.
    #[error("{} exists and differs from the first page to be written", path.display())]
    FileDiffers {
        /// The file.
        path: PathBuf,
    },
    /// The database is already open, or its last connection has not been closed yet.
    #[error("the database {name} is already open")]
    AlreadyOpen {
        /// The database.
        name: String,
    },
    /// SQLite rejected the VFS.
    #[error("SQLite failed to register the VFS (result code {code})")]
    Register {
        /// SQLite's result code.
        code: i32,
    },
    /// An SQLite extension cannot be loaded.
    #[error("the extension {} cannot be loaded: {reason}", path.display())]
    Extension {
        /// The library.
        path: PathBuf,
        /// The message from the dynamic loader or SQLite.
        reason: String,
    },
    /// SQLite failed to open or configure a connection.
    #[error("cannot {operation} on the database {name}: {source}")]
    Connect {
        /// The operation, as a verb.
        operation: &'static str,
        /// The database.
        name: String,
        /// SQLite's error.
        source: rusqlite::Error,
    },
    /// A connection was opened in a journal mode other than WAL.
    #[error("a connection on the database {name} is in journal mode {mode}, not wal")]
    NotWal {
        /// The database.
        name: String,
        /// The mode that SQLite reported.
        mode: String,
    },
    /// An SQL write transaction is open, so pages cannot be applied.
    #[error("a SQL transaction holds the write lock of the database {name}")]
    WriteLockHeld {
        /// The database.
        name: String,
    },
    /// A set of pages that does not form a valid commit.
    #[error("pages for the database {name} cannot be applied: page {page} {reason}")]
    InvalidPages {
        /// The database.
        name: String,
        /// The invalid page, or 0 if the whole set is invalid.
        page: u32,
        /// The reason.
        reason: &'static str,
    },
    /// A commit point that is not, or is no longer, part of the history of the WAL.
    #[error("{position} is not in the history of the WAL of the database {name}")]
    UnknownCommitPoint {
        /// The database.
        name: String,
        /// The requested position.
        position: WalPosition,
    },
    /// A commit whose pages have been replaced by newer ones, by a checkpoint or by pruning.
    #[error(
        "{position} of the database {name} is too old: the oldest readable commit ends at frame \
         {backfilled} (pin a commit for long reads)"
    )]
    SnapshotTooOld {
        /// The database.
        name: String,
        /// The requested position.
        position: WalPosition,
        /// The newest frame of this generation that may be in the file, or the pruning horizon.
        backfilled: u32,
    },
    /// The database was removed while this handle still existed.
    #[error("the database {name} was removed")]
    Removed {
        /// The database.
        name: String,
    },
    /// The WAL was rolled back while an operation was reading it.
    #[error("the WAL of the database {name} was rolled back while it was read")]
    RolledBack {
        /// The database.
        name: String,
    },
}

impl VfsError {
    /// Whether the disk is full. A failed write may be retried, but a failed sync must not be.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_disk_full(source))
    }

    /// Wraps an IO error with its operation and path.
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> VfsError {
        VfsError::Io {
            operation,
            path: path.to_path_buf(),
            source,
        }
    }
}

/// Whether the error of a regular file means that the disk is full or the user's quota is exceeded.
/// While a full btrfs takes a snapshot it cannot overwrite in place, and reports that as EAGAIN.
pub fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull, WouldBlock};
    matches!(error.kind(), StorageFull | QuotaExceeded | WouldBlock)
}
