//! The replica with real SQL, in single interleavings that once failed or that a likely mistake
//! would break.

mod attach;
mod batches;
mod capture;
mod checkpoints;
mod confirmation;
mod databases;
mod deferred_begin;
mod deltas;
mod early_begin;
mod exactly_once;
mod follower_memory;
mod follower_reads;
mod format_level;
mod full_disks;
mod large;
mod long_runs;
mod lost_transactions;
mod members;
mod partial_commits;
mod priorities;
mod prune;
mod read_after_write;
mod resuming;
mod secondary_shards;
mod shared_handles;
mod slow_disk;
mod snapshots;
mod surveys;
mod test_node;

use ringlite_entries::payload::{DatabaseAct, encode_act};
use ringlite_raft::{Entry, EntryKind, Message};
use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    EntryId, Error, LogIndex, Reply, RequestId, RowLimit, SessionId, Source, Term, Work,
};
use test_node::{TestNode, heartbeat_reply, next_leader_begins, receive, sql_request};

const INSERT: &str = "INSERT INTO t VALUES (NULL, 'x')";
const WHOLE: RowLimit = RowLimit::Whole { bytes_max: 1 << 20 };

/// Starts an insert of several rows and pauses between two of them, so that it holds the write
/// lock.
fn stream(node: &mut TestNode, session: SessionId) -> RequestId {
    let sql = "INSERT INTO t VALUES (1, 'x'), (2, 'x'), (3, 'x') RETURNING id";
    let first = node.query(session, sql, RowLimit::Batches { bytes: 1 });
    node.confirm();
    match node.reply(first) {
        Ok(Reply::Rows(batch)) => assert!(!batch.complete),
        other => panic!("{other:?}"),
    }
    first
}

fn is_not_leader(node: &mut TestNode, id: RequestId) -> bool {
    matches!(node.reply(id), Err(Error::NotLeader { .. }))
}

#[test]
fn a_writer_unblocked_in_the_iteration_of_a_step_down_does_not_run() {
    let (mut node, first) = TestNode::leading(|config| config.uncommitted_bytes_max = 1);
    let second = node.open(2);
    let written = node.execute(first, INSERT);
    let parked = node.execute(second, INSERT);
    let inputs = [node.persisted(), node.accepted(node.last()), node.deposed()];
    node.handle_inputs(inputs);
    assert!(matches!(node.reply(written), Ok(Reply::Executed(_))));
    assert!(is_not_leader(&mut node, parked));
    assert_eq!(node.rows(), 1, "the rejected write was applied");
}

#[test]
fn a_stream_that_the_step_down_ends_leaves_nothing_behind() {
    let (mut node, session) = TestNode::leading(|_| ());
    stream(&mut node, session);
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert_eq!(node.rows(), 0, "its connection's end has committed it");
}

#[test]
fn a_leader_that_was_rolled_back_and_leads_again_answers_reads() {
    let (mut node, session) = TestNode::leading(|_| ());
    let (id, request_input) = node.new_request(session, sql_request(INSERT));
    let inputs = [request_input, node.deposed()];
    node.handle_inputs(inputs);
    assert!(is_not_leader(&mut node, id));
    node.win();
    let session = node.open(2);
    let read = node.query(session, "SELECT id FROM t", WHOLE);
    node.confirm();
    assert!(matches!(node.reply(read), Ok(Reply::Rows(batch)) if batch.rows.is_empty()));
}

/// An entry that needs no disk space.
fn drop_entry(index: u64, term: u64) -> Entry {
    let database = ringlite_types::DatabaseId(LogIndex(99));
    Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Data,
        payload: encode_act(&DatabaseAct::Drop { database }),
    }
}

#[test]
fn a_follower_starts_to_write_new_entries_before_it_applies_committed_ones() {
    let mut node = TestNode::new(|_| ());
    let entry = |index| drop_entry(index, 1);
    let append = |prev: u64, commit, entries| {
        let message = Message::Append {
            term: Term(1),
            prev: EntryId {
                term: Term(u64::from(prev > 0)),
                index: LogIndex(prev),
            },
            commit: LogIndex(commit),
            matched_by_all: LogIndex(0),
            entries,
        };
        receive(2, message)
    };
    node.iterate_once([append(0, 0, vec![entry(1)])]);
    let has_work = node.iterate_once([append(1, 1, vec![entry(2)])]);
    assert_eq!(node.appends.len(), 2);
    assert!(has_work);
    assert_eq!(node.replica().status().applied, LogIndex(0));
    // The next iteration applies it first.
    node.iterate_once([]);
    assert_eq!(node.replica().status().applied, LogIndex(1));
    // With no entries to write, it is applied immediately.
    assert!(!node.iterate_once([append(2, 2, vec![])]));
    assert_eq!(node.replica().status().applied, LogIndex(2));
}

#[test]
fn records_truncated_in_their_iteration_do_not_carry_its_commit_index() {
    let mut node = TestNode::new(|_| ());
    let append = |from, prev_index, commit, entries: Vec<Entry>| {
        let term = entries[0].term;
        let message = Message::Append {
            term,
            prev: EntryId {
                term: Term(u64::from(prev_index > 0)),
                index: LogIndex(prev_index),
            },
            commit: LogIndex(commit),
            matched_by_all: LogIndex(0),
            entries,
        };
        receive(from, message)
    };
    // A node that has stalled finds the messages of two leaders.
    node.handle_inputs([
        append(2, 0, 0, vec![drop_entry(1, 1), drop_entry(2, 1)]),
        append(3, 1, 2, vec![drop_entry(2, 2)]),
    ]);
    let commits: Vec<_> = node
        .appends
        .iter()
        .map(|append| (append.entries.len(), append.commit.0))
        .collect();
    // With 2 in the first append, a crash between the two would commit the truncated entry.
    assert_eq!(commits, [(2, 1), (1, 2)]);
}

#[test]
fn a_script_that_begins_another_transaction_has_to_be_confirmed_again() {
    for script in ["ROLLBACK; BEGIN", "COMMIT; BEGIN;", "ROLLBACK; SAVEPOINT s"] {
        let (mut node, session) = TestNode::leading(|_| ());
        let begun = node.execute(session, "BEGIN");
        node.confirm();
        node.reply(begun).unwrap();
        let first = node.query(session, "SELECT id FROM t", WHOLE);
        node.confirm();
        node.reply(first).unwrap();
        let second = node.query(session, "SELECT id FROM t", WHOLE);
        assert!(node.answer(second).is_some(), "the same snapshot");
        let again = node.execute(session, script);
        node.confirm();
        node.reply(again).unwrap();
        // A new leader may have committed something since.
        let third = node.query(session, "SELECT id FROM t", WHOLE);
        assert!(node.answer(third).is_none(), "{script}: a stale read");
        node.confirm();
        node.reply(third).unwrap();
    }
}

#[test]
fn reads_after_a_script_ends_its_transaction_need_a_confirmation() {
    let (mut node, session) = TestNode::leading(|_| ());
    node.execute(session, "BEGIN");
    node.query(session, "SELECT id FROM t", WHOLE);
    node.confirm();
    let after = node.execute(session, "ROLLBACK; UPDATE t SET data = 'y' WHERE id = 77");
    assert!(
        node.answer(after).is_none(),
        "it reveals that there is no row 77"
    );
    node.confirm();
    node.reply(after).unwrap();
}

#[test]
fn a_stream_that_idled_too_long_is_not_reported_as_rolled_back() {
    for is_deposed in [false, true] {
        let (mut node, session) = TestNode::leading(|config| config.write_idle_ticks = 3);
        let other = node.open(2);
        stream(&mut node, session);
        node.execute(other, INSERT);
        node.wait(4);
        node.commit_all();
        node.commit_all();
        assert_eq!(node.rows(), 4, "SQLite commits it");
        if is_deposed {
            let deposed = node.deposed();
            node.handle_inputs([deposed]);
        }
        let (id, request_input) = node.new_request(session, Request::Sql(Work::Continue));
        node.handle_inputs([request_input]);
        assert_eq!(node.reply(id), Err(Error::OutcomeUnknown));
    }
}

#[test]
fn a_session_is_not_idle_while_a_leadership_transfer_delays_its_request() {
    let (mut node, session) = TestNode::leading(|config| config.write_idle_ticks = 3);
    let other = node.open(2);
    stream(&mut node, session);
    node.execute(other, INSERT);
    // The other node never takes over.
    node.handle_inputs([Input::TransferLeadership]);
    let (id, request_input) = node.new_request(session, Request::Sql(Work::Continue));
    node.handle_inputs([request_input]);
    while node.replica().is_transferring_leadership() {
        node.wait(1);
    }
    node.commit_all();
    assert!(matches!(node.reply(id), Ok(Reply::Rows(_))));
}

#[test]
fn a_rollback_is_reported_to_a_request_whose_reply_is_awaited() {
    let (mut node, session) = TestNode::leading(|config| config.write_idle_ticks = 3);
    let other = node.open(2);
    node.execute(session, "BEGIN IMMEDIATE");
    node.confirm();
    node.wait(20);
    let unblocked = node.execute(session, "SELECT 1 WHERE 0");
    node.confirm();
    node.reply(unblocked).unwrap();
    node.execute(other, INSERT);
    node.wait(4);
    let (passing, request_input) = node.new_request(session, Request::Sql(Work::Interrupt));
    node.handle_inputs([request_input]);
    node.confirm();
    assert_eq!(node.reply(passing), Ok(Reply::Done));
    let commit = node.execute(session, "COMMIT");
    let reported = node.reply(commit).unwrap_err();
    assert!(
        reported.to_string().contains("idled too long"),
        "{reported}"
    );
}

#[test]
fn a_commit_caused_by_closing_a_session_reaches_the_log() {
    let (mut node, session) = TestNode::leading(|_| ());
    stream(&mut node, session);
    let before = node.last();
    node.handle_inputs([Input::SessionClosed { session }]);
    assert_eq!(node.rows(), 3, "SQLite commits it");
    assert_eq!(node.last(), before.next());
}

#[test]
fn a_parked_request_is_answered_when_its_session_is_closed() {
    let (mut node, first) = TestNode::leading(|_| ());
    let second = node.open(2);
    node.execute(first, "BEGIN IMMEDIATE");
    let parked = node.execute(second, INSERT);
    assert!(node.answer(parked).is_none());
    node.handle_inputs([Input::SessionClosed { session: second }]);
    assert!(node.reply(parked).is_err());
}

#[test]
fn digests_that_wait_are_bounded() {
    let (mut node, _) = TestNode::leading(|_| ());
    let new_request = |serial| Input::DigestRequested {
        id: RequestId {
            session: SessionId(77),
            serial,
        },
        database: "app".into(),
        index_min: LogIndex(1_000_000),
    };
    let waiting_max = ringlite_replica::DIGESTS_WAITING_MAX as u64;
    for serial in 0..waiting_max + 3 {
        node.handle_inputs([new_request(serial)]);
    }
    for serial in 0..waiting_max + 3 {
        let id = RequestId {
            session: SessionId(77),
            serial,
        };
        match node.answer(id) {
            None => assert!(serial < waiting_max),
            Some(Err(Error::Busy { .. })) => assert!(serial >= waiting_max),
            other => panic!("{serial}: {other:?}"),
        }
    }
}

/// A crash would leave a file with pages of an entry that the restart does not know to be
/// committed.
#[test]
fn a_commit_during_the_announcement_of_a_checkpoint_is_not_part_of_it() {
    for wal_bytes_max in [1, 1 << 20] {
        let (mut node, session) = TestNode::leading(|config| {
            config.checkpoint_bytes = 1;
            config.wal_bytes_max = wal_bytes_max;
        });
        node.saves_slowly = true;
        let mut saved = 0;
        for _ in 0..40 {
            node.execute(session, INSERT);
            node.commit_all();
            node.handle_inputs([Input::Tick]);
            if std::mem::take(&mut node.is_saving) {
                node.handle_inputs([Input::ManifestSaved]);
                saved += 1;
            }
        }
        assert!(saved > 10, "only {saved} manifests");
    }
}

/// All inputs arrive in one iteration, as after a stall.
#[test]
fn a_write_that_the_next_leaders_have_replaced_is_not_acknowledged() {
    let (mut node, session) = TestNode::leading(|config| config.wal_bytes_max = 3 * 4096);
    let last = EntryId {
        term: Term(node.replica().status().term),
        index: node.last(),
    };
    let written = node.execute(session, INSERT);
    node.handle_inputs([Input::Tick]);
    let next = |entry: EntryId| EntryId {
        term: entry.term.next(),
        index: entry.index.next(),
    };
    let append = |from, prev: EntryId| {
        let EntryId { term, index } = next(prev);
        let entry = Entry {
            term,
            index,
            kind: EntryKind::Noop,
            payload: bytes::Bytes::new(),
        };
        let message = Message::Append {
            term,
            prev,
            commit: prev.index,
            matched_by_all: LogIndex::ZERO,
            entries: vec![entry],
        };
        receive(from, message)
    };
    let first = append(2, last);
    let second = append(3, next(last));
    let ticks = std::iter::repeat_with(|| Input::Tick).take(5);
    node.handle_inputs([first, second].into_iter().chain(ticks));
    assert_eq!(node.reply(written), Err(Error::OutcomeUnknown));
    assert_eq!(node.rows(), 0);
}

/// The round proves that this node led after those requests arrived, but proves nothing for later
/// ones.
#[test]
fn an_early_round_covers_only_the_requests_that_had_arrived() {
    let (mut node, session) = TestNode::leading(|_| ());
    let other = node.open(2);
    let rounds = |node: &TestNode| {
        let is_heartbeat = |message: &&Message| matches!(message, Message::Heartbeat { .. });
        node.sent.iter().filter(is_heartbeat).count()
    };
    node.sent.clear();
    let select = || {
        let source = Source::text("SELECT id FROM t", Vec::new());
        let limit = WHOLE;
        Request::Sql(Work::Query { source, limit })
    };
    let (read, request_input) = node.new_request(session, select());
    assert!(node.iterate_once([request_input]), "it has still to run");
    assert_eq!(rounds(&node), 2, "one to each of the others");
    let (late, request_input) = node.new_request(other, select());
    node.handle_inputs([request_input]);
    assert_eq!(rounds(&node), 2, "the late one waits for that round");
    let first = node.sent.iter().find_map(|message| match message {
        Message::Heartbeat { round, .. } => Some(*round),
        _ => None,
    });
    let term = Term(node.replica().status().term);
    let round = first.expect("a heartbeat");
    node.handle_inputs([receive(2, heartbeat_reply(term, round, u64::MAX))]);
    assert!(matches!(node.reply(read), Ok(Reply::Rows(_))));
    assert!(node.answer(late).is_none());
    assert_eq!(rounds(&node), 4, "one more, for the late one alone");
    node.confirm();
    assert!(matches!(node.reply(late), Ok(Reply::Rows(_))));
}
