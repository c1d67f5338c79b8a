//! The worker threads for long-running statements.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_replica::request::StopReason;
use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_runtime::machine::priority;
use ringlite_types::SessionId;

use super::LONG_RUNS_MAX;
pub use super::limits::SQL_BYTES_MAX;
use super::limits::{heap_bytes, heap_limit};
use super::run::{Paused, Resumed, Returned};
use super::watch::allocations;
use super::watch::thread_bound::ExclusionRequest;

/// The time after which a waiting run gets the thread, so that no statement waits for the end of
/// another.
const SLICE: Duration = Duration::from_millis(5);
/// A spare worker starts if no worker has taken a waiting run for this long.
const STUCK_TIME: Duration = Duration::from_millis(20);
const SPARES_MAX: usize = 32;
/// An extra worker for thread-bound runs exits after this long without one.
const EXTRA_IDLE_TIME: Duration = Duration::from_secs(10);
/// While SQLite's heap is more than half full, the oldest run keeps the thread, so that it ends and
/// frees its memory. While the heap also grows, another run gets a slice only this often.
const TURN_WHILE_HIGH: Duration = Duration::from_millis(50);
/// The same above three quarters.
const TURN_WHILE_FULL: Duration = Duration::from_secs(1);

/// A step of a thread-bound run during which the event loop must wait.
pub struct ExclusiveStep {
    pub(super) session: SessionId,
    pub(super) run: u64,
    pub(super) request: ExclusionRequest,
}

/// A message from a worker, or a borrowed connection, to the event loop.
pub enum WorkerEvent {
    /// A run that has ended.
    Returned(Returned),
    /// A run that has to continue briefly on the event loop.
    NeedsEventLoop(Paused),
    /// A thread-bound run that waits for [`super::Sql::wait_for_step`].
    Exclusive(ExclusiveStep),
    /// A run that panicked, which is a bug.
    Panicked,
}

#[derive(Default)]
struct Jobs {
    /// Runs that have just left the event loop. Most end within one slice, so they go first.
    fresh: VecDeque<Paused>,
    /// Runs that have used up a slice.
    long: VecDeque<Paused>,
    /// When a run was last taken from `long`.
    long_taken: Option<Instant>,
    /// When the others last had their turn while memory was short, and the heap's size then.
    last_turn: Option<(Instant, usize)>,
    /// Whether a fresh run had that turn.
    was_turn_fresh: bool,
    /// The number of slices that have started.
    slices: u64,
    /// The number of thread-bound runs that are queued or running.
    bound_runs: usize,
    /// The number of extra workers, which exist so that each such run has a thread.
    extras: usize,
    /// Whether workers exit when the queue is empty.
    is_closed: bool,
}

impl Jobs {
    fn is_empty(&self) -> bool {
        self.fresh.is_empty() && self.long.is_empty()
    }

    fn take(&mut self) -> Option<Paused> {
        let paused = self.take_favoured().or_else(|| self.take_in_turn())?;
        self.slices += 1;
        if self.is_closed {
            paused.stop(StopReason::Interrupted);
        }
        Some(paused)
    }

    fn take_in_turn(&mut self) -> Option<Paused> {
        let is_due = |taken: Instant| taken.elapsed() >= 2 * SLICE;
        let takes_long = self.fresh.is_empty() || self.long_taken.is_none_or(is_due);
        if takes_long && !self.long.is_empty() {
            self.long_taken = Some(Instant::now());
            return self.long.pop_front();
        }
        self.fresh.pop_front()
    }

    /// While memory is short: a run that is about to end or that others wait for, or else the
    /// oldest, unless the others have their turn.
    fn take_favoured(&mut self) -> Option<Paused> {
        let (used, limit) = (heap_bytes(), heap_limit());
        if used <= limit / 2 {
            return None;
        }
        let is_turn = self.last_turn.is_none_or(|(at, used_then)| {
            let turn = if used <= used_then {
                2 * SLICE
            } else if used > limit / 4 * 3 {
                TURN_WHILE_FULL
            } else {
                TURN_WHILE_HIGH
            };
            at.elapsed() >= turn
        });
        if is_turn {
            self.last_turn = Some((Instant::now(), used));
            self.was_turn_fresh ^= true;
            let fresh = self.was_turn_fresh.then(|| self.fresh.pop_front());
            return fresh.flatten().or_else(|| self.long.pop_front());
        }
        let rank = |it: &Paused| {
            (
                !it.stopper.watch.is_stopped(),
                it.stopper.watch.memory_turn.is_awaited(),
                !it.stopper.watch.write_state.writes(),
                it.run,
            )
        };
        let all = self.long.iter().chain(&self.fresh).enumerate();
        let (at, _) = all.min_by_key(|(_, paused)| rank(paused))?;
        match at.checked_sub(self.long.len()) {
            Some(at) => self.fresh.remove(at),
            None => self.long.remove(at),
        }
    }
}

struct Queue {
    jobs: Mutex<Jobs>,
    filled: Condvar,
    back: flume::Sender<WorkerEvent>,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Jobs> {
        lock(&self.jobs)
    }

    /// Waits for the next run. `None` once the queue is closed and empty.
    fn pop(&self) -> Option<Paused> {
        let is_idle = |jobs: &mut Jobs| jobs.is_empty() && !jobs.is_closed;
        let jobs = self.filled.wait_while(self.lock(), is_idle);
        jobs.unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The main loop of a regular worker.
    fn work(&self) {
        while let Some(paused) = self.pop() {
            self.run_slice(paused);
        }
    }

    /// The main loop of an extra worker.
    fn work_until_idle(&self) {
        loop {
            let is_idle = |jobs: &mut Jobs| jobs.is_empty() && !jobs.is_closed;
            let waited = (self.filled).wait_timeout_while(self.lock(), EXTRA_IDLE_TIME, is_idle);
            let (mut jobs, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let Some(paused) = jobs.take() else {
                jobs.extras -= 1;
                return;
            };
            drop(jobs);
            self.run_slice(paused);
        }
    }

    /// The main loop of a spare worker, which exits as soon as another worker takes runs again.
    fn work_as_spare(&self, mut slices: u64) {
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

    /// Executes a thread-bound run to its end.
    fn run_bound(&self, paused: Paused) -> Resumed {
        let jobs = self.lock();
        // Only a spare worker can exceed the limit. It serves the statements that are short.
        let time_max = if jobs.bound_runs - jobs.fresh.len() > LONG_RUNS_MAX {
            SLICE
        } else {
            Duration::MAX
        };
        drop(jobs);
        let (back, session, run) = (self.back.clone(), paused.request.session, paused.run);
        let send_request = move |request| {
            let step = ExclusiveStep {
                session,
                run,
                request,
            };
            drop(back.send(WorkerEvent::Exclusive(step)));
        };
        let returned = paused.run_bound(Some(Box::new(send_request)), time_max);
        self.lock().bound_runs -= 1;
        Resumed::Returned(returned)
    }

    fn run_slice(&self, paused: Paused) {
        let resume = || {
            if paused.is_thread_bound() {
                self.run_bound(paused)
            } else {
                paused.resume(SLICE)
            }
        };
        let resumed = std::panic::catch_unwind(AssertUnwindSafe(resume));
        let event = match resumed {
            Ok(Resumed::Paused(paused)) => {
                let mut jobs = self.lock();
                // The event loop has counted only the runs that it knew to be long.
                if jobs.long.len() >= LONG_RUNS_MAX && paused.stopper.watch.placement.is_heavy() {
                    paused.stop(StopReason::TooManyLong);
                }
                jobs.long.push_back(paused);
                drop(jobs);
                return self.filled.notify_one();
            }
            Ok(Resumed::NeedsEventLoop(paused)) => WorkerEvent::NeedsEventLoop(paused),
            Ok(Resumed::Returned(returned)) => WorkerEvent::Returned(returned),
            Err(_) => WorkerEvent::Panicked,
        };
        // If the shard has stopped, the session is dropped here.
        drop(self.back.send(event));
    }
}

/// A thread pool that executes paused runs in time slices. Dropping it waits for all threads, so
/// the runs should be stopped first.
pub struct Workers {
    queue: Arc<Queue>,
    cores: WorkerCores,
    threads: Vec<JoinHandle<()>>,
    spares: Vec<JoinHandle<()>>,
    extras: RefCell<Vec<JoinHandle<()>>>,
    /// The slice count at the last tick, and since when runs have been waiting at that count.
    waiting_since: Option<(u64, Instant)>,
}

impl Workers {
    /// Starts the workers of the shard on the calling thread. They send ended runs to `back`.
    pub fn start(cores: &WorkerCores, back: &flume::Sender<WorkerEvent>) -> std::io::Result<Self> {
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
            extras: RefCell::default(),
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
        main_loop: impl FnOnce(&Queue) + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let (queue, cores) = (Arc::clone(&self.queue), self.cores.clone());
        std::thread::Builder::new().name(name).spawn(move || {
            let _logs = cores.move_thread();
            priority::lower_for_background();
            allocations::enable_on_this_thread();
            main_loop(&queue);
        })
    }

    /// Queues a run for the workers.
    pub fn take_over(&self, paused: Paused) {
        let mut jobs = self.queue.lock();
        jobs.bound_runs += usize::from(paused.is_thread_bound());
        jobs.fresh.push_back(paused);
        let needs_extra = jobs.bound_runs.min(LONG_RUNS_MAX) > self.threads.len() + jobs.extras;
        jobs.extras += usize::from(needs_extra);
        drop(jobs);
        self.queue.filled.notify_one();
        if needs_extra {
            self.start_extra();
        }
    }

    fn start_extra(&self) {
        let mut extras = self.extras.borrow_mut();
        extras.retain(|extra| !extra.is_finished());
        match self.spawn("ringlite-sql-x".into(), Queue::work_until_idle) {
            Ok(extra) => extras.push(extra),
            // The run waits for another worker.
            Err(_) => self.queue.lock().extras -= 1,
        }
    }

    /// Starts a spare worker if runs wait while all workers are in calls that cannot pause, such
    /// as a `LIKE` on a huge text.
    pub fn tick(&mut self) {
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
            let spare = self.spawn("ringlite-sql-+".into(), move |queue| {
                queue.work_as_spare(slices);
            });
            self.spares.extend(spare);
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.queue.lock().is_closed = true;
        self.queue.filled.notify_all();
        let temporary = self.spares.drain(..).chain(self.extras.take());
        for thread in temporary.chain(self.threads.drain(..)) {
            // Workers catch the panics of their runs.
            let _ = thread.join();
        }
    }
}
