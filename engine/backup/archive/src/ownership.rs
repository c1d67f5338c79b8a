//! Transfers the ownership of a backup to another cluster, by updating its manifests.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ringlite_object_store::{Location, Store, StoreError};

use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::Manifest;

/// The most attempts to update a manifest that a node changes concurrently.
const ATTEMPTS_MAX: usize = 10;

/// The owner of a released backup.
pub(crate) const RELEASED: u64 = 0;

/// Fences the owner of a destination, so that the next restored cluster can continue it.
///
/// # Errors
/// There is no backup, the store fails, or the nodes could not read a manifest that this user
/// writes.
pub fn release(location: &Location, key_file: Option<&Path>) -> Result<()> {
    let store = Store::open(location, key_file, &std::env::temp_dir())?;
    let (first, _) = Manifest::load(&store, 0)?
        .ok_or_else(|| Error::Conflict(format!("{location} has no backup to release")))?;
    // The first shard decides whether a restored node starts, so it comes last.
    (0..first.shards)
        .rev()
        .try_for_each(|shard| hand_over(&store, shard, RELEASED))
}

/// Gives a destination to a cluster, which continues it with new timelines, and fences its previous
/// owner. Returns whether there was a backup; otherwise the cluster starts one.
///
/// # Errors
/// The store fails, or the nodes could not read a manifest that this user writes.
pub fn assign(location: &Location, key_file: Option<&Path>, cluster: u64) -> Result<bool> {
    let store = Store::open(location, key_file, &std::env::temp_dir())?;
    let Some((first, _)) = Manifest::load(&store, 0)? else {
        check_user(&store, "")?;
        // The first writer corrects the number of shards.
        let manifest = Manifest::after(Manifest::newest_file(&store, 0, 1)?, cluster, 1);
        store.swap(&layout::manifest(0), None, &manifest.encode())?;
        return Ok(false);
    };
    for shard in 0..first.shards {
        hand_over(&store, shard, cluster)?;
    }
    Ok(true)
}

/// Gives a shard's manifest to a cluster. The owner of the first shard replaces a missing or
/// corrupt one.
fn hand_over(store: &Store, shard: u32, cluster: u64) -> Result<()> {
    check_user(store, &layout::manifest(shard))?;
    let mut attempts = 1;
    loop {
        let (mut manifest, version) = match Manifest::load(store, shard) {
            Ok(Some(stored)) => stored,
            Ok(None) | Err(Error::Damaged(_) | Error::Store(StoreError::Corrupt { .. })) => {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        manifest.hand_over(cluster);
        match store.swap(&layout::manifest(shard), Some(&version), &manifest.encode()) {
            Err(StoreError::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            swapped => return Ok(swapped.map(drop)?),
        }
    }
}

/// In a directory, only a file's owner can read it, so this process must run as the nodes' user.
fn check_user(store: &Store, key: &str) -> Result<()> {
    let (path, user) = (store.describe(key), rustix::process::geteuid().as_raw());
    let is_foreign = std::fs::metadata(&path).is_ok_and(|file| file.uid() != user);
    if store.location().is_directory() && is_foreign {
        Err(Error::Conflict(format!(
            "{path} belongs to another user: it and this command need the user of the nodes"
        )))
    } else {
        Ok(())
    }
}
