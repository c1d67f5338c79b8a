//! Counters and cancellation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// The work of a store since it was opened, including retries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// HTTP requests, or operations on a directory.
    pub requests: u64,
    /// Bytes of objects and parts that the destination accepted.
    pub uploaded_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Activity {
    requests: AtomicU64,
    uploaded_bytes: AtomicU64,
    is_cancelled: Mutex<bool>,
    cancellation: Condvar,
}

impl Activity {
    pub(crate) fn count_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_upload(&self, bytes: u64) {
        self.uploaded_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts {
            requests: self.requests.load(Ordering::Relaxed),
            uploaded_bytes: self.uploaded_bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn cancel(&self) {
        *self.is_cancelled.lock().unwrap() = true;
        self.cancellation.notify_all();
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        *self.is_cancelled.lock().unwrap()
    }

    /// Sleeps, but returns early on cancellation.
    pub(crate) fn pause(&self, duration: Duration) {
        let guard = self.is_cancelled.lock().unwrap();
        let waited = self
            .cancellation
            .wait_timeout_while(guard, duration, |is_cancelled| !*is_cancelled);
        drop(waited);
    }
}
