//! The node's data for status pages, metrics and health checks.

use ringlite_protocol::DatabaseEntry;
use ringlite_protocol::status::{NodeStatus, ShardStatus};
use ringlite_replica::deltas::DeltaCounts;
use ringlite_runtime::machine::requirements::io_uring_problem;
use ringlite_types::Account;

use super::handle::NodeHandle;
use crate::certificate_expiry::certificate_days_left;
use crate::replica_status;
use crate::shard::commands::ShardCommand;

/// The source of a node's metrics.
#[derive(Debug)]
pub struct Measurements {
    /// The running shards, in order.
    pub shards: Vec<ShardStatus>,
    /// The page deltas of each of these shards.
    pub deltas: Vec<DeltaCounts>,
    /// The databases of all shards.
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
        Some(replica_status::shard_status(&status))
    }

    /// The status for a dashboard, and the databases. No permissions apply.
    pub async fn overview(&self) -> (NodeStatus, Vec<DatabaseEntry>) {
        let Measurements {
            mut shards,
            databases,
            ..
        } = self.measurements().await;
        let first = shards.first().cloned().unwrap_or_default();
        if shards.len() == 1 {
            shards.clear();
        }
        let status = NodeStatus {
            first,
            shards,
            build: Some(crate::version::build()),
            long_work: Some(self.shards.query(ShardCommand::LongWork).await.concat()),
            running_statements: self.shards.running_statements().await,
            slow_io: io_uring_problem().map(str::to_owned),
            certificate_days_left: certificate_days_left(self.transport.tls().cloned()).await,
            backup: self.shards.backup(Account::NODE),
            webhook: self.shards.webhook(Account::NODE),
            memory: Some(self.shards.memory()),
            warnings: self.shards.warnings(),
            cluster: self.shards.cluster(),
            ..NodeStatus::default()
        };
        (status, databases)
    }

    /// Collects the data for the node's metrics from all running shards.
    pub async fn measurements(&self) -> Measurements {
        Measurements {
            shards: self.shards.statuses().await,
            deltas: self.shards.query(ShardCommand::DeltaCounts).await,
            databases: self.shards.query(ShardCommand::Databases).await.concat(),
        }
    }
}
