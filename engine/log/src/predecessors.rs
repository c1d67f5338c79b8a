//! The clusters from which a data directory descends, by forced recovery or by a restore. Only
//! their backups may be continued, so that an unrelated cluster never takes over a destination.

use std::path::Path;

use super::{Identity, StorageError};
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
    let entries = data.read_dir().into_iter().flatten().flatten();
    let aside = entries.filter(|it| it.file_name().as_encoded_bytes().starts_with(b"set-aside-"));
    let clusters = aside.filter_map(|it| Identity::load(&it.path()).ok()??.cluster);
    clusters.map(|cluster| cluster as u64).collect()
}

/// Whether the node has stopped because it bootstrapped at the address of another cluster's member.
pub fn has_stepped_aside(data: &Path) -> bool {
    let identity = Identity::load(data).ok().flatten();
    identity.is_some_and(|it| it.cluster.is_some() && it.pending_claim().is_some())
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
