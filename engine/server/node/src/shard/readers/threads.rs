//! The thread pool for reads of asynchronous callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_types::{BusyReason, Error, Result};

type ReadJob = Box<dyn FnOnce() + Send>;

/// The pool grows to the number of concurrent reads, up to a bound, because a read may block.
pub(super) struct Threads {
    cores: WorkerCores,
    jobs: flume::Sender<ReadJob>,
    waiting_jobs: flume::Receiver<ReadJob>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    /// The jobs that are queued or running.
    unfinished: AtomicUsize,
    threads: AtomicUsize,
    /// Whether jobs were queued at the last tick, and none has ended since.
    is_stalled: AtomicBool,
}

/// The most threads that a pool keeps.
const THREADS_MAX: usize = 32;
/// The most while long reads occupy those: as many as a leader allows long statements.
const STALLED_THREADS_MAX: usize = 256;
/// How many are added in each tick.
const THREADS_PER_TICK: usize = 8;
/// The most reads that wait for a thread, and the most that wait for an index.
pub(super) const JOBS_MAX: usize = 1_024;

impl Threads {
    pub(super) fn new(cores: WorkerCores) -> Self {
        let (jobs, waiting_jobs) = flume::bounded(JOBS_MAX);
        Self {
            cores,
            jobs,
            waiting_jobs,
            counts: Arc::default(),
        }
    }

    /// Whether a quarter of the queue is taken.
    pub(super) fn is_busy(&self) -> bool {
        self.counts.unfinished.load(Ordering::Relaxed) >= JOBS_MAX / 4
    }

    /// Whether another job would start immediately.
    pub(super) fn has_free_thread(&self) -> bool {
        self.counts.unfinished.load(Ordering::Relaxed) < THREADS_MAX
    }

    pub(super) fn run(&self, job: ReadJob) -> Result<()> {
        // A thread that looks idle may already have its next job, so the jobs are counted instead.
        let unfinished = self.counts.unfinished.fetch_add(1, Ordering::SeqCst) + 1;
        let count = self.counts.threads.load(Ordering::SeqCst);
        if unfinished > count && count < THREADS_MAX {
            self.add(flume::Receiver::recv);
        }
        self.jobs.try_send(job).map_err(|_| {
            self.counts.unfinished.fetch_sub(1, Ordering::SeqCst);
            Error::busy(BusyReason::ReaderQueueFull)
        })
    }

    /// Adds temporary threads if long reads occupy all others. Call it at each tick.
    pub(super) fn tick(&self) {
        let waiting = self.waiting_jobs.len();
        if self.counts.is_stalled.swap(waiting > 0, Ordering::Relaxed) {
            let threads = self.counts.threads.load(Ordering::SeqCst);
            let allowed = STALLED_THREADS_MAX.saturating_sub(threads);
            for _ in 0..waiting.min(allowed).min(THREADS_PER_TICK) {
                self.add(flume::Receiver::try_recv);
            }
        }
    }

    /// Starts a thread that runs jobs until `next` fails.
    fn add<E: 'static>(
        &self,
        next: fn(&flume::Receiver<ReadJob>) -> std::result::Result<ReadJob, E>,
    ) {
        let (jobs, cores) = (self.waiting_jobs.clone(), self.cores.clone());
        let counts = Arc::clone(&self.counts);
        counts.threads.fetch_add(1, Ordering::SeqCst);
        let spawned = std::thread::Builder::new()
            .name("ringlite-read".into())
            .spawn(move || {
                let _logs = cores.move_thread();
                // The channel ends with the node.
                while let Ok(job) = next(&jobs) {
                    job();
                    counts.is_stalled.store(false, Ordering::Relaxed);
                    counts.unfinished.fetch_sub(1, Ordering::SeqCst);
                }
                counts.threads.fetch_sub(1, Ordering::SeqCst);
            });
        if let Err(error) = spawned {
            self.counts.threads.fetch_sub(1, Ordering::SeqCst);
            warn!("cannot start a reader thread: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The channel hands a job to a thread that is idle and has not woken yet.
    #[test]
    fn no_read_waits_behind_a_long_one_for_want_of_a_thread() {
        let threads = Threads::new(WorkerCores::excluding(None, &[0]));
        for _ in 0..50 {
            let (done, ended) = flume::bounded(1);
            let (release, held) = flume::bounded(1);
            let first = done.clone();
            threads
                .run(Box::new(move || first.send(()).unwrap()))
                .unwrap();
            ended.recv().unwrap();
            // Its thread is about to wait again.
            std::thread::sleep(Duration::from_millis(1));
            threads.run(Box::new(move || held.recv().unwrap())).unwrap();
            threads
                .run(Box::new(move || done.send(()).unwrap()))
                .unwrap();
            ended.recv_timeout(Duration::from_secs(20)).unwrap();
            release.send(()).unwrap();
        }
    }

    #[test]
    fn long_reads_that_occupy_all_threads_do_not_block_a_short_one() {
        let threads = Threads::new(WorkerCores::excluding(None, &[0]));
        let (_release, held) = flume::bounded::<()>(0);
        for held in vec![held; 3 * THREADS_MAX] {
            threads
                .run(Box::new(move || while held.recv().is_ok() {}))
                .unwrap();
        }
        let (done, ended) = flume::bounded(1);
        threads
            .run(Box::new(move || done.send(()).unwrap()))
            .unwrap();
        let has_ended = (0..2_000).any(|_| {
            threads.tick();
            ended.recv_timeout(Duration::from_millis(10)).is_ok()
        });
        assert!(has_ended);
    }
}
