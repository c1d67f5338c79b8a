//! Opens files for direct IO, and falls back to the page cache where that is not possible.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{Advice, AtFlags, IFlags, OFlags, StatxAttributes, StatxFlags, ioctl_getflags};
use rustix::io::Errno;

use crate::dma_buffer;
use crate::machine::requirements;

/// The alignment of the log's writes.
const BLOCK_BYTES: usize = 4096;

/// Opens a file with `flags`, and with `O_DIRECT` if its file system supports that. `O_DSYNC` makes
/// a write equally durable in both cases.
pub fn open(path: &Path, options: &OpenOptions, flags: OFlags) -> io::Result<File> {
    let open_with = |flags: OFlags| {
        let mut options = options.clone();
        options.custom_flags(flags.bits().cast_signed()).open(path)
    };
    match open_with(flags | OFlags::DIRECT) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => open_with(flags),
        opened => opened,
    }
}

/// Switches a file to the page cache if `error` means that its device needs larger blocks for
/// direct IO. Returns whether the operation should be retried.
pub fn fall_back(file: &File, error: &io::Error) -> bool {
    let is_misaligned = Errno::from_io_error(error) == Some(Errno::INVAL);
    let flags = direct_flags(file).filter(|_| is_misaligned);
    flags.is_some_and(|flags| rustix::fs::fcntl_setfl(file, flags - OFlags::DIRECT).is_ok())
}

/// Writes to a file from [`open`], and [falls back](fall_back) if necessary.
pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    match file.write_all_at(bytes, offset) {
        Err(error) if fall_back(file, &error) => file.write_all_at(bytes, offset),
        written => written,
    }
}

/// The flags of a file that is open for direct IO.
fn direct_flags(file: &File) -> Option<OFlags> {
    let flags = rustix::fs::fcntl_getfl(file).ok();
    flags.filter(|flags| flags.contains(OFlags::DIRECT))
}

/// Why the kernel uses the page cache for a log in the directory of `path`, or `None` if it does
/// not. This writes a block to a new file at `path`, which the caller has to remove.
pub fn probe(path: &Path) -> io::Result<Option<&'static str>> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(true);
    let file = open(path, &options, OFlags::empty())?;
    if direct_flags(&file).is_none() {
        return Ok(Some("the file system has no direct IO"));
    }
    let mut block = dma_buffer::allocate(BLOCK_BYTES);
    block.as_bytes_mut().fill(0);
    write_all_at(&file, block.as_bytes(), 0)?;
    // btrfs falls back silently, and then evicts the page.
    let file_system = rustix::fs::fstatfs(&file)?;
    let is_btrfs = requirements::is_btrfs(&file_system);
    let has_large_blocks = usize::try_from(file_system.f_bsize).is_ok_and(|it| it > BLOCK_BYTES);
    if direct_flags(&file).is_none() || is_btrfs && has_large_blocks {
        return Ok(Some("direct IO needs blocks of more than 4 KiB there"));
    }
    if is_btrfs && ioctl_getflags(&file).is_ok_and(|flags| flags.contains(IFlags::COMPRESSED)) {
        return Ok(Some("the file system compresses the files"));
    }
    if requirements::is_in_memory(path) {
        return Ok(Some("the file system is in memory"));
    }
    Ok(why_ignored(&file))
}

/// Why the kernel ignores `O_DIRECT` for this file, if it does.
fn why_ignored(file: &File) -> Option<&'static str> {
    let status = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    // Linux before 6.1 does not report the alignment, and neither do some file systems.
    let is_reported = status.stx_mask & StatxFlags::DIOALIGN.bits() != 0;
    let is_direct = is_reported.then_some(status.stx_dio_offset_align != 0);
    match (
        is_direct,
        status.stx_attributes.contains(StatxAttributes::ENCRYPTED),
    ) {
        (Some(true), _) | (None, false) => None,
        (_, true) => Some("the file system encrypts the files"),
        (Some(false), false) => Some("the file system ignores O_DIRECT, as with data=journal"),
    }
}

/// Opens a file for crash recovery, so that everything that is read from it is durable.
///
/// The last write of a killed process may have reached only the page cache or the drive's cache, so
/// the file is synced. After a failed writeback, the page cache keeps data that no sync writes
/// again, so the cached pages are dropped too.
pub fn open_durable_contents(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    file.sync_data()?;
    rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(file)
}

/// Reads a whole file through [`open_durable_contents`].
pub fn read_durable_contents(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::copy(&mut open_durable_contents(path)?, &mut bytes)?;
    Ok(bytes)
}
