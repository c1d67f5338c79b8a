//! The statistics in a node's status.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The totals of a normalised statement in one database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StatementTotal {
    /// The name of the database.
    pub database: String,
    /// The normalised text.
    pub sql: String,
    /// The number of calls, including failed ones.
    pub calls: u64,
    /// The time of all calls, without lock waits and replication.
    pub time_us: u64,
    /// The time of the slowest call.
    pub max_time_us: u64,
    /// The time that the calls have waited for the write lock.
    pub lock_wait_us: u64,
    /// The pages that the calls have written.
    pub pages_written: u64,
}

impl StatementTotal {
    /// Adds up the totals of equal statements, and returns the most expensive ones, in that order.
    pub fn ranked(all: impl IntoIterator<Item = Self>) -> Vec<Self> {
        const REPORTED_MAX: usize = 100;
        let mut all = Vec::from_iter(all);
        all.sort_by(|a, b| (&a.database, &a.sql).cmp(&(&b.database, &b.sql)));
        all.dedup_by(|other, sum| {
            let is_equal = (&other.database, &other.sql) == (&sum.database, &sum.sql);
            if is_equal {
                sum.calls = sum.calls.saturating_add(other.calls);
                sum.time_us = sum.time_us.saturating_add(other.time_us);
                sum.max_time_us = sum.max_time_us.max(other.max_time_us);
                sum.lock_wait_us = sum.lock_wait_us.saturating_add(other.lock_wait_us);
                sum.pages_written = sum.pages_written.saturating_add(other.pages_written);
            }
            is_equal
        });
        all.sort_by_key(|it| std::cmp::Reverse(it.time_us.saturating_add(it.lock_wait_us)));
        all.truncate(REPORTED_MAX);
        all
    }
}

/// A statement that is running, or an idle transaction that holds the write lock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunningStatement {
    /// The number by which it is cancelled. A lock holder keeps it for its whole transaction.
    pub id: u64,
    /// The id of the node that runs it.
    pub node: u64,
    /// The name of its database.
    pub database: String,
    /// The name of its user, if it has one.
    pub user: Option<String>,
    /// Its account, which only its own node can resolve.
    #[serde(skip)]
    pub account: u32,
    /// The normalised text. For an idle transaction, that of its last statement.
    pub sql: String,
    /// Whether it is a transaction that waits for its client.
    pub idle: bool,
    /// How long it has been running, or idle.
    pub seconds: f64,
    /// How long it has held the write lock, if it does.
    pub lock_seconds: Option<f64>,
}

impl RunningStatement {
    /// The statements that a status lists: lock holders first, and then the oldest.
    pub fn ranked(all: impl IntoIterator<Item = Self>) -> Vec<Self> {
        const LISTED_MAX: usize = 32;
        let mut all = Vec::from_iter(all);
        let age = |it: &Self| it.lock_seconds.unwrap_or(it.seconds);
        all.sort_by(|a, b| {
            let by_lock = b.lock_seconds.is_some().cmp(&a.lock_seconds.is_some());
            by_lock.then(age(b).total_cmp(&age(a)))
        });
        all.truncate(LISTED_MAX);
        all
    }
}

/// A stage of a commit. The first four and the last two are measured per transaction. The others
/// are measured per log entry, which many transactions may share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// From the request's arrival until SQLite starts, including the wait for the write lock.
    Wait,
    /// Execution in SQLite, up to its commit to the in-memory WAL.
    Execute,
    /// Collecting the changed pages from the WAL.
    Capture,
    /// Waiting for the previous log write, and building the log entry.
    Encode,
    /// From the finished entry until the log write is submitted to the kernel.
    Submit,
    /// The log write, until it is durable on this node.
    LocalDurable,
    /// From the finished entry until this node knows that it is durable on a quorum.
    MajorityDurable,
    /// From the commit until the response is passed to the client's connection or the calling
    /// thread.
    Release,
    /// From the request's arrival to its response.
    Total,
}

impl Stage {
    /// All stages, in order.
    pub const ALL: [Self; 9] = [
        Self::Wait,
        Self::Execute,
        Self::Capture,
        Self::Encode,
        Self::Submit,
        Self::LocalDurable,
        Self::MajorityDurable,
        Self::Release,
        Self::Total,
    ];
}

impl fmt::Display for Stage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Self::Wait => "wait",
            Self::Execute => "execute",
            Self::Capture => "capture",
            Self::Encode => "encode",
            Self::Submit => "submit",
            Self::LocalDurable => "local durable",
            Self::MajorityDurable => "majority durable",
            Self::Release => "release",
            Self::Total => "total",
        })
    }
}

/// The latency of one stage since the node started, in microseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageTimes {
    /// The stage.
    pub stage: Stage,
    /// The number of samples.
    pub count: u64,
    /// The mean.
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The maximum.
    pub max_us: f64,
}

/// Totals over the slowest 1 % of the commits in every 10 seconds since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommits {
    /// The number of these commits.
    pub count: u64,
    /// The microseconds that they have spent, by cause: `lock`, `cold_read`, `sql`, `event_loop`,
    /// `own_disk`, `quorum`, `checkpoint` and `wal_restart`.
    pub causes_us: BTreeMap<String, u64>,
}
