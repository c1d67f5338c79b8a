//! Terms, votes, pre-votes, stickiness, and lost leaders.

use crate::script::{
    A, B, C, accept, append, committed, elect, entry, id, iterate, messages, receive, restarted,
    started_with, tick_until,
};
use ringlite_raft::{
    Config, Effect, Entry, EntryKind, HardState, Input, IoId, LogIndex, Message, NodeId, Raft,
    RestoredLog, Role, Term, TermRun,
};

#[test]
fn a_sole_voter_leads_and_commits_once_its_own_writes_are_durable() {
    let mut sole = started_with(Config::new(A, vec![A], 5), &[], 0);
    let effects = sole.take_effects();
    assert_eq!(
        sole.status().role,
        Role::Candidate,
        "it campaigns immediately"
    );
    let Some(Effect::SaveHardState { io, hard_state }) = effects.first() else {
        panic!("no hard state in {effects:?}");
    };
    assert_eq!(
        *hard_state,
        HardState {
            term: Term(1),
            vote: Some(A)
        }
    );
    sole.step(Input::Persisted { io: *io });
    assert_eq!(sole.status().role, Role::Leader);
    let effects = sole.take_effects();
    assert_eq!(committed(&effects), None, "the no-op is not durable yet");
    sole.step(Input::Persisted { io: IoId(io.0 + 1) });
    assert_eq!(committed(&sole.take_effects()), Some(1));
    assert!(sole.status().serving);
}

#[test]
fn a_vote_waits_for_the_hard_state_and_is_given_once_per_term() {
    let mut a = restarted(A, &[1], 1);
    a.take_effects();
    let request = Message::Vote {
        term: Term(2),
        last: id(1, 1),
        by_transfer: false,
    };
    receive(&mut a, B, request.clone());
    let effects = a.take_effects();
    let saved = HardState {
        term: Term(2),
        vote: Some(B),
    };
    assert!(effects.contains(&Effect::SaveHardState {
        io: IoId(1),
        hard_state: saved
    }));
    let yes = Message::VoteReply {
        term: Term(2),
        granted: true,
    };
    assert!(effects.contains(&Effect::Send {
        to: B,
        message: yes.clone(),
        after: Some(IoId(1))
    }));
    // One vote per term: a retry gets the same response, and another candidate is rejected.
    a.step(Input::Persisted { io: IoId(1) });
    receive(&mut a, B, request.clone());
    receive(&mut a, C, request);
    let effects = a.take_effects();
    assert_eq!(messages(&effects, B), [yes]);
    assert_eq!(
        messages(&effects, C),
        [Message::VoteReply {
            term: Term(2),
            granted: false
        }]
    );
}

#[test]
fn a_candidate_requests_votes_and_leads_only_when_its_own_vote_is_durable() {
    let mut c = restarted(C, &[1], 1);
    c.take_effects();
    for _ in 0..50 {
        c.step(Input::Tick);
    }
    c.take_effects();
    receive(
        &mut c,
        B,
        Message::PreVoteReply {
            term: Term(2),
            granted: true,
        },
    );
    let requests_wait = c.take_effects().into_iter().all(|effect| {
        !matches!(
            effect,
            Effect::Send {
                message: Message::Vote { .. },
                after: None,
                ..
            }
        )
    });
    assert!(requests_wait);
    // A majority has voted, but the candidate's own vote is not durable yet.
    receive(
        &mut c,
        B,
        Message::VoteReply {
            term: Term(2),
            granted: true,
        },
    );
    receive(
        &mut c,
        A,
        Message::VoteReply {
            term: Term(2),
            granted: true,
        },
    );
    assert_eq!(c.status().role, Role::Candidate);
    c.step(Input::Persisted { io: IoId(1) });
    assert_eq!(c.status().role, Role::Leader);
}

#[test]
fn a_log_that_is_behind_gets_no_vote() {
    let mut a = restarted(A, &[1, 2, 2], 0);
    let request = |term, last_index, last_term| Message::Vote {
        term: Term(term),
        last: id(last_term, last_index),
        by_transfer: false,
    };
    let granted = |a: &mut Raft, message| {
        receive(a, B, message);
        let effects = iterate(a);
        matches!(
            messages(&effects, B).as_slice(),
            [Message::VoteReply { granted: true, .. }]
        )
    };
    assert!(!granted(&mut a, request(3, 2, 2)), "shorter");
    assert!(
        !granted(&mut a, request(4, 9, 1)),
        "longer, but of an older term"
    );
    assert!(granted(&mut a, request(5, 3, 2)), "equal");
    assert!(granted(&mut a, request(6, 1, 3)), "of a newer term");
}

#[test]
fn a_node_with_a_live_leader_rejects_other_candidates() {
    // Partial mesh: A leads and reaches B; C reaches B, but not A. Without pre-vote and stickiness,
    // C would raise the term forever (Cloudflare, 2020).
    let mut b = restarted(B, &[1], 1);
    let pre_vote = Message::PreVote {
        term: Term(3),
        last: id(1, 1),
    };
    let request = Message::Vote {
        term: Term(9),
        last: id(1, 1),
        by_transfer: false,
    };
    for _ in 0..100 {
        let heartbeat = Message::Heartbeat {
            term: Term(2),
            commit: LogIndex(0),
            matched_by_all: LogIndex(0),
            round: 1,
        };
        receive(&mut b, A, heartbeat);
        for _ in 0..20 {
            b.step(Input::Tick);
        }
        receive(&mut b, C, pre_vote.clone());
        let effects = iterate(&mut b);
        let no = Message::PreVoteReply {
            term: Term(2),
            granted: false,
        };
        assert_eq!(
            messages(&effects, C),
            [no],
            "the rejection carries the term, so that C learns it"
        );
        receive(&mut b, C, request.clone());
        assert!(
            messages(&iterate(&mut b), C).is_empty(),
            "not even the term is adopted"
        );
        assert_eq!((b.status().term, b.status().leader), (Term(2), Some(A)));
    }
    // Once A has been silent for the shortest timeout, B grants the pre-vote.
    for _ in 0..5 {
        b.step(Input::Tick);
    }
    receive(&mut b, C, pre_vote);
    let yes = Message::PreVoteReply {
        term: Term(3),
        granted: true,
    };
    assert_eq!(messages(&iterate(&mut b), C), [yes]);
    assert_eq!(
        b.status().term,
        Term(2),
        "a pre-vote does not advance the term"
    );
}

#[test]
fn a_node_that_fell_behind_learns_the_term_from_a_rejection() {
    let mut c = restarted(C, &[1], 1);
    tick_until(&mut c, Role::PreCandidate);
    receive(
        &mut c,
        B,
        Message::PreVoteReply {
            term: Term(7),
            granted: false,
        },
    );
    assert_eq!(
        (c.status().term, c.status().role),
        (Term(7), Role::Follower)
    );
}

#[test]
fn a_deposed_leader_is_notified_without_an_echo_of_its_round() {
    let mut b = restarted(B, &[1, 5], 1);
    receive(
        &mut b,
        A,
        Message::Heartbeat {
            term: Term(4),
            commit: LogIndex(0),
            matched_by_all: LogIndex(0),
            round: 40,
        },
    );
    let expected = Message::HeartbeatReply {
        term: Term(5),
        round: 0,
        room_bytes: u64::MAX,
    };
    assert_eq!(
        messages(&iterate(&mut b), A),
        std::slice::from_ref(&expected),
        "round 40 must not be echoed"
    );
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    receive(&mut a, B, expected);
    assert_eq!(
        (a.status().role, a.status().term),
        (Role::Follower, Term(5))
    );
}

#[test]
fn a_leader_without_a_quorum_steps_down() {
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    for _ in 0..30 {
        a.step(Input::Tick);
    }
    accept(&mut a, C, 2);
    for _ in 0..49 {
        a.step(Input::Tick);
    }
    assert_eq!(a.status().role, Role::Leader);
    a.step(Input::Tick);
    assert_eq!((a.status().role, a.status().leader), (Role::Follower, None));
    a.check_invariants();
}

#[test]
fn a_killed_leader_is_replaced_within_a_few_ticks() {
    // B and C follow A in term 2; A's process is killed, and both see the connection reset.
    let mut b = restarted(B, &[1], 1);
    let mut c = restarted(C, &[1], 1);
    for follower in [&mut b, &mut c] {
        receive(follower, A, append(2, (1, 1), 1, &[2]));
        iterate(follower);
        follower.step(Input::PeerLost { peer: A });
        assert_eq!(follower.status().leader, None);
    }
    let mut ticks = 0;
    while b.status().role != Role::Leader {
        ticks += 1;
        assert!(ticks <= 4, "still no leader");
        let mut post: Vec<(NodeId, Message)> = Vec::new();
        b.step(Input::Tick);
        c.step(Input::Tick);
        loop {
            post.extend(
                messages(&iterate(&mut b), C)
                    .into_iter()
                    .map(|message| (C, message)),
            );
            post.extend(
                messages(&iterate(&mut c), B)
                    .into_iter()
                    .map(|message| (B, message)),
            );
            if post.is_empty() {
                break;
            }
            for (to, message) in post.drain(..) {
                let (raft, from) = if to == B { (&mut b, C) } else { (&mut c, B) };
                receive(raft, from, message);
            }
        }
    }
    assert_eq!(ticks, 1, "the lower rank goes first, after one tick");
    assert_eq!((c.status().leader, c.status().term), (Some(B), Term(3)));
    assert!(b.status().serving, "no-op committed by both");
}

#[test]
fn a_survivor_that_is_about_to_stop_votes_but_does_not_campaign() {
    let mut b = restarted(B, &[1], 1);
    receive(&mut b, A, append(2, (1, 1), 1, &[2]));
    iterate(&mut b);
    b.step(Input::Retire);
    b.step(Input::PeerLost { peer: A });
    for _ in 0..150 {
        b.step(Input::Tick);
        assert_eq!(messages(&iterate(&mut b), C), []);
    }
    let request = Message::Vote {
        term: Term(3),
        last: id(2, 2),
        by_transfer: false,
    };
    receive(&mut b, C, request);
    let yes = Message::VoteReply {
        term: Term(3),
        granted: true,
    };
    assert_eq!(messages(&iterate(&mut b), C), [yes]);
}

#[test]
fn an_unfit_survivor_declines_a_transfer_and_campaigns_late() {
    let ticks_until_campaign = |is_unfit| {
        let mut b = restarted(B, &[1], 1);
        b.step(Input::Unfit(is_unfit));
        receive(&mut b, A, append(2, (1, 1), 1, &[2]));
        iterate(&mut b);
        receive(&mut b, A, Message::TimeoutNow { term: Term(2) });
        let campaigns = |_: &u32| {
            b.step(Input::Tick);
            !messages(&iterate(&mut b), C).is_empty()
        };
        (0..1_000).find(campaigns).expect("a campaign")
    };
    assert_eq!(ticks_until_campaign(false), 0);
    let timeout_max = Config::new(A, vec![A], 5).election_timeout_ticks_max;
    assert!(ticks_until_campaign(true) > 2 * timeout_max);
}

#[test]
fn a_rejected_survivor_retries_quickly_and_later_at_the_normal_rate() {
    let mut b = restarted(B, &[1], 1);
    receive(&mut b, A, append(2, (1, 1), 1, &[2]));
    iterate(&mut b);
    b.step(Input::PeerLost { peer: A });
    let mut requested_at = Vec::new();
    for tick in 1..=150 {
        b.step(Input::Tick);
        if !messages(&iterate(&mut b), C).is_empty() {
            requested_at.push(tick);
        }
    }
    let early = requested_at.iter().filter(|&&tick| tick <= 50).count();
    assert!(
        (12..=26).contains(&early),
        "requested {early} times in the first election timeout"
    );
    let late: Vec<i32> = requested_at.into_iter().filter(|&tick| tick > 60).collect();
    assert!(
        (1..=4).contains(&late.len()),
        "ordinary timeouts after that: {late:?}"
    );
    // The leader was alive after all: its next message ends the election attempts.
    receive(
        &mut b,
        A,
        Message::Heartbeat {
            term: Term(2),
            commit: LogIndex(0),
            matched_by_all: LogIndex(0),
            round: 1,
        },
    );
    assert_eq!(
        (b.status().role, b.status().leader),
        (Role::Follower, Some(A))
    );
}

/// A promise to a leader holds even if the node has since seen a newer term, because the leader may
/// serve reads under its lease for as long as the promise lasts.
#[test]
fn a_promise_outlives_the_term_of_its_leader() {
    let mut config = Config::new(A, vec![A, B, C], 5);
    config.lease_ticks = 1;
    let mut a = started_with(config, &[1], 1);
    tick_until(&mut a, Role::PreCandidate);
    a.take_effects();
    let beat = Message::Heartbeat {
        term: Term(1),
        commit: LogIndex(1),
        matched_by_all: LogIndex(0),
        round: 1,
    };
    receive(&mut a, B, beat);
    // A late rejection of the pre-vote that it started before that leader's heartbeat.
    let rejection = Message::PreVoteReply {
        term: Term(2),
        granted: false,
    };
    receive(&mut a, C, rejection);
    a.take_effects();
    assert_eq!(a.status().term, Term(2));
    let request = Message::Vote {
        term: Term(2),
        last: id(1, 1),
        by_transfer: false,
    };
    receive(&mut a, C, request);
    let effects = a.take_effects();
    assert!(
        !effects
            .iter()
            .any(|effect| matches!(effect, Effect::SaveHardState { .. })),
        "a vote against the promise: {effects:?}"
    );
}

/// The change that removed the other voters is not committed here yet, and this node may have
/// promised the leader of that change not to elect another.
#[test]
fn a_node_that_has_become_the_only_voter_keeps_its_promise_over_a_restart() {
    for (lease_ticks, commit, leads) in [(0, 1, true), (1, 2, true), (1, 1, false)] {
        let mut config = Config::new(A, vec![A, B], 5);
        config.lease_ticks = lease_ticks;
        let alone = Config::new(A, vec![A], 5).bootstrap;
        let tail = vec![Entry {
            kind: EntryKind::Configuration,
            payload: alone.encode(),
            ..entry(2, 1)
        }];
        let log = RestoredLog {
            base: id(1, 1),
            configuration: config.bootstrap.clone(),
            configurations: tail.clone(),
            runs: vec![TermRun {
                first: LogIndex(2),
                term: Term(1),
            }],
            last: LogIndex(2),
            commit: LogIndex(commit),
            tail: if commit == 2 { Vec::new() } else { tail },
            ..RestoredLog::default()
        };
        let hard_state = HardState {
            term: Term(1),
            vote: None,
        };
        let mut a = Raft::new(config, hard_state, log).expect("a valid initial state");
        iterate(&mut a);
        assert_eq!(
            a.status().role == Role::Leader,
            leads,
            "{lease_ticks} {commit}"
        );
        tick_until(&mut a, Role::Leader);
    }
}

#[test]
fn a_node_that_has_never_seen_a_leader_uses_the_first_timeout() {
    for (terms, campaigns_at) in [(&[][..], Some(3)), (&[1], None)] {
        let mut config = Config::new(A, vec![A, B, C], 5);
        config.first_timeout_ticks = Some(3);
        let mut a = started_with(config, terms, 0);
        let requested_at = (1..=10).find(|_| {
            a.step(Input::Tick);
            !messages(&iterate(&mut a), B).is_empty()
        });
        assert_eq!(requested_at, campaigns_at);
    }
}

/// The silent leader may be stalled, or its messages may be lost.
#[test]
fn two_connected_nodes_have_a_leader_within_twice_the_shortest_timeout() {
    for seed in 0..2_000 {
        let config = |id, seed| Config::new(id, vec![A, B, C], seed);
        let timeout = config(B, 0).election_timeout_ticks_min;
        let mut nodes = [B, C].map(|id| started_with(config(id, 2 * seed + id.0), &[1], 1));
        for node in &mut nodes {
            let heartbeat = Message::Heartbeat {
                term: Term(1),
                commit: LogIndex(1),
                matched_by_all: LogIndex(0),
                round: 1,
            };
            receive(node, A, heartbeat);
            iterate(node);
        }
        // One node received the leader's last message slightly later.
        nodes[seed as usize % 2].step(Input::Tick);
        let mut ticks = 0;
        while nodes.iter().all(|node| node.status().role != Role::Leader) {
            ticks += 1;
            assert!(ticks <= 2 * timeout, "no leader with seed {seed}");
            let [b, c] = &mut nodes;
            for node in [&mut *b, &mut *c] {
                node.step(Input::Tick);
            }
            // Messages that are sent in one tick arrive in the next.
            let (of_b, of_c) = (messages(&iterate(b), C), messages(&iterate(c), B));
            of_b.into_iter().for_each(|message| receive(c, B, message));
            of_c.into_iter().for_each(|message| receive(b, C, message));
        }
    }
}
