//! The worker threads for long-running statements.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringlite_replica::request::StopReason;

use super::AWAY_MAX;
pub(crate) use super::limits::SQL_BYTES_MAX;
use super::run::{Paused, Resumed, Returned};
use super::watch::allocations;
use crate::machine::cores::WorkerCores;

/// After so long another paused run gets the thread, if one waits: no statement waits for the end
/// of another one.
const SLICE: Duration = Duration::from_millis(5);
/// Where a worker shares a core with some node's executor, the executor comes first.
const NICENESS: i32 = 10;
/// Workers that have taken no waiting run for this long get a spare one beside them.
const STUCK_TIME: Duration = Duration::from_millis(20);
const SPARES_MAX: usize = 32;

/// What comes back from a worker.
pub enum Back {
    /// A run that has ended.
    Returned(Returned),
    /// A run that has to go on on the shard's core for a moment.
    WantsCore(Paused),
    /// A run that panicked, which is a bug.
    Panicked,
}

#[derive(Default)]
struct Jobs {
    /// Runs that have just left the core. Most of them end within one slice, so they come first.
    fresh: VecDeque<Paused>,
    /// Runs that have used up a slice.
    long: VecDeque<Paused>,
    /// When one of these was last taken.
    long_taken: Option<Instant>,
    /// How many slices have begun.
    slices: u64,
    /// No thread waits for more.
    is_closed: bool,
}

impl Jobs {
    fn is_empty(&self) -> bool {
        self.fresh.is_empty() && self.long.is_empty()
    }

    fn take(&mut self) -> Option<Paused> {
        let is_due = |taken: Instant| taken.elapsed() >= 2 * SLICE;
        let takes_long = self.fresh.is_empty() || self.long_taken.is_none_or(is_due);
        let paused = match takes_long && !self.long.is_empty() {
            true => {
                self.long_taken = Some(Instant::now());
                self.long.pop_front()?
            }
            false => self.fresh.pop_front()?,
        };
        self.slices += 1;
        if self.is_closed {
            paused.stop(StopReason::Interrupted);
        }
        Some(paused)
    }
}

struct Queue {
    jobs: Mutex<Jobs>,
    filled: Condvar,
    back: flume::Sender<Back>,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next paused run, waited for; none once the queue is closed and empty.
    fn pop(&self) -> Option<Paused> {
        let is_idle = |jobs: &mut Jobs| jobs.is_empty() && !jobs.is_closed;
        let jobs = self.filled.wait_while(self.lock(), is_idle);
        jobs.unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The life of a regular worker.
    fn work(&self) {
        while let Some(paused) = self.pop() {
            self.run_slice(paused);
        }
    }

    /// The life of a spare worker, which ends as soon as another worker takes runs again.
    fn relieve(&self, mut slices: u64) {
        loop {
            let mut jobs = self.lock();
            let paused = (jobs.slices == slices).then(|| jobs.take()).flatten();
            slices = jobs.slices;
            drop(jobs);
            match paused {
                Some(paused) => self.run_slice(paused),
                None => return,
            }
        }
    }

    fn run_slice(&self, paused: Paused) {
        let resumed = std::panic::catch_unwind(AssertUnwindSafe(|| paused.resume(SLICE)));
        let back_with = match resumed {
            Ok(Resumed::Paused(paused)) => {
                let mut jobs = self.lock();
                // The core has counted only the runs that it knew to be long.
                if jobs.long.len() >= AWAY_MAX && paused.stopper.watch.is_heavy() {
                    paused.stop(StopReason::TooManyLong);
                }
                jobs.long.push_back(paused);
                drop(jobs);
                return self.filled.notify_one();
            }
            Ok(Resumed::WantsCore(paused)) => Back::WantsCore(paused),
            Ok(Resumed::Returned(returned)) => Back::Returned(returned),
            Err(_) => Back::Panicked,
        };
        // A shard that has stopped wants nothing back; the session ends here.
        drop(self.back.send(back_with));
    }
}

/// A pool of threads that run paused runs to their end, a slice at a time. Dropping it waits for
/// all of them; the runs should have been stopped before.
pub(crate) struct Workers {
    queue: Arc<Queue>,
    cores: WorkerCores,
    threads: Vec<JoinHandle<()>>,
    spares: Vec<JoinHandle<()>>,
    /// The count of slices at the last tick, and since when runs have waited at that count.
    waiting_since: Option<(u64, Instant)>,
}

impl Workers {
    /// Starts the threads for the shard on the calling thread; each run's end is sent to `back`.
    pub(crate) fn start(cores: &WorkerCores, back: &flume::Sender<Back>) -> std::io::Result<Self> {
        allocations::enable_on_this_thread();
        let mut workers = Self {
            queue: Arc::new(Queue {
                jobs: Mutex::default(),
                filled: Condvar::new(),
                back: back.clone(),
            }),
            cores: cores.clone(),
            threads: Vec::new(),
            spares: Vec::new(),
            waiting_since: None,
        };
        for number in 1..=cores.count() {
            let thread = workers.spawn(format!("ringlite-sql-{number}"), Queue::work)?;
            workers.threads.push(thread);
        }
        Ok(workers)
    }

    fn spawn(
        &self,
        name: String,
        life: impl FnOnce(&Queue) + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let (queue, cores) = (Arc::clone(&self.queue), self.cores.clone());
        std::thread::Builder::new().name(name).spawn(move || {
            let _logs = cores.settle();
            stand_back();
            allocations::enable_on_this_thread();
            life(&queue);
        })
    }

    /// Hands a run over.
    pub(crate) fn take_over(&self, paused: Paused) {
        self.queue.lock().fresh.push_back(paused);
        self.queue.filled.notify_one();
    }

    /// Starts a spare worker if runs wait while all workers are in calls that cannot pause, such
    /// as a `LIKE` on a huge text.
    pub(crate) fn tick(&mut self) {
        let jobs = self.queue.lock();
        let slices = (!jobs.is_empty()).then_some(jobs.slices);
        drop(jobs);
        self.waiting_since = slices.map(|slices| match self.waiting_since {
            Some(before) if before.0 == slices => before,
            _ => (slices, Instant::now()),
        });
        let is_stuck = |(_, since): &mut (u64, Instant)| since.elapsed() >= STUCK_TIME;
        let Some((slices, _)) = self.waiting_since.take_if(is_stuck) else {
            return;
        };
        self.spares.retain(|spare| !spare.is_finished());
        if self.spares.len() < SPARES_MAX {
            // If no thread can be started, a later tick tries again.
            let spare = self.spawn("ringlite-sql-+".into(), move |queue| queue.relieve(slices));
            self.spares.extend(spare);
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.queue.lock().is_closed = true;
        self.queue.filled.notify_all();
        for thread in self.spares.drain(..).chain(self.threads.drain(..)) {
            // It catches the panics of what it runs.
            let _ = thread.join();
        }
    }
}

fn stand_back() {
    let thread = rustix::thread::gettid();
    if let Err(error) = rustix::process::setpriority_process(Some(thread), NICENESS) {
        warn!("cannot lower the priority of long statements: {error}");
    }
}
