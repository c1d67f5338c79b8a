//! The format level, which limits the kinds of log entries and peer messages.
//!
//! It is part of the configuration in the log. Every entry that needs a level thus follows a
//! configuration with that level, at which a node that does not support it stops. Reject a feature
//! that needs a new level until [`Context::format_level`] has reached it.
//!
//! The leader raises the level when all members are connected and support a higher one. An offline
//! member blocks that, since it may return with an older version. Announced levels therefore need
//! not be stored: each connection repeats them. A member that has not joined yet blocks nothing,
//! and must support the level when it joins.
//!
//! A new log, and that of an old version, are below [`FormatLevel::OLDEST_SERVED`]. Their leader
//! raises the level before its first request, and waits for no member. The handshake rejects nodes
//! that do not support that level, so its voters are a quorum that does.

use std::collections::BTreeMap;

use ringlite_raft::{FormatLevel, NodeId};

use super::Members;
use crate::context::Context;

/// The format level of a shard's log, and the levels that its members support.
#[derive(Clone, Debug)]
pub struct FormatLevels {
    /// The level that applies to new entries, as far as this node knows.
    pub reached: FormatLevel,
    /// The highest level that this node and each connected node support.
    pub understood: BTreeMap<NodeId, FormatLevel>,
}

/// The highest format level that each connected node supports.
#[derive(Debug, Default)]
pub(crate) struct PeerLevels {
    highest: BTreeMap<NodeId, FormatLevel>,
    /// The level of the leader's log, if this node has had to request it.
    reported: FormatLevel,
}

impl PeerLevels {
    pub(crate) fn connected(&mut self, peer: NodeId, format_level_max: FormatLevel) {
        self.highest.insert(peer, format_level_max);
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        self.highest.remove(&peer);
    }

    pub(crate) fn report(&mut self, reached: FormatLevel) {
        self.reported = self.reported.max(reached);
    }

    pub(crate) fn format_levels(&self, context: &Context) -> FormatLevels {
        let mut understood = self.highest.clone();
        understood.insert(context.raft.id(), context.config.raft.format_level_max);
        FormatLevels {
            reached: context.format_level().max(self.reported),
            understood,
        }
    }

    /// The highest level that this node and all other members support. `absent` is assumed of
    /// those that are offline.
    fn common_format_level(&self, context: &Context, absent: FormatLevel) -> FormatLevel {
        let members = context.members().into_iter();
        let others = members.filter(|it| it.incarnation != 0 && it.id != context.raft.id());
        let understood = others.map(|it| self.highest.get(&it.id).copied().unwrap_or(absent));
        understood.fold(context.config.raft.format_level_max, Ord::min)
    }
}

impl Members {
    /// Raises the level if the members support a higher one. Runs when a leader starts to serve,
    /// and on each tick.
    pub(crate) fn raise_format_level(&self, context: &mut Context) {
        let (reached, own) = (context.format_level(), context.config.raft.format_level_max);
        if !context.serving || reached >= own {
            return;
        }
        let to = if reached < FormatLevel::OLDEST_SERVED {
            self.levels.common_format_level(context, own)
        } else if context.is_flushing || self.transfer.is_transferring_leadership() {
            return;
        } else {
            let absent = if mutation!(AbsentMembersUnderstand) {
                own
            } else {
                reached
            };
            let common = self.levels.common_format_level(context, absent);
            // The first shard's level decides whether an older version can still join, so the other
            // shards wait for it.
            if context.config.shard.is_first() {
                common
            } else {
                common.min(self.following.guided_format_level())
            }
        };
        if to > reached {
            // A leader that starts to serve has no change in flight. Later, the next tick retries.
            let settings = self.settings.settings_to_store(context);
            drop(context.raft.raise_format_level(to, settings));
        }
    }
}
