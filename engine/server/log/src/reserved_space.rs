//! Disk space that a shard allocates in advance, because another process can take all free space.
//!
//! Two spare segments let the log continue in a cycle: one is written while a checkpoint frees the
//! other. The ballast is deleted when any other file needs space. The contents of the files do not
//! matter, and they may be missing. All functions block.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use ringlite_vfs::Disk;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::copy_on_write;
use super::segment::SEGMENT_BYTES;

const SPARE_SEGMENTS: [&str; 2] = ["reserve-0", "reserve-1"];
const BALLAST: &str = "reserve-ballast";
/// Smaller than a segment, so that the log does not take this space.
const BALLAST_BYTES: u64 = 1 << 20;
const FIRST_BTRFS_EXTENT_BYTES: u64 = 16 << 10;

/// The reserved files in the directory of one shard.
#[derive(Clone, Debug)]
pub(super) struct ReservedSpace {
    directory: PathBuf,
}

impl ReservedSpace {
    pub(super) fn in_shard(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
        }
    }

    /// The size of all its files.
    pub(super) fn bytes(segment_bytes: u64) -> u64 {
        SPARE_SEGMENTS.len() as u64 * segment_bytes + BALLAST_BYTES
    }

    /// Allocates the files that are missing, or that could not be overwritten on a full disk.
    pub(super) fn replenish(&self, segment_bytes: u64) -> io::Result<()> {
        for spare in SPARE_SEGMENTS.map(|name| self.directory.join(name)) {
            if !copy_on_write::make_overwritable(&spare) {
                std::fs::remove_file(&spare)?;
            }
            allocate(&spare, segment_bytes)?;
        }
        allocate(&self.directory.join(BALLAST), BALLAST_BYTES)
    }

    /// Makes the space of truncated files available. btrfs does that only with its next commit.
    pub(super) fn await_freed_space(&self) {
        if let Ok(directory) = File::open(&self.directory)
            && copy_on_write::is_on_btrfs(&directory)
        {
            // If this fails, the log waits for the periodic commit.
            let _ = rustix::fs::syncfs(directory);
        }
    }

    /// Whether there is a spare segment, or free space for one.
    pub(super) fn can_supply(&self, segment_bytes: u64) -> bool {
        let mut spares = SPARE_SEGMENTS.iter();
        // A crash can interrupt the allocation of a spare.
        let is_whole = |file: std::fs::Metadata| file.len() >= segment_bytes;
        spares.any(|name| self.directory.join(name).metadata().is_ok_and(is_whole))
            || !self.has_less(segment_bytes)
    }

    /// Renames a spare segment to `to`. Returns whether there was one.
    pub(super) fn take_segment(&self, to: &Path) -> bool {
        let mut spares = SPARE_SEGMENTS.iter();
        spares.any(|name| std::fs::rename(self.directory.join(name), to).is_ok())
    }

    /// Makes an unused segment a spare if one is missing, and otherwise deletes it. The node might
    /// not get its space back: another process can take it, or have used the blocks that the file
    /// system reserves for root.
    pub(super) fn keep_or_remove(&self, segment: &Path) -> io::Result<()> {
        let is_whole = segment.metadata()?.len() == SEGMENT_BYTES;
        let mut spares = SPARE_SEGMENTS.iter().map(|name| self.directory.join(name));
        match spares.find(|spare| is_whole && !spare.exists()) {
            // A btrfs without space for metadata can remove a file, but not rename it.
            Some(spare) if std::fs::rename(segment, &spare).is_ok() => Ok(()),
            _ => std::fs::remove_file(segment),
        }
    }

    /// Deletes the ballast if the disk is full.
    pub(super) fn release_ballast_if_full(&self) {
        if self.has_less(BALLAST_BYTES) {
            drop(std::fs::remove_file(self.directory.join(BALLAST)));
        }
    }

    /// Whether the disk is known to have less free space than this.
    fn has_less(&self, bytes: u64) -> bool {
        Disk::at(&self.directory).is_ok_and(|disk| disk.bytes > 0 && disk.free_bytes < bytes)
    }
}

/// Creates a file with `bytes` of allocated space, or completes an existing one. It removes the
/// file on failure.
pub(super) fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut options = File::options();
    let file = options.write(true).create(true).truncate(false).open(path);
    let allocated = file.and_then(|file| {
        let missing_bytes = bytes.saturating_sub(file.metadata()?.len());
        // A failing allocation would take the last free blocks from other files for a moment.
        let disk = Disk::of(&file)?;
        if disk.bytes > 0 && disk.unused_bytes < missing_bytes {
            return Err(Errno::NOSPC.into());
        }
        if missing_bytes == 0 {
            return Ok(());
        }
        // btrfs frees an extent only as a whole. With extents that double in size, truncating a
        // segment after its records frees most of the rest.
        let mut end = FIRST_BTRFS_EXTENT_BYTES;
        while end < bytes && copy_on_write::is_on_btrfs(&file) {
            fallocate(&file, FallocateFlags::empty(), end)?;
            end *= 2;
        }
        fallocate(&file, FallocateFlags::empty(), bytes)
    });
    allocated.inspect_err(|_| drop(std::fs::remove_file(path)))
}

/// Allocates the space for a file to grow to `bytes`, without changing its length.
pub(super) fn allocate_ahead(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    fallocate(&file, FallocateFlags::KEEP_SIZE, bytes)
}

fn fallocate(file: &File, flags: FallocateFlags, bytes: u64) -> io::Result<()> {
    match rustix::io::retry_on_intr(|| rustix::fs::fallocate(file, flags, 0, bytes)) {
        // Such a file system allocates when the file is written.
        Err(Errno::OPNOTSUPP) => Ok(()),
        allocated => Ok(allocated?),
    }
}
