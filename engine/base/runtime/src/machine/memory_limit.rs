//! SQLite's share of the memory limit that the operator has set for this process.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// SQLite's share of a memory limit. Requests, results and the WALs need the rest.
const PERCENT_OF_LIMIT: u64 = 40;
/// Its share of the address space that a resource limit leaves. New threads need the rest.
const PERCENT_OF_UNMAPPED: u64 = 60;

/// How many bytes SQLite may use under the resource limits and the control groups of the process.
///
/// A resource limit counts address space, of which the Rust allocator may have reserved most for
/// itself. SQLite uses the C library's allocator, and has to fit into the remainder.
pub fn for_sqlite() -> Option<u64> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/self/status");
    let resources = [(Resource::Data, "VmData:"), (Resource::As, "VmSize:")];
    let of_resources = resources.map(|(resource, field)| {
        let limit = getrlimit(resource).current?;
        Some(share(limit, mapped_bytes(&status, field).unwrap_or(0)))
    });
    let of_groups = of_control_groups(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"));
    let of_groups = of_groups.map(|limit| share(limit, 0));
    of_resources.into_iter().chain([of_groups]).flatten().min()
}

/// Never 0, which means no limit to SQLite.
fn share(limit: u64, mapped: u64) -> u64 {
    const BYTES_MIN: u64 = 16 << 20;
    let unmapped = limit.saturating_sub(mapped);
    let share = (limit / 100 * PERCENT_OF_LIMIT).min(unmapped / 100 * PERCENT_OF_UNMAPPED);
    share.max(BYTES_MIN)
}

/// A field of `/proc/self/status`.
fn mapped_bytes(status: &str, field: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kibibytes: u64 = value.split_ascii_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

/// `groups` has lines of `ID:CONTROLLERS:PATH`. The limits of a group's ancestors apply to it too.
fn of_control_groups(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let limits = Path::new(group).ancestors().filter_map(|group| {
            let limit = std::fs::read_to_string(root.join(group).join(file)).ok()?;
            limit.trim().parse::<u64>().ok()
        });
        limits.min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/memory.max", "700\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "900\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, limit).unwrap();
        }
        let limit = |groups| of_control_groups(root.path(), groups);
        assert_eq!(limit("0::/a/b\n"), Some(700));
        assert_eq!(limit("3:cpu:/a\n2:memory:/container\n"), Some(900));
        assert_eq!(limit("0::/\n"), None);
        assert_eq!(limit(""), None);
    }
}
