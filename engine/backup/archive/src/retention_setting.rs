//! The retention of a backup, which its manifest stores, so that it outlives any node's options.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::moment::Moment;

const DAY_MS: u64 = 24 * 3_600_000;
/// Expiry runs only once in each coarse interval.
const EXPIRY_DELAY_MS: u64 = 3_600_000;
/// A longer distance between two moments is attributed to a wrong clock.
const DISTANCE_MS_MAX: u64 = 366 * DAY_MS;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RetentionSetting {
    /// The time in effect; `None` until a writer has set it.
    ms: Option<u64>,
    /// The last explicit option of each node. The longest applies, so one outdated node shortens
    /// nothing.
    options: BTreeMap<u64, u64>,
}

impl RetentionSetting {
    pub(crate) fn is_unset(&self) -> bool {
        self.ms.is_none()
    }

    pub(crate) fn get(&self) -> Duration {
        self.ms.map_or(Duration::MAX, Duration::from_millis)
    }

    /// Sets the default, or the longer time that the retained `moments` show to have been in
    /// effect. Returns whether it is longer.
    pub(crate) fn infer(&mut self, default: Duration, moments: &[Moment]) -> bool {
        // The first one is the state at the start of the period, however old it is.
        let distances = moments
            .windows(2)
            .skip(1)
            .map(|it| it[1].0.saturating_sub(it[0].0));
        let kept_ms: u64 = distances.filter(|it| *it <= DISTANCE_MS_MAX).sum();
        let is_longer = kept_ms > millis(default) + EXPIRY_DELAY_MS;
        self.ms = Some(if is_longer {
            (kept_ms / DAY_MS + 1) * DAY_MS
        } else {
            millis(default)
        });
        is_longer
    }

    /// Records a node's option, and forgets those of nodes that have left.
    pub(crate) fn apply(
        &mut self,
        node: u64,
        option: Option<Duration>,
        stays: impl Fn(u64) -> bool,
    ) {
        self.options.retain(|id, _| stays(*id));
        self.options.extend(option.map(|time| (node, millis(time))));
        self.ms = self.options.values().copied().max().or(self.ms);
    }

    /// A node whose option has no effect, and one whose longer option overrules it.
    pub(crate) fn disagreement(&self) -> Option<(u64, u64)> {
        let shortest = self.options.iter().min_by_key(|(_, ms)| **ms)?;
        let longest = self.options.iter().max_by_key(|(_, ms)| **ms)?;
        (shortest.1 < longest.1).then_some((*shortest.0, *longest.0))
    }

    /// Node ids mean nothing in another cluster.
    pub(crate) fn forget_nodes(&mut self) {
        self.options.clear();
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days(count: u64) -> Duration {
        Duration::from_millis(count * DAY_MS)
    }

    #[test]
    fn it_is_shortened_only_when_no_node_has_a_longer_option() {
        let mut setting = RetentionSetting::default();
        for (node, option, effective, disagreement) in [
            (1, Some(7), 7, None),
            (2, Some(90), 90, Some((1, 2))),
            (1, Some(7), 90, Some((1, 2))),
            (2, None, 90, Some((1, 2))),
            (2, Some(7), 7, None),
        ] {
            setting.apply(node, option.map(days), |_| true);
            assert_eq!(setting.get(), days(effective));
            assert_eq!(setting.disagreement(), disagreement);
        }
    }

    #[test]
    fn a_backup_without_the_setting_keeps_the_history_that_it_has() {
        for (moments, inferred) in [
            (&[0, 50, 53, 57][..], 7),
            (&[0, 10, 50, 100], 91),
            (&[0, 1, 2, 3650, 3651], 7),
        ] {
            let mut setting = RetentionSetting::default();
            let moments = Vec::from_iter(moments.iter().map(|day| Moment(day * DAY_MS)));
            setting.infer(days(7), &moments);
            assert_eq!(setting.get(), days(inferred));
        }
    }
}
