//! The node's data for status pages, metrics and health checks.

use ringlite_replica::deltas::DeltaCounts;

use super::handle::NodeHandle;
use crate::shard::commands::ShardCommand;
use crate::status::ShardStatus;
use crate::wire::DatabaseEntry;

/// The source of a node's metrics.
#[derive(Debug)]
pub struct Measurements {
    /// The running shards, in order.
    pub shards: Vec<ShardStatus>,
    /// The page deltas of each of these shards.
    pub deltas: Vec<DeltaCounts>,
    pub databases: Vec<DatabaseEntry>,
}

impl NodeHandle {
    /// The number of shards, or 0 before the cluster has formed.
    pub fn shard_count(&self) -> usize {
        self.shards.all().map_or(0, <[_]>::len)
    }

    /// The replication state of a shard, if it is running. Latencies and format levels are omitted,
    /// so that polling is cheap.
    pub async fn shard_status(&self, number: usize) -> Option<ShardStatus> {
        let status = self.shards.all()?.get(number)?.status().await?;
        Some(ShardStatus::from(&status))
    }

    pub async fn measurements(&self) -> Measurements {
        Measurements {
            shards: self.shards.statuses().await,
            deltas: self.shards.query(ShardCommand::DeltaCounts).await,
            databases: self.shards.query(ShardCommand::Databases).await.concat(),
        }
    }
}
