//! Reads a node's [branch](super::branch) from its data directory, for its backup.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Hint, Identity};

/// The branch in a directory's identity file; `None` if that cannot be read. This blocks.
pub fn load(root: &Path) -> Option<u64> {
    Some((Identity::load(root).ok()??.cluster? >> u64::BITS) as u64)
}

/// Like [`load`], but `None` while the node may still start another branch.
pub fn load_final(root: &Path) -> Option<u64> {
    let homes: BTreeMap<u64, u32> = Hint::PeerHomes.load(root);
    (!homes.is_empty()).then(|| load(root))?
}
