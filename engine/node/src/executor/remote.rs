//! Wakes an executor's tasks from other threads.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::event::{EventfdFlags, eventfd};

use super::Runnable;

/// What an executor and its tasks' wakers share.
pub(super) struct Remote {
    woken: Mutex<Vec<Runnable>>,
    /// Whether the executor has to be told.
    is_asleep: AtomicBool,
    /// Written to for that.
    bell: OwnedFd,
}

impl Remote {
    pub(super) fn new() -> std::io::Result<Self> {
        Ok(Self {
            woken: Mutex::default(),
            is_asleep: AtomicBool::new(false),
            bell: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        })
    }

    /// Hands a task over from another thread.
    pub(super) fn wake(&self, task: Runnable) {
        self.lock().push(task);
        // Either this sees that the executor sleeps, or that one sees the task before it does.
        if self.is_asleep.swap(false, Ordering::SeqCst) {
            // Any number but 0 does. It fails only if the counter is full, which rings as well.
            let _ = rustix::io::write(&self.bell, &1_u64.to_le_bytes());
        }
    }

    /// Whether something was handed over.
    pub(super) fn has_woken(&self) -> bool {
        !self.lock().is_empty()
    }

    /// The executor is about to sleep; false if it must not, as there is something to do.
    pub(super) fn may_sleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::SeqCst);
        let may = !self.has_woken();
        if !may {
            self.is_asleep.store(false, Ordering::SeqCst);
        }
        may
    }

    /// It sleeps no longer.
    pub(super) fn note_awake(&self) {
        self.is_asleep.store(false, Ordering::SeqCst);
    }

    /// What was handed over.
    pub(super) fn take(&self) -> Vec<Runnable> {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Runnable>> {
        self.woken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsFd for Remote {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }
}
