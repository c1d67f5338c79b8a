//! Cluster membership: configurations, their encoding, and changes.
//!
//! A configuration is a log entry, and takes effect on a node as soon as it is in that node's log,
//! committed or not (thesis, 4.1). Each one is complete, and does not depend on earlier ones.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{FormatLevel, MemberRole, NodeId};

/// The maximum number of members of a cluster.
pub const MEMBERS_MAX: usize = 64;
/// The maximum length of a member's context, in bytes.
pub const CONTEXT_BYTES_MAX: usize = 1024;

/// The version of a configuration at format level 0, which the first released version reads.
const VERSION: u16 = 1;
/// The version at all later levels.
const VERSION_WITH_LEVEL: u16 = 2;
/// The version, the count, the format level, zeros.
const HEADER_BYTES: usize = 8;
/// The id, the role, zero, the length of the context.
const MEMBER_BYTES: usize = 12;
/// The settings are encoded as a spare with this id, which no node has. Older versions can then
/// still read the configuration, and report its format level instead of corruption.
const SETTINGS_ID: NodeId = NodeId(0);

/// One node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// Its id, which is never reused for another node, even after its removal.
    pub id: NodeId,
    /// Its role.
    pub role: MemberRole,
    /// The caller's data about it, such as its address. Raft does not interpret it. At most
    /// [`CONTEXT_BYTES_MAX`] bytes.
    pub context: Bytes,
}

/// The members of a cluster in order of their ids, and the format level that they all support. The
/// default has no members, as on a node that waits to be added to a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    members: Vec<Member>,
    format_level: FormatLevel,
    settings: Bytes,
}

impl Configuration {
    /// A configuration of these members, in any order, at format level 0.
    ///
    /// # Errors
    /// Fails if an id occurs twice, no member is a voter, or a limit is exceeded.
    pub fn new(mut members: Vec<Member>) -> Result<Configuration, ConfigurationError> {
        members.sort_by_key(|member| member.id);
        if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(ConfigurationError::MemberTwice { id: pair[0].id });
        }
        if members.len() > MEMBERS_MAX {
            return Err(ConfigurationError::TooManyMembers {
                members: members.len(),
            });
        }
        for member in &members {
            let context_bytes = member.context.len();
            if context_bytes > CONTEXT_BYTES_MAX {
                let id = member.id;
                return Err(ConfigurationError::ContextTooLong { id, context_bytes });
            }
        }
        let configuration = Configuration {
            members,
            format_level: FormatLevel::default(),
            settings: Bytes::new(),
        };
        if !configuration.members.is_empty() && configuration.voter_count() == 0 {
            return Err(ConfigurationError::NoVoter);
        }
        Ok(configuration)
    }

    /// A configuration of voters without contexts.
    ///
    /// # Errors
    /// As [`Configuration::new`].
    pub fn of_voters(
        ids: impl IntoIterator<Item = NodeId>,
    ) -> Result<Configuration, ConfigurationError> {
        let voter = |id| Member {
            id,
            role: MemberRole::Voter,
            context: Bytes::new(),
        };
        Configuration::new(ids.into_iter().map(voter).collect())
    }

    /// The same members at a format level.
    #[must_use]
    pub fn with_format_level(self, format_level: FormatLevel) -> Configuration {
        Configuration {
            format_level,
            ..self
        }
    }

    /// The format level of the log from this configuration onwards.
    pub fn format_level(&self) -> FormatLevel {
        self.format_level
    }

    /// The same members and format level with other settings.
    ///
    /// # Panics
    /// If the format level does not support settings, or they are longer than
    /// [`CONTEXT_BYTES_MAX`].
    #[must_use]
    pub fn with_settings(self, settings: Bytes) -> Configuration {
        assert!(settings.is_empty() || self.format_level >= FormatLevel::SETTINGS);
        assert!(settings.len() <= CONTEXT_BYTES_MAX);
        Configuration { settings, ..self }
    }

    /// The caller's cluster-wide settings, which Raft does not interpret.
    pub fn settings(&self) -> &Bytes {
        &self.settings
    }

    /// All members, in order of their ids.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member with this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        let found = self.members.binary_search_by_key(&id, |member| member.id);
        found.ok().and_then(|position| self.members.get(position))
    }

    /// The role of a node; `None` if it is not a member.
    pub fn role(&self, id: NodeId) -> Option<MemberRole> {
        self.member(id).map(|member| member.role)
    }

    /// The ids of the voters, in ascending order.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let voters = self.members.iter();
        voters
            .filter(|member| member.role == MemberRole::Voter)
            .map(|member| member.id)
    }

    /// Whether this node votes.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.role(id) == Some(MemberRole::Voter)
    }

    /// How many members vote.
    pub fn voter_count(&self) -> usize {
        self.voters().count()
    }

    /// This configuration after a change. A change adds or removes at most one voter, so every old
    /// quorum overlaps every new quorum (thesis, 4.1).
    ///
    /// # Errors
    /// Fails if the change does not apply to this configuration, or the result would be invalid.
    pub fn changed(&self, change: &MembershipChange) -> Result<Configuration, ConfigurationError> {
        let id = change.member();
        let position = self.members.iter().position(|member| member.id == id);
        let mut members = self.members.clone();
        match (change, position.and_then(|at| members.get_mut(at))) {
            (MembershipChange::Add { .. }, Some(_)) => {
                return Err(ConfigurationError::MemberTwice { id });
            }
            (MembershipChange::Add { role, context, .. }, None) => {
                if *role == MemberRole::Voter {
                    return Err(ConfigurationError::AddedAsVoter { id });
                }
                members.push(Member {
                    id,
                    role: *role,
                    context: context.clone(),
                });
            }
            (_, None) => return Err(ConfigurationError::NotAMember { id }),
            (MembershipChange::SetRole { role, .. }, Some(member)) => member.role = *role,
            (MembershipChange::SetContext { context, .. }, Some(member)) => {
                member.context = context.clone();
            }
            (MembershipChange::Remove { .. }, Some(_)) => {
                members.retain(|member| member.id != id);
            }
        }
        if members == self.members {
            return Err(ConfigurationError::NothingChanges { id });
        }
        if members.is_empty() {
            return Err(ConfigurationError::NoVoter);
        }
        self.with_members(members)
    }

    /// The same format level and settings with other members.
    ///
    /// # Errors
    /// As [`Configuration::new`].
    pub fn with_members(&self, members: Vec<Member>) -> Result<Configuration, ConfigurationError> {
        let changed = Configuration::new(members)?.with_format_level(self.format_level);
        Ok(changed.with_settings(self.settings.clone()))
    }

    /// The payload of an entry with this configuration; `docs/FORMAT.md` has the byte table.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(HEADER_BYTES + self.members.len() * MEMBER_BYTES);
        out.put_u16_le(match self.format_level {
            FormatLevel(0) => VERSION,
            _ => VERSION_WITH_LEVEL,
        });
        let settings = (!self.settings.is_empty()).then(|| Member {
            id: SETTINGS_ID,
            role: MemberRole::Spare,
            context: self.settings.clone(),
        });
        out.put_u16_le((self.members.len() + usize::from(settings.is_some())) as u16);
        out.put_u16_le(self.format_level.0);
        out.put_u16_le(0);
        for member in settings.iter().chain(&self.members) {
            out.put_u64_le(member.id.0);
            out.put_u8(member.role as u8);
            out.put_u8(0);
            out.put_u16_le(member.context.len() as u16);
            out.put_slice(&member.context);
        }
        out.freeze()
    }

    /// Decodes the output of [`Configuration::encode`], and rejects any other encoding.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid configuration. Allocations are bounded by their length.
    pub fn decode(mut payload: Bytes) -> Result<Configuration, ConfigurationError> {
        let malformed = |field| Err(ConfigurationError::Malformed { field });
        if payload.len() < HEADER_BYTES {
            return malformed("header");
        }
        let found = payload.get_u16_le();
        if ![VERSION, VERSION_WITH_LEVEL].contains(&found) {
            return Err(ConfigurationError::Version { found });
        }
        let count = payload.get_u16_le();
        let format_level = FormatLevel(payload.get_u16_le());
        if (found == VERSION) != (format_level == FormatLevel(0)) {
            return malformed("format level");
        }
        if payload.get_u16_le() != 0 {
            return malformed("zero");
        }
        let mut members: Vec<Member> = Vec::new();
        for _ in 0..count {
            if payload.len() < MEMBER_BYTES {
                return malformed("member");
            }
            let id = NodeId(payload.get_u64_le());
            let Some(role) = MemberRole::from_byte(payload.get_u8()) else {
                return malformed("role");
            };
            if payload.get_u8() != 0 {
                return malformed("zero");
            }
            let context_bytes = usize::from(payload.get_u16_le());
            if payload.len() < context_bytes {
                return malformed("context");
            }
            if members.last().is_some_and(|before| before.id >= id) {
                return malformed("order of ids");
            }
            let context = payload.split_to(context_bytes);
            members.push(Member { id, role, context });
        }
        if !payload.is_empty() {
            return malformed("end");
        }
        let mut settings = Bytes::new();
        let has_settings = members.first().is_some_and(|first| first.id == SETTINGS_ID);
        if has_settings && format_level >= FormatLevel::SETTINGS {
            let Member { role, context, .. } = members.remove(0);
            if role != MemberRole::Spare || !(1..=CONTEXT_BYTES_MAX).contains(&context.len()) {
                return malformed("settings");
            }
            settings = context;
        }
        let configuration = Configuration::new(members)?.with_format_level(format_level);
        Ok(configuration.with_settings(settings))
    }
}

/// One step from a configuration to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// A node joins, as a standby or a spare.
    Add {
        /// Its id, which must never have been used before.
        id: NodeId,
        /// Its role.
        role: MemberRole,
        /// Its [context](Member::context).
        context: Bytes,
    },
    /// A member's role changes.
    SetRole {
        /// The member.
        id: NodeId,
        /// Its new role.
        role: MemberRole,
    },
    /// A member's context changes, for example its address.
    SetContext {
        /// The member.
        id: NodeId,
        /// Its new context.
        context: Bytes,
    },
    /// A member is removed permanently.
    Remove {
        /// The member.
        id: NodeId,
    },
}

impl MembershipChange {
    /// The member that the change affects.
    pub const fn member(&self) -> NodeId {
        match self {
            MembershipChange::Add { id, .. }
            | MembershipChange::SetRole { id, .. }
            | MembershipChange::SetContext { id, .. }
            | MembershipChange::Remove { id } => *id,
        }
    }
}

/// Why a configuration or a membership change is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigurationError {
    /// A node would be listed twice.
    #[error("{id} is already a member")]
    MemberTwice {
        /// The node.
        id: NodeId,
    },
    /// The change refers to a node that is not a member.
    #[error("{id} is not a member")]
    NotAMember {
        /// The node.
        id: NodeId,
    },
    /// A node without any entries would become a voter.
    #[error(
        "{id} cannot join as a voter: add it as a standby, and promote it when it has caught up"
    )]
    AddedAsVoter {
        /// The node.
        id: NodeId,
    },
    /// The configuration would stay as it is.
    #[error("nothing would change for {id}")]
    NothingChanges {
        /// The member.
        id: NodeId,
    },
    /// No voter would remain.
    #[error("a cluster needs at least one voter")]
    NoVoter,
    /// There would be more than [`MEMBERS_MAX`] members.
    #[error("{members} members exceed the limit of {MEMBERS_MAX} for a cluster")]
    TooManyMembers {
        /// The number of members.
        members: usize,
    },
    /// A context is longer than [`CONTEXT_BYTES_MAX`].
    #[error("the context of {id} has {context_bytes} bytes, but the limit is {CONTEXT_BYTES_MAX}")]
    ContextTooLong {
        /// The member.
        id: NodeId,
        /// The length of its context, in bytes.
        context_bytes: usize,
    },
    /// The encoding has an unsupported version.
    #[error(
        "the configuration has version {found}, but this node reads versions {VERSION} and \
         {VERSION_WITH_LEVEL}"
    )]
    Version {
        /// The version that was found.
        found: u16,
    },
    /// The encoding is invalid.
    #[error("invalid configuration: the field \"{field}\" is wrong")]
    Malformed {
        /// The name of the first invalid field.
        field: &'static str,
    },
}

#[cfg(test)]
mod tests;
