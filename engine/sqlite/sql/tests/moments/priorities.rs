//! A leader priority never costs availability.

use ringlite_raft::Message;
use ringlite_replica::request::{MemberRequest, Request};
use ringlite_replica::{Impairment, MemberReport};
use ringlite_types::{LogIndex, NodeId, SessionId, Term};

use super::Input;
use super::test_node::{TestNode, receive};

/// The leader of a cluster in which this node has the highest priority.
fn leading(preferred: u64) -> TestNode {
    let (mut node, _) = TestNode::leading(|_| ());
    node.wait(1);
    node.commit_all();
    let (id, priority) = (NodeId(preferred), 5);
    let prioritize = Request::Members(MemberRequest::Prioritize { id, priority });
    let (_, request) = node.new_request(SessionId(9), prioritize);
    node.handle_inputs([request]);
    node.commit_all();
    assert_eq!(node.replica().leader_priority_of(id), priority);
    node
}

/// The ticks until a transfer begins, while these voters respond and node 2 repeats its report.
fn ticks_to_transfer(node: &mut TestNode, voters: &[u64], report: &MemberReport) -> Option<u32> {
    (0..400).find(|_| {
        node.handle_inputs([receive(2, report.encode()), Input::Tick]);
        let has_heartbeat = |sent: &Message| matches!(sent, Message::Heartbeat { .. });
        if node.sent.iter().any(has_heartbeat) {
            (voters.iter()).for_each(|voter| node.confirm_by(*voter, u64::MAX));
        }
        node.replica().is_transferring_leadership()
    })
}

/// A heartbeat of another leader, in the next term if `is_new`.
fn heartbeat(node: &TestNode, leader: u64, is_new: bool) -> Input {
    let term = Term(node.replica().status().term + u64::from(is_new));
    let (commit, matched_by_all, round) = (LogIndex::ZERO, LogIndex::ZERO, 1);
    receive(
        leader,
        Message::Heartbeat {
            term,
            commit,
            matched_by_all,
            round,
        },
    )
}

#[test]
fn leadership_moves_only_to_a_voter_that_reaches_the_same_voters() {
    let mut node = leading(2);
    let cut_off = MemberReport {
        impairment: None,
        unreached: vec![NodeId(3)],
    };
    assert_eq!(ticks_to_transfer(&mut node, &[2, 3], &cut_off), None);
    assert!(ticks_to_transfer(&mut node, &[2], &cut_off).is_some());
}

#[test]
fn a_lasting_broken_link_between_followers_impairs_one_of_them() {
    let mut node = leading(1);
    let impairments_after = |node: &mut TestNode, ticks, voters: &[u64]| {
        for _ in 0..ticks {
            for voter in voters {
                let unreached = vec![NodeId(5 - voter)];
                let impairment = None;
                let report = MemberReport {
                    impairment,
                    unreached,
                };
                node.handle_inputs([receive(*voter, report.encode())]);
            }
            node.handle_inputs([Input::Tick]);
            let has_heartbeat = |sent: &Message| matches!(sent, Message::Heartbeat { .. });
            if node.sent.iter().any(has_heartbeat) {
                (voters.iter()).for_each(|voter| node.confirm_by(*voter, u64::MAX));
            }
        }
        Vec::from_iter(node.replica().impairments().into_values())
    };
    assert_eq!(impairments_after(&mut node, 300, &[2, 3]), []);
    assert_eq!(
        impairments_after(&mut node, 110, &[2, 3]),
        [Impairment::BrokenLink]
    );
    // Node 3 is down, so the link does not matter.
    assert_eq!(impairments_after(&mut node, 100, &[2]), []);
}

#[test]
fn a_follower_without_a_priority_probes_the_other_voters_once_a_second() {
    let mut node = leading(2);
    node.handle_inputs([heartbeat(&node, 2, true)]);
    node.persist();
    for _ in 0..250 {
        node.handle_inputs([heartbeat(&node, 2, false), Input::Tick]);
    }
    let is_probe = |sent: &&Message| matches!(sent, Message::PreVote { term: Term(0), .. });
    assert_eq!(node.take_sent_to(3).iter().filter(is_probe).count(), 3);
}

#[test]
fn leadership_does_not_move_to_an_impaired_voter() {
    let mut node = leading(2);
    let impaired = MemberReport {
        impairment: Some(Impairment::MissingFile),
        unreached: Vec::new(),
    };
    assert_eq!(ticks_to_transfer(&mut node, &[2, 3], &impaired), None);
    assert_eq!(
        node.replica().impairments()[&NodeId(2)],
        Impairment::MissingFile
    );
    assert!(ticks_to_transfer(&mut node, &[2, 3], &MemberReport::default()).is_some());
}

#[test]
fn a_preferred_follower_reports_the_voters_that_do_not_respond() {
    let mut node = leading(1);
    let mut report_after = |responds: bool| {
        for _ in 0..30 {
            node.handle_inputs([heartbeat(
                &node,
                2,
                node.replica().leader_id() != Some(NodeId(2)),
            )]);
            node.persist();
            node.handle_inputs([Input::Tick]);
            let is_probe = |sent: &Message| matches!(sent, Message::PreVote { term: Term(0), .. });
            if node.take_sent_to(3).iter().any(is_probe) && responds {
                let (term, granted) = (Term(node.replica().status().term), false);
                node.handle_inputs([receive(3, Message::PreVoteReply { term, granted })]);
            }
        }
        let mut sent = node.take_sent_to(2).into_iter().rev();
        let last = sent.find_map(|message| match message {
            Message::Application { body, .. } => MemberReport::decode(&body),
            _ => None,
        });
        last.unwrap().unreached
    };
    assert_eq!(report_after(false), [NodeId(3)]);
    assert_eq!(report_after(true), []);
    assert_eq!(report_after(false), [NodeId(3)]);
}

#[test]
fn the_wait_doubles_after_each_leadership_that_has_not_lasted() {
    let mut node = leading(2);
    let waits = [(); 3].map(|()| {
        let ticks = ticks_to_transfer(&mut node, &[2, 3], &MemberReport::default());
        node.handle_inputs([heartbeat(&node, 2, true)]);
        node.persist();
        // Node 2 then falls silent.
        node.win();
        ticks.unwrap()
    });
    for (wait, expected) in waits.into_iter().zip([40, 80, 160]) {
        assert!((expected..expected + 5).contains(&wait), "{waits:?}");
    }
}
