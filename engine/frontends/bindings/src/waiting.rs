//! Blocks a thread on a statement, optionally polling for cancellation.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use ringlite_sql::with_cancellation;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for an interrupted statement to end. One that waits for a leader ignores interrupts.
const GIVE_UP_AFTER: Duration = Duration::from_secs(1);

/// The wait strategy for the statements of one call.
pub struct Waiting {
    wants_stop: Option<fn() -> bool>,
    /// `None` until the call first waits, so that a short one does not read the clock.
    polled_at: Option<Instant>,
    stopped_at: Option<Instant>,
}

impl Waiting {
    /// Waits without polling.
    pub fn blindly() -> Self {
        Self {
            wants_stop: None,
            polled_at: None,
            stopped_at: None,
        }
    }

    /// Waits until the statements end or `wants_stop` returns true. It is polled every 50 ms.
    pub fn unless(wants_stop: fn() -> bool) -> Self {
        Self {
            wants_stop: Some(wants_stop),
            ..Self::blindly()
        }
    }

    pub(crate) fn skips_polling(&self) -> bool {
        self.wants_stop.is_none()
    }

    /// Whether the call was cancelled. Polls `wants_stop` if the interval has elapsed.
    pub(crate) fn is_stopped(&mut self) -> bool {
        if let (Some(wants_stop), None) = (self.wants_stop, self.stopped_at)
            && self.polled_at.get_or_insert_with(Instant::now).elapsed() >= POLL_INTERVAL
        {
            let is_stopped = wants_stop();
            self.polled_at = Some(Instant::now());
            self.stopped_at = self.polled_at.filter(|_| is_stopped);
        }
        self.stopped_at.is_some()
    }

    /// Runs statements on this thread, which poll while they run.
    pub(crate) fn on_this_thread<T>(&self, statements: impl FnOnce() -> T) -> T {
        with_cancellation(self.wants_stop, statements)
    }

    /// Waits for a result. Returns `None` if there is still none a while after `interrupt`.
    pub(crate) fn until<T>(
        &mut self,
        result: impl Future<Output = T>,
        interrupt: impl Fn(),
    ) -> Option<T> {
        if self.skips_polling() {
            return Some(futures_lite::future::block_on(result));
        }
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut result = pin!(result);
        loop {
            if let Poll::Ready(result) = result.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(result);
            }
            if self.is_stopped() {
                // Interrupt repeatedly: a statement that has not started yet misses the interrupt.
                interrupt();
            }
            if self
                .stopped_at
                .is_some_and(|at| at.elapsed() >= GIVE_UP_AFTER)
            {
                return None;
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
