//! The size and the free space of a file system.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

const BTRFS_MAGIC: u32 = 0x9123_683e;

/// A measurement of a file system.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    /// Its size. Some file systems report 0.
    pub bytes: u64,
    /// The space that a process without privileges can still take.
    pub free_bytes: u64,
    /// The free space, including what is reserved for root.
    pub unused_bytes: u64,
    /// How many more files it can hold; `u64::MAX` if it has no fixed number of inodes.
    pub free_inodes: u64,
}

impl Disk {
    /// Measures the file system of an open file.
    ///
    /// # Errors
    /// The file cannot be examined.
    pub fn of(file: &File) -> io::Result<Self> {
        Ok(Self::new(&rustix::fs::fstatfs(file)?, || {
            uncounted_btrfs_bytes(file)
        }))
    }

    /// Measures the file system of a directory.
    ///
    /// # Errors
    /// The directory cannot be examined.
    pub fn at(directory: &Path) -> io::Result<Self> {
        Ok(Self::new(&rustix::fs::statfs(directory)?, || {
            uncounted_btrfs_bytes(&File::open(directory).ok()?)
        }))
    }

    #[allow(
        clippy::unnecessary_cast,
        reason = "the widths and signs of the fields depend on the target"
    )]
    fn new(found: &rustix::fs::StatFs, uncounted_bytes: impl FnOnce() -> Option<u64>) -> Self {
        let is_btrfs = found.f_type as u32 == BTRFS_MAGIC;
        let uncounted_bytes = is_btrfs.then(uncounted_bytes).flatten().unwrap_or(0);
        let bytes_of = |blocks: u64| {
            if blocks.cast_signed() < 0 {
                // A full XFS can briefly report a negative number.
                0
            } else {
                blocks.saturating_mul(found.f_frsize as u64)
            }
        };
        Self {
            bytes: bytes_of(found.f_blocks as u64),
            free_bytes: bytes_of(found.f_bavail as u64).saturating_sub(uncounted_bytes),
            unused_bytes: bytes_of(found.f_bfree as u64).saturating_sub(uncounted_bytes),
            free_inodes: match found.f_files {
                0 => u64::MAX,
                _ => found.f_ffree as u64,
            },
        }
    }
}

/// The size of the new data on the disk that btrfs still reports as free. That lasts until its next
/// commit, by default for up to 30 s, even after a sync of the file. `None` if sysfs does not tell.
///
/// Data in the page cache is left out, since btrfs's figure for it includes overwrites in place.
fn uncounted_btrfs_bytes(file: &File) -> Option<u64> {
    /// `btrfs_ioctl_fs_info_args` of `linux/btrfs.h`.
    type Info = [u8; 1024];
    const BTRFS_IOC_FS_INFO: Opcode = opcode::read::<Info>(0x94, 31);
    let mut info: Info = [0; 1024];
    // SAFETY: the kernel reads and writes only these bytes, and all their values are valid.
    unsafe { ioctl(file, Updater::<BTRFS_IOC_FS_INFO, Info>::new(&mut info)) }.ok()?;
    let mut uuid: String = info[16..32].iter().map(|it| format!("{it:02x}")).collect();
    for at in [8, 13, 18, 23] {
        uuid.insert(at, '-');
    }
    // A file system made with `--mixed` has one kind of space for data and metadata.
    let text = ["data", "mixed"].into_iter().find_map(|kind| {
        let path = format!("/sys/fs/btrfs/{uuid}/allocation/{kind}/bytes_reserved");
        std::fs::read_to_string(path).ok()
    })?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_number_of_blocks_is_no_space() {
        let mut found = rustix::fs::statfs("/").unwrap();
        found.f_frsize = 4096;
        found.f_bavail = 3;
        assert_eq!(Disk::new(&found, || None).free_bytes, 3 * 4096);
        found.f_bavail = !2;
        assert_eq!(Disk::new(&found, || None).free_bytes, 0);
    }
}
