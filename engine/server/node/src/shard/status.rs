//! A shard's status, and its collection from any thread.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringlite_protocol::DatabaseEntry;
use ringlite_protocol::status::{MemoryConsumer, MemoryStatus, ShardStatus};
use ringlite_raft::NodeId;
use ringlite_replica::{Replica, Status, follows};
use ringlite_runtime::executor;
use ringlite_sql::memory::{self, Consumer};
use ringlite_types::statistics::{SlowCommits, StageTimes};
use ringlite_types::{BusyReason, Error};

use super::Shard;
use super::commands::{ShardCommand, query};
use super::handles::{ShardHandle, Shards};
use super::snapshots::Sent;
use crate::replica_status;

/// How long the other shards may take to start, to catch up, or to adopt a membership change.
const ALIGN_TIME_MAX: Duration = Duration::from_secs(10);
const ALIGN_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Shard {
    /// The databases at the applied index, ordered by name.
    pub fn databases(&self) -> Vec<DatabaseEntry> {
        let sql = self.sql.borrow();
        let databases = self.with_replica(Replica::databases);
        let entries = databases.into_iter().filter_map(|database| {
            Some(DatabaseEntry {
                page_size: u64::from(sql.page_size(database.id)?.bytes()),
                page_count: u64::from(database.commit_point.page_count()),
                id: database.id.0.0,
                name: database.name,
            })
        });
        entries.collect()
    }

    /// Publishes the current impairments, so that they match the `status`, which it returns.
    pub(super) fn published(&self, status: Status) -> Status {
        (self.handle()).set_impairments(self.with_replica(Replica::impairments));
        status
    }

    /// The latency of each stage of this shard's commits.
    pub fn stages(&self) -> Vec<StageTimes> {
        self.times.stages()
    }

    /// The causes of this shard's slowest commits.
    pub fn slow_commits(&self) -> SlowCommits {
        self.times.slow_commits()
    }

    /// The progress of the snapshots that this node is sending.
    pub(crate) fn snapshots_sent(&self) -> BTreeMap<NodeId, Sent> {
        self.snapshot_sender.progress()
    }
}

impl ShardHandle {
    /// The status without the names of the databases; `None` if the shard is not running.
    pub async fn status(&self) -> Option<Status> {
        query(&self.commands, ShardCommand::Summary).await.ok()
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

    /// The databases of all shards. Clients take the list of the first shard's leader for that of
    /// the cluster, so that node first catches up in the other shards.
    ///
    /// # Errors
    /// The node is a spare, or a shard has not started or caught up in time.
    pub(crate) async fn databases(&self) -> Result<Vec<DatabaseEntry>, Error> {
        let deadline = Instant::now() + ALIGN_TIME_MAX;
        loop {
            match self.try_databases().await {
                Err(_) if Instant::now() < deadline => executor::sleep(ALIGN_POLL_INTERVAL).await,
                listed => return listed,
            }
        }
    }

    async fn try_databases(&self) -> Result<Vec<DatabaseEntry>, Error> {
        let shards = self.all().ok_or(Error::Stopped)?;
        if shards[0].readers.leadership().is_serving() {
            for shard in &shards[1..] {
                shard.catch_up(None).await?;
            }
        }
        let mut databases = Vec::new();
        for shard in shards {
            shard.readers.check_caught_up()?;
            databases.extend(query(&shard.commands, ShardCommand::Databases).await?);
        }
        Ok(databases)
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
            let shards = self.query(ShardCommand::Summary).await;
            if shards.len() == count && shards.iter().all(|shard| follows(shard, &shards[0])) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::busy(BusyReason::ShardsLagging));
            }
            executor::sleep(ALIGN_POLL_INTERVAL).await;
        }
    }

    /// The memory account, which all nodes of the process share.
    pub fn memory(&self) -> MemoryStatus {
        let mut consumers = Vec::from(Consumer::ALL.map(|it| MemoryConsumer {
            name: it.name().to_owned(),
            bytes: it.bytes() as u64,
        }));
        consumers.retain(|it| it.bytes > 0);
        consumers.sort_by_key(|it| std::cmp::Reverse(it.bytes));
        MemoryStatus {
            limit_bytes: memory::limit_bytes().map(|bytes| bytes as u64),
            consumers,
        }
    }

    /// The complete status of each running shard.
    pub(crate) async fn statuses(&self) -> Vec<ShardStatus> {
        let status = replica_status::node_status(&self.query(ShardCommand::Status).await);
        let levels = self.query(ShardCommand::FormatLevels).await;
        let stages = self.query(ShardCommand::Stages).await;
        let slow = self.query(ShardCommand::SlowCommits).await;
        let stalls = self.query(ShardCommand::LongestHold).await;
        let details = levels.iter().zip(stages).zip(slow).zip(stalls).enumerate();
        let complete = details.map_while(|(number, (((levels, stages), slow), stall))| {
            let shard = (self.all()?.get(number)?).with_impairments(status.shard(number)?.clone());
            Some(replica_status::with_details(
                shard, levels, stages, slow, stall,
            ))
        });
        complete.collect()
    }
}
