//! Measures the age of a data directory without trusting the wall clock.
//!
//! A machine that boots in 1970 often sets its clock soon after its node has started. Within one
//! boot, the time since that boot gives the age instead.

use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use ringlite_runtime::boot_clock;

/// 2026-01-01, in seconds since 1970. A clock that shows an earlier time has not been set.
pub const CLOCK_SET_SECONDS_MIN: u64 = 1_767_225_600;

/// A moment within one boot of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Uptime {
    boot: u64,
    seconds: u64,
}

impl Uptime {
    pub(super) fn now() -> Self {
        Self {
            boot: boot_clock::id(),
            seconds: boot_clock::uptime().as_secs(),
        }
    }
}

/// The seconds since 1970, and never 0.
pub(super) fn wall_clock() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().max(1)
}

/// The time `now` on the clock that once showed `then`. Each is a wall clock time and an uptime.
/// Returns 0 if that is unknown.
pub(super) fn continued(then: (u64, Option<&Uptime>), now: (u64, &Uptime)) -> u64 {
    match (then.1, now.1) {
        (Some(first), last) if first.boot == last.boot && first.seconds <= last.seconds => {
            then.0.saturating_add(last.seconds - first.seconds)
        }
        // A clock without a battery shows the same times after each boot.
        _ if then.0 < CLOCK_SET_SECONDS_MIN => 0,
        _ => now.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wall_clock_counts_only_across_boots_and_if_it_was_set() {
        const SET: u64 = CLOCK_SET_SECONDS_MIN;
        let uptime = |boot, seconds| Uptime { boot, seconds };
        let (first, later, rebooted) = (uptime(1, 20), uptime(1, 50), uptime(2, 50));
        for (then, now, uptime, expected) in [
            (20, SET, &later, 50),
            (SET, 2 * SET, &later, SET + 30),
            (SET, 7, &later, SET + 30),
            (SET, SET + 99, &rebooted, SET + 99),
            (20, 50, &rebooted, 0),
        ] {
            assert_eq!(continued((then, Some(&first)), (now, uptime)), expected);
        }
        assert_eq!(continued((SET, None), (SET + 9, &later)), SET + 9);
    }
}
