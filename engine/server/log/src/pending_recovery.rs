//! Recovery to a list of members, for a cluster that its application manages.
//!
//! A request only records the list in the identity. The directory may then be copied, and each copy
//! adopts one of the listed ids at its first start. The members compare their logs
//! (`ringlite_raft::formation::comparison`). The source applies a
//! [forced recovery](crate::forced_recovery) to the list, and the others set their data aside.

use std::collections::BTreeMap;
use std::path::Path;

use ringlite_entries::Member;
use ringlite_raft::{Configuration, MemberRole, NodeId};
use ringlite_types::AddressSyntax;
use serde::{Deserialize, Serialize};

use super::StorageError;
use super::lineage::LogEnd;

/// A member in the list of a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    /// Its node id.
    pub id: u64,
    /// Its address, which only the application interprets.
    pub address: String,
    /// Its role.
    #[serde(with = "RoleName")]
    pub role: MemberRole,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "MemberRole", rename_all = "snake_case")]
enum RoleName {
    Voter,
    Standby,
    Spare,
}

/// A recovery that was requested, and whose source has not been chosen yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRecovery {
    /// The log that is compared.
    #[serde(flatten)]
    pub log: LogEnd,
    /// Whether an operator has chosen the members. Their quorum may then lack committed entries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_requested: bool,
    /// The members, in order of addition. Empty for a spare of dqlite that has no log.
    pub members: Vec<ListedMember>,
    /// The incarnation of this copy, if it joins. It is 0 until the copy has adopted an id.
    pub incarnation: u64,
    /// The candidate that this node supports.
    pub pledge: Option<u64>,
}

impl PendingRecovery {
    /// # Errors
    /// The members cannot form a cluster.
    pub(super) fn new(
        root: &Path,
        log: LogEnd,
        members: Vec<ListedMember>,
    ) -> Result<Self, StorageError> {
        check_members(&members).map_err(|reason| {
            impossible(root, format!("the list of members is invalid: {reason}"))
        })?;
        Ok(Self {
            log,
            is_requested: false,
            members,
            incarnation: 0,
            pledge: None,
        })
    }

    /// The listed voters.
    pub fn voters(&self) -> Vec<NodeId> {
        let voters = self
            .members
            .iter()
            .filter(|it| it.role == MemberRole::Voter);
        voters.map(|member| NodeId(member.id)).collect()
    }

    /// The members of the new cluster. The source is always a voter, since only it has the data.
    /// Members without an entry in `incarnations` bind their directories when they join.
    pub(super) fn members_with_source(
        &self,
        source: &ListedMember,
        incarnations: &BTreeMap<NodeId, u64>,
    ) -> Vec<ringlite_raft::Member> {
        let mut members = self.members.clone();
        match members.iter_mut().find(|member| member.id == source.id) {
            Some(listed) => listed.role = source.role,
            None => members.push(source.clone()),
        }
        raft_members(&members, incarnations)
    }
}

fn raft_members(
    members: &[ListedMember],
    incarnations: &BTreeMap<NodeId, u64>,
) -> Vec<ringlite_raft::Member> {
    let convert = |(position, listed): (u64, &ListedMember)| {
        let (id, role) = (NodeId(listed.id), listed.role);
        let member = Member {
            id,
            role,
            assigned: None,
            address: listed.address.clone(),
            incarnation: incarnations.get(&id).copied().unwrap_or(0),
            failure_domain: 0,
            weight: 0,
            databases_max: 0,
            position,
            leader_priority: 0,
        };
        let context = member.context();
        ringlite_raft::Member { id, role, context }
    };
    (0..).zip(members).map(convert).collect()
}

fn check_members(members: &[ListedMember]) -> Result<(), String> {
    for (position, member) in members.iter().enumerate() {
        AddressSyntax::Opaque.check(&member.address)?;
        if member.id == 0 {
            return Err("a node's id is a number from 1".to_owned());
        }
        if members[..position]
            .iter()
            .any(|it| it.address == member.address)
        {
            return Err(format!("two members have the address {}", member.address));
        }
    }
    let configuration = Configuration::new(raft_members(members, &BTreeMap::new()));
    configuration.map(drop).map_err(|error| error.to_string())
}

pub(super) fn impossible(root: &Path, what: impl Into<String>) -> StorageError {
    StorageError::PendingRecovery {
        path: root.to_owned(),
        what: what.into(),
    }
}
