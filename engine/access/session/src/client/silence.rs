//! Decides when a leader that has calls and stays silent is given up. Silence alone does not show
//! that it has frozen or become unreachable, because a statement may run for long.

use std::io;
use std::time::{Duration, Instant};

use crate::machine::LEADER_TIMEOUT;

/// It is probed after this time, and then ever less often.
const PROBE_AFTER_MIN: Duration = Duration::from_millis(250);
const PROBE_AFTER_MAX: Duration = Duration::from_secs(2);

/// What the cluster says about a silent leader.
#[derive(Clone, Copy)]
pub(super) enum Probe {
    Leads,
    Replaced,
    NoLeader,
}

pub(super) struct Silence {
    interval: Duration,
    pub(super) next_probe: Instant,
    confirmed_at: Instant,
}

impl Silence {
    /// The leader has last been heard at `now`.
    pub(super) fn since(now: Instant) -> Self {
        Self {
            interval: PROBE_AFTER_MIN,
            next_probe: now + PROBE_AFTER_MIN,
            confirmed_at: now,
        }
    }

    /// Takes the result of a probe. The error says why the link has to end.
    pub(super) fn note(&mut self, probe: Probe, now: Instant) -> io::Result<()> {
        self.interval = match probe {
            Probe::Leads => {
                self.confirmed_at = now;
                PROBE_AFTER_MAX.min(2 * self.interval)
            }
            Probe::NoLeader if now - self.confirmed_at < LEADER_TIMEOUT => PROBE_AFTER_MIN,
            Probe::NoLeader => return Err(io::Error::other("no leader responds")),
            Probe::Replaced => return Err(io::Error::other("another node is the leader")),
        };
        self.next_probe = now + self.interval;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_given_up_when_it_is_replaced_or_unconfirmed_for_long() {
        let start = Instant::now();
        let mut silence = Silence::since(start);
        let confirmed_at = start + 3 * LEADER_TIMEOUT;
        for _ in 0..10 {
            silence.note(Probe::Leads, confirmed_at).unwrap();
        }
        assert_eq!(silence.next_probe, confirmed_at + PROBE_AFTER_MAX);
        let mut note = |probe, after| silence.note(probe, confirmed_at + after).is_ok();
        assert!(note(Probe::NoLeader, LEADER_TIMEOUT / 2));
        assert!(!note(Probe::NoLeader, LEADER_TIMEOUT));
        assert!(!note(Probe::Replaced, Duration::ZERO));
    }
}
