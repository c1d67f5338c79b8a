//! The role of a member.

/// The role of a member.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberRole {
    /// Stores the log, votes, may become the leader, and counts towards a quorum.
    Voter = 1,
    /// Only stores the log, so that it can become a voter immediately.
    Standby = 2,
    /// Only receives heartbeats, so that it knows the leader.
    Spare = 3,
}

impl MemberRole {
    /// Whether a member in this role receives the log.
    pub const fn replicates(self) -> bool {
        matches!(self, MemberRole::Voter | MemberRole::Standby)
    }

    /// The role with this encoding.
    pub const fn from_byte(byte: u8) -> Option<MemberRole> {
        match byte {
            1 => Some(MemberRole::Voter),
            2 => Some(MemberRole::Standby),
            3 => Some(MemberRole::Spare),
            _ => None,
        }
    }
}

impl std::fmt::Display for MemberRole {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            MemberRole::Voter => "voter",
            MemberRole::Standby => "standby",
            MemberRole::Spare => "spare",
        })
    }
}
