//! Reads that wait for a follower to catch up.

use ringlite_raft::{FormatLevel, LogIndex, Message, NodeId, Term};
use ringlite_replica::Input;
use ringlite_replica::request::{Reply, Request, RequestId, SessionId};

use super::is_not_leader;
use super::lone::{Lone, receive};

/// A follower of node 2, with an empty log.
fn following(format_level_max: FormatLevel) -> Lone {
    let mut lone = Lone::new(|_| ());
    let heartbeat = Message::Heartbeat {
        term: Term(1),
        commit: LogIndex::ZERO,
        matched_by_all: LogIndex::ZERO,
        round: 1,
    };
    let connected = Input::PeerConnected {
        peer: NodeId(2),
        format_level_max,
    };
    lone.turn([connected, receive(2, heartbeat)]);
    lone.persist();
    lone
}

fn read(lone: &mut Lone) -> RequestId {
    let (id, asked) = lone.ask(SessionId(0), Request::CatchUp { index: None });
    lone.turn([asked]);
    id
}

/// The requests for the read index since the last call.
fn requests(lone: &mut Lone) -> Vec<u64> {
    let sent = lone.take_sent_to(2).into_iter();
    let number = |message| match message {
        Message::ReadIndex { request, .. } => Some(request),
        _ => None,
    };
    sent.filter_map(number).collect()
}

fn respond(lone: &mut Lone, request: u64, commit: u64) {
    let reply = Message::ReadIndexReply {
        term: Term(1),
        request,
        commit: LogIndex(commit),
    };
    lone.turn([receive(2, reply)]);
}

#[test]
fn reads_that_arrive_during_a_request_share_the_next_one() {
    let mut lone = following(FormatLevel::NEWEST);
    let [first, second, third] = [(); 3].map(|()| read(&mut lone));
    let [request] = requests(&mut lone).try_into().unwrap();
    respond(&mut lone, request, 0);
    assert_eq!(lone.reply(first), Ok(Reply::Done));
    assert!(lone.answer(second).is_none());
    let [request] = requests(&mut lone).try_into().unwrap();
    respond(&mut lone, request, 0);
    assert_eq!(lone.reply(second), Ok(Reply::Done));
    assert_eq!(lone.reply(third), Ok(Reply::Done));
}

#[test]
fn a_follower_that_lags_forwards_after_two_ticks_and_then_immediately() {
    let mut lone = following(FormatLevel::NEWEST);
    let first = read(&mut lone);
    let [request] = requests(&mut lone).try_into().unwrap();
    respond(&mut lone, request, 5);
    lone.turn([Input::Tick]);
    assert!(lone.answer(first).is_none());
    lone.turn([Input::Tick]);
    assert!(is_not_leader(&mut lone, first));
    let second = read(&mut lone);
    assert!(is_not_leader(&mut lone, second));
}

#[test]
fn an_older_leader_gets_no_request() {
    let mut lone = following(FormatLevel::WRITE_IDS);
    let id = read(&mut lone);
    assert!(is_not_leader(&mut lone, id));
    assert!(requests(&mut lone).is_empty());
}
