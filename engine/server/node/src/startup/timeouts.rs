//! The heartbeat interval and the election timeout.

use std::time::Duration;

use super::error::{NodeError, settings};
use crate::shard;

/// Raft's timeouts, which must be whole ticks.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest time without a heartbeat after which a follower starts an election.
    pub election: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(250),
        }
    }
}

impl Timeouts {
    /// Checks that the timeouts fit together, and that a lease outlasts a heartbeat.
    pub(super) fn check(self, lease: bool) -> std::result::Result<(), NodeError> {
        let are_ticks = [self.heartbeat, self.election]
            .iter()
            .all(|time| time.as_millis() >= 10 && time.as_millis() % 10 == 0);
        if are_ticks && self.heartbeat < self.election {
            if !lease || self.lease_ticks() > shard::ticks(self.heartbeat) {
                return Ok(());
            }
            return Err(settings(format!(
                "a lease of {} ms expires before the next heartbeat, after {} ms, can renew it: \
                 choose a longer election timeout than {} ms, or a shorter heartbeat",
                ringlite_types::ticks_to_ms(self.lease_ticks()),
                self.heartbeat.as_millis(),
                self.election.as_millis()
            )));
        }
        Err(settings(format!(
            "invalid heartbeat of {} ms and election timeout of {} ms: both must be multiples of \
             10 ms, and the election timeout must be longer",
            self.heartbeat.as_millis(),
            self.election.as_millis()
        )))
    }

    /// The length of a lease. It ends well before its voters can elect another leader, at any clock
    /// drift that the fault model allows.
    fn lease_ticks(self) -> u64 {
        (shard::ticks(self.election) - 1) * 4 / 5
    }

    /// Writes the timeouts into Raft's configuration.
    pub(super) fn apply(self, lease: bool, config: &mut ringlite_raft::Config) {
        let ticks = |time| u32::try_from(shard::ticks(time)).unwrap_or(u32::MAX / 4);
        config.heartbeat_ticks = ticks(self.heartbeat);
        config.election_timeout_ticks_min = ticks(self.election);
        config.election_timeout_ticks_max = 2 * ticks(self.election);
        if lease {
            config.lease_ticks = u32::try_from(self.lease_ticks()).unwrap_or(u32::MAX / 4);
        }
    }
}
