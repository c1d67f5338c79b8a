//! Cluster-wide settings on a node: the first shard has them, and all shards apply them.

use std::rc::Rc;
use std::time::Duration;

use ringlite_raft::FormatLevel;
use ringlite_replica::{ClusterNews, ClusterSettings, Input, Replica};

use crate::client::ClientError;
use crate::executor;
use crate::peers::joining::{self, Introduction};
use crate::shard::{Shard, ticks_to_ms};

const RETRY_AFTER: Duration = Duration::from_millis(250);
/// How often the leader may answer that the format level is too low, before an option that needs
/// the level is an error. A new cluster reaches the level as soon as its members are connected.
const REJECTIONS_MAX: u32 = 40;

impl Shard {
    /// On the first shard: applies the settings that are in effect, and passes them to the others.
    pub(crate) fn publish_settings(&self) {
        let settings = self.with_replica(Replica::settings);
        self.apply_to_sql(settings);
        let before = self.shards.set_settings(settings).unwrap_or_default();
        if describe(before) != describe(settings) {
            info!("the cluster's settings are {}", describe(settings));
        }
    }

    /// On the other shards: applies the settings of the first one.
    pub(super) fn follow_settings(&self) {
        if let Some(settings) = self.shards.settings() {
            self.apply_to_sql(settings);
            self.push(Input::Cluster(ClusterNews::Settings(settings)));
        }
    }

    fn apply_to_sql(&self, settings: ClusterSettings) {
        let enforces = settings.enforces_foreign_keys();
        self.sql.borrow_mut().set_foreign_keys_default(enforces);
    }

    /// Has the leader record the options of `introduction`, as soon as the format level allows.
    /// Halts the node if it would otherwise enforce other rules than the rest of the cluster.
    pub(crate) async fn record_options(self: Rc<Self>, introduction: Introduction) {
        let needs_level = !introduction.options.enforces_foreign_keys();
        let mut rejections = 0;
        while self.with_replica(Replica::has_unrecorded_options) && !self.has_halted() {
            let is_held = self.has_older_member();
            let is_too_low = self.with_replica(Replica::format_level) < FormatLevel::SETTINGS;
            if needs_level && is_too_low && (is_held || rejections >= REJECTIONS_MAX) {
                return self.halt(format!(
                    "--foreign-keys off needs format level {}, which the cluster has not reached: \
                     first run all members with this version, without that option and without \
                     --format-level-max",
                    FormatLevel::SETTINGS
                ));
            }
            if self.with_replica(|replica| replica.serves_at().1) {
                // A leader records its own options.
                rejections += u32::from(is_too_low);
            } else if !is_held && self.leader().is_some() {
                // An older leader would acknowledge the request, and ignore the options.
                match self.introduce_to_leader(&introduction).await {
                    Ok(()) => return self.push(Input::Cluster(ClusterNews::OptionsRecorded)),
                    Err(ClientError::Failure { code: 5, .. }) => rejections += 1,
                    Err(error) if joining::may_pass(&error) => {}
                    Err(error) => return warn!("the cluster rejects this node's options: {error}"),
                }
            }
            executor::sleep(RETRY_AFTER).await;
        }
    }

    /// Whether this node, or a connected one, keeps the cluster from storing settings.
    fn has_older_member(&self) -> bool {
        let levels = self.with_replica(Replica::format_levels);
        let is_older = |level: &FormatLevel| *level < FormatLevel::SETTINGS;
        is_older(&levels.reached) && levels.understood.values().any(is_older)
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
