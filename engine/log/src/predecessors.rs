//! The clusters from which a data directory descends, by forced recovery or by a restore. Only
//! their backups may be continued, so that an unrelated cluster never takes over a destination.

use std::path::Path;

use super::identity::{ClaimReason, Identity};
use super::{StorageError, set_aside};
use ringlite_runtime::whole_file::WholeFile;

/// The name of the file. Each line has the low 64 bits of a cluster id, in hexadecimal.
pub const FILE: &str = "predecessors";

/// Reads the ids. Without a readable file there are none.
pub fn load(data: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(data.join(FILE)).unwrap_or_default();
    let id = |line| u64::from_str_radix(line, 16).ok();
    text.lines().filter_map(id).collect()
}

/// The clusters that the node has bootstrapped by accident, and whose data it has set aside.
pub fn set_aside(data: &Path) -> Vec<u64> {
    let aside = set_aside::starting_with(data, set_aside::BOOTSTRAPPED);
    let clusters = aside.filter_map(|path| Identity::load(&path).ok()??.cluster);
    clusters.map(|cluster| cluster as u64).collect()
}

/// Whether the node has stopped because it should not have bootstrapped its cluster.
pub fn has_stepped_aside(data: &Path) -> bool {
    set_aside::pending_reason(data).is_some_and(|reason| reason != ClaimReason::Recovery)
}

/// Adds an id durably.
pub fn add(data: &Path, cluster: u64) -> Result<(), StorageError> {
    let path = data.join(FILE);
    let write = || {
        let mut file = WholeFile::create(&path)?;
        for id in load(data).into_iter().chain([cluster]) {
            file.write(format!("{id:016x}\n").as_bytes())?;
        }
        file.finish()
    };
    write().map_err(|source| StorageError::io("write", &path, source))
}
