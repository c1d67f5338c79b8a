//! Threads for the blocking work of asynchronous callers. They need no async runtime.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::time::Duration;

use ringlite_types::{Error, Result};
use ringlite_wire::link::Job;

/// A worker thread ends after this long without a job.
const IDLE_TIME_MAX: Duration = Duration::from_secs(5);

/// Runs a job on an idle worker, or on a new one. Their number is not bounded, since a job may wait
/// for a write lock that a later job releases. Callers bound their jobs instead.
pub fn spawn(job: Job) -> std::io::Result<()> {
    static IDLE: LazyLock<(flume::Sender<Job>, flume::Receiver<Job>)> =
        LazyLock::new(|| flume::bounded(0));
    let Err(unsent) = IDLE.0.try_send(job) else {
        return Ok(());
    };
    let thread = std::thread::Builder::new().name("ringlite-call".into());
    let spawned = thread.spawn(move || {
        unsent.into_inner()();
        while let Ok(job) = IDLE.1.recv_timeout(IDLE_TIME_MAX) {
            job();
        }
    });
    spawned.map(drop)
}

/// Runs `job` on a worker. It is skipped if the future is dropped before it starts.
pub async fn run<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let (reply, result) = flume::bounded(1);
    // If this fails, the job and its sender are dropped.
    drop(spawn(Box::new(move || {
        if !reply.is_disconnected() {
            drop(reply.send(catch_unwind(AssertUnwindSafe(job))));
        }
    })));
    let result = result.recv_async().await.map_err(|_| no_thread())?;
    Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
}

/// The error of a job for which no thread could be started.
pub fn no_thread() -> Error {
    let message = "cannot start a thread for this call: raise the process's limit of threads";
    Error::misuse(rusqlite::ffi::SQLITE_NOMEM, message)
}
