//! Collects the status of shards, from any thread.

use std::time::{Duration, Instant};

use ringlite_raft::{NodeId, Role};
use ringlite_replica::{BusyReason, ClusterSettings, Error, FormatLevels, Status, follows};

use super::commands::{ShardCommand, query};
use super::handles::{ShardHandle, Shards};
use super::ticks_to_ms;
use crate::executor::{self, Hold};
use crate::stages::StageTimes;
use crate::status::{
    Leader, LogEntry, MemberRole, MemberStatus, NodeStatus, RaftState, ShardStatus, Stall,
    StoredSettings,
};

/// How long the other shards may take to adopt a membership change.
const ALIGN_TIME_MAX: Duration = Duration::from_secs(10);
const ALIGN_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl ShardHandle {
    /// Returns `None` if the shard is not running.
    pub async fn status(&self) -> Option<Status> {
        query(&self.commands, ShardCommand::Status).await.ok()
    }

    /// The format level that the shard has reached; `None` if it is not running.
    pub async fn format_level(&self) -> Option<ringlite_raft::FormatLevel> {
        let levels = query(&self.commands, ShardCommand::FormatLevels).await;
        Some(levels.ok()?.reached)
    }
}

impl Shards {
    /// Queries the shards in order, up to the first that is not running. So each response has the
    /// position of its shard.
    pub(crate) async fn query<T>(
        &self,
        command: impl Fn(flume::Sender<T>) -> ShardCommand,
    ) -> Vec<T> {
        let mut responses = Vec::new();
        for shard in self.all().unwrap_or_default() {
            match query(&shard.commands, &command).await {
                Ok(response) => responses.push(response),
                Err(_) => break,
            }
        }
        responses
    }

    /// Waits until all shards have committed the first one's members and roles. Only then may a
    /// removed node be stopped.
    ///
    /// # Errors
    /// A shard has not done so in time.
    pub async fn wait_until_aligned(&self) -> Result<(), Error> {
        let deadline = Instant::now() + ALIGN_TIME_MAX;
        let count = self.all().map_or(0, <[_]>::len);
        loop {
            let shards = self.query(ShardCommand::Status).await;
            if shards.len() == count && shards.iter().all(|shard| follows(shard, &shards[0])) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::busy(BusyReason::ShardsLagging));
            }
            executor::sleep(ALIGN_POLL_INTERVAL).await;
        }
    }

    /// The complete status of each running shard.
    pub(crate) async fn statuses(&self) -> Vec<ShardStatus> {
        let status = NodeStatus::of_replicas(&self.query(ShardCommand::Status).await);
        let levels = self.query(ShardCommand::FormatLevels).await;
        let stages = self.query(ShardCommand::Stages).await;
        let stalls = self.query(ShardCommand::LongestHold).await;
        let details = levels.iter().zip(stages).zip(stalls).enumerate();
        let complete = details.map_while(|(number, ((levels, stages), stall))| {
            let shard = status.shard(number)?.clone();
            Some(shard.with_details(levels, stages, stall))
        });
        complete.collect()
    }
}

impl NodeStatus {
    /// The part of the status that the replicas of all shards know.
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
    pub(crate) fn with_details(
        mut self,
        levels: &FormatLevels,
        stages: Vec<StageTimes>,
        stall: Hold,
    ) -> Self {
        for member in &mut self.members {
            let level = levels.understood.get(&NodeId(member.id));
            member.format_level_max = level.map(|level| level.0);
        }
        self.format_level = Some(levels.reached.0);
        self.stages = Some(stages);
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
