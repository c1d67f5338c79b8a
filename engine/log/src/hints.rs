//! Small JSON files with what a node has learned about other members. A node runs without them, so
//! a missing or corrupt file counts as empty.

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
    /// The [homes](super::Identity::home) of the other members, by incarnation.
    PeerHomes,
    /// The incarnations of the members on which `ringlite recover` was run.
    RecoveredMembers,
    /// The origins of the recovered clusters that this node does not follow.
    RejectedRecoveries,
}

impl DataDirectory {
    /// Reads a hint file. Returns the default value if it is missing or corrupt.
    pub fn load_hint<T: DeserializeOwned + Default>(&self, hint: Hint) -> T {
        let bytes = std::fs::read(self.hint_path(hint)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Replaces a file durably, since it is needed most after a power loss. A failure is logged.
    pub async fn save_hint(&self, hint: Hint, value: impl Serialize + Send + 'static) {
        let path = self.hint_path(hint);
        let saved = executor::unblock_write(move || {
            replace(&path, &value).map_err(|source| StorageError::io("write", &path, source))
        });
        if let Err(error) = saved.await {
            warn!("{error}");
        }
    }

    fn hint_path(&self, hint: Hint) -> PathBuf {
        self.shard().data().join(match hint {
            Hint::PeerHomes => "peer-homes",
            Hint::RecoveredMembers => "recovered-members",
            Hint::RejectedRecoveries => "rejected-recoveries",
        })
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
