//! The thread pool for reads of asynchronous callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringlite_runtime::machine::cores::WorkerCores;
use ringlite_types::{BusyReason, Error, Result};

type ReadJob = Box<dyn FnOnce() + Send>;

/// The pool grows to the number of concurrent reads, up to a bound, because a read may block.
pub(super) struct Threads {
    cores: WorkerCores,
    jobs: flume::Sender<ReadJob>,
    waiting_jobs: flume::Receiver<ReadJob>,
    /// The jobs that are queued or running.
    unfinished: Arc<AtomicUsize>,
    count: AtomicUsize,
}

/// The most threads of a pool.
const THREADS_MAX: usize = 32;
/// The most reads that wait for a thread, and the most that wait for an index.
pub(super) const JOBS_MAX: usize = 1_024;

impl Threads {
    pub(super) fn new(cores: WorkerCores) -> Self {
        let (jobs, waiting_jobs) = flume::bounded(JOBS_MAX);
        Self {
            cores,
            jobs,
            waiting_jobs,
            unfinished: Arc::default(),
            count: AtomicUsize::new(0),
        }
    }

    /// Whether a quarter of the queue is taken.
    pub(super) fn is_busy(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) >= JOBS_MAX / 4
    }

    /// Whether another job would start immediately.
    pub(super) fn has_free_thread(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) < THREADS_MAX
    }

    pub(super) fn run(&self, job: ReadJob) -> Result<()> {
        // A thread that looks idle may already have its next job, so the jobs are counted instead.
        let unfinished = self.unfinished.fetch_add(1, Ordering::SeqCst) + 1;
        let count = self.count.load(Ordering::SeqCst);
        if unfinished > count && count < THREADS_MAX {
            self.add();
        }
        self.jobs.try_send(job).map_err(|_| {
            self.unfinished.fetch_sub(1, Ordering::SeqCst);
            Error::busy(BusyReason::ReaderQueueFull)
        })
    }

    fn add(&self) {
        let (jobs, cores) = (self.waiting_jobs.clone(), self.cores.clone());
        let unfinished = Arc::clone(&self.unfinished);
        let spawned = std::thread::Builder::new()
            .name("ringlite-read".into())
            .spawn(move || {
                let _logs = cores.move_thread();
                // The channel ends with the node.
                while let Ok(job) = jobs.recv() {
                    job();
                    unfinished.fetch_sub(1, Ordering::SeqCst);
                }
            });
        match spawned {
            Ok(_) => drop(self.count.fetch_add(1, Ordering::SeqCst)),
            Err(error) => warn!("cannot start a reader thread: {error}"),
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
}
