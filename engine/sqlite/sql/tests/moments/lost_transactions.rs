//! No statement of a transaction runs after the node or SQLite has rolled that transaction back.

use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    Batch, BatchStatement, BatchUse, Error, Reply, RequestId, SessionId, SessionOptions,
    StatementResult, TransactionState, Work,
};

use super::test_node::TestNode;
use super::{INSERT, WHOLE};

const OPTIONS: SessionOptions = SessionOptions {
    repeats_reads: true,
    ..SessionOptions::HANDLE
};
const ROLLS_BACK: &str = "INSERT OR ROLLBACK INTO t VALUES (7, 'x'), (7, 'x')";
/// It moves to a worker before it reaches its write.
const SLOW_INSERT: &str = "SELECT 1 FROM t a, t b WHERE a.id < 0; INSERT INTO t VALUES (NULL, 'x')";

fn run(node: &mut TestNode, session: SessionId, sql: &str) -> Result<Reply, Error> {
    let id = node.execute(session, sql);
    settled(node, id)
}

fn settled(node: &mut TestNode, id: RequestId) -> Result<Reply, Error> {
    node.finish_workers();
    node.commit_all();
    node.confirm();
    node.reply(id)
}

fn marked(node: &mut TestNode, session: SessionId, sql: &str) -> RequestId {
    let request = Request::run(Work::execute(sql, Vec::new()), None, true);
    let (id, input) = node.new_request(session, request);
    node.handle_inputs([input]);
    id
}

#[test]
fn a_revocation_ends_the_write_that_waits_for_the_lock_and_those_behind_it() {
    let (mut node, holder) = TestNode::leading(|_| ());
    let session = node.open_with(OPTIONS, 11, "app");
    run(&mut node, holder, "BEGIN IMMEDIATE").unwrap();
    run(&mut node, session, "BEGIN").unwrap();
    let waiting = [INSERT, INSERT, "COMMIT"].map(|sql| node.execute(session, sql));
    node.handle_inputs([Input::PermissionsRevoked { session }]);
    run(&mut node, holder, "ROLLBACK").unwrap();
    for id in waiting {
        let error = settled(&mut node, id).unwrap_err();
        assert_eq!(error.code(), rusqlite::ffi::SQLITE_AUTH, "{error}");
        assert_eq!(node.transactions[&id], TransactionState::None);
    }
    assert_eq!(node.rows(), 0);
    // The caller has seen the error.
    run(&mut node, session, INSERT).unwrap();
}

/// A transaction that has reserved the lock with its first read, and a write of it on a worker.
fn writing_on_worker() -> (TestNode, SessionId, RequestId) {
    let (mut node, _) = TestNode::leading(|_| ());
    node.check_clock_often();
    let session = node.open_with(OPTIONS, 11, "app");
    run(&mut node, session, "BEGIN").unwrap();
    let read = node.query(session, "SELECT count(*) FROM t", WHOLE);
    settled(&mut node, read).unwrap();
    let write = node.execute(session, SLOW_INSERT);
    assert_eq!(node.on_workers.len(), 1);
    (node, session, write)
}

#[test]
fn a_write_does_not_wait_for_the_lock_that_its_session_has_reserved() {
    let (mut node, _, write) = writing_on_worker();
    node.finish_workers();
    assert_eq!(node.answer(write).map(Result::is_ok), Some(true));
}

#[test]
fn a_cancellation_ends_a_write_that_is_about_to_wait_for_the_lock() {
    let (mut node, session, write) = writing_on_worker();
    let returned = node.run_on_worker();
    node.handle_inputs([Input::HolderCancelled { session }]);
    node.report_end(returned);
    assert_eq!(settled(&mut node, write), Err(Error::stopped_by_operator()));
    assert_eq!(node.rows(), 0);
}

#[test]
fn a_cancelled_write_is_not_offered_to_the_next_leader() {
    let (mut node, session, write) = writing_on_worker();
    node.handle_inputs([Input::HolderCancelled { session }]);
    node.handle_inputs([node.deposed()]);
    assert_eq!(node.reply(write), Err(Error::stopped_by_operator()));
}

#[test]
fn every_marked_request_is_rejected_until_the_next_transaction() {
    let (mut node, _) = TestNode::leading(|_| ());
    let session = node.open_handle(11);
    run(&mut node, session, "BEGIN IMMEDIATE").unwrap();
    run(&mut node, session, ROLLS_BACK).unwrap_err();
    for _ in 0..2 {
        let late = marked(&mut node, session, INSERT);
        assert_eq!(settled(&mut node, late), Err(Error::rolled_back_earlier()));
        run(&mut node, session, INSERT).unwrap();
    }
    run(&mut node, session, "SAVEPOINT s").unwrap();
    // The last one follows the caller's own commit.
    for sql in [INSERT, "RELEASE s", INSERT] {
        let id = marked(&mut node, session, sql);
        settled(&mut node, id).unwrap();
    }
    assert_eq!(node.rows(), 4);
}

/// Its caller would take the transaction for committed, and continue without one.
#[test]
fn a_success_does_not_report_a_later_rollback() {
    let (mut node, _) = TestNode::leading(|_| ());
    let session = node.open_handle(11);
    run(&mut node, session, "BEGIN").unwrap();
    let held = node.execute(session, INSERT);
    assert!(node.answer(held).is_none());
    node.handle_inputs([Input::HolderCancelled { session }]);
    settled(&mut node, held).unwrap();
    assert_eq!(node.transactions[&held], TransactionState::Open);
    let next = run(&mut node, session, INSERT);
    assert_eq!(next, Err(Error::stopped_by_operator()));
}

#[test]
fn a_batch_runs_nothing_between_a_rollback_and_the_commit() {
    assert_only_the_last_commits(["BEGIN", INSERT, ROLLS_BACK, INSERT, "COMMIT", INSERT]);
    assert_only_the_last_commits([
        "SAVEPOINT s",
        INSERT,
        ROLLS_BACK,
        INSERT,
        "RELEASE s",
        INSERT,
    ]);
    assert_only_the_last_commits([
        "BEGIN",
        "SAVEPOINT s",
        ROLLS_BACK,
        "RELEASE s",
        "END",
        INSERT,
    ]);
}

fn assert_only_the_last_commits(texts: [&str; 6]) {
    let (mut node, session) = TestNode::leading(|_| ());
    let statements = texts.map(|sql| BatchStatement {
        sql: sql.into(),
        ..BatchStatement::default()
    });
    let batch = Work::Batch(Batch::new(statements.into(), BatchUse::Execute));
    let (id, input) = node.new_request(session, Request::Sql(batch));
    node.handle_inputs([input]);
    let Ok(Reply::Batch { answers, .. }) = settled(&mut node, id) else {
        panic!("the batch has failed as a whole");
    };
    let is_done = |(answer, _): &_| matches!(answer, StatementResult::Executed(_));
    let done = Vec::from_iter(answers.iter().map(is_done));
    assert_eq!(done, [true, true, false, false, false, true]);
    assert_eq!(node.rows(), 1);
}
