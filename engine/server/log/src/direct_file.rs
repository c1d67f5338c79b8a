//! Direct IO (O_DIRECT) in whole blocks, which bypasses the page cache. Where that is not
//! possible, the same calls go through the page cache.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringlite_vfs::is_disk_full;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::StorageError;
use ringlite_runtime::direct_io;
use ringlite_runtime::executor::{self, DmaBuffer};

/// The pause between two attempts to write to a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(50);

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
        self.write_shared(&Rc::new(buffer), at).await
    }

    /// Like [`write`](Self::write), but waits while the disk is full, and calls `on_full_disk`
    /// after each attempt. A copy-on-write file system may need space to overwrite a block.
    ///
    /// The file must be from [`open_durable`](Self::open_durable). Only the bytes of this write are
    /// then in doubt, and the next attempt writes and syncs all of them again.
    pub(super) async fn write_or_wait(
        &self,
        buffer: DmaBuffer,
        at: u64,
        on_full_disk: impl Fn(),
    ) -> Result<(), StorageError> {
        let buffer = Rc::new(buffer);
        loop {
            match self.write_shared(&buffer, at).await {
                Err(error) if error.is_disk_full() => on_full_disk(),
                written => return written,
            }
            executor::sleep(FULL_DISK_PAUSE).await;
        }
    }

    async fn write_shared(&self, buffer: &Rc<DmaBuffer>, at: u64) -> Result<(), StorageError> {
        let expected = buffer.len();
        let write = || executor::write_at(self.file.as_fd(), Rc::clone(buffer), at);
        match self.with_fallback(write).await {
            Ok(written) if written == expected => Ok(()),
            Ok(written) if self.lacked_space(buffer, at, written).await => {
                Err(StorageError::io("write", &self.path, Errno::NOSPC.into()))
            }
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
        let read = || executor::read_at(self.file.as_fd(), bytes, at);
        let read = self.with_fallback(read).await;
        read.map_err(|source| StorageError::io("read", &self.path, source))
    }

    /// Repeats an operation through the page cache if the device rejects its alignment.
    async fn with_fallback<T>(&self, operation: impl AsyncFn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match operation().await {
                Err(error) if direct_io::fall_back(&self.file, &error) => {}
                result => return result,
            }
        }
    }

    /// Whether a short write was due to a full disk or a quota. The kernel reports the cause only
    /// for the rest of the write, which succeeds if space has been freed since.
    async fn lacked_space(&self, buffer: &DmaBuffer, at: u64, written: usize) -> bool {
        let mut rest = executor::allocate(buffer.len() - written);
        rest.as_bytes_mut()
            .copy_from_slice(&buffer.as_bytes()[written..]);
        let write = executor::write_at(self.file.as_fd(), Rc::new(rest), at + written as u64);
        write.await.err().is_none_or(|error| is_disk_full(&error))
    }

    /// Makes all completed writes durable.
    pub(super) async fn sync(&self) -> Result<(), StorageError> {
        let synced = executor::sync(self.file.as_fd()).await;
        synced.map_err(|source| StorageError::io("sync", &self.path, source))
    }
}
