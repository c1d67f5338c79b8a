//! The continuous backup of a running node. Each shard has two threads: the writer backs up new
//! states, and maintenance compacts and deletes old files.

mod audit;
mod claim;
mod compaction;
mod context;
mod destination;
mod maintenance;
mod retention;
mod settings;
mod stop;
mod stopwatch;
mod tracked;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ringlite_node::startup::{BackupSettings, NodeError, NodeHandle, NodeSettings, RunningNode};
use ringlite_object_store::{Location, Store};

use self::context::{Context, ShardBackup};
pub use self::destination::has_had_destination;
use self::writer::Writer;

const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STALLED_CHECKS_MAX: u64 = 45;
const SHARDS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A backup whose settings have been checked.
pub(crate) struct Backup {
    store: Store,
    settings: BackupSettings,
    scratch: PathBuf,
    started: Duration,
}

impl Backup {
    /// Makes no request, since a node has to start while its store is unreachable.
    pub(crate) fn prepare(node: &NodeSettings) -> Result<Option<Self>, NodeError> {
        let invalid = |what: String| NodeError::Settings { what };
        let settings = node.backup.clone();
        settings::check(&settings).map_err(|what| invalid(what.to_owned()))?;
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
            started: ringlite_runtime::boot_clock::uptime(),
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
        stop::register(node, Arc::clone(&context), stop, stopped);
        let thread = std::thread::Builder::new().name("ringlite-backup".into());
        let started = thread.spawn(move || run(&context, &handle, &stopping, running));
        started.map(drop).map_err(failed)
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
    let _logs = node.cores.move_thread();
    ringlite_runtime::machine::priority::lower_for_background();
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
                Writer::new(shard, node, stopping).run();
                drop(running);
            });
            threads.spawn(move || {
                let _logs = node.cores.logs();
                maintenance::run(shard, stopping);
            });
        }
        drop(running);
        report_stalls(context, node, stopping);
    });
}

/// The other threads cannot, since they are the ones that hang.
fn report_stalls(context: &Context, node: &NodeHandle, stopping: &flume::Receiver<()>) {
    let mut checks = 0;
    while stopping.recv_timeout(STALL_CHECK_INTERVAL) == Err(flume::RecvTimeoutError::Timeout)
        && !node.has_stopped()
    {
        checks = if context.is_stalled() { checks + 1 } else { 0 };
        let warning = "the continuous backup is behind: its store is slow or hangs, or the upload \
                       is large";
        let warnings = (checks >= STALLED_CHECKS_MAX).then(|| warning.to_owned());
        node.shards
            .set_warnings("backup stall", Vec::from_iter(warnings));
    }
}
