//! The paths in a shard's directory, and the entry point of crash recovery.
//!
//! Nodes, forced recovery and the simulator's disks all use it.

use std::path::{Path, PathBuf};

use ringlite_raft::{NodeId, RecordIdentity};
use ringlite_types::{SHARDS_MAX, ShardPlace};

use super::fallback::{self, Fallback};
pub use super::hard_state::{COPY_BYTES as HARD_STATE_COPY_BYTES, HardStateRecord};
pub use super::level_tracker::LevelTracker;
pub use super::manifest::{LogStart, Manifest, Stamp, encode as encode_manifest};
pub use super::recovery::Recovered;
pub use super::staging::StagingArea;
use super::{StorageError, hard_state, manifest, segment, staging};

/// The directory of one shard.
#[derive(Clone, Debug)]
pub struct ShardDirectory {
    /// The data directory that contains it.
    data: PathBuf,
    /// The owner that its files record.
    owner: RecordIdentity,
    /// The number of the node's shards, if it is known.
    shards: Option<u32>,
    /// The directory that takes its place, for reading a fallback.
    fallback: Option<PathBuf>,
}

impl ShardDirectory {
    /// The directory, in `data`, of the shard that `owner` names.
    pub fn new(data: &Path, owner: RecordIdentity) -> Self {
        Self {
            data: data.to_owned(),
            owner,
            shards: None,
            fallback: None,
        }
    }

    /// Also rejects a manifest that lists the databases of another one of so many shards.
    pub(super) fn among(self, shards: u32) -> Self {
        let shards = Some(shards);
        Self { shards, ..self }
    }

    /// The same shard as it was before a snapshot.
    pub(super) fn in_fallback(&self, fallback: &Fallback) -> Self {
        let fallback = Some(fallback.path());
        Self {
            fallback,
            ..self.clone()
        }
    }

    /// The data directory that contains it.
    pub(super) fn data(&self) -> &Path {
        &self.data
    }

    /// The owner that the shard's files record.
    pub fn owner(&self) -> RecordIdentity {
        self.owner
    }

    /// The directory itself.
    pub fn path(&self) -> PathBuf {
        (self.fallback.clone()).unwrap_or_else(|| path_in(&self.data, self.owner.shard))
    }

    /// The file of the hard state.
    pub fn hard_state(&self) -> PathBuf {
        hard_state::path_in(&self.path())
    }

    /// The files of the manifest's two copies.
    pub fn manifests(&self) -> [PathBuf; 2] {
        manifest::paths_in(&self.path())
    }

    /// The directory of the segments.
    pub fn log(&self) -> PathBuf {
        self.path().join("log")
    }

    /// The file of a segment.
    pub fn segment(&self, number: u64) -> PathBuf {
        segment::path_in(&self.log(), number)
    }

    /// The file of the log's first segment after a snapshot, until the manifest refers to it.
    pub fn staged_segment(&self, number: u64) -> PathBuf {
        segment::staged_path_in(&self.log(), number)
    }

    /// The directory of the databases.
    pub fn databases(&self) -> PathBuf {
        self.path().join("databases")
    }

    /// The staging area for incoming snapshots.
    pub fn staging_area(&self) -> StagingArea {
        StagingArea::in_shard(&self.path())
    }

    /// Runs crash recovery. If the log is corrupt and other voters can repair it, it ends before
    /// the corruption, and the resulting debt is durable on return. `alone` means that this node is
    /// the only voter, and applies if neither the log nor the manifest has a configuration.
    ///
    /// # Errors
    /// The directory cannot be used, or its log is corrupt and no other node can have a copy.
    pub fn recover(&self, node: NodeId, alone: bool) -> Result<Recovered, StorageError> {
        fallback::finish_rollback(&self.path())?;
        let path = self.hard_state();
        let Some(hard_state) = hard_state::load(&self.path())? else {
            // `ringlite recover` cannot help without a manifest.
            return Err(match self.manifest() {
                Err(lost @ StorageError::ManifestLost { .. }) => lost,
                _ => StorageError::HardStateLost { path },
            });
        };
        let remedy = "On a single node, run `ringlite recover`";
        self.check_owner(&path, (hard_state.cluster, hard_state.incarnation), remedy)?;
        let mut recovered = self.read(hard_state)?;
        let configuration = recovered.configuration()?;
        let is_alone = match configuration.voter_count() {
            0 => alone,
            _ => configuration.voters().all(|voter| voter == node),
        };
        if is_alone && !recovered.may_lack_members() {
            recovered.reject_corruption()?;
        } else {
            recovered.record_debt()?;
        }
        recovered.remove_unused()?;
        Ok(recovered)
    }

    /// Reads the shard's state without deciding whether corruption can be repaired. It completes a
    /// snapshot installation that a crash has interrupted.
    pub(super) fn read(&self, hard_state: HardStateRecord) -> Result<Recovered, StorageError> {
        let (stamp, manifest) = self.manifest()?;
        let (stamp, manifest) = staging::finish_interrupted_install(&self.path(), stamp, manifest)?;
        Recovered::read(self, hard_state, stamp, manifest)
    }

    /// Reads the manifest. Both copies are valid on return.
    pub(super) fn manifest(&self) -> Result<(Stamp, Manifest), StorageError> {
        let is_own = |(stamp, manifest): &(Stamp, Manifest)| {
            let number = self.owner.shard;
            let owns = |name| {
                self.shards
                    .is_none_or(|count| ShardPlace { number, count }.owns(name))
            };
            (stamp.cluster, stamp.incarnation) == (self.owner.cluster, self.owner.incarnation)
                && manifest.databases.iter().all(|it| {
                    // A recovery with too few shards leaves such databases.
                    owns(&it.name) || self.databases().join(&it.name).exists()
                })
        };
        manifest::load(&self.path(), is_own).or_else(|error| {
            let path = self.path().join("manifest");
            let remedy = "If no other member has the data, restore a backup in a new directory";
            for (stamp, _) in manifest::copies(&self.path()).iter().flatten() {
                self.check_owner(&path, (stamp.cluster, stamp.incarnation), remedy)?;
            }
            Err(error)
        })
    }

    fn check_owner(
        &self,
        path: &Path,
        found: (u128, u64),
        last_remedy: &str,
    ) -> Result<(), StorageError> {
        let wanted = (self.owner.cluster, self.owner.incarnation);
        if found == wanted {
            return Ok(());
        }
        let name = |(cluster, incarnation): (u128, u64)| {
            format!("cluster {cluster:032x}, incarnation {incarnation:016x}")
        };
        Err(StorageError::OtherNode {
            path: path.to_owned(),
            found: name(found),
            wanted: format!(
                "{}: put this node's own file back, or start it with an empty data directory and \
                 --join. {last_remedy}. If a single node's file `identity` is the wrong one \
                 instead, remove it, and run `ringlite recover`",
                name(wanted)
            ),
        })
    }
}

/// The path of a shard's segments in a data directory.
pub(super) fn log_in(data: &Path, shard: u32) -> PathBuf {
    path_in(data, shard).join("log")
}

/// The path of a shard's directory in a data directory.
pub(super) fn path_in(data: &Path, shard: u32) -> PathBuf {
    data.join(format!("shard-{shard}"))
}

/// How many shards a directory has, including missing ones before the last.
pub(super) fn count_shards(root: &Path) -> u32 {
    let last = (0..SHARDS_MAX).rfind(|shard| path_in(root, *shard).exists());
    last.map_or(0, |last| last + 1)
}

/// Whether any shard has a file of a node that has run, which may have voted or have data.
pub fn has_been_used(root: &Path) -> bool {
    let has_files = |path: PathBuf| {
        path.read_dir()
            .is_ok_and(|mut files| files.next().is_some())
    };
    (0..SHARDS_MAX)
        .map(|shard| path_in(root, shard))
        .any(|shard| {
            hard_state::path_in(&shard).exists()
                || manifest::paths_in(&shard).iter().any(|path| path.exists())
                || has_files(shard.join("databases"))
        })
}
