//! Durable updates of a shard's manifest.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringlite_entries::DatabaseFile;
use ringlite_runtime::executor;
use ringlite_vfs::is_disk_full;

use super::direct_file::DirectFile;
use super::manifest::{BLOCK_BYTES, FEW_DATABASES_MAX, Manifest, Stamp, encode_with};
use super::reserved_space::{self, ReservedSpace};
use super::segment_supply::release_ballast;
use super::{DataDirectory, StorageError};

/// The files are allocated in steps of this size, so that they can usually grow on a full disk.
const ALLOCATION_BYTES: u64 = 64 << 10;
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// The manifest's two files, open for writing.
pub struct ManifestFile {
    copies: [DirectFile; 2],
    paths: [PathBuf; 2],
    /// Both files have space for this many bytes.
    allocated_bytes: u64,
    reserved: ReservedSpace,
    stamp: Stamp,
    /// The contents of both copies. Empty before the first save.
    saved: Vec<u8>,
}

impl ManifestFile {
    /// Opens and reads the manifest of a directory whose cluster has formed.
    ///
    /// # Errors
    /// Both copies are corrupt, or the manifest belongs to another node.
    pub fn open(directory: &DataDirectory) -> Result<(Self, Manifest), StorageError> {
        let shard = directory.shard();
        let (stamp, manifest) = shard.manifest()?;
        let paths = shard.manifests();
        let [a, b] = paths.each_ref().map(|path| DirectFile::open_durable(path));
        let length = |path: &PathBuf| path.metadata().map_or(0, |file| file.len());
        let file = Self {
            copies: [a?, b?],
            allocated_bytes: length(&paths[0]).min(length(&paths[1])),
            paths,
            reserved: ReservedSpace::in_shard(&shard.path()),
            stamp,
            saved: Vec::new(),
        };
        Ok((file, manifest))
    }

    /// Waits until both files have space for `bytes`.
    async fn allocate(&mut self, bytes: u64) -> Result<(), StorageError> {
        while self.allocated_bytes < bytes {
            let bytes = bytes.next_multiple_of(ALLOCATION_BYTES);
            let (paths, reserved) = (self.paths.clone(), self.reserved.clone());
            let allocated = executor::unblock_write(move || {
                let mut paths = paths.iter();
                let allocated = paths.try_for_each(|it| reserved_space::allocate_ahead(it, bytes));
                if allocated.as_ref().is_err_and(is_disk_full) {
                    reserved.release_ballast_if_full();
                }
                allocated
            });
            match allocated.await {
                Ok(()) => self.allocated_bytes = bytes,
                Err(error) if is_disk_full(&error) => executor::sleep(FULL_DISK_PAUSE).await,
                Err(error) => return Err(StorageError::io("extend", &self.paths[0], error)),
            }
        }
        Ok(())
    }

    /// [`ManifestFile::save_with`] for the manifest's own databases.
    pub(crate) async fn save(&mut self, manifest: &Manifest) -> Result<(), StorageError> {
        self.save_with(manifest, Arc::new(manifest.databases.clone()))
            .await
    }

    /// Replaces the manifest, with `databases` instead of its own. Many of them are encoded on
    /// another thread. Both copies are durable on return.
    ///
    /// # Errors
    /// A write failed. The next start may find either manifest, so the node must stop, and must not
    /// do anything that only one of them allows.
    pub async fn save_with(
        &mut self,
        manifest: &Manifest,
        databases: Arc<Vec<DatabaseFile>>,
    ) -> Result<(), StorageError> {
        self.stamp.sequence += 1;
        let (stamp, manifest, saved) = (
            self.stamp,
            manifest.clone(),
            std::mem::take(&mut self.saved),
        );
        let is_long = databases.len() > FEW_DATABASES_MAX;
        let compare = move || {
            let bytes = encode_with(&stamp, &manifest, &databases);
            (changed_ranges(&saved, &bytes), bytes)
        };
        let (ranges, bytes) = if is_long {
            executor::unblock_write(compare).await
        } else {
            compare()
        };
        self.allocate(bytes.len() as u64).await?;
        for copy in &self.copies {
            for range in &ranges {
                let mut buffer = executor::allocate(range.len());
                buffer.as_bytes_mut().copy_from_slice(&bytes[range.clone()]);
                let frees_space = || release_ballast(&self.reserved);
                (copy.write_or_wait(buffer, range.start as u64, frees_space)).await?;
            }
        }
        self.saved = bytes;
        Ok(())
    }
}

/// The blocks of `new` that have to be written over `old`. Most saves leave the table of writes
/// unchanged, which can be far larger than the rest.
fn changed_ranges(old: &[u8], new: &[u8]) -> Vec<Range<usize>> {
    /// Writing a smaller gap is cheaper than another synchronous write.
    const GAP_BYTES_MIN: usize = 64 << 10;
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let blocks = (0..new.len()).step_by(BLOCK_BYTES);
    for block in blocks.map(|start| start..start + BLOCK_BYTES) {
        match ranges.last_mut() {
            _ if old.get(block.clone()) == new.get(block.clone()) => {}
            Some(last) if block.start - last.end < GAP_BYTES_MIN => last.end = block.end,
            _ => ranges.push(block),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_runs_of_unchanged_blocks_are_skipped() {
        let old = vec![0; 100 * BLOCK_BYTES];
        let mut new = vec![0; 101 * BLOCK_BYTES];
        for block in [0, 3, 99] {
            new[block * BLOCK_BYTES + 7] = 1;
        }
        let blocks = |old| {
            let ranges = changed_ranges(old, &new).into_iter();
            let blocks = ranges.map(|at| (at.start / BLOCK_BYTES, at.end / BLOCK_BYTES));
            blocks.collect::<Vec<_>>()
        };
        assert_eq!(blocks(&old), [(0, 4), (99, 101)]);
        assert_eq!(blocks(&[]), [(0, 101)]);
    }
}
