//! Keeps a loop over the statements of a request from stalling its event loop.

use std::time::{Duration, Instant};

use futures_lite::future::yield_now;

const YIELD_INTERVAL: Duration = Duration::from_micros(500);

pub(super) struct Pacer {
    yielded_at: Instant,
}

impl Pacer {
    pub(super) fn new() -> Self {
        let yielded_at = Instant::now();
        Self { yielded_at }
    }

    pub(super) async fn yield_if_due(&mut self) {
        if self.yielded_at.elapsed() >= YIELD_INTERVAL {
            yield_now().await;
            self.yielded_at = Instant::now();
        }
    }
}
