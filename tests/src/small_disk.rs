//! A small file system, for tests that run out of space.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

use crate::machine;

/// The file system of a [`SmallDisk`]. All but the first need root, for a loop device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// tmpfs.
    Memory,
    /// XFS.
    Xfs,
    /// XFS on a device with sectors of 16 KiB, which needs Linux 6.15.
    XfsWithLargeSectors,
    /// btrfs.
    Btrfs,
    /// btrfs, which can then overwrite even small files in place.
    BtrfsWithoutInlineFiles,
}

impl FileSystem {
    /// The one in `TEST_FILE_SYSTEM`.
    fn from_environment() -> Self {
        match std::env::var("TEST_FILE_SYSTEM").as_deref() {
            Err(_) => Self::Memory,
            Ok("xfs") => Self::Xfs,
            Ok("btrfs") => Self::BtrfsWithoutInlineFiles,
            Ok(other) => panic!("TEST_FILE_SYSTEM is {other}: use xfs or btrfs"),
        }
    }
}

/// A file system that is mounted until this is dropped.
#[derive(Debug)]
pub struct SmallDisk(PathBuf, FileSystem);

impl SmallDisk {
    /// Mounts a tmpfs on an existing directory.
    ///
    /// # Panics
    /// If the process may not mount file systems.
    pub fn mount(path: PathBuf, bytes: usize) -> Self {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "small"]);
        assert!(command.arg(&path).status().unwrap().success());
        Self(path, FileSystem::Memory)
    }

    /// Creates a file system with about `bytes` of space in an image next to `path`, and mounts it.
    fn mount_image(path: PathBuf, bytes: usize, file_system: FileSystem) -> Self {
        // These variables allow an XFS of less than 300 MB.
        let xfs = "TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q";
        let (mkfs, sector_bytes, overhead_bytes) = match file_system {
            FileSystem::Memory => return Self::mount(path, bytes),
            FileSystem::Xfs => (xfs.to_owned(), 512, 9 << 20),
            FileSystem::XfsWithLargeSectors => (format!("{xfs} -b size=16k"), 16 << 10, 300 << 20),
            // With larger nodes, so small a btrfs has no space for the metadata of a rename.
            FileSystem::Btrfs | FileSystem::BtrfsWithoutInlineFiles => {
                ("mkfs.btrfs -q -m single -n 4k".to_owned(), 512, 29 << 20)
            }
        };
        let options = match file_system {
            FileSystem::BtrfsWithoutInlineFiles => "max_inline=0",
            _ => "defaults",
        };
        machine::require_programs(&["losetup", "mkfs.xfs", "mkfs.btrfs"]);
        let script = format!(
            "truncate --size {} \"$0.image\" || exit
             device=$(losetup --find --show --sector-size {sector_bytes} \"$0.image\") || exit
             {mkfs} $device && mount -o {options} $device \"$0\"; status=$?
             losetup --detach $device; exit $status",
            bytes + overhead_bytes
        );
        let mut command = Command::new("sh");
        let output = command.args(["-c", &script]).arg(&path).output().unwrap();
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            machine::lacks(format_args!(
                "root, and a kernel for {file_system:?} ({error})"
            ));
        }
        Self(path, file_system)
    }

    /// Mounts it for the data of a node that [`Nodes`](crate::nodes::Nodes) starts in `directory`.
    /// It is a tmpfs, unless `TEST_FILE_SYSTEM` is `xfs` or `btrfs`.
    ///
    /// # Panics
    /// If the process may not mount file systems.
    pub fn for_node(directory: &Path, node: usize, bytes: usize) -> Self {
        Self::for_node_with(directory, node, bytes, FileSystem::from_environment())
    }

    /// Like [`for_node`](Self::for_node), with a particular file system.
    ///
    /// # Panics
    /// If the process may not mount it.
    pub fn for_node_with(directory: &Path, node: usize, bytes: usize, kind: FileSystem) -> Self {
        let path = directory.join(format!("disk-{node}"));
        std::fs::create_dir(&path).unwrap();
        let disk = Self::mount_image(path, bytes, kind);
        let data = disk.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(data, directory.join(format!("node-{node}"))).unwrap();
        disk
    }

    /// Mounts this file system on another directory too. Later mounts on either do not affect the
    /// other.
    ///
    /// # Panics
    /// If the process may not mount file systems.
    pub fn bind(&self, path: PathBuf, is_read_only: bool) -> Self {
        let mut command = Command::new("mount");
        let access = if is_read_only { "ro" } else { "rw" };
        command.args(["--bind", "--make-private", "-o", access]);
        assert!(command.arg(&self.0).arg(&path).status().unwrap().success());
        Self(path, self.1)
    }

    /// Takes all free space but `free_bytes`, until the returned file is closed.
    ///
    /// # Panics
    /// If no file can be created.
    pub fn fill(&self, free_bytes: u64) -> File {
        let file = match tempfile::tempfile_in(&self.0) {
            // XFS and btrfs need space for that.
            Err(error) if error.kind() == ErrorKind::StorageFull => tempfile::tempfile(),
            file => file.inspect(|file| self.extend(file, free_bytes)),
        };
        file.unwrap()
    }

    /// Takes all free inodes of a tmpfs, until the returned directory is dropped.
    ///
    /// # Panics
    /// If it is another file system.
    pub fn use_up_inodes(&self) -> TempDir {
        let mut command = Command::new("mount");
        command.args(["-o", "remount,nr_inodes=1000"]).arg(&self.0);
        assert!(command.status().unwrap().success());
        let directory = tempfile::tempdir_in(&self.0).unwrap();
        let mut paths = (0..).map(|number| directory.path().join(number.to_string()));
        let error = paths.find_map(|path| File::create(path).err());
        assert_eq!(error.map(|it| it.kind()), Some(ErrorKind::StorageFull));
        directory
    }

    /// Makes a file from [`fill`](Self::fill) take the space that has become free.
    ///
    /// # Panics
    /// If the file system cannot be examined.
    pub fn extend(&self, file: &File, free_bytes: u64) {
        // A file system on a disk keeps some of its free space for metadata, and for itself.
        let mut step_max = u64::MAX;
        while step_max >= 4096 {
            let space = statvfs(&self.0).unwrap();
            // A full XFS can briefly report a negative number.
            let blocks = space.f_bavail.cast_signed().max(0).cast_unsigned();
            let excess = (blocks * space.f_frsize).saturating_sub(free_bytes);
            if excess == 0 {
                break;
            }
            // On a tmpfs, this fails only if another process has taken some of the space meanwhile.
            let (end, step) = (file.metadata().unwrap().len(), excess.min(step_max));
            let allocated = fallocate(file, FallocateFlags::empty(), end, step);
            if allocated.is_err() && self.1 != FileSystem::Memory {
                step_max = step / 2;
            }
        }
    }

    /// Changes its size. Only a tmpfs can shrink.
    ///
    /// # Panics
    /// If its files need more.
    pub fn resize(&self, bytes: usize) {
        let grows = format!(
            "truncate --size {bytes} \"$0.image\" && \
             losetup --set-capacity $(findmnt --noheadings --output SOURCE \"$0\") &&"
        );
        let script = match self.1 {
            FileSystem::Memory => format!("mount -o remount,size={bytes} \"$0\""),
            FileSystem::Xfs | FileSystem::XfsWithLargeSectors => {
                format!("{grows} xfs_growfs \"$0\"")
            }
            _ => format!("{grows} btrfs filesystem resize max \"$0\""),
        };
        let mut command = Command::new("sh");
        command.args(["-c", &script]);
        assert!(command.arg(&self.0).status().unwrap().success());
    }

    /// Limits the files of a btrfs to this many bytes, or lifts the limit. The free space that it
    /// reports does not change.
    ///
    /// # Panics
    /// If it is another file system.
    pub fn set_quota(&self, bytes: Option<usize>) {
        let limit = bytes.map_or("none".into(), |bytes| bytes.to_string());
        let script = "btrfs quota enable \"$0\" && btrfs qgroup limit $1 \"$0\"";
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(&self.0).arg(limit);
        assert!(command.status().unwrap().success());
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}
