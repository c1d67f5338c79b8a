//! Measures how long a task blocks the event loop, and records what it was doing.
//!
//! Tasks should yield within a few milliseconds, so a cheap clock of that resolution is enough.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The longest stall is reported for between one and two of these periods.
const PERIOD_MS: u64 = 300_000;

/// A period in which one task blocked the event loop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskStall {
    /// The duration in milliseconds, with the resolution of the kernel's tick.
    ms: u64,
    /// The activity that took most of the time.
    by: &'static str,
}

impl TaskStall {
    /// The duration of the stall.
    pub fn time(self) -> Duration {
        Duration::from_millis(self.ms)
    }

    /// The activity that took most of the time.
    pub fn by(self) -> &'static str {
        self.by
    }

    fn longer(self, other: Self) -> Self {
        if other.ms > self.ms { other } else { self }
    }
}

/// The stall measurements of one executor.
#[derive(Default)]
pub(super) struct StallTracker {
    task_start_ms: Cell<u64>,
    /// The task's current activity.
    activity: Cell<&'static str>,
    activity_start_ms: Cell<u64>,
    longest_activity: Cell<TaskStall>,
    /// The longest stall since `period_start_ms`, and that of the previous period.
    longest: Cell<TaskStall>,
    longest_before: Cell<TaskStall>,
    period_start_ms: Cell<u64>,
}

impl StallTracker {
    pub(super) fn task_begins(&self) {
        let now = now_ms();
        self.task_start_ms.set(now);
        self.longest_activity.take();
        self.activity.set("a task");
        self.activity_start_ms.set(now);
    }

    /// Records that the running task starts another activity.
    pub(super) fn activity_begins(&self, activity: &'static str) {
        let now = now_ms();
        let before = TaskStall {
            ms: now - self.activity_start_ms.replace(now),
            by: self.activity.replace(activity),
        };
        self.longest_activity
            .set(self.longest_activity.get().longer(before));
    }

    pub(super) fn task_ends(&self) {
        self.activity_begins("");
        let now = self.activity_start_ms.get();
        let stall = TaskStall {
            ms: now - self.task_start_ms.get(),
            by: self.longest_activity.get().by,
        };
        if now - self.period_start_ms.get() >= PERIOD_MS {
            self.period_start_ms.set(now);
            self.longest_before.set(self.longest.take());
        }
        self.longest.set(self.longest.get().longer(stall));
    }

    pub(super) fn longest(&self) -> TaskStall {
        self.longest.get().longer(self.longest_before.get())
    }
}

fn now_ms() -> u64 {
    let now = clock_gettime(ClockId::MonotonicCoarse);
    now.tv_sec.cast_unsigned() * 1_000 + now.tv_nsec.cast_unsigned() / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_stall_is_attributed_to_its_longest_activity() {
        let stalls = StallTracker::default();
        let pass_seconds = |seconds: u64| {
            for start in [&stalls.task_start_ms, &stalls.activity_start_ms] {
                start.set(start.get() - seconds * 1_000);
            }
        };
        for (first, second) in [(0, 12), (18, 6), (1, 1)] {
            stalls.task_begins();
            stalls.activity_begins("first");
            pass_seconds(first);
            stalls.activity_begins("second");
            pass_seconds(second);
            stalls.task_ends();
        }
        let longest = stalls.longest();
        assert_eq!(longest.by(), "first");
        assert!(longest.time() >= Duration::from_secs(24));
    }
}
