//! Small JSON files with what a node has learned, mostly about other members. A node runs without
//! them, so a missing or corrupt file counts as empty.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DataDirectory, StorageError};
use ringlite_runtime::executor;

/// The name of a hint file.
#[derive(Clone, Copy, Debug)]
pub enum Hint {
    /// The [homes](super::Identity::home) of the other members, by incarnation. It is empty until
    /// the node has had a link to one, and again after `ringlite recover`.
    PeerHomes,
    /// The incarnations of the members on which `ringlite recover` was run.
    RecoveredMembers,
    /// The origins of the recovered clusters that this node does not follow.
    RejectedRecoveries,
    /// The addresses of the members that `ringlite recover` has removed, by incarnation.
    FormerMembers,
    /// The shards and ids of the databases that `ringlite recover` has dropped as missing.
    DroppedDatabases,
}

impl Hint {
    fn path_in(self, root: &Path) -> PathBuf {
        root.join(match self {
            Hint::PeerHomes => "peer-homes",
            Hint::RecoveredMembers => "recovered-members",
            Hint::RejectedRecoveries => "rejected-recoveries",
            Hint::FormerMembers => "former-members",
            Hint::DroppedDatabases => "dropped-databases",
        })
    }

    /// Reads its file in a data directory. This blocks.
    pub(super) fn load<T: DeserializeOwned + Default>(self, root: &Path) -> T {
        let bytes = std::fs::read(self.path_in(root)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Replaces its file in a data directory. This blocks.
    pub(super) fn save(self, root: &Path, value: &impl Serialize) -> Result<(), StorageError> {
        let path = self.path_in(root);
        replace(&path, value).map_err(|source| StorageError::io("write", &path, source))
    }
}

impl DataDirectory {
    /// Reads a hint file. Returns the default value if it is missing or corrupt.
    pub fn load_hint<T: DeserializeOwned + Default>(&self, hint: Hint) -> T {
        hint.load(self.root())
    }

    /// Replaces a file durably, since it is needed most after a power loss. A failure is logged.
    pub async fn save_hint(&self, hint: Hint, value: impl Serialize + Send + 'static) {
        let root = self.root().to_owned();
        let saved = executor::unblock_write(move || hint.save(&root, &value));
        if let Err(error) = saved.await {
            warn!("{error}");
        }
    }
}

fn replace(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
