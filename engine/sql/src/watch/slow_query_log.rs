//! Logs slow statements.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ringlite_runtime::printable::shorten;

use super::{Stopper, Watch};

/// The most characters of a statement that are logged.
const CHARACTERS_MAX: usize = 300;

impl Watch {
    /// When the work on the next statement began, which includes its compilation: at the start of
    /// the run, or at the end of the run's previous statement.
    pub(crate) fn statement_begun_at(&self) -> Instant {
        let ended_at = self.statement_ended_at.load(Ordering::Relaxed);
        self.base + Duration::from_nanos(ended_at.max(self.begun_at.load(Ordering::Relaxed)))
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
        let (watch, now) = (&self.watch, self.watch.now());
        watch.statement_ended_at.store(now, Ordering::Relaxed);
        let time = Duration::from_nanos(now).saturating_sub(begun_at - watch.base);
        if time >= Duration::from_nanos(watch.slow_time_ns.load(Ordering::Relaxed)) {
            let (database, text) = (self.tracker.database(), normalised());
            let text = shorten(&text, CHARACTERS_MAX);
            warn!("slow statement in {database:?} took {time:.3?}: {text:?}");
        }
        time
    }
}
