//! The memory limit that the operator has set for this process.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// The lowest of the resource limits and the limits of the process's control groups, in bytes.
pub(super) fn of_process() -> Option<u64> {
    let resources = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_groups = of_control_groups(Path::new("/sys/fs/cgroup"), &groups);
    resources.into_iter().chain([of_groups]).flatten().min()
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
