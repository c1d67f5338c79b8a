//! Bootstraps a cluster from a fixed list of members.
//!
//! A node with an empty directory may vote only if no member has ever started; otherwise it might
//! have voted before and lost its disk. So each node queries all others. If all are starting for
//! the first time, the cluster forms, and its id is a hash of all members' incarnations. If some
//! have already formed it with this directory's incarnation, this node was only interrupted, and
//! joins them. Otherwise it fails to start.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringlite_log::{Identity, KnownMember};
use ringlite_os::transport::Transport;
use ringlite_raft::NodeId;
use ringlite_runtime::executor;
use ringlite_types::NodeAddress;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::handshake::{Hello, Purpose, Verdict};
use super::hello;
use super::link::dial;

const RETRY_AFTER: Duration = Duration::from_millis(30);
/// How often the wait is logged, in rounds.
const LOG_EVERY_ROUNDS: u32 = 100;

/// Why a node cannot take part in the bootstrap.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum FormationError {
    /// The other members know this node with a different directory.
    #[error(
        "this data directory is empty, but {peer} reports that the cluster has started before with \
         node {}: its old directory may have voted, so it must not start empty under the same id. \
         If its directory was only moved, put it back; an older copy of it can lose commits. \
         Otherwise remove the member with `ringlite cluster remove`, and join a new one with \
         --join instead of --cluster and --id. If the others have no quorum, run `ringlite \
         recover` on one of them", node.0
    )]
    DirectoryLost { peer: NodeAddress, node: NodeId },
    /// A member is configured differently.
    #[error(
        "{peer} refuses this node: {verdict}; check --id and --cluster on both. To add a node to a \
         running cluster, start it with an empty directory and --join"
    )]
    Rejected { peer: NodeAddress, verdict: Verdict },
}

/// Queries all members until the cluster has formed, and returns the completed identity.
pub async fn form(
    identity: &RefCell<Identity>,
    transport: &Transport,
) -> Result<Identity, FormationError> {
    let own = identity.borrow().clone();
    let members: Vec<NodeAddress> = own
        .members
        .iter()
        .map(|member| NodeAddress {
            id: NodeId(member.id),
            address: member.address.clone(),
        })
        .collect();
    let mut addresses = members.iter().filter(|member| member.id.0 == own.node);
    let own_address = addresses.next().map_or("", |own| &own.address).to_owned();
    let mut incarnations = BTreeMap::from([(own.node, own.incarnation)]);
    let mut round = 0;
    while incarnations.len() < members.len() {
        for member in &members {
            if incarnations.contains_key(&member.id.0) {
                continue;
            }
            let request = Hello {
                address: own_address.clone(),
                home: list_digest(&own),
                ..hello(&own, member.id, Purpose::Formation)
            };
            let Ok((_, response)) = dial(member, &request, transport).await else {
                continue;
            };
            if let Some(incarnation) = incarnation_from(&own, member, &response)? {
                incarnations.insert(member.id.0, incarnation);
            }
        }
        if incarnations.len() < members.len() {
            round += 1;
            if round % LOG_EVERY_ROUNDS == 0 {
                let missing = members
                    .iter()
                    .filter(|member| !incarnations.contains_key(&member.id.0))
                    .map(NodeAddress::to_string);
                info!(
                    "first start: waiting for {}",
                    missing.collect::<Vec<_>>().join(", ")
                );
            }
            executor::sleep(RETRY_AFTER).await;
        }
    }
    let mut formed = own;
    formed.cluster = Some(cluster_id(&incarnations));
    for member in &mut formed.members {
        member.incarnation = incarnations[&member.id];
    }
    Ok(formed)
}

/// The member's incarnation, if its response has one.
fn incarnation_from(
    own: &Identity,
    member: &NodeAddress,
    response: &Hello,
) -> Result<Option<u64>, FormationError> {
    match response.verdict {
        Verdict::None => Ok(None),
        Verdict::Accepted | Verdict::NotFormed => Ok(Some(response.incarnation)),
        Verdict::OtherIncarnation => Err(FormationError::DirectoryLost {
            peer: member.clone(),
            node: NodeId(own.node),
        }),
        verdict => Err(FormationError::Rejected {
            peer: member.clone(),
            verdict,
        }),
    }
}

/// The response of a node whose shard has not started yet.
pub fn respond_while_forming(identity: &Identity, request: &Hello) -> Hello {
    let is_member = |member: &KnownMember| member.id == request.sender.0;
    let response = hello(identity, request.sender, request.purpose);
    let verdict = if !request.has_common_version(&response) {
        Verdict::NoCommonVersion
    } else if identity.joins || [Purpose::Link, Purpose::Comparison].contains(&request.purpose) {
        // Membership is defined by the log, which has not been read yet.
        Verdict::NotFormed
    } else if request.target.0 != identity.node {
        Verdict::NotMe
    } else if !identity.members.iter().any(is_member) || has_other_list(identity, request) {
        Verdict::NotMember
    } else if u32::from(request.shards) != identity.shards {
        Verdict::OtherShards
    } else if identity.cluster.is_some() && request.purpose == Purpose::Formation {
        // This node has already formed the cluster, with the incarnations that it knows.
        match identity.incarnation_of(request.sender) {
            known if known == request.incarnation => Verdict::Accepted,
            _ => Verdict::OtherIncarnation,
        }
    } else {
        // No incarnation is confirmed yet, so none can be rejected.
        Verdict::NotFormed
    };
    Hello {
        verdict,
        ..response
    }
}

/// A digest of a node's initial members, in any order. It is never 0.
fn list_digest(identity: &Identity) -> u32 {
    let digest = |it: &KnownMember| xxh3_64_with_seed(it.address.as_bytes(), it.id);
    let sum = identity
        .members
        .iter()
        .map(digest)
        .fold(0, u64::wrapping_add);
    (sum as u32).max(1)
}

/// Whether the sender would bootstrap a cluster with other members than this node.
pub(crate) fn has_other_list(identity: &Identity, request: &Hello) -> bool {
    request.purpose == Purpose::Formation && ![0, list_digest(identity)].contains(&request.home)
}

/// Derives the cluster's id from its members' incarnations. Every node computes the same id.
pub(crate) fn cluster_id(incarnations: &BTreeMap<u64, u64>) -> u128 {
    let mut hash = Xxh3::new();
    for (node, incarnation) in incarnations {
        hash.update(&node.to_le_bytes());
        hash.update(&incarnation.to_le_bytes());
    }
    // 0 means "no cluster" in a hello.
    hash.digest128().max(1)
}

/// An identity that is used to respond to hellos while it may still change.
pub type SharedIdentity = Rc<RefCell<Identity>>;
