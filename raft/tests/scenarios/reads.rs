//! Linearizable reads.

use crate::script::{
    A, B, C, accept, append, committed, elect, iterate, messages, receive, restarted, started_with,
};
use bytes::Bytes;
use ringlite_raft::{
    Config, Effect, EntryKind, Input, LogIndex, Message, NodeId, NotLeader, Raft, ReadId, Term,
};

#[test]
fn a_read_waits_for_the_no_op_and_for_an_echo_of_its_own_round() {
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    a.step(Input::ReadIndex { id: ReadId(7) });
    assert!(
        iterate(&mut a).is_empty(),
        "the no-op is not committed: no round yet"
    );
    accept(&mut a, B, 2);
    let effects = iterate(&mut a);
    let round_of = |effects: &[Effect]| {
        let rounds = messages(effects, B)
            .into_iter()
            .filter_map(|message| match message {
                Message::Heartbeat { round, .. } => Some(round),
                _ => None,
            });
        rounds.max().expect("a heartbeat")
    };
    let round = round_of(&effects);
    let ready = |effects: &[Effect]| -> Vec<(u64, u64)> {
        let ready = effects.iter().filter_map(|effect| match effect {
            Effect::ReadReady { id, index } => Some((id.0, index.0)),
            _ => None,
        });
        ready.collect()
    };
    // The first read's round must not confirm a second read, which gets its own round after a tick.
    a.step(Input::ReadIndex { id: ReadId(8) });
    assert!(iterate(&mut a).is_empty());
    a.step(Input::Tick);
    let second = round_of(&iterate(&mut a));
    assert!(second > round);
    let echo = |round| Message::HeartbeatReply {
        term: Term(2),
        round,
        room_bytes: 0,
    };
    receive(&mut a, B, echo(round - 1));
    assert_eq!(ready(&iterate(&mut a)), []);
    receive(&mut a, B, echo(round));
    assert_eq!(ready(&iterate(&mut a)), [(7, 2)]);
    // The echoes of the second round are lost. The next periodic heartbeat has a newer round.
    let mut later = 0;
    while later == 0 {
        a.step(Input::Tick);
        let effects = iterate(&mut a);
        let beats = messages(&effects, B)
            .iter()
            .any(|m| matches!(m, Message::Heartbeat { .. }));
        later = if beats { round_of(&effects) } else { 0 };
    }
    assert!(later > second);
    receive(&mut a, C, echo(later));
    assert_eq!(ready(&iterate(&mut a)), [(8, 2)]);
}

#[test]
fn a_sole_voter_serves_reads_immediately_and_a_follower_drops_them() {
    let mut sole = started_with(Config::new(A, vec![A], 5), &[], 0);
    iterate(&mut sole);
    sole.step(Input::ReadIndex { id: ReadId(1) });
    assert_eq!(
        iterate(&mut sole),
        [Effect::ReadReady {
            id: ReadId(1),
            index: LogIndex(1)
        }]
    );
    let mut follower = restarted(B, &[1], 0);
    follower.step(Input::ReadIndex { id: ReadId(1) });
    assert!(iterate(&mut follower).is_empty());
    let rejected = follower
        .propose(EntryKind::Data, Bytes::new())
        .expect_err("no leader");
    assert_eq!(rejected, NotLeader { leader: None }.into());
}

fn request(term: u64) -> Message {
    Message::ReadIndex {
        term: Term(term),
        request: 9,
    }
}

fn reply(request: u64, commit: u64) -> Message {
    Message::ReadIndexReply {
        term: Term(2),
        request,
        commit: LogIndex(commit),
    }
}

fn leader_indexes(raft: &mut Raft) -> Vec<Effect> {
    let is_index = |effect: &Effect| matches!(effect, Effect::LeaderIndex { .. });
    iterate(raft).into_iter().filter(is_index).collect()
}

#[test]
fn the_request_of_one_of_three_voters_needs_no_round() {
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    receive(&mut a, B, request(2));
    assert!(iterate(&mut a).is_empty(), "the no-op is not committed");
    accept(&mut a, B, 2);
    iterate(&mut a);
    receive(&mut a, C, request(1));
    assert!(iterate(&mut a).is_empty(), "the request is of another term");
    receive(&mut a, C, request(2));
    assert_eq!(messages(&iterate(&mut a), C), [reply(9, 2)]);
}

#[test]
fn the_request_of_one_of_five_voters_waits_for_a_round() {
    let (d, e, term) = (NodeId(4), NodeId(5), Term(2));
    let mut a = started_with(Config::new(A, vec![A, B, C, d, e], 5), &[1], 1);
    crate::script::tick_until(&mut a, ringlite_raft::Role::PreCandidate);
    let granted = true;
    for vote in [
        Message::PreVoteReply { term, granted },
        Message::VoteReply { term, granted },
    ] {
        receive(&mut a, B, vote.clone());
        receive(&mut a, C, vote);
        iterate(&mut a);
    }
    accept(&mut a, B, 2);
    accept(&mut a, C, 2);
    iterate(&mut a);
    receive(&mut a, B, request(2));
    let [Message::Heartbeat { round, .. }] = messages(&iterate(&mut a), B)[..] else {
        panic!("a round begins");
    };
    let echo = Message::HeartbeatReply {
        term,
        round,
        room_bytes: 0,
    };
    receive(&mut a, B, echo.clone());
    assert_eq!(messages(&iterate(&mut a), B), []);
    receive(&mut a, d, echo);
    assert_eq!(messages(&iterate(&mut a), B), [reply(9, 2)]);
}

#[test]
fn a_read_index_commits_only_the_leaders_own_entry() {
    let mut b = restarted(B, &[1, 1], 1);
    assert_eq!(b.request_read_index(), None);
    receive(&mut b, A, append(2, (1, 1), 1, &[]));
    iterate(&mut b);
    let request = b.request_read_index().unwrap();
    receive(&mut b, A, reply(request, 2));
    assert_eq!(
        committed(&iterate(&mut b)),
        None,
        "its entry 2 is of term 1"
    );
    receive(&mut b, A, append(2, (1, 1), 1, &[2]));
    assert_eq!(committed(&iterate(&mut b)), Some(2));
}

#[test]
fn a_response_to_a_request_from_before_a_restart_is_ignored() {
    let follow = |seed| {
        let mut b = started_with(Config::new(B, vec![A, B, C], seed), &[1, 2], 1);
        receive(&mut b, A, append(2, (2, 2), 1, &[]));
        let request = b.request_read_index().unwrap();
        (b, request)
    };
    let (_, earlier) = follow(1);
    let (mut b, request) = follow(2);
    receive(&mut b, A, reply(earlier, 2));
    assert_eq!(leader_indexes(&mut b), []);
    receive(&mut b, A, reply(request, 2));
    let index = LogIndex(2);
    assert_eq!(
        leader_indexes(&mut b),
        [Effect::LeaderIndex { request, index }]
    );
}
