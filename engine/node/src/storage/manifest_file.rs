//! Durable updates of a shard's manifest.

use super::direct_file::DirectFile;
use super::manifest::{Manifest, Stamp, encode};
use super::{DataDirectory, StorageError};
use crate::executor;

/// The manifest's two files, open for writing.
pub struct ManifestFile {
    copies: [DirectFile; 2],
    stamp: Stamp,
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
        Ok((Self { copies, stamp }, manifest))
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
            let mut buffer = executor::allocate(bytes.len());
            buffer.as_bytes_mut().copy_from_slice(&bytes);
            copy.write(buffer, 0).await?;
        }
        Ok(())
    }
}
