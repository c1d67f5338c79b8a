//! With a memory setting, a run waits for its [turn](Turn) before it allocates a large value,
//! or keeps growing while the heap is half full.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringlite_os::lock;

use super::Watch;
use super::allocations::enforced_limit;
use super::offload::LARGE_BYTES;
use crate::turns::Turn;

/// A value below the heap limit divided by this needs no turn while half of the heap is free.
const TURN_DIVISOR: usize = 16;
/// A waiting run keeps its worker this long, so that a worker without other runs does not spin.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The run's place among those that need much memory.
#[derive(Default)]
pub(crate) struct MemoryTurn {
    turn: Mutex<Option<Turn>>,
    /// Whether the run has paused for it.
    is_awaited: AtomicBool,
}

impl MemoryTurn {
    /// Joins the queue, unless the run is in it. Returns whether its turn has come.
    fn request(&self) -> bool {
        lock(&self.turn)
            .get_or_insert_with(Turn::enqueue)
            .has_come()
    }

    fn set_awaited(&self, is_awaited: bool) {
        self.is_awaited.store(is_awaited, Ordering::Relaxed);
    }

    /// Whether the run is paused until its turn comes.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::Relaxed)
            && !lock(&self.turn).as_ref().is_none_or(Turn::has_come)
    }

    fn release(&self) {
        lock(&self.turn).take();
    }
}

impl Watch {
    /// Whether the run needs its turn before it makes a heap of `used` bytes grow by `growth`.
    /// Others wait for a writer, so it continues although it `is_growing` in small steps.
    pub(super) fn needs_turn(&self, used: usize, growth: usize, is_growing: bool) -> bool {
        let Some(limit) = enforced_limit() else {
            return false;
        };
        let is_short = if growth >= LARGE_BYTES {
            growth >= limit / TURN_DIVISOR || used + growth > limit / 2
        } else {
            is_growing && !self.write_state.writes()
        };
        is_short && self.may_pause()
    }

    /// Before the run builds a value of up to `bytes` outside SQLite's heap.
    pub(crate) fn take_turn(&self, bytes: usize) {
        if self.needs_turn(0, bytes, false) {
            self.await_turn();
        }
    }

    /// Pauses until the run has its turn, or must stop. It keeps the turn until it ends. The caller
    /// must hold none of SQLite's mutexes.
    pub(super) fn await_turn(&self) {
        while self.placement.is_off_loop() && !self.memory_turn.request() && !self.is_stopped() {
            self.memory_turn.set_awaited(true);
            std::thread::sleep(POLL_INTERVAL);
            self.pause();
            self.check_deadline(self.clock.now());
        }
        self.memory_turn.set_awaited(false);
    }

    /// The run has ended.
    pub(crate) fn end_turn(&self) {
        if enforced_limit().is_some() {
            self.memory_turn.release();
            self.heap_use.reset_growth();
        }
    }
}
