//! The causes of the slowest commits, as Ringlite's nodes report them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ringlite::Client;

/// A node adds to its totals after each period of this length. Only a reading that long after the
/// start of a run includes everything from before it.
pub(super) const PERIOD: Duration = Duration::from_secs(10);

/// Totals over the slowest 1 % of the commits.
#[derive(Clone, Debug, Default)]
pub(super) struct Attribution {
    count: u64,
    causes_us: BTreeMap<String, u64>,
}

impl Attribution {
    /// The sum over those nodes that respond and report it.
    pub(super) fn read(nodes: &[SocketAddr]) -> Self {
        let mut sum = Self::default();
        for node in nodes {
            let status = Client::connect_to(&node.to_string()).and_then(|mut it| it.node_status());
            if let Some(slow) = status.ok().and_then(|status| status.first.slow_commits) {
                sum.add(Self {
                    count: slow.count,
                    causes_us: slow.causes_us,
                });
            }
        }
        sum
    }

    pub(super) fn add(&mut self, other: Self) {
        self.count += other.count;
        for (cause, time_us) in other.causes_us {
            *self.causes_us.entry(cause).or_default() += time_us;
        }
    }

    /// What was added after an earlier reading.
    pub(super) fn since(mut self, earlier: &Self) -> Self {
        self.count = self.count.saturating_sub(earlier.count);
        for (cause, time_us) in &mut self.causes_us {
            *time_us = time_us.saturating_sub(earlier.causes_us.get(cause).copied().unwrap_or(0));
        }
        self
    }

    /// The mean time of a slow commit for each cause. It is empty if there was none.
    pub(super) fn means_ms(&self) -> BTreeMap<String, f64> {
        let causes = self.causes_us.iter().filter(|_| self.count > 0);
        let mean_ms = |time_us: u64| time_us as f64 / self.count as f64 / 1e3;
        (causes.map(|(cause, time_us)| (cause.clone(), mean_ms(*time_us)))).collect()
    }
}
