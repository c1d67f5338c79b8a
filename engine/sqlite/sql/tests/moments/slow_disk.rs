//! A leader whose disk is slower than those of the other voters.

use ringlite_raft::Message;
use ringlite_replica::Input;
use ringlite_types::SessionId;

use crate::test_node::TestNode;

/// Commits through both followers, and lets the leader's disk follow after this many ticks.
fn commit_with_lag(node: &mut TestNode, session: SessionId, ticks: usize) {
    node.execute(session, "INSERT INTO t (data) VALUES ('x')");
    node.handle_inputs([2, 3].map(|peer| node.accepted_by(peer, node.last())));
    for _ in 0..ticks {
        node.handle_inputs([Input::Tick]);
        (2..=3).for_each(|peer| node.confirm_by(peer, u64::MAX));
    }
    node.persist();
}

fn transfers_leadership(node: &TestNode) -> bool {
    let mut sent = node.sent.iter();
    sent.any(|message| matches!(message, Message::TimeoutNow { .. }))
}

#[test]
fn a_leader_transfers_leadership_only_if_its_disk_stays_slow() {
    let (mut node, session) = TestNode::leading(|_| ());
    for _ in 0..4 {
        commit_with_lag(&mut node, session, 100);
        (0..100).for_each(|_| commit_with_lag(&mut node, session, 1));
    }
    assert!(!transfers_leadership(&node));
    assert_eq!(node.replica().slow_disk_episodes(), 0);

    let commits = (0..60).position(|_| {
        commit_with_lag(&mut node, session, 10);
        transfers_leadership(&node)
    });
    assert!(commits > Some(30), "{commits:?}");
    assert_eq!(node.replica().slow_disk_episodes(), 1);
}
