//! Reads that wait for a follower to catch up.

use ringlite_raft::Message;
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{LogIndex, Reply, RequestId, SessionId, Term};

use super::is_not_leader;
use super::test_node::{TestNode, receive};

/// A follower of node 2, with an empty log.
fn following() -> TestNode {
    let mut node = TestNode::new(|_| ());
    let heartbeat = Message::Heartbeat {
        term: Term(1),
        commit: LogIndex::ZERO,
        matched_by_all: LogIndex::ZERO,
        round: 1,
    };
    node.handle_inputs([receive(2, heartbeat)]);
    node.persist();
    node
}

fn read(node: &mut TestNode) -> RequestId {
    let (id, request_input) = node.new_request(SessionId(0), Request::CatchUp { index: None });
    node.handle_inputs([request_input]);
    id
}

/// The requests for the read index since the last call.
fn requests(node: &mut TestNode) -> Vec<u64> {
    let sent = node.take_sent_to(2).into_iter();
    let number = |message| match message {
        Message::ReadIndex { request, .. } => Some(request),
        _ => None,
    };
    sent.filter_map(number).collect()
}

fn respond(node: &mut TestNode, request: u64, commit: u64) {
    let reply = Message::ReadIndexReply {
        term: Term(1),
        request,
        commit: LogIndex(commit),
    };
    node.handle_inputs([receive(2, reply)]);
}

#[test]
fn reads_that_arrive_during_a_request_share_the_next_one() {
    let mut node = following();
    let [first, second, third] = [(); 3].map(|()| read(&mut node));
    let [request] = requests(&mut node).try_into().unwrap();
    respond(&mut node, request, 0);
    assert_eq!(node.reply(first), Ok(Reply::Done));
    assert!(node.answer(second).is_none());
    let [request] = requests(&mut node).try_into().unwrap();
    respond(&mut node, request, 0);
    assert_eq!(node.reply(second), Ok(Reply::Done));
    assert_eq!(node.reply(third), Ok(Reply::Done));
}

#[test]
fn a_follower_that_lags_forwards_after_two_ticks_and_then_immediately() {
    let mut node = following();
    let first = read(&mut node);
    let [request] = requests(&mut node).try_into().unwrap();
    respond(&mut node, request, 5);
    node.handle_inputs([Input::Tick]);
    assert!(node.answer(first).is_none());
    node.handle_inputs([Input::Tick]);
    assert!(is_not_leader(&mut node, first));
    let second = read(&mut node);
    assert!(is_not_leader(&mut node, second));
}
