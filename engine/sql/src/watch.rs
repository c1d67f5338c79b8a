//! Decides when a running statement must pause or stop.

pub(super) mod allocations;
mod callbacks;
pub(super) mod cancellation;
mod companion;
mod large_values;
mod notes;
pub(super) mod offload;
mod slow_query_log;
mod states;
pub(super) mod thread_bound;

use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicIsize, AtomicPtr, AtomicU8, AtomicU64, Ordering,
};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

pub(super) use companion::Waiting;
use notes::Notes;
use ringlite_replica::{Error, request::StopReason};
use ringlite_runtime::lock;
use ringlite_statistics::Tracker;
use ringlite_vfs::{DiskWait, Missing};
use rusqlite::{InterruptHandle, ffi};
use states::{Caller, Changes, CommitPhase, State, WriteAccess};
use thread_bound::LoopLink;

use super::coroutine::Pauser;
use super::turns::Turn;
use super::verb::Verb;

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
pub(super) struct Watch {
    /// The other times are nanoseconds since this instant.
    base: Instant,
    begun_at: AtomicU64,
    statement_ended_at: AtomicU64,
    pauses_at: AtomicU64,
    stops_at: AtomicU64,
    /// The request's own deadline, which progress does not extend.
    ends_at: AtomicU64,
    statement_time_ns: AtomicU64,
    /// The start of the last run that began without a write lock, and the pages read since then.
    transaction_begun_at: AtomicU64,
    pages_read: AtomicU64,
    /// The pages that this run has read since its last write, and written since its last new page.
    pages_read_since_write: AtomicU64,
    pages_rewritten: AtomicU64,
    verb: AtomicU8,
    changes: State<Changes>,
    slow_time_ns: AtomicU64,
    stop: AtomicU8,
    caller: Mutex<Caller>,
    commit_phase: State<CommitPhase>,
    /// The pauser of the run's coroutine. Null outside a coroutine, where a run cannot be
    /// suspended.
    pauser: AtomicPtr<Pauser>,
    /// Whether the run keeps one worker from its start to its end.
    is_thread_bound: AtomicBool,
    loop_link: Mutex<LoopLink>,
    /// Whether this kind of request may move to a worker.
    may_leave: AtomicBool,
    /// Whether the run has a thread to itself, and may block it.
    may_block: AtomicBool,
    write_access: State<WriteAccess>,
    /// The number of commits that the connection has made.
    commit_count: AtomicU64,
    /// Whether SQL that an extension runs has committed within a read-only statement.
    has_unannounced_commit: AtomicBool,
    /// Whether the run must leave the event loop, however little time it has used.
    is_heavy: AtomicBool,
    /// Whether this is a compile outside a coroutine, which is aborted when its time is over.
    is_trial: AtomicBool,
    /// The interval of the connection's progress handler, in instructions.
    check_steps: AtomicI32,
    /// The statement whose step is in progress, or null.
    stepping: AtomicPtr<ffi::sqlite3_stmt>,
    /// Whether the run has left the event loop.
    is_off_loop: AtomicBool,
    /// Whether it has paused in order to continue on the event loop.
    needs_event_loop: AtomicBool,
    /// Whether its session has attached databases.
    has_attached: AtomicBool,
    /// The data that it needs from the disk, if it has paused for that.
    missing: Mutex<Option<Missing>>,
    /// The large transaction that it is about to commit.
    waiting: Mutex<Option<Arc<Waiting>>>,
    /// Its place among the runs that need much memory, and whether it has paused for that.
    turn: Mutex<Option<Turn>>,
    awaits_turn: AtomicBool,
    /// About how much it has allocated while the heap was half full.
    grown_bytes: AtomicIsize,
    notes: Mutex<Notes>,
    /// Why a collation has failed in the current step. An index may then be out of order.
    failed_comparison: Mutex<Option<String>>,
    has_failed_comparison: AtomicBool,
}

const NEVER: u64 = u64::MAX;

impl Watch {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            base: Instant::now(),
            begun_at: AtomicU64::new(0),
            statement_ended_at: AtomicU64::new(0),
            pauses_at: AtomicU64::new(NEVER),
            stops_at: AtomicU64::new(NEVER),
            ends_at: AtomicU64::new(NEVER),
            statement_time_ns: AtomicU64::new(NEVER),
            transaction_begun_at: AtomicU64::new(0),
            pages_read: AtomicU64::new(0),
            pages_read_since_write: AtomicU64::new(0),
            pages_rewritten: AtomicU64::new(0),
            verb: AtomicU8::new(0),
            changes: State::initial(),
            slow_time_ns: AtomicU64::new(NEVER),
            stop: AtomicU8::new(0),
            caller: Mutex::new(Caller::Waiting),
            commit_phase: State::initial(),
            pauser: AtomicPtr::new(std::ptr::null_mut()),
            is_thread_bound: AtomicBool::new(false),
            loop_link: Mutex::default(),
            may_leave: AtomicBool::new(true),
            may_block: AtomicBool::new(false),
            write_access: State::initial(),
            commit_count: AtomicU64::new(0),
            has_unannounced_commit: AtomicBool::new(false),
            is_heavy: AtomicBool::new(false),
            is_trial: AtomicBool::new(false),
            check_steps: AtomicI32::new(0),
            stepping: AtomicPtr::default(),
            is_off_loop: AtomicBool::new(false),
            needs_event_loop: AtomicBool::new(false),
            has_attached: AtomicBool::new(false),
            missing: Mutex::default(),
            waiting: Mutex::default(),
            turn: Mutex::default(),
            awaits_turn: AtomicBool::new(false),
            grown_bytes: AtomicIsize::new(0),
            notes: Mutex::default(),
            failed_comparison: Mutex::default(),
            has_failed_comparison: AtomicBool::new(false),
        })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.base.elapsed().as_nanos()).unwrap_or(NEVER)
    }

    /// Starts a run. `may_write` is whether it may take the write lock, and `writes` whether its
    /// session already holds it.
    pub(super) fn begin(&self, limits: &RunLimits, may_write: bool, writes: bool) {
        let now = self.now();
        self.begun_at.store(now, Ordering::Relaxed);
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(NEVER);
        let limit = match nanos(limits.statement_time) {
            0 => NEVER,
            time => time,
        };
        self.statement_time_ns.store(limit, Ordering::Relaxed);
        let slow_time = match nanos(limits.slow_time) {
            0 => NEVER,
            time => time,
        };
        self.slow_time_ns.store(slow_time, Ordering::Relaxed);
        self.stops_at
            .store(now.saturating_add(limit), Ordering::Relaxed);
        self.ends_at.store(NEVER, Ordering::Relaxed);
        self.pages_read_since_write.store(0, Ordering::Relaxed);
        self.pages_rewritten.store(0, Ordering::Relaxed);
        self.verb.store(Verb::Other as u8, Ordering::Relaxed);
        self.may_leave.store(true, Ordering::Relaxed);
        self.pauses_at.store(
            now.saturating_add(nanos(limits.event_loop_time)),
            Ordering::Relaxed,
        );
        self.write_access.set(match (may_write, writes) {
            (false, false) => WriteAccess::Denied,
            (true, false) => WriteAccess::Offered,
            (true, true) => WriteAccess::Writing,
            (false, true) => WriteAccess::Finishing,
        });
        self.set_off_loop(false);
    }

    /// Sets a deadline, counted from the start of the run. The statement timeout still applies.
    pub(super) fn shorten(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(NEVER);
        let ends_at = self.begun_at.load(Ordering::Relaxed).saturating_add(time);
        self.ends_at.store(ends_at, Ordering::Relaxed);
        self.stops_at.fetch_min(ends_at, Ordering::Relaxed);
    }

    /// Restarts the statement timeout, because the run has made progress.
    pub(super) fn restart_timeout(&self) {
        let limit = self.statement_time_ns.load(Ordering::Relaxed);
        let stops_at = self.now().saturating_add(limit);
        let stops_at = stops_at.min(self.ends_at.load(Ordering::Relaxed));
        self.stops_at.store(stops_at, Ordering::Relaxed);
    }

    /// Records that the current run's writes start a new transaction.
    pub(super) fn begin_transaction(&self) {
        let begun = self.begun_at.load(Ordering::Relaxed);
        self.transaction_begun_at.store(begun, Ordering::Relaxed);
        self.pages_read.store(0, Ordering::Relaxed);
        self.changes.set(Changes::None);
    }

    /// The time since [`Watch::begin_transaction`].
    pub(super) fn transaction_time(&self) -> Duration {
        let begun = self.transaction_begun_at.load(Ordering::Relaxed);
        Duration::from_nanos(self.now().saturating_sub(begun))
    }

    /// The approximate number of pages read since [`Watch::begin_transaction`].
    pub(super) fn pages_read(&self) -> u64 {
        self.pages_read.load(Ordering::Relaxed)
    }

    /// The kind of the run's writing statement.
    pub(super) fn verb(&self) -> Verb {
        Verb::ALL[usize::from(self.verb.load(Ordering::Relaxed))]
    }

    /// Marks the current run as short work that stays on its thread.
    pub(super) fn stay(&self) {
        self.may_leave.store(false, Ordering::Relaxed);
    }

    /// Sets whether the session's runs have a thread to themselves.
    pub(super) fn set_may_block(&self, may_block: bool) {
        self.may_block.store(may_block, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed) != 0
    }

    /// The time since the start of the run.
    pub(super) fn run_time(&self) -> Duration {
        let begun = self.begun_at.load(Ordering::Relaxed);
        Duration::from_nanos(self.now().saturating_sub(begun))
    }

    /// Clears the stop reason of an earlier statement. Do not call it between two batches of rows:
    /// a stop may have arrived just after the first, and SQLite reports it with the second.
    pub(super) fn forget_stop(&self) {
        // A thread-bound run has cleared it on the event loop, and may have been stopped since.
        if !self.is_thread_bound() {
            self.stop.store(0, Ordering::Relaxed);
        }
    }

    /// Runs `store`, which stores the outcome of a run that may have been stopped, or have used up
    /// its time. Only the end of its session and a new timeout can stop that.
    pub(super) fn despite_stops<T>(&self, store: impl FnOnce() -> T) -> T {
        if let caller @ Caller::Waiting = &mut *self.caller() {
            *caller = Caller::AwaitingStoredOutcome;
            self.ends_at.store(NEVER, Ordering::Relaxed);
            self.restart_timeout();
            self.stop.store(0, Ordering::Relaxed);
        }
        let stored = store();
        self.set_returning(false);
        stored
    }

    /// Sets the pauser of the run's coroutine, or null.
    pub(super) fn set_pauser(&self, pauser: *mut Pauser) {
        self.pauser.store(pauser, Ordering::Relaxed);
    }

    /// Sets how long a resumed run continues before it pauses again.
    pub(super) fn begin_slice(&self, length: Duration) {
        let length = u64::try_from(length.as_nanos()).unwrap_or(NEVER);
        self.pauses_at
            .store(self.now().saturating_add(length), Ordering::Relaxed);
    }

    /// Stops the run at its next check. The first reason is the one that is reported.
    pub(super) fn stop(&self, reason: StopReason) {
        let code = (1..).zip(REASONS).find(|(_, at)| *at == reason);
        let code = code.map_or(1, |(code, _)| code);
        let _ = self
            .stop
            .compare_exchange(0, code, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Checks the clock, pauses if the time slice is over, and returns whether the run must stop.
    pub(super) fn must_stop(&self) -> bool {
        match self.commit_phase.get() {
            CommitPhase::Outside(0) => {}
            CommitPhase::Outside(grace) => {
                self.commit_phase.set(CommitPhase::Outside(grace - 1));
                return false;
            }
            CommitPhase::Joint(_) => return false,
        }
        if self.is_stopped() {
            return true;
        }
        let now = self.now();
        if now >= self.pauses_at.load(Ordering::Relaxed) && !self.pause() {
            self.poll_cancellation();
        }
        self.check_deadline(now);
        self.is_stopped()
    }

    fn check_deadline(&self, now: u64) {
        if now >= self.stops_at.load(Ordering::Relaxed) {
            self.stop(StopReason::StatementTime);
        }
    }

    /// Returns once the run is on the event loop, or the event loop waits for it. Returns false if
    /// the run was stopped meanwhile.
    pub(super) fn enter_event_loop(&self) -> bool {
        if !self.is_off_loop() {
            return true;
        }
        if self.is_thread_bound() {
            self.exclude_event_loop();
        } else {
            self.needs_event_loop.store(true, Ordering::Relaxed);
            self.pause();
        }
        !self.is_stopped()
    }

    /// Whether the run has paused in order to continue on the event loop.
    pub(super) fn needs_event_loop(&self) -> bool {
        self.needs_event_loop.load(Ordering::Relaxed)
    }

    /// The data that the run needs from the disk, if any. The file stays open while it is paused.
    pub(super) fn missing(&self) -> Option<Missing> {
        *lock(&self.missing)
    }

    fn set_missing(&self, missing: Option<Missing>) {
        *lock(&self.missing) = missing;
    }

    /// Whether the run has left the event loop.
    pub(super) fn is_off_loop(&self) -> bool {
        self.is_off_loop.load(Ordering::Relaxed)
    }

    /// Records that the run leaves the event loop, or returns to it.
    pub(super) fn set_off_loop(&self, is_off_loop: bool) {
        self.is_off_loop.store(is_off_loop, Ordering::Relaxed);
        self.needs_event_loop.store(false, Ordering::Relaxed);
    }

    /// Marks the start or the end of a commit to several databases. In between, the run neither
    /// pauses nor stops, because other sessions on this event loop would block until its end.
    /// SQLite also calls the progress handler after a COMMIT has taken effect, before it returns.
    pub(super) fn set_committing(&self, is_committing: bool) {
        let (CommitPhase::Outside(grace) | CommitPhase::Joint(grace)) = self.commit_phase.get();
        self.commit_phase.set(match is_committing {
            true => CommitPhase::Joint(grace),
            false => CommitPhase::Outside(grace),
        });
    }

    fn is_committing(&self) -> bool {
        matches!(self.commit_phase.get(), CommitPhase::Joint(_))
    }

    /// Sets whether a statement has finished writing and is returning its rows.
    pub(super) fn set_returning(&self, is_returning: bool) {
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

    pub(super) fn has_attached(&self) -> bool {
        self.has_attached.load(Ordering::Relaxed)
    }

    pub(super) fn set_attached(&self, has_attached: bool) {
        self.has_attached.store(has_attached, Ordering::Relaxed);
    }

    /// Whether the run is in a coroutine, or makes the event loop wait for it.
    fn can_yield(&self) -> bool {
        !self.pauser.load(Ordering::Relaxed).is_null()
            || self.is_thread_bound() && !self.is_off_loop()
    }

    /// Whether the run may pause at this point.
    fn may_pause(&self) -> bool {
        self.can_yield() && self.may_leave.load(Ordering::Relaxed) && !self.is_committing()
    }

    /// Yields the event loop or the worker to other runs. Returns false if that is impossible.
    fn pause(&self) -> bool {
        if self.is_thread_bound() {
            self.pause_bound();
            return true;
        }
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

    /// The error for a stopped run. `None` if it was not stopped.
    pub(super) fn stop_error(&self) -> Option<Error> {
        let code = usize::from(self.stop.load(Ordering::Relaxed));
        let reason = REASONS.get(code.checked_sub(1)?)?;
        let ends_at = self.ends_at.load(Ordering::Relaxed);
        let limit = match self.stops_at.load(Ordering::Relaxed) < ends_at {
            true => self.statement_time_ns.load(Ordering::Relaxed),
            false => ends_at.saturating_sub(self.begun_at.load(Ordering::Relaxed)),
        };
        Some(error_of(*reason, Duration::from_nanos(limit)))
    }

    /// Whether the run may take the write lock.
    pub(super) fn may_write(&self) -> bool {
        matches!(
            self.write_access.get(),
            WriteAccess::Offered | WriteAccess::Writing
        )
    }

    pub(super) fn writes(&self) -> bool {
        matches!(
            self.write_access.get(),
            WriteAccess::Writing | WriteAccess::Finishing
        )
    }

    /// From now on the run may not take the write lock.
    pub(super) fn forbid_writing(&self) {
        self.write_access.set(match self.writes() {
            true => WriteAccess::Finishing,
            false => WriteAccess::Denied,
        });
    }

    /// Records the start of a writing statement, in a run that may write.
    pub(super) fn note_write(&self, verb: Verb) {
        self.verb.store(verb as u8, Ordering::Relaxed);
        self.write_access.set(WriteAccess::Writing);
    }

    pub(super) fn commit_count(&self) -> u64 {
        self.commit_count.load(Ordering::Relaxed)
    }

    /// Whether the run has committed although none of its statements was known to write.
    pub(super) fn take_unannounced_commit(&self) -> bool {
        let has_one = self.has_unannounced_commit.load(Ordering::Relaxed);
        self.has_unannounced_commit.store(false, Ordering::Relaxed);
        has_one
    }

    /// Records a statement that changes data, and whether it only removes data.
    pub(super) fn note_change(&self, only_removes: bool) {
        let change = match only_removes {
            true => Changes::OnlyRemovals,
            false => Changes::Any,
        };
        self.changes.set(self.changes.get().max(change));
    }

    /// Records that the run leaves the event loop. It may then take the write lock only if it has
    /// already started to write. Returns whether it has.
    pub(super) fn leave(&self) -> bool {
        if self.write_access.get() == WriteAccess::Offered {
            self.write_access.set(WriteAccess::Denied);
        }
        self.set_off_loop(true);
        self.writes()
    }
}

/// A run on the event loop pauses instead of waiting for the disk.
impl DiskWait for Watch {
    fn before_wait(&self, missing: Missing) -> bool {
        // Reading the first page starts a database's read snapshot, and the snapshots of several
        // databases must be taken at the same moment.
        let begins_snapshot = self.has_attached() && missing.offset == 0;
        if self.is_committing() || begins_snapshot {
            return false;
        }
        self.set_missing(Some(missing));
        let has_paused = self.pause();
        self.set_missing(None);
        has_paused
    }
}

/// Stops a run from another thread.
pub(super) struct Stopper {
    pub(super) watch: Arc<Watch>,
    pub(super) interrupt: InterruptHandle,
    pub(super) tracker: Tracker,
}

impl Stopper {
    /// Stops the run, unless it already has its outcome.
    pub(super) fn stop(&self, reason: StopReason) {
        let caller = self.watch.caller();
        if *caller != Caller::AwaitingStoredOutcome {
            self.stop_now(reason);
        }
    }

    /// The same for a paused run, whose connection needs no interrupt.
    pub(super) fn stop_paused(&self, reason: StopReason) {
        if *self.watch.caller() != Caller::AwaitingStoredOutcome {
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
    pub(super) fn cancel_read(&self, id: u64) -> bool {
        (self.tracker).stop_if_running(id, || self.stop(StopReason::OperatorOfRead))
    }

    /// Stops the run of a closed session for good. An application's thread may still use the
    /// connection afterwards.
    pub(super) fn abandon(&self) {
        *self.watch.caller() = Caller::Gone;
        self.stop(StopReason::Interrupted);
    }

    /// Stops the run at its client's request, unless it has finished writing and is returning rows:
    /// SQLite would roll back changes that the client has already seen. The rows are finite, and
    /// resetting the statement between two batches keeps its changes.
    pub(super) fn interrupt_for_client(&self) {
        let caller = self.watch.caller();
        if matches!(*caller, Caller::Waiting | Caller::Gone) {
            self.stop_now(StopReason::Interrupted);
        }
    }
}
