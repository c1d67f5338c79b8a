//! Measures how long a task blocks the event loop, and records what it was doing.
//!
//! Tasks should yield within a few milliseconds, so a cheap clock of that resolution is enough.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The longest one is told of for as long as this, and up to twice as long.
const TOLD_FOR_MS: u64 = 300_000;

/// A time in which the core was with one task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// In milliseconds, to within the ticks of the kernel.
    ms: u64,
    /// What has taken most of it.
    by: &'static str,
}

impl Hold {
    pub fn time(self) -> Duration {
        Duration::from_millis(self.ms)
    }

    pub(crate) fn by(self) -> &'static str {
        self.by
    }

    fn longer(self, other: Self) -> Self {
        if other.ms > self.ms { other } else { self }
    }
}

/// What is known of an executor's tasks.
#[derive(Default)]
pub(super) struct Holds {
    task_begun_ms: Cell<u64>,
    /// What the task does since then.
    part: Cell<&'static str>,
    part_begun_ms: Cell<u64>,
    longest_part: Cell<Hold>,
    /// The longest since `told_since_ms`, and in the time before.
    longest: Cell<Hold>,
    longest_before: Cell<Hold>,
    told_since_ms: Cell<u64>,
}

impl Holds {
    pub(super) fn task_begins(&self) {
        let now = now_ms();
        self.task_begun_ms.set(now);
        self.longest_part.take();
        self.part.set("a task");
        self.part_begun_ms.set(now);
    }

    /// The task goes on with this.
    pub(super) fn part_begins(&self, part: &'static str) {
        let now = now_ms();
        let before = Hold {
            ms: now - self.part_begun_ms.replace(now),
            by: self.part.replace(part),
        };
        self.longest_part
            .set(self.longest_part.get().longer(before));
    }

    pub(super) fn task_ends(&self) {
        self.part_begins("");
        let now = self.part_begun_ms.get();
        let hold = Hold {
            ms: now - self.task_begun_ms.get(),
            by: self.longest_part.get().by,
        };
        if now - self.told_since_ms.get() >= TOLD_FOR_MS {
            self.told_since_ms.set(now);
            self.longest_before.set(self.longest.take());
        }
        self.longest.set(self.longest.get().longer(hold));
    }

    pub(super) fn longest(&self) -> Hold {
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
    fn the_longest_task_is_known_by_what_took_most_of_it() {
        let holds = Holds::default();
        for (first, second) in [(0, 30), (60, 20), (5, 5)] {
            holds.task_begins();
            holds.part_begins("first");
            std::thread::sleep(Duration::from_millis(first));
            holds.part_begins("second");
            std::thread::sleep(Duration::from_millis(second));
            holds.task_ends();
        }
        let longest = holds.longest();
        assert_eq!(longest.by(), "first");
        assert!(longest.time() >= Duration::from_millis(70));
    }
}
