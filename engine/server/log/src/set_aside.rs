//! The data that a node has set aside to join another cluster. Each copy is a data directory within
//! the node's own, and is never deleted automatically.

use std::path::{Path, PathBuf};

use super::identity::{Claim, ClaimReason, Identity};
use super::lineage::origin_of;
use super::shard_directory;

/// The cluster that the node has left was recovered, or continues with another member's data.
const REPLACED: &str = "replaced-";
/// That cluster was one that the node had bootstrapped.
const BOOTSTRAPPED: &str = "set-aside-";

/// The directory for the data that yields in a comparison of logs.
pub(super) fn replaced_path(root: &Path, incarnation: u64) -> PathBuf {
    root.join(format!("{REPLACED}{incarnation:016x}"))
}

/// The directory for the data that yields to a claim. Copies of one image have the same name, so a
/// number is added if that has earlier data. An interrupted move continues in the same directory.
pub(super) fn path_for(root: &Path, claim: &Claim, identity: &Identity) -> PathBuf {
    let (incarnation, origin) = (identity.incarnation, identity.cluster.map_or(0, origin_of));
    let name = match claim.reason {
        // A member that has yielded in a comparison has its earlier data under this incarnation.
        ClaimReason::Recovery => format!("{REPLACED}{incarnation:016x}-{origin:016x}"),
        _ => format!("{BOOTSTRAPPED}{incarnation:016x}"),
    };
    let path = |number: u32| match number {
        1 => root.join(&name),
        _ => root.join(format!("{name}.{number}")),
    };
    let last = (2..u32::MAX)
        .take_while(|it| path(*it).exists())
        .last()
        .unwrap_or(1);
    let has = |directory: &Path, shard| shard_directory::path_in(directory, shard).exists();
    let is_taken = (0..identity.shards).any(|shard| has(root, shard) && has(&path(last), shard));
    path(last + u32::from(is_taken))
}

/// The complete copies that recoveries have replaced.
pub(super) fn replaced(root: &Path) -> impl Iterator<Item = PathBuf> {
    starting_with(root, REPLACED).filter(|path| {
        shard_directory::path_in(path, 0).exists() && matches!(Identity::load(path), Ok(Some(_)))
    })
}

fn starting_with(root: &Path, prefix: &str) -> impl Iterator<Item = PathBuf> {
    let entries = root.read_dir().into_iter().flatten().flatten();
    let all =
        entries.filter(|it| (it.file_name().as_encoded_bytes()).starts_with(prefix.as_bytes()));
    all.map(|entry| entry.path())
}

/// Why the stopped node in this directory has left its cluster, until it sets its data aside.
fn pending_reason(root: &Path) -> Option<ClaimReason> {
    let identity = Identity::load(root).ok()??;
    identity.cluster?;
    identity.pending_claim().map(|claim| claim.reason)
}

/// Whether the node has stopped only to join another cluster, and should be started again.
pub fn needs_restart(root: &Path) -> bool {
    pending_reason(root).is_some_and(|reason| reason != ClaimReason::Duplicate)
}
