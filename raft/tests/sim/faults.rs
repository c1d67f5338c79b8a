//! Fault injection: crashes, several kinds of network partition, and connection resets.

use super::Cluster;
use super::corruption;
use super::random::Random;

/// How often each kind of fault occurred. A kind that never occurs tests nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultCounts {
    pub(crate) crashes: u64,
    pub(crate) partitions: u64,
    pub(crate) one_way: u64,
    pub(crate) resets: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) torn: u64,
    pub(crate) truncations: u64,
    pub(crate) compactions: u64,
    pub(crate) removed: u64,
    pub(crate) starts_with_a_base: u64,
    pub(crate) changes: u64,
    pub(crate) transfers: u64,
    pub(crate) transfers_abandoned: u64,
    pub(crate) pauses: u64,
    pub(crate) installs: u64,
    pub(crate) stalls: u64,
    pub(crate) lease_reads: u64,
    pub(crate) corrupted: u64,
    pub(crate) repaired: u64,
}

impl FaultCounts {
    /// All counters.
    pub(crate) fn counts(&mut self) -> [&mut u64; 20] {
        [
            &mut self.crashes,
            &mut self.partitions,
            &mut self.one_way,
            &mut self.resets,
            &mut self.lost,
            &mut self.duplicated,
            &mut self.torn,
            &mut self.truncations,
            &mut self.compactions,
            &mut self.removed,
            &mut self.starts_with_a_base,
            &mut self.changes,
            &mut self.transfers,
            &mut self.transfers_abandoned,
            &mut self.pauses,
            &mut self.installs,
            &mut self.stalls,
            &mut self.lease_reads,
            &mut self.corrupted,
            &mut self.repaired,
        ]
    }
}

/// The probabilities of a run's events, per ten thousand units of time.
pub(crate) struct Faults {
    crash: u64,
    restart: u64,
    partition: u64,
    heal: u64,
    reset: u64,
    /// Logs are not compacted in runs with corruption, because a node that lost compacted entries
    /// could not be repaired.
    pub(super) corruption: u64,
    pub(super) injected: FaultCounts,
}

impl Faults {
    pub(super) fn new(random: &mut Random) -> Faults {
        Faults {
            crash: [0, 20, 80][random.below(3) as usize],
            restart: random.between(50, 400),
            partition: [0, 30, 100][random.below(3) as usize],
            heal: random.between(50, 300),
            reset: [0, 20, 60][random.below(3) as usize],
            corruption: [0, 0, 300][random.below(3) as usize],
            injected: FaultCounts::default(),
        }
    }
}

/// Randomly injects or heals a fault.
pub(super) fn inject(cluster: &mut Cluster) {
    let size = cluster.nodes.len();
    let at = cluster.random.below(size as u64) as usize;
    let chance = |cluster: &mut Cluster, chance: u64| cluster.random.below(10_000) < chance;
    if cluster.nodes[at].raft.is_none() {
        if chance(cluster, cluster.faults.corruption) {
            corruption::inject(cluster, at);
        }
        if chance(cluster, cluster.faults.restart) {
            cluster.start(at);
        }
    } else if chance(cluster, cluster.faults.crash) {
        cluster.faults.injected.crashes += 1;
        cluster.crash(at);
        // Occasionally all nodes lose power together.
        if chance(cluster, 1500) {
            (0..size).for_each(|other| {
                if cluster.nodes[other].raft.is_some() {
                    cluster.crash(other);
                }
            });
        }
    }
    if size > 1 && chance(cluster, cluster.faults.partition) {
        partition(cluster, at);
    }
    if chance(cluster, cluster.faults.heal) {
        cluster.network.down.clear();
    }
    if size > 1 && chance(cluster, cluster.faults.reset) {
        let peer = cluster.random.below(size as u64) as usize;
        cluster.faults.injected.resets += 1;
        cluster.lose_connection(at, peer);
    }
}

fn partition(cluster: &mut Cluster, at: usize) {
    let size = cluster.nodes.len();
    let random = &mut cluster.random;
    let links = &mut cluster.network.down;
    let injected = &mut cluster.faults.injected;
    match random.below(4) {
        // Two groups.
        0 => {
            let side = random.number();
            let side_of = |node: usize| (side >> node) & 1;
            let pairs = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
            links.extend(pairs.filter(|&(from, to)| side_of(from) != side_of(to)));
            injected.partitions += 1;
        }
        // One link, both ways: a partial mesh.
        1 => {
            let peer = random.below(size as u64) as usize;
            links.extend([(at, peer), (peer, at)]);
            injected.partitions += 1;
        }
        // One node cannot receive, or cannot send.
        2 => {
            let is_inbound = random.per_mille(500);
            links.extend((0..size).map(|peer| if is_inbound { (peer, at) } else { (at, peer) }));
            injected.one_way += 1;
        }
        // One link, one way.
        _ => {
            let peer = random.below(size as u64) as usize;
            links.insert((at, peer));
            injected.one_way += 1;
        }
    }
}
