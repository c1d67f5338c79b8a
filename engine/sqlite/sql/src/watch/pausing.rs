//! Pausing a run, so that its thread can do other work.

use std::sync::Mutex;
use std::sync::atomic::{AtomicPtr, Ordering};

use ringlite_os::lock;
use ringlite_vfs::{DiskWait, Missing};

use super::Watch;
use crate::coroutine::Pauser;

/// Suspends the run's coroutine.
#[derive(Default)]
pub(crate) struct Suspender {
    /// Null outside a coroutine, where a run cannot be suspended.
    pauser: AtomicPtr<Pauser>,
    missing: Mutex<Option<Missing>>,
}

impl Suspender {
    /// Sets the pauser of the run's coroutine, or null.
    pub(crate) fn set_pauser(&self, pauser: *mut Pauser) {
        self.pauser.store(pauser, Ordering::Relaxed);
    }

    fn can_suspend(&self) -> bool {
        !self.pauser.load(Ordering::Relaxed).is_null()
    }

    /// Returns false if the run is not in a coroutine.
    fn suspend(&self) -> bool {
        let pauser = self.pauser.load(Ordering::Relaxed);
        if pauser.is_null() {
            return false;
        }
        // SAFETY: the coroutine's body sets the pointer to its own pauser and clears it before it
        // ends, and every caller runs inside that body. None of our thread-locals or locks is in
        // use across the switch (see `Paused`).
        unsafe { &*pauser }.suspend(());
        true
    }

    /// Calls `body`, during which the run cannot be suspended.
    pub(super) fn without_suspending<T>(&self, body: impl FnOnce() -> T) -> T {
        struct Restore<'a>(&'a Suspender, *mut Pauser);
        impl Drop for Restore<'_> {
            fn drop(&mut self) {
                self.0.set_pauser(self.1);
            }
        }
        let pauser = self.pauser.swap(std::ptr::null_mut(), Ordering::Relaxed);
        let _restore = Restore(self, pauser);
        body()
    }

    /// The data that the run needs from the disk, if any. The file stays open while it is paused.
    pub(crate) fn missing(&self) -> Option<Missing> {
        *lock(&self.missing)
    }

    fn set_missing(&self, missing: Option<Missing>) {
        *lock(&self.missing) = missing;
    }
}

impl Watch {
    /// Whether the run is in a coroutine, or makes the event loop wait for it.
    pub(super) fn can_yield(&self) -> bool {
        self.suspender.can_suspend()
            || self.thread_binding.is_bound() && !self.placement.is_off_loop()
    }

    /// Whether the run may pause at this point.
    pub(super) fn may_pause(&self) -> bool {
        self.can_yield() && self.placement.may_leave() && !self.commits.is_committing()
    }

    /// Yields the event loop or the worker to other runs. Returns false if that is impossible.
    pub(super) fn pause(&self) -> bool {
        if self.thread_binding.is_bound() {
            self.pause_bound();
            return true;
        }
        self.suspender.suspend()
    }
}

/// A run on the event loop pauses instead of waiting for the disk.
impl DiskWait for Watch {
    fn before_wait(&self, missing: Missing) -> bool {
        // Reading the first page starts a database's read snapshot, and the snapshots of several
        // databases must be taken at the same moment.
        let begins_snapshot = self.has_attached() && missing.offset == 0;
        if self.commits.is_committing() || begins_snapshot {
            return false;
        }
        self.suspender.set_missing(Some(missing));
        let has_paused = self.pause();
        self.suspender.set_missing(None);
        has_paused
    }
}
