//! Detects that a node which lost its data directory has bootstrapped a new cluster at its old
//! address.
//!
//! This happens to the first node of a cluster if its disk is replaced or not mounted: its service
//! starts it without `--join`, and its clients would write to an empty cluster. When the old
//! members connect and address it as its former self, it stops immediately, and does not bootstrap
//! again.
//!
//! An address may also have been reassigned, and members of an old cluster must not stop a healthy
//! node. So a node stops only if it is alone and has just bootstrapped.
//!
//! Other nodes that lost their directories may join the new cluster first. Such a cluster stops
//! on stronger evidence, which its nodes exchange (`peers/duplicate_cluster.rs` in
//! `ringlite-node`).

/// How long after its bootstrap a node can be stopped as a duplicate, in seconds.
const YOUNG_SECONDS: u64 = 3_600;

/// What a node knows of its own cluster.
#[derive(Clone, Copy, Debug)]
pub struct OwnCluster {
    /// Which one it is.
    pub cluster: u128,
    /// When the node has begun it by itself, in an empty directory: the seconds since 1970; 0 if it
    /// has not.
    pub begun: u64,
    /// How many members it has.
    pub members: usize,
}

/// Who calls.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The cluster of the calling node; 0 if it has none.
    pub cluster: u128,
    /// Whether it calls a member of its own cluster, and does not just look who is there.
    pub means_member: bool,
}

/// Whether something that began at `since` is young enough to be stopped at the time `now`.
pub fn is_young(since: u64, now: u64) -> bool {
    since != 0 && (since..since.saturating_add(YOUNG_SECONDS)).contains(&now)
}

impl Caller {
    /// Whether it is of another cluster than `own`, and takes the node for a member of that one.
    pub fn claims_from(&self, own: u128) -> bool {
        ![0, own].contains(&self.cluster) && self.means_member
    }
}

/// Whether the node, which has heard the call at the time `now`, has to leave its address to the
/// cluster of the caller.
pub fn gives_way(own: &OwnCluster, caller: &Caller, now: u64) -> bool {
    own.members == 1
        && is_young(own.begun, now)
        && caller.claims_from(own.cluster)
        && !mutation!(StrangerStays)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGUN: u64 = 1_000_000;
    const OWN: OwnCluster = OwnCluster {
        cluster: 7,
        begun: BEGUN,
        members: 1,
    };
    const CALLER: Caller = Caller {
        cluster: 8,
        means_member: true,
    };

    #[test]
    fn only_a_node_gives_way_that_is_alone_and_has_just_begun() {
        assert!(gives_way(&OWN, &CALLER, BEGUN) && gives_way(&OWN, &CALLER, BEGUN + 3_599));
        assert!(!gives_way(&OWN, &CALLER, BEGUN + 3_600));
        // A clock that was set back tells nothing.
        assert!(!gives_way(&OWN, &CALLER, BEGUN - 1));
        let grown = OwnCluster { members: 2, ..OWN };
        assert!(!gives_way(&grown, &CALLER, BEGUN));
        // One that has joined, or was recovered, has not begun here.
        let joined = OwnCluster { begun: 0, ..OWN };
        assert!(!gives_way(&joined, &CALLER, BEGUN));
    }

    #[test]
    fn only_members_of_another_cluster_who_mean_a_member_can_claim_an_address() {
        for (cluster, means_member) in [(7, true), (0, true), (8, false)] {
            let caller = Caller {
                cluster,
                means_member,
            };
            assert!(!gives_way(&OWN, &caller, BEGUN), "{caller:?}");
        }
    }
}
