//! The pauses and retries of a migration run, and its cancellation.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rusqlite::ffi;
use sqlx_core::Error;

use crate::error::{database_error, is_retryable};
use crate::session::Session;

/// How long a task waits for other services, or for a leader.
const WAIT_MAX: Duration = Duration::from_secs(600);
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// It is used only while the run is not being polled.
#[derive(Default)]
pub(crate) struct Cancellation {
    is_requested: AtomicBool,
    may_interrupt: AtomicBool,
}

impl Cancellation {
    /// Makes the run fail before its next statement.
    pub(crate) fn cancel(&self, session: &Session) {
        self.is_requested.store(true, Relaxed);
        if self.may_interrupt.load(Relaxed) {
            session.backend().session.interrupt();
        }
    }
}

/// The state of one task.
pub(super) struct Waiting {
    session: Arc<Session>,
    cancellation: Arc<Cancellation>,
    started: Instant,
    is_nested: bool,
}

impl Waiting {
    pub(super) fn new(session: Arc<Session>, cancellation: Arc<Cancellation>) -> Self {
        Self {
            is_nested: session.in_transaction() || session.check().is_err(),
            session,
            cancellation,
            started: Instant::now(),
        }
    }

    /// Whether the task runs in a transaction of its caller, which it must not end or retry.
    pub(super) fn is_nested(&self) -> bool {
        self.is_nested
    }

    /// Fails if the run has been cancelled.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.cancellation.is_requested.load(Relaxed) {
            Err(database_error(ringlite_types::Error::interrupted()))
        } else {
            Ok(())
        }
    }

    /// Runs a statement that a cancellation interrupts.
    pub(super) async fn interruptible<T>(&self, statement: impl Future<Output = T>) -> T {
        self.cancellation
            .may_interrupt
            .store(!self.is_nested, Relaxed);
        let result = statement.await;
        self.cancellation.may_interrupt.store(false, Relaxed);
        result
    }

    /// It needs no runtime, because a cancelled run continues on another thread.
    pub(super) async fn pause(&self) -> Result<(), Error> {
        if self.started.elapsed() > WAIT_MAX {
            let what = "another service has run its migrations for ten minutes: start again later";
            return Err(aborted(what.to_owned()));
        }
        blocking::unblock(|| std::thread::sleep(PAUSE)).await;
        self.check()
    }

    /// Rolls back after an error. Returns true, after a pause, if another attempt should follow.
    pub(super) async fn retries_after(&self, error: &Error) -> bool {
        if self.is_nested {
            return false;
        }
        self.session.abort().await;
        is_retryable(error) && self.pause().await.is_ok()
    }

    pub(super) async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match attempt().await {
                Err(error) if self.retries_after(&error).await => {}
                result => return result,
            }
        }
    }
}

/// An error that is not retried.
pub(super) fn aborted(what: String) -> Error {
    database_error(ringlite_types::Error::misuse(ffi::SQLITE_ABORT, what))
}
