//! The continuous backup of a running node. Each shard has two threads: the writer backs up new
//! states, and maintenance compacts and deletes old files.

mod claim;
mod compaction;
mod context;
mod maintenance;
mod retention;
mod tracked;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flume::RecvTimeoutError;
use ringlite_node::startup::{BackupSettings, NodeError, NodeHandle, NodeSettings, RunningNode};
use ringlite_store::{Location, Store};

use self::context::{Context, ShardBackup};
use self::writer::Writer;
use crate::moment::Moment;

/// How long a stopping node waits for the backup of its last changes.
const LAST_ROUND_TIME_MAX: Duration = Duration::from_secs(3);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const SHARDS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Below that of commits, and high enough to keep up on a saturated machine.
const NICENESS: i32 = 10;

/// A backup whose settings have been checked.
pub(crate) struct Backup {
    store: Store,
    settings: BackupSettings,
    scratch: PathBuf,
    started: Moment,
}

impl Backup {
    /// Makes no request, since a node has to start while its store is unreachable.
    pub(crate) fn prepare(node: &NodeSettings) -> Result<Option<Self>, NodeError> {
        let invalid = |what: String| NodeError::Settings { what };
        let settings = node.backup.clone();
        check(&settings).map_err(|what| invalid(what.to_owned()))?;
        let Some(destination) = &settings.destination else {
            return Ok(None);
        };
        let temporary = node.data.join("tmp");
        let scratch = temporary.join("backup");
        let store = (destination.parse::<Location>())
            .and_then(|location| Store::open(&location, settings.key_file.as_deref(), &scratch))
            .map_err(|error| invalid(format!("--backup-to: {error}")))?;
        if store.location().is_within(&temporary) {
            return Err(invalid(format!(
                "--backup-to: {} is for temporary files, which the node deletes; choose another \
                 directory",
                temporary.display()
            )));
        }
        Ok(Some(Self {
            store,
            settings,
            scratch,
            started: Moment::now(),
        }))
    }

    pub(crate) fn start(self, node: &RunningNode) -> Result<(), NodeError> {
        let failed = |error| NodeError::Settings {
            what: format!("cannot start the backup: {error}"),
        };
        clear(&self.scratch).map_err(failed)?;
        let handle = node.handle().clone();
        let context = Context::new(self.store, self.settings, self.scratch, self.started);
        let context = Arc::new(context);
        let reported = Arc::clone(&context);
        handle.shards.set_backup(move || reported.status());

        // Neither channel carries a message: each signals by disconnecting.
        let (stop, stopping) = flume::bounded::<()>(0);
        let (running, stopped) = flume::bounded::<()>(0);
        let cancelled = Arc::clone(&context);
        node.before_stop(move |stop_shards| {
            drop(stop);
            // Without a thread the shards stop immediately.
            drop(ringlite_vfs::spawn_aside("ringlite-backup", move || {
                if stopped.recv_timeout(LAST_ROUND_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
                    warn!("stopping before the last changes are backed up");
                }
                cancelled.cancel();
                drop(stop_shards);
            }));
        });
        let thread = std::thread::Builder::new().name("ringlite-backup".into());
        let started = thread.spawn(move || run(&context, &handle, &stopping, running));
        started.map(drop).map_err(failed)
    }
}

fn check(settings: &BackupSettings) -> Result<(), &'static str> {
    let intervals = [
        settings.interval,
        settings.coarse_interval,
        settings.full_interval,
    ];
    if intervals.iter().any(|interval| *interval < INTERVAL_MIN) {
        return Err("each --backup-...interval must be at least 1s");
    }
    if settings.retention.is_zero() {
        return Err("--backup-retention must be more than 0: give a long time to keep everything");
    }
    let default = BackupSettings::default();
    // The default gives way to a shorter retention.
    if settings.fine_retention > settings.retention
        && settings.fine_retention != default.fine_retention
    {
        return Err("--backup-fine-retention exceeds --backup-retention: raise that one too");
    }
    // Full copies are made at coarse moments.
    if settings.full_interval < settings.coarse_interval
        && settings.full_interval != default.full_interval
    {
        return Err("--backup-full-interval is below --backup-coarse-interval: lower that one too");
    }
    let times = |it: &BackupSettings| {
        [
            it.interval,
            it.coarse_interval,
            it.full_interval,
            it.fine_retention,
            it.retention,
        ]
    };
    if settings.destination.is_none() && times(settings) != times(&default) {
        return Err("the intervals and retention of a backup need --backup-to");
    }
    let has_backup = settings.destination.is_some() || settings.restore_from.is_some();
    match settings.key_file.is_some() && !has_backup {
        true => Err("--backup-key needs --backup-to or --restore-from"),
        false => Ok(()),
    }
}

/// Removes what a crash has left.
fn clear(scratch: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(scratch) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => std::fs::create_dir_all(scratch),
    }
}

/// Runs the threads of all shards. They inherit this thread's cores and priority.
fn run(
    context: &Context,
    node: &NodeHandle,
    stopping: &flume::Receiver<()>,
    running: flume::Sender<()>,
) {
    let _logs = node.cores.settle();
    let thread = rustix::thread::gettid();
    if let Err(error) = rustix::process::setpriority_process(Some(thread), NICENESS) {
        warn!("cannot lower the priority of the backup: {error}");
    }
    while node.shards.all().is_none() {
        if stopping.is_disconnected() || node.has_stopped() {
            return;
        }
        std::thread::sleep(SHARDS_POLL_INTERVAL);
    }
    let handles = node.shards.all().unwrap_or_default();
    let shards = (0..).zip(handles).map(|(number, handle)| {
        ShardBackup::new(context, handle.clone(), number, handles.len() as u32)
    });
    let shards: Vec<_> = shards.collect();
    std::thread::scope(|threads| {
        for shard in &shards {
            let running = running.clone();
            threads.spawn(move || {
                let _logs = node.cores.logs();
                Writer::new(shard, &node.data).run(stopping);
                drop(running);
            });
            threads.spawn(move || {
                let _logs = node.cores.logs();
                maintenance::run(shard, stopping);
            });
        }
        drop(running);
    });
}
