//! A member of the cluster, as the configuration in the log describes it.
//!
//! Raft knows a member's id and role. Everything else is in the member's *context*, whose layout is
//! `version u16, assigned role u16, address length u16, databases u16, incarnation u64, failure
//! domain u64, weight u64, address`. All integers are little-endian. Version 2 appends
//! `position u64`, and version 3 also `leader priority u64`.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ringlite_raft::{ContextMark, MemberRole, NodeId};
use ringlite_types::{ADDRESS_BYTES_MAX, NodeAddress};

const VERSION: u16 = 1;
const VERSION_WITH_POSITION: u16 = 2;
const VERSION_WITH_PRIORITY: u16 = 3;
const HEADER_BYTES: usize = 32;
const AT_INCARNATION: usize = 8;

/// The weight that marks a member with the assigned role standby as a read replica.
const READ_REPLICA_WEIGHT: u64 = u64::MAX;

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
