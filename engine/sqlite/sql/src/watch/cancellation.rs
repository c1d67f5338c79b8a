//! Lets a thread that runs its own statements poll for cancellation, as Python must for signals.

use std::cell::Cell;
use std::time::Duration;

use ringlite_replica::request::StopReason;

use super::Watch;
use crate::depth::on_thread_stack;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    static IS_CANCELLED: Cell<Option<fn() -> bool>> = const { Cell::new(None) };
}

/// Runs `body`. Long statements that it runs on this thread call `is_cancelled` periodically, and
/// are interrupted if that returns true.
pub fn with_cancellation<T>(is_cancelled: Option<fn() -> bool>, body: impl FnOnce() -> T) -> T {
    struct Restore(Option<fn() -> bool>);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_CANCELLED.set(self.0);
        }
    }
    let _restore = Restore(IS_CANCELLED.replace(is_cancelled));
    body()
}

/// Whether the innermost [`with_cancellation`] of this thread wants its statements to stop.
pub fn is_cancelled() -> bool {
    let poll = |is_cancelled| on_thread_stack(|| with_cancellation(None, is_cancelled));
    IS_CANCELLED.get().is_some_and(poll)
}

impl Watch {
    /// Not inlined: the caller may also be a run that changes threads.
    #[inline(never)]
    pub(super) fn poll_cancellation(&self) {
        if IS_CANCELLED.get().is_some() {
            if is_cancelled() {
                self.stop(StopReason::Interrupted);
            }
            self.clock.begin_slice(POLL_INTERVAL);
        }
    }
}
