//! What the threads of a node's backup share.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_lite::future::block_on;
use ringlite_node::shard::handles::ShardHandle;
use ringlite_node::startup::BackupSettings;
use ringlite_node::status::BackupStatus;
use ringlite_replica::Status;
use ringlite_store::{Store, Version};

use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::Manifest;
use crate::moment::Moment;

/// Databases that are uploaded or compacted concurrently, since each request waits for the network.
const THREADS_MAX: usize = 8;
/// A state that took longer to confirm and pin, as in a paused process, is too old for its moment.
pub(super) const PIN_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) struct Context {
    pub(super) store: Store,
    pub(super) settings: BackupSettings,
    pub(super) scratch: PathBuf,
    /// When the node started. The age counts from here while no stored state is known.
    pub(super) started: Moment,
    is_cancelled: AtomicBool,
    /// For each shard that this node is responsible for, when its backup was last complete.
    complete_at: Mutex<BTreeMap<u32, Moment>>,
    errors: Mutex<BTreeMap<(u32, Task), String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Writing,
    Maintenance,
}

impl Context {
    pub(super) fn new(
        store: Store,
        settings: BackupSettings,
        scratch: PathBuf,
        started: Moment,
    ) -> Self {
        Self {
            store,
            settings,
            scratch,
            started,
            is_cancelled: AtomicBool::new(false),
            complete_at: Mutex::default(),
            errors: Mutex::default(),
        }
    }

    pub(super) fn status(&self) -> BackupStatus {
        let oldest = lock(&self.complete_at).values().min().copied();
        let counts = self.store.counts();
        BackupStatus {
            destination: self.store.location().to_string(),
            age_seconds: oldest.map(|moment| Moment::now().since(moment).as_secs_f64()),
            error: lock(&self.errors).values().next().cloned(),
            requests: counts.requests,
            uploaded_bytes: counts.uploaded_bytes,
        }
    }

    /// The disk looks far from full once the temporary files are gone, so that case needs a remedy.
    fn describe(&self, error: &Error) -> String {
        match error {
            Error::Local(cause) if cause.kind() == io::ErrorKind::StorageFull => format!(
                "its temporary files do not fit into {}: free some space; the first upload needs \
                 as much as the databases",
                self.scratch.display()
            ),
            error => error.to_string(),
        }
    }

    /// Makes all work in progress fail soon.
    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        self.store.cancel();
    }

    pub(super) fn check_running(&self) -> Result<()> {
        match self.is_cancelled.load(Ordering::Relaxed) {
            true => Err(Error::Unavailable),
            false => Ok(()),
        }
    }
}

/// The backup of one shard.
pub(super) struct ShardBackup<'a> {
    pub(super) context: &'a Context,
    pub(super) handle: ShardHandle,
    pub(super) number: u32,
    pub(super) shards: u32,
    /// The manifest as this node has last written it; `None` unless it is the writer.
    claimed: Mutex<Option<(Arc<Manifest>, Version)>>,
}

impl<'a> ShardBackup<'a> {
    pub(super) fn new(context: &'a Context, handle: ShardHandle, number: u32, shards: u32) -> Self {
        Self {
            context,
            handle,
            number,
            shards,
            claimed: Mutex::default(),
        }
    }

    pub(super) fn replica_status(&self) -> Result<Status> {
        block_on(self.handle.status()).ok_or(Error::Unavailable)
    }

    pub(super) fn manifest(&self) -> Option<Arc<Manifest>> {
        Some(Arc::clone(&lock(&self.claimed).as_ref()?.0))
    }

    /// Replaces the stored manifest of this `version`, and so fences its writer.
    pub(super) fn claim(&self, manifest: Manifest, version: Option<&Version>) -> Result<()> {
        let mut claimed = lock(&self.claimed);
        *claimed = None;
        *claimed = Some(self.swap(manifest, version)?);
        Ok(())
    }

    pub(super) fn release(&self) {
        *lock(&self.claimed) = None;
    }

    /// Changes the manifest, unless `change` fails. After a failure of the store its content is
    /// unknown, so it has to be claimed again.
    pub(super) fn update(&self, change: impl FnOnce(&mut Manifest) -> Result<()>) -> Result<()> {
        let mut claimed = lock(&self.claimed);
        let (manifest, version) = claimed.clone().ok_or(Error::Unavailable)?;
        let mut manifest = Manifest::clone(&manifest);
        change(&mut manifest)?;
        *claimed = None;
        *claimed = Some(self.swap(manifest, Some(&version))?);
        Ok(())
    }

    fn swap(&self, new: Manifest, version: Option<&Version>) -> Result<(Arc<Manifest>, Version)> {
        let key = layout::manifest(self.number);
        let version = self.context.store.swap(&key, version, &new.encode())?;
        Ok((Arc::new(new), version))
    }

    /// Changes when the backup was last complete; `None` if another node is responsible.
    pub(super) fn set_complete_at(&self, change: impl FnOnce(Option<Moment>) -> Option<Moment>) {
        let mut all = lock(&self.context.complete_at);
        let changed = change(all.remove(&self.number));
        all.extend(changed.map(|moment| (self.number, moment)));
    }

    /// Publishes the outcome of a task, and logs when it starts or stops failing.
    pub(super) fn report(&self, task: Task, error: Option<&Error>) {
        if matches!(error, Some(Error::Unavailable)) || self.context.check_running().is_err() {
            return;
        }
        let error = error.map(|error| self.context.describe(error));
        let mut errors = lock(&self.context.errors);
        let before = errors.remove(&(self.number, task));
        let what = match task {
            Task::Writing => "the backup",
            Task::Maintenance => "the maintenance of the backup",
        };
        match (&before, &error) {
            (None, None) => {}
            (Some(_), None) => info!("{what} no longer fails on this node"),
            (None, Some(error)) => error!("{what} has failed, and will be retried: {error}"),
            (Some(_), Some(error)) => debug!("{what} still fails: {error}"),
        }
        errors.extend(error.map(|error| ((self.number, task), error)));
    }
}

/// Calls `work` for each job, on up to so many threads. The results are in no particular order.
pub(super) fn in_parallel<Job: Send, Done: Send>(
    jobs: Vec<Job>,
    threads: usize,
    work: impl Fn(Job) -> Done + Sync,
) -> Vec<Done> {
    let helpers = jobs.len().min(threads).clamp(1, THREADS_MAX) - 1;
    let (jobs, done) = (Mutex::new(jobs), Mutex::new(Vec::new()));
    let next = || lock(&jobs).pop();
    let work_off = || {
        while let Some(job) = next() {
            let result = work(job);
            lock(&done).push(result);
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..helpers {
            // Without another thread this one does more.
            drop(std::thread::Builder::new().spawn_scoped(threads, work_off));
        }
        work_off();
    });
    done.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// As [`in_parallel`], but no job starts after the first failure, which is returned.
pub(super) fn try_in_parallel<Job: Send, Done: Send>(
    jobs: Vec<Job>,
    work: impl Fn(Job) -> Result<Done> + Sync,
) -> Result<Vec<Done>> {
    let has_failed = AtomicBool::new(false);
    let results = in_parallel(jobs, THREADS_MAX, |job| {
        let result = (!has_failed.load(Ordering::Relaxed)).then(|| work(job))?;
        has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        Some(result)
    });
    results.into_iter().flatten().collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
