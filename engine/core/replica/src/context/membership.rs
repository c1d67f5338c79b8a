//! Queries about the members and the leader, answered from Raft's state.

use bytes::Bytes;
use ringlite_entries::{ClusterSettings, Member};
use ringlite_raft::{LogIndex, Membership, NodeId};
use ringlite_types::{Error, NodeAddress};

use super::Context;
use crate::MemberStatus;

impl Context {
    /// All members in the newest configuration in this node's log. A node that has just joined has
    /// those that were reported to it.
    pub(crate) fn members(&self) -> Vec<Member> {
        let configuration = self.raft.configuration();
        let members = configuration.members().iter();
        members.map(|member| self.described(member)).collect()
    }

    /// Decodes a member. One without a valid context, as tests create them, gets its address from
    /// this node's configuration.
    pub(crate) fn described(&self, member: &ringlite_raft::Member) -> Member {
        Member::of(member).unwrap_or_else(|| {
            let mut known = self.config.members.iter();
            let known = known.find(|known| known.id == member.id);
            Member {
                id: member.id,
                role: member.role,
                address: known.map_or(String::new(), |known| known.address.clone()),
                // 0 would mark a reserved place that no node has taken yet.
                incarnation: u64::MAX,
                failure_domain: 0,
                weight: 0,
                databases_max: 0,
                position: 0,
                leader_priority: 0,
                assigned: None,
            }
        })
    }

    /// The members, with their progress as far as this node knows it.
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

    /// Whether this node was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.raft.status().membership == Membership::Removed
    }

    /// Whether this node is the only voter.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.raft.configuration().voters().eq([self.raft.id()])
    }

    /// Whether more than one member stores the databases.
    pub(crate) fn has_other_copies(&self) -> bool {
        let members = self.raft.configuration().members().iter();
        members.filter(|it| it.role.replicates()).count() > 1
    }

    /// The leader that serves requests, as far as this node knows. It names itself only once it
    /// serves, and another node unless that node has reported an impairment.
    pub(crate) fn serving_leader(&self) -> Option<ringlite_raft::NodeId> {
        let leader = self.raft.leader()?;
        let is_current = |(term, _)| term == self.raft.status().term;
        let serves = if leader == self.raft.id() {
            self.serving
        } else {
            !self.impaired_leader.is_some_and(is_current)
        };
        serves.then_some(leader)
    }

    /// The serving leader with its address, if that is known.
    pub(crate) fn leader(&self) -> Option<NodeAddress> {
        self.address_of(self.serving_leader()?)
    }

    /// A node's address, from the log or else from the configuration.
    fn address_of(&self, id: ringlite_raft::NodeId) -> Option<NodeAddress> {
        let members = self.members();
        let member = members.iter().find(|member| member.id == id);
        let known = || self.config.members.iter().find(|known| known.id == id);
        member
            .map(Member::node_address)
            .or_else(|| known().cloned())
    }

    pub(crate) fn not_leader(&self) -> Error {
        if self.is_removed() {
            return Error::Removed;
        }
        Error::NotLeader {
            leader: self.leader(),
        }
    }

    /// Whether a membership change is in the log and not committed. Only one may be in flight.
    pub(crate) fn is_change_in_flight(&self) -> bool {
        let raft = self.raft.status();
        raft.configuration_index > raft.commit && !mutation!(TwoChangesAtATime)
    }

    pub(crate) fn is_caught_up(&self, id: NodeId) -> bool {
        let raft = self.raft.status();
        let behind_max = self.config.raft.lag_entries_max;
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == id);
        peer.is_some_and(|peer| {
            let is_known = peer.matched > LogIndex::ZERO || mutation!(VoterNeverHeard);
            is_known && peer.matched.0 + behind_max >= raft.last.0
        })
    }

    /// Whether a member has been silent for an election timeout.
    pub(crate) fn is_silent(&self, id: NodeId) -> bool {
        let mut peers = self.raft.peers();
        let peer = peers.find(|peer| peer.id == id);
        peer.is_some_and(|peer| peer.silent_ticks >= self.config.raft.election_timeout_ticks_min)
    }

    /// How many more ticks of silence make a member [silent](Self::is_silent).
    pub(crate) fn ticks_until_silent(&self, id: NodeId) -> u32 {
        let peer = self.raft.peers().find(|peer| peer.id == id);
        let timeout = self.config.raft.election_timeout_ticks_min;
        timeout.saturating_sub(peer.map_or(0, |peer| peer.silent_ticks))
    }

    /// Whether the other voters can do without this one: a quorum of them is reachable.
    pub(crate) fn can_spare(&self, voter: NodeId) -> bool {
        let own = self.raft.id();
        let configuration = self.raft.configuration();
        let left: Vec<_> = configuration.voters().filter(|id| *id != voter).collect();
        let here = left
            .iter()
            .filter(|id| **id == own || !self.is_silent(**id));
        here.count() > left.len() / 2
    }

    pub(crate) fn stored_settings(&self) -> ClusterSettings {
        ClusterSettings::decode(self.raft.configuration().settings()).unwrap_or_default()
    }

    /// Whether the application adds the members and assigns their roles.
    pub(crate) fn is_managed(&self) -> bool {
        self.config.options.or(self.stored_settings()).is_managed()
    }

    /// It is 0 in all shards but the first.
    pub(crate) fn leader_priority_of(&self, id: NodeId) -> u64 {
        let member = self.raft.configuration().member(id).and_then(Member::of);
        member.map_or(0, |member| member.leader_priority)
    }

    /// The settings to store so that `options` take effect; `None` if they are stored already.
    pub(crate) fn settings_with(&self, options: ClusterSettings) -> Option<Bytes> {
        let stored = self.stored_settings();
        let wanted = options.or(stored);
        (wanted != stored).then(|| wanted.encode())
    }
}
