//! Leader leases, during which a leader serves reads without a heartbeat round (thesis, 6.4.1).
//!
//! A voter that responded to a heartbeat rejects other candidates until its leader has been silent
//! for the shortest election timeout. So if a quorum responded to a round, no other leader can be
//! elected for that long after the round was *sent*.
//! [`Config::lease_ticks`](crate::Config::lease_ticks) states the assumptions about clocks.
//!
//! The argument also holds during membership changes. A candidate has its configuration from this
//! leader, directly or through other nodes. So it had a message from this leader after that
//! configuration was created, and has waited for a whole timeout of its own since then. A round
//! that was sent later was acknowledged by a quorum of that configuration, or of one whose quorums
//! overlap each of its quorums.

use std::collections::VecDeque;

/// The maximum number of unconfirmed rounds that are tracked. Older ones are dropped.
const ROUNDS_MAX: usize = 64;

/// The lease of one leader in one term.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    /// The duration in ticks; 0 if leases are disabled.
    ticks: u64,
    /// Ticks since this leader was elected.
    now: u64,
    /// The rounds that no quorum has confirmed yet, each with the tick at which it was sent.
    sent: VecDeque<(u64, u64)>,
    /// The tick at which the newest confirmed round was sent.
    confirmed: Option<u64>,
    /// The lease is revoked for the rest of this term.
    ended: bool,
}

impl Lease {
    pub(super) fn new(ticks: u32) -> Lease {
        Lease {
            ticks: u64::from(ticks),
            ..Lease::default()
        }
    }

    pub(super) fn tick(&mut self) {
        self.now += 1;
    }

    /// Records that a round of heartbeats is sent now.
    pub(super) fn sent(&mut self, round: u64) {
        if self.ticks == 0 {
            return;
        }
        if self.sent.len() == ROUNDS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((round, self.now));
    }

    /// Records that a quorum has confirmed all rounds up to this one.
    pub(super) fn confirmed(&mut self, round: u64) {
        while let Some((_, sent)) = self.sent.front().filter(|(first, _)| *first <= round) {
            self.confirmed = Some(*sent);
            self.sent.pop_front();
        }
    }

    pub(super) fn end(&mut self) {
        self.ended = true;
    }

    pub(super) fn is_valid(&self) -> bool {
        self.ticks_left() > 0
    }

    /// The number of ticks until the lease expires.
    pub(super) fn ticks_left(&self) -> u64 {
        match self.confirmed {
            Some(sent) if !self.ended => (sent + self.ticks).saturating_sub(self.now),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_from_when_its_round_was_sent() {
        let mut lease = Lease::new(3);
        lease.sent(1);
        lease.tick();
        lease.tick();
        lease.sent(2);
        assert!(!lease.is_valid(), "no quorum has responded");
        lease.confirmed(1);
        assert_eq!(lease.ticks_left(), 1);
        lease.tick();
        assert!(!lease.is_valid(), "three ticks after round 1 was sent");
        lease.confirmed(2);
        assert!(lease.is_valid());
        lease.end();
        lease.sent(3);
        lease.confirmed(3);
        assert!(!lease.is_valid());
    }

    #[test]
    fn without_leases_there_is_never_one() {
        let mut lease = Lease::new(0);
        lease.sent(1);
        lease.confirmed(1);
        assert!(!lease.is_valid());
    }
}
