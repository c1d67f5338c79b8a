//! Moves the first shard's leadership to the fit voter with the highest leader priority.
//!
//! Elections ignore priorities, so a failover never waits for a preferred node. Leadership then
//! only moves to a strictly higher priority, which rules out cycles. A leader that transfers for
//! another reason sends its successor a [`Hold`], so that the transfer is not undone.
//!
//! A priority must not cost availability. So the voter has to reach all voters that the leader
//! reaches, and has to stay fit for longer after each leadership that has not lasted.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringlite_raft::{MemberRole, Message, NodeId, Term};

use super::Members;
use super::leadership_transfer::Purpose;
use crate::Effect;
use crate::context::Context;

/// A voter must have been fit to lead for this many election timeouts, but at most for 2 s.
const FIT_TIMEOUTS: u64 = 2;
const FIT_TICKS_MAX: u64 = 200;
/// That time doubles with each leadership in a row that the voter has lost within a minute.
const LASTING_TICKS: u64 = 6_000;
const FIT_DOUBLINGS_MAX: u32 = 9;
/// A hold belongs to an election that ends within this many election timeouts of its arrival.
const HOLD_ELECTION_TIMEOUTS: u64 = 2;
/// How long a leader that has stepped aside is passed over, unless it restarts. It doubles each
/// time that its disk has been slow.
const HOLD_TICKS: u64 = 3_000;
const HOLD_DOUBLINGS_MAX: u64 = 7;
/// The first byte of the message. Those of deltas are lower.
const HOLD_KIND: u8 = 3;

/// A leader's request that its successor keeps the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// An operator has chosen the successor. It stays until it loses the leadership.
    Manual,
    /// The sender is not fit to lead, for this many ticks or until it restarts.
    NotBack(u64),
}

impl Hold {
    fn encode(self, term: Term) -> Message {
        let ticks = match self {
            Self::Manual => u64::MAX,
            Self::NotBack(ticks) => ticks,
        };
        let body = [&[HOLD_KIND][..], &ticks.to_le_bytes()].concat().into();
        Message::Application { term, body }
    }

    /// Parses the body of a [`Message::Application`]. Returns `None` for any other message.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let ticks = body.strip_prefix(&[HOLD_KIND])?.try_into().ok()?;
        Some(match u64::from_le_bytes(ticks) {
            u64::MAX => Self::Manual,
            ticks => Self::NotBack(ticks),
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct ReceivedHold {
    hold: Hold,
    from: NodeId,
    at_tick: u64,
}

/// A transfer for a priority, until it is known whether the new leader has lasted.
#[derive(Clone, Copy, Debug)]
struct Trial {
    voter: NodeId,
    /// The term in which this node was the leader.
    term: Term,
    ends_at: u64,
}

/// The state of this node's preference for another leader.
#[derive(Debug, Default)]
pub(crate) struct Preference {
    /// The voter that should lead, and the tick since which it has been that voter.
    candidate: Option<(NodeId, u64)>,
    hold: Option<ReceivedHold>,
    trial: Option<Trial>,
    /// For each voter, how many trials in a row it has failed.
    failures: BTreeMap<NodeId, u32>,
}

impl Preference {
    /// The message may arrive just after the election that it belongs to.
    pub(crate) fn receive(&mut self, context: &Context, from: NodeId, term: Term, hold: Hold) {
        if term.0.saturating_add(1) >= context.raft.status().term.0 {
            let at_tick = context.now;
            self.hold = Some(ReceivedHold {
                hold,
                from,
                at_tick,
            });
        }
    }

    pub(super) fn elected(&mut self, context: &Context) {
        let ticks = HOLD_ELECTION_TIMEOUTS * context.election_ticks();
        self.hold.take_if(|it| it.at_tick + ticks < context.now);
        self.candidate = None;
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        (self.hold).take_if(|it| it.from == peer && it.hold != Hold::Manual);
    }

    fn judge_trial(&mut self, context: &Context) {
        let (Some(trial), Some(leader)) = (self.trial, context.raft.leader()) else {
            return;
        };
        let is_over = context.now >= trial.ends_at;
        if leader != trial.voter && context.raft.status().term > trial.term {
            let failures = self.failures.entry(trial.voter).or_default();
            *failures = FIT_DOUBLINGS_MAX.min(*failures + 1);
            self.trial = None;
        } else if is_over {
            self.failures.retain(|voter, _| *voter != leader);
            self.trial = None;
        }
    }

    /// How long a voter must have been fit.
    fn fit_ticks(&self, context: &Context, voter: NodeId) -> u64 {
        let ticks = (FIT_TIMEOUTS * context.election_ticks()).min(FIT_TICKS_MAX);
        ticks << self.failures.get(&voter).unwrap_or(&0)
    }

    fn is_manual(&self) -> bool {
        self.hold.is_some_and(|it| it.hold == Hold::Manual)
    }

    /// Whether this voter has recently stepped aside as unfit.
    fn avoids(&self, context: &Context, voter: NodeId) -> bool {
        self.hold.is_some_and(|it| match it.hold {
            Hold::Manual => false,
            Hold::NotBack(ticks) => it.from == voter && context.now - it.at_tick < ticks,
        })
    }
}

impl Members {
    /// On each tick: the voter to which this leader should transfer leadership for its priority.
    pub(crate) fn preferred_successor(&mut self, context: &Context) -> Option<NodeId> {
        self.preference.judge_trial(context);
        let own = context.leader_priority_of(context.raft.id());
        let outranks = |id: &NodeId| {
            context.leader_priority_of(*id) > own
                && !self.preference.avoids(context, *id)
                && !self.reports.would_cut_off_voter(context, *id)
        };
        let voters = context.raft.configuration().voters().filter(outranks);
        let may_transfer = context.serving && !context.is_flushing && !self.preference.is_manual();
        let best = self.best_of(context, voters).filter(|_| may_transfer);
        let candidate = &mut self.preference.candidate;
        candidate.take_if(|(id, _)| Some(*id) != best);
        let (id, since) = *candidate.get_or_insert((best?, context.now));
        (context.now - since >= self.preference.fit_ticks(context, id)).then_some(id)
    }

    /// The target of a transfer that names none. Raft chooses if no voter has a priority or is
    /// impaired.
    pub(crate) fn default_successor(&self, context: &Context) -> Option<NodeId> {
        let best = self.best_successor(context)?;
        (context.leader_priority_of(best) > 0 || self.reports.has_impairments()).then_some(best)
    }

    pub(crate) fn best_successor(&self, context: &Context) -> Option<NodeId> {
        self.best_of(context, context.raft.configuration().voters())
    }

    /// Of the voters that can take over, the one with the highest priority and then the lowest id.
    /// One that has stepped aside comes last.
    pub(super) fn best_of(
        &self,
        context: &Context,
        voters: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        let fit = voters.filter(|id| self.can_take_over(context, *id));
        fit.min_by_key(|&id| {
            let priority = context.leader_priority_of(id);
            (self.preference.avoids(context, id), Reverse(priority), id)
        })
    }

    /// Asks the target of a transfer not to give the leadership away for a priority, or starts its
    /// trial.
    pub(crate) fn hand_over(&mut self, context: &mut Context, to: NodeId, purpose: Purpose) {
        let hold = match purpose {
            Purpose::Preference => {
                self.preference.trial = Some(Trial {
                    voter: to,
                    term: context.raft.status().term,
                    ends_at: context.now + LASTING_TICKS,
                });
                return;
            }
            Purpose::Manual => Hold::Manual,
            Purpose::Other => {
                Hold::NotBack(HOLD_TICKS << self.disk_lag.episodes().min(HOLD_DOUBLINGS_MAX))
            }
        };
        if context.config.shard.is_first() {
            let message = hold.encode(context.raft.status().term);
            let after = None;
            (context.effects).push_back(Effect::Send { to, message, after });
        }
    }
}

/// On a leader: a standby that has a higher priority than all voters, and could be one of them.
pub(crate) fn preferred_standby(context: &Context) -> Option<NodeId> {
    let configuration = context.raft.configuration();
    // Two voters would tolerate no failure.
    if !context.serving || configuration.voter_count() < 3 {
        return None;
    }
    let priority = |id| context.leader_priority_of(id);
    let highest = configuration.voters().map(priority).max()?;
    let mut members = configuration.members().iter();
    let standby = members.find(|member| {
        member.role == MemberRole::Standby
            && priority(member.id) > highest
            && !context.is_silent(member.id)
            && context.described(member).assigned.is_none()
    });
    standby.map(|member| member.id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn body_of(hold: Hold) -> Vec<u8> {
        match hold.encode(Term(1)) {
            Message::Application { body, .. } => body.to_vec(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_hold_has_its_documented_bytes() {
        assert_eq!(body_of(Hold::NotBack(258)), [3, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(body_of(Hold::Manual)[1..], [0xff; 8]);
    }

    proptest! {
        #[test]
        fn only_the_encoding_of_a_hold_is_decoded(
            kind in 2..5_u8,
            rest in prop::collection::vec(any::<u8>(), 7..10),
        ) {
            let body = [&[kind][..], &rest].concat();
            let is_hold = kind == HOLD_KIND && rest.len() == 8;
            prop_assert_eq!(Hold::decode(&body).map(body_of), is_hold.then_some(body));
        }
    }
}
