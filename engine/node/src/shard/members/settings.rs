//! Cluster-wide settings on a node: the first shard has them, and all shards apply them.

use std::time::Duration;

use ringlite_replica::{ClusterEvent, ClusterSettings, Input, Replica};

use super::introduce_to_leader;
use crate::shard::halt::Halt;
use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;
use crate::shard::ticks_to_ms;
use ringlite_peers::Peers;
use ringlite_peers::joining::{self, Introduction};
use ringlite_runtime::executor;
use ringlite_sql::Sql;

const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Applies the first shard's settings to its own SQL, and passes them to the other shards.
pub(in crate::shard) fn publish(settings: ClusterSettings, sql: &mut Sql, shards: &Shards) {
    apply(settings, sql);
    let before = shards.set_settings(settings).unwrap_or_default();
    if describe(before) != describe(settings) {
        info!("the cluster's settings are {}", describe(settings));
    }
}

pub(in crate::shard) fn apply(settings: ClusterSettings, sql: &mut Sql) {
    sql.set_foreign_keys_default(settings.enforces_foreign_keys());
    // The applications that manage their clusters are written for dqlite.
    sql.pin_foreign_keys(settings.is_managed());
}

/// Makes the leader record the options of `introduction`.
pub(in crate::shard) async fn record_options(
    introduction: &Introduction,
    replica: &ReplicaHandle,
    peers: &Peers,
    halt: &Halt,
) {
    while replica.with(Replica::has_unrecorded_options) && !halt.is_raised() {
        // A leader records its own options.
        if !replica.with(|replica| replica.serves_at().1) && replica.leader(peers).is_some() {
            match introduce_to_leader(replica, peers, introduction).await {
                Ok(()) => return replica.push(Input::Cluster(ClusterEvent::OptionsRecorded)),
                Err(error) if joining::is_retryable(&error) => {}
                Err(error) => return warn!("the cluster rejects this node's options: {error}"),
            }
        }
        executor::sleep(RETRY_AFTER).await;
    }
}

/// The settings as options of `ringlite serve`.
fn describe(settings: ClusterSettings) -> String {
    format!(
        "--voters {} --standbys {} --voter-gone-after {}ms --spread={} --foreign-keys {}",
        settings.roles().voters,
        settings.roles().standbys,
        ticks_to_ms(settings.voter_gone_ticks()),
        settings.spreads(),
        match settings.enforces_foreign_keys() {
            true => "on",
            false => "off",
        }
    )
}
