//! Anonymous files for data that does not fit in memory. They disappear when dropped, and after a
//! crash.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use crate::{Disk, disk_wait, spawn_aside};

/// Makes file names unique if the file system cannot create unnamed files.
static NAME_COUNTER: AtomicU64 = AtomicU64::new(0);

/// How many of these files the process has open for statements.
static PERMITS_TAKEN: AtomicUsize = AtomicUsize::new(0);

/// Statements may use one in this many of the process's file descriptors.
const DESCRIPTORS_SHARE: u64 = 16;
/// Large transactions and the backup get these in addition, since idle temporary tables can hold
/// all the others.
const EXTRA_DESCRIPTORS: u64 = 10;

/// Statements leave this much disk space free, or a tenth of a smaller disk. A statement may fail
/// for lack of space, but the log, which shares the disk, must not.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// Free space is checked again after a file has grown by this much.
const GROWTH_BYTES: u64 = 1 << 20;

/// A file of up to this length stays in the page cache, and is freed in one step. A longer one is
/// written back as it grows, because a `sync` by any process would otherwise write it in one burst.
const SMALL_BYTES_MAX: u64 = 16 << 20;
const WRITE_BACK_BYTES: u64 = 128 << 10;

/// How much of a large file is freed per step, and the pause between two steps.
pub(crate) const FREED_BYTES: u64 = 2 << 20;
const FREED_EVERY: Duration = Duration::from_millis(5);

/// The `modest_bytes` of a [`ScratchFile`].
const SCRATCH_MODEST_BYTES: u64 = 64 << 20;

/// The user of a file, which determines its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A statement. It leaves a reserve of disk space and file descriptors for the node's essential
    /// work. While the file is at most `modest_bytes` long, it leaves only a quarter as much disk
    /// space.
    Statement { modest_bytes: u64 },
    /// Transactions that the cluster has committed, which a node cannot reject.
    Node,
}

/// A permit for a statement to use one file descriptor, until this is dropped.
struct Permit {
    taken: &'static AtomicUsize,
}

impl Permit {
    /// Takes one of `permits` permits, or fails as on a full disk.
    fn take(taken: &'static AtomicUsize, permits: u64) -> io::Result<Self> {
        let permit = Self { taken };
        if (taken.fetch_add(1, Ordering::Relaxed) as u64) < permits {
            Ok(permit)
        } else {
            Err(io::ErrorKind::StorageFull.into())
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

/// How many file descriptors the temporary files of statements may use.
pub fn temporary_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTORS_SHARE
}

/// Whether statements use less than half of their file descriptors.
pub fn has_spare_descriptors() -> bool {
    (PERMITS_TAKEN.load(Ordering::Relaxed) as u64) < temporary_files_max() / 2
}

/// A file without a name. One thread writes it at a time.
pub(crate) struct UnnamedFile {
    pub(crate) file: File,
    owner: Owner,
    permit: Option<Permit>,
    /// The length up to which it may grow before free space is checked again.
    granted_bytes: AtomicU64,
    /// Write-back has been started for all bytes before this offset.
    written_back_bytes: AtomicU64,
    /// Whether the kernel has reported a failed write-back, which it does only once.
    has_lost_data: AtomicBool,
}

impl UnnamedFile {
    /// Creates an empty file in `directory`.
    pub(crate) fn create(directory: &Path, owner: Owner) -> io::Result<Self> {
        let extra = match owner {
            Owner::Statement { modest_bytes: 0 } => 0,
            _ => EXTRA_DESCRIPTORS,
        };
        let permit = || Permit::take(&PERMITS_TAKEN, temporary_files_max() + extra);
        Ok(Self {
            owner,
            permit: (owner != Owner::Node).then(permit).transpose()?,
            file: unlinked_file(directory)?,
            granted_bytes: AtomicU64::new(0),
            written_back_bytes: AtomicU64::new(0),
            has_lost_data: AtomicBool::new(false),
        })
    }

    /// Writes into the page cache.
    pub(crate) fn write(&self, offset: u64, from: &[u8]) -> io::Result<()> {
        let end = offset.saturating_add(from.len() as u64);
        if end > self.granted_bytes.load(Ordering::Relaxed) {
            if let Owner::Statement { modest_bytes } = self.owner {
                let disk = Disk::of(&self.file)?;
                let counts = if end <= modest_bytes { 4 } else { 1 };
                if !has_free_space(counts * disk.free_bytes, disk.bytes) {
                    return Err(io::ErrorKind::StorageFull.into());
                }
            }
            self.granted_bytes
                .store(end + GROWTH_BYTES, Ordering::Relaxed);
        }
        self.file.write_all_at(from, offset)?;
        if end > SMALL_BYTES_MAX && offset / WRITE_BACK_BYTES < end / WRITE_BACK_BYTES {
            // Twice as fast as the file grows, until it has caught up.
            self.write_back_block(end);
            self.write_back_block(end);
        }
        Ok(())
    }

    /// Starts the write-back of the next block before `end`, and waits for that of the previous
    /// block. Otherwise the kernel would write back gigabytes in one burst, and delay log writes.
    fn write_back_block(&self, end: u64) {
        let next = self.written_back_bytes.load(Ordering::Relaxed);
        if next + WRITE_BACK_BYTES > end {
            return;
        }
        self.written_back_bytes
            .store(next + WRITE_BACK_BYTES, Ordering::Relaxed);
        self.sync_block(next, libc::SYNC_FILE_RANGE_WRITE);
        if next > 0 && disk_wait::may_wait() {
            self.sync_block(next - WRITE_BACK_BYTES, libc::SYNC_FILE_RANGE_WAIT_BEFORE);
        }
    }

    /// Starts or awaits the write-back of one block, and records if any data was lost.
    fn sync_block(&self, offset: u64, flags: libc::c_uint) {
        if sync_range(&self.file, offset, WRITE_BACK_BYTES, flags).is_err() {
            self.has_lost_data.store(true, Ordering::Relaxed);
        }
    }

    /// Fails if the disk has rejected any write-back so far. Call it after a read: the kernel may
    /// have evicted the rejected page, and the read then returned stale data without an error.
    pub(crate) fn check_write_back(&self) -> io::Result<()> {
        // Waiting for a block beyond the end returns immediately, with the file's errors.
        let beyond_end = self.granted_bytes.load(Ordering::Relaxed) + GROWTH_BYTES;
        self.sync_block(beyond_end, libc::SYNC_FILE_RANGE_WAIT_BEFORE);
        if self.has_lost_data.load(Ordering::Relaxed) {
            Err(io::Error::from_raw_os_error(libc::EIO))
        } else {
            Ok(())
        }
    }

    /// Truncates the file to `length`.
    pub(crate) fn truncate(&self, length: u64) -> io::Result<()> {
        self.granted_bytes.fetch_min(length, Ordering::Relaxed);
        self.written_back_bytes.fetch_min(length, Ordering::Relaxed);
        self.file.set_len(length)
    }
}

impl Drop for UnnamedFile {
    /// Closing a large file takes about a second per GiB, so a separate thread does it.
    fn drop(&mut self) {
        if *self.granted_bytes.get_mut() > SMALL_BYTES_MAX
            && let Ok(file) = self.file.try_clone()
        {
            let permit = self.permit.take();
            // If no thread can be started, the file is freed here in one step.
            drop(spawn_aside("ringlite-free", move || {
                (shrink_file(&file), permit)
            }));
        }
    }
}

/// An anonymous file for background work on a node's disk. It leaves space for the log, and is
/// written back and freed gradually, so that commits do not wait for it.
pub struct ScratchFile(UnnamedFile);

impl ScratchFile {
    /// Creates an empty one in `directory`.
    pub fn create(directory: &Path) -> io::Result<Self> {
        let modest_bytes = SCRATCH_MODEST_BYTES;
        UnnamedFile::create(directory, Owner::Statement { modest_bytes }).map(Self)
    }

    /// Fails with [`io::ErrorKind::StorageFull`] before the disk is full.
    pub fn write(&self, offset: u64, from: &[u8]) -> io::Result<()> {
        self.0.write(offset, from)
    }

    /// Fills `into`. The bytes are certain only if [`ScratchFile::check`] succeeds afterwards.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.file.read_exact_at(into, offset)
    }

    /// Fails if the disk has lost any data of this file.
    pub fn check(&self) -> io::Result<()> {
        self.0.check_write_back()
    }
}

/// Gradually frees the blocks of a file that is no longer needed. The last ones are freed when it
/// is closed.
///
/// This blocks for a few seconds per GiB. Freeing all blocks in one step stalls log writes, for
/// example by 0.3 s per GiB on a file system that is mounted with `discard`.
pub fn shrink_file(file: &File) -> io::Result<()> {
    let mut length = file.metadata()?.len();
    while length > FREED_BYTES {
        length -= FREED_BYTES;
        file.set_len(length)?;
        crate::sync::sleep(FREED_EVERY);
    }
    Ok(())
}

/// Whether more than the reserve is free. Some file systems report their size as 0.
fn has_free_space(free_bytes: u64, disk_bytes: u64) -> bool {
    disk_bytes == 0 || free_bytes > RESERVE_BYTES_MAX.min(disk_bytes / 10)
}

/// Makes a file in `directory` that has no name.
fn unlinked_file(directory: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    let unnamed = rustix::fs::OFlags::TMPFILE.bits() as i32;
    if let Ok(file) = options.clone().custom_flags(unnamed).open(directory) {
        return Ok(file);
    }
    // Not every file system has O_TMPFILE.
    let number = NAME_COUNTER.fetch_add(1, Ordering::Relaxed);
    let path = directory.join(format!("spill-{}-{number}", std::process::id()));
    let file = options.create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// Calls `sync_file_range`, and fails only if data was lost. Other errors mean that the call is not
/// supported, which costs only speed. A length of 0 reaches to the end of the file.
pub(crate) fn sync_range(
    file: &File,
    offset: u64,
    bytes: u64,
    flags: libc::c_uint,
) -> io::Result<()> {
    let (offset, bytes) = (offset.cast_signed(), bytes.cast_signed());
    // SAFETY: the call takes only integers.
    let code = unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, flags) };
    let error = io::Error::last_os_error();
    let lost = [libc::EIO, libc::ENOSPC, libc::EDQUOT].map(Some);
    if code != 0 && lost.contains(&error.raw_os_error()) {
        Err(error)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nearly_full_disk_has_no_free_space() {
        let (mebibyte, gibibyte) = (1 << 20, 1 << 30);
        assert!(has_free_space(2 * gibibyte, 1000 * gibibyte));
        assert!(!has_free_space(gibibyte, 1000 * gibibyte));
        assert!(has_free_space(11 * mebibyte, 100 * mebibyte));
        assert!(!has_free_space(10 * mebibyte, 100 * mebibyte));
    }

    #[test]
    fn a_growing_file_has_little_data_that_awaits_write_back() {
        let file = UnnamedFile::create(&std::env::temp_dir(), Owner::Node).unwrap();
        let block = vec![1; 64 << 10];
        let pending = (0..40 << 20).step_by(block.len()).map(|offset| {
            file.write(offset, &block).unwrap();
            offset - file.written_back_bytes.load(Ordering::Relaxed).min(offset)
        });
        let pending: Vec<u64> = pending.collect();
        assert_eq!(pending.iter().max(), Some(&(16 << 20)));
        assert!(pending.last() <= Some(&WRITE_BACK_BYTES));
    }

    /// Otherwise the log would have no descriptor for its next segment.
    #[test]
    fn spilled_files_leave_descriptors_to_others() {
        static TAKEN: AtomicUsize = AtomicUsize::new(0);
        let take = || Permit::take(&TAKEN, 2);
        let first = take().unwrap();
        let _second = take().unwrap();
        for _ in 0..2 {
            let rejected = take().err().map(|error| error.kind());
            assert_eq!(rejected, Some(io::ErrorKind::StorageFull));
        }
        drop(first);
        assert!(take().is_ok());
    }
}
