//! Cluster-wide settings on a node: the first shard has them, and all shards apply them.

use std::time::Duration;

use ringlite_raft::FormatLevel;
use ringlite_replica::{ClusterEvent, ClusterSettings, Input, Replica};

use super::introduce_to_leader;
use crate::shard::halt::Halt;
use crate::shard::handles::Shards;
use crate::shard::replica_handle::ReplicaHandle;
use crate::shard::ticks_to_ms;
use ringlite_client::ClientError;
use ringlite_peers::Peers;
use ringlite_peers::joining::{self, Introduction};
use ringlite_runtime::executor;
use ringlite_sql::Sql;

const RETRY_AFTER: Duration = Duration::from_millis(250);
/// How often the leader may respond that the format level is too low, before an option that needs
/// the level is an error. A new cluster reaches the level as soon as its members are connected.
const REJECTIONS_MAX: u32 = 40;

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

/// Makes the leader record the options of `introduction`, as soon as the format level allows.
/// Halts the node if it would otherwise enforce different rules from the rest of the cluster.
pub(in crate::shard) async fn record_options(
    introduction: &Introduction,
    replica: &ReplicaHandle,
    peers: &Peers,
    halt: &Halt,
) {
    let needs_level = !introduction.options.enforces_foreign_keys();
    let mut rejections = 0;
    while replica.with(Replica::has_unrecorded_options) && !halt.is_raised() {
        let has_older = replica.with(has_older_member);
        let is_too_low = replica.with(Replica::format_level) < FormatLevel::SETTINGS;
        if needs_level && is_too_low && (has_older || rejections >= REJECTIONS_MAX) {
            return halt.raise(format!(
                "--foreign-keys off needs format level {}, which the cluster has not reached: \
                     first run all members with this version, without that option and without \
                     --format-level-max",
                FormatLevel::SETTINGS
            ));
        }
        if replica.with(|replica| replica.serves_at().1) {
            // A leader records its own options.
            rejections += u32::from(is_too_low);
        } else if !has_older && replica.leader(peers).is_some() {
            // An older leader would acknowledge the request, and ignore the options.
            match introduce_to_leader(replica, peers, introduction).await {
                Ok(()) => return replica.push(Input::Cluster(ClusterEvent::OptionsRecorded)),
                Err(ClientError::Failure { code: 5, .. }) => rejections += 1,
                Err(error) if joining::is_retryable(&error) => {}
                Err(error) => return warn!("the cluster rejects this node's options: {error}"),
            }
        }
        executor::sleep(RETRY_AFTER).await;
    }
}

/// Whether this node, or a connected one, keeps the cluster from storing settings.
fn has_older_member(replica: &Replica) -> bool {
    let levels = replica.format_levels();
    let is_older = |level: &FormatLevel| *level < FormatLevel::SETTINGS;
    is_older(&levels.reached) && levels.understood.values().any(is_older)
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
