//! Logs slow statements.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringlite_os::printable::shorten;

use super::clock::{NEVER, limit_ns};
use super::{Stopper, Watch};

/// The most characters of a statement that are logged.
const CHARACTERS_MAX: usize = 300;

/// Times the statements of a run.
pub(super) struct StatementTimer {
    /// The end of the previous statement, on the run's clock.
    ended_at: AtomicU64,
    slow_time_ns: AtomicU64,
}

impl Default for StatementTimer {
    fn default() -> Self {
        Self {
            ended_at: AtomicU64::new(0),
            slow_time_ns: AtomicU64::new(NEVER),
        }
    }
}

impl StatementTimer {
    pub(super) fn begin_run(&self, slow_time: Duration) {
        (self.slow_time_ns).store(limit_ns(slow_time), Ordering::Relaxed);
    }

    fn end_statement(&self, now: u64) {
        self.ended_at.store(now, Ordering::Relaxed);
    }

    fn ended_at(&self) -> u64 {
        self.ended_at.load(Ordering::Relaxed)
    }

    fn is_slow(&self, time: Duration) -> bool {
        time >= Duration::from_nanos(self.slow_time_ns.load(Ordering::Relaxed))
    }
}

impl Watch {
    /// When the work on the next statement began, which includes its compilation: at the start of
    /// the run, or at the end of the run's previous statement.
    pub(crate) fn statement_begun_at(&self) -> Instant {
        let begun_at = self.statement_timer.ended_at().max(self.clock.begun_at());
        self.clock.base() + Duration::from_nanos(begun_at)
    }
}

impl Stopper {
    /// Records the end of a statement, and logs it if it was slow. Returns its duration.
    /// `normalised` gives its text without values.
    pub(crate) fn end_statement(
        &self,
        begun_at: Instant,
        normalised: impl FnOnce() -> String,
    ) -> Duration {
        let (clock, timer) = (&self.watch.clock, &self.watch.statement_timer);
        let now = clock.now();
        timer.end_statement(now);
        let time = Duration::from_nanos(now).saturating_sub(begun_at - clock.base());
        if timer.is_slow(time) {
            let (database, text) = (self.tracker.database(), normalised());
            let text = shorten(&text, CHARACTERS_MAX);
            warn!("slow statement in {database:?} took {time:.3?}: {text:?}");
        }
        time
    }
}
