//! Decides when a running statement must pause or stop.

pub(super) mod allocations;
mod atomic_enum;
mod callbacks;
pub(super) mod cancellation;
mod clock;
mod commits;
mod companion;
mod large_values;
pub(super) mod offload;
mod pausing;
mod placement;
mod slow_query_log;
mod stop;
pub(super) mod thread_bound;
mod transaction;
mod write_state;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use allocations::HeapUse;
use callbacks::CollationFailure;
use clock::RunClock;
use commits::Commits;
pub(super) use companion::Waiting;
use companion::{PendingLargeCommit, WriteProgress};
use large_values::MemoryTurn;
use offload::ProgressHandler;
use pausing::Suspender;
use placement::Placement;
use ringlite_replica::request::StopReason;
use slow_query_log::StatementTimer;
use stop::StopSignal;
pub(super) use stop::Stopper;
use thread_bound::ThreadBinding;
use transaction::TransactionWork;
use write_state::WriteState;

/// The time limits of runs.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    /// A run moves to a worker after this long on the event loop.
    pub event_loop_time: Duration,
    /// The number of SQLite's instructions between two clock checks. It applies to new connections.
    pub check_steps: i32,
    /// A run is stopped after this long, including waits for a worker. Zero means no limit. For a
    /// writing run, the time restarts whenever it makes progress.
    pub statement_time: Duration,
    /// A statement is logged as slow after this long. Zero means never.
    pub slow_time: Duration,
    /// Whether an application's thread may block until its large transaction is replicated. It must
    /// not if the same thread drives the replication.
    pub threads_may_block: bool,
}

impl Default for RunLimits {
    fn default() -> Self {
        Self {
            event_loop_time: Duration::from_millis(1),
            // About ten microseconds with small values.
            check_steps: 1_000,
            statement_time: Duration::from_secs(30),
            slow_time: Duration::from_secs(1),
            threads_may_block: true,
        }
    }
}

/// The state of a session's current run. It is shared by the session, its connection's hooks, the
/// thread that runs it, and the shard.
///
/// Each part has private state. Decisions that need several parts are methods of `Watch`.
#[derive(Default)]
pub(super) struct Watch {
    // When the run pauses or stops.
    pub(super) clock: RunClock,
    pub(super) stop_signal: StopSignal,
    progress_handler: ProgressHandler,
    statement_timer: StatementTimer,

    // Where it runs.
    pub(super) placement: Placement,
    pub(super) suspender: Suspender,
    thread_binding: ThreadBinding,
    /// Whether its session has attached databases.
    has_attached: AtomicBool,

    // Its writes.
    pub(super) write_state: WriteState,
    write_progress: WriteProgress,
    pub(super) transaction: TransactionWork,
    pub(super) large_commit: PendingLargeCommit,
    pub(super) commits: Commits,
    collation_failure: CollationFailure,

    // Its memory.
    pub(super) memory_turn: MemoryTurn,
    heap_use: HeapUse,
}

impl Watch {
    pub(super) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Starts a run. `may_write` is whether it may take the write lock, and `writes` whether its
    /// session already holds it.
    pub(super) fn begin(&self, limits: &RunLimits, may_write: bool, writes: bool) {
        self.clock.begin_run(limits);
        self.statement_timer.begin_run(limits.slow_time);
        self.write_progress.begin_run();
        self.write_state.begin_run(may_write, writes);
        self.placement.begin_run();
    }

    /// Records that the current run's writes start a new transaction.
    pub(super) fn begin_transaction(&self) {
        self.transaction.begin(self.clock.begun_at());
    }

    /// The time since [`Watch::begin_transaction`].
    pub(super) fn transaction_time(&self) -> Duration {
        self.clock.time_since(self.transaction.begun_at())
    }

    /// Checks the clock, pauses if the time slice is over, and returns whether the run must stop.
    pub(super) fn must_stop(&self) -> bool {
        if self.commits.skip_check() {
            return false;
        }
        if self.is_stopped() {
            return true;
        }
        let now = self.clock.now();
        if self.clock.is_slice_over(now) && !self.pause() {
            self.poll_cancellation();
        }
        self.check_deadline(now);
        self.is_stopped()
    }

    fn check_deadline(&self, now: u64) {
        if self.clock.has_timed_out(now) {
            self.stop(StopReason::StatementTime);
        }
    }

    /// Returns once the run is on the event loop, or the event loop waits for it. Returns false if
    /// the run was stopped meanwhile.
    pub(super) fn enter_event_loop(&self) -> bool {
        if !self.placement.is_off_loop() {
            return true;
        }
        if self.thread_binding.is_bound() {
            self.exclude_event_loop();
        } else {
            self.placement.set_needs_event_loop(true);
            self.pause();
        }
        !self.is_stopped()
    }

    /// Precedes a read outside a transaction, in a run that has written. If the read is long, the
    /// run leaves the event loop without the write lock. Only the event loop can capture its
    /// commits and release the lock in one step, so a run on a worker first returns there.
    pub(super) fn begin_read_after_write(&self) {
        // An extension can commit within a read-only statement.
        if self.thread_binding.is_bound() {
            return;
        }
        // No commit may be left to capture afterwards.
        self.commits.complete_note(Vec::new);
        self.write_state.note_read_after_write();
        self.enter_event_loop();
    }

    /// Records that the run leaves the event loop. It may then take the write lock only if it is
    /// writing. Returns whether it is.
    pub(super) fn leave(&self) -> bool {
        self.write_state.withdraw_offer();
        self.placement.set_off_loop(true);
        self.write_state.writes()
    }

    pub(super) fn has_attached(&self) -> bool {
        self.has_attached.load(Ordering::Relaxed)
    }

    pub(super) fn set_attached(&self, has_attached: bool) {
        self.has_attached.store(has_attached, Ordering::Relaxed);
    }
}
