//! The format level, which limits the kinds of log entries and peer messages.
//!
//! It is part of the configuration in the log. Every entry that needs a level thus follows a
//! configuration with that level, at which a node that does not support it stops. Check
//! [`Context::format_level`] before writing a newer kind of entry.
//!
//! The leader raises the level when all members are connected and support a higher one. An offline
//! member always blocks that, since it may return with an older version. Announced levels therefore
//! need not be stored: each connection repeats them. A member that has not joined yet blocks
//! nothing, and must support the level when it joins.
//!
//! A new log starts at level 0 too. Its leader holds requests back until it has raised the level,
//! so that those to a new cluster do not meet the limits of the oldest version.

use std::collections::BTreeMap;

use ringlite_raft::{FormatLevel, LogIndex, NodeId};

use super::Members;
use crate::context::Context;

/// The format level of a shard's log, and the levels that its members support.
#[derive(Clone, Debug)]
pub struct FormatLevels {
    /// The level that applies to new entries, as far as this node knows.
    pub reached: FormatLevel,
    /// Whether the cluster is new or this node has just joined, and a higher level is expected.
    pub is_pending: bool,
    /// The highest level that this node and each connected node support.
    pub understood: BTreeMap<NodeId, FormatLevel>,
}

/// The highest format level that each connected node supports.
#[derive(Debug, Default)]
pub(crate) struct PeerLevels {
    highest: BTreeMap<NodeId, FormatLevel>,
    /// The level of the leader's log, if this node has had to request it.
    reported: FormatLevel,
    /// The ticks on which this node has known a leader.
    ticks_with_leader: u64,
}

impl PeerLevels {
    pub(crate) fn connected(&mut self, peer: NodeId, format_level_max: FormatLevel) {
        self.highest.insert(peer, format_level_max);
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        self.highest.remove(&peer);
    }

    pub(crate) fn tick(&mut self, context: &Context) {
        self.ticks_with_leader += u64::from(context.raft.leader().is_some());
    }

    pub(crate) fn report(&mut self, reached: FormatLevel) {
        self.reported = self.reported.max(reached);
    }

    pub(crate) fn reported(&self) -> FormatLevel {
        self.reported
    }

    pub(crate) fn format_levels(&self, context: &Context) -> FormatLevels {
        let mut understood = self.highest.clone();
        understood.insert(context.raft.id(), context.config.raft.format_level_max);
        FormatLevels {
            reached: context.format_level().max(self.reported),
            is_pending: self.is_first_level_pending(context),
            understood,
        }
    }

    /// Whether this node's log has no writes and no level yet, and no connected node holds it at
    /// the lowest level. A member may never connect, so this ends a while after the election.
    pub(super) fn is_first_level_pending(&self, context: &Context) -> bool {
        let (lowest, own) = (FormatLevel::default(), context.config.raft.format_level_max);
        self.ticks_with_leader < context.config.level_wait_ticks
            && context.last_write == LogIndex::ZERO
            && context.format_level().max(self.reported) == lowest
            && self.highest.values().chain([&own]).all(|it| *it > lowest)
    }

    /// The highest level that a node supports; `None` if it is not connected.
    pub(crate) fn format_level_max_of(&self, context: &Context, id: NodeId) -> Option<FormatLevel> {
        match id == context.raft.id() {
            true => Some(context.config.raft.format_level_max),
            false => self.highest.get(&id).copied(),
        }
    }

    /// The highest level that all members support; the lowest level while one of them is offline.
    pub(crate) fn common_format_level(&self, context: &Context) -> FormatLevel {
        let members = context.members().into_iter();
        let taken = members.filter(|member| member.incarnation != 0);
        let understood = taken.map(
            |member| match self.format_level_max_of(context, member.id) {
                None if mutation!(AbsentMembersUnderstand) => FormatLevel::NEWEST,
                level => level.unwrap_or_default(),
            },
        );
        understood.min().unwrap_or_default()
    }
}

impl Members {
    /// Raises the level if all members support a higher one. Runs when a leader starts to serve,
    /// and on each tick.
    pub(crate) fn raise_format_level(&self, context: &mut Context) {
        let reached = context.format_level();
        // The first shard's level decides whether an older version can still join, so the other
        // shards wait for it.
        let limit = match context.config.shard.is_first() {
            true => context.config.raft.format_level_max,
            false => self.following.guided_format_level(),
        };
        let can_change = context.serving
            && reached < limit
            && !context.is_flushing
            && !self.transfer.is_transferring_leadership()
            && !context.is_change_in_flight();
        if !can_change {
            return;
        }
        let to = self.levels.common_format_level(context).min(limit);
        if to > reached {
            // A change that is not possible now is retried on the next tick.
            drop(
                context
                    .raft
                    .raise_format_level(to, self.settings.settings_at(context, to)),
            );
        }
    }
}
