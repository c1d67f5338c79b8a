//! The members of a cluster, as the protocol describes them.

use ringlite_types::MemberRole;

use super::error::WireError;

/// The role of a cluster member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u64)]
pub enum Role {
    /// Stores all data and votes.
    #[default]
    Voter = 0,
    /// Stores all data, and does not vote.
    Standby = 1,
    /// Stores no data, and does not vote.
    Spare = 2,
}

impl Role {
    /// The role's name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Standby => "standby",
            Self::Spare => "spare",
        }
    }

    pub(super) fn from_word(role: u64) -> Result<Self, WireError> {
        match role {
            0 => Ok(Self::Voter),
            1 => Ok(Self::Standby),
            2 => Ok(Self::Spare),
            _ => Err(WireError::UnknownRole { role }),
        }
    }
}

/// The layout of the response to CLUSTER.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u64)]
pub enum ClusterFormat {
    /// Ids and addresses.
    WithoutRoles = 0,
    /// Ids, addresses and roles. All current clients request this.
    #[default]
    WithRoles = 1,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerEntry {
    /// Its id.
    pub id: u64,
    /// Its advertised address.
    pub address: String,
    /// Its role; a voter if the format has no roles.
    pub role: Role,
}

/// A cluster member, as reported to a joining node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberEntry {
    /// Its id.
    pub id: u64,
    /// The incarnation of its data directory; 0 until the node has joined.
    pub incarnation: u64,
    /// Its advertised address.
    pub address: String,
}

impl From<MemberRole> for Role {
    fn from(role: MemberRole) -> Self {
        match role {
            MemberRole::Voter => Self::Voter,
            MemberRole::Standby => Self::Standby,
            MemberRole::Spare => Self::Spare,
        }
    }
}

impl From<Role> for MemberRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Voter => Self::Voter,
            Role::Standby => Self::Standby,
            Role::Spare => Self::Spare,
        }
    }
}
