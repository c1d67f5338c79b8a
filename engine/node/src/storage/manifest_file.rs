//! Durable updates of a shard's manifest.

use std::ops::Range;

use super::direct_file::DirectFile;
use super::manifest::{BLOCK_BYTES, Manifest, Stamp, encode};
use super::{DataDirectory, StorageError};
use crate::executor;

/// The manifest's two files, open for writing.
pub struct ManifestFile {
    copies: [DirectFile; 2],
    stamp: Stamp,
    /// What both copies hold; empty before the first save.
    saved: Vec<u8>,
}

impl ManifestFile {
    /// Opens the manifest of a formed directory, and tells what it says.
    ///
    /// # Errors
    /// Both copies are bad, or it is another node's.
    pub fn open(directory: &DataDirectory) -> Result<(Self, Manifest), StorageError> {
        let shard = directory.shard();
        let (stamp, manifest) = shard.manifest()?;
        let [a, b] = shard.manifests();
        let copies = [DirectFile::open_durable(&a)?, DirectFile::open_durable(&b)?];
        let saved = Vec::new();
        Ok((
            Self {
                copies,
                stamp,
                saved,
            },
            manifest,
        ))
    }

    /// Replaces the manifest. It is durable, in both copies, when this returns.
    ///
    /// # Errors
    /// If a write failed. Either manifest may be found by the next start, and nothing may be done
    /// that only one of them allows: the node has to stop.
    pub(crate) async fn save(&mut self, manifest: &Manifest) -> Result<(), StorageError> {
        self.stamp.sequence += 1;
        let bytes = encode(&self.stamp, manifest);
        for copy in &self.copies {
            for range in changed_ranges(&self.saved, &bytes) {
                let mut buffer = executor::allocate(range.len());
                buffer.as_bytes_mut().copy_from_slice(&bytes[range.clone()]);
                copy.write(buffer, range.start as u64).await?;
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
