//! Measures the age of a timestamp that this leader or an earlier one has stored.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Measures one period of leadership.
#[derive(Clone, Copy)]
pub struct LeaderClock {
    period: i64,
    started: Instant,
}

/// A time on two clocks, because the wall clock can jump and the monotonic one ends with its
/// period.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timestamp {
    /// The wall clock.
    pub unix_ms: i64,
    /// A random id of the period of leadership.
    pub period: i64,
    /// Monotonic time since the start of the period.
    pub period_ms: i64,
}

impl Default for LeaderClock {
    fn default() -> Self {
        Self {
            // The keys of the hasher come from the operating system.
            period: RandomState::new().hash_one(()).cast_signed(),
            started: Instant::now(),
        }
    }
}

impl LeaderClock {
    /// The current time.
    pub fn now(&self) -> Timestamp {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Timestamp {
            unix_ms: since.unwrap_or_default().as_millis() as i64,
            period: self.period,
            period_ms: self.started.elapsed().as_millis() as i64,
        }
    }
}

impl Timestamp {
    /// The highest age of `earlier` that either clock suggests. A jump of the wall clock in either
    /// direction counts as age.
    pub fn age_ms_of(self, earlier: Self) -> u64 {
        let monotonic = match self.period == earlier.period {
            true => self.period_ms.abs_diff(earlier.period_ms),
            false => self.period_ms.unsigned_abs(),
        };
        monotonic.max(self.unix_ms.abs_diff(earlier.unix_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_is_at_least_that_of_the_monotonic_clock() {
        let at = |unix_ms, period, period_ms| Timestamp {
            unix_ms,
            period,
            period_ms,
        };
        let stored = at(5_000, 1, 100);
        for (now, expected) in [
            (at(5_020, 1, 120), 20),
            // The wall clock was set back by the elapsed time, set back further, or set forward.
            (at(5_000, 1, 900), 800),
            (at(0, 1, 120), 5_000),
            (at(9_000, 1, 120), 4_000),
            // Under another leader.
            (at(5_020, 2, 5), 20),
            (at(5_020, 2, 700), 700),
        ] {
            assert_eq!(now.age_ms_of(stored), expected, "{now:?}");
        }
    }
}
