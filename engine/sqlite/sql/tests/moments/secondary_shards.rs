//! How the other shards follow the guidance of the first one.

use ringlite_raft::{Message, Role};
use ringlite_replica::{Guidance, MemberReport, Status, follows};
use ringlite_types::{FormatLevel, NodeId, SessionId, ShardPlace};

use super::test_node::{TestNode, receive};
use super::{INSERT, Input};

/// The leader of the second shard.
fn leading() -> TestNode {
    let place = ShardPlace {
        number: 1,
        count: 2,
    };
    TestNode::leading(|config| config.shard = place).0
}

/// Guidance with the current members and this leader.
fn guidance(node: &TestNode, leader: Option<u64>) -> Guidance {
    Guidance {
        members: node.replica().members(),
        leader: leader.map(NodeId),
        leader_has_priority: false,
        is_removed: false,
        format_level: FormatLevel::default(),
    }
}

/// Runs `ticks` ticks in which both other nodes respond. Returns those in which a leadership
/// transfer began.
fn moves(node: &mut TestNode, ticks: usize) -> Vec<usize> {
    let mut moves = Vec::new();
    for tick in 0..ticks {
        let was_moving = node.replica().is_transferring_leadership();
        node.handle_inputs([Input::Tick]);
        node.confirm();
        if let Input::Receive { message, .. } = node.accepted(node.last()) {
            node.handle_inputs([receive(3, message)]);
        }
        if node.replica().is_transferring_leadership() && !was_moving {
            moves.push(tick);
        }
    }
    moves
}

#[test]
fn a_new_leader_waits_and_then_backs_off_between_transfers() {
    let mut node = leading();
    let reported = guidance(&node, Some(2));
    node.handle_inputs([Input::Guided(reported.clone())]);
    // A new leader waits three election timeouts of 20 ticks, some of which have passed. No other
    // node ever campaigns.
    assert!(moves(&mut node, 40).is_empty());
    let first = moves(&mut node, 1_000);
    let pauses: Vec<_> = first.windows(2).map(|two| two[1] - two[0]).collect();
    assert_eq!(pauses, [200, 400], "{first:?}");
    // Repeated guidance changes nothing, but a different leader does.
    node.handle_inputs([Input::Guided(reported)]);
    assert!(moves(&mut node, 100).is_empty());
    let other = guidance(&node, Some(3));
    node.handle_inputs([Input::Guided(other)]);
    assert_eq!(moves(&mut node, 10).len(), 1);
}

#[test]
fn leadership_does_not_move_behind_a_broken_link() {
    let mut node = leading();
    node.handle_inputs([Input::Guided(guidance(&node, Some(2)))]);
    let report = MemberReport {
        impairment: None,
        unreached: vec![NodeId(3)],
    };
    for _ in 0..10 {
        node.handle_inputs([receive(2, report.encode())]);
        assert!(moves(&mut node, 20).is_empty());
    }
    assert_eq!(moves(&mut node, 50).len(), 1);
}

#[test]
fn a_transfer_that_follows_a_priority_waits_for_an_open_transaction() {
    let mut node = leading();
    node.execute(SessionId(1), "BEGIN");
    let reported = Guidance {
        leader_has_priority: true,
        ..guidance(&node, Some(2))
    };
    node.handle_inputs([Input::Guided(reported)]);
    assert!(moves(&mut node, 100).is_empty());
    node.execute(SessionId(1), "COMMIT");
    assert_eq!(moves(&mut node, 10).len(), 1);
}

#[test]
fn outdated_members_are_not_followed() {
    let mut node = leading();
    let last = node.last();
    let mut reported = guidance(&node, None);
    reported.members.retain(|member| member.id != NodeId(3));
    node.handle_inputs([Input::Guided(reported.clone())]);
    moves(&mut node, 100);
    assert_eq!(node.last(), last, "the first shard has no known leader");
    reported.leader = Some(NodeId(1));
    node.handle_inputs([Input::Guided(reported)]);
    moves(&mut node, 1);
    assert_eq!(node.last(), last.next());
    assert_eq!(node.replica().members().len(), 2);
}

#[test]
fn a_removed_node_gives_up_leadership_without_a_known_first_leader() {
    let mut node = leading();
    let mut reported = guidance(&node, None);
    reported.members.retain(|member| member.id != NodeId(1));
    reported.is_removed = true;
    node.handle_inputs([Input::Guided(reported)]);
    assert_eq!(moves(&mut node, 100).len(), 1);
}

/// It would lead until it stopped, and serve no requests, since it applies no more entries.
#[test]
fn a_node_that_is_about_to_stop_does_not_campaign() {
    let is_sent_to: fn(&TestNode) -> Input = |node| {
        let term = ringlite_types::Term(node.replica().status().term);
        receive(3, Message::TimeoutNow { term })
    };
    let lost: fn(&TestNode) -> Input = |_| Input::PeerLost { peer: NodeId(3) };
    for (stops, cause) in [
        (false, is_sent_to),
        (true, is_sent_to),
        (false, lost),
        (true, lost),
    ] {
        let mut node = leading();
        let written = node.execute(SessionId(1), INSERT);
        node.commit_all();
        node.reply(written).unwrap();
        let deposed = node.deposed();
        node.handle_inputs([deposed]);
        if stops {
            node.handle_inputs([Input::Flush]);
        }
        let cause = cause(&node);
        node.handle_inputs([cause, Input::Tick, Input::Tick]);
        let campaigns = node.replica().status().role != Role::Follower;
        assert_eq!(campaigns, !stops);
    }
}

#[test]
fn a_shard_follows_once_it_has_committed_the_members_of_the_first_one() {
    let mut node = leading();
    let before = node.replica().status();
    assert!(follows(&before, &before));
    let mut reported = guidance(&node, Some(1));
    reported.members.retain(|member| member.id != NodeId(3));
    node.handle_inputs([Input::Guided(reported), Input::Tick]);
    let changes = node.replica().status();
    assert!(changes.members.len() == 2 && !changes.members_committed);
    assert!(!follows(&changes, &before));
    let first = Status {
        members_committed: true,
        ..changes.clone()
    };
    assert!(!follows(&changes, &first));
    node.commit_all();
    let changed = node.replica().status();
    assert!(follows(&changed, &first));
    let mut other = changed;
    other.members[0].member.incarnation = 7;
    assert!(!follows(&other, &first));
}
