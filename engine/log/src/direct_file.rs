//! Direct IO (O_DIRECT) in whole blocks, which bypasses the page cache. On a file system without
//! it, the same calls go through the page cache.

use std::fs::{File, OpenOptions};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use glommio::io::DmaBuffer;
use rustix::fs::OFlags;

use super::StorageError;
use ringlite_runtime::{direct_io, executor};

/// An open file.
pub(super) struct DirectFile {
    path: PathBuf,
    file: File,
}

impl DirectFile {
    /// Opens a file whose writes are durable when they complete (O_DSYNC).
    pub(super) fn open_durable(path: &Path) -> Result<Self, StorageError> {
        Self::open_as(path, OpenOptions::new().write(true), OFlags::DSYNC)
    }

    /// Opens a file whose writes are durable after a [`sync`](Self::sync).
    pub(super) fn open_to_write(path: &Path) -> Result<Self, StorageError> {
        Self::open_as(path, OpenOptions::new().write(true), OFlags::empty())
    }

    /// Opens a file for reading.
    pub(super) fn open_to_read(path: &Path) -> Result<Self, StorageError> {
        Self::open_as(path, OpenOptions::new().read(true), OFlags::empty())
    }

    fn open_as(path: &Path, options: &OpenOptions, flags: OFlags) -> Result<Self, StorageError> {
        let file = direct_io::open(path, options, flags);
        Ok(Self {
            file: file.map_err(|source| StorageError::io("open", path, source))?,
            path: path.to_owned(),
        })
    }

    /// Writes a whole buffer.
    ///
    /// # Errors
    /// The write failed or was short. The state of the disk is then unknown. The write must not be
    /// retried, because a later success would prove nothing.
    pub(super) async fn write(&self, buffer: DmaBuffer, at: u64) -> Result<(), StorageError> {
        let expected = buffer.len();
        match executor::write_at(self.file.as_fd(), buffer, at).await {
            Ok(written) if written == expected => Ok(()),
            Ok(written) => Err(StorageError::ShortWrite {
                path: self.path.clone(),
                written,
                expected,
            }),
            Err(source) => Err(StorageError::io("write", &self.path, source)),
        }
    }

    /// Reads exactly `bytes` bytes.
    pub(super) async fn read(&self, bytes: usize, at: u64) -> Result<Rc<DmaBuffer>, StorageError> {
        let read = executor::read_at(self.file.as_fd(), bytes, at).await;
        read.map_err(|source| StorageError::io("read", &self.path, source))
    }

    /// Makes all completed writes durable.
    pub(super) async fn sync(&self) -> Result<(), StorageError> {
        let synced = executor::sync(self.file.as_fd()).await;
        synced.map_err(|source| StorageError::io("sync", &self.path, source))
    }
}
