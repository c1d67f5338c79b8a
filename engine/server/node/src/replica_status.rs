//! Builds a status from what the replicas report.

use ringlite_entries::ClusterSettings;
use ringlite_protocol::status::{
    Leader, LogEntry, MemberStatus, NodeStatus, RaftState, ShardStatus, Stall, StoredSettings,
};
use ringlite_raft::{NodeId, Role};
use ringlite_replica::{FormatLevels, Status, follows};
use ringlite_runtime::executor::TaskStall;
use ringlite_types::statistics::{SlowCommits, StageTimes};
use ringlite_types::ticks_to_ms;

/// The part of the status that comes from the replicas of all shards.
pub fn node_status(replicas: &[Status]) -> NodeStatus {
    let shard = |(number, replica)| ShardStatus {
        shard: Some(number),
        follows: Some(follows(replica, &replicas[0])),
        ..shard_status(replica)
    };
    NodeStatus {
        first: replicas.first().map(shard_status).unwrap_or_default(),
        shards: match replicas.len() {
            0 | 1 => Vec::new(),
            _ => replicas.iter().enumerate().map(shard).collect(),
        },
        ..Default::default()
    }
}

/// Adds the fields that the replica's status lacks.
pub(crate) fn with_details(
    mut status: ShardStatus,
    levels: &FormatLevels,
    stages: Vec<StageTimes>,
    slow_commits: SlowCommits,
    stall: TaskStall,
) -> ShardStatus {
    for member in &mut status.members {
        let level = levels.understood.get(&NodeId(member.id));
        member.format_level_max = level.map(|level| level.0);
    }
    status.format_level = Some(levels.reached.0);
    status.stages = Some(stages);
    status.slow_commits = Some(slow_commits);
    status.core_held = Some(Stall {
        ms: stall.time().as_millis() as u64,
        by: stall.by().to_owned(),
    });
    status
}

/// The part of a shard's status that comes from its replica.
pub fn shard_status(status: &Status) -> ShardStatus {
    let leader = status.leader.as_ref();
    let member = |it: &ringlite_replica::MemberStatus| MemberStatus {
        id: it.member.id.0,
        address: it.member.address.clone(),
        role: it.member.role.into(),
        assigned: it.member.assigned.map(Into::into),
        leader: leader.is_some_and(|leader| leader.id == it.member.id),
        failure_domain: it.member.failure_domain,
        read_replica: it.member.is_read_replica(),
        weight: if it.member.is_read_replica() {
            0
        } else {
            it.member.weight
        },
        joined: it.member.incarnation != 0,
        matched_index: it.matched.map(|index| index.0),
        lag: it
            .matched
            .map(|index| status.last.0.saturating_sub(index.0)),
        silent_ms: it.silent_ticks.map(ticks_to_ms),
        ..MemberStatus::default()
    };
    ShardStatus {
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
        ..Default::default()
    }
}

pub(crate) fn stored_settings(settings: ClusterSettings) -> StoredSettings {
    StoredSettings {
        voters: settings.roles().voters,
        standbys: settings.roles().standbys,
        voter_gone_after_ms: ticks_to_ms(settings.voter_gone_ticks()),
        spread: settings.spreads(),
        foreign_keys: settings.enforces_foreign_keys(),
    }
}
