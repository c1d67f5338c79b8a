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

use crate::{disk_wait, spawn_aside};

/// Tells the names of files apart where the file system cannot make unnamed ones.
static NAMES_GIVEN: AtomicU64 = AtomicU64::new(0);

/// How many files the process has for statements.
static PLACES_TAKEN: AtomicUsize = AtomicUsize::new(0);

/// They may have one in so many of its file descriptors.
const DESCRIPTORS_SHARE: u64 = 16;

/// So much of the disk stays free of them, or a tenth of a smaller one: statements may fail for the
/// lack of room, and the log, which shares the disk, may not.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// After a file has grown by so much it is looked again whether there is room.
const GROWTH_BYTES: u64 = 1 << 20;

const CLOSED_AT_ONCE_BYTES_MAX: u64 = 16 << 20;

/// What a larger file gives back to the disk at once, and the time until it goes on.
pub(crate) const FREED_BYTES: u64 = 2 << 20;
const FREED_EVERY: Duration = Duration::from_millis(5);

/// A file of this length is no short-lived one, and the disk is given so much of it at a time.
const LASTING_BYTES: u64 = 64 << 20;
const BEHIND_BYTES: u64 = 128 << 10;

/// For whom a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A statement. It leaves some of the disk, and of the process's file descriptors, to those who
    /// cannot go on without; a quarter as much of the disk while the file is of modest size.
    Statement { modest_bytes: u64 },
    /// What others have committed, which a node cannot refuse.
    Node,
}

/// A file descriptor that a statement may have, until this is dropped.
struct Place {
    taken: &'static AtomicUsize,
}

impl Place {
    /// Takes one of so many places, or fails as on a full disk.
    fn take(taken: &'static AtomicUsize, places: u64) -> io::Result<Self> {
        let place = Self { taken };
        match (taken.fetch_add(1, Ordering::Relaxed) as u64) < places {
            true => Ok(place),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A file without a name. One thread writes it at a time.
pub(crate) struct UnnamedFile {
    pub(crate) file: File,
    owner: Owner,
    place: Option<Place>,
    /// It may grow to this length before it is looked again whether there is room.
    granted_bytes: AtomicU64,
    /// The disk was given what lies before this.
    behind_bytes: AtomicU64,
    /// Whether the kernel has reported a failed write-back, which it does only once.
    has_lost_data: AtomicBool,
}

impl UnnamedFile {
    /// An empty one in `directory`.
    pub(crate) fn make(directory: &Path, owner: Owner) -> io::Result<Self> {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let place = || Place::take(&PLACES_TAKEN, descriptors / DESCRIPTORS_SHARE);
        Ok(Self {
            owner,
            place: (owner != Owner::Node).then(place).transpose()?,
            file: unlinked_file(directory)?,
            granted_bytes: AtomicU64::new(0),
            behind_bytes: AtomicU64::new(0),
            has_lost_data: AtomicBool::new(false),
        })
    }

    /// Writes into the page cache.
    pub(crate) fn write(&self, offset: u64, from: &[u8]) -> io::Result<()> {
        let end = offset.saturating_add(from.len() as u64);
        if end > self.granted_bytes.load(Ordering::Relaxed) {
            if let Owner::Statement { modest_bytes } = self.owner {
                let disk = rustix::fs::fstatvfs(&self.file)?;
                let free_bytes = disk.f_bavail * disk.f_frsize;
                let counts = if end <= modest_bytes { 4 } else { 1 };
                if !has_room(counts * free_bytes, disk.f_blocks * disk.f_frsize) {
                    return Err(io::ErrorKind::StorageFull.into());
                }
            }
            self.granted_bytes
                .store(end + GROWTH_BYTES, Ordering::Relaxed);
        }
        self.file.write_all_at(from, offset)?;
        if end >= LASTING_BYTES && offset / BEHIND_BYTES < end / BEHIND_BYTES {
            // Twice as fast as the file grows, until it has caught up.
            self.write_behind(end);
            self.write_behind(end);
        }
        Ok(())
    }

    /// Has the disk write the next block before `end`, and waits for the one before that. Left to
    /// itself the system writes gigabytes at once, and the log waits behind them.
    fn write_behind(&self, end: u64) {
        let next = self.behind_bytes.load(Ordering::Relaxed);
        if next + BEHIND_BYTES > end {
            return;
        }
        self.behind_bytes
            .store(next + BEHIND_BYTES, Ordering::Relaxed);
        self.sync_block(next, libc::SYNC_FILE_RANGE_WRITE);
        if next > 0 && disk_wait::may_wait() {
            self.sync_block(next - BEHIND_BYTES, libc::SYNC_FILE_RANGE_WAIT_BEFORE);
        }
    }

    /// Starts or awaits the write-back of one block, and records if any data was lost.
    fn sync_block(&self, offset: u64, flags: libc::c_uint) {
        let (offset, bytes) = (offset.cast_signed(), BEHIND_BYTES.cast_signed());
        // SAFETY: the call takes numbers only.
        let code = unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset, bytes, flags) };
        // Other errors mean that the call is not supported, which costs only speed.
        let lost = [libc::EIO, libc::ENOSPC, libc::EDQUOT].map(Some);
        if code != 0 && lost.contains(&io::Error::last_os_error().raw_os_error()) {
            self.has_lost_data.store(true, Ordering::Relaxed);
        }
    }

    /// Fails if the disk has rejected any write-back so far. Call it after a read: the kernel may
    /// have evicted the rejected page, and the read then returned stale data without an error.
    pub(crate) fn check_write_back(&self) -> io::Result<()> {
        // Waiting for a block beyond the end returns immediately, with the file's errors.
        let beyond_end = self.granted_bytes.load(Ordering::Relaxed) + GROWTH_BYTES;
        self.sync_block(beyond_end, libc::SYNC_FILE_RANGE_WAIT_BEFORE);
        match self.has_lost_data.load(Ordering::Relaxed) {
            true => Err(io::Error::from_raw_os_error(libc::EIO)),
            false => Ok(()),
        }
    }

    /// Cuts it at `length`.
    pub(crate) fn truncate(&self, length: u64) -> io::Result<()> {
        self.granted_bytes.fetch_min(length, Ordering::Relaxed);
        self.behind_bytes.fetch_min(length, Ordering::Relaxed);
        self.file.set_len(length)
    }
}

impl Drop for UnnamedFile {
    /// To close a large file takes about a second for each GiB, so that a thread of its own does.
    fn drop(&mut self) {
        if *self.granted_bytes.get_mut() > CLOSED_AT_ONCE_BYTES_MAX
            && let Ok(file) = self.file.try_clone()
        {
            let place = self.place.take();
            // Without a thread it goes here and at once.
            drop(spawn_aside("ringlite-free", move || (shrink(&file), place)));
        }
    }
}

/// An anonymous file for background work on a node's disk. It leaves space for the log, and is
/// written back and freed gradually, so that commits do not wait for it.
pub struct ScratchFile(UnnamedFile);

impl ScratchFile {
    /// Creates an empty one in `directory`.
    pub fn create(directory: &Path) -> io::Result<Self> {
        let modest_bytes = LASTING_BYTES;
        UnnamedFile::make(directory, Owner::Statement { modest_bytes }).map(Self)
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

/// Gives the blocks of a file back that nobody needs, but for the last ones, which go with it.
///
/// It blocks, for some seconds for each GiB. A disk that is told of all of them at once, as by a
/// file system that is mounted with `discard`, lets the log wait meanwhile: 0.3 s for 1 GiB.
pub(crate) fn shrink(file: &File) -> io::Result<()> {
    let mut length = file.metadata()?.len();
    while length > FREED_BYTES {
        length -= FREED_BYTES;
        file.set_len(length)?;
        crate::sync::sleep(FREED_EVERY);
    }
    Ok(())
}

/// Some file systems do not tell how large they are.
fn has_room(free_bytes: u64, disk_bytes: u64) -> bool {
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
    let number = NAMES_GIVEN.fetch_add(1, Ordering::Relaxed);
    let path = directory.join(format!("spill-{}-{number}", std::process::id()));
    let file = options.create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nearly_full_disk_has_no_room() {
        let (mebibyte, gibibyte) = (1 << 20, 1 << 30);
        assert!(has_room(2 * gibibyte, 1000 * gibibyte));
        assert!(!has_room(gibibyte, 1000 * gibibyte));
        assert!(has_room(11 * mebibyte, 100 * mebibyte));
        assert!(!has_room(10 * mebibyte, 100 * mebibyte));
    }

    /// The node's log would find no descriptor for its next segment.
    #[test]
    fn spilled_files_leave_descriptors_to_others() {
        static TAKEN: AtomicUsize = AtomicUsize::new(0);
        let take = || Place::take(&TAKEN, 2);
        let first = take().unwrap();
        let _second = take().unwrap();
        for _ in 0..2 {
            let refused = take().err().map(|error| error.kind());
            assert_eq!(refused, Some(io::ErrorKind::StorageFull));
        }
        drop(first);
        assert!(take().is_ok());
    }
}
