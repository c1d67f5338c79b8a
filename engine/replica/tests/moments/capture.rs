//! Members that were built without change capture.

use ringlite_raft::{FormatLevel, NodeId};
use ringlite_replica::{ClusterNews, Guidance, ShardPlace};

use super::Input;
use super::lone::Lone;

/// Reports which of the three nodes have capture, lets node 2 catch up, and returns whether the
/// leader then begins a transfer within so many ticks.
fn transfers(lone: &mut Lone, has_capture: [bool; 3], ticks: usize) -> bool {
    let reports = (1..).map(NodeId).zip(has_capture).collect();
    let accepted = lone.accepted(lone.last());
    lone.turn([Input::Cluster(ClusterNews::Capture(reports)), accepted]);
    (0..ticks).any(|_| {
        lone.turn([Input::Tick]);
        (2..=3).for_each(|node| lone.confirm_by(node, u64::MAX));
        lone.replica().is_handing_over()
    })
}

#[test]
fn a_leader_without_capture_yields_immediately_to_a_voter_that_has_it() {
    let (mut lone, _) = Lone::leading(|_| ());
    assert!(transfers(&mut lone, [false, true, false], 2));
    let lacking = lone.replica().members_without_capture();
    assert_eq!(lacking, [NodeId(1), NodeId(3)]);
}

#[test]
fn a_cluster_without_any_capture_keeps_its_leader_and_has_nothing_to_report() {
    let (mut lone, _) = Lone::leading(|_| ());
    assert!(!transfers(&mut lone, [false; 3], 100));
    assert_eq!(lone.replica().members_without_capture(), []);
}

#[test]
fn other_shards_do_not_follow_a_leader_without_capture() {
    let (number, count) = (1, 2);
    let (mut lone, _) = Lone::leading(|config| config.shard = ShardPlace { number, count });
    lone.turn([Input::Guided(Guidance {
        members: lone.replica().members(),
        leader: Some(NodeId(2)),
        is_removed: false,
        format_level: FormatLevel::default(),
    })]);
    assert!(!transfers(&mut lone, [true, false, true], 100));
    assert!(transfers(&mut lone, [true; 3], 2));
}
