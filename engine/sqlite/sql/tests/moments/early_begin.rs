//! The reply to a lone `BEGIN IMMEDIATE` leaves before its snapshot is committed, and confirms
//! nothing.

use std::sync::Arc;

use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{Batch, BatchStatement, BatchUse, RequestId, SessionId, SessionOptions, Work};

use super::long_runs::LONG_INSERT;
use super::test_node::{TestNode, WorkerStop};
use super::{INSERT, WHOLE, is_not_leader};

const BEGIN: &str = "BEGIN IMMEDIATE";

type Sender = fn(&mut TestNode, SessionId, &str) -> RequestId;

fn query(node: &mut TestNode, session: SessionId, sql: &str) -> RequestId {
    node.query(session, sql, WHOLE)
}

/// As a Hrana stream does.
fn batch(node: &mut TestNode, session: SessionId, sql: &str) -> RequestId {
    let statement = BatchStatement {
        sql: sql.into(),
        ..BatchStatement::default()
    };
    let batch = Batch {
        keeps_transaction: true,
        ..Batch::new(Arc::new([statement]), BatchUse::Both)
    };
    let (request, input) = node.new_request(session, Request::Sql(Work::Batch(batch)));
    node.handle_inputs([input]);
    request
}

/// A session, after another one has inserted a row that is not committed.
fn after_uncommitted_insert(options: SessionOptions) -> (TestNode, SessionId) {
    let (mut node, writer) = TestNode::leading(|_| ());
    let session = node.open_with(options, 2, "app");
    node.execute(writer, INSERT);
    (node, session)
}

fn begun_early(send: Sender) -> (TestNode, SessionId) {
    let (mut node, session) = after_uncommitted_insert(SessionOptions::default());
    let begin = send(&mut node, session, BEGIN);
    node.reply(begin).unwrap();
    (node, session)
}

/// Checks that only the commit of the entries in flight releases the reply.
fn assert_waits_for_commit(node: &mut TestNode, request: RequestId, what: &str) {
    node.confirm();
    assert!(node.answer(request).is_none(), "{what}");
    (0..3).for_each(|_| node.commit_all());
    node.confirm();
    assert!(node.answer(request).is_some(), "{what}");
}

#[test]
fn whatever_follows_waits_for_the_commit() {
    for send in [TestNode::execute, query, batch] {
        for next in [
            "SELECT count(*) FROM t",
            "SELECT 1",
            "DELETE FROM t",
            INSERT,
            "INSERT INTO t VALUES (1, 'a duplicate')",
            "INSERT OR ROLLBACK INTO t VALUES (1, 'a duplicate')",
            "SELECT * FROM missing",
            "PRAGMA schema_version",
            BEGIN,
            "COMMIT",
        ] {
            let (mut node, session) = begun_early(send);
            let request = send(&mut node, session, next);
            assert_waits_for_commit(&mut node, request, next);
        }
    }
}

#[test]
fn the_next_statement_needs_its_own_confirmation() {
    let (mut node, session) = begun_early(TestNode::execute);
    node.commit_all();
    let first = query(&mut node, session, "SELECT id FROM t");
    assert!(node.answer(first).is_none());
    node.confirm();
    node.reply(first).unwrap();
    let second = query(&mut node, session, "SELECT id FROM t");
    node.reply(second).unwrap();
}

#[test]
fn a_row_that_is_lost_with_the_leadership_is_not_revealed() {
    let (mut node, session) = begun_early(TestNode::execute);
    let read = query(&mut node, session, "SELECT id FROM t");
    let deposed = node.deposed();
    node.handle_inputs([deposed]);
    assert!(is_not_leader(&mut node, read));
}

#[test]
fn it_is_early_after_a_wait_for_the_lock() {
    let (mut node, first) = TestNode::leading(|_| ());
    let second = node.open(2);
    node.execute(first, "BEGIN; INSERT INTO t VALUES (1, 'x')");
    let begin = node.execute(second, " begin immediate transaction; ");
    assert!(node.answer(begin).is_none());
    let commit = node.execute(first, "COMMIT");
    assert!(node.answer(commit).is_none());
    node.reply(begin).unwrap();
    let read = query(&mut node, second, "SELECT id FROM t");
    assert_waits_for_commit(&mut node, read, "the read");
}

#[test]
fn it_waits_with_another_statement_and_in_a_session_that_may_borrow_its_connection() {
    for (options, sql) in [
        (SessionOptions::default(), "BEGIN IMMEDIATE; DELETE FROM t"),
        (SessionOptions::default(), "BEGIN IMMEDIATE;END"),
        (SessionOptions::TRANSACTION, BEGIN),
    ] {
        let (mut node, session) = after_uncommitted_insert(options);
        let begin = node.execute(session, sql);
        assert_waits_for_commit(&mut node, begin, sql);
    }
}

#[test]
fn it_does_not_reveal_the_rowid_of_the_sessions_own_uncommitted_write() {
    let (mut node, session) = TestNode::leading(|_| ());
    node.execute(session, INSERT);
    let begin = node.execute(session, BEGIN);
    assert_waits_for_commit(&mut node, begin, "the write's reply is held");
}

#[test]
fn nor_that_of_a_request_which_was_rejected_after_its_first_write() {
    let (mut node, session) = TestNode::leading(|_| ());
    let other = node.open(2);
    node.move_early();
    let long_read = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
        SELECT i FROM n WHERE i < 0";
    let script = format!("{LONG_INSERT}; {long_read}; {INSERT}");
    let script = node.execute(session, &script);
    let WorkerStop::NeedsEventLoop(paused) = node.run_until_stop() else {
        panic!("it releases the lock for its read");
    };
    node.visit(paused);
    node.execute(other, BEGIN);
    node.finish_workers();
    node.handle_inputs([Input::Interrupted { session }]);
    node.reply(script).unwrap_err();
    node.execute(other, "ROLLBACK");
    node.finish_workers();
    let begin = node.execute(session, BEGIN);
    node.finish_workers();
    assert_waits_for_commit(&mut node, begin, "the rowid has not passed the gate");
}

#[test]
fn on_a_committed_snapshot_it_still_confirms_leadership() {
    let (mut node, session) = TestNode::leading(|_| ());
    let begin = node.execute(session, BEGIN);
    assert!(node.answer(begin).is_none());
    node.confirm();
    node.reply(begin).unwrap();
    let read = query(&mut node, session, "SELECT id FROM t");
    node.reply(read).unwrap();
}
