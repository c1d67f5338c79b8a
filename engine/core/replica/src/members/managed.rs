//! The rules of a *managed* cluster, whose members and roles its application chooses, as with
//! dqlite.
//!
//! The application adds a member by id, and the node then binds its data directory to that id. It
//! may also start an empty directory under the id of an existing member.

use ringlite_entries::Member;
use ringlite_raft::{MemberRole, MembershipChange, NodeId};
use ringlite_types::{BusyReason, Error};

use super::changes::{Step, rejected};
use crate::context::Context;

/// The position in the order of addition for a new member; 0 unless the cluster is managed.
pub(super) fn next_position(context: &Context) -> u64 {
    let positions = context.members().into_iter().map(|it| it.position);
    if context.is_managed() {
        positions.max().unwrap_or(0) + 1
    } else {
        0
    }
}

/// The member that a joining node wants to be.
///
/// # Errors
/// The application has not added it.
pub(super) fn added_member(members: &[Member], id: Option<NodeId>) -> Result<&Member, Error> {
    let member = members.iter().find(|member| Some(member.id) == id);
    member.ok_or_else(|| {
        let what =
            "the application manages the members of this cluster, and has not added the node";
        rejected(what.to_owned())
    })
}

/// The step that is needed before the data directory `incarnation` can take a member's id, if any.
///
/// The former directory may have voted and acknowledged entries, and the new one knows nothing of
/// that. So the member first loses its vote, by an ordinary change that the other voters commit.
/// The application then promotes it again.
///
/// # Errors
/// The node is the one that was replaced.
pub(super) fn step_to_vacate(
    context: &Context,
    member: &Member,
    incarnation: u64,
    was_member: bool,
) -> Result<Option<Step>, Error> {
    let id = member.id;
    if [0, incarnation].contains(&member.incarnation) {
        return Ok(None);
    }
    if was_member {
        return Err(rejected(format!(
            "{} has another data directory now: start this node with an empty one",
            member.node_address()
        )));
    }
    Ok(if !context.is_silent(id) {
        Some(Step::Wait(BusyReason::AddressInUse))
    } else if member.role != MemberRole::Spare {
        let role = MemberRole::Spare;
        Some(Step::Change(MembershipChange::SetRole { id, role }))
    } else {
        None
    })
}
