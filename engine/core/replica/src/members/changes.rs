//! Membership changes on the leader, both requested and automatic.
//!
//! A request is a goal. Until it is reached, the next change towards it is proposed whenever no
//! other change is in flight. Goals that need several changes, and retries after a failover,
//! therefore need no record of earlier steps.

use bytes::Bytes;
use ringlite_entries::Member;
use ringlite_raft::{ChangeError, FormatLevel, MemberRole, MembershipChange, NodeId};
use ringlite_types::{BusyReason, Error, Reply, RequestId};

use super::lost_voter::{awaits_verification, loses_quorum};
use super::reports::Reports;
use super::roles::{Candidate, Presence, next_change};
use super::{Members, managed};
use crate::context::Context;
use crate::databases::Catalogue;
use crate::request::MemberRequest;

/// The maximum number of pending requests.
const GOALS_MAX: usize = 64;
/// Ids that the cluster chooses are this plus the index of the entry that adds the member, so no id
/// is chosen twice. Lower ids are left to operators.
const CHOSEN_IDS_BASE: u64 = 1_000;

/// A pending membership request.
#[derive(Debug)]
pub(crate) struct Goal {
    request: RequestId,
    wanted: MemberRequest,
    requested_at: u64,
    deadline: u64,
    /// The member that it has added or removed.
    member: Option<NodeId>,
}

/// The next step towards a goal.
pub(super) enum Step {
    Done(Reply),
    Change(MembershipChange),
    /// The configuration has to store these settings.
    Store(Bytes),
    /// The goal has to wait, and fails for this reason if it times out.
    Wait(BusyReason),
}

impl Goal {
    pub(crate) fn request(&self) -> RequestId {
        self.request
    }
}

/// The result of one attempt to reach a goal.
pub(crate) enum Progress {
    /// The goal is not reached yet.
    Pending,
    /// The same, and this leader should transfer leadership, so that its successor makes the
    /// change.
    NeedsTransfer,
    /// The request gets this reply once the whole log is committed.
    Done(Result<Reply, Error>),
    /// The request is rejected immediately.
    Rejected(Error),
}

impl Members {
    /// Adds a membership request as a goal.
    pub(crate) fn add_goal(
        &mut self,
        context: &Context,
        request: RequestId,
        wanted: MemberRequest,
    ) -> Result<(), Error> {
        if self.goals.len() >= GOALS_MAX {
            return Err(Error::busy(BusyReason::MemberChangesPending));
        }
        self.goals.push(Goal {
            request,
            wanted,
            requested_at: context.now,
            deadline: context.now + context.config.member_wait_ticks,
            member: None,
        });
        Ok(())
    }

    /// Takes the next step towards a goal.
    pub(crate) fn pursue(
        &self,
        context: &mut Context,
        catalogue: &Catalogue,
        goal: &mut Goal,
    ) -> Progress {
        if context.is_change_in_flight() {
            return Progress::Pending;
        }

        if removes_own_vote(context, &goal.wanted) && context.now < goal.deadline {
            // The next leader makes the change, so that no write is interrupted. The caller gets
            // "not leader" once this node has stepped down.
            if !self.transfer.is_transferring_leadership() && context.can_spare(context.raft.id()) {
                return Progress::NeedsTransfer;
            }
            return Progress::Pending;
        }
        // The other voter has not taken over, perhaps because its files are damaged.
        let abandons_last = removes_own_vote(context, &goal.wanted)
            && context.raft.configuration().voter_count() == 2;
        let step = next_step(context, catalogue, goal).and_then(|step| match step {
            Step::Change(change) if loses_quorum(context, &change) => {
                Ok(Step::Wait(BusyReason::QuorumAtRisk))
            }
            Step::Change(_) if abandons_last => Err(no_successor()),
            Step::Change(change) => Ok(match self.after_other_shards(context, change) {
                None => Step::Wait(BusyReason::VoteNeeded),
                Some(change) if awaits_verification(context, &change) => {
                    Step::Wait(BusyReason::PagesUnverified)
                }
                Some(change) => Step::Change(change),
            }),
            step => Ok(step),
        });
        let proposed = match step {
            Ok(Step::Change(change)) => context.raft.change_membership(&change),
            Ok(Step::Store(settings)) => context.raft.change_settings(settings),
            Ok(Step::Wait(_)) if context.now < goal.deadline => return Progress::Pending,
            Ok(Step::Wait(reason)) => return Progress::Rejected(Error::busy(reason)),
            Ok(Step::Done(reply)) => return Progress::Done(Ok(reply)),
            Err(error) => return Progress::Done(Err(error)),
        };
        match proposed {
            Ok(_) => Progress::Pending,
            Err(error) if is_transient(&error) && context.now < goal.deadline => Progress::Pending,
            Err(ChangeError::NotLeader(_)) => Progress::Rejected(context.not_leader()),
            Err(error) => Progress::Done(Err(rejected(error.to_string()))),
        }
    }

    /// On each tick: maintains the numbers of voters and standbys.
    pub(crate) fn keep_roles(&self, context: &mut Context) {
        let can_change = (context.serving || mutation!(ChangeBeforeTheNoop))
            && !context.is_flushing
            && !context.is_change_in_flight()
            && !self.transfer.is_transferring_leadership()
            && self.goals.is_empty();
        // No change of roles is possible with fewer than two members.
        if !can_change || context.raft.configuration().members().len() < 2 || context.is_managed() {
            return;
        }
        let settings = self.settings.settings(context);
        let candidates = candidates(context, &self.reports, settings.voter_gone_ticks());
        if let Some((id, role)) = next_change(&candidates, settings.roles())
            && let Some(change) =
                self.after_other_shards(context, MembershipChange::SetRole { id, role })
            && !awaits_verification(context, &change)
        {
            // A change that is not possible now is retried on the next tick.
            drop(context.raft.change_membership(&change));
        }
    }

    pub(crate) fn take_goals(&mut self) -> Vec<Goal> {
        std::mem::take(&mut self.goals)
    }

    /// Puts back the goals that are still pending, ahead of any newer ones.
    pub(crate) fn put_back_goals(&mut self, mut goals: Vec<Goal>) {
        goals.append(&mut self.goals);
        self.goals = goals;
    }
}

/// Whether the request takes this leader's own vote away, and another voter could lead.
fn removes_own_vote(context: &Context, wanted: &MemberRequest) -> bool {
    let leaves = match wanted {
        MemberRequest::Remove { id } => *id,
        MemberRequest::Assign {
            id,
            role: Some(MemberRole::Standby | MemberRole::Spare),
        } => *id,
        _ => return false,
    };
    leaves == context.raft.id() && context.raft.configuration().voter_count() > 1
}

fn next_step(context: &Context, catalogue: &Catalogue, goal: &mut Goal) -> Result<Step, Error> {
    let members = context.members();
    let find = |id: NodeId| members.iter().find(|member| member.id == id);
    match &goal.wanted {
        MemberRequest::Join { .. } => step_to_join(context, catalogue, goal, &members),
        MemberRequest::Add { id, address } => {
            if let Some(made) = goal.member
                && find(made).is_some()
            {
                return Ok(Step::Done(Reply::Done));
            }
            check_address(context, address)?;
            if let Some(other) = members
                .iter()
                .find(|member| Some(member.id) == *id || member.address == *address)
            {
                // Its client only wants to assign a role, which is a separate request.
                if Some(other.id) == *id && other.address == *address {
                    return Ok(Step::Done(Reply::Done));
                }
                return Err(rejected(format!(
                    "{} is a member already",
                    other.node_address()
                )));
            }
            let member = spare(id.unwrap_or_else(|| choose_id(context, &members)), address);
            goal.member = Some(member.id);
            Ok(Step::Change(addition(context, &member)))
        }
        MemberRequest::Assign { id, role } => {
            step_to_assignment(context, find(*id).ok_or_else(|| no_member(*id))?, *role)
        }
        MemberRequest::Remove { id } => match find(*id) {
            Some(_) if members.len() == 1 => Err(rejected(
                "the only member of a cluster cannot be removed".into(),
            )),
            Some(_) => {
                goal.member = Some(*id);
                Ok(Step::Change(MembershipChange::Remove { id: *id }))
            }
            None if goal.member.is_some() => Ok(Step::Done(Reply::Done)),
            None => Err(no_member(*id)),
        },
        MemberRequest::Prioritize { id, priority } => {
            let member = find(*id).ok_or_else(|| no_member(*id))?;
            Ok(step_to_priority(member, *priority))
        }
        MemberRequest::Configure { options } => {
            let settings = context.settings_with(*options);
            Ok(settings.map_or(Step::Done(Reply::Done), Step::Store))
        }
        MemberRequest::Transfer { .. } => unreachable!("a transfer is not a goal"),
    }
}

fn step_to_priority(member: &Member, priority: u64) -> Step {
    if member.leader_priority == priority {
        return Step::Done(Reply::Done);
    }
    let wanted = Member {
        leader_priority: priority,
        ..member.clone()
    };
    let (id, context) = (member.id, wanted.context());
    Step::Change(MembershipChange::SetContext { id, context })
}

fn step_to_assignment(
    context: &Context,
    member: &Member,
    role: Option<MemberRole>,
) -> Result<Step, Error> {
    if member.is_read_replica() && member.assigned != role {
        return Err(rejected(format!(
            "{} is a read replica: restart it with --read-replica=false before you assign it a \
             role",
            member.node_address()
        )));
    }
    if member.assigned != role && !context.is_managed() {
        // The assignment is recorded first, so that a new leader does not undo the role.
        let mut assigned = member.clone();
        assigned.assigned = role;
        return Ok(Step::Change(MembershipChange::SetContext {
            id: member.id,
            context: assigned.context(),
        }));
    }
    Ok(role.map_or(Step::Done(Reply::Done), |role| {
        step_to_role(context, member, role)
    }))
}

fn step_to_role(context: &Context, member: &Member, role: MemberRole) -> Step {
    let id = member.id;
    if member.role == role {
        return Step::Done(Reply::Done);
    }
    if role != MemberRole::Voter {
        return Step::Change(MembershipChange::SetRole { id, role });
    }
    if member.role == MemberRole::Spare {
        let role = MemberRole::Standby;
        return Step::Change(MembershipChange::SetRole { id, role });
    }
    // An unreachable voter could be the one that a quorum lacks.
    if member.incarnation == 0 || context.is_silent(id) {
        Step::Wait(BusyReason::MemberUnreachable)
    } else if context.is_caught_up(id) {
        Step::Change(MembershipChange::SetRole { id, role })
    } else {
        Step::Wait(BusyReason::MemberLagging)
    }
}

fn step_to_join(
    context: &Context,
    catalogue: &Catalogue,
    goal: &Goal,
    members: &[Member],
) -> Result<Step, Error> {
    let MemberRequest::Join {
        id,
        incarnation,
        address,
        failure_domain,
        weight,
        databases_max,
        was_member,
        format_level_max,
        is_read_replica,
    } = &goal.wanted
    else {
        unreachable!("only a join request gets here");
    };
    check_supports(context, *format_level_max)?;
    let with_details = |mut member: Member| {
        if !address.is_empty() {
            check_address(context, address)?;
            member.address.clone_from(address);
        }
        member.incarnation = *incarnation;
        member.failure_domain = failure_domain.unwrap_or(member.failure_domain);
        member.databases_max = databases_max.unwrap_or(member.databases_max);
        member.set_read_replica(is_read_replica.unwrap_or(member.is_read_replica()));
        member.weight = match weight {
            Some(_) if member.is_read_replica() => return Err(weight_of_read_replica()),
            weight => weight.unwrap_or(member.weight),
        };
        Ok(member)
    };
    if context.is_managed() {
        let member = managed::added_member(members, *id)?;
        return match managed::step_to_vacate(context, member, *incarnation, *was_member)? {
            Some(step) => Ok(step),
            None => step_to_details(member, &with_details(member.clone())?),
        };
    }
    let known = members.iter().find(|it| it.incarnation == *incarnation);
    match known {
        None => check_newcomer(context, catalogue, *was_member, *databases_max)?,
        Some(member) if !was_member => check_is_retry(member, id.is_some(), address)?,
        Some(_) => {}
    }
    let reserved = members.iter().find(|member| {
        member.incarnation == 0 && id.map_or(member.address == *address, |id| id == member.id)
    });
    if let Some(member) = known.or(reserved) {
        return step_to_details(member, &with_details(member.clone())?);
    }
    check_address(context, address)?;
    if let Some(other) = id.and_then(|id| members.iter().find(|member| member.id == id)) {
        return Err(other_directory(other));
    }
    if let Some(before) = members.iter().find(|member| member.address == *address) {
        return step_to_replace(context, before, goal.requested_at);
    }
    let id = id.unwrap_or_else(|| choose_id(context, members));
    Ok(Step::Change(addition(
        context,
        &with_details(spare(id, address))?,
    )))
}

/// Checks that a node which is not a member may join.
///
/// # Errors
/// It was removed, or has too few file descriptors for the databases of this shard.
pub(crate) fn check_newcomer(
    context: &Context,
    catalogue: &Catalogue,
    was_member: bool,
    databases_max: Option<u16>,
) -> Result<(), Error> {
    if was_member {
        return Err(rejected(
            "the node was removed from the cluster; start it with an empty data directory and \
                 --join to make it a new member"
                .to_owned(),
        ));
    }
    catalogue.check_allows_all(context, databases_max.unwrap_or(0))
}

/// Checks that a member which joins again has only missed the response. A voter has received that
/// response, so the request comes from an older image of its directory, which must not vote in its
/// place. Another address indicates a clone, unless the operator has chosen the id.
fn check_is_retry(member: &Member, has_id: bool, address: &str) -> Result<(), Error> {
    if member.role != MemberRole::Voter && (has_id || member.address == address) {
        return Ok(());
    }
    let what = format!(
        "{} has joined with this data directory before, or with a copy of it",
        member.node_address()
    );
    Err(Error::misuse(rusqlite::ffi::SQLITE_CONSTRAINT, what))
}

/// The step for a joining node whose address belongs to another member. That member has lost its
/// disk: it cannot return, and the new node must not vote in its place without its state.
fn step_to_replace(context: &Context, before: &Member, requested_at: u64) -> Result<Step, Error> {
    let limit_ticks = 2 * u64::from(context.config.raft.election_timeout_ticks_max);
    if context.is_silent(before.id) {
        let id = before.id;
        return Ok(Step::Change(MembershipChange::Remove { id }));
    }
    if context.now < requested_at + limit_ticks {
        return Ok(Step::Wait(BusyReason::AddressInUse));
    }
    Err(rejected(format!(
        "{} already has this address; give each node its own address",
        before.node_address()
    )))
}

/// An id that no node has ever had, derived from the index of the entry that will add it.
fn choose_id(context: &Context, members: &[Member]) -> NodeId {
    let mut id = NodeId(CHOSEN_IDS_BASE + context.raft.last().next().0);
    while members.iter().any(|member| member.id == id) {
        id.0 += 1;
    }
    id
}

fn candidates(context: &Context, reports: &Reports, voter_gone_ticks: u64) -> Vec<Candidate> {
    let own = context.raft.id();
    let presence = |id: NodeId| {
        let mut peers = context.raft.peers();
        let silent = match peers.find(|peer| peer.id == id) {
            _ if id == own => 0,
            Some(peer) => u64::from(peer.silent_ticks),
            None => u64::MAX,
        };
        if silent >= voter_gone_ticks {
            Presence::Gone
        } else if silent >= u64::from(context.config.raft.election_timeout_ticks_min) {
            Presence::Silent
        } else {
            Presence::Here
        }
    };
    let members = context.members().into_iter();
    // A member without an incarnation is only a reserved place. A read replica can never be
    // promoted, so it does not count as a standby.
    let taken = members.filter(|member| member.incarnation != 0 && !member.is_read_replica());
    taken
        .map(|member| Candidate {
            id: member.id,
            role: member.role,
            failure_domain: member.failure_domain,
            weight: member.weight,
            presence: presence(member.id),
            is_caught_up: context.is_caught_up(member.id),
            is_impaired: reports.impairment_of(member.id).is_some()
                || !context.space_on(member.id).is_free(),
            is_leader: member.id == own,
            assigned: member.assigned,
        })
        .collect()
}

/// Checks that a node which supports levels up to `format_level_max` can read the log.
fn check_supports(context: &Context, format_level_max: FormatLevel) -> Result<(), Error> {
    let reached = context.format_level();
    if format_level_max >= reached {
        return Ok(());
    }
    Err(Error::misuse(
        rusqlite::ffi::SQLITE_ERROR,
        format!(
            "the cluster is at format level {reached}, but the node supports levels up to \
             {format_level_max}: start it with a newer version of Ringlite, or raise its \
             --format-level-max if that is set"
        ),
    ))
}

/// A member whose node has not reported anything yet.
fn spare(id: NodeId, address: &str) -> Member {
    Member {
        id,
        role: MemberRole::Spare,
        address: address.to_owned(),
        incarnation: 0,
        failure_domain: 0,
        weight: 0,
        databases_max: 0,
        position: 0,
        leader_priority: 0,
        assigned: None,
    }
}

/// The next step to update a member to `wanted`, which has the details that it has reported.
fn step_to_details(member: &Member, wanted: &Member) -> Result<Step, Error> {
    let id = member.id;
    if wanted.is_read_replica() && member.role == MemberRole::Voter {
        return Err(rejected(format!(
            "{} is a voter: start it without --read-replica, or first assign it the role standby",
            member.node_address()
        )));
    }
    let wanted = Member {
        position: member.position,
        leader_priority: member.leader_priority,
        ..wanted.clone()
    };
    Ok(if wanted != *member {
        let context = wanted.context();
        Step::Change(MembershipChange::SetContext { id, context })
    } else if member.is_read_replica() && member.role == MemberRole::Spare {
        let role = MemberRole::Standby;
        Step::Change(MembershipChange::SetRole { id, role })
    } else {
        Step::Done(Reply::Joined { id })
    })
}

fn check_address(context: &Context, address: &str) -> Result<(), Error> {
    let checked = context.config.address_syntax.check(address);
    checked.map_err(rejected)
}

fn other_directory(member: &Member) -> Error {
    rejected(format!(
        "{} is a member with a different data directory; omit --id to replace it with a new member",
        member.node_address()
    ))
}

fn weight_of_read_replica() -> Error {
    rejected("a read replica never votes, so it has no weight".to_owned())
}

fn addition(context: &Context, member: &Member) -> MembershipChange {
    let added = Member {
        position: managed::next_position(context),
        ..member.clone()
    };
    MembershipChange::Add {
        id: member.id,
        role: member.role,
        context: added.context(),
    }
}

/// Whether the same change may succeed a little later.
fn is_transient(error: &ChangeError) -> bool {
    matches!(
        error,
        ChangeError::NotServing
            | ChangeError::InProgress { .. }
            | ChangeError::Transferring { .. }
            | ChangeError::Unfit(_)
    )
}

fn no_successor() -> Error {
    rejected(
        "the only other voter has not taken over leadership, so the leader keeps its vote: check \
         that voter's status and log, and try again"
            .to_owned(),
    )
}

fn no_member(id: NodeId) -> Error {
    rejected(format!("there is no member with the id {}", id.0))
}

pub(super) fn rejected(what: String) -> Error {
    Error::misuse(rusqlite::ffi::SQLITE_ERROR, what)
}
