//! Background threads for work that must not block a shard's event loop.

use std::io;
use std::thread::{Builder, JoinHandle};

use rustix::thread::{sched_getaffinity, sched_setaffinity};

/// Starts a thread with the CPU affinity of the process's main thread. By default it would inherit
/// the single core of a pinned caller, and compete with that caller.
pub fn spawn_aside<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.to_owned()).spawn(|| {
        let cores = sched_getaffinity(Some(rustix::process::getpid()));
        // If this fails, the work only slows the caller down.
        let _ = cores.and_then(|cores| sched_setaffinity(None, &cores));
        work()
    })
}
