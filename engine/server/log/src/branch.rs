//! Gives a cluster its own id when its second member joins.
//!
//! The directory of a single node may be copied, or reset to an image. Each copy then writes its
//! own log, with the same indexes and terms, so their members must not accept each other's
//! messages. The node therefore starts a *branch* before it adds its first member: it replaces the
//! high 64 bits of the cluster id with a random number. The low 64 bits stay, because backups,
//! positions and change cursors contain them.
//!
//! A node that has had a link to a member keeps its id, so that a removed member can still learn of
//! its removal.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use ringlite_os::lock;
use ringlite_runtime::executor;

use super::cluster_id::with_branch;
use super::{Identity, StorageError, directory};

/// The cluster id that a node has taken since its start. All its shards share one.
#[derive(Debug, Default)]
pub struct Branch {
    root: PathBuf,
    cluster: OnceLock<u128>,
    /// Held while the identity file is written.
    saving: Mutex<()>,
}

impl Branch {
    pub(super) fn new(root: &Path) -> Arc<Self> {
        Arc::new(Self {
            root: root.to_owned(),
            ..Self::default()
        })
    }

    /// The id, once it is durable. It replaces the one in the node's identity.
    pub fn cluster(&self) -> Option<u128> {
        self.cluster.get().copied()
    }

    /// Starts a new branch, unless the node has done so since its start. On a full disk it keeps
    /// its id instead, since the new member may be the operator's remedy.
    ///
    /// # Errors
    /// The identity file cannot be written for another reason.
    pub async fn start(self: &Arc<Self>, identity: &Identity) -> Result<(), StorageError> {
        let random = u64::from_le_bytes(directory::random(&self.root)?);
        let before = identity.cluster.unwrap_or(0);
        match self.enter(identity, with_branch(before, random)).await {
            Err(error) if error.is_disk_full() => {
                warn!("{error}, so this cluster keeps the id that copies of this directory have");
                self.cluster.get_or_init(|| before);
                Ok(())
            }
            entered => entered,
        }
    }

    /// Takes the id of a branch, unless the node has taken one since its start.
    ///
    /// # Errors
    /// The identity file cannot be written.
    pub async fn enter(
        self: &Arc<Self>,
        identity: &Identity,
        cluster: u128,
    ) -> Result<(), StorageError> {
        let (branch, mut identity) = (Arc::clone(self), identity.clone());
        let enter = move || {
            let _saving = lock(&branch.saving);
            if branch.cluster().is_none() {
                identity.change_cluster(cluster);
                identity.save(&branch.root)?;
                branch.cluster.get_or_init(|| cluster);
            }
            Ok(())
        };
        executor::unblock_write(enter).await
    }

    /// Saves an identity that was loaded at the node's start, with the current cluster id.
    pub(super) fn save(&self, identity: &mut Identity) -> Result<(), StorageError> {
        let _saving = lock(&self.saving);
        if let Some(cluster) = self.cluster() {
            identity.change_cluster(cluster);
        }
        identity.save(&self.root)
    }
}
