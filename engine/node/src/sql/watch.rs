//! Decides when a running statement must pause or stop.

pub(super) mod allocations;
mod callbacks;
pub(super) mod cancellation;
mod companion;
mod notes;
mod offload;

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub(super) use companion::Waiting;
use corosensei::Yielder;
use notes::Notes;
use ringlite_replica::{Error, request::StopReason};
use ringlite_vfs::{DiskWait, Missing};
use rusqlite::{InterruptHandle, ffi};

use super::verb::Verb;

/// Hands the thread back to whoever resumed the run.
pub(super) type Pauser = Yielder<(), ()>;

/// By its place here a reason is stored; 0 is none.
const REASONS: [StopReason; 5] = [
    StopReason::Interrupted,
    StopReason::StatementTime,
    StopReason::TooManyLong,
    StopReason::SnapshotTooOld,
    StopReason::Operator,
];

fn error_of(reason: StopReason, statement_time: Duration) -> Error {
    match reason {
        StopReason::Interrupted => Error::interrupted(),
        StopReason::StatementTime => Error::statement_timeout(statement_time.as_millis()),
        // Not "busy", after which clients run the statement again: SQLite has rolled the
        // transaction back that it was to write in.
        StopReason::TooManyLong => Error::Sqlite {
            code: ffi::SQLITE_INTERRUPT,
            message: "too many long statements are running, so this one was stopped; if it has \
                      written, its transaction was rolled back"
                .into(),
        },
        StopReason::SnapshotTooOld => Error::snapshot_too_old(),
        StopReason::Operator => Error::stopped_by_operator(),
    }
}

/// How long runs may take.
#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    /// After this long on the shard's core a run leaves it.
    pub core_time: Duration,
    /// How many steps of SQLite's machine lie between two looks at the clock; for connections that
    /// are opened from then on.
    pub look_steps: i32,
    /// After this long in all, waiting for a worker included, it is stopped; zero for no limit.
    /// For one that writes the time begins anew whenever it has got on.
    pub statement_time: Duration,
    /// After this long the log tells of it; zero for never.
    pub slow_time: Duration,
    /// Whether a thread of the program may wait until its large transaction is sent: not if it is
    /// the one that has to send it.
    pub threads_wait: bool,
}

impl Default for RunLimits {
    fn default() -> Self {
        Self {
            core_time: Duration::from_millis(1),
            // About ten microseconds with small values.
            look_steps: 1_000,
            statement_time: Duration::from_secs(30),
            slow_time: Duration::from_secs(1),
            threads_wait: true,
        }
    }
}

/// Shared by a session, its SQLite connection's progress handler, the thread that runs it and the
/// shard.
pub(super) struct Watch {
    /// The other times are in nanoseconds from here.
    base: Instant,
    begun_at: AtomicU64,
    pauses_at: AtomicU64,
    stops_at: AtomicU64,
    /// When its request wants it to have ended, however it gets on.
    ends_at: AtomicU64,
    statement_time_ns: AtomicU64,
    /// When the last run began that found no write lock held, and how many pages were read since.
    transaction_begun_at: AtomicU64,
    pages_read: AtomicU64,
    /// How many this run has read since it wrote last, and written since that was a new page.
    pages_read_in_vain: AtomicU64,
    pages_rewritten: AtomicU64,
    verb: AtomicU8,
    /// Whether the transaction has run statements that remove data, and any others that write.
    has_removed: AtomicBool,
    has_added: AtomicBool,
    slow_time_ns: AtomicU64,
    stop: AtomicU8,
    /// Whether the shard has forgotten its session, so that no verdict will come.
    is_abandoned: AtomicBool,
    /// Of the coroutine that the run is in; null if it is in none, and then it does not pause.
    pauser: AtomicPtr<Pauser>,
    /// Whether it is work that may go on elsewhere.
    may_leave: AtomicBool,
    /// Whether it has a thread to itself, which may wait.
    may_block: AtomicBool,
    may_write: AtomicBool,
    writes: AtomicBool,
    /// Whether the run has to stay away from the core, however little time it has used there.
    is_heavy: AtomicBool,
    /// Whether it is a compile outside a coroutine, which is given up when its time is over.
    is_trial: AtomicBool,
    /// The interval of the connection's progress handler, in instructions.
    look_steps: AtomicI32,
    /// Whether the run is away from the core.
    is_away: AtomicBool,
    /// Whether it has paused because it has to go on on the core.
    wants_core: AtomicBool,
    /// Whether it is in the middle of a commit in several databases.
    is_committing: AtomicBool,
    /// Whether its session has attached databases.
    has_attached: AtomicBool,
    /// Whether a statement that has written hands out its rows.
    is_returning: Mutex<bool>,
    /// What it has paused for on the core, if it is for the disk.
    missing: Mutex<Option<Missing>>,
    /// The large transaction that it is about to commit.
    waiting: Mutex<Option<Arc<Waiting>>>,
    notes: Mutex<Notes>,
    /// Why a collation has failed in the current step. An index may then be out of order.
    failed_comparison: Mutex<Option<String>>,
    has_failed_comparison: AtomicBool,
    /// How many more checks neither pause nor stop a statement that has made a recorded commit.
    grace_checks: AtomicU8,
}

const NEVER: u64 = u64::MAX;

impl Watch {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            base: Instant::now(),
            begun_at: AtomicU64::new(0),
            pauses_at: AtomicU64::new(NEVER),
            stops_at: AtomicU64::new(NEVER),
            ends_at: AtomicU64::new(NEVER),
            statement_time_ns: AtomicU64::new(NEVER),
            transaction_begun_at: AtomicU64::new(0),
            pages_read: AtomicU64::new(0),
            pages_read_in_vain: AtomicU64::new(0),
            pages_rewritten: AtomicU64::new(0),
            verb: AtomicU8::new(0),
            has_removed: AtomicBool::new(false),
            has_added: AtomicBool::new(false),
            slow_time_ns: AtomicU64::new(NEVER),
            stop: AtomicU8::new(0),
            is_abandoned: AtomicBool::new(false),
            pauser: AtomicPtr::new(std::ptr::null_mut()),
            may_leave: AtomicBool::new(true),
            may_block: AtomicBool::new(false),
            may_write: AtomicBool::new(false),
            writes: AtomicBool::new(false),
            is_heavy: AtomicBool::new(false),
            is_trial: AtomicBool::new(false),
            look_steps: AtomicI32::new(0),
            is_away: AtomicBool::new(false),
            wants_core: AtomicBool::new(false),
            is_committing: AtomicBool::new(false),
            has_attached: AtomicBool::new(false),
            is_returning: Mutex::default(),
            missing: Mutex::default(),
            waiting: Mutex::default(),
            notes: Mutex::default(),
            failed_comparison: Mutex::default(),
            has_failed_comparison: AtomicBool::new(false),
            grace_checks: AtomicU8::new(0),
        })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.base.elapsed().as_nanos()).unwrap_or(NEVER)
    }

    /// A run begins. `may_write` says whether it may take the write lock, and `writes` whether its
    /// session has it already.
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
        self.pages_read_in_vain.store(0, Ordering::Relaxed);
        self.pages_rewritten.store(0, Ordering::Relaxed);
        self.verb.store(Verb::Other as u8, Ordering::Relaxed);
        self.may_leave.store(true, Ordering::Relaxed);
        self.pauses_at.store(
            now.saturating_add(nanos(limits.core_time)),
            Ordering::Relaxed,
        );
        self.may_write.store(may_write, Ordering::Relaxed);
        self.writes.store(writes, Ordering::Relaxed);
        self.set_away(false);
    }

    /// The run has to end within `time`, if not sooner.
    pub(super) fn shorten(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(NEVER);
        let ends_at = self.begun_at.load(Ordering::Relaxed).saturating_add(time);
        self.ends_at.store(ends_at, Ordering::Relaxed);
        self.stops_at.fetch_min(ends_at, Ordering::Relaxed);
    }

    /// The run has got on: its time begins anew.
    fn renew(&self) {
        let limit = self.statement_time_ns.load(Ordering::Relaxed);
        let stops_at = self.now().saturating_add(limit);
        let stops_at = stops_at.min(self.ends_at.load(Ordering::Relaxed));
        self.stops_at.store(stops_at, Ordering::Relaxed);
    }

    /// What the run that has begun writes is a new transaction.
    pub(super) fn begin_transaction(&self) {
        let begun = self.begun_at.load(Ordering::Relaxed);
        self.transaction_begun_at.store(begun, Ordering::Relaxed);
        self.pages_read.store(0, Ordering::Relaxed);
        self.has_removed.store(false, Ordering::Relaxed);
        self.has_added.store(false, Ordering::Relaxed);
    }

    /// How long ago that was.
    pub(super) fn transaction_time(&self) -> Duration {
        let begun = self.transaction_begun_at.load(Ordering::Relaxed);
        Duration::from_nanos(self.now().saturating_sub(begun))
    }

    /// About how many pages it has read since.
    pub(super) fn pages_read(&self) -> u64 {
        self.pages_read.load(Ordering::Relaxed)
    }

    /// What the run writes with.
    pub(super) fn verb(&self) -> Verb {
        Verb::ALL[usize::from(self.verb.load(Ordering::Relaxed))]
    }

    /// The run that has begun is over in a moment, and does not go on elsewhere.
    pub(super) fn stay(&self) {
        self.may_leave.store(false, Ordering::Relaxed);
    }

    /// From now on its runs have a thread to themselves, or no longer.
    pub(super) fn set_may_block(&self, may_block: bool) {
        self.may_block.store(may_block, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed) != 0
    }

    /// How long ago the run has begun.
    pub(super) fn run_time(&self) -> Duration {
        let begun = self.begun_at.load(Ordering::Relaxed);
        Duration::from_nanos(self.now().saturating_sub(begun))
    }

    /// Whether the log is to tell of a statement that has taken so long.
    pub(super) fn is_slow(&self, time: Duration) -> bool {
        time >= Duration::from_nanos(self.slow_time_ns.load(Ordering::Relaxed))
    }

    /// Forgets why an earlier statement was stopped. Not between two batches of one: it may have
    /// been stopped just after the first was read, which SQLite tells with the next one.
    pub(super) fn forget_stop(&self) {
        self.stop.store(0, Ordering::Relaxed);
    }

    /// The run may pause from now on, by this pauser; or no longer.
    pub(super) fn set_pauser(&self, pauser: *mut Pauser) {
        self.pauser.store(pauser, Ordering::Relaxed);
    }

    /// The paused run goes on for this long before it pauses again.
    pub(super) fn begin_slice(&self, length: Duration) {
        let length = u64::try_from(length.as_nanos()).unwrap_or(NEVER);
        self.pauses_at
            .store(self.now().saturating_add(length), Ordering::Relaxed);
    }

    /// Stops the run at its next look here. The first reason given is the one that is told.
    pub(super) fn stop(&self, reason: StopReason) {
        let code = (1..).zip(REASONS).find(|(_, at)| *at == reason);
        let code = code.map_or(1, |(code, _)| code);
        let _ = self
            .stop
            .compare_exchange(0, code, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Looks at the clock, pauses if it is time to, and says whether the run has to stop.
    pub(super) fn must_stop(&self) -> bool {
        if self.is_committing.load(Ordering::Relaxed) || self.use_grace() {
            return false;
        }
        if self.is_stopped() {
            return true;
        }
        let now = self.now();
        if now >= self.pauses_at.load(Ordering::Relaxed) && !self.pause() {
            self.poll_cancellation();
        }
        if now >= self.stops_at.load(Ordering::Relaxed) {
            self.stop(StopReason::StatementTime);
        }
        self.is_stopped()
    }

    /// Returns on the shard's core, wherever the run was until now; unless it was stopped
    /// meanwhile, then false.
    pub(super) fn go_to_core(&self) -> bool {
        if self.is_away.load(Ordering::Relaxed) {
            self.wants_core.store(true, Ordering::Relaxed);
            self.pause();
            return !self.is_stopped();
        }
        true
    }

    /// Whether the run has paused because it has to go on on the core.
    pub(super) fn wants_core(&self) -> bool {
        self.wants_core.load(Ordering::Relaxed)
    }

    /// What the run has paused for, if it is for the disk; open for as long as it is paused.
    pub(super) fn missing(&self) -> Option<Missing> {
        *self.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_missing(&self, missing: Option<Missing>) {
        *self.missing.lock().unwrap_or_else(PoisonError::into_inner) = missing;
    }

    /// Whether the run goes on away from the core.
    pub(super) fn is_away(&self) -> bool {
        self.is_away.load(Ordering::Relaxed)
    }

    /// The run goes on away from the core from now on, or on it.
    pub(super) fn set_away(&self, is_away: bool) {
        self.is_away.store(is_away, Ordering::Relaxed);
        self.wants_core.store(false, Ordering::Relaxed);
    }

    /// A commit in several databases begins, or is over. In between the run neither pauses nor
    /// stops: others wait for its end where they are, on this core. SQLite also looks here when a
    /// COMMIT has just been carried out, before it says so.
    pub(super) fn set_committing(&self, is_committing: bool) {
        self.is_committing.store(is_committing, Ordering::Relaxed);
    }

    /// A statement has written all that it writes, and hands out its rows from now on, or no
    /// longer.
    pub(super) fn set_returning(&self, is_returning: bool) {
        *self.returning() = is_returning;
    }

    fn returning(&self) -> MutexGuard<'_, bool> {
        self.is_returning
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_attached(&self) -> bool {
        self.has_attached.load(Ordering::Relaxed)
    }

    pub(super) fn set_attached(&self, has_attached: bool) {
        self.has_attached.store(has_attached, Ordering::Relaxed);
    }

    /// Whether the run may pause in the middle of whatever it does.
    fn may_pause(&self) -> bool {
        !self.pauser.load(Ordering::Relaxed).is_null()
            && self.may_leave.load(Ordering::Relaxed)
            && !self.is_committing.load(Ordering::Relaxed)
    }

    /// Returns whether it could.
    fn pause(&self) -> bool {
        let pauser = self.pauser.load(Ordering::Relaxed);
        if pauser.is_null() {
            return false;
        }
        // SAFETY: the coroutine's body sets the pointer to its own pauser and takes it back
        // before it ends, and whoever calls here runs inside that body. No thread-local of ours
        // and no lock is in use across the switch (see `Paused`).
        unsafe { &*pauser }.suspend(());
        true
    }

    /// What to tell of a run that was stopped; none if it was not.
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
        self.may_write.load(Ordering::Relaxed)
    }

    /// From now on the run may not take the write lock.
    pub(super) fn forbid_writing(&self) {
        self.may_write.store(false, Ordering::Relaxed);
    }

    /// A statement that writes begins.
    pub(super) fn note_write(&self, verb: Verb) {
        self.verb.store(verb as u8, Ordering::Relaxed);
        self.writes.store(true, Ordering::Relaxed);
    }

    /// The transaction runs a statement that changes data, and may only remove some.
    pub(super) fn note_change(&self, only_removes: bool) {
        match only_removes {
            true => self.has_removed.store(true, Ordering::Relaxed),
            false => self.has_added.store(true, Ordering::Relaxed),
        }
    }

    /// The run leaves the core: from now on it may take the write lock only if it has begun to
    /// write. Returns whether it has.
    pub(super) fn leave(&self) -> bool {
        let writes = self.writes.load(Ordering::Relaxed);
        let may_write = writes && self.may_write();
        self.may_write.store(may_write, Ordering::Relaxed);
        self.set_away(true);
        writes
    }
}

/// A run on the core does not wait for the disk there: it pauses until it is told to go on.
impl DiskWait for Watch {
    fn before_wait(&self, missing: Missing) -> bool {
        // With its first page a snapshot of a database begins. Those of several are to be of one
        // moment.
        let begins_snapshot = self.has_attached() && missing.offset == 0;
        if self.is_committing.load(Ordering::Relaxed) || begins_snapshot {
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
}

impl Stopper {
    /// SQLite looks at its own flag more often than at the watch.
    pub(super) fn stop(&self, reason: StopReason) {
        self.watch.stop(reason);
        self.interrupt.interrupt();
    }

    /// The same for good. A thread of the program may yet go on with the connection.
    pub(super) fn abandon(&self) {
        self.watch.is_abandoned.store(true, Ordering::Relaxed);
        self.stop(StopReason::Interrupted);
    }

    /// The same for a client that wants no more of it. One that has written, and hands out its
    /// rows, goes on: SQLite would roll back what the client has been told of. There is an end to
    /// the rows, and to reset the statement between two batches keeps what it has written.
    pub(super) fn call_off(&self) {
        let is_returning = self.watch.returning();
        if !*is_returning {
            self.stop(StopReason::Interrupted);
        }
    }
}
