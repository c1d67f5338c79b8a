//! Detects that a node which lost its data directory has bootstrapped a new cluster at its old
//! address.
//!
//! This happens to a first node that needs no `ringlite init`, as with libdqlite, if its disk is
//! replaced or not mounted. Its clients would write to an empty cluster. When the old members
//! connect and address it as its former self, it stops immediately, and does not bootstrap again.
//!
//! An address may also have been reassigned, and members of an old cluster must not stop a healthy
//! node. So a node stops only if it is alone and has just bootstrapped.

/// How long after its bootstrap a node can be stopped as a duplicate, in seconds.
const YOUNG_SECONDS: u64 = 3_600;

/// A node's information about its own cluster.
#[derive(Clone, Copy, Debug)]
pub struct OwnCluster {
    /// The cluster's id.
    pub cluster: u128,
    /// When the node bootstrapped it alone in an empty directory, in seconds since 1970; 0 if it
    /// did not.
    pub begun: u64,
    /// The number of members.
    pub members: usize,
}

/// A node that has connected to this one.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The cluster of the calling node; 0 if it has none.
    pub cluster: u128,
    /// Whether it addresses a member of its own cluster, rather than probing the address.
    pub means_member: bool,
}

/// Whether a cluster that was bootstrapped at `since` is young enough to be stopped at `now`.
fn is_young(since: u64, now: u64) -> bool {
    since != 0 && (since..since.saturating_add(YOUNG_SECONDS)).contains(&now)
}

impl Caller {
    /// Whether it belongs to a cluster other than `own`, and takes this node for a member of that
    /// one.
    pub fn claims_from(&self, own: u128) -> bool {
        ![0, own].contains(&self.cluster) && self.means_member
    }
}

/// Whether a node that `caller` has contacted at `now` must stop, and leave its address to the
/// caller's cluster.
pub fn is_duplicate(own: &OwnCluster, caller: &Caller, now: u64) -> bool {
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
    fn only_a_sole_member_that_has_just_bootstrapped_stops() {
        assert!(is_duplicate(&OWN, &CALLER, BEGUN) && is_duplicate(&OWN, &CALLER, BEGUN + 3_599));
        assert!(!is_duplicate(&OWN, &CALLER, BEGUN + 3_600));
        // A clock that was set back proves nothing.
        assert!(!is_duplicate(&OWN, &CALLER, BEGUN - 1));
        let grown = OwnCluster { members: 2, ..OWN };
        assert!(!is_duplicate(&grown, &CALLER, BEGUN));
        // A node that has joined, or was recovered, did not bootstrap its cluster.
        let joined = OwnCluster { begun: 0, ..OWN };
        assert!(!is_duplicate(&joined, &CALLER, BEGUN));
    }

    #[test]
    fn only_another_cluster_that_addresses_a_member_can_claim_an_address() {
        for (cluster, means_member) in [(7, true), (0, true), (8, false)] {
            let caller = Caller {
                cluster,
                means_member,
            };
            assert!(!is_duplicate(&OWN, &caller, BEGUN), "{caller:?}");
        }
    }
}
