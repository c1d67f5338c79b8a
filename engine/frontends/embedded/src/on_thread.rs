//! Runs rare, long-blocking calls on a thread, for their async versions.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use ringlite_types::Error;

/// A thread could not be started. The call had no effect.
#[derive(Debug, thiserror::Error)]
#[error("cannot start a thread for this call: {0}")]
pub(super) struct NoThread(#[from] std::io::Error);

impl From<NoThread> for Error {
    fn from(error: NoThread) -> Self {
        Self::misuse(rusqlite::ffi::SQLITE_NOMEM, error.to_string())
    }
}

/// Runs `call` on a new thread, which continues if the future is dropped. A pool thread would not
/// work: nodes pin those to certain cores, and a node started there would inherit the affinity.
pub(super) async fn on_thread<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NoThread> {
    let (sender, receiver) = flume::bounded(1);
    let thread = std::thread::Builder::new().name("ringlite-call".into());
    thread.spawn(move || drop(sender.send(catch_unwind(AssertUnwindSafe(call)))))?;
    let result = receiver
        .recv_async()
        .await
        .expect("the thread sends a result");
    Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
}
