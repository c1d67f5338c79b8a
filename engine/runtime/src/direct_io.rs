//! Opens files for direct IO, and falls back to the page cache where the file system has none.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::fs::{Advice, OFlags};
use rustix::io::Errno;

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

/// Whether the file was opened for direct IO.
pub fn is_direct(file: &File) -> bool {
    rustix::fs::fcntl_getfl(file).is_ok_and(|flags| flags.contains(OFlags::DIRECT))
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
