//! Admits the batches of all threads of a node, until a clean stop has let their writes finish.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringlite_os::lock;
use ringlite_runtime::executor;

/// How long a clean stop waits for running writes.
const FINISH_TIME_MAX: Duration = Duration::from_secs(5);
const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What the [`BatchRunner`](super::BatchRunner)s of a node share.
#[derive(Default)]
pub struct BatchAdmission {
    /// New writes go to the next leader.
    rejects_writes: AtomicBool,
    /// Everything does. A shard that stops leaves its commands unanswered until it has flushed.
    rejects_all: AtomicBool,
    /// The running writes of each runner. Separate counters keep shards off each other's cache.
    writes: Mutex<Vec<Arc<AtomicUsize>>>,
}

/// A clean stop waits for as long as this lives.
pub struct RunningWrite<'a>(&'a AtomicUsize);

impl Drop for RunningWrite<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl BatchAdmission {
    /// The counter for the writes of a new runner.
    pub(super) fn new_counter(&self) -> Arc<AtomicUsize> {
        let counter = Arc::default();
        lock(&self.writes).push(Arc::clone(&counter));
        counter
    }

    /// `None` if the node is stopping.
    pub(super) fn begin_write<'a>(&self, counter: &'a AtomicUsize) -> Option<RunningWrite<'a>> {
        // Counted first: either the stop sees this write, or this write sees the stop.
        counter.fetch_add(1, SeqCst);
        let running = RunningWrite(counter);
        (!self.rejects_writes.load(SeqCst)).then_some(running)
    }

    pub(super) fn rejects_all(&self) -> bool {
        self.rejects_all.load(SeqCst)
    }

    /// Lets the running writes finish, and then keeps all batches from the shards.
    pub async fn stop(&self) {
        self.rejects_writes.store(true, SeqCst);
        let deadline = Instant::now() + FINISH_TIME_MAX;
        let has_writes = || lock(&self.writes).iter().any(|at| at.load(SeqCst) > 0);
        while has_writes() && Instant::now() < deadline {
            executor::sleep(FINISH_POLL_INTERVAL).await;
        }
        self.rejects_all.store(true, SeqCst);
    }
}
