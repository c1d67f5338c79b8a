//! The deadlines of a run: the end of its time slice, and its timeouts.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::RunLimits;

pub(super) const NEVER: u64 = u64::MAX;

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(NEVER)
}

/// A limit of zero means none.
pub(super) fn limit_ns(limit: Duration) -> u64 {
    match nanos(limit) {
        0 => NEVER,
        time => time,
    }
}

/// When the current run began, and when it must pause or stop.
pub(crate) struct RunClock {
    /// All times are nanoseconds since this instant.
    base: Instant,
    begun_at: AtomicU64,
    pauses_at: AtomicU64,
    stops_at: AtomicU64,
    /// The request's own deadline, which progress does not extend.
    ends_at: AtomicU64,
    statement_time_ns: AtomicU64,
}

impl Default for RunClock {
    fn default() -> Self {
        Self {
            base: Instant::now(),
            begun_at: AtomicU64::new(0),
            pauses_at: AtomicU64::new(NEVER),
            stops_at: AtomicU64::new(NEVER),
            ends_at: AtomicU64::new(NEVER),
            statement_time_ns: AtomicU64::new(NEVER),
        }
    }
}

impl RunClock {
    pub(super) fn base(&self) -> Instant {
        self.base
    }

    pub(super) fn now(&self) -> u64 {
        nanos(self.base.elapsed())
    }

    pub(super) fn time_since(&self, start: u64) -> Duration {
        Duration::from_nanos(self.now().saturating_sub(start))
    }

    pub(super) fn begin_run(&self, limits: &RunLimits) {
        let (now, limit) = (self.now(), limit_ns(limits.statement_time));
        let stops_at = now.saturating_add(limit);
        let pauses_at = now.saturating_add(nanos(limits.event_loop_time));
        self.begun_at.store(now, Ordering::Relaxed);
        self.statement_time_ns.store(limit, Ordering::Relaxed);
        self.stops_at.store(stops_at, Ordering::Relaxed);
        self.ends_at.store(NEVER, Ordering::Relaxed);
        self.pauses_at.store(pauses_at, Ordering::Relaxed);
    }

    pub(super) fn begun_at(&self) -> u64 {
        self.begun_at.load(Ordering::Relaxed)
    }

    /// The time since the start of the run.
    pub(crate) fn run_time(&self) -> Duration {
        self.time_since(self.begun_at())
    }

    /// Sets a deadline, counted from the start of the run. The statement timeout still applies.
    pub(crate) fn shorten(&self, time: Duration) {
        let ends_at = self.begun_at().saturating_add(nanos(time));
        self.ends_at.store(ends_at, Ordering::Relaxed);
        self.stops_at.fetch_min(ends_at, Ordering::Relaxed);
    }

    /// Restarts the statement timeout, because the run has made progress.
    pub(crate) fn restart_timeout(&self) {
        let limit = self.statement_time_ns.load(Ordering::Relaxed);
        let stops_at = self.now().saturating_add(limit);
        let stops_at = stops_at.min(self.ends_at.load(Ordering::Relaxed));
        self.stops_at.store(stops_at, Ordering::Relaxed);
    }

    /// Removes the request's deadline, and restarts the statement timeout.
    pub(super) fn reset_deadlines(&self) {
        self.ends_at.store(NEVER, Ordering::Relaxed);
        self.restart_timeout();
    }

    pub(super) fn has_timed_out(&self, now: u64) -> bool {
        now >= self.stops_at.load(Ordering::Relaxed)
    }

    pub(super) fn is_past_request_deadline(&self) -> bool {
        self.now() >= self.ends_at.load(Ordering::Relaxed)
    }

    /// The statement timeout or the request's time, whichever expires first.
    pub(super) fn time_limit(&self) -> Duration {
        let ends_at = self.ends_at.load(Ordering::Relaxed);
        Duration::from_nanos(if self.stops_at.load(Ordering::Relaxed) < ends_at {
            self.statement_time_ns.load(Ordering::Relaxed)
        } else {
            ends_at.saturating_sub(self.begun_at())
        })
    }

    /// Sets how long a resumed run continues before it pauses again.
    pub(crate) fn begin_slice(&self, length: Duration) {
        let pauses_at = self.now().saturating_add(nanos(length));
        self.pauses_at.store(pauses_at, Ordering::Relaxed);
    }

    pub(super) fn begin_endless_slice(&self) {
        self.pauses_at.store(NEVER, Ordering::Relaxed);
    }

    /// Makes the run pause at its next check.
    pub(super) fn end_slice(&self) {
        self.pauses_at.store(0, Ordering::Relaxed);
    }

    pub(super) fn is_slice_endless(&self) -> bool {
        self.pauses_at.load(Ordering::Relaxed) == NEVER
    }

    pub(super) fn is_slice_over(&self, now: u64) -> bool {
        now >= self.pauses_at.load(Ordering::Relaxed)
    }
}
