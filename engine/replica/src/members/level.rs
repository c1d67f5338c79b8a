//! The format level, which limits the kinds of log entries and peer messages.
//!
//! It is part of the configuration in the log. Every entry that needs a level thus follows a
//! configuration with that level, at which a node that does not support it stops. Check
//! [`Replica::format_level`] before writing a newer kind of entry.
//!
//! The leader raises the level when all members are connected and support a higher one. An offline
//! member always blocks that, since it may return with an older version. Announced levels therefore
//! need not be stored: each connection repeats them. A member that has not joined yet blocks
//! nothing, and must support the level when it joins.

use std::collections::BTreeMap;

use ringlite_raft::{FormatLevel, NodeId};

use crate::{Error, Replica};

/// What the log of a shard may hold, and what its members understand.
#[derive(Clone, Debug)]
pub struct FormatLevels {
    /// What the log may hold from its end on.
    pub reached: FormatLevel,
    /// The highest level that each node understands which is connected to this one, and this one
    /// itself.
    pub understood: BTreeMap<NodeId, FormatLevel>,
}

impl Replica {
    /// The levels as this node knows them.
    pub fn format_levels(&self) -> FormatLevels {
        let mut understood = self.members.format_levels_max.clone();
        understood.insert(self.raft.id(), self.config.raft.format_level_max);
        FormatLevels {
            reached: self.format_level(),
            understood,
        }
    }

    /// What the log of this shard may hold from its end on.
    pub fn format_level(&self) -> FormatLevel {
        self.raft.configuration().format_level()
    }

    /// The highest level that a node understands; `None` if it is not connected.
    pub(crate) fn format_level_max_of(&self, id: NodeId) -> Option<FormatLevel> {
        match id == self.raft.id() {
            true => Some(self.config.raft.format_level_max),
            false => self.members.format_levels_max.get(&id).copied(),
        }
    }

    /// With each tick: raises the level if all members understand a higher one.
    pub(crate) fn raise_format_level(&mut self) {
        let reached = self.format_level();
        // The first shard's level says whether an older version can still join: the others wait for
        // it.
        let limit = match self.config.shard.is_first() {
            true => self.config.raft.format_level_max,
            false => self.guided_format_level(),
        };
        let can_change = self.serving
            && reached < limit
            && !self.is_flushing()
            && !self.is_handing_over()
            && !self.is_change_in_flight();
        if !can_change {
            return;
        }
        let to = self.common_format_level().min(limit);
        if to > reached {
            // What is not possible now may be so with the next tick.
            drop(self.raft.raise_format_level(to, self.settings_at(to)));
        }
    }

    /// What all members understand; the lowest level while one of them is away.
    pub(crate) fn common_format_level(&self) -> FormatLevel {
        let members = self.members().into_iter();
        let taken = members.filter(|member| member.incarnation != 0);
        let understood = taken.map(|member| match self.format_level_max_of(member.id) {
            None if mutation!(AbsentMembersUnderstand) => FormatLevel::NEWEST,
            level => level.unwrap_or_default(),
        });
        understood.min().unwrap_or_default()
    }

    /// # Errors
    /// A node that understands no more than this could not read the log.
    pub(super) fn check_understands(&self, format_level_max: FormatLevel) -> Result<(), Error> {
        let reached = self.format_level();
        if format_level_max >= reached {
            return Ok(());
        }
        Err(Error::misuse(
            rusqlite::ffi::SQLITE_ERROR,
            format!(
                "the cluster is at format level {reached}, but the node's version supports levels \
                 up to {format_level_max}: start the node with a newer version of Ringlite"
            ),
        ))
    }
}
