//! Log compaction, and the index up to which all members have the log.

use crate::script::{
    A, B, C, accept, append, committed, elect, entry, id, iterate, messages, receive, reject,
    restarted, restarted_with_base, started_with,
};
use bytes::Bytes;
use ringlite_raft::{
    AppendResult, Config, Effect, EntryId, EntryKind, Input, LogIndex, Message, Raft, Role,
    SnapshotResult, Term,
};

fn compact(raft: &mut Raft, up_to: u64) {
    raft.step(Input::Cut {
        up_to: LogIndex(up_to),
    });
    raft.check_invariants();
}

fn held_by_all(raft: &Raft) -> u64 {
    raft.status().matched_by_all.0
}

fn hints(messages: &[Message]) -> Vec<u64> {
    let hints = messages.iter().filter_map(|message| match message {
        Message::Append { matched_by_all, .. } | Message::Heartbeat { matched_by_all, .. } => {
            Some(matched_by_all.0)
        }
        _ => None,
    });
    hints.collect()
}

fn heartbeat(term: u64, commit: u64, matched_by_all: u64) -> Message {
    Message::Heartbeat {
        term: Term(term),
        commit: LogIndex(commit),
        matched_by_all: LogIndex(matched_by_all),
        round: 1,
    }
}

#[test]
fn the_slowest_member_limits_matched_by_all() {
    let mut a = restarted(A, &[1, 1], 2);
    elect(&mut a, B);
    accept(&mut a, B, 3);
    assert_eq!((a.status().commit, held_by_all(&a)), (LogIndex(3), 0));
    accept(&mut a, C, 2);
    assert_eq!(held_by_all(&a), 2);
    a.propose(EntryKind::Data, Bytes::new()).expect("a leader");
    a.propose(EntryKind::Data, Bytes::new()).expect("a leader");
    let sent = messages(&iterate(&mut a), B);
    assert_eq!(hints(&sent), [2], "with the next append");
    accept(&mut a, C, 5);
    assert_eq!(held_by_all(&a), 3);
    accept(&mut a, B, 4);
    assert_eq!(held_by_all(&a), 4);
    for _ in 0..5 {
        a.step(Input::Tick);
    }
    let sent = messages(&iterate(&mut a), C);
    assert_eq!(hints(&sent).last(), Some(&4), "with the next heartbeat");
}

#[test]
fn a_leaders_own_disk_counts_like_any_other() {
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    a.propose(EntryKind::Data, Bytes::new()).expect("a leader");
    let effects = a.take_effects();
    accept(&mut a, B, 3);
    accept(&mut a, C, 3);
    assert_eq!((a.status().commit, held_by_all(&a)), (LogIndex(3), 2));
    let io = effects.iter().find_map(|effect| match effect {
        Effect::Append { io, .. } => Some(*io),
        _ => None,
    });
    a.step(Input::Persisted {
        io: io.expect("an append"),
    });
    assert_eq!(held_by_all(&a), 3);
}

#[test]
fn a_sole_voter_matches_its_own_log() {
    let mut a = started_with(Config::new(A, vec![A], 5), &[1, 1], 0);
    iterate(&mut a);
    assert_eq!((a.status().commit, held_by_all(&a)), (LogIndex(3), 3));
}

#[test]
fn matched_by_all_excludes_uncommitted_entries() {
    // All members have the entry of term 1, but no entry of term 2 is committed yet.
    let mut a = restarted(A, &[1, 1], 0);
    elect(&mut a, B);
    accept(&mut a, B, 2);
    accept(&mut a, C, 2);
    assert_eq!((a.status().commit, held_by_all(&a)), (LogIndex(0), 0));
    accept(&mut a, C, 3);
    assert_eq!((a.status().commit, held_by_all(&a)), (LogIndex(3), 2));
}

#[test]
fn a_follower_takes_the_hint_from_appends_and_heartbeats() {
    let mut b = restarted(B, &[1, 1, 1, 1], 1);
    receive(&mut b, A, heartbeat(2, 2, 2));
    assert_eq!(held_by_all(&b), 2);
    let mut next = append(2, (4, 1), 3, &[2]);
    if let Message::Append { matched_by_all, .. } = &mut next {
        *matched_by_all = LogIndex(3);
    }
    receive(&mut b, A, next);
    iterate(&mut b);
    assert_eq!(held_by_all(&b), 3);
    // The hint is limited by this node's own commit index and log.
    receive(&mut b, C, heartbeat(3, 4, 5));
    assert_eq!((held_by_all(&b), b.status().dropped), (4, 0));
    receive(&mut b, C, heartbeat(3, 5, 6));
    assert_eq!((held_by_all(&b), b.status().dropped), (5, 0));
}

#[test]
fn a_member_that_lacks_compacted_entries_gets_a_snapshot() {
    let mut b = restarted(B, &[1, 1, 1, 1], 4);
    b.applied(LogIndex(4));
    compact(&mut b, 3);
    elect(&mut b, C);
    iterate(&mut b);
    let requested = |effects: &[Effect]| {
        let snapshots = effects.iter().filter_map(|effect| match effect {
            Effect::SendSnapshot { peer } => Some(*peer),
            _ => None,
        });
        snapshots.collect::<Vec<_>>()
    };
    reject(&mut b, A, 4, (2, 1, 1));
    let effects = iterate(&mut b);
    assert_eq!(requested(&effects), [A]);
    assert!(messages(&effects, A).is_empty());
    // The snapshot is requested once, and no entries are sent meanwhile.
    b.propose(EntryKind::Data, Bytes::new()).expect("a leader");
    reject(&mut b, A, 4, (2, 1, 1));
    assert!(messages(&iterate(&mut b), A).is_empty());
    // A failure leads to a new probe with the next heartbeat, and to a new request if necessary.
    let peer = A;
    let failed = Input::SnapshotSent {
        peer,
        result: SnapshotResult::Failed,
    };
    b.step(failed);
    assert!(iterate(&mut b).is_empty());
    for _ in 0..5 {
        b.step(Input::Tick);
    }
    let sent = messages(&iterate(&mut b), A);
    assert!(sent.iter().any(|message| matches!(
        message,
        Message::Append {
            prev: EntryId {
                index: LogIndex(6),
                ..
            },
            ..
        }
    )));
    reject(&mut b, A, 6, (2, 1, 1));
    assert_eq!(requested(&iterate(&mut b)), [A]);
    // After success, replication continues after the snapshot.
    let installed = Input::SnapshotSent {
        peer,
        result: SnapshotResult::Installed { base: LogIndex(4) },
    };
    b.step(installed);
    let sent = messages(&iterate(&mut b), A);
    assert!(
        matches!(
            sent.as_slice(),
            [Message::Append { prev, entries, .. }]
                if prev.index == LogIndex(4) && entries.len() == 2
        ),
        "{sent:?}"
    );
    accept(&mut b, A, 6);
    assert_eq!(b.status().commit, LogIndex(6));
}

#[test]
fn a_compacted_log_accepts_late_and_new_entries() {
    let mut b = restarted(B, &[1, 1, 1, 1], 4);
    receive(&mut b, A, heartbeat(2, 4, 3));
    b.applied(LogIndex(4));
    compact(&mut b, 2);
    compact(&mut b, 1);
    assert_eq!(b.status().base, LogIndex(2));
    assert_eq!(b.entry_id(LogIndex(1)), None);
    assert_eq!(b.entry_id(LogIndex(2)), Some(id(1, 2)));
    // Late messages from before the base, one of which has a new entry.
    iterate(&mut b);
    receive(&mut b, A, append(2, (0, 0), 0, &[1]));
    receive(&mut b, A, append(2, (1, 1), 0, &[1, 1, 1, 2]));
    let replies = messages(&iterate(&mut b), A);
    let accepted = Message::AppendReply {
        term: Term(2),
        result: AppendResult::Accepted {
            match_index: LogIndex(5),
        },
    };
    assert_eq!(replies, [accepted]);
    assert_eq!((b.status().last, b.status().dropped), (LogIndex(5), 0));
    // No correct leader sends a message that contradicts the base.
    receive(&mut b, A, append(2, (1, 1), 0, &[2, 2]));
    assert_eq!((b.status().last, b.status().dropped), (LogIndex(5), 1));
}

#[test]
fn a_restart_restores_the_index_and_term_of_the_base() {
    let mut a = restarted_with_base(A, 3, &[1, 1, 2, 2], 3);
    assert!(iterate(&mut a).is_empty(), "the base is applied already");
    let status = a.status();
    assert_eq!((status.base, status.commit), (LogIndex(3), LogIndex(3)));
    assert_eq!((status.last, status.durable), (LogIndex(4), LogIndex(4)));
    assert_eq!(status.matched_by_all, LogIndex(0));
    // With no entries after the base, the base's term still counts in an election.
    let mut a = restarted_with_base(A, 4, &[1, 1, 2, 2], 4);
    receive(
        &mut a,
        B,
        Message::Vote {
            term: Term(3),
            last: id(1, 9),
            by_transfer: false,
        },
    );
    let rejected = Message::VoteReply {
        term: Term(3),
        granted: false,
    };
    assert_eq!(messages(&iterate(&mut a), B), [rejected]);
    elect(&mut a, B);
    assert_eq!(
        (a.status().role, a.status().last),
        (Role::Leader, LogIndex(5))
    );
    accept(&mut a, B, 5);
    assert_eq!(committed(&iterate(&mut a)), Some(5));
}

#[test]
fn a_peer_is_served_from_the_log_as_far_back_as_the_base() {
    let mut config = Config::new(A, vec![A, B, C], 5);
    config.log_cache_bytes_max = 0;
    let mut a = started_with(config, &[1, 1, 1, 1, 1], 5);
    receive(&mut a, B, heartbeat(2, 5, 2));
    a.applied(LogIndex(5));
    compact(&mut a, 2);
    elect(&mut a, B);
    // C has only the entries up to the base.
    reject(&mut a, C, 5, (2, 1, 1));
    iterate(&mut a);
    accept(&mut a, C, 2);
    let requested = iterate(&mut a).into_iter().find_map(|effect| match effect {
        Effect::ReadEntries { from, up_to, .. } => Some((from.0, up_to.0)),
        _ => None,
    });
    assert_eq!(requested, Some((3, 5)));
    let entries = (3..=5).map(|index| entry(index, 1)).collect();
    a.step(Input::EntriesRead { peer: C, entries });
    let sent = messages(&iterate(&mut a), C);
    assert!(matches!(sent.first(), Some(Message::Append { entries, .. }) if entries.len() == 3));
}

#[test]
fn memory_is_flat_under_endless_load() {
    let config = Config::new(A, vec![A, B, C], 5);
    let cache_bytes_max = config.log_cache_bytes_max;
    let mut a = started_with(config, &[1], 1);
    elect(&mut a, B);
    let payload = Bytes::from(vec![7; 1 << 20]);
    let in_memory = |a: &Raft| {
        let held = (1..=a.status().last.0).filter(|&index| a.entry(LogIndex(index)).is_some());
        held.count()
    };
    for _ in 0..100 {
        let index = a
            .propose(EntryKind::Data, payload.clone())
            .expect("a leader");
        iterate(&mut a);
        accept(&mut a, B, index.0);
        accept(&mut a, C, index.0);
        iterate(&mut a);
        a.applied(index);
        assert_eq!(in_memory(&a), 0, "all have {index}");
        compact(&mut a, index.0);
    }
    // C stalls: the cache fills up to its limit, and compacted entries do not come back.
    for _ in 0..100 {
        let index = a
            .propose(EntryKind::Data, payload.clone())
            .expect("a leader");
        iterate(&mut a);
        accept(&mut a, B, index.0);
        iterate(&mut a);
        a.applied(index);
        assert!(in_memory(&a) <= cache_bytes_max >> 20);
    }
    assert_eq!((a.status().base, held_by_all(&a)), (LogIndex(102), 102));
}

#[test]
#[should_panic(expected = "only i3 is durable")]
fn entries_that_are_not_durable_cannot_be_compacted() {
    let mut b = restarted(B, &[1, 1, 1], 3);
    receive(&mut b, A, append(2, (3, 1), 4, &[2]));
    b.take_effects();
    b.applied(LogIndex(4));
    compact(&mut b, 4);
}
