//! Whether a run is on the event loop, and whether it may or must leave.

use std::sync::atomic::{AtomicBool, Ordering};

/// Where the current run executes.
#[derive(Default)]
pub(crate) struct Placement {
    /// Whether the run has left the event loop.
    is_off_loop: AtomicBool,
    /// Whether it has paused in order to continue on the event loop. Before a large commit, it may
    /// do so although it has never left.
    needs_event_loop: AtomicBool,
    /// Whether this kind of request never moves to a worker.
    stays: AtomicBool,
    /// Whether the run must leave the event loop, however little time it has used.
    is_heavy: AtomicBool,
    /// Whether the run has a thread to itself, and may block it.
    may_block: AtomicBool,
}

impl Placement {
    pub(super) fn begin_run(&self) {
        self.stays.store(false, Ordering::Relaxed);
        self.set_off_loop(false);
    }

    pub(crate) fn is_off_loop(&self) -> bool {
        self.is_off_loop.load(Ordering::Relaxed)
    }

    /// Records that the run leaves the event loop, or returns to it.
    pub(crate) fn set_off_loop(&self, is_off_loop: bool) {
        self.is_off_loop.store(is_off_loop, Ordering::Relaxed);
        self.needs_event_loop.store(false, Ordering::Relaxed);
    }

    pub(crate) fn needs_event_loop(&self) -> bool {
        self.needs_event_loop.load(Ordering::Relaxed)
    }

    pub(super) fn set_needs_event_loop(&self, needs_event_loop: bool) {
        (self.needs_event_loop).store(needs_event_loop, Ordering::Relaxed);
    }

    /// Marks the current run as short work that stays on its thread.
    pub(crate) fn stay(&self) {
        self.stays.store(true, Ordering::Relaxed);
    }

    pub(super) fn may_leave(&self) -> bool {
        !self.stays.load(Ordering::Relaxed)
    }

    /// Whether the run, or the query that it continues, is heavy.
    pub(crate) fn is_heavy(&self) -> bool {
        self.is_heavy.load(Ordering::Relaxed)
    }

    pub(super) fn set_heavy(&self, is_heavy: bool) {
        self.is_heavy.store(is_heavy, Ordering::Relaxed);
    }

    /// Sets whether the session's runs have a thread to themselves.
    pub(crate) fn set_may_block(&self, may_block: bool) {
        self.may_block.store(may_block, Ordering::Relaxed);
    }

    pub(super) fn may_block(&self) -> bool {
        self.may_block.load(Ordering::Relaxed)
    }
}
