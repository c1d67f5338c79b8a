//! The clusters from which a data directory descends, by forced recovery or by a restore. Only
//! such a directory can continue the backup of another cluster, and only if an operator agrees.

use std::fs::File;
use std::path::Path;

use super::StorageError;
use ringlite_runtime::whole_file::WholeFile;

/// The name of the file. Each line has the low 64 bits of a cluster id, in hexadecimal.
pub const FILE: &str = "predecessors";
const KEEP_BACKUP: &str = "keep-backup";

/// Reads the ids. Without a readable file there are none.
pub fn load(data: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(data.join(FILE)).unwrap_or_default();
    let id = |line| u64::from_str_radix(line, 16).ok();
    text.lines().filter_map(id).collect()
}

/// Whether the operator has chosen to keep the backup's destination at the last recovery.
pub fn keeps_backup(data: &Path) -> bool {
    data.join(KEEP_BACKUP).exists()
}

/// Records that choice durably.
pub fn set_keeps_backup(data: &Path, keeps: bool) -> Result<(), StorageError> {
    let path = data.join(KEEP_BACKUP);
    match keeps {
        true => WholeFile::create(&path).and_then(WholeFile::finish),
        false if !path.exists() => Ok(()),
        false => std::fs::remove_file(&path).and_then(|()| File::open(data)?.sync_all()),
    }
    .map_err(|source| StorageError::io("write", &path, source))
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
