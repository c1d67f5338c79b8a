//! A small file system, for tests that run out of space.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;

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

    /// Takes all free space but `left_bytes`, until the file is dropped.
    ///
    /// # Panics
    /// If the disk fails.
    pub fn fill(&self, left_bytes: u64) -> File {
        let file = tempfile::tempfile_in(self.path()).unwrap();
        loop {
            let disk = rustix::fs::fstatvfs(&file).unwrap();
            let bytes = (disk.f_bavail * disk.f_frsize).saturating_sub(left_bytes);
            if bytes == 0 {
                return file;
            }
            let (end, plainly) = (file.metadata().unwrap().len(), FallocateFlags::empty());
            match rustix::fs::fallocate(&file, plainly, end, bytes.min(16 << 20)) {
                // A node has taken some of it meanwhile.
                Err(rustix::io::Errno::NOSPC) => {}
                allocated => allocated.unwrap(),
            }
        }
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
