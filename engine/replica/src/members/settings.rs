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

use crate::{ClusterSettings, Replica, RoleTargets};

/// What a replica knows about the settings apart from its configuration.
#[derive(Debug, Default)]
pub(super) struct Settings {
    /// Whether the cluster has recorded this node's options since it started.
    are_options_recorded: bool,
    /// The voters and standbys at this node's last election.
    found_roles: Option<RoleTargets>,
    /// On the other shards: the settings of the first shard.
    of_first_shard: Option<ClusterSettings>,
}

impl Replica {
    /// The settings that are in effect on this node.
    pub fn settings(&self) -> ClusterSettings {
        if let Some(settings) = self.members.settings.of_first_shard {
            return settings;
        }
        if self.format_level() < FormatLevel::SETTINGS {
            return self.config.options.or(self.inferred_settings());
        }
        match self.has_unrecorded_options() {
            true => self.config.options.or(self.stored_settings()),
            false => self.stored_settings(),
        }
    }

    /// Whether this node was started with options that the cluster has yet to record.
    pub fn has_unrecorded_options(&self) -> bool {
        self.config.shard.is_first()
            && !self.members.settings.are_options_recorded
            && !self.config.options.is_empty()
    }

    fn stored_settings(&self) -> ClusterSettings {
        ClusterSettings::decode(self.raft.configuration().settings()).unwrap_or_default()
    }

    /// What the members suggest where nothing is stored: a cluster that has, or was founded with,
    /// more voters or standbys than the default was meant to have them.
    fn inferred_settings(&self) -> ClusterSettings {
        let default = RoleTargets::default();
        let found = self.members.settings.found_roles.unwrap_or(default);
        let voters = found.voters.max(self.config.raft.bootstrap.voter_count());
        ClusterSettings {
            voters: (voters > default.voters).then_some(voters),
            standbys: (found.standbys > default.standbys).then_some(found.standbys),
            ..ClusterSettings::default()
        }
    }

    /// Counts the roles once, at the election. A running count would grow with each replacement of
    /// a voter, which promotes before it demotes.
    pub(super) fn note_found_roles(&mut self) {
        let members = self.raft.configuration().members();
        let count = |role| members.iter().filter(|member| member.role == role).count();
        self.members.settings.found_roles = Some(RoleTargets {
            voters: count(MemberRole::Voter),
            standbys: count(MemberRole::Standby),
        });
    }

    /// What the configuration has to store for `options` to hold; `None` if it stores that already.
    pub(super) fn settings_with(&self, options: ClusterSettings) -> Option<Bytes> {
        let stored = self.stored_settings();
        let wanted = options.or(stored);
        (wanted != stored).then(|| wanted.encode())
    }

    /// What the entry stores that raises the format level to `level`.
    pub(super) fn settings_at(&self, level: FormatLevel) -> Bytes {
        match level >= FormatLevel::SETTINGS && self.config.shard.is_first() {
            true => self.settings().encode(),
            false => Bytes::new(),
        }
    }

    /// A leader records its own options, ahead of the first write of its clients.
    pub(super) fn record_own_options(&mut self) {
        if !self.has_unrecorded_options() || self.is_change_in_flight() || self.is_handing_over() {
            return;
        }
        if self.format_level() < FormatLevel::SETTINGS {
            // An embedded node may stop again before its first tick.
            if self.raft.configuration().members().len() == 1 {
                self.raise_format_level();
            }
            return;
        }
        match self.settings_with(self.config.options) {
            // A change that is not possible now is retried with the next tick.
            Some(settings) => drop(self.raft.change_settings(settings)),
            None => self.options_recorded(),
        }
    }

    pub(super) fn options_recorded(&mut self) {
        self.members.settings.are_options_recorded = true;
        self.tell_members();
    }

    pub(super) fn adopt_settings(&mut self, of_first_shard: ClusterSettings) {
        self.members.settings.of_first_shard = Some(of_first_shard);
    }
}
