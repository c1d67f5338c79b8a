//! What the threads of a node's backup share.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use ringlite_node::shard::handles::ShardHandle;
use ringlite_node::startup::BackupSettings;
use ringlite_object_store::{Store, StoreError, Version};
use ringlite_os::lock;
use ringlite_protocol::status::BackupStatus;
use ringlite_replica::Status;
use ringlite_runtime::boot_clock::uptime;

use super::stopwatch::Stopwatch;
use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::Manifest;
use crate::moment::Moment;

/// Databases that are uploaded or compacted concurrently, since each request waits for the network.
const THREADS_MAX: usize = 8;
/// A state that took longer to confirm and pin, as in a paused process, is too old for its moment.
pub(super) const PIN_TIME_MAX: Duration = Duration::from_secs(1);
/// An object counts as lost once it has been unreadable so often, and for this long or for the
/// coarse interval, while the manifest was readable.
const READ_FAILURES_MAX: u32 = 3;
const UNREADABLE_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Context {
    pub(super) store: Store,
    pub(super) settings: BackupSettings,
    pub(super) scratch: PathBuf,
    /// The uptime at the node's start. The age counts from here while no stored state is known.
    pub(super) started: Duration,
    is_cancelled: AtomicBool,
    /// How often any shard has found its manifest changed or missing.
    pub(super) conflict_count: AtomicU64,
    /// For each shard that this node is responsible for, how complete its backup is.
    progress: Mutex<BTreeMap<u32, Progress>>,
    errors: Mutex<BTreeMap<(u32, Task), String>>,
}

#[derive(Clone, Copy)]
pub(super) struct Progress {
    /// The backup's age at the uptime `at`.
    pub(super) age: Duration,
    pub(super) at: Duration,
    /// Whether the last round of a stop has succeeded.
    pub(super) is_final: bool,
}

impl Progress {
    pub(super) fn complete_at(at: Duration) -> Self {
        let (age, is_final) = (Duration::ZERO, false);
        Self { age, at, is_final }
    }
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
        started: Duration,
    ) -> Self {
        Self {
            store,
            settings,
            scratch,
            started,
            is_cancelled: AtomicBool::new(false),
            conflict_count: AtomicU64::new(0),
            progress: Mutex::default(),
            errors: Mutex::default(),
        }
    }

    pub(super) fn status(&self) -> BackupStatus {
        let age = |it: &Progress| it.age + uptime().saturating_sub(it.at);
        let oldest = lock(&self.progress).values().map(age).max();
        let counts = self.store.counts();
        BackupStatus {
            destination: self.store.location().to_string(),
            age_seconds: oldest.map(|age| age.as_secs_f64()),
            error: lock(&self.errors).values().next().cloned(),
            requests: counts.requests,
            uploaded_bytes: counts.uploaded_bytes,
        }
    }

    /// Whether a round is overdue without having failed, as on a share that hangs.
    pub(super) fn is_stalled(&self) -> bool {
        let is_overdue = |it: &Progress| uptime().saturating_sub(it.at) > self.settings.interval;
        let is_overdue = lock(&self.progress).values().any(is_overdue);
        is_overdue && lock(&self.errors).is_empty()
    }

    /// The shards whose last changes this node has failed to back up in a stop, with the reason.
    pub(super) fn unfinished(&self) -> Vec<(u32, String)> {
        let (progress, errors) = (lock(&self.progress).clone(), lock(&self.errors));
        let unfinished = progress.into_iter().filter(|(_, it)| !it.is_final);
        let reason = |shard| match errors.get(&(shard, Task::Writing)) {
            Some(error) => error.clone(),
            None => "the last upload has not finished in time".to_owned(),
        };
        unfinished
            .map(|(shard, _)| (shard, reason(shard)))
            .collect()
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
        if self.is_cancelled.load(Ordering::Relaxed) {
            Err(Error::Unavailable)
        } else {
            Ok(())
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
    /// The same, but also after the claim has ended.
    written: Mutex<Option<Arc<Manifest>>>,
    stopwatch: Mutex<Stopwatch>,
    /// By job and timeline: the object that it cannot read, since when, and how often.
    read_failures: Mutex<BTreeMap<String, (String, Instant, u32)>>,
}

impl<'a> ShardBackup<'a> {
    pub(super) fn new(context: &'a Context, handle: ShardHandle, number: u32, shards: u32) -> Self {
        Self {
            context,
            handle,
            number,
            shards,
            claimed: Mutex::default(),
            written: Mutex::default(),
            stopwatch: Mutex::default(),
            read_failures: Mutex::default(),
        }
    }

    pub(super) fn replica_status(&self) -> Result<Status> {
        block_on(self.handle.status()).ok_or(Error::Unavailable)
    }

    pub(super) fn manifest(&self) -> Option<Arc<Manifest>> {
        Some(Arc::clone(&lock(&self.claimed).as_ref()?.0))
    }

    pub(super) fn last_written(&self) -> Option<Arc<Manifest>> {
        lock(&self.written).clone()
    }

    pub(super) fn stopwatch(&self) -> Stopwatch {
        *lock(&self.stopwatch)
    }

    pub(super) fn set_stopwatch(&self, stopwatch: Stopwatch) {
        *lock(&self.stopwatch) = stopwatch;
    }

    /// The moment that has certainly been reached, whatever the wall clock shows.
    pub(super) fn now(&self, manifest: &Manifest) -> Moment {
        let stopwatch = self.stopwatch();
        if stopwatch.newest == manifest.newest {
            stopwatch.at(uptime()).earliest
        } else {
            manifest.newest
        }
    }

    /// Ends the claim unless the store responds, with the manifest that this node has written.
    pub(super) fn check_claim(&self) -> Result<()> {
        let mut claimed = lock(&self.claimed);
        let own = claimed.take().ok_or(Error::Unavailable)?;
        let key = layout::manifest(self.number);
        if self
            .context
            .store
            .load(&key)?
            .is_none_or(|(_, version)| version != own.1)
        {
            let object = self.context.store.describe(&key);
            return Err(StoreError::Conflict { object }.into());
        }
        *claimed = Some(own);
        Ok(())
    }

    /// Turns a job's persistent failure to read one object, such as an archived one, into damage.
    pub(super) fn escalate(&self, job: String, outcome: Result<()>) -> Result<()> {
        let earlier = lock(&self.read_failures).remove(&job);
        let damage = match outcome {
            Err(Error::Unreadable(damage)) if self.check_claim().is_ok() => damage,
            outcome => return outcome,
        };
        let earlier = earlier.filter(|(object, ..)| *object == damage.object);
        let (since, count) = earlier.map_or((Instant::now(), 1), |it| (it.1, it.2 + 1));
        let time_max = UNREADABLE_TIME_MAX.min(self.context.settings.coarse_interval);
        if count >= READ_FAILURES_MAX && since.elapsed() >= time_max {
            return Err(damage.into());
        }
        lock(&self.read_failures).insert(job, (damage.object.clone(), since, count));
        Err(Error::Unreadable(damage))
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

    fn swap(
        &self,
        mut new: Manifest,
        version: Option<&Version>,
    ) -> Result<(Arc<Manifest>, Version)> {
        new.clock.seen = self.now(&new);
        let key = layout::manifest(self.number);
        let version = self.context.store.swap(&key, version, &new.encode())?;
        let new = Arc::new(new);
        *lock(&self.written) = Some(Arc::clone(&new));
        Ok((new, version))
    }

    /// Changes how complete the backup is; `None` if another node is responsible.
    pub(super) fn set_progress(&self, change: impl FnOnce(Option<Progress>) -> Option<Progress>) {
        let mut all = lock(&self.context.progress);
        let changed = change(all.remove(&self.number));
        all.extend(changed.map(|progress| (self.number, progress)));
    }

    /// Publishes the outcome of a task, and logs when it starts or stops failing.
    pub(super) fn report(&self, task: Task, error: Option<&Error>) {
        // A conflict only means that the manifest has to be read again.
        let is_conflict = matches!(error, Some(Error::Store(StoreError::Conflict { .. })));
        if is_conflict {
            self.context.conflict_count.fetch_add(1, Ordering::Relaxed);
        }
        let is_passing = is_conflict || matches!(error, Some(Error::Unavailable));
        if is_passing || self.context.check_running().is_err() {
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

/// As [`in_parallel`], but no job starts after the first failure, which is returned
/// after the results of the successful jobs.
pub(super) fn try_in_parallel<Job: Send, Done: Send>(
    jobs: Vec<Job>,
    work: impl Fn(Job) -> Result<Done> + Sync,
) -> (Vec<Done>, Result<()>) {
    let has_failed = AtomicBool::new(false);
    let results = in_parallel(jobs, THREADS_MAX, |job| {
        let result = (!has_failed.load(Ordering::Relaxed)).then(|| work(job))?;
        has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        Some(result)
    });
    let (mut done, mut outcome) = (Vec::new(), Ok(()));
    for result in results.into_iter().flatten() {
        outcome = outcome.and(result.map(|it| done.push(it)));
    }
    (done, outcome)
}
