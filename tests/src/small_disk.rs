//! A small file system, for tests that run out of space.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// A tmpfs that is mounted until this is dropped.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts it on an existing directory.
    ///
    /// # Panics
    /// If the process may not mount file systems.
    pub fn mount(path: PathBuf, bytes: usize) -> Self {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "small"]);
        assert!(command.arg(&path).status().unwrap().success());
        Self(path)
    }

    /// Mounts it for the data of a node that [`Nodes`](crate::nodes::Nodes) starts in `directory`.
    ///
    /// # Panics
    /// If the process may not mount file systems.
    pub fn for_node(directory: &Path, node: usize, bytes: usize) -> Self {
        let path = directory.join(format!("disk-{node}"));
        std::fs::create_dir(&path).unwrap();
        let disk = Self::mount(path, bytes);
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
        Self(path)
    }

    /// Takes all free space but `free_bytes`, until the returned file is closed.
    ///
    /// # Panics
    /// If no file can be created.
    pub fn fill(&self, free_bytes: u64) -> File {
        let file = tempfile::tempfile_in(&self.0).unwrap();
        loop {
            let space = statvfs(&self.0).unwrap();
            let excess = (space.f_bavail * space.f_frsize).saturating_sub(free_bytes);
            if excess == 0 {
                return file;
            }
            // This fails if another process has taken some of the space meanwhile.
            let end = file.metadata().unwrap().len();
            let _ = fallocate(&file, FallocateFlags::empty(), end, excess);
        }
    }

    /// Changes its size.
    ///
    /// # Panics
    /// If its files need more.
    pub fn resize(&self, bytes: usize) {
        let mut command = Command::new("mount");
        command.args(["-o", &format!("remount,size={bytes}")]);
        assert!(command.arg(&self.0).status().unwrap().success());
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
