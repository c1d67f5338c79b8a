//! Membership changes on the leader, both requested and automatic.
//!
//! A request is a goal. Until it is reached, the next change towards it is proposed whenever no
//! other change is in flight. Goals that need several changes, and retries after a failover,
//! therefore need no record of earlier steps.

use bytes::Bytes;
use ringlite_raft::{
    ChangeError, FormatLevel, LogIndex, MemberRole, Membership, MembershipChange, NodeId,
};

use super::roles::{Candidate, Presence, next_change};
use super::secondary_shards::voter_lost_by;
use crate::error::BusyReason;
use crate::member::{Member, check_address};
use crate::request::{MemberRequest, Reply, RequestId, Until};
use crate::{ClusterSettings, Effect, Error, MemberStatus, Replica};

/// How many requests may be under way.
const GOALS_MAX: usize = 64;
/// Ids that the cluster chooses begin behind this. The index of the entry that adds the member is
/// added, so that no id is ever chosen twice; below are the ids that operators choose.
const CHOSEN_IDS_BEHIND: u64 = 1_000;

/// What a client waits for.
#[derive(Debug)]
pub(super) struct Goal {
    request: RequestId,
    wanted: MemberRequest,
    asked_at: u64,
    deadline: u64,
    /// The member that has been made for it.
    member: Option<NodeId>,
}

/// What a goal needs next.
enum Step {
    Done(Reply),
    Change(MembershipChange),
    /// The configuration has to store these settings.
    Store(Bytes),
    /// Something has to happen first; what is the matter if it does not.
    Wait(BusyReason),
}

impl Replica {
    /// All members by the newest configuration in this node's log. A node that has just joined
    /// knows those that it was told of.
    pub fn members(&self) -> Vec<Member> {
        let configuration = self.raft.configuration();
        let members = configuration.members().iter();
        members.map(|member| self.described(member)).collect()
    }

    /// The members with what this node knows of their progress.
    pub(crate) fn member_statuses(&self) -> Vec<MemberStatus> {
        let raft = self.raft.status();
        let leads = raft.leader == Some(raft.id);
        let status = |member: Member| {
            let is_self = member.id == raft.id;
            let peer = self.raft.peers().find(|peer| peer.id == member.id);
            MemberStatus {
                matched: match peer {
                    Some(peer) => Some(peer.matched),
                    None => (is_self && leads).then_some(raft.durable),
                },
                silent_ticks: match peer {
                    Some(peer) => Some(u64::from(peer.silent_ticks)),
                    None => (is_self && leads).then_some(0),
                },
                member,
            }
        };
        self.members().into_iter().map(status).collect()
    }

    /// What a leader knows about the other members; nothing on other nodes.
    pub fn peer_statuses(&self) -> impl Iterator<Item = ringlite_raft::PeerStatus> + '_ {
        self.raft.peers()
    }

    /// This node as the configuration has it.
    pub fn own_member(&self) -> Option<Member> {
        let configuration = self.raft.configuration();
        let member = configuration.member(self.raft.id())?;
        Some(self.described(member))
    }

    /// Whether this node was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.raft.status().membership == Membership::Removed
    }

    /// A member without a context of ours, as tests make them, is described by the settings.
    fn described(&self, member: &ringlite_raft::Member) -> Member {
        Member::of(member).unwrap_or_else(|| {
            let mut known = self.config.members.iter();
            let known = known.find(|known| known.id == member.id);
            Member {
                id: member.id,
                role: member.role,
                address: known.map_or(String::new(), |known| known.address.clone()),
                // It is no place that waits for somebody.
                incarnation: u64::MAX,
                failure_domain: 0,
                weight: 0,
                databases_max: 0,
                assigned: None,
            }
        })
    }

    /// The members changed: the runtime shall know whom to talk to.
    pub(crate) fn tell_members(&mut self) {
        let members = self.members();
        self.note_links(&members);
        self.effects.push_back(Effect::SetMembers { members });
    }

    /// Takes a request about the members.
    pub(crate) fn change_members(&mut self, request: RequestId, wanted: MemberRequest) {
        if let MemberRequest::Transfer { to } = wanted {
            self.hand_over(Some(request), to);
            return;
        }
        if self.members.goals.len() >= GOALS_MAX {
            self.refuse(request, Error::busy(BusyReason::MemberChangesPending));
            return;
        }
        self.members.goals.push(Goal {
            request,
            wanted,
            asked_at: self.now,
            deadline: self.now + self.config.member_wait_ticks,
            member: None,
        });
        self.drive_members();
    }

    /// Leadership is lost: whoever waits may ask the next leader.
    pub(crate) fn forget_member_work(&mut self) -> Vec<RequestId> {
        let goals = std::mem::take(&mut self.members.goals);
        goals.into_iter().map(|goal| goal.request).collect()
    }

    /// Goes on with what is wanted, and answers what is reached. Called with each tick, and
    /// whenever something was committed.
    pub(crate) fn drive_members(&mut self) {
        if !self.serving || self.is_flushing() {
            return;
        }
        self.record_own_options();
        let mut goals = std::mem::take(&mut self.members.goals);
        goals.retain_mut(|goal| self.pursue(goal));
        goals.append(&mut self.members.goals);
        self.members.goals = goals;
    }

    /// Takes the next step to a goal; false if it has its answer.
    fn pursue(&mut self, goal: &mut Goal) -> bool {
        if self.is_change_in_flight() {
            return true;
        }
        let id = goal.request;
        if self.is_leaders_exit(&goal.wanted) && self.now < goal.deadline {
            // The next leader does it, so that no write is caught in the middle: whoever asks hears
            // "not leader" when this one leads no longer.
            if !self.is_handing_over() && self.can_spare(self.raft.id()) {
                self.move_leadership(None);
            }
            return true;
        }
        let step = self.next_step(goal).map(|step| match step {
            Step::Change(change) if self.loses_quorum(&change) => {
                Step::Wait(BusyReason::QuorumAtRisk)
            }
            Step::Change(change) => self
                .after_other_shards(change)
                .map_or(Step::Wait(BusyReason::VoteNeeded), Step::Change),
            step => step,
        });
        let proposed = match step {
            Ok(Step::Change(change)) => self.raft.change_membership(&change),
            Ok(Step::Store(settings)) => self.raft.change_settings(settings),
            Ok(Step::Wait(_)) if self.now < goal.deadline => return true,
            Ok(Step::Wait(reason)) => {
                self.refuse(id, Error::busy(reason));
                return false;
            }
            Ok(Step::Done(reply)) => return self.end_goal(id, Ok(reply)),
            Err(error) => return self.end_goal(id, Err(error)),
        };
        match proposed {
            Ok(_) => true,
            Err(error) if may_pass(&error) && self.now < goal.deadline => true,
            Err(ChangeError::NotLeader(_)) => {
                self.refuse(id, self.not_leader());
                false
            }
            Err(error) => self.end_goal(id, Err(refused(error.to_string()))),
        }
    }

    /// Answers a goal. Returns false, as [`Replica::pursue`] does then.
    fn end_goal(&mut self, id: RequestId, reply: Result<Reply, Error>) -> bool {
        self.answer(id, reply, Until::AllOfTheLog);
        false
    }

    /// Whether this leader itself is to vote no longer, and others could lead.
    fn is_leaders_exit(&self, wanted: &MemberRequest) -> bool {
        let leaves = match wanted {
            MemberRequest::Remove { id } => *id,
            MemberRequest::Assign {
                id,
                role: Some(MemberRole::Standby | MemberRole::Spare),
            } => *id,
            _ => return false,
        };
        leaves == self.raft.id() && self.raft.configuration().voter_count() > 1
    }

    /// Whether the voters that a change leaves could neither commit nor elect anybody as things
    /// stand.
    fn loses_quorum(&self, change: &MembershipChange) -> bool {
        voter_lost_by(change, &self.members()).is_some_and(|voter| !self.can_spare(voter))
    }

    /// Whether a change is in the log and not committed. There is one at a time.
    pub(super) fn is_change_in_flight(&self) -> bool {
        let raft = self.raft.status();
        raft.configuration_index > raft.commit && !mutation!(TwoChangesAtATime)
    }

    fn next_step(&self, goal: &mut Goal) -> Result<Step, Error> {
        let members = self.members();
        let find = |id: NodeId| members.iter().find(|member| member.id == id);
        match &goal.wanted {
            MemberRequest::Join { .. } => self.step_to_join(goal, &members),
            MemberRequest::Add { id, address } => {
                if let Some(made) = goal.member
                    && find(made).is_some()
                {
                    return Ok(Step::Done(Reply::Done));
                }
                check_address(address).map_err(refused)?;
                if let Some(other) = members
                    .iter()
                    .find(|member| Some(member.id) == *id || member.address == *address)
                {
                    // Its client only wants to give it a role, which is another request.
                    if Some(other.id) == *id && other.address == *address {
                        return Ok(Step::Done(Reply::Done));
                    }
                    return Err(refused(format!(
                        "{} is a member already",
                        other.node_address()
                    )));
                }
                let member = spare(id.unwrap_or_else(|| self.choose_id(&members)), address);
                goal.member = Some(member.id);
                Ok(Step::Change(addition(&member)))
            }
            MemberRequest::Assign { id, role } => {
                let member = find(*id).ok_or_else(|| no_member(*id))?;
                if member.is_read_replica() && member.assigned != *role {
                    return Err(refused(format!(
                        "{} is a read replica: restart it with --read-replica=false before you \
                         assign it a role",
                        member.node_address()
                    )));
                }
                if member.assigned != *role {
                    // First, so that a leader that comes in between does not undo the rest.
                    let mut assigned = member.clone();
                    assigned.assigned = *role;
                    let context = assigned.context();
                    return Ok(Step::Change(MembershipChange::SetContext {
                        id: *id,
                        context,
                    }));
                }
                Ok(role.map_or(Step::Done(Reply::Done), |role| {
                    self.step_to_role(member, role)
                }))
            }
            MemberRequest::Remove { id } => match find(*id) {
                Some(_) if members.len() == 1 => Err(refused(
                    "the only member of a cluster cannot be removed".into(),
                )),
                Some(_) => {
                    goal.member = Some(*id);
                    Ok(Step::Change(MembershipChange::Remove { id: *id }))
                }
                None if goal.member.is_some() => Ok(Step::Done(Reply::Done)),
                None => Err(no_member(*id)),
            },
            MemberRequest::Configure { options } => self.step_to_settings(*options),
            MemberRequest::Transfer { .. } => unreachable!("a transfer is no goal"),
        }
    }

    fn step_to_settings(&self, options: ClusterSettings) -> Result<Step, Error> {
        if self.format_level() < FormatLevel::SETTINGS {
            // Not a wait: the level may stay for days, and a waiting goal blocks changes of roles.
            return Err(Error::busy(BusyReason::FormatLevel));
        }
        let settings = self.settings_with(options);
        Ok(settings.map_or(Step::Done(Reply::Done), Step::Store))
    }

    fn step_to_role(&self, member: &Member, role: MemberRole) -> Step {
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
        // A voter that is not there may be the one that a majority lacks.
        if member.incarnation == 0 || self.is_silent(id) {
            Step::Wait(BusyReason::MemberUnreachable)
        } else if self.is_caught_up(id) {
            Step::Change(MembershipChange::SetRole { id, role })
        } else {
            Step::Wait(BusyReason::MemberLagging)
        }
    }

    fn step_to_join(&self, goal: &Goal, members: &[Member]) -> Result<Step, Error> {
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
            unreachable!("it is asked of those who join");
        };
        self.check_understands(*format_level_max)?;
        let with_details = |mut member: Member| {
            if !address.is_empty() {
                check_address(address).map_err(refused)?;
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
        let known = members
            .iter()
            .find(|member| member.incarnation == *incarnation);
        if known.is_none() {
            self.check_newcomer(*was_member, *databases_max)?;
        }
        let reserved = members.iter().find(|member| {
            member.incarnation == 0 && id.map_or(member.address == *address, |id| id == member.id)
        });
        if let Some(member) = known.or(reserved) {
            return step_to_details(member, &with_details(member.clone())?);
        }
        check_address(address).map_err(refused)?;
        if let Some(other) = id.and_then(|id| members.iter().find(|member| member.id == id)) {
            return Err(refused(format!(
                "{} is a member with a different data directory; omit --id to replace it with a \
                 new member",
                other.node_address()
            )));
        }
        if let Some(before) = members.iter().find(|member| member.address == *address) {
            return self.step_past(before, goal.asked_at);
        }
        let id = id.unwrap_or_else(|| self.choose_id(members));
        Ok(Step::Change(addition(&with_details(spare(id, address))?)))
    }

    /// Whether a node may join that the members do not know.
    ///
    /// # Errors
    /// It was removed, or has too few file descriptors for the databases of this shard.
    pub fn check_newcomer(
        &self,
        was_member: bool,
        databases_max: Option<u16>,
    ) -> Result<(), Error> {
        if was_member {
            return Err(refused(
                "the node was removed from the cluster; start it with an empty data directory and \
                 --join to make it a new member"
                    .to_owned(),
            ));
        }
        self.check_has_descriptors(databases_max.unwrap_or(0))
    }

    /// Whoever had the address of a node that joins has lost its disk: it cannot come back, and
    /// must not vote as if it remembered.
    fn step_past(&self, before: &Member, asked_at: u64) -> Result<Step, Error> {
        let patience = 2 * u64::from(self.config.raft.election_timeout_ticks_max);
        if self.is_silent(before.id) {
            let id = before.id;
            return Ok(Step::Change(MembershipChange::Remove { id }));
        }
        if self.now < asked_at + patience {
            return Ok(Step::Wait(BusyReason::AddressInUse));
        }
        Err(refused(format!(
            "{} already has this address; give each node its own address",
            before.node_address()
        )))
    }

    /// An id that no node has ever been given: that of the entry which will bring it.
    fn choose_id(&self, members: &[Member]) -> NodeId {
        let mut id = NodeId(CHOSEN_IDS_BEHIND + self.raft.last().next().0);
        while members.iter().any(|member| member.id == id) {
            id.0 += 1;
        }
        id
    }

    pub(super) fn is_caught_up(&self, id: NodeId) -> bool {
        let raft = self.raft.status();
        let behind_max = self.config.raft.lag_entries_max;
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == id);
        peer.is_some_and(|peer| {
            let is_known = peer.matched > LogIndex::ZERO || mutation!(VoterNeverHeard);
            is_known && peer.matched.0 + behind_max >= raft.last.0
        })
    }

    /// Whether a member has said nothing for as long as it takes to elect another leader.
    pub(super) fn is_silent(&self, id: NodeId) -> bool {
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == id);
        peer.is_some_and(|peer| peer.silent_ticks >= self.config.raft.election_timeout_ticks_min)
    }

    /// With each tick: keeps the numbers of voters and standbys.
    pub(crate) fn keep_roles(&mut self) {
        let can_change = (self.serving || mutation!(ChangeBeforeTheNoop))
            && !self.is_flushing()
            && !self.is_change_in_flight()
            && !self.is_handing_over()
            && self.members.goals.is_empty();
        // The least that there can be to do takes two.
        if !can_change || self.raft.configuration().members().len() < 2 {
            return;
        }
        let settings = self.settings();
        let candidates = self.candidates(settings.voter_gone_ticks());
        if let Some((id, role)) = next_change(&candidates, settings.roles())
            && let Some(change) = self.after_other_shards(MembershipChange::SetRole { id, role })
        {
            // What is not possible now may be so with the next tick.
            drop(self.raft.change_membership(&change));
        }
    }

    fn candidates(&self, voter_gone_ticks: u64) -> Vec<Candidate> {
        let own = self.raft.id();
        let presence = |id: NodeId| {
            let mut peers = self.raft.peers();
            let silent = match peers.find(|peer| peer.id == id) {
                _ if id == own => 0,
                Some(peer) => u64::from(peer.silent_ticks),
                None => u64::MAX,
            };
            if silent >= voter_gone_ticks {
                Presence::Gone
            } else if silent >= u64::from(self.config.raft.election_timeout_ticks_min) {
                Presence::Silent
            } else {
                Presence::Here
            }
        };
        let members = self.members().into_iter();
        // Nobody has taken the place of one without an incarnation. A read replica is no reserve,
        // so it does not count as one of the standbys.
        let taken = members.filter(|member| member.incarnation != 0 && !member.is_read_replica());
        taken
            .map(|member| Candidate {
                id: member.id,
                role: member.role,
                failure_domain: member.failure_domain,
                weight: member.weight,
                presence: presence(member.id),
                is_caught_up: self.is_caught_up(member.id),
                is_leader: member.id == own,
                assigned: member.assigned,
            })
            .collect()
    }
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
        assigned: None,
    }
}

/// The next step of a member that has reported its details, which make it `wanted`.
fn step_to_details(member: &Member, wanted: &Member) -> Result<Step, Error> {
    let id = member.id;
    if wanted.is_read_replica() && member.role == MemberRole::Voter {
        return Err(refused(format!(
            "{} is a voter: assign it the role standby before you start it with --read-replica",
            member.node_address()
        )));
    }
    Ok(if wanted != member {
        let context = wanted.context();
        Step::Change(MembershipChange::SetContext { id, context })
    } else if member.is_read_replica() && member.role == MemberRole::Spare {
        let role = MemberRole::Standby;
        Step::Change(MembershipChange::SetRole { id, role })
    } else {
        Step::Done(Reply::Joined { id })
    })
}

fn weight_of_read_replica() -> Error {
    refused("a read replica never votes, so it has no weight".to_owned())
}

fn addition(member: &Member) -> MembershipChange {
    MembershipChange::Add {
        id: member.id,
        role: member.role,
        context: member.context(),
    }
}

/// Whether the same change may be possible a little later.
fn may_pass(error: &ChangeError) -> bool {
    matches!(
        error,
        ChangeError::NotServing
            | ChangeError::InProgress { .. }
            | ChangeError::Transferring { .. }
            | ChangeError::Unfit(_)
    )
}

fn no_member(id: NodeId) -> Error {
    refused(format!("there is no member with the id {}", id.0))
}

fn refused(what: String) -> Error {
    Error::misuse(rusqlite::ffi::SQLITE_ERROR, what)
}
