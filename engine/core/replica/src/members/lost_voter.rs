//! Whether the cluster can do without the member that a change removes or demotes.

use ringlite_entries::Member;
use ringlite_raft::{MemberRole, MembershipChange, NodeId};

use crate::context::Context;

/// How long a request for a verification lasts, and its result. Corruption may be found at any
/// time, so each change asks again. The runtime remembers its scan for longer.
pub(crate) const VERIFICATION_TICKS: u64 = 1_000 / ringlite_types::TICK_MS;

/// The voter that loses its vote through a change.
pub(super) fn voter_lost_by(change: &MembershipChange, members: &[Member]) -> Option<NodeId> {
    let id = match change {
        MembershipChange::Remove { id } => *id,
        MembershipChange::SetRole { id, role } if *role != MemberRole::Voter => *id,
        _ => return None,
    };
    let mut voters = members
        .iter()
        .filter(|member| member.role == MemberRole::Voter);
    voters.find(|voter| voter.id == id).map(|voter| voter.id)
}

/// Whether the voters that remain after a change could currently neither commit nor elect a leader.
pub(super) fn loses_quorum(context: &Context, change: &MembershipChange) -> bool {
    voter_lost_by(change, &context.members()).is_some_and(|voter| !context.can_spare(voter))
}

/// Whether a change has to wait until this node has read all its pages and repaired the corrupt
/// ones, because it takes away a copy and leaves no other voter. If so, it requests that scan.
///
/// The first shard asks for all shards: a member may be stopped as soon as that has removed it.
pub(super) fn awaits_verification(context: &mut Context, change: &MembershipChange) -> bool {
    let waits =
        context.now >= context.verified_until && takes_copy_from_last_voter(context, change);
    if waits {
        context.verification_wanted_until = context.now + VERIFICATION_TICKS;
    }
    waits
}

fn takes_copy_from_last_voter(context: &Context, change: &MembershipChange) -> bool {
    let members = context.members();
    if let Some(voter) = voter_lost_by(change, &members) {
        return voter != context.raft.id() && context.raft.configuration().voter_count() == 2;
    }
    let (MembershipChange::Remove { id }
    | MembershipChange::SetRole {
        id,
        role: MemberRole::Spare,
    }) = change
    else {
        return false;
    };
    // An unreachable standby could supply nothing, and must not delay its replacement.
    let is_standby = (members.iter()).any(|it| it.id == *id && it.role == MemberRole::Standby);
    is_standby && context.is_sole_voter() && !context.is_silent(*id)
}
