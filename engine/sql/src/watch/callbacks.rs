//! Calls of an application's functions and collations during a run.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use ringlite_replica::Error;
use ringlite_runtime::lock;
use rusqlite::ffi;

use super::{Pauser, Watch};

impl Watch {
    /// Moves the run off the event loop. Returns false if it cannot leave.
    pub(in super::super) fn leave_event_loop(&self) -> bool {
        while self.can_yield() && !self.is_off_loop() {
            if !self.may_pause() || self.is_stopped() {
                return false;
            }
            self.is_heavy.store(true, Ordering::Relaxed);
            self.pause();
        }
        self.may_leave.load(Ordering::Relaxed)
    }

    /// Calls code that may depend on its thread, so that the run cannot pause meanwhile.
    pub(in super::super) fn call_out<T>(&self, body: impl FnOnce() -> T) -> T {
        struct Restore<'a>(&'a Watch, *mut Pauser);
        impl Drop for Restore<'_> {
            fn drop(&mut self) {
                self.0.set_pauser(self.1);
            }
        }
        let pauser = self.pauser.swap(std::ptr::null_mut(), Ordering::Relaxed);
        let _restore = Restore(self, pauser);
        body()
    }

    /// Records that a collation has failed. Nothing may commit until the error has been taken.
    pub(in super::super) fn fail_comparison(&self, reason: &str) {
        (self.failed_comparison()).get_or_insert_with(|| reason.to_owned());
        self.has_failed_comparison.store(true, Ordering::Relaxed);
    }

    pub(in super::super) fn has_failed_comparison(&self) -> bool {
        self.has_failed_comparison.load(Ordering::Relaxed)
    }

    /// The error for a failed comparison, once its transaction has been rolled back.
    pub(in super::super) fn take_failed_comparison(&self) -> Error {
        self.has_failed_comparison.store(false, Ordering::Relaxed);
        let reason = self.failed_comparison().take().unwrap_or_default();
        self.stop_error().unwrap_or_else(|| Error::Sqlite {
            code: ffi::SQLITE_ERROR,
            message: format!("a collation failed, and the transaction was rolled back: {reason}"),
        })
    }

    fn failed_comparison(&self) -> MutexGuard<'_, Option<String>> {
        lock(&self.failed_comparison)
    }
}
