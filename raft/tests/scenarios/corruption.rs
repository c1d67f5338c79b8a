//! A node whose log was corrupt: how it votes, and how its leader repairs it.

use crate::script::{
    A, B, C, accept, append, committed, elect, id, iterate, messages, receive, restarted,
    restarted_with_base, started_with_debt, tick_until,
};
use bytes::Bytes;
use ringlite_raft::{
    AppendResult, Config, Conflict, Effect, EntryId, EntryKind, Input, LogIndex, Message, NodeId,
    Raft, Role, Term,
};

/// Node A of three, with the rest of its log and a debt.
fn with_debt(terms: &[u64], debt: EntryId) -> Raft {
    let config = Config::new(A, vec![A, B, C], 5);
    started_with_debt(config, 0, terms, 0, Some(debt)).expect("a valid initial state")
}

/// Whether the node grants its pre-vote and its vote to a log that ends at `last`.
fn grants(raft: &mut Raft, last: EntryId) -> (bool, bool) {
    let term = raft.status().term.next();
    let pre_vote = Message::PreVote { term, last };
    receive(raft, B, pre_vote);
    let vote = Message::Vote {
        term,
        last,
        by_transfer: false,
    };
    receive(raft, B, vote);
    let responses = messages(&iterate(raft), B);
    let [
        Message::PreVoteReply {
            granted: pre_vote, ..
        },
        Message::VoteReply { granted: vote, .. },
    ] = responses[..]
    else {
        panic!("expected two responses: {responses:?}");
    };
    (pre_vote, vote)
}

#[test]
fn it_votes_as_it_would_with_its_intact_log() {
    for (term, index) in [(1, 2), (1, 9), (2, 5), (2, 6), (2, 7), (3, 1)] {
        let mut intact = restarted(A, &[1, 1, 2, 2, 2, 2], 0);
        let mut indebted = with_debt(&[1, 1], id(2, 6));
        let expected = grants(&mut intact, id(term, index));
        let found = grants(&mut indebted, id(term, index));
        assert_eq!(
            found, expected,
            "a candidate with a log to {index} of term {term}"
        );
        assert_eq!(found.1, (term, index) >= (2, 6));
    }
}

#[test]
fn it_does_not_campaign_before_it_is_repaired() {
    let mut raft = with_debt(&[1, 1], id(1, 4));
    for _ in 0..1000 {
        raft.step(Input::Tick);
        raft.step(Input::PeerLost { peer: B });
        assert_eq!(iterate(&mut raft), []);
        assert_eq!(raft.status().role, Role::Follower);
    }
    // Some of the missing entries are not enough, and entries count only once they are durable.
    receive(&mut raft, B, append(1, (2, 1), 0, &[1]));
    iterate(&mut raft);
    assert_eq!(raft.status().debt, Some(id(1, 4)));
    receive(&mut raft, B, append(1, (3, 1), 0, &[1]));
    assert_eq!(raft.status().debt, Some(id(1, 4)));
    iterate(&mut raft);
    assert_eq!(raft.status().debt, None);
    tick_until(&mut raft, Role::PreCandidate);
}

#[test]
fn the_log_of_a_later_term_settles_the_debt_even_if_it_is_shorter() {
    let mut raft = with_debt(&[1], id(2, 9));
    receive(&mut raft, B, append(3, (1, 1), 0, &[1, 1]));
    iterate(&mut raft);
    assert_eq!(
        raft.status().debt,
        Some(id(2, 9)),
        "three entries of term 1"
    );
    receive(&mut raft, B, append(3, (3, 1), 0, &[3]));
    iterate(&mut raft);
    assert_eq!(raft.status().debt, None);
}

#[test]
fn a_debt_that_the_log_covers_is_cleared() {
    assert_eq!(with_debt(&[1, 2], id(2, 2)).status().debt, None);
    assert_eq!(with_debt(&[1, 2], id(2, 3)).status().debt, Some(id(2, 3)));
}

/// Its log may have lost the entries that added other voters.
#[test]
fn an_apparent_sole_voter_does_not_lead_with_a_corrupt_log() {
    let config = Config::new(A, vec![A], 5);
    let raft = started_with_debt(config, 0, &[1], 0, Some(id(1, 3)));
    let mut raft = raft.expect("a valid initial state");
    for _ in 0..200 {
        raft.step(Input::Tick);
        assert_eq!(iterate(&mut raft), []);
    }
    assert_eq!(raft.status().role, Role::Follower);
    receive(&mut raft, B, append(1, (1, 1), 0, &[1, 1]));
    iterate(&mut raft);
    tick_until(&mut raft, Role::Leader);
}

/// Delivers messages between two nodes until there are none.
fn exchange_messages(
    (one, one_id): (&mut Raft, NodeId),
    (other, other_id): (&mut Raft, NodeId),
) -> Vec<Effect> {
    let mut all = Vec::new();
    for _ in 0..100 {
        let effects = iterate(one);
        let there = messages(&effects, other_id);
        all.extend(effects);
        for message in there.clone() {
            receive(other, one_id, message);
        }
        let effects = iterate(other);
        let back = messages(&effects, one_id);
        for message in back.clone() {
            receive(one, other_id, message);
        }
        if there.is_empty() && back.is_empty() {
            return all;
        }
    }
    panic!("the exchange does not end");
}

/// A leader has counted a follower's entries, and does not know that they are lost. Without the
/// result `Damaged` it would take the rejection for a late one, and never go below the match index.
#[test]
fn a_leader_probes_below_the_match_index_of_a_corrupt_follower() {
    let mut leader = restarted(B, &[1, 1, 1, 1], 4);
    elect(&mut leader, C);
    accept(&mut leader, A, 5);
    iterate(&mut leader);
    assert_eq!(leader.status().commit, LogIndex(5));
    let mut corrupt = with_debt(&[1], id(2, 5));
    // The node has restarted with a corrupt log.
    leader.step(Input::PeerLost { peer: A });
    let mut effects = Vec::new();
    for _ in 0..20 {
        leader.step(Input::Tick);
        accept(&mut leader, C, 5);
        effects.extend(exchange_messages((&mut leader, B), (&mut corrupt, A)));
    }
    assert_eq!(corrupt.status().last, LogIndex(5));
    assert_eq!(corrupt.status().debt, None);
    assert_eq!(corrupt.status().commit, LogIndex(5));
    assert_eq!(corrupt.status().dropped + leader.status().dropped, 0);
    assert_eq!(
        committed(&effects),
        None,
        "the commit index stays what it was"
    );
}

/// A plain rejection reports only where the logs diverge. The follower's earlier acknowledgements
/// would still count, both for commits and for log compaction.
#[test]
fn entries_that_a_corrupt_follower_has_lost_no_longer_count() {
    let mut leader = restarted(B, &[1, 1, 1, 1], 4);
    elect(&mut leader, C);
    accept(&mut leader, A, 5);
    iterate(&mut leader);
    let mut sent = Vec::new();
    for _ in 0..2 {
        leader.propose(EntryKind::Data, Bytes::new()).unwrap();
        sent = messages(&iterate(&mut leader), A);
    }
    // It has restarted, and the first of the two appends was lost with the connection.
    let mut corrupt = with_debt(&[1], id(2, 5));
    receive(&mut corrupt, B, sent.remove(0));
    for response in messages(&iterate(&mut corrupt), B) {
        receive(&mut leader, A, response);
    }
    let follower = leader.peers().find(|peer| peer.id == A).unwrap();
    assert_eq!(follower.matched, LogIndex(1));
}

#[test]
fn a_late_report_of_corruption_costs_a_probe() {
    let mut leader = restarted(B, &[1, 1, 1], 0);
    elect(&mut leader, C);
    let term = leader.status().term;
    accept(&mut leader, A, 4);
    let conflict = Conflict {
        index: LogIndex(1),
        term: Term(1),
        first: LogIndex(1),
    };
    let result = AppendResult::Damaged {
        prev_index: LogIndex(3),
        conflict,
    };
    receive(&mut leader, A, Message::AppendReply { term, result });
    let sent = messages(&iterate(&mut leader), A);
    assert!(
        matches!(&sent[..], [Message::Append { prev, entries, .. }]
            if prev.index == LogIndex(1) && entries.len() == 3),
        "{sent:?}"
    );
    accept(&mut leader, A, 4);
    assert_eq!(leader.status().commit, LogIndex(4));
    assert_eq!(messages(&iterate(&mut leader), A).len(), 0);
}

#[test]
fn a_corrupt_follower_that_lacks_compacted_entries_gets_a_snapshot() {
    let mut leader = restarted_with_base(B, 3, &[1, 1, 1, 1], 4);
    elect(&mut leader, C);
    accept(&mut leader, A, 5);
    iterate(&mut leader);
    let term = leader.status().term;
    let conflict = Conflict {
        index: LogIndex(1),
        term: Term(1),
        first: LogIndex(1),
    };
    let result = AppendResult::Damaged {
        prev_index: LogIndex(5),
        conflict,
    };
    receive(&mut leader, A, Message::AppendReply { term, result });
    assert_eq!(iterate(&mut leader), [Effect::SendSnapshot { peer: A }]);
}
