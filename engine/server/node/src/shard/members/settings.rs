//! Cluster-wide settings on a node: the first shard has them, and all shards apply them.

use std::rc::Rc;
use std::time::Duration;

use ringlite_entries::ClusterSettings;
use ringlite_peers::joining::{self, Introduction};
use ringlite_replica::{ClusterEvent, Input, Replica};
use ringlite_runtime::executor;
use ringlite_sql::Sql;
use ringlite_types::ticks_to_ms;

use crate::shard::Shard;

const RETRY_AFTER: Duration = Duration::from_millis(250);

impl Shard {
    /// On the first shard: applies the settings that are in effect, and passes them to the others.
    pub(crate) fn publish_settings(&self) {
        let settings = self.with_replica(Replica::settings);
        apply(settings, &mut self.sql.borrow_mut());
        let before = self.shards.set_settings(settings).unwrap_or_default();
        if describe(before) != describe(settings) {
            info!("the cluster's settings are {}", describe(settings));
        }
    }

    /// Passes the state that the node's other shards have published to the replica.
    pub(crate) fn follow_other_shards(&self) {
        if self.place().is_first() {
            let voters = ClusterEvent::VotersOfOtherShards(self.shards.voters());
            return self.push(Input::Cluster(voters));
        }
        if let Some(settings) = self.shards.settings() {
            apply(settings, &mut self.sql.borrow_mut());
            self.push(Input::Cluster(ClusterEvent::Settings(settings)));
        }
        if let Some(guidance) = self.shards.guidance() {
            self.push(Input::Guided(guidance));
        }
    }

    /// Makes the leader record the options of `introduction`.
    pub(crate) async fn record_options(self: Rc<Self>, introduction: Introduction) {
        let replica = &self.replica;
        while replica.with(Replica::has_unrecorded_options) && !self.halted.is_raised() {
            // A leader records its own options.
            if !replica.with(|replica| replica.serves_at().1) && self.leader().is_some() {
                match self.introduce_to_leader(&introduction).await {
                    Ok(()) => return replica.push(Input::Cluster(ClusterEvent::OptionsRecorded)),
                    Err(error) if joining::is_retryable(&error) => {}
                    Err(error) => return warn!("the cluster rejects this node's options: {error}"),
                }
            }
            executor::sleep(RETRY_AFTER).await;
        }
    }
}

fn apply(settings: ClusterSettings, sql: &mut Sql) {
    sql.set_foreign_keys_default(settings.enforces_foreign_keys());
    // The applications that manage their clusters are written for dqlite.
    sql.pin_foreign_keys(settings.is_managed());
}

/// The settings as options of `ringlite serve`.
fn describe(settings: ClusterSettings) -> String {
    format!(
        "--voters {} --standbys {} --voter-gone-after {}ms --spread={} --foreign-keys {}",
        settings.roles().voters,
        settings.roles().standbys,
        ticks_to_ms(settings.voter_gone_ticks()),
        settings.spreads(),
        if settings.enforces_foreign_keys() {
            "on"
        } else {
            "off"
        }
    )
}
