//! Runs rare, long-blocking calls on a thread, for their async versions.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use ringlite_replica::Error;

/// The system has no more threads. Nothing was done.
#[derive(Debug, thiserror::Error)]
#[error("cannot start a thread for this call: {0}")]
pub(super) struct NoThread(#[from] std::io::Error);

impl From<NoThread> for Error {
    fn from(error: NoThread) -> Self {
        Self::misuse(rusqlite::ffi::SQLITE_NOMEM, error.to_string())
    }
}

/// Runs `call` on a thread of its own, which goes on if the future is dropped. A thread of a pool
/// would not do: nodes keep those to some cores, and one that starts there would inherit that.
pub(super) async fn on_thread<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NoThread> {
    let (ends, ended) = flume::bounded(1);
    let thread = std::thread::Builder::new().name("ringlite-call".into());
    thread.spawn(move || drop(ends.send(catch_unwind(AssertUnwindSafe(call)))))?;
    let ended = ended.recv_async().await.expect("the thread sends a result");
    Ok(ended.unwrap_or_else(|panic| resume_unwind(panic)))
}
