//! The default assignment of CPU cores to shards.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::storage::{Identity, KnownMember};

/// The number of the namespace that the machine's own host name is in (`linux/nsfs.h`).
const FIRST_UTS_NAMESPACE: u64 = 0xEFFF_FFFE;

/// The cores for a node without the `cores` setting.
pub(super) fn default_cores(data: &Path, identity: &Identity) -> Vec<usize> {
    let mut cores = crate::machine::cores::cores(data);
    let first = first_core(turn(identity, in_container()), cores.len());
    cores.rotate_left(first);
    cores
}

/// The place of the core that a node begins with, of so many. The first node of a machine, which is
/// the first to stand for election, shares its core with none of the others, if there are several.
fn first_core(turn: u64, cores: usize) -> usize {
    match (turn, cores) {
        (0, _) | (_, 0 | 1) => 0,
        (turn, cores) => 1 + ((turn - 1) % (cores as u64 - 1)) as usize,
    }
}

/// How many nodes of its machine come before this one, so that they begin with different cores. In
/// containers the machine may have the others too, whatever their hosts are called.
fn turn(identity: &Identity, in_container: bool) -> u64 {
    let members = &identity.members;
    let Some(own) = members.iter().find(|member| member.id == identity.node) else {
        // One that joins does not know the others: whatever comes.
        return identity.incarnation;
    };
    let is_near = |member: &KnownMember| in_container || member.host() == own.host();
    let is_before = |member: &&KnownMember| member.id < own.id && is_near(member);
    members.iter().filter(is_before).count() as u64
}

/// Whether the host name is not that of the machine.
fn in_container() -> bool {
    let namespace = std::fs::metadata("/proc/self/ns/uts");
    namespace.is_ok_and(|namespace| namespace.ino() != FIRST_UTS_NAMESPACE)
}

#[cfg(test)]
mod tests {
    use ringlite_raft::NodeId;

    use super::*;

    #[test]
    fn nodes_of_one_machine_begin_with_different_cores() {
        let addresses = ["one:1", "two:1", "one:2", "[::1]:1", "one:3"];
        let members: Vec<_> = (1..)
            .zip(addresses)
            .map(|(id, address)| KnownMember {
                id,
                address: address.to_owned(),
                incarnation: 0,
            })
            .collect();
        let turns = |in_container| {
            let identity = |id| Identity::new(NodeId(id), 0, members.clone());
            let turns = (1..=5).map(|id| turn(&identity(id), in_container));
            turns.collect::<Vec<_>>()
        };
        assert_eq!(turns(false), [0, 0, 1, 0, 2]);
        assert_eq!(turns(true), [0, 1, 2, 3, 4]);
    }
}
