//! Whether a shard is busy or idle, and the signals that wake its event loop and its timer.

use std::cell::Cell;

use ringlite_runtime::executor::Signal;
use ringlite_runtime::machine::awake::Awake;

/// While a shard is idle, its timer fires less often and the cores may enter deep sleep states.
pub(super) struct Activity {
    /// Raised when there is work for another iteration.
    work: Signal,
    is_idle: Cell<bool>,
    /// Raised when the idle state ends.
    became_busy: Signal,
    awake: Awake,
}

impl Activity {
    pub(super) fn new(awake: Awake) -> Self {
        Self {
            work: Signal::default(),
            is_idle: Cell::new(false),
            became_busy: Signal::default(),
            awake,
        }
    }

    pub(super) fn request_iteration(&self) {
        self.work.raise();
    }

    /// Only the event loop may wait here.
    pub(super) async fn iteration_requested(&self) {
        self.work.wait().await;
    }

    /// Keeps the cores awake, and makes the timer fire for every tick.
    pub(super) fn mark_busy(&self) {
        self.keep_cores_awake();
        if self.is_idle.replace(false) {
            self.became_busy.raise();
        }
    }

    pub(super) fn keep_cores_awake(&self) {
        self.awake.hold();
    }

    pub(super) fn set_idle(&self, is_idle: bool) {
        self.is_idle.set(is_idle);
        if is_idle {
            self.awake.release();
        }
    }

    /// Waits for the end of the idle state. Only the timer may wait here.
    pub(super) async fn became_busy(&self) {
        self.became_busy.wait().await;
    }

    /// Lets the cores sleep from now on.
    pub(super) fn stop(&self) {
        self.awake.end();
    }
}
