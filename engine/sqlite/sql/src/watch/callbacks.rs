//! Calls of an application's functions and collations during a run.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ringlite_os::lock;
use ringlite_types::Error;
use rusqlite::ffi;

use super::Watch;

/// Why a collation has failed in the current step. An index may then be out of order.
#[derive(Default)]
pub(super) struct CollationFailure {
    reason: Mutex<Option<String>>,
    /// Lets each statement check for a failure without a lock.
    is_set: AtomicBool,
}

impl CollationFailure {
    fn set(&self, reason: &str) {
        lock(&self.reason).get_or_insert_with(|| reason.to_owned());
        self.is_set.store(true, Ordering::Relaxed);
    }

    fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    fn take(&self) -> String {
        self.is_set.store(false, Ordering::Relaxed);
        lock(&self.reason).take().unwrap_or_default()
    }
}

impl Watch {
    /// Moves the run off the event loop. Returns false if it cannot leave.
    pub(in super::super) fn leave_event_loop(&self) -> bool {
        while self.can_yield() && !self.placement.is_off_loop() {
            if !self.may_pause() || self.is_stopped() {
                return false;
            }
            self.placement.set_heavy(true);
            self.pause();
        }
        self.placement.may_leave()
    }

    /// Calls code that may depend on its thread, so that the run cannot pause meanwhile.
    pub(in super::super) fn call_out<T>(&self, body: impl FnOnce() -> T) -> T {
        self.suspender.without_suspending(body)
    }

    /// Records that a collation has failed. Nothing may commit until the error has been taken.
    pub(in super::super) fn fail_comparison(&self, reason: &str) {
        self.collation_failure.set(reason);
    }

    pub(in super::super) fn has_failed_comparison(&self) -> bool {
        self.collation_failure.is_set()
    }

    /// The error for a failed comparison, once its transaction has been rolled back.
    pub(in super::super) fn take_failed_comparison(&self) -> Error {
        let reason = self.collation_failure.take();
        self.stop_error().unwrap_or_else(|| Error::Sqlite {
            code: ffi::SQLITE_ERROR,
            message: format!("a collation failed, and the transaction was rolled back: {reason}"),
        })
    }
}
