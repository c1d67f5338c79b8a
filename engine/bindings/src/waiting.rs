//! How a thread waits for a statement: blindly, or with a look now and then whether to stop it.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long an interrupted statement is waited for. One that waits for a leader hears no interrupt.
const GIVE_UP_AFTER: Duration = Duration::from_secs(1);

/// How the statements of one call are waited for.
pub struct Waiting<'a> {
    wants_stop: Option<&'a mut dyn FnMut() -> bool>,
    looked_at: Instant,
    stopped_at: Option<Instant>,
}

impl<'a> Waiting<'a> {
    /// Until they end. Reads then run on the thread itself where they can, which is fastest.
    pub fn blindly() -> Self {
        Self {
            wants_stop: None,
            looked_at: Instant::now(),
            stopped_at: None,
        }
    }

    /// Until they end, or `wants_stop` says so, which the thread asks every 50 ms.
    pub fn unless(wants_stop: &'a mut dyn FnMut() -> bool) -> Self {
        Self {
            wants_stop: Some(wants_stop),
            ..Self::blindly()
        }
    }

    pub(crate) fn is_blind(&self) -> bool {
        self.wants_stop.is_none()
    }

    /// Whether the call is to end. It looks if that is due.
    pub(crate) fn is_stopped(&mut self) -> bool {
        if let (Some(wants_stop), None) = (&mut self.wants_stop, self.stopped_at)
            && self.looked_at.elapsed() >= LOOK_EVERY
        {
            let is_stopped = wants_stop();
            self.looked_at = Instant::now();
            self.stopped_at = is_stopped.then_some(self.looked_at);
        }
        self.stopped_at.is_some()
    }

    /// Waits for an answer; `None` if it was given up, since `interrupt` brought none.
    pub(crate) fn until<T>(
        &mut self,
        answer: impl Future<Output = T>,
        interrupt: impl Fn(),
    ) -> Option<T> {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut answer = pin!(answer);
        loop {
            if let Poll::Ready(answer) = answer.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(answer);
            }
            if self.is_stopped() {
                // Again and again, as a statement that has not begun yet hears nothing of it.
                interrupt();
            }
            if self
                .stopped_at
                .is_some_and(|at| at.elapsed() >= GIVE_UP_AFTER)
            {
                return None;
            }
            std::thread::park_timeout(LOOK_EVERY);
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
