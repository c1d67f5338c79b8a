//! The status of a node, and its JSON form in the response to STATUS. The command line, the HTTP
//! API, the metrics and the bindings all present this type.
//!
//! Nodes of different versions read each other's status, so unknown fields are ignored and missing
//! ones take their default.

mod health;

use ringlite_types::statistics::{RunningStatement, SlowCommits, StageTimes, StatementTotal};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The status of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The first shard, which decides the membership.
    #[serde(flatten)]
    pub first: ShardStatus,
    /// All shards, if there are several. Otherwise the field is null.
    #[serde(serialize_with = "null_if_empty", deserialize_with = "list_or_null")]
    pub shards: Vec<ShardStatus>,
    /// The version of the node's software.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build: Option<Build>,
    /// The cluster-wide settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<StoredSettings>,
    /// The long-running write transactions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_work: Option<Vec<LongWork>>,
    /// The oldest running statements, and the holders of write locks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub running_statements: Vec<RunningStatement>,
    /// The totals of the most expensive statements, if they were requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub statement_totals: Vec<StatementTotal>,
    /// Whether the cluster requires authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<bool>,
    /// The number of connections and requests that were denied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusals: Option<u64>,
    /// Why the node does not use io_uring.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_io: Option<String>,
    /// The whole days until the node's certificate expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_days_left: Option<u64>,
    /// How many more voters may fail. Added by a client that has probed the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses_survived: Option<usize>,
    /// The cluster's id, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The functions and collations of the node's application.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<String>,
    /// The continuous backup, if one is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// The webhook, if one is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookStatus>,
    /// The node's memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryStatus>,
    /// Problems that an operator should correct.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The memory account of a node's process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStatus {
    /// The `memory` setting.
    pub limit_bytes: Option<u64>,
    /// The consumers that hold any memory, the largest first.
    pub consumers: Vec<MemoryConsumer>,
}

/// One use of memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryConsumer {
    /// Such as `sqlite` or `requests`.
    pub name: String,
    /// How much it holds.
    pub bytes: u64,
}

/// Identifies a build of Ringlite.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Build {
    /// The release number.
    pub version: String,
    /// The abbreviated commit, with `-modified` if the sources differed from it, or `unknown`.
    pub commit: String,
    /// The highest format level that it can read and write.
    pub format_level_max: u16,
}

impl std::fmt::Display for Build {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (version, commit, level) = (&self.version, &self.commit, self.format_level_max);
        write!(
            formatter,
            "{version} (commit {commit}, format level {level})"
        )
    }
}

/// The status of one shard on one node. `ringlite::replica::Status` has more on most fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardStatus {
    /// The node's id.
    pub id: u64,
    /// Its Raft state.
    pub role: RaftState,
    /// Whether it has been removed from the cluster.
    pub removed: bool,
    /// The current term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<Leader>,
    /// The last index that is known to be committed.
    pub commit_index: u64,
    /// The last applied index.
    pub applied_index: u64,
    /// The last index of the log.
    pub last_index: u64,
    /// The last index that is durable on this node.
    pub durable_index: u64,
    /// The last entry that the node may have acknowledged and lost to corruption.
    pub debt: Option<LogEntry>,
    /// Whether the node is the leader and holds a lease.
    pub lease: bool,
    /// The members of the cluster.
    pub members: Vec<MemberStatus>,
    /// The names of the databases.
    pub databases: Vec<String>,
    /// The number of open sessions.
    pub sessions: usize,
    /// The format level that the shard has reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format_level: Option<u16>,
    /// The commit latency by stage.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "known_stages")]
    pub stages: Option<Vec<StageTimes>>,
    /// The causes of the slowest commits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_commits: Option<SlowCommits>,
    /// The longest recent stall of the event loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub core_held: Option<Stall>,
    /// Its number, in [`NodeStatus::shards`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<usize>,
    /// Whether it has committed the members of the first shard, in [`NodeStatus::shards`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<bool>,
}

/// A cluster member, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// Its node id.
    pub id: u64,
    /// Its advertised address.
    pub address: String,
    /// Its current role.
    pub role: MemberRole,
    /// The role that an operator has assigned.
    pub assigned: Option<MemberRole>,
    /// Whether it is a read replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_replica: bool,
    /// Whether it is the leader.
    pub leader: bool,
    /// Its failure domain.
    pub failure_domain: u64,
    /// Its weight. Nodes with a lower weight are preferred as voters.
    pub weight: u64,
    /// Its leader priority, unless that is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_priority: Option<u64>,
    /// Whether its node has joined, as opposed to only having been added.
    pub joined: bool,
    /// The last index that its log is known to share. Only the leader knows this and the next two
    /// fields.
    pub matched_index: Option<u64>,
    /// How many entries it lags behind the leader.
    pub lag: Option<u64>,
    /// The time since its last message.
    pub silent_ms: Option<u64>,
    /// The highest format level that it supports, if known.
    pub format_level_max: Option<u16>,
    /// The snapshot that this node is sending to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotProgress>,
    /// Why it could not acknowledge entries or lead, although it may be running. A node knows this
    /// about itself, and the leader about all members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impairment: Option<String>,
    /// Added by a client that has probed the member.
    #[serde(flatten)]
    pub probe: Option<Probe>,
}

/// A node's role in Raft's elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftState {
    /// It follows a leader, or waits for one.
    #[default]
    Follower,
    /// It checks whether it could win an election, without raising its term.
    PreCandidate,
    /// It is requesting votes.
    Candidate,
    /// It has won the election of its term.
    Leader,
}

/// A member's role in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// Stores all data and votes.
    Voter,
    /// Stores all data, and does not vote.
    Standby,
    /// Stores no data, and does not vote.
    #[default]
    Spare,
}

/// The leader of a shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Leader {
    /// Its node id.
    pub id: u64,
    /// Its advertised address.
    pub address: String,
}

/// The id of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// The longest recent stall of a shard's event loop, and its cause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stall {
    /// Its duration.
    pub ms: u64,
    /// The activity that took most of the time.
    pub by: String,
}

/// The progress of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotProgress {
    /// The bytes sent so far.
    pub sent_bytes: u64,
    /// The size of the snapshot.
    pub bytes: u64,
}

/// The result of requesting a member's own status.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// Whether it responded, and the leader does not consider it failed.
    pub reachable: bool,
    /// The applied index that it reported.
    pub applied_index: Option<u64>,
}

/// The cluster-wide settings in effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredSettings {
    /// The desired number of voters.
    pub voters: usize,
    /// The desired number of standbys.
    pub standbys: usize,
    /// How long a voter may be silent before it is replaced.
    pub voter_gone_after_ms: u64,
    /// Whether the leaders of the shards are spread over the voters.
    pub spread: bool,
    /// Whether sessions enforce foreign keys by default.
    pub foreign_keys: bool,
}

/// The continuous backup, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// Where the backup is written.
    pub destination: String,
    /// The time since the backup was last complete; `None` while other nodes write it.
    pub age_seconds: Option<f64>,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// Requests to the store since the node started.
    pub requests: u64,
    /// The bytes uploaded since the node started.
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
    /// The number of undelivered batches of changes.
    pub lag_batches: u64,
    /// How long the oldest of them has waited.
    pub lag_seconds: f64,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// A lower bound of the changes that were never delivered.
    pub lost_changes: u64,
    /// The cause of the last loss.
    pub last_loss: Option<String>,
}

/// A long-running write transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LongWork {
    /// The name of its database.
    pub database: String,
    /// The kind of its statement.
    pub what: String,
    /// [`Self::RUNNING`], [`Self::REPLICATING`], then [`Self::CHECKPOINTING`] on each node.
    pub stage: String,
    /// Its duration so far. This and the following fields are known until it has committed.
    pub seconds: Option<u64>,
    /// The bytes that it has read.
    pub read_bytes: Option<u64>,
    /// The bytes that it has written.
    pub written_bytes: Option<u64>,
    /// The bytes that have been replicated.
    pub sent_bytes: Option<u64>,
}

impl LongWork {
    /// The stage in which SQLite runs the transaction.
    pub const RUNNING: &str = "runs";
    /// The stage in which its pages are replicated.
    pub const REPLICATING: &str = "is sent";
    /// The stage in which its pages are written to the database file.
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

    /// The member with this id.
    pub fn member(&self, id: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Counts the voters, those for which `is_reachable` holds, and the impaired ones among these.
    pub fn voters(&self, is_reachable: impl Fn(&MemberStatus) -> bool) -> Voters {
        let voters = self.members.iter().filter(|member| member.is_voter());
        let reachable = voters.clone().filter(|voter| is_reachable(voter));
        Voters {
            total: voters.count(),
            reachable: reachable.clone().count(),
            impaired: reachable.filter(|it| it.impairment.is_some()).count(),
        }
    }
}

impl MemberStatus {
    /// Whether its current role is voter.
    pub fn is_voter(&self) -> bool {
        self.role == MemberRole::Voter
    }

    /// Whether the leader has had no message from it for so long that it counts as failed.
    pub fn is_silent(&self) -> bool {
        self.silent_ms.is_some_and(|ms| ms >= 2_000)
    }
}

/// A count of a shard's voters.
#[derive(Clone, Copy, Debug)]
pub struct Voters {
    /// The number of all voters.
    pub total: usize,
    /// The number of reachable voters.
    pub reachable: usize,
    /// How many of those could not acknowledge entries or lead.
    pub impaired: usize,
}

impl Voters {
    /// The number of voters that form a majority.
    pub fn quorum(self) -> usize {
        self.total / 2 + 1
    }

    /// How many more voters may fail before the cluster loses its quorum.
    pub fn failures_tolerated(self) -> usize {
        (self.reachable - self.impaired).saturating_sub(self.quorum())
    }
}

/// The shards of a node that has only one are `null`.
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

impl From<ringlite_types::MemberRole> for MemberRole {
    fn from(role: ringlite_types::MemberRole) -> Self {
        match role {
            ringlite_types::MemberRole::Voter => Self::Voter,
            ringlite_types::MemberRole::Standby => Self::Standby,
            ringlite_types::MemberRole::Spare => Self::Spare,
        }
    }
}

#[cfg(test)]
mod tests;
