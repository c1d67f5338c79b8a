//! Members that were built without change capture.

use ringlite_replica::{ClusterEvent, Guidance};
use ringlite_types::{FormatLevel, NodeId, ShardPlace};

use super::Input;
use super::test_node::TestNode;

/// Reports which of the three nodes have capture, lets node 2 catch up, and returns whether the
/// leader then begins a transfer within `ticks`.
fn transfers(node: &mut TestNode, has_capture: [bool; 3], ticks: usize) -> bool {
    let reports = (1..).map(NodeId).zip(has_capture).collect();
    let accepted = node.accepted(node.last());
    node.handle_inputs([Input::Cluster(ClusterEvent::Capture(reports)), accepted]);
    (0..ticks).any(|_| {
        node.handle_inputs([Input::Tick]);
        (2..=3).for_each(|peer| node.confirm_by(peer, u64::MAX));
        node.replica().is_transferring_leadership()
    })
}

#[test]
fn a_leader_without_capture_yields_immediately_to_a_voter_that_has_it() {
    let (mut node, _) = TestNode::leading(|_| ());
    assert!(transfers(&mut node, [false, true, false], 2));
    let lacking = node.replica().members_without_capture();
    assert_eq!(lacking, [NodeId(1), NodeId(3)]);
}

#[test]
fn a_cluster_without_any_capture_keeps_its_leader_and_has_nothing_to_report() {
    let (mut node, _) = TestNode::leading(|_| ());
    assert!(!transfers(&mut node, [false; 3], 100));
    assert_eq!(node.replica().members_without_capture(), []);
}

#[test]
fn other_shards_do_not_follow_a_leader_without_capture() {
    let (number, count) = (1, 2);
    let (mut node, _) = TestNode::leading(|config| config.shard = ShardPlace { number, count });
    node.handle_inputs([Input::Guided(Guidance {
        members: node.replica().members(),
        leader: Some(NodeId(2)),
        leader_has_priority: false,
        is_removed: false,
        format_level: FormatLevel::default(),
    })]);
    assert!(!transfers(&mut node, [true, false, true], 100));
    assert!(transfers(&mut node, [true; 3], 2));
}
