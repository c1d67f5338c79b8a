//! Keeps the membership and the leaders of the other shards in line with the first shard.
//!
//! Only the first shard's group decides on membership. Its committed configuration reaches the
//! other shards within each process. The leader of each group then makes one change at a time, by
//! the rules of its own log: a member becomes a voter when it has caught up with *that* log. A
//! leader with an outdated view of the first shard may undo another leader's step. That is
//! corrected when it catches up, and no step can lose committed data.
//!
//! The first shard waits for the others before it removes a member or makes it a spare; see
//! `after_other_shards`.

use ringlite_entries::Member;
use ringlite_raft::{FormatLevel, LogIndex, MemberRole, MembershipChange, NodeId};

use super::Members;
use super::leadership_transfer::Purpose;
use super::lost_voter::voter_lost_by;
use super::settings::Settings;
use crate::context::Context;
use crate::{Guidance, Status};

/// The election timeouts between a leader's first two attempts to transfer leadership to the same
/// node. The pause doubles with each further attempt.
const ATTEMPT_AGAIN_TIMEOUTS: u64 = 10;
/// The longest such pause.
const ATTEMPT_AGAIN_TIMEOUTS_MAX: u64 = 160;
/// The election timeouts before a new leader attempts a transfer at all. Its node's view of the
/// first shard's leader may predate the event that caused its election.
const SETTLE_TIMEOUTS: u64 = 3;

/// A value that changes whenever the guidance does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuidanceStamp {
    configuration_index: LogIndex,
    leader: Option<NodeId>,
    is_removed: bool,
}

/// The first shard's guidance, and the pacing of automatic leadership transfers.
#[derive(Debug, Default)]
pub(crate) struct Following {
    guidance: Option<Guidance>,
    /// No automatic transfer starts before this tick.
    settled_at: u64,
    /// The last attempt at a transfer.
    attempt: Option<Attempt>,
}

/// An attempt to transfer leadership, during which the leader accepts no writes.
#[derive(Debug)]
struct Attempt {
    /// `None` for any voter.
    to: Option<NodeId>,
    /// Attempts for a priority do not delay urgent ones.
    purpose: Purpose,
    /// The earliest tick for the next attempt to the same node.
    again_at: u64,
    /// The ticks between the two attempts.
    pause: u64,
}

/// A leadership transfer that the caller is to attempt.
pub(crate) enum WantedTransfer {
    /// To this voter, or to any.
    Now(Option<NodeId>),
    /// The first shard has moved for a priority, so open transactions finish first.
    AfterTransactions(NodeId),
}

impl GuidanceStamp {
    pub(crate) fn of(context: &Context) -> Self {
        let raft = context.raft.status();
        Self {
            configuration_index: raft.configuration_index,
            leader: raft.leader,
            is_removed: context.is_removed(),
        }
    }
}

impl Following {
    /// The first shard's format level, as last reported to this shard.
    pub(super) fn guided_format_level(&self) -> FormatLevel {
        let guidance = self.guidance.as_ref();
        guidance.map_or(FormatLevel::default(), |guidance| guidance.format_level)
    }

    pub(crate) fn guided(&mut self, guidance: Guidance) {
        self.guidance = Some(guidance);
    }

    /// Whether this node has led for long enough to transfer leadership.
    pub(crate) fn has_settled(&self, context: &Context) -> bool {
        context.now >= self.settled_at
    }
}

impl Members {
    /// The step that the first shard may take towards `change` now; `None` if it has to wait.
    ///
    /// A member stays a standby for as long as it votes in another shard. Once removed, it may be
    /// switched off, which could cost that shard its quorum. As a spare it would receive no log,
    /// and never learn that it has to give up the shards that it leads.
    pub(super) fn after_other_shards(
        &self,
        context: &Context,
        change: MembershipChange,
    ) -> Option<MembershipChange> {
        let id = change.member();
        let ends_replication = match &change {
            MembershipChange::Remove { .. } => true,
            MembershipChange::SetRole { role, .. } => !role.replicates(),
            _ => false,
        };
        if !ends_replication || !self.voters_of_other_shards.contains(&id) {
            return Some(change);
        }
        let role = MemberRole::Standby;
        let is_voter = context.raft.configuration().is_voter(id);
        is_voter.then_some(MembershipChange::SetRole { id, role })
    }

    /// Resets the state for a new term as leader.
    pub(crate) fn settle_as_leader(&mut self, context: &Context) {
        let timeout = u64::from(context.config.raft.election_timeout_ticks_max);
        self.following.settled_at = context.now + SETTLE_TIMEOUTS * timeout;
        self.following.attempt = None;
        self.preference.elected(context);
    }

    /// On each tick: takes the next step towards the first shard's members and leader.
    pub(crate) fn follow_first_shard(&self, context: &mut Context) -> Option<WantedTransfer> {
        let guidance = self.following.guidance.as_ref()?;
        let is_up_to_date = guidance.leader.is_some() || guidance.is_removed;
        if !is_up_to_date
            || !context.serving
            || context.is_flushing
            || context.is_change_in_flight()
            || self.transfer.is_transferring_leadership()
        {
            return None;
        }
        let own = context.raft.id();
        let members = context.members();
        let waits_for_voter = guidance.members.iter().any(|wanted| {
            let known = members.iter().find(|member| member.id == wanted.id);
            wanted.role == MemberRole::Voter
                && known.is_none_or(|known| known.role != MemberRole::Voter)
        });
        for change in changes_towards(&members, &guidance.members) {
            let leaves = voter_lost_by(&change, &members);
            // As many voters as possible are kept until their replacements vote.
            let stays =
                |voter| (waits_for_voter && !context.is_silent(voter)) || !context.can_spare(voter);
            if leaves.is_some_and(stays) {
                continue;
            }
            if leaves == Some(own) {
                // The next leader makes this change.
                if context.raft.configuration().voter_count() > 1 {
                    return Some(WantedTransfer::Now(None));
                }
                continue;
            }
            // A change that is not possible now is retried on the next tick.
            if context.raft.change_membership(&change).is_ok() {
                return None;
            }
        }
        let to = self.successor(context)?;
        Some(if guidance.leader_has_priority {
            WantedTransfer::AfterTransactions(to)
        } else {
            WantedTransfer::Now(Some(to))
        })
    }

    /// The other node that should lead this shard, if it can.
    pub(crate) fn successor(&self, context: &Context) -> Option<NodeId> {
        let guidance = self.following.guidance.as_ref()?;
        let wanted = wanted_leader(context, &self.settings, guidance)?;
        let cuts_off = self.reports.would_cut_off_voter(context, wanted);
        (self.can_take_over(context, wanted) && !cuts_off).then_some(wanted)
    }

    /// Whether another node can become the leader now, and would keep the role.
    pub(super) fn can_take_over(&self, context: &Context, id: NodeId) -> bool {
        id != context.raft.id()
            && context.raft.configuration().is_voter(id)
            && !context.is_silent(id)
            && context.is_caught_up(id)
            && context.space_on(id).is_free()
            && self.reports.impairment_of(id).is_none()
            && !self.capture.lacks_capture(context, id)
    }

    /// Records an attempt to transfer leadership. Returns false if it is too early for one.
    pub(crate) fn begin_attempt(
        &mut self,
        context: &Context,
        to: Option<NodeId>,
        purpose: Purpose,
    ) -> bool {
        let timeout = u64::from(context.config.raft.election_timeout_ticks_max);
        let before = (self.following.attempt).take_if(|it| (it.to, it.purpose) == (to, purpose));
        let (may_at, pause) = match &before {
            Some(attempt) => (attempt.again_at, attempt.pause * 2),
            None => (0, ATTEMPT_AGAIN_TIMEOUTS * timeout),
        };
        let is_urgent = self.capture.lacks_capture(context, context.raft.id());
        // A preferred voter has already had to stay fit for a while in this term.
        let is_preferred = purpose == Purpose::Preference && context.config.shard.is_first();
        let has_settled = is_preferred || self.following.has_settled(context);
        if context.now < may_at || !(has_settled || is_urgent) {
            self.following.attempt = before;
            return false;
        }
        let pause = pause.min(ATTEMPT_AGAIN_TIMEOUTS_MAX * timeout);
        self.following.attempt = Some(Attempt {
            to,
            purpose,
            again_at: context.now + pause,
            pause,
        });
        true
    }
}

fn wanted_leader(context: &Context, settings: &Settings, guidance: &Guidance) -> Option<NodeId> {
    let first = guidance.leader?;
    if !settings.settings(context).spreads() {
        return Some(first);
    }
    let voters = guidance.members.iter();
    let voters = voters.filter(|member| member.role == MemberRole::Voter);
    let mut voters: Vec<_> = voters.map(|member| member.id).collect();
    voters.sort_unstable();
    let at = voters.iter().position(|voter| *voter == first)?;
    Some(voters[(at + context.config.shard.number as usize) % voters.len()])
}

/// Whether a shard has committed the same members and roles as the first one.
pub fn follows(shard: &Status, first: &Status) -> bool {
    let members = |shard: &Status| -> Vec<_> {
        let members = shard.members.iter().map(|status| &status.member);
        let members = members.map(|member| (member.id, member.role, member.incarnation));
        members.collect()
    };
    shard.members_committed && members(shard) == members(first)
}

/// The changes that lead from `members` to `wanted`, in the order in which to try them: additions
/// first, then removals and demotions, those of voters last.
fn changes_towards(members: &[Member], wanted: &[Member]) -> Vec<MembershipChange> {
    use MemberRole::{Spare, Standby, Voter};
    let find = |all: &[Member], id| all.iter().find(|member| member.id == id).cloned();
    // Only the first shard stores these two.
    let plain = |member: &Member| Member {
        position: 0,
        leader_priority: 0,
        ..member.clone()
    };
    let wanted = &Vec::from_iter(wanted.iter().map(plain));
    let mut changes = Vec::new();
    let missing = wanted.iter().filter(|one| find(members, one.id).is_none());
    changes.extend(missing.map(|one| MembershipChange::Add {
        id: one.id,
        role: Spare,
        context: one.context(),
    }));
    let mut promotions = Vec::new();
    let mut demotions = Vec::new();
    for member in members {
        let id = member.id;
        let Some(goal) = find(wanted, id) else {
            demotions.push((member.role == Voter, MembershipChange::Remove { id }));
            continue;
        };
        if ![0, goal.incarnation].contains(&member.incarnation) {
            // Its id now belongs to another data directory, which lacks this one's votes and
            // acknowledged entries. That joins like any new member, without a vote.
            demotions.push((member.role == Voter, MembershipChange::Remove { id }));
            continue;
        }
        if goal.context() != member.context() {
            changes.push(MembershipChange::SetContext {
                id,
                context: goal.context(),
            });
        }
        match (member.role, goal.role) {
            // A future voter becomes a standby first.
            (Spare, Voter | Standby) => {
                promotions.push(MembershipChange::SetRole { id, role: Standby });
            }
            (Standby, Voter) => promotions.push(MembershipChange::SetRole { id, role: Voter }),
            (from, role) if from != role => {
                demotions.push((from == Voter, MembershipChange::SetRole { id, role }));
            }
            _ => {}
        }
    }
    changes.append(&mut promotions);
    demotions.sort_by_key(|(is_voter, _)| *is_voter);
    changes.extend(demotions.into_iter().map(|(_, change)| change));
    changes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member(id: u64, role: MemberRole, weight: u64) -> Member {
        of_directory(id, role, weight, id)
    }

    fn of_directory(id: u64, role: MemberRole, weight: u64, incarnation: u64) -> Member {
        Member {
            id: NodeId(id),
            role,
            assigned: None,
            address: format!("host:{id}"),
            incarnation,
            failure_domain: 0,
            weight,
            databases_max: 0,
            position: 0,
            leader_priority: 0,
        }
    }

    fn apply(members: &mut Vec<Member>, change: &MembershipChange) {
        let context = |member: &Member, context: &bytes::Bytes| {
            Member::of(&ringlite_raft::Member {
                id: member.id,
                role: member.role,
                context: context.clone(),
            })
            .unwrap()
        };
        match change {
            MembershipChange::Add {
                id,
                role,
                context: text,
            } => {
                members.push(context(&member(id.0, *role, 0), text));
            }
            MembershipChange::Remove { id } => members.retain(|member| member.id != *id),
            MembershipChange::SetRole { id, role } => {
                members
                    .iter_mut()
                    .find(|member| member.id == *id)
                    .unwrap()
                    .role = *role;
            }
            MembershipChange::SetContext { id, context: text } => {
                let member = members.iter_mut().find(|member| member.id == *id).unwrap();
                *member = context(member, text);
            }
        }
        members.sort_by_key(|member| member.id);
    }

    fn some_members() -> impl Strategy<Value = Vec<Member>> {
        let role = prop_oneof![
            Just(MemberRole::Voter),
            Just(MemberRole::Standby),
            Just(MemberRole::Spare)
        ];
        let one = (role, 0..2_u64, 0..3_u64);
        prop::collection::btree_map(1..6_u64, one, 1..6).prop_map(|members| {
            let members = members.into_iter();
            members
                .map(|(id, (role, weight, directory))| of_directory(id, role, weight, directory))
                .collect()
        })
    }

    proptest! {
        /// For any members, applying the first change of each round reaches the wanted ones. A
        /// spare never becomes a voter directly, and no data directory inherits another one's
        /// membership.
        #[test]
        fn changes_converge_on_the_wanted_members(
            mut members in some_members(),
            wanted in some_members(),
        ) {
            for _ in 0..100 {
                let changes = changes_towards(&members, &wanted);
                let Some(change) = changes.first() else {
                    prop_assert_eq!(members, wanted);
                    return Ok(());
                };
                let before = members.clone();
                apply(&mut members, change);
                for member in &members {
                    let was = before.iter().find(|was| was.id == member.id);
                    let was_role = was.map_or(MemberRole::Spare, |was| was.role);
                    prop_assert!((was_role, member.role) != (MemberRole::Spare, MemberRole::Voter));
                    let was_incarnation = was.map_or(0, |was| was.incarnation);
                    prop_assert!([0, member.incarnation].contains(&was_incarnation));
                }
            }
            prop_assert!(false, "the changes do not converge");
        }
    }

    #[test]
    fn voters_go_last() {
        let members = [
            member(1, MemberRole::Voter, 0),
            member(2, MemberRole::Voter, 0),
        ];
        let wanted = [
            member(1, MemberRole::Voter, 0),
            member(3, MemberRole::Voter, 0),
        ];
        let changes = changes_towards(&members, &wanted);
        assert!(
            matches!(
                changes[..],
                [
                    MembershipChange::Add {
                        id: NodeId(3),
                        role: MemberRole::Spare,
                        ..
                    },
                    MembershipChange::Remove { id: NodeId(2) },
                ]
            ),
            "{changes:?}"
        );
        assert_eq!(voter_lost_by(&changes[1], &members), Some(NodeId(2)));
        assert_eq!(voter_lost_by(&changes[0], &members), None);
    }
}
