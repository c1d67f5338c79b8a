//! The clusters from which a data directory descends, by forced recovery or by a restore, and those
//! whose backup an operator has allowed it to continue.
//!
//! Each line of both files has the low 64 bits of a cluster id, in hexadecimal. An unreadable file
//! counts as empty.

use std::path::Path;

use ringlite_os::whole_file::WholeFile;

use super::StorageError;

/// The name of the file of the predecessors.
pub const FILE: &str = "predecessors";
/// The name of the file of the clusters whose backup this one may continue.
pub const KEEP_BACKUP: &str = "keep-backup";

/// Reads the ids of the predecessors.
pub fn load(data: &Path) -> Vec<u64> {
    read(&data.join(FILE))
}

/// Adds a predecessor durably.
pub fn add(data: &Path, cluster: u64) -> Result<(), StorageError> {
    write(&data.join(FILE), &[load(data), vec![cluster]].concat())
}

/// Reads the ids of the clusters whose backup this one may continue.
pub fn kept_backups(data: &Path) -> Vec<u64> {
    read(&data.join(KEEP_BACKUP))
}

/// Replaces those ids durably.
pub fn keep_backups(data: &Path, clusters: &[u64]) -> Result<(), StorageError> {
    if kept_backups(data) == clusters {
        Ok(())
    } else {
        write(&data.join(KEEP_BACKUP), clusters)
    }
}

fn read(path: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let id = |line| u64::from_str_radix(line, 16).ok();
    text.lines().filter_map(id).collect()
}

fn write(path: &Path, clusters: &[u64]) -> Result<(), StorageError> {
    let write = || {
        let mut file = WholeFile::create(path)?;
        for id in clusters {
            file.write(format!("{id:016x}\n").as_bytes())?;
        }
        file.finish()
    };
    write().map_err(|source| StorageError::io("write", path, source))
}
