//! A slow disk for one process, through the kernel's IO throttling.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Similar to a worn flash device.
const WRITES_PER_SECOND: u32 = 20;
const ROOT_V1: &str = "/sys/fs/cgroup/blkio";
const ROOT_V2: &str = "/sys/fs/cgroup";
/// The benchmark's process id follows.
const GROUP_PREFIX: &str = "ringlite-bench-";

/// A cgroup with a write limit. Dropping it moves its processes back and removes it.
pub(super) struct Throttle {
    group: PathBuf,
    /// The cgroup of the benchmark, in which the nodes start.
    original: PathBuf,
    /// `MAJOR:MINOR`.
    disk: String,
    is_v1: bool,
}

impl Throttle {
    /// Creates an empty cgroup that limits writes to the disk of `directory`.
    pub(super) fn new(directory: &Path) -> io::Result<Self> {
        let is_v1 = Path::new(ROOT_V1).exists();
        let root = Path::new(if is_v1 { ROOT_V1 } else { ROOT_V2 });
        let memberships = std::fs::read_to_string("/proc/self/cgroup")?;
        let original = root.join(own_group(&memberships, is_v1).unwrap_or_default());
        // In a container, the mount's root may already be the process's cgroup.
        let original = if original.exists() {
            original
        } else {
            root.to_owned()
        };
        // In version 2, a cgroup that has processes cannot have throttled children.
        let parent = if is_v1 { &original } else { root };
        remove_stale_groups(parent);
        let throttle = Self {
            group: parent.join(format!("{GROUP_PREFIX}{}", std::process::id())),
            disk: disk_of(directory)?,
            original,
            is_v1,
        };
        std::fs::create_dir(&throttle.group).map_err(|error| at(&throttle.group, &error))?;
        throttle.limit(Some(WRITES_PER_SECOND))?;
        Ok(throttle)
    }

    /// Applies the limit to a process.
    pub(super) fn add(&self, process: u32) -> io::Result<()> {
        write(&self.group.join("cgroup.procs"), &process.to_string())
    }

    fn limit(&self, writes_per_second: Option<u32>) -> io::Result<()> {
        let (file, value) = match (self.is_v1, writes_per_second) {
            (true, limit) => (
                "blkio.throttle.write_iops_device",
                limit.unwrap_or(0).to_string(),
            ),
            (false, Some(limit)) => ("io.max", format!("wiops={limit}")),
            (false, None) => ("io.max", "wiops=max".to_owned()),
        };
        write(&self.group.join(file), &format!("{} {value}", self.disk))
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        // Writes that are already queued stay subject to the limit until it is lifted.
        let _ = self.limit(None);
        let members = std::fs::read_to_string(self.group.join("cgroup.procs"));
        for process in members.unwrap_or_default().lines() {
            let _ = write(&self.original.join("cgroup.procs"), process);
        }
        let _ = std::fs::remove_dir(&self.group);
    }
}

/// The process's cgroup relative to the root, from the lines `ID:CONTROLLERS:/PATH` of cgroups(7).
fn own_group(memberships: &str, is_v1: bool) -> Option<&str> {
    let wanted = if is_v1 { "blkio" } else { "" };
    memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers
            .split(',')
            .any(|name| name == wanted)
            .then_some(path)
    })
}

/// Removes the cgroups of interrupted benchmarks. The kernel removes only empty ones.
fn remove_stale_groups(parent: &Path) {
    for entry in parent.read_dir().into_iter().flatten().flatten() {
        if let Some(process) = entry
            .file_name()
            .to_string_lossy()
            .strip_prefix(GROUP_PREFIX)
            && !Path::new("/proc").join(process).exists()
        {
            let _ = std::fs::remove_dir(entry.path());
        }
    }
}

/// The device number of the whole disk, since partitions cannot be throttled.
fn disk_of(directory: &Path) -> io::Result<String> {
    let device = directory.metadata()?.dev();
    let number = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    let block = Path::new("/sys/dev/block").join(&number);
    if block.join("partition").exists() {
        Ok(std::fs::read_to_string(block.join("../dev"))?
            .trim()
            .to_owned())
    } else {
        Ok(number)
    }
}

/// Writes to a control file, which must exist.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let file = std::fs::OpenOptions::new().write(true).open(path);
    file.and_then(|mut file| io::Write::write_all(&mut file, text.as_bytes()))
        .map_err(|error| at(path, &error))
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_cgroup_is_found_in_both_versions() {
        let memberships = "8:pids:/a\n7:cpu,blkio:/b/c\n0::/d:e\n";
        assert_eq!(own_group(memberships, true), Some("b/c"));
        assert_eq!(own_group(memberships, false), Some("d:e"));
        assert_eq!(own_group("0::/\n", true), None);
    }
}
