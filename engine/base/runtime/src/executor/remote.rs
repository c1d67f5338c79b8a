//! Wakes an executor's tasks from other threads.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use ringlite_os::lock;
use rustix::event::{EventfdFlags, eventfd};

use super::Runnable;

/// The state that an executor shares with the wakers of its tasks.
pub(super) struct Remote {
    woken: Mutex<Vec<Runnable>>,
    /// Whether the executor needs a notification.
    is_asleep: AtomicBool,
    /// A write to it wakes the executor.
    eventfd: OwnedFd,
}

impl Remote {
    pub(super) fn new() -> std::io::Result<Self> {
        Ok(Self {
            woken: Mutex::default(),
            is_asleep: AtomicBool::new(false),
            eventfd: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        })
    }

    /// Queues a task from another thread.
    pub(super) fn wake(&self, task: Runnable) {
        self.lock().push(task);
        // Either this thread sees the flag, or the executor sees the task before it sleeps.
        if self.is_asleep.swap(false, Ordering::SeqCst) {
            super::ring::signal(self.eventfd.as_fd());
        }
    }

    /// Whether another thread has queued a task.
    pub(super) fn has_woken(&self) -> bool {
        !self.lock().is_empty()
    }

    /// Marks the executor as asleep, unless a task is queued. Returns whether it may sleep.
    pub(super) fn may_sleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::SeqCst);
        let may = !self.has_woken();
        if !may {
            self.is_asleep.store(false, Ordering::SeqCst);
        }
        may
    }

    /// Marks the executor as awake.
    pub(super) fn note_awake(&self) {
        self.is_asleep.store(false, Ordering::SeqCst);
    }

    /// Takes the queued tasks.
    pub(super) fn take(&self) -> Vec<Runnable> {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Runnable>> {
        lock(&self.woken)
    }
}

impl AsFd for Remote {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }
}
