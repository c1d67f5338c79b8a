//! Stopping a run, and the error that it then reports.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ringlite_os::lock;
use ringlite_replica::request::StopReason;
use ringlite_types::Error;
use rusqlite::{InterruptHandle, ffi};

use super::Watch;
use crate::statistics::Tracker;

/// A stop reason is stored as its position here, counting from 1. Zero means none.
const REASONS: [StopReason; 7] = [
    StopReason::Interrupted,
    StopReason::StatementTime,
    StopReason::TooManyLong,
    StopReason::SnapshotTooOld,
    StopReason::BlocksCheckpoint,
    StopReason::Operator,
    StopReason::OperatorOfRead,
];

fn error_of(reason: StopReason, statement_time: Duration) -> Error {
    match reason {
        StopReason::Interrupted => Error::interrupted(),
        StopReason::StatementTime => Error::statement_timeout(statement_time.as_millis()),
        // Not "busy", which would make clients retry the statement although SQLite has rolled back
        // its transaction.
        StopReason::TooManyLong => Error::Sqlite {
            code: ffi::SQLITE_INTERRUPT,
            message: "too many long statements are running, so this one was stopped; if it has \
                      written, its transaction was rolled back"
                .into(),
        },
        StopReason::SnapshotTooOld => Error::snapshot_too_old(),
        StopReason::BlocksCheckpoint => Error::snapshot_blocks_checkpoint(),
        StopReason::Operator => Error::stopped_by_operator(),
        StopReason::OperatorOfRead => Error::read_stopped_by_operator(),
    }
}

/// What the session's caller is doing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Caller {
    #[default]
    Waiting,
    /// It reads the rows of a statement that has finished writing, and cannot interrupt that.
    ReadingWrittenRows,
    /// The run has its outcome, and stores it for an idempotency key.
    AwaitingStoredOutcome,
    /// The shard has closed the session for good, so no verdict on a large commit will arrive.
    Gone,
}

/// Whether the run was stopped, and who may stop it.
#[derive(Default)]
pub(crate) struct StopSignal {
    reason: AtomicU8,
    caller: Mutex<Caller>,
}

impl StopSignal {
    fn raise(&self, reason: StopReason) {
        let code = (1..).zip(REASONS).find(|(_, at)| *at == reason);
        let code = code.map_or(1, |(code, _)| code);
        let _ = (self.reason).compare_exchange(0, code, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn clear(&self) {
        self.reason.store(0, Ordering::Relaxed);
    }

    fn is_raised(&self) -> bool {
        self.reason.load(Ordering::Relaxed) != 0
    }

    fn reason(&self) -> Option<StopReason> {
        let code = usize::from(self.reason.load(Ordering::Relaxed));
        REASONS.get(code.checked_sub(1)?).copied()
    }

    /// Sets whether a statement has finished writing and is returning its rows.
    pub(crate) fn set_returning(&self, is_returning: bool) {
        let mut caller = self.caller();
        *caller = match *caller {
            Caller::Gone => Caller::Gone,
            _ if is_returning => Caller::ReadingWrittenRows,
            _ => Caller::Waiting,
        };
    }

    fn caller(&self) -> MutexGuard<'_, Caller> {
        lock(&self.caller)
    }

    pub(super) fn is_caller_gone(&self) -> bool {
        *self.caller() == Caller::Gone
    }
}

impl Watch {
    /// Stops the run at its next check. The first reason is the one that is reported.
    pub(crate) fn stop(&self, reason: StopReason) {
        self.stop_signal.raise(reason);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop_signal.is_raised()
    }

    /// The error for a stopped run. `None` if it was not stopped.
    pub(crate) fn stop_error(&self) -> Option<Error> {
        let reason = self.stop_signal.reason()?;
        Some(error_of(reason, self.clock.time_limit()))
    }

    /// Clears the stop reason of an earlier statement. Do not call it between two batches of rows:
    /// a stop may have arrived just after the first, and SQLite reports it with the second.
    pub(crate) fn forget_stop(&self) {
        // A thread-bound run has cleared it on the event loop, and may have been stopped since.
        if !self.thread_binding.is_bound() {
            self.stop_signal.clear();
        }
    }

    /// Runs `store`, which stores the outcome of a run that may have been stopped, or have used up
    /// its time. Only the end of its session and a new timeout can stop that.
    pub(crate) fn despite_stops<T>(&self, store: impl FnOnce() -> T) -> T {
        if let caller @ Caller::Waiting = &mut *self.stop_signal.caller() {
            *caller = Caller::AwaitingStoredOutcome;
            self.clock.reset_deadlines();
            self.stop_signal.clear();
        }
        let stored = store();
        self.stop_signal.set_returning(false);
        stored
    }
}

/// Stops a run from another thread.
pub(crate) struct Stopper {
    pub(crate) watch: Arc<Watch>,
    pub(crate) interrupt: InterruptHandle,
    pub(crate) tracker: Tracker,
}

impl Stopper {
    /// Stops the run, unless it already has its outcome.
    pub(crate) fn stop(&self, reason: StopReason) {
        let caller = self.watch.stop_signal.caller();
        if *caller != Caller::AwaitingStoredOutcome {
            self.stop_now(reason);
        }
    }

    /// The same for a paused run, whose connection needs no interrupt.
    pub(crate) fn stop_paused(&self, reason: StopReason) {
        if *self.watch.stop_signal.caller() != Caller::AwaitingStoredOutcome {
            self.watch.stop(reason);
        }
    }

    /// Also interrupts the connection, because SQLite checks its own flag more often than the
    /// watch.
    fn stop_now(&self, reason: StopReason) {
        self.watch.stop(reason);
        self.interrupt.interrupt();
    }

    /// Stops a read for an operator, if it is running and has this id.
    pub(crate) fn cancel_read(&self, id: u64) -> bool {
        (self.tracker).stop_if_running(id, || self.stop(StopReason::OperatorOfRead))
    }

    /// Stops the run of a closed session for good. An application's thread may still use the
    /// connection afterwards.
    pub(crate) fn abandon(&self) {
        *self.watch.stop_signal.caller() = Caller::Gone;
        self.stop(StopReason::Interrupted);
    }

    /// Stops the run at its client's request, unless it has finished writing and is returning rows:
    /// SQLite would roll back changes that the client has already seen. The rows are finite, and
    /// resetting the statement between two batches keeps its changes.
    pub(crate) fn interrupt_for_client(&self) {
        let caller = self.watch.stop_signal.caller();
        if matches!(*caller, Caller::Waiting | Caller::Gone) {
            self.stop_now(StopReason::Interrupted);
        }
    }
}
