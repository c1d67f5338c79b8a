//! How long a node's core takes for what it does in a turn.
//!
//! Mostly that is nothing worth counting. But any single step may take long, and then the node
//! hears nobody and says nothing until it is done.

use std::cell::Cell;

use ringlite_raft::{Entry, EntryKind};
use ringlite_replica::Effect;
use ringlite_replica::driver::STAGE_TIME_MAX_US;

use super::random::Random;

/// What a large commit takes of the core with the bug `LargeCommitHoldsTheCore`.
const LARGE_COMMIT_US: u64 = 400_000;

/// The pace of one turn.
pub(crate) struct Pace {
    time_us: Cell<u64>,
    /// How much time has passed whenever the driver looks at the clock. It decides how much one
    /// turn takes, and is too short to keep the node from the next one.
    look_us: u64,
    /// What long steps have taken.
    slow_us: u64,
    /// After so many effects one takes so long.
    slow: Option<(u64, u64)>,
}

impl Pace {
    /// Everything takes no time.
    pub(crate) fn quick() -> Pace {
        Pace {
            time_us: Cell::new(0),
            look_us: 0,
            slow_us: 0,
            slow: None,
        }
    }

    /// Now and then requests take so long that a turn has no time for all of them; and rarely a
    /// single step takes up to `slow_us_max`.
    pub(crate) fn drawn(random: &mut Random, slow_us_max: u64) -> Pace {
        let look_us = if random.per_mille(300) {
            random.below(STAGE_TIME_MAX_US)
        } else {
            0
        };
        let is_slow = slow_us_max > 0 && random.per_mille(5);
        Pace {
            time_us: Cell::new(0),
            look_us,
            slow_us: 0,
            slow: is_slow.then(|| (random.below(8), 1 + random.below(slow_us_max))),
        }
    }

    /// The clock that the driver looks at.
    pub(crate) fn look(&self) -> u64 {
        self.time_us.replace(self.time_us.get() + self.look_us) + self.slow_us
    }

    /// An effect is performed.
    pub(crate) fn performs(&mut self, effect: &Effect) {
        match &mut self.slow {
            Some((0, slow_us)) => {
                self.slow_us += *slow_us;
                self.slow = None;
            }
            Some((after, _)) => *after -= 1,
            None => {}
        }
        let is_part = |entry: &Entry| entry.kind == EntryKind::DataPart;
        if holds_the_core()
            && matches!(effect, Effect::Append { entries, .. } if entries.iter().any(is_part))
        {
            self.slow_us += LARGE_COMMIT_US;
        }
    }

    /// For how long steps of the turn have held the core.
    pub(crate) fn held_us(&self) -> u64 {
        self.slow_us
    }
}

/// Whether a large commit is one long step.
fn holds_the_core() -> bool {
    #[cfg(feature = "mutations")]
    return ringlite_raft::mutation::is_on("LargeCommitHoldsTheCore");
    #[cfg(not(feature = "mutations"))]
    false
}
