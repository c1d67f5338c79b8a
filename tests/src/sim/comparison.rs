//! Members with different logs choose the one directory from which their cluster continues: with
//! late starts, crashes, partitions and outdated reports.

use std::collections::BTreeMap;

use ringlite_raft::formation::comparison::{Decision, Report, decide};
use ringlite_raft::{EntryId, LogIndex, NodeId, Term};

use super::random::Random;
use super::tally::{Kind, Tally};

const COMPARISONS_PER_SEED: u64 = 20;
/// The steps within which a source must be chosen once the faults have ended.
const HEALING_STEPS: u64 = 200;
/// The last entry that the former cluster has committed.
const COMMITTED: EntryId = entry(3, 100);

const fn entry(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

struct Node {
    /// Its durable state.
    own: Report,
    /// The voters in its log.
    voters: Vec<NodeId>,
    /// The reports that its process has received.
    reports: BTreeMap<NodeId, Report>,
    down_until: u64,
    /// The nodes that it cannot reach.
    unreachable: Vec<usize>,
    is_source: bool,
}

pub(super) fn run(seed: u64, tally: &mut Tally) {
    let mut random = Random::new(seed.rotate_left(32));
    for _ in 0..COMPARISONS_PER_SEED {
        let storm_steps = random.one_of(&[0, 50, 500]);
        let mut nodes = stopped_cluster(&mut random, storm_steps);
        for now in 0..storm_steps + HEALING_STEPS {
            for at in 0..nodes.len() {
                if now < storm_steps {
                    disturb(&mut nodes, at, now, &mut random);
                } else {
                    (nodes[at].down_until, nodes[at].unreachable) = (0, Vec::new());
                }
                step(&mut nodes, at, now, &mut random);
            }
        }
        let sources = nodes.iter().filter(|node| node.is_source);
        let sources: Vec<_> = sources.map(|node| node.own).collect();
        assert_eq!(sources.len(), 1, "not exactly one source: {sources:?}");
        assert!(sources[0].last >= COMMITTED, "the source lacks commits");
        tally.count(Kind::LogsCompared);
    }
}

/// A quorum of the voters has [`COMMITTED`]. After it, the logs may have an uncommitted change that
/// promotes the standby, or demotes the first voter.
fn stopped_cluster(random: &mut Random, storm_steps: u64) -> Vec<Node> {
    let voter_count = random.between(1, 5);
    let old: Vec<_> = (1..=voter_count).map(NodeId).collect();
    let standby = NodeId(voter_count + 1);
    let new = match random.below(3) {
        0 => [&old[..], &[standby]].concat(),
        1 if voter_count > 1 => old[1..].to_vec(),
        _ => old.clone(),
    };
    let first_of_quorum = random.below(voter_count);
    let node = |id: NodeId| {
        let is_in_quorum =
            id != standby && (id.0 + first_of_quorum) % voter_count <= voter_count / 2;
        let last = match random.below(if is_in_quorum { 3 } else { 5 }) {
            0 => COMMITTED,
            1 | 2 => entry(random.between(3, 4), random.between(101, 103)),
            3 => entry(3, random.between(50, 99)),
            _ => entry(2, random.between(50, 150)),
        };
        let voters = if last > COMMITTED { &new } else { &old };
        Node {
            own: Report {
                id,
                last,
                is_voter: voters.contains(&id),
                pledge: None,
            },
            voters: voters.clone(),
            reports: BTreeMap::new(),
            down_until: random.below(storm_steps / 2 + 1),
            unreachable: Vec::new(),
            is_source: false,
        }
    };
    old.iter().copied().chain([standby]).map(node).collect()
}

fn disturb(nodes: &mut [Node], at: usize, now: u64, random: &mut Random) {
    let all = 0..nodes.len();
    let node = &mut nodes[at];
    if random.per_mille(20) {
        node.reports.clear();
        node.down_until = now + random.between(1, 30);
    }
    if now == 0 || random.per_mille(100) {
        node.unreachable = all.filter(|_| random.per_mille(400)).collect();
    }
}

/// A node polls one other node, and may then decide. A source reports nothing.
fn step(nodes: &mut [Node], at: usize, now: u64, random: &mut Random) {
    let takes_part = |node: &Node| node.down_until <= now && !node.is_source;
    if !takes_part(&nodes[at]) {
        return;
    }
    let polled = random.below(nodes.len() as u64) as usize;
    let (report, responds) = (nodes[polled].own, takes_part(&nodes[polled]));
    let node = &mut nodes[at];
    if polled != at && responds && !node.unreachable.contains(&polled) {
        node.reports.insert(report.id, report);
    } else if random.per_mille(500) {
        node.reports.remove(&report.id);
    }
    if random.per_mille(500) {
        let others: Vec<_> = node.reports.values().copied().collect();
        match decide(&node.own, &node.voters, &others) {
            Decision::Wait => {}
            Decision::Pledge(id) => node.own.pledge = Some(id),
            Decision::Source => node.is_source = true,
        }
    }
}
