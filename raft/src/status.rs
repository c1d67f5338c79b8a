//! The status that a Raft node reports.

use std::fmt;

use crate::progress::Mode;
use crate::{EntryId, LogIndex, MemberRole, NodeId, Term};

/// The role of a replica in its current term (Raft paper, 5.1; pre-candidate: thesis, 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// It follows a leader, or waits for one.
    Follower,
    /// It runs a pre-vote, to find out without disrupting the cluster whether it would win an
    /// election.
    PreCandidate,
    /// It campaigns in an election.
    Candidate,
    /// It leads.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        })
    }
}

/// A view of a replica at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader of that term, if known; this node itself when it leads.
    pub leader: Option<NodeId>,
    /// The commit index, as far as this node knows.
    pub commit: LogIndex,
    /// The end of the log.
    pub last: LogIndex,
    /// How far this node's own log is durable.
    pub durable: LogIndex,
    /// The log starts after this index.
    pub base: LogIndex,
    /// The index up to which all voters and standbys, including those that are down, are known to
    /// have a durable log. None of them will request entries at or below it. It is a hint, and may
    /// decrease when a member joins. It is never above `commit` or `durable`.
    pub matched_by_all: LogIndex,
    /// It leads and its no-op is committed, so that its commit index covers all earlier leaders'.
    pub serving: bool,
    /// The last entry that this node may have acknowledged before it lost entries to log
    /// corruption. Until the leader has repaired its log, the node does not campaign or vote for a
    /// log that ends below this entry.
    pub debt: Option<EntryId>,
    /// Whether this node belongs to the cluster.
    pub membership: Membership,
    /// The index of the newest configuration's entry, or of the base.
    pub configuration_index: LogIndex,
    /// The target of a leadership transfer in progress. Proposals are rejected meanwhile.
    pub transferring_to: Option<NodeId>,
    /// A disk operation is older than
    /// [`Config::disk_stall_ticks`](crate::Config::disk_stall_ticks). Unless it is the sole voter,
    /// this node does not lead, vote or respond to heartbeats.
    pub disk_stalled: bool,
    /// This node has a valid lease, and serves reads without a heartbeat round.
    pub lease: bool,
    /// The number of inputs that were dropped because no correct peer could have sent them.
    pub dropped: u64,
}

/// Whether a node belongs to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Membership {
    /// It is a member in the newest configuration that it knows.
    Member(MemberRole),
    /// It is not in the newest configuration that it knows. It has not been added yet, or its log
    /// no longer shows that it was a member.
    Outside,
    /// It was a member, and its removal is committed.
    Removed,
}

/// A leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub id: NodeId,
    /// Its role in the newest configuration.
    pub role: MemberRole,
    /// How the log is sent to it. Meaningless for a spare, which does not receive the log.
    pub mode: Mode,
    /// The index up to which its log is known to be durable.
    pub matched: LogIndex,
    /// Ticks since it last responded, or since this node became the leader.
    pub silent_ticks: u32,
    /// Its free disk space in bytes, as last reported ([`Input::Room`](crate::Input::Room));
    /// `u64::MAX` until the first report.
    pub room_bytes: u64,
}
