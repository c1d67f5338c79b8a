//! Cluster-wide settings, which must not change when leadership moves.
//!
//! They are part of the first shard's configuration. The *options* that a node is started with are
//! recorded there once for each start, so the most recent start wins, and an option that is left
//! out changes nothing. Until they are recorded, the node applies its options on top of the stored
//! settings.
//!
//! A log below format level 4 has none. The leader that raises its level stores its own options,
//! and without them keeps the voters and standbys that it finds.

use bytes::Bytes;
use ringlite_entries::{ClusterSettings, RoleTargets};
use ringlite_raft::{FormatLevel, MemberRole};

use super::Members;
use crate::context::Context;

/// The state that determines the settings, besides Raft's configuration.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// Whether the cluster has recorded this node's options since it started.
    are_options_recorded: bool,
    /// On the other shards: the settings of the first shard.
    of_first_shard: Option<ClusterSettings>,
}

impl Settings {
    /// The settings that are in effect on this node.
    pub(crate) fn settings(&self, context: &Context) -> ClusterSettings {
        if let Some(settings) = self.of_first_shard {
            return settings;
        }
        if context.format_level() < FormatLevel::SETTINGS {
            return context.config.options.or(Self::inferred_settings(context));
        }
        if self.has_unrecorded_options(context) {
            context.config.options.or(context.stored_settings())
        } else {
            context.stored_settings()
        }
    }

    /// Whether this node was started with options that the cluster has yet to record.
    pub(crate) fn has_unrecorded_options(&self, context: &Context) -> bool {
        context.config.shard.is_first()
            && !self.are_options_recorded
            && !context.config.options.is_empty()
    }

    /// The settings that the members imply if none are stored. A cluster that has, or was
    /// bootstrapped with, more voters or standbys than the default was meant to have them.
    fn inferred_settings(context: &Context) -> ClusterSettings {
        let default = RoleTargets::default();
        let members = context.raft.configuration().members();
        let count = |role| members.iter().filter(|member| member.role == role).count();
        let voters = count(MemberRole::Voter).max(context.config.raft.bootstrap.voter_count());
        let standbys = count(MemberRole::Standby);
        ClusterSettings {
            voters: (voters > default.voters).then_some(voters),
            standbys: (standbys > default.standbys).then_some(standbys),
            ..ClusterSettings::default()
        }
    }

    /// The settings to store in the entry that raises the format level.
    pub(super) fn settings_to_store(&self, context: &Context) -> Bytes {
        if context.config.shard.is_first() {
            self.settings(context).encode()
        } else {
            Bytes::new()
        }
    }

    pub(crate) fn mark_options_recorded(&mut self) {
        self.are_options_recorded = true;
    }

    pub(crate) fn adopt_settings(&mut self, of_first_shard: ClusterSettings) {
        self.of_first_shard = Some(of_first_shard);
    }
}

impl Members {
    /// A leader records its own options, ahead of the first write of its clients. Returns true if
    /// the configuration has them already.
    pub(crate) fn record_own_options(&self, context: &mut Context) -> bool {
        if !self.settings.has_unrecorded_options(context)
            || context.is_change_in_flight()
            || self.transfer.is_transferring_leadership()
        {
            return false;
        }
        match context.settings_with(context.config.options) {
            // A change that is not possible now is retried on the next tick.
            Some(settings) => {
                drop(context.raft.change_settings(settings));
                false
            }
            None => true,
        }
    }
}
