//! Measures the time since a backup's newest state without the wall clock.

use std::collections::VecDeque;
use std::time::Duration;

use ringlite_runtime::boot_clock::uptime;

use crate::clock::Expected;
use crate::manifest::Manifest;
use crate::moment::Moment;

/// A follower that has just started or was paused may be far behind its leader.
const STEADY_TIME: Duration = Duration::from_secs(2);
const SAMPLES_MAX: usize = 256;

#[derive(Clone, Copy, Default)]
pub(super) struct Stopwatch {
    /// The manifest's newest moment when the stopwatch was set.
    pub(super) newest: Moment,
    /// The earliest possible moment at the uptime `set_at`, and by how much it may have been later.
    moment: Moment,
    set_at: Duration,
    slack: Option<Duration>,
}

impl Stopwatch {
    /// For a state that this node has taken at that uptime.
    pub(super) fn exact(moment: Moment, set_at: Duration) -> Self {
        Self {
            newest: moment,
            moment,
            set_at,
            slack: Some(Duration::ZERO),
        }
    }

    /// For a manifest that another process has written.
    pub(super) fn inherited(manifest: &Manifest, witness: &Witness) -> Self {
        let (moment, set_at) = (manifest.newest.max(manifest.clock.seen), uptime());
        let before = witness.last_before(manifest.index);
        let latest = before.map(|at| manifest.newest.plus(set_at.saturating_sub(at)));
        Self {
            newest: manifest.newest,
            moment,
            set_at,
            slack: latest.filter(|it| *it > moment).map(|it| it.since(moment)),
        }
    }

    pub(super) fn at(self, uptime: Duration) -> Expected {
        let earliest = self.moment.plus(uptime.saturating_sub(self.set_at));
        let latest = self.slack.map(|slack| earliest.plus(slack));
        Expected { earliest, latest }
    }
}

/// When a follower saw each commit index. After a failover, this bounds the age of the newest
/// state, and so reveals a clock that is ahead of the previous writer's.
#[derive(Default)]
pub(super) struct Witness {
    /// Commit indexes, and the last uptime at which each was current.
    samples: VecDeque<(u64, Duration)>,
    steady_since: Duration,
    polled_at: Duration,
}

impl Witness {
    /// To be called regularly while the node has a leader.
    pub(super) fn observe(&mut self, commit_index: u64) {
        let now = uptime();
        if now - std::mem::replace(&mut self.polled_at, now) > STEADY_TIME {
            self.steady_since = now;
        }
        if now - self.steady_since < STEADY_TIME {
            return;
        }
        if self.samples.back().is_some_and(|it| it.0 == commit_index) {
            self.samples.pop_back();
        } else if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((commit_index, now));
    }

    fn last_before(&self, index: u64) -> Option<Duration> {
        Some(self.samples.iter().rfind(|it| it.0 < index)?.1)
    }
}
