//! A small file system, for tests that run out of space.

use std::path::{Path, PathBuf};
use std::process::Command;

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
