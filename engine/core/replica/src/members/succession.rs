//! Decides whether a member of a managed cluster follows a cluster that was recovered from its own,
//! and that has it as a member.
//!
//! Applications recover one member, and expect the others to follow. But a recovery may also have
//! been abandoned, and its node may reappear much later. The member cannot ask the operator, so it
//! judges by what it would lose, and by whether its own cluster still works.

use ringlite_raft::EntryId;
use ringlite_types::TICK_MS;

/// After its start or an election, a member needs this long to learn what its cluster has written.
const SETTLING_TICKS: u64 = 2_000 / TICK_MS;
/// A member with newer writes follows only after its own cluster has had no leader for this long.
const LEADERLESS_TICKS_MIN: u64 = 10_000 / TICK_MS;

/// Whether a member knows a leader, and for how long that has been so.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderPresence {
    has_leader: bool,
    ticks: u64,
}

impl LeaderPresence {
    pub(crate) fn tick(&mut self, has_leader: bool) {
        let is_unchanged = has_leader == self.has_leader;
        let ticks = if is_unchanged { self.ticks + 1 } else { 0 };
        *self = Self { has_leader, ticks };
    }
}

/// What a member knows when the recovered cluster connects to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    /// The last entry that the recovered cluster has taken over.
    pub(crate) fork: EntryId,
    /// The member's last write that it knows to be committed.
    pub(crate) last_write: EntryId,
    /// The last entry of its log, unless it has been applied. It may be an acknowledged write.
    pub(crate) unapplied: Option<EntryId>,
    /// Its last committed entry whose index is not above the fork's.
    pub(crate) at_fork: EntryId,
    pub(crate) leader: LeaderPresence,
}

/// The member's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It sets its data aside, all of which the recovered cluster has.
    Follow,
    /// The same, although the recovered cluster may lack writes. Its own has lost its quorum.
    FollowAndLoseWrites,
    /// Its own cluster may only be electing a leader, or have writes that it does not know yet.
    Wait,
    /// It stays for good, so that a later outage does not cost the newer writes.
    Reject,
}

pub(crate) fn decide(situation: &Situation) -> Decision {
    let Situation { fork, leader, .. } = situation;
    let is_newer = |entry: EntryId| entry.term > fork.term || entry.index > fork.index;
    let at_fork = situation.at_fork;
    let has_diverged = at_fork.term > fork.term || at_fork.index == fork.index && at_fork != *fork;
    // A write of an earlier term can commit later, in a log that does not lead to the fork.
    let has_newer_write =
        is_newer(situation.last_write) || has_diverged && situation.last_write.term < fork.term;
    let may_have_newer_write = has_newer_write || situation.unapplied.is_some_and(is_newer);
    if has_newer_write && leader.has_leader {
        Decision::Reject
    } else if !may_have_newer_write && leader.ticks >= SETTLING_TICKS {
        Decision::Follow
    } else if !leader.has_leader && leader.ticks >= LEADERLESS_TICKS_MIN {
        Decision::FollowAndLoseWrites
    } else {
        Decision::Wait
    }
}

#[cfg(test)]
mod tests {
    use ringlite_raft::{LogIndex, Term};

    use super::Decision::{Follow, FollowAndLoseWrites, Reject, Wait};
    use super::*;

    #[test]
    fn newer_writes_are_given_up_only_without_a_quorum() {
        let entry = |(term, index)| EntryId {
            term: Term(term),
            index: LogIndex(index),
        };
        for (last_write, unapplied, has_leader, seconds, expected) in [
            ((2, 50), None, true, 3, Follow),
            ((2, 40), Some((2, 50)), false, 3, Follow),
            ((2, 50), None, false, 1, Wait),
            ((2, 50), Some((2, 51)), true, 60, Wait),
            ((2, 50), Some((2, 51)), false, 9, Wait),
            ((2, 50), Some((2, 51)), false, 11, FollowAndLoseWrites),
            ((2, 51), None, true, 1, Reject),
            ((1, 50), None, true, 3, Reject),
            ((1, 49), None, true, 3, Follow),
            ((3, 40), None, true, 60, Reject),
            ((2, 51), None, false, 9, Wait),
            ((2, 51), None, false, 11, FollowAndLoseWrites),
        ] {
            let mut leader = LeaderPresence::default();
            (0..LEADERLESS_TICKS_MIN).for_each(|_| leader.tick(!has_leader));
            (0..seconds * 1000 / TICK_MS).for_each(|_| leader.tick(has_leader));
            let situation = Situation {
                fork: entry((2, 50)),
                last_write: entry(last_write),
                unapplied: unapplied.map(entry),
                at_fork: entry((last_write.0, last_write.1.min(50))),
                leader,
            };
            assert_eq!(decide(&situation), expected, "{situation:?}");
        }
    }
}
