//! Collects evidence that this node's cluster duplicates an older one, and must [stop](gives_way).
//!
//! A node is *recognised* if its data directory is young, and a member of another cluster calls it
//! as one of its own, having known a node in the same directory of the same machine. One such node
//! proves little: its machine may have been reused. A cluster of several stops only if all of
//! its members are recognised. Each recognised member tells the others, and the answer says whether
//! they are too. So no member stops before all others know about it.

use std::collections::BTreeSet;

use ringlite_raft::NodeId;
use ringlite_replica::{Caller, OwnCluster, gives_way, is_young};

use super::handshake::{Hello, Purpose};
use crate::storage::{Claim, Identity};

/// Which members of this node's cluster are recognised by another cluster.
#[derive(Default)]
pub(crate) struct Recognition {
    /// The claim to this node, if it is recognised.
    pub(crate) own: Option<Claim>,
    pub(crate) others: BTreeSet<NodeId>,
}

/// To whom the node, whose cluster has so many members, has to give way, if `asks` comes from
/// there. It takes its old place by itself only if the callers have known a node in the same
/// directory of the same machine.
pub(crate) fn claim(identity: &Identity, members: usize, asks: &Hello, now: u64) -> Option<Claim> {
    let own = OwnCluster {
        cluster: identity.cluster.unwrap_or(0),
        begun: identity.begun,
        members,
    };
    gives_way(&own, &caller(asks), now).then(|| claim_in(asks, identity))
}

/// The caller's claim, if it recognises this node.
pub(crate) fn recognition(identity: &Identity, asks: &Hello, now: u64) -> Option<Claim> {
    let is_recognised = is_young(identity.created, now)
        && caller(asks).claims_from(identity.cluster.unwrap_or(0))
        && asks.home == identity.home;
    is_recognised.then(|| claim_in(asks, identity))
}

fn caller(asks: &Hello) -> Caller {
    Caller {
        cluster: asks.cluster,
        means_member: asks.purpose == Purpose::Link && asks.target_incarnation != 0,
    }
}

fn claim_in(asks: &Hello, identity: &Identity) -> Claim {
    Claim {
        member: asks.address.clone(),
        is_of_this_directory: asks.home == identity.home,
        incarnation: identity.incarnation,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::hello;

    const BEGUN: u64 = 1_000_000;

    #[test]
    fn a_link_to_a_member_is_a_claim_and_a_look_around_is_none() {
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
        let claimed = |asks: &Hello| claim(&stranger, 1, asks, BEGUN);
        let of_this_directory = claimed(&call).unwrap();
        assert_eq!(of_this_directory.member, "b:1");
        assert!(of_this_directory.is_of_this_directory);
        let from_elsewhere = Hello {
            home: 6,
            ..call.clone()
        };
        assert!(!claimed(&from_elsewhere).unwrap().is_of_this_directory);
        let mut young = stranger.clone();
        young.created = BEGUN;
        assert!(recognition(&young, &call, BEGUN).is_some());
        assert!(recognition(&young, &from_elsewhere, BEGUN).is_none());
        assert!(recognition(&young, &call, BEGUN + 3_600).is_none());
        assert!(recognition(&stranger, &call, BEGUN).is_none());
        let looks = Hello {
            target_incarnation: 0,
            ..call.clone()
        };
        let forms = Hello {
            purpose: Purpose::Formation,
            ..call
        };
        assert!(claimed(&looks).is_none() && claimed(&forms).is_none());
    }
}
