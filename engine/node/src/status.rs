//! The status of a node, and its JSON form in the response to STATUS. The command line, the HTTP
//! API, the metrics and the bindings all present this type.
//!
//! Nodes of different versions read each other's status, so unknown fields are ignored and missing
//! ones take their default. Fields that an older version omits are optional.

mod health;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::stages::StageTimes;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The first shard, which decides the membership.
    #[serde(flatten)]
    pub first: ShardStatus,
    /// All shards, if there are several. Otherwise the field is null.
    #[serde(serialize_with = "null_if_empty", deserialize_with = "list_or_null")]
    pub shards: Vec<ShardStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<StoredSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_work: Option<Vec<LongWork>>,
    /// Whether the cluster requires authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<bool>,
    /// The number of connections and requests that were denied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusals: Option<u64>,
    /// Why the node does not use io_uring.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_io: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_days_left: Option<u64>,
    /// How many more voters may fail. Added by a client that has probed the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses_survived: Option<usize>,
    /// The functions and collations of the node's application.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookStatus>,
    /// What an operator should correct.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// One shard on one node. Most fields are documented in [`ringlite_replica::Status`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardStatus {
    pub id: u64,
    pub role: RaftState,
    pub removed: bool,
    pub term: u64,
    pub leader: Option<Leader>,
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_index: u64,
    pub durable_index: u64,
    pub debt: Option<LogEntry>,
    pub lease: bool,
    pub members: Vec<MemberStatus>,
    pub databases: Vec<String>,
    pub sessions: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format_level: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "known_stages")]
    pub stages: Option<Vec<StageTimes>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub core_held: Option<Stall>,
    /// Its number, in [`NodeStatus::shards`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<usize>,
    /// Whether it has committed the members of the first shard, in [`NodeStatus::shards`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub id: u64,
    pub address: String,
    pub role: MemberRole,
    /// The role that an operator has assigned.
    pub assigned: Option<MemberRole>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_replica: bool,
    pub leader: bool,
    pub failure_domain: u64,
    pub weight: u64,
    pub joined: bool,
    /// Only the leader knows this and the next two fields.
    pub matched_index: Option<u64>,
    pub lag: Option<u64>,
    pub silent_ms: Option<u64>,
    pub format_level_max: Option<u16>,
    /// The snapshot that this node is sending to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotProgress>,
    /// Added by a client that has probed the member.
    #[serde(flatten)]
    pub probe: Option<Probe>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftState {
    #[default]
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    Voter,
    Standby,
    #[default]
    Spare,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Leader {
    pub id: u64,
    pub address: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogEntry {
    pub term: u64,
    pub index: u64,
}

/// The longest recent stall of a shard's event loop, and its cause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stall {
    pub ms: u64,
    pub by: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotProgress {
    pub sent_bytes: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    pub reachable: bool,
    pub applied_index: Option<u64>,
}

/// The cluster-wide settings in effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredSettings {
    pub voters: usize,
    pub standbys: usize,
    pub voter_gone_after_ms: u64,
    pub spread: bool,
    pub foreign_keys: bool,
}

/// The continuous backup, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    pub destination: String,
    /// The time since the backup was last complete; `None` while other nodes write it.
    pub age_seconds: Option<f64>,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// Requests to the store since the node started.
    pub requests: u64,
    pub uploaded_bytes: u64,
}

/// The webhook, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WebhookStatus {
    /// The scheme, host and port of its URL.
    pub destination: String,
    /// Whether this node is the one that delivers.
    pub delivers: bool,
    /// The undelivered batches of changes, and how long the oldest has waited.
    pub lag_batches: u64,
    pub lag_seconds: f64,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// A lower bound of the changes that were never delivered, and the cause of the last loss.
    pub lost_changes: u64,
    pub last_loss: Option<String>,
}

/// A long-running write transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LongWork {
    pub database: String,
    /// The kind of its statement.
    pub what: String,
    /// [`Self::RUNNING`], [`Self::REPLICATING`], then [`Self::CHECKPOINTING`] on each node.
    pub stage: String,
    /// This and the following fields are known until it has committed.
    pub seconds: Option<u64>,
    pub read_bytes: Option<u64>,
    pub written_bytes: Option<u64>,
    pub sent_bytes: Option<u64>,
}

impl LongWork {
    pub const RUNNING: &str = "runs";
    pub const REPLICATING: &str = "is sent";
    pub const CHECKPOINTING: &str = "is filed";
}

impl NodeStatus {
    /// The shard with this number.
    pub fn shard(&self, number: usize) -> Option<&ShardStatus> {
        let only = (number == 0).then_some(&self.first);
        self.shards.get(number).or(only)
    }
}

impl ShardStatus {
    /// Whether this node is the leader and serves requests.
    pub fn is_serving_leader(&self) -> bool {
        self.leader.as_ref().is_some_and(|it| it.id == self.id)
    }

    pub fn member(&self, id: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Counts the voters, and those for which `is_reachable` holds.
    pub fn voters(&self, is_reachable: impl Fn(&MemberStatus) -> bool) -> Voters {
        let voters = self.members.iter().filter(|member| member.is_voter());
        Voters {
            total: voters.clone().count(),
            reachable: voters.filter(|voter| is_reachable(voter)).count(),
        }
    }
}

impl MemberStatus {
    pub fn is_voter(&self) -> bool {
        self.role == MemberRole::Voter
    }

    /// Whether the leader has had no message from it for so long that it counts as failed.
    pub fn is_silent(&self) -> bool {
        self.silent_ms.is_some_and(|ms| ms >= 2_000)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Voters {
    pub total: usize,
    pub reachable: usize,
}

impl Voters {
    pub fn quorum(self) -> usize {
        self.total / 2 + 1
    }

    /// How many more voters may fail before the cluster loses its quorum.
    pub fn failures_tolerated(self) -> usize {
        self.reachable.saturating_sub(self.quorum())
    }
}

/// Version 0.2 sends `null` for the shards of a node that has only one.
fn null_if_empty<S: Serializer>(shards: &[ShardStatus], output: S) -> Result<S::Ok, S::Error> {
    (!shards.is_empty()).then_some(shards).serialize(output)
}

fn list_or_null<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<ShardStatus>, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

/// Skips the stages that a newer version has added.
fn known_stages<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Vec<StageTimes>>, D::Error> {
    let stages = Vec::<serde_json::Value>::deserialize(json)?.into_iter();
    let known = stages.filter_map(|stage| serde_json::from_value(stage).ok());
    Ok(Some(known.collect()))
}

#[cfg(test)]
mod tests;
