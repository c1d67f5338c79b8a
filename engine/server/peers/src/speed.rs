//! Estimates the speed of an incoming link from the time that large frames take to arrive.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Smaller frames fit into a packet or two, and are not timed.
const TIMED_BYTES_MIN: usize = 2 << 10;
/// The weight that earlier frames keep with each new one.
const DECAY: f64 = 0.875;

/// A moving average of the time per byte spent waiting for the rest of a frame.
#[derive(Default)]
pub(super) struct Speed {
    seconds: Cell<f64>,
    bytes: Cell<f64>,
    waiting_since: Cell<Option<Instant>>,
}

impl Speed {
    /// Records that a part of a frame of `bytes` has arrived.
    pub(super) fn frame_incomplete(&self, bytes: usize) {
        if bytes >= TIMED_BYTES_MIN && self.waiting_since.get().is_none() {
            self.waiting_since.set(Some(Instant::now()));
        }
    }

    /// Records that a frame of `bytes` is complete.
    pub(super) fn frame_complete(&self, bytes: usize) {
        if bytes >= TIMED_BYTES_MIN {
            let waited = self.waiting_since.take().map(|since| since.elapsed());
            let seconds = waited.unwrap_or_default().as_secs_f64();
            self.seconds.set(self.seconds.get() * DECAY + seconds);
            self.bytes.set(self.bytes.get() * DECAY + bytes as f64);
        }
    }

    /// How long `bytes` take to arrive; zero while unknown.
    pub(super) fn transfer_time(&self, bytes: usize) -> Duration {
        let seconds = self.seconds.get() * bytes as f64 / self.bytes.get();
        Duration::try_from_secs_f64(seconds).unwrap_or_default()
    }
}
