//! Rejects data directories that a newer version has written. The check runs before any change, so
//! that neither a start nor `ringlite recover` treats them as corrupt and repairs them.

use std::path::Path;

use super::hard_state::COPY_BYTES;
use super::{StorageError, hard_state, manifest, shard_directory};

/// Checks the first bytes of the files that are stored in two copies. The identity and the log
/// records are checked by their own readers.
pub(super) fn reject_newer(root: &Path, shards: u32) -> Result<(), StorageError> {
    let read = |path: &Path| std::fs::read(path).unwrap_or_default();
    for shard in (0..shards).map(|shard| shard_directory::path_in(root, shard)) {
        let path = hard_state::path_in(&shard);
        let file = read(&path);
        let copies = file.split_at(file.len().min(COPY_BYTES)).into();
        if let Some(found) = version(copies, &hard_state::MAGIC, hard_state::VERSION) {
            let known = hard_state::VERSION;
            return Err(StorageError::Newer { path, found, known });
        }
        let [path, other] = manifest::paths_in(&shard);
        let copies = [&*read(&path), &*read(&other)];
        if let Some(found) = version(copies, &manifest::MAGIC, manifest::VERSION) {
            let known = manifest::VERSION;
            return Err(StorageError::Newer { path, found, known });
        }
    }
    Ok(())
}

/// The version of a record, if both copies have one above `known`. If only one copy has, either a
/// bit has flipped, or a newer version was interrupted before anything depended on its format.
fn version(copies: [&[u8]; 2], magic: &[u8; 8], known: u32) -> Option<u32> {
    let [a, b] = copies.map(|copy| {
        let version = copy.strip_prefix(magic)?.first_chunk()?;
        Some(u32::from_le_bytes(*version))
    });
    a.filter(|version| a == b && *version > known)
}
