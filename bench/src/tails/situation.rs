//! The situations in which latency is measured.

use std::time::Duration;

use clap::ValueEnum;

/// What happens concurrently with the inserts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Situation {
    Steady,
    ThroughFollower,
    Report,
    Backup,
    Deletes,
    BusyCores,
    BusyDisk,
    SlowFollowerDisk,
    SlowLeaderDisk,
    FollowerCatchesUp,
    LeaderRestarted,
    LeaderKilled,
    LeaderFrozen,
    Saturated,
}

impl Situation {
    /// Its name in options and results.
    pub(super) fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is skipped");
        value.get_name().to_owned()
    }

    /// Whether it needs rqlite's HTTP API, which etcd lacks.
    pub(super) fn needs_sql(self) -> bool {
        matches!(self, Self::Report | Self::Backup | Self::Deletes)
    }

    pub(super) fn slows_disk(self) -> bool {
        matches!(self, Self::SlowFollowerDisk | Self::SlowLeaderDisk)
    }

    pub(super) fn stops_leader(self) -> bool {
        matches!(
            self,
            Self::LeaderRestarted | Self::LeaderKilled | Self::LeaderFrozen
        )
    }

    /// Whether the inserts go to a follower, which is never the disturbed node.
    pub(super) fn uses_follower(self) -> bool {
        self.stops_leader() || matches!(self, Self::ThroughFollower | Self::SlowLeaderDisk)
    }

    /// The length of a run. A slow disk shows only after the node's buffers have filled.
    pub(super) fn length(self, usual: Duration) -> Duration {
        usual * if self.slows_disk() { 2 } else { 1 }
    }
}
