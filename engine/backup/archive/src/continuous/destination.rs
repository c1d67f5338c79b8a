//! What a node remembers of its destination, to recognise a share that is not mounted.
//!
//! The mount point then looks like a new destination, or has a backup that was forked earlier.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ringlite_object_store::Store;
use ringlite_os::whole_file::WholeFile;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::manifest::Manifest;
use crate::moment::Moment;

const FILE_PREFIX: &str = "backup-destination-";

/// Whether the node of a data directory has ever found its cluster's backup at a destination.
pub fn has_had_destination(data: &Path) -> bool {
    let mut files = data.read_dir().into_iter().flatten().flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with(FILE_PREFIX))
}

/// The backup that the node has last found at a destination.
#[derive(Serialize, Deserialize)]
struct Seen {
    cluster: u64,
    created: Moment,
    /// The node's applied index when it first saw this backup.
    index: u64,
    /// The device and inode of a directory.
    directory: Option<(u64, u64)>,
}

pub(super) struct Destination<'a> {
    store: &'a Store,
    data: &'a Path,
    file: PathBuf,
}

impl<'a> Destination<'a> {
    pub(super) fn new(store: &'a Store, data: &'a Path) -> Self {
        let hash = xxh3_64(store.location().to_string().as_bytes());
        let file = data.join(format!("{FILE_PREFIX}{hash:016x}"));
        Self { store, data, file }
    }

    fn seen(&self) -> Option<Seen> {
        serde_json::from_slice(&std::fs::read(&self.file).ok()?).ok()
    }

    fn directory(&self) -> Option<(u64, u64)> {
        let is_directory = self.store.location().is_directory();
        is_directory.then(|| identify(Path::new(&self.store.describe(""))))?
    }

    /// Whether the node has found a backup of its cluster here before.
    pub(super) fn is_known(&self) -> bool {
        self.seen().is_some()
    }

    /// Whether the directory with that backup is gone, or another one is in its place.
    pub(super) fn is_replaced(&self) -> bool {
        (self.seen()).is_some_and(|seen| seen.directory != self.directory())
    }

    /// Whether this is an abandoned backup on a local disk, in the place of the known one. On
    /// another disk it is accepted, since backup disks may be rotated.
    pub(super) fn is_fork(&self, manifest: &Manifest) -> bool {
        let is_abandoned = |seen: Seen| {
            (seen.cluster == manifest.cluster && seen.created != manifest.created)
                && (1..=seen.index).contains(&manifest.index)
        };
        let device = |path: &Path| identify(path).map(|(device, _)| device);
        let local = [device(Path::new("/")), device(self.data)];
        self.is_replaced()
            && self.seen().is_some_and(is_abandoned)
            && local.contains(&self.directory().map(|(device, _)| device))
    }

    /// A failure is only logged, so that the backup continues on a full disk.
    pub(super) fn remember(&self, manifest: &Manifest, index: u64) {
        let (cluster, created, directory) = (manifest.cluster, manifest.created, self.directory());
        let known = self.seen().map(|it| (it.cluster, it.created, it.directory));
        if known == Some((cluster, created, directory)) {
            return;
        }
        let seen = Seen {
            cluster,
            created,
            index,
            directory,
        };
        let written = WholeFile::create(&self.file).and_then(|mut file| {
            file.write(&serde_json::to_vec(&seen)?)?;
            file.finish()
        });
        if let Err(error) = written {
            warn!("cannot write {}: {error}", self.file.display());
        }
    }
}

fn identify(path: &Path) -> Option<(u64, u64)> {
    std::fs::metadata(path).ok().map(|it| (it.dev(), it.ino()))
}
