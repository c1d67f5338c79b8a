//! Keeps files overwritable on a full disk, where the file system would otherwise copy each block
//! that is written: btrfs by default, and XFS if the block is shared with a copy of the file.

use std::fs::File;
use std::path::Path;

use rustix::fs::{FallocateFlags, IFlags, ioctl_getflags, ioctl_setflags};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use ringlite_runtime::machine::requirements;

/// Makes btrfs overwrite the files in place that are created in a directory, or in its future
/// subdirectories. A directory that its owner has marked for compression stays as it is.
pub(super) fn disable_in(directory: &Path) {
    if let Ok(directory) = File::open(directory)
        && let Some(flags) = btrfs_flags(&directory)
        && !flags.intersects(IFlags::NOCOW | IFlags::COMPRESSED)
    {
        // If this fails, writes to a full disk wait.
        let _ = ioctl_setflags(&directory, flags | IFlags::NOCOW);
    }
}

/// Gives a file its own blocks. Returns false if it should be replaced, because overwriting it
/// would need free space.
pub(super) fn make_overwritable(path: &Path) -> bool {
    let Ok(file) = File::options().write(true).open(path) else {
        return true;
    };
    // The flag of a file with data cannot be changed.
    if btrfs_flags(&file).is_some_and(|flags| !flags.contains(IFlags::NOCOW)) {
        let directory = path.parent().and_then(|it| File::open(it).ok());
        let of_new_files = directory.and_then(|it| btrfs_flags(&it));
        return !of_new_files.is_some_and(|flags| flags.contains(IFlags::NOCOW));
    }
    // Unsharing needs free space even for blocks that are not shared, and btrfs lacks it.
    !has_shared_blocks(&file) || {
        let bytes = file.metadata().map_or(0, |it| it.len());
        let flags = FallocateFlags::UNSHARE_RANGE | FallocateFlags::KEEP_SIZE;
        rustix::io::retry_on_intr(|| rustix::fs::fallocate(&file, flags, 0, bytes)).is_ok()
    }
}

/// `struct fiemap` of `linux/fiemap.h`, without its extents.
#[repr(C)]
#[derive(Default)]
struct ExtentQuery {
    start: u64,
    bytes: u64,
    flags: u32,
    found: u32,
    capacity: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    position: [u64; 5],
    flags: u32,
    reserved: [u32; 3],
}

/// Whether any of the first extents of a file is known to belong to another file too.
fn has_shared_blocks(file: &File) -> bool {
    const FS_IOC_FIEMAP: Opcode = opcode::read_write::<ExtentQuery>(b'f', 11);
    const FIEMAP_EXTENT_SHARED: u32 = 0x2000;
    const EXTENTS_MAX: usize = 64;
    #[repr(C)]
    struct Extents(ExtentQuery, [Extent; EXTENTS_MAX]);
    let query = ExtentQuery {
        bytes: u64::MAX,
        capacity: EXTENTS_MAX as u32,
        ..ExtentQuery::default()
    };
    let mut extents = Extents(query, [Extent::default(); EXTENTS_MAX]);
    // SAFETY: the kernel takes this layout, and fills in at most `capacity` extents.
    let result = unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, Extents>::new(&mut extents)) };
    result.is_ok() && (extents.1.iter()).any(|it| it.flags & FIEMAP_EXTENT_SHARED != 0)
}

pub(super) fn is_on_btrfs(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|file_system| requirements::is_btrfs(&file_system))
}

/// `None` on any other file system.
fn btrfs_flags(file: &File) -> Option<IFlags> {
    is_on_btrfs(file).then(|| ioctl_getflags(file).ok())?
}
