//! A member of the cluster, as the configuration in the log describes it.
//!
//! Raft knows a member's id and role. Everything else is in the member's *context*, whose layout is
//! `version u16, assigned role u16, address length u16, databases u16, incarnation u64, failure
//! domain u64, weight u64, address`. All integers are little-endian. Version 2 appends
//! `position u64`, and version 3 also `leader priority u64`.

use core::fmt;
use core::net::SocketAddr;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ringlite_raft::{ContextMark, MemberRole, NodeId};

const VERSION: u16 = 1;
const VERSION_WITH_POSITION: u16 = 2;
const VERSION_WITH_PRIORITY: u16 = 3;
const HEADER_BYTES: usize = 32;
const AT_INCARNATION: usize = 8;
/// The maximum length of an address: a DNS name with a port, plus a margin.
pub const ADDRESS_BYTES_MAX: usize = 262;

/// The weight that marks a member with the assigned role standby as a read replica.
const READ_REPLICA_WEIGHT: u64 = u64::MAX;

/// The form of the members' addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressSyntax {
    /// `HOST:PORT`.
    HostPort,
    /// Any text, which the application's dialer interprets.
    Opaque,
}

impl AddressSyntax {
    /// The syntax for a node with or without a dialer.
    pub fn of(has_dialer: bool) -> Self {
        match has_dialer {
            true => Self::Opaque,
            false => Self::HostPort,
        }
    }

    /// Checks an address.
    ///
    /// # Errors
    /// A message that names the address and its defect.
    pub fn check(self, address: &str) -> Result<(), String> {
        let fits = (1..=ADDRESS_BYTES_MAX).contains(&address.len()) && !address.contains('\0');
        match self {
            Self::HostPort => check_address(address),
            Self::Opaque if fits => Ok(()),
            Self::Opaque => Err(format!(
                "{address:?} is no address: use 1 to {ADDRESS_BYTES_MAX} bytes without a NUL"
            )),
        }
    }
}

/// Checks that an address has a form at which other nodes could reach this one.
///
/// # Errors
/// A message that names the address and its defect.
pub fn check_address(address: &str) -> Result<(), String> {
    if let Ok(socket) = address.parse::<SocketAddr>()
        && socket.ip().is_unspecified()
    {
        return Err(format!(
            "{address} is a wildcard address: give the one at which other nodes reach this node"
        ));
    }
    let is_good = |(host, port): (&str, &str)| {
        let has_port = port.parse::<u16>().is_ok_and(|port| port > 0);
        // An IPv6 host needs brackets, or its last group would be taken for a port.
        let is_host =
            !host.is_empty() && (!host.contains(':') || address.parse::<SocketAddr>().is_ok());
        has_port && is_host
    };
    if address.rsplit_once(':').is_some_and(is_good) && address.len() <= ADDRESS_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "{address:?} is no address: use HOST:PORT, of at most {ADDRESS_BYTES_MAX} bytes"
    ))
}

/// A node and where it listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node.
    pub id: NodeId,
    /// `HOST:PORT`, exactly as the members were configured.
    pub address: String,
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "node {} at {}", self.id.0, self.address)
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node id, which is never reused.
    pub id: NodeId,
    /// The current role.
    pub role: MemberRole,
    /// The role that an operator has assigned; `None` if the leader chooses.
    pub assigned: Option<MemberRole>,
    /// The advertised address, as `HOST:PORT`.
    pub address: String,
    /// The incarnation of its data directory; 0 until the node has joined.
    pub incarnation: u64,
    /// A number shared by nodes that can fail together.
    pub failure_domain: u64,
    /// The tie-breaker for choosing voters: a lower weight is preferred.
    pub weight: u64,
    /// The number of databases, across all shards, for which its process has file descriptors. It
    /// saturates at `u16::MAX`, and is 0 until the node has reported it.
    pub databases_max: u16,
    /// Its place in the order of addition. It is always 0 unless the cluster is managed.
    pub position: u64,
    /// Leadership moves to the voter with the highest one. It is 0 in all shards but the first.
    pub leader_priority: u64,
}

impl Member {
    /// Its id and address.
    pub fn node_address(&self) -> NodeAddress {
        NodeAddress {
            id: self.id,
            address: self.address.clone(),
        }
    }

    /// Whether it is a read replica: a standby that never votes and never becomes a spare.
    pub fn is_read_replica(&self) -> bool {
        self.assigned == Some(MemberRole::Standby) && self.weight == READ_REPLICA_WEIGHT
    }

    /// Declares it a read replica, or a member whose role the leader chooses.
    #[doc(hidden)]
    pub fn set_read_replica(&mut self, is_read_replica: bool) {
        if is_read_replica {
            (self.assigned, self.weight) = (Some(MemberRole::Standby), READ_REPLICA_WEIGHT);
        } else if self.is_read_replica() {
            (self.assigned, self.weight) = (None, 0);
        }
    }

    /// The encoded form that Raft stores without interpreting it.
    pub fn context(&self) -> Bytes {
        assert!(
            self.address.len() <= ADDRESS_BYTES_MAX,
            "addresses are validated on input"
        );
        let mut out = BytesMut::with_capacity(HEADER_BYTES + self.address.len());
        // The lowest version that holds it.
        let version = match (self.position, self.leader_priority) {
            (0, 0) => VERSION,
            (_, 0) => VERSION_WITH_POSITION,
            _ => VERSION_WITH_PRIORITY,
        };
        out.put_u16_le(version);
        out.put_u16_le(self.assigned.map_or(0, |role| role as u16));
        out.put_u16_le(self.address.len() as u16);
        out.put_u16_le(self.databases_max);
        out.put_u64_le(self.incarnation);
        out.put_u64_le(self.failure_domain);
        out.put_u64_le(self.weight);
        out.put_slice(self.address.as_bytes());
        if version >= VERSION_WITH_POSITION {
            out.put_u64_le(self.position);
        }
        if version >= VERSION_WITH_PRIORITY {
            out.put_u64_le(self.leader_priority);
        }
        out.freeze()
    }

    /// Decodes a member of a Raft configuration; `None` if its context is invalid.
    pub fn of(member: &ringlite_raft::Member) -> Option<Self> {
        let mut context = member.context.clone();
        if context.len() < HEADER_BYTES {
            return None;
        }
        let appended_bytes = match context.get_u16_le() {
            VERSION => 0,
            VERSION_WITH_POSITION => size_of::<u64>(),
            VERSION_WITH_PRIORITY => 2 * size_of::<u64>(),
            _ => return None,
        };
        let assigned = match context.get_u16_le() {
            0 => None,
            1 => Some(MemberRole::Voter),
            2 => Some(MemberRole::Standby),
            3 => Some(MemberRole::Spare),
            _ => return None,
        };
        let address_bytes = usize::from(context.get_u16_le());
        let databases_max = context.get_u16_le();
        let (incarnation, failure_domain, weight) = (
            context.get_u64_le(),
            context.get_u64_le(),
            context.get_u64_le(),
        );
        if context.len() != address_bytes + appended_bytes {
            return None;
        }
        Some(Self {
            id: member.id,
            role: member.role,
            assigned,
            address: String::from_utf8(context.split_to(address_bytes).to_vec()).ok()?,
            incarnation,
            failure_domain,
            weight,
            databases_max,
            position: context.try_get_u64_le().unwrap_or(0),
            leader_priority: context.try_get_u64_le().unwrap_or(0),
        })
    }
}

/// The part of a context by which Raft recognises the data directory with this incarnation.
pub fn mark_of(incarnation: u64) -> ContextMark {
    ContextMark {
        offset: AT_INCARNATION,
        bytes: incarnation.to_le_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for address in ["node2:9001", "127.0.0.1:9001", "[::1]:9001"] {
            assert_eq!(check_address(address), Ok(()));
        }
        let long = format!("{}:9001", "n".repeat(ADDRESS_BYTES_MAX));
        for address in [
            "",
            "node2",
            "node2:",
            ":9001",
            "0.0.0.0:9001",
            "[::]:9001",
            "node2:0",
            "::1",
            "2001:db8::5",
            &long,
        ] {
            assert!(check_address(address).is_err(), "{address}");
        }
    }

    #[test]
    fn a_context_survives_the_codec_and_a_truncated_one_is_rejected() {
        use MemberRole::{Spare, Standby, Voter};
        for assigned in [None, Some(Voter), Some(Standby), Some(Spare)] {
            for (position, leader_priority) in [(0, 0), (5, 0), (0, 9), (5, 9)] {
                check_round_trip(assigned, position, leader_priority);
            }
        }
    }

    fn check_round_trip(assigned: Option<MemberRole>, position: u64, leader_priority: u64) {
        let member = Member {
            id: NodeId(7),
            role: MemberRole::Standby,
            assigned,
            address: "host:9001".into(),
            incarnation: u64::MAX - 1,
            failure_domain: 3,
            weight: 12,
            databases_max: 500,
            position,
            leader_priority,
        };
        let stored = |context: Bytes| ringlite_raft::Member {
            id: member.id,
            role: member.role,
            context,
        };
        let of = |context| Member::of(&stored(context));
        let (context, mark) = (member.context(), mark_of(member.incarnation));
        assert!(context[mark.offset..].starts_with(&mark.bytes));
        assert_eq!(of(context.clone()), Some(member.clone()));
        for bytes in 0..context.len() {
            assert_eq!(of(context.slice(..bytes)), None);
        }
    }
}
