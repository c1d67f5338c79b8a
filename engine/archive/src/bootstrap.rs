//! Bootstraps a cluster from a backup (`--restore-from`).
//!
//! A private node without a port restores all databases into a subdirectory, whose files then
//! become the data directory. No client ever sees a partial restore, or a cluster without its
//! users.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use ringlite_node::startup::{NodeError, NodeSettings};
use ringlite_node::storage::{self, predecessors};
use ringlite_session::Router;
use ringlite_store::Location;

use crate::archive::Archive;
use crate::moment::Moment;

const RESTORING: &str = "restoring";
/// The name of that subdirectory once it is complete.
const RESTORED: &str = "restored";
/// The file that makes a directory that of a node.
const IDENTITY: &str = "identity";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

type Failure = Box<dyn std::error::Error>;

pub(crate) fn restore_if_new(settings: &NodeSettings) -> Result<(), NodeError> {
    let failed = |error: Failure| NodeError::Restore {
        reason: error.to_string(),
    };
    let (data, backup) = (&settings.data, &settings.backup);
    install(data).map_err(|error| failed(error.into()))?;
    match &backup.restore_from {
        None if backup.restore_at.is_some() => Err(NodeError::Settings {
            what: "--restore-at needs --restore-from".into(),
        }),
        None => Ok(()),
        Some(_) if data.join(IDENTITY).exists() => {
            let data = data.display();
            info!("{data} already belongs to a node, so --restore-from restores nothing");
            Ok(())
        }
        Some(source) => restore(settings, source).map_err(failed),
    }
}

fn restore(settings: &NodeSettings, source: &str) -> Result<(), Failure> {
    if !settings.seeds.is_empty() || settings.discover.is_some() || settings.members.len() > 1 {
        return Err(
            "--restore-from bootstraps a cluster of one: start one node with it and \
                    without --join, --discover and --cluster, and the others with --join"
                .into(),
        );
    }
    let backup = &settings.backup;
    let at = backup
        .restore_at
        .as_deref()
        .map(Moment::parse)
        .transpose()?;
    let archive = Archive::open(&source.parse::<Location>()?, backup.key_file.as_deref())?;
    let databases = archive.databases(at)?;
    let directory = settings.data.join(RESTORING);
    if storage::is_in_use(&directory) {
        return Err(format!("another node is restoring into {}", directory.display()).into());
    }
    if directory.exists() {
        std::fs::remove_dir_all(&directory)?;
    }
    DirBuilder::new()
        .mode(0o700)
        .recursive(true)
        .create(&directory)?;
    let node = NodeSettings {
        data: directory.clone(),
        listen: None,
        http: None,
        members: Vec::new(),
        shards: settings.shards.or(Some(archive.manifests[0].shards)),
        ..settings.clone()
    }
    .start()?;
    let router = Router::new(node.handle().clone());
    let file = directory.join("download");
    for name in &databases {
        let mut reported = Instant::now();
        let restored = archive.restore(name, at, &file, |done, total| {
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                info!("downloading {name}: {} %", 100 * done / total.max(1));
            }
        })?;
        router.restore(name, &file, false)?;
        std::fs::remove_file(&file)?;
        info!("restored {name} as of {}", restored.moment);
    }
    drop(router);
    node.stop()?;
    // They differ if a takeover was interrupted.
    for cluster in BTreeSet::from_iter(archive.manifests.iter().map(|it| it.cluster)) {
        predecessors::add(&directory, cluster)?;
    }
    std::fs::rename(&directory, settings.data.join(RESTORED))?;
    Ok(install(&settings.data)?)
}

/// Moves a complete restore into place, if there is one. It can continue after a crash.
fn install(data: &Path) -> io::Result<()> {
    let restored = data.join(RESTORED);
    if !restored.join(IDENTITY).exists() || data.join(IDENTITY).exists() {
        return Ok(());
    }
    let sync = || File::open(data)?.sync_all();
    sync()?;
    for entry in restored.read_dir()? {
        let name = entry?.file_name();
        if name == predecessors::FILE || name.to_string_lossy().starts_with("shard-") {
            std::fs::rename(restored.join(&name), data.join(&name))?;
        }
    }
    sync()?;
    std::fs::rename(restored.join(IDENTITY), data.join(IDENTITY))?;
    sync()?;
    std::fs::remove_dir_all(restored)
}
