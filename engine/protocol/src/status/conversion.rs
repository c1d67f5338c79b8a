//! Builds a status from what the replicas report.

use ringlite_raft::{NodeId, Role};
use ringlite_replica::{ClusterSettings, FormatLevels, Status, follows, ticks_to_ms};
use ringlite_runtime::executor::TaskStall;
use ringlite_runtime::slow_commits::SlowCommits;
use ringlite_runtime::stages::StageTimes;

use super::{
    Leader, LogEntry, MemberRole, MemberStatus, NodeStatus, RaftState, ShardStatus, Stall,
    StoredSettings,
};

impl NodeStatus {
    /// The part of the status that comes from the replicas of all shards.
    pub fn of_replicas(replicas: &[Status]) -> Self {
        let shard = |(number, replica)| ShardStatus {
            shard: Some(number),
            follows: Some(follows(replica, &replicas[0])),
            ..ShardStatus::from(replica)
        };
        Self {
            first: replicas.first().map(Into::into).unwrap_or_default(),
            shards: match replicas.len() {
                0 | 1 => Vec::new(),
                _ => replicas.iter().enumerate().map(shard).collect(),
            },
            ..Self::default()
        }
    }
}

impl ShardStatus {
    /// Adds the fields that the replica's status lacks.
    pub fn with_details(
        mut self,
        levels: &FormatLevels,
        stages: Vec<StageTimes>,
        slow_commits: SlowCommits,
        stall: TaskStall,
    ) -> Self {
        for member in &mut self.members {
            let level = levels.understood.get(&NodeId(member.id));
            member.format_level_max = level.map(|level| level.0);
        }
        self.format_level = Some(levels.reached.0);
        self.stages = Some(stages);
        self.slow_commits = Some(slow_commits);
        self.core_held = Some(Stall {
            ms: stall.time().as_millis() as u64,
            by: stall.by().to_owned(),
        });
        self
    }
}

impl From<&Status> for ShardStatus {
    fn from(status: &Status) -> Self {
        let leader = status.leader.as_ref();
        let member = |it: &ringlite_replica::MemberStatus| MemberStatus {
            id: it.member.id.0,
            address: it.member.address.clone(),
            role: it.member.role.into(),
            assigned: it.member.assigned.map(Into::into),
            leader: leader.is_some_and(|leader| leader.id == it.member.id),
            failure_domain: it.member.failure_domain,
            read_replica: it.member.is_read_replica(),
            weight: match it.member.is_read_replica() {
                true => 0,
                false => it.member.weight,
            },
            joined: it.member.incarnation != 0,
            matched_index: it.matched.map(|index| index.0),
            lag: it
                .matched
                .map(|index| status.last.0.saturating_sub(index.0)),
            silent_ms: it.silent_ticks.map(ticks_to_ms),
            ..MemberStatus::default()
        };
        Self {
            id: status.id.0,
            role: match status.role {
                Role::Follower => RaftState::Follower,
                Role::PreCandidate => RaftState::PreCandidate,
                Role::Candidate => RaftState::Candidate,
                Role::Leader => RaftState::Leader,
            },
            removed: status.removed,
            term: status.term,
            leader: leader.map(|leader| Leader {
                id: leader.id.0,
                address: leader.address.clone(),
            }),
            commit_index: status.commit.0,
            applied_index: status.applied.0,
            last_index: status.last.0,
            durable_index: status.durable.0,
            debt: status.debt.map(|entry| LogEntry {
                term: entry.term.0,
                index: entry.index.0,
            }),
            lease: status.lease,
            members: status.members.iter().map(member).collect(),
            databases: status.databases.clone(),
            sessions: status.sessions,
            ..Self::default()
        }
    }
}

impl From<ringlite_raft::MemberRole> for MemberRole {
    fn from(role: ringlite_raft::MemberRole) -> Self {
        match role {
            ringlite_raft::MemberRole::Voter => Self::Voter,
            ringlite_raft::MemberRole::Standby => Self::Standby,
            ringlite_raft::MemberRole::Spare => Self::Spare,
        }
    }
}

impl From<ClusterSettings> for StoredSettings {
    fn from(settings: ClusterSettings) -> Self {
        Self {
            voters: settings.roles().voters,
            standbys: settings.roles().standbys,
            voter_gone_after_ms: ticks_to_ms(settings.voter_gone_ticks()),
            spread: settings.spreads(),
            foreign_keys: settings.enforces_foreign_keys(),
        }
    }
}
