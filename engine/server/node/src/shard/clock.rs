//! A shard's clock, in ticks.
//!
//! It uses `CLOCK_BOOTTIME`, which keeps running while the machine is suspended, so that leases
//! expire on time.

use std::cell::Cell;
use std::time::Duration;

use super::TICK;
use ringlite_runtime::boot_clock::uptime;

/// Counts the ticks of one shard.
pub(super) struct Clock {
    /// The time up to which ticks have been taken.
    taken_until: Cell<Duration>,
    burst_max: u32,
}

impl Clock {
    /// A clock that yields at most `burst_max` ticks at a time. The further ticks of a longer stall
    /// are dropped.
    pub(super) fn new(burst_max: u32) -> Self {
        Self {
            taken_until: Cell::new(uptime()),
            burst_max,
        }
    }

    /// Takes the ticks that have elapsed since the last call.
    pub(super) fn take(&self) -> u32 {
        self.take_at(uptime())
    }

    fn take_at(&self, now: Duration) -> u32 {
        let passed = self.passed_at(now);
        if passed > self.burst_max {
            self.taken_until.set(now);
            return self.burst_max;
        }
        self.taken_until.set(self.taken_until.get() + TICK * passed);
        passed
    }

    /// The number of elapsed ticks that have not been taken.
    pub(super) fn passed(&self) -> u32 {
        self.passed_at(uptime())
    }

    fn passed_at(&self, now: Duration) -> u32 {
        let since = now.saturating_sub(self.taken_until.get());
        u32::try_from(since.as_nanos() / TICK.as_nanos()).unwrap_or(u32::MAX)
    }

    /// The time that is `ticks` after the last tick taken.
    pub(super) fn end_of(&self, ticks: u64) -> Duration {
        let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        self.taken_until.get() + TICK * ticks
    }

    /// The time left until `ticks` can be taken.
    pub(super) fn until(&self, ticks: u32) -> Duration {
        (self.taken_until.get() + TICK * ticks).saturating_sub(uptime())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BURST_MAX: u32 = 25;

    #[test]
    fn every_tick_is_taken_once() {
        let clock = Clock::new(BURST_MAX);
        let start = clock.taken_until.get();
        let mut taken = 0;
        for passed in [3, 9, 10, 14, 15, 29, 40, 140] {
            taken += clock.take_at(start + Duration::from_millis(passed));
            assert_eq!(u64::from(taken), passed / 10);
        }
    }

    #[test]
    fn a_long_stall_yields_one_burst_and_the_rest_is_dropped() {
        let clock = Clock::new(BURST_MAX);
        let end = clock.taken_until.get() + Duration::from_secs(3_600);
        assert_eq!(clock.take_at(end), BURST_MAX);
        assert_eq!(clock.take_at(end + TICK / 2), 0);
        assert_eq!(clock.take_at(end + TICK), 1);
    }
}
