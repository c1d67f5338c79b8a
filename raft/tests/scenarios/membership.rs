//! Adding and removing members, and changing their roles.

use crate::script::{
    A, B, C, accept, append, committed, elect, id, iterate, messages, receive, restarted,
    started_with, tick_until,
};
use bytes::Bytes;
use ringlite_raft::{
    ChangeError, Config, Configuration, Effect, Entry, EntryId, EntryKind, FormatLevel, Input,
    LogIndex, Member, MemberRole, Membership, MembershipChange, Message, Mode, NodeId, Raft,
    RestoredLog, Role, Term,
};

const D: NodeId = NodeId(4);

fn add(id: NodeId, role: MemberRole) -> MembershipChange {
    let context = Bytes::from_static(b"somewhere");
    MembershipChange::Add { id, role, context }
}

fn promote(id: NodeId) -> MembershipChange {
    let role = MemberRole::Voter;
    MembershipChange::SetRole { id, role }
}

/// A leads A, B and C in term 2, and its no-op at index 2 is committed.
fn serving() -> Raft {
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    accept(&mut a, B, 2);
    accept(&mut a, C, 2);
    iterate(&mut a);
    assert!(a.status().serving);
    a
}

fn roles(raft: &Raft) -> Vec<(u64, MemberRole)> {
    let members = raft.configuration().members().iter();
    members.map(|member| (member.id.0, member.role)).collect()
}

fn configuration_entry(index: u64, term: u64, members: &[(u64, MemberRole)]) -> Entry {
    let members = members.iter().map(|&(id, role)| Member {
        id: NodeId(id),
        role,
        context: Bytes::new(),
    });
    let configuration = Configuration::new(members.collect()).expect("a configuration");
    Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Configuration,
        payload: configuration.encode(),
    }
}

#[test]
fn a_standby_gets_the_log_and_counts_for_nothing_until_it_is_promoted() {
    let mut a = serving();
    let index = a.change_membership(&add(D, MemberRole::Standby));
    assert_eq!(index, Ok(LogIndex(3)));
    let effects = iterate(&mut a);
    let changed = Effect::ConfigurationChanged { index: LogIndex(3) };
    assert!(effects.contains(&changed), "it takes effect immediately");
    assert!(!messages(&effects, D).is_empty(), "the log is sent to it");
    let again = a.change_membership(&promote(D));
    let in_progress = ChangeError::InProgress { index: LogIndex(3) };
    assert_eq!(again, Err(in_progress));
    accept(&mut a, D, 3);
    assert_eq!(a.status().commit, LogIndex(2), "a standby commits nothing");
    accept(&mut a, B, 3);
    assert_eq!(a.status().commit, LogIndex(3));
    assert_eq!(a.change_membership(&promote(D)), Ok(LogIndex(4)));
    iterate(&mut a);
    // Four voters: a majority has three members.
    accept(&mut a, D, 4);
    assert_eq!(a.status().commit, LogIndex(3));
    accept(&mut a, C, 4);
    assert_eq!(a.status().commit, LogIndex(4));
    let voters: Vec<NodeId> = a.configuration().voters().collect();
    assert_eq!(voters, [A, B, C, D]);
    let before = a.configuration_at(LogIndex(2)).expect("in the log");
    assert_eq!(before.role(D), None);
}

#[test]
fn a_spare_receives_heartbeats_but_no_log() {
    let mut a = serving();
    a.change_membership(&add(D, MemberRole::Spare))
        .expect("a valid change");
    assert!(messages(&iterate(&mut a), D).is_empty());
    accept(&mut a, B, 3);
    for _ in 0..5 {
        a.step(Input::Tick);
    }
    let received = messages(&iterate(&mut a), D);
    assert!(
        matches!(
            received.as_slice(),
            [Message::Heartbeat {
                commit: LogIndex(0),
                ..
            }]
        ),
        "{received:?}"
    );
    let role = MemberRole::Standby;
    a.change_membership(&MembershipChange::SetRole { id: D, role })
        .expect("another role");
    let received = messages(&iterate(&mut a), D);
    assert!(
        matches!(received.as_slice(), [Message::Append { .. }]),
        "{received:?}"
    );
}

#[test]
fn a_leader_makes_no_change_before_an_entry_of_its_term_is_committed() {
    // Ongaro, raft-dev 2015: without this rule, two leaders may each commit a change with disjoint
    // quorums.
    let mut a = restarted(A, &[1], 1);
    elect(&mut a, B);
    let change = add(D, MemberRole::Standby);
    assert_eq!(a.change_membership(&change), Err(ChangeError::NotServing));
    accept(&mut a, B, 2);
    assert_eq!(a.change_membership(&change), Ok(LogIndex(3)));
    let mut b = restarted(B, &[1], 1);
    let rejected = b.change_membership(&change).expect_err("a follower");
    assert_eq!(rejected.to_string(), "this node is not the leader");
}

#[test]
fn a_member_that_lags_or_is_silent_is_not_promoted() {
    let mut config = Config::new(A, vec![A, B, C], 5);
    config.lag_entries_max = 2;
    let mut a = started_with(config, &[1], 1);
    elect(&mut a, B);
    accept(&mut a, B, 2);
    a.change_membership(&add(D, MemberRole::Standby))
        .expect("a valid change");
    iterate(&mut a);
    accept(&mut a, B, 3);
    let lagging = a
        .change_membership(&promote(D))
        .expect_err("it has nothing");
    assert_eq!(
        lagging.to_string(),
        "the member cannot be made a voter: n4 has the log only up to i0 of i3: let it catch up \
         first"
    );
    accept(&mut a, D, 1);
    for _ in 0..25 {
        a.step(Input::Tick);
        accept(&mut a, B, 3);
    }
    let silent = a.change_membership(&promote(D)).expect_err("it is gone");
    assert!(silent.to_string().contains("not responded for 25 ticks"));
    accept(&mut a, D, 1);
    assert_eq!(a.change_membership(&promote(D)), Ok(LogIndex(4)));
}

/// A quorum of two voters needs both. Without the new one nothing could be committed, including an
/// entry that it may itself be waiting for.
#[test]
fn a_member_that_has_never_responded_is_not_promoted() {
    let mut a = serving();
    a.change_membership(&add(D, MemberRole::Standby))
        .expect("a valid change");
    iterate(&mut a);
    accept(&mut a, B, 3);
    assert!(matches!(
        a.change_membership(&promote(D)),
        Err(ChangeError::Unfit(_))
    ));
    accept(&mut a, D, 1);
    assert_eq!(a.change_membership(&promote(D)), Ok(LogIndex(4)));
}

#[test]
fn a_truncated_change_is_reverted() {
    use MemberRole::{Standby, Voter};
    let mut b = restarted(B, &[1], 1);
    let mut message = append(2, (1, 1), 1, &[2, 2]);
    let added = [(1, Voter), (2, Voter), (3, Voter), (4, Standby)];
    if let Message::Append { entries, .. } = &mut message {
        entries[1] = configuration_entry(3, 2, &added);
    }
    receive(&mut b, A, message);
    let effects = iterate(&mut b);
    assert!(effects.contains(&Effect::ConfigurationChanged { index: LogIndex(3) }));
    assert_eq!(roles(&b), added);
    // C leads term 3 and does not have the change.
    receive(&mut b, C, append(3, (2, 2), 2, &[3]));
    let effects = iterate(&mut b);
    assert!(effects.contains(&Effect::ConfigurationChanged { index: LogIndex(0) }));
    assert_eq!(roles(&b), added[..3]);
}

#[test]
fn an_invalid_configuration_is_dropped_before_it_reaches_the_log() {
    let mut b = restarted(B, &[1], 1);
    let mut message = append(2, (1, 1), 1, &[2, 2]);
    if let Message::Append { entries, .. } = &mut message {
        entries[1].kind = EntryKind::Configuration;
    }
    receive(&mut b, A, message);
    assert_eq!((b.status().last, b.status().dropped), (LogIndex(1), 1));
}

#[test]
fn a_leader_that_removes_itself_transfers_leadership_after_the_commit() {
    let mut a = serving();
    a.change_membership(&MembershipChange::Remove { id: A })
        .expect("two others stay");
    iterate(&mut a);
    // Both remaining voters are needed, and the leader is not one of them (thesis, 4.2.2).
    accept(&mut a, B, 3);
    assert_eq!(
        (a.status().commit, a.status().role),
        (LogIndex(2), Role::Leader)
    );
    accept(&mut a, C, 3);
    let effects = iterate(&mut a);
    assert_eq!(committed(&effects), Some(3));
    assert_eq!(
        (a.status().role, a.status().membership),
        (Role::Follower, Membership::Removed)
    );
    let sent = messages(&effects, B);
    assert!(
        matches!(
            sent.as_slice(),
            [
                Message::Heartbeat {
                    commit: LogIndex(3),
                    ..
                },
                Message::TimeoutNow { term: Term(2) }
            ]
        ),
        "{sent:?}"
    );
    for _ in 0..500 {
        a.step(Input::Tick);
    }
    assert_eq!(
        (a.status().role, a.status().term),
        (Role::Follower, Term(2))
    );
}

#[test]
fn a_removed_node_is_notified_and_stops_campaigning() {
    // C was down when it was removed.
    let mut a = serving();
    a.change_membership(&MembershipChange::Remove { id: C })
        .expect("two others stay");
    iterate(&mut a);
    accept(&mut a, B, 3);
    let sent = messages(&iterate(&mut a), C);
    assert!(
        matches!(sent.as_slice(), [Message::Removed { .. }]),
        "notified immediately: {sent:?}"
    );
    let mut c = restarted(C, &[1], 1);
    let requested = messages(&tick_until(&mut c, Role::PreCandidate), A);
    receive(&mut a, C, requested[0].clone());
    for response in messages(&iterate(&mut a), C) {
        receive(&mut c, A, response);
    }
    assert_eq!(
        (c.status().membership, c.status().role),
        (Membership::Removed, Role::Follower)
    );
    for _ in 0..500 {
        c.step(Input::Tick);
    }
    let effects = iterate(&mut c);
    assert!(messages(&effects, A).is_empty() && messages(&effects, B).is_empty());
    assert_eq!(a.status().role, Role::Leader);
}

#[test]
fn a_member_ignores_a_stale_removal_notice() {
    use MemberRole::{Standby, Voter};
    let mut d = Config::new(D, Vec::new(), 5);
    d.bootstrap = Configuration::default();
    let mut d = Raft::new(d, Default::default(), RestoredLog::default()).expect("a joiner");
    assert_eq!(d.status().membership, Membership::Outside);
    for _ in 0..200 {
        d.step(Input::Tick);
    }
    assert_eq!(d.status().role, Role::Follower, "it waits to be added");
    assert!(iterate(&mut d).is_empty());
    let mut message = append(2, (0, 0), 0, &[1, 2, 2]);
    let added = [(1, Voter), (2, Voter), (3, Voter), (4, Standby)];
    if let Message::Append { entries, .. } = &mut message {
        entries[2] = configuration_entry(3, 2, &added);
    }
    receive(&mut d, A, message);
    iterate(&mut d);
    assert_eq!(d.status().membership, Membership::Member(Standby));
    let removed = |commit, term| Message::Removed {
        term: Term(2),
        commit: id(term, commit),
    };
    receive(&mut d, B, removed(2, 2));
    assert_eq!(d.status().membership, Membership::Member(Standby));
    // A standby without a leader probes the members, and gets a response if it was removed.
    for _ in 0..200 {
        d.step(Input::Tick);
    }
    assert!(!messages(&iterate(&mut d), B).is_empty());
    receive(&mut d, B, removed(9, 2));
    assert_eq!(d.status().membership, Membership::Removed);
}

#[test]
fn a_restart_knows_its_members_from_the_base_and_the_log() {
    use MemberRole::{Standby, Voter};
    let at_base = Configuration::of_voters([A, B]).expect("two voters");
    let entry = configuration_entry(4, 2, &[(1, Voter), (2, Voter), (3, Standby)]);
    let log = || RestoredLog {
        base: id(2, 3),
        runs: vec![ringlite_raft::TermRun {
            first: LogIndex(4),
            term: Term(2),
        }],
        last: LogIndex(4),
        commit: LogIndex(4),
        configuration: at_base.clone(),
        configurations: vec![entry.clone()],
        ..RestoredLog::default()
    };
    let hard_state = ringlite_raft::HardState {
        term: Term(2),
        vote: None,
    };
    let config = || Config::new(A, vec![A, B, C], 5);
    let a = Raft::new(config(), hard_state, log()).expect("a valid initial state");
    assert_eq!(roles(&a), [(1, Voter), (2, Voter), (3, Standby)]);
    assert_eq!(a.configuration_at(LogIndex(3)), Some(&at_base));
    assert_eq!(a.status().configuration_index, LogIndex(4));
    let check = |change: fn(&mut RestoredLog), text: &str| {
        let mut log = log();
        change(&mut log);
        let error = Raft::new(config(), hard_state, log).expect_err(text);
        assert_eq!(error.to_string(), text);
    };
    check(
        |log| log.configurations[0].index = LogIndex(3),
        "the entry at i3 is not a configuration of this log",
    );
    check(
        |log| log.configurations[0].payload = Bytes::from_static(b"x"),
        "the configuration at i4 cannot be restored: invalid configuration: the field \"header\" \
         is wrong",
    );
}

fn raised_entry(index: u64, level: u16) -> Entry {
    let voters = Configuration::of_voters([A, B, C]).expect("three voters");
    let raised = voters.with_format_level(FormatLevel(level));
    Entry {
        payload: raised.encode(),
        ..configuration_entry(index, 2, &[(1, MemberRole::Voter)])
    }
}

#[test]
fn raising_the_format_level_works_like_a_membership_change() {
    let mut a = serving();
    let newest = FormatLevel::NEWEST;
    assert_eq!(
        a.raise_format_level(newest, bytes::Bytes::new()),
        Ok(LogIndex(3))
    );
    iterate(&mut a);
    assert_eq!(
        a.configuration().format_level(),
        newest,
        "it takes effect immediately"
    );
    let change = add(D, MemberRole::Spare);
    let in_progress = ChangeError::InProgress { index: LogIndex(3) };
    assert_eq!(a.change_membership(&change), Err(in_progress));
    accept(&mut a, B, 3);
    assert_eq!(a.change_membership(&change), Ok(LogIndex(4)));
    assert_eq!(a.configuration().format_level(), newest);
    let before = a.configuration_at(LogIndex(2)).expect("in the log");
    assert_eq!(before.format_level(), FormatLevel(0));
}

/// This node might be unable to read the entries after such a configuration.
#[test]
fn a_log_of_a_higher_format_level_is_rejected() {
    let mut config = Config::new(B, vec![A, B, C], 5);
    config.format_level_max = FormatLevel(1);
    let mut b = started_with(config.clone(), &[1], 1);
    let raise = |level| {
        let mut message = append(2, (1, 1), 1, &[2, 2]);
        if let Message::Append { entries, .. } = &mut message {
            entries[1] = raised_entry(3, level);
        }
        message
    };
    receive(&mut b, A, raise(2));
    assert!(messages(&iterate(&mut b), A).is_empty());
    assert_eq!(b.status().last, LogIndex(1));
    receive(&mut b, A, raise(1));
    iterate(&mut b);
    assert_eq!(b.status().last, LogIndex(3));
    assert_eq!(b.configuration().format_level(), FormatLevel(1));
    let hard_state = ringlite_raft::HardState {
        term: Term(2),
        vote: None,
    };
    let restart = |level| {
        let log = RestoredLog {
            runs: vec![ringlite_raft::TermRun {
                first: LogIndex(1),
                term: Term(2),
            }],
            last: LogIndex(1),
            tail: vec![raised_entry(1, level)],
            ..RestoredLog::default()
        };
        Raft::new(config.clone(), hard_state, log)
    };
    assert!(restart(1).is_ok());
    let rejection = restart(2).expect_err("a newer log").to_string();
    assert!(
        rejection.contains("the log is at format level 2"),
        "{rejection}"
    );
}

#[test]
fn a_snapshot_replaces_the_log() {
    let mut b = restarted(B, &[1, 1, 2], 1);
    let base = |index, term| id(term, index);
    let rejected = |b: &mut Raft, base: EntryId| {
        let error = b.begin_install(base).expect_err("a rejection");
        error.to_string()
    };
    assert_eq!(
        rejected(&mut b, base(3, 2)),
        "this node already has the log up to i3"
    );
    assert_eq!(
        rejected(&mut b, base(1, 1)),
        "this node already has the log up to i1"
    );
    assert!(rejected(&mut b, base(9, 5)).contains("not yet durable"));
    let heartbeat = Message::Heartbeat {
        term: Term(5),
        commit: LogIndex(0),
        matched_by_all: LogIndex(0),
        round: 1,
    };
    receive(&mut b, A, heartbeat);
    assert!(
        rejected(&mut b, base(9, 5)).contains("not yet durable"),
        "not written yet"
    );
    iterate(&mut b);
    assert_eq!(b.begin_install(base(9, 5)), Ok(()));
    // Entries that are about to be discarded are not acknowledged.
    receive(&mut b, A, append(5, (3, 2), 1, &[5]));
    assert!(messages(&iterate(&mut b), A).is_empty());
    let configuration = Configuration::of_voters([A, B, D]).expect("three voters");
    b.step(Input::Installed {
        base: base(9, 5),
        configuration: configuration.clone(),
    });
    b.check_invariants();
    let status = b.status();
    assert_eq!(
        (status.base, status.last, status.commit),
        (LogIndex(9), LogIndex(9), LogIndex(9))
    );
    assert_eq!((status.durable, status.term), (LogIndex(9), Term(5)));
    assert_eq!(b.configuration(), &configuration);
    let effects = iterate(&mut b);
    assert!(effects.contains(&Effect::ConfigurationChanged { index: LogIndex(9) }));
    receive(&mut b, A, append(5, (9, 5), 10, &[5]));
    assert_eq!(committed(&iterate(&mut b)), Some(10));
}

#[test]
fn a_peer_whose_entries_cannot_be_read_gets_a_snapshot() {
    let mut config = Config::new(A, vec![A, B, C], 5);
    config.log_cache_bytes_max = 0;
    let mut a = started_with(config, &[1, 1, 1], 3);
    a.applied(LogIndex(3));
    elect(&mut a, B);
    accept(&mut a, C, 1);
    let mut reads = 0;
    let mut requested = false;
    for _ in 0..100 {
        let effects = iterate(&mut a);
        requested |= effects.contains(&Effect::SendSnapshot { peer: C });
        for effect in effects {
            if let Effect::ReadEntries { peer, .. } = effect {
                reads += 1;
                let entries = Vec::new();
                a.step(Input::EntriesRead { peer, entries });
            }
        }
        accept(&mut a, C, 1);
        a.step(Input::Tick);
    }
    assert_eq!((reads, requested), (20, true));
    let mode = a.peers().find(|peer| peer.id == C).map(|peer| peer.mode);
    assert_eq!(mode, Some(Mode::Snapshot));
}

#[test]
fn a_leader_whose_own_demotion_is_not_committed_can_be_elected_again() {
    // The simulator found this case: A and B are voters, and A demotes itself and crashes before B
    // has the entry. B's log is shorter, so A does not vote for it, and A is no longer a voter
    // according to its own log. If A did not campaign either, there would never be a leader again
    // (thesis, figure 4.6).
    use MemberRole::{Standby, Voter};
    let mut a = Raft::new(
        Config::new(A, vec![A, B], 5),
        ringlite_raft::HardState {
            term: Term(1),
            vote: None,
        },
        RestoredLog {
            runs: vec![ringlite_raft::TermRun {
                first: LogIndex(1),
                term: Term(1),
            }],
            last: LogIndex(2),
            commit: LogIndex(1),
            tail: vec![configuration_entry(2, 1, &[(1, Standby), (2, Voter)])],
            ..RestoredLog::default()
        },
    )
    .expect("a valid initial state");
    tick_until(&mut a, Role::PreCandidate);
    let granted = true;
    let term = Term(2);
    receive(&mut a, B, Message::PreVoteReply { term, granted });
    iterate(&mut a);
    assert_eq!(
        a.status().role,
        Role::Candidate,
        "its own vote is not needed"
    );
    receive(&mut a, B, Message::VoteReply { term, granted });
    assert_eq!(a.status().role, Role::Leader);
    iterate(&mut a);
    accept(&mut a, B, 3);
    let effects = iterate(&mut a);
    assert_eq!(
        (a.status().commit, a.status().role),
        (LogIndex(3), Role::Follower)
    );
    assert!(messages(&effects, B).contains(&Message::TimeoutNow { term }));
}

/// A node with an empty log replays the configurations of an earlier node with its id.
#[test]
fn a_node_does_not_campaign_as_its_predecessor() {
    let role_as = |context: &'static [u8; 8]| {
        let mut config = Config::new(A, Vec::new(), 1);
        config.own_context = Some(ringlite_raft::ContextMark {
            offset: 0,
            bytes: *b"new node",
        });
        let sole_voter = Member {
            id: A,
            role: MemberRole::Voter,
            context: Bytes::from_static(context),
        };
        config.bootstrap = Configuration::new(vec![sole_voter]).unwrap();
        let hard_state = ringlite_raft::HardState::default();
        let mut raft = Raft::new(config, hard_state, RestoredLog::default()).unwrap();
        for _ in 0..200 {
            raft.step(Input::Tick);
            iterate(&mut raft);
        }
        (raft.role(), raft.status().membership)
    };
    assert_eq!(role_as(b"old node"), (Role::Follower, Membership::Outside));
    let voter = Membership::Member(MemberRole::Voter);
    assert_eq!(role_as(b"new node"), (Role::Leader, voter));
}
