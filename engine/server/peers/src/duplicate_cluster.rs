//! Collects evidence that this node's cluster [duplicates](is_duplicate) an older one.

use ringlite_replica::{Caller, OwnCluster, is_duplicate};

use super::handshake::{Hello, Purpose};
use ringlite_log::cluster_id::have_common_origin;
use ringlite_log::{Claim, ClaimReason, Identity};

/// The claim of the cluster that sent `request`, if this node, whose own cluster has `members`
/// members, must yield to it. The node rejoins as its former self automatically only if that
/// cluster has known a node in the same directory of the same machine.
pub fn claim(identity: &Identity, members: usize, request: &Hello, now: u64) -> Option<Claim> {
    let own = OwnCluster {
        cluster: identity.cluster.unwrap_or(0),
        begun: identity.begun,
        members,
    };
    is_duplicate(&own, &caller(identity, request), now).then(|| claim_in(request, identity))
}

/// Whether another cluster takes this node for its member, although it has bootstrapped its own.
pub fn is_claimed(identity: &Identity, request: &Hello) -> bool {
    identity.has_bootstrapped_alone()
        && !identity.is_managed
        && caller(identity, request).claims_from(identity.cluster.unwrap_or(0))
}

fn caller(identity: &Identity, request: &Hello) -> Caller {
    // An application adds a member by id, and may give its address to a node with another id.
    let is_meant = if identity.is_managed {
        request.target.0 == identity.node
    } else {
        request.target_incarnation != 0
    };
    let is_related = have_common_origin(request.cluster, identity.cluster.unwrap_or(0));
    Caller {
        cluster: request.cluster,
        means_member: request.purpose == Purpose::Link && is_meant && !is_related,
    }
}

/// The claim that the sender of `request` has to this node.
pub fn claim_in(request: &Hello, identity: &Identity) -> Claim {
    Claim {
        reason: ClaimReason::Duplicate,
        member: request.address.clone(),
        is_of_this_directory: request.home == identity.home,
        incarnation: identity.incarnation,
    }
}

#[cfg(test)]
mod tests {
    use ringlite_raft::NodeId;

    use super::*;
    use crate::hello;

    const BEGUN: u64 = 1_000_000;

    #[test]
    fn a_link_to_a_member_is_a_claim_but_a_probe_is_not() {
        let mut stranger = Identity::new(NodeId(1), 77, Vec::new());
        stranger.cluster = Some(7);
        stranger.begun = BEGUN;
        stranger.home = 5;
        let mut caller = Identity::new(NodeId(2), 20, Vec::new());
        caller.cluster = Some(8);
        let call = Hello {
            target_incarnation: 10,
            home: 5,
            address: "b:1".into(),
            ..hello(&caller, NodeId(1), Purpose::Link)
        };
        let claimed = |request: &Hello| claim(&stranger, 1, request, BEGUN);
        let of_this_directory = claimed(&call).unwrap();
        assert_eq!(of_this_directory.member, "b:1");
        assert!(of_this_directory.is_of_this_directory);
        let from_elsewhere = Hello {
            home: 6,
            ..call.clone()
        };
        assert!(!claimed(&from_elsewhere).unwrap().is_of_this_directory);
        let probe = Hello {
            target_incarnation: 0,
            ..call.clone()
        };
        let formation = Hello {
            purpose: Purpose::Formation,
            ..call
        };
        assert!(claimed(&probe).is_none() && claimed(&formation).is_none());
    }
}
