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

use ringlite_log::predecessors;
use ringlite_node::startup::{BackupSettings, NodeError, NodeHandle, NodeSettings};
use ringlite_object_store::{Location, Store};
use ringlite_os::duration_units::minutes_warning;
use ringlite_os::whole_file::WholeFile;
use ringlite_users::USERS_DATABASE;

use crate::archive::Archive;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::moment::At;
use crate::ownership::RELEASED;

/// Creates the database of this name on a node, from a SQLite file.
pub type CreateDatabase = fn(&NodeHandle, &str, &Path) -> ringlite_types::Result<()>;

const RESTORING: &str = "restoring";
/// The name of that subdirectory once it is complete.
const RESTORED: &str = "restored";
/// The file that makes a directory that of a node.
const IDENTITY: &str = "identity";
/// Lists the databases that could not be restored. The node warns while it exists.
const OMITTED: &str = "not-restored";
const OMITTED_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An object that fails so often while the manifest is readable is given up.
const READ_ATTEMPTS_MAX: usize = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

type Failure = Box<dyn std::error::Error>;

pub(crate) fn restore_if_new(
    settings: &NodeSettings,
    create: CreateDatabase,
) -> Result<(), NodeError> {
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
        Some(_) if data.join(IDENTITY).exists() || ringlite_log::has_been_used(data) => {
            let data = data.display();
            info!(
                "{data} already belongs to a node, so --restore-from restores nothing: remove the \
                 option, or to restore again, use an empty directory"
            );
            Ok(())
        }
        Some(source) => restore(settings, source, create).map_err(failed),
    }
}

fn restore(settings: &NodeSettings, source: &str, create: CreateDatabase) -> Result<(), Failure> {
    if !settings.seeds.is_empty() || settings.discover.is_some() || settings.members.len() > 1 {
        return Err(
            "--restore-from bootstraps a cluster of one: start one node with it and \
                    without --join, --discover and --cluster, and the others with --join"
                .into(),
        );
    }
    if settings.management.waits_to_be_added() {
        return Err("only the node that bootstraps the cluster can restore a backup".into());
    }
    let backup = &settings.backup;
    let at = backup.restore_at.as_deref().map(At::parse).transpose()?;
    if let Some(warning) = backup.restore_at.as_deref().and_then(minutes_warning) {
        warn!("restore-at: {warning}");
    }
    let archive = Archive::open(&source.parse::<Location>()?, backup.key_file.as_deref())?;
    let databases = archive.databases(at.as_ref())?;
    let users_shard = ringlite_types::shard_of(USERS_DATABASE, archive.manifests[0].shards);
    if let Some(problem) = archive.unreadable.get(&users_shard) {
        return Err(problem.as_str().into());
    }
    let released = released_owners(backup)?;
    let directory = settings.data.join(RESTORING);
    if ringlite_log::stays_in_use(&directory) {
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
        listener: None,
        http: None,
        members: Vec::new(),
        shards: settings.shards.or(Some(archive.manifests[0].shards)),
        ..settings.clone()
    }
    .start()?;
    let create = |name: &str, file: &Path| create(node.handle(), name, file);
    let omitted = restore_databases(&archive, &databases, at.as_ref(), create, &directory)?;
    node.stop()?;
    if !omitted.is_empty() {
        let mut file = WholeFile::create(&directory.join(OMITTED))?;
        file.write((omitted.join("\n") + "\n").as_bytes())?;
        file.finish()?;
    }
    // They differ if a takeover was interrupted.
    for cluster in BTreeSet::from_iter(archive.manifests.iter().map(Manifest::last_owner)) {
        predecessors::add(&directory, cluster)?;
    }
    predecessors::keep_backups(&directory, &released)?;
    std::fs::rename(&directory, settings.data.join(RESTORED))?;
    Ok(install(&settings.data)?)
}

/// The last owners of the new cluster's backup destination. Fails if they have not released it. An
/// unreadable one does not prevent a restore, since the backup reports that.
fn released_owners(backup: &BackupSettings) -> Result<Vec<u64>, Failure> {
    let Some(destination) = &backup.destination else {
        return Ok(Vec::new());
    };
    let (location, key) = (destination.parse::<Location>()?, backup.key_file.as_deref());
    let store = Store::open(&location, key, &std::env::temp_dir()).ok();
    let load = |shard| Some(Manifest::load(store.as_ref()?, shard).ok()??.0);
    let Some(first) = load(0) else {
        return Ok(Vec::new());
    };
    if first.cluster == RELEASED {
        let manifests = (0..first.shards).filter_map(load);
        return Ok(manifests.map(|it| it.last_owner()).collect());
    }
    let key = key.map(|file| format!(" --key '{}'", file.display()));
    Err(format!(
        "--backup-to {location} belongs to another cluster. For a test, use another destination. \
         If this node has lost its disk, replace --restore-from with --join. If that cluster is \
         gone for good, first run: ringlite archive release '{location}'{}",
        key.unwrap_or_default()
    )
    .into())
}

/// Returns the problems of the databases that it omits. It never omits the users, or everything.
fn restore_databases(
    archive: &Archive,
    databases: &[String],
    at: Option<&At>,
    create: impl Fn(&str, &Path) -> ringlite_types::Result<()>,
    directory: &Path,
) -> Result<Vec<String>, Failure> {
    let (file, mut has_any) = (directory.join("download"), false);
    let mut omitted = Vec::from_iter(archive.unreadable_shards());
    for name in databases {
        match download(archive, name, at, &file) {
            Ok(moment) => {
                create(name, &file)?;
                std::fs::remove_file(&file)?;
                info!("restored {name} as of {moment}");
                has_any |= name != USERS_DATABASE;
            }
            Err(Error::Damaged(damage)) if name != USERS_DATABASE => {
                error!("cannot restore {name}: {damage}");
                omitted.push(format!("{name}: {damage}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if has_any || omitted.is_empty() {
        Ok(omitted)
    } else {
        Err(omitted.swap_remove(0).into())
    }
}

fn download(archive: &Archive, name: &str, at: Option<&At>, file: &Path) -> Result<At, Error> {
    let (mut reported, mut attempts) = (Instant::now(), 1);
    loop {
        let restored = archive.restore(name, at, file, |done, total| {
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                info!("downloading {name}: {} %", 100 * done / total.max(1));
            }
        });
        let Err(Error::Unreadable(damage)) = restored else {
            return restored.map(|it| it.moment);
        };
        Manifest::load(&archive.store, archive.manifests[0].shard)?;
        if attempts == READ_ATTEMPTS_MAX {
            return Err(damage.into());
        }
        attempts += 1;
    }
}

/// The names of the databases in a data directory's list of omitted ones.
pub(crate) fn omitted_databases(data: &Path) -> BTreeSet<String> {
    let list = std::fs::read_to_string(data.join(OMITTED)).unwrap_or_default();
    let names = list.lines().filter_map(|line| line.split_once(": "));
    names.map(|(name, _)| name.to_owned()).collect()
}

/// Shows a warning until the operator has deleted the list of omitted databases.
pub(crate) fn report_omitted(node: &NodeHandle) {
    let (node, file) = (node.clone(), node.data.join(OMITTED));
    if !file.exists() {
        return;
    }
    let warning = format!(
        "--restore-from has omitted databases, which the file {OMITTED} in the data directory \
         lists: restore them with `ringlite archive restore --into`, then delete that file"
    );
    node.shards.set_warnings("restore", vec![warning]);
    drop(ringlite_vfs::spawn_aside("ringlite-backup", move || {
        while file.exists() && !node.has_stopped() {
            std::thread::sleep(OMITTED_POLL_INTERVAL);
        }
        node.shards.set_warnings("restore", Vec::new());
    }));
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
        if [predecessors::FILE, predecessors::KEEP_BACKUP, OMITTED]
            .iter()
            .any(|it| name == *it)
            || name.to_string_lossy().starts_with("shard-")
        {
            std::fs::rename(restored.join(&name), data.join(&name))?;
        }
    }
    sync()?;
    std::fs::rename(restored.join(IDENTITY), data.join(IDENTITY))?;
    sync()?;
    std::fs::remove_dir_all(restored)
}
