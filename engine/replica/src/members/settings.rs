//! Cluster-wide settings, which must not change when leadership moves.
//!
//! From format level 4 on they are part of the first shard's configuration. The *options* that
//! a node is started with are recorded there once for each start, so the most recent start wins,
//! and an option that is left out changes nothing. Until they are recorded, the node applies its
//! options on top of the stored settings.
//!
//! Below that level nothing is stored. A leader applies its own options, and without them keeps the
//! voters and standbys that it found when it was elected.

use bytes::Bytes;
use ringlite_raft::{FormatLevel, MemberRole};

use super::Members;
use crate::context::Context;
use crate::{ClusterSettings, RoleTargets};

/// The state that determines the settings, besides Raft's configuration.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// Whether the cluster has recorded this node's options since it started.
    are_options_recorded: bool,
    /// The voters and standbys at this node's last election.
    roles_at_election: Option<RoleTargets>,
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
            return context.config.options.or(self.inferred_settings(context));
        }
        match self.has_unrecorded_options(context) {
            true => context.config.options.or(context.stored_settings()),
            false => context.stored_settings(),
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
    fn inferred_settings(&self, context: &Context) -> ClusterSettings {
        let default = RoleTargets::default();
        let found = self.roles_at_election.unwrap_or(default);
        let voters = found
            .voters
            .max(context.config.raft.bootstrap.voter_count());
        ClusterSettings {
            voters: (voters > default.voters).then_some(voters),
            standbys: (found.standbys > default.standbys).then_some(found.standbys),
            ..ClusterSettings::default()
        }
    }

    /// Counts the roles once, at the election. A running count would grow with each replacement of
    /// a voter, which promotes before it demotes.
    pub(super) fn count_roles(&mut self, context: &Context) {
        let members = context.raft.configuration().members();
        let count = |role| members.iter().filter(|member| member.role == role).count();
        self.roles_at_election = Some(RoleTargets {
            voters: count(MemberRole::Voter),
            standbys: count(MemberRole::Standby),
        });
    }

    /// The settings to store in the entry that raises the format level to `level`.
    pub(super) fn settings_at(&self, context: &Context, level: FormatLevel) -> Bytes {
        match level >= FormatLevel::SETTINGS && context.config.shard.is_first() {
            true => self.settings(context).encode(),
            false => Bytes::new(),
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
            || context.format_level() < FormatLevel::SETTINGS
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
