//! The directories and limits of a VFS.

use std::path::PathBuf;

use crate::extensions::Extension;

/// The directories and limits of a [`Vfs`](crate::Vfs).
#[derive(Clone, Debug)]
pub struct VfsOptions {
    /// The directory of the database files.
    pub directory: PathBuf,
    /// The directory for temporary files that do not fit in memory. They are created without a
    /// name.
    pub temporary_directory: PathBuf,
    /// How large one temporary file may grow in memory before it moves to the directory, in bytes.
    pub temporary_memory_bytes: usize,
    /// How many bytes of page images one write transaction may put into the WAL of one database.
    /// Beyond that, the statement fails with `SQLITE_FULL`, and [`crate::take_refusal`] returns the
    /// reason.
    pub transaction_bytes_max: u64,
    /// How many of these bytes stay in memory. A transaction that writes more is *large*: all its
    /// frames go into a file in the directory for temporary files.
    pub transaction_memory_bytes: usize,
    /// The maximum size of a large transaction that is not sent ahead, and must therefore be read
    /// back into memory.
    pub whole_bytes_max: u64,
    /// The size of the cache of database pages that all connections share, in bytes.
    pub page_pool_bytes: usize,
    /// How many files of databases stay open. Others are opened again when they are needed.
    pub open_files_max: usize,
    /// Libraries that are loaded into every connection, in this order.
    pub extensions: Vec<Extension>,
}

impl VfsOptions {
    /// 1 MiB.
    pub const TEMPORARY_MEMORY_BYTES_DEFAULT: usize = 1 << 20;
    /// 1 TiB.
    pub const TRANSACTION_BYTES_MAX_DEFAULT: u64 = 1 << 40;

    /// 16 MiB.
    pub const TRANSACTION_MEMORY_BYTES_DEFAULT: usize = 16 << 20;

    /// 64 MiB.
    pub const WHOLE_BYTES_MAX_DEFAULT: u64 = 64 << 20;

    /// 16 MiB.
    pub const PAGE_POOL_BYTES_DEFAULT: usize = 16 << 20;

    /// Those of 128 databases.
    pub const OPEN_FILES_MAX_DEFAULT: usize = 256;

    /// Options with defaults for everything but the directories.
    pub fn new(
        directory: impl Into<PathBuf>,
        temporary_directory: impl Into<PathBuf>,
    ) -> VfsOptions {
        VfsOptions {
            directory: directory.into(),
            temporary_directory: temporary_directory.into(),
            temporary_memory_bytes: Self::TEMPORARY_MEMORY_BYTES_DEFAULT,
            transaction_bytes_max: Self::TRANSACTION_BYTES_MAX_DEFAULT,
            transaction_memory_bytes: Self::TRANSACTION_MEMORY_BYTES_DEFAULT,
            whole_bytes_max: Self::WHOLE_BYTES_MAX_DEFAULT,
            page_pool_bytes: Self::PAGE_POOL_BYTES_DEFAULT,
            open_files_max: Self::OPEN_FILES_MAX_DEFAULT,
            extensions: Vec::new(),
        }
    }
}
