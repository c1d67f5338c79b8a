//! The assignment of CPU cores to shards.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use ringlite_log::{Identity, KnownMember};
use ringlite_runtime::machine::core_claims::CoreClaims;

/// The inode number of the initial UTS namespace, which has the machine's own host name
/// (`linux/nsfs.h`).
const FIRST_UTS_NAMESPACE: u64 = 0xEFFF_FFFE;

/// The cores of a node's executors, which the other nodes of this machine avoid while it exists.
#[derive(Clone, Default)]
pub(super) struct ShardCores {
    /// Assigned round-robin. If it is empty, the executors are not pinned.
    pub(super) list: Vec<usize>,
    claims: Arc<CoreClaims>,
    claimed: usize,
}

impl ShardCores {
    /// The cores of the `cores` setting.
    pub(super) fn given(list: Vec<usize>, identity: &Identity) -> Self {
        let mut cores = Self {
            list,
            ..Self::default()
        };
        if !identity.joins {
            cores.keep(identity.shards);
        }
        cores
    }

    /// The cores with the fewest other nodes.
    pub(super) fn least_used(data: &Path, identity: &Identity) -> Self {
        let mut list = ringlite_runtime::machine::cores::cores(data);
        let follows_another = !identity.joins && rank(identity, false) > 0;
        let expected = list.first().copied().filter(|_| follows_another);
        let first = first_core(rank(identity, in_container()), list.len());
        list.rotate_left(first);
        // A joining node does not know the number of shards yet.
        let claimed = if identity.joins {
            1
        } else {
            identity.shards as usize
        };
        let claims = Arc::<CoreClaims>::default();
        claims.claim_least_used(&mut list, claimed, expected);
        if !identity.joins {
            list.truncate(claimed);
        }
        Self {
            list,
            claims,
            claimed,
        }
    }

    /// Keeps the cores for so many shards. The others are left to the node's other threads.
    pub(super) fn keep(&mut self, shards: u32) {
        self.list.truncate(shards as usize);
        self.claims
            .claim(self.list.get(self.claimed..).unwrap_or_default());
        self.claimed = self.list.len();
    }
}

/// The position of a node's first core among `cores`, if all are equally used. The first member on
/// a machine, which is also the first to start an election, then shares its core with no other.
fn first_core(rank: u64, cores: usize) -> usize {
    match (rank, cores) {
        (0, _) | (_, 0 | 1) => 0,
        (rank, cores) => 1 + ((rank - 1) % (cores as u64 - 1)) as usize,
    }
}

/// The number of nodes before this one on its machine, so that each starts with a different core.
/// In a container, any other member may be on the same machine, whatever its host name.
fn rank(identity: &Identity, in_container: bool) -> u64 {
    let members = &identity.members;
    let Some(own) = members.iter().find(|member| member.id == identity.node) else {
        // A joining node does not know the others, so its rank is random.
        return identity.incarnation;
    };
    let may_share_machine = |member: &KnownMember| in_container || member.host() == own.host();
    let is_before = |member: &&KnownMember| member.id < own.id && may_share_machine(member);
    members.iter().filter(is_before).count() as u64
}

/// Whether this process has a host name other than the machine's.
fn in_container() -> bool {
    let namespace = std::fs::metadata("/proc/self/ns/uts");
    namespace.is_ok_and(|namespace| namespace.ino() != FIRST_UTS_NAMESPACE)
}

#[cfg(test)]
mod tests {
    use ringlite_raft::NodeId;

    use super::*;

    #[test]
    fn nodes_on_one_machine_start_with_different_cores() {
        let addresses = ["one:1", "two:1", "one:2", "[::1]:1", "one:3"];
        let members: Vec<_> = (1..)
            .zip(addresses)
            .map(|(id, address)| KnownMember {
                id,
                address: address.to_owned(),
                incarnation: 0,
            })
            .collect();
        let ranks = |in_container| {
            let identity = |id| Identity::new(NodeId(id), 0, members.clone());
            let ranks = (1..=5).map(|id| rank(&identity(id), in_container));
            ranks.collect::<Vec<_>>()
        };
        assert_eq!(ranks(false), [0, 0, 1, 0, 2]);
        assert_eq!(ranks(true), [0, 1, 2, 3, 4]);
    }
}
