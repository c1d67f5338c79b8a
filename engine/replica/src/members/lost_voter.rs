//! Whether the cluster can do without the voter that a membership change removes or demotes.

use ringlite_raft::{MemberRole, MembershipChange, NodeId};

use crate::context::Context;
use crate::member::Member;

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

/// Whether a change would leave this leader as the only voter while it may need pages of the other.
pub(super) fn awaits_verification(context: &Context, change: &MembershipChange) -> bool {
    context.unverified_up_to.is_some()
        && context.raft.configuration().voter_count() == 2
        && voter_lost_by(change, &context.members()).is_some_and(|it| it != context.raft.id())
}
