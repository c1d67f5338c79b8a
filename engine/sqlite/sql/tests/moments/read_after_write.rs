//! A request that has written releases the write lock before a long read outside a transaction.

use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{Error, Reply, RequestId, SessionId, StatementResult, Work};

use super::INSERT;
use super::batches::batch;
use super::long_runs::LONG_INSERT;
use super::test_node::{TestNode, WorkerStop};

pub(super) const LONG_READ: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000)
    SELECT max(i) FROM n";

fn send(node: &mut TestNode, session: SessionId, texts: &[&str]) -> RequestId {
    let (request, input) = node.new_request(session, Request::Sql(Work::Batch(batch(texts))));
    node.handle_inputs([input]);
    request
}

/// Runs a batch until its read is on a worker. Also returns another session.
fn start(texts: &[&str]) -> (TestNode, RequestId, SessionId) {
    let (mut node, session) = TestNode::leading(|_| ());
    let other = node.open(2);
    node.move_early();
    let request = send(&mut node, session, texts);
    if !node.replica().lock_holders().is_empty() {
        let WorkerStop::NeedsEventLoop(paused) = node.run_until_stop() else {
            panic!("it has kept the lock to its end");
        };
        node.visit(paused);
    }
    assert_eq!(node.on_workers.len(), 1);
    assert!(node.replica().lock_holders().is_empty());
    (node, request, other)
}

fn commit_everything(node: &mut TestNode) {
    (0..4).for_each(|_| node.commit_all());
}

fn assert_succeeded(node: &mut TestNode, request: RequestId, count: usize) {
    let Ok(Reply::Batch { answers, .. }) = node.reply(request) else {
        panic!("the batch has failed");
    };
    let has_failed = |(result, _): &(_, _)| matches!(result, StatementResult::Failed(_));
    assert!(answers.len() == count && !answers.iter().any(has_failed));
}

const BATCHES: [&[&str]; 2] = [&[LONG_INSERT, LONG_READ], &[INSERT, LONG_READ]];

#[test]
fn others_write_during_the_read_and_the_reply_waits_for_the_commit() {
    for texts in BATCHES {
        let (mut node, request, other) = start(texts);
        node.execute(other, INSERT);
        assert_eq!(node.rows(), 2);
        node.finish_workers();
        node.confirm();
        assert!(node.answer(request).is_none());
        commit_everything(&mut node);
        assert_succeeded(&mut node, request, 2);
    }
}

#[test]
fn the_commit_still_belongs_to_the_request() {
    for texts in BATCHES {
        let (mut node, request, _) = start(texts);
        let deposed = node.deposed();
        node.handle_inputs([deposed]);
        assert_eq!(node.reply(request), Err(Error::OutcomeUnknown));
    }
}

#[test]
fn a_later_write_waits_for_the_lock_again_and_nothing_runs_twice() {
    let (mut node, request, other) = start(&[LONG_INSERT, LONG_READ, INSERT]);
    node.execute(other, "BEGIN IMMEDIATE");
    node.finish_workers();
    commit_everything(&mut node);
    assert!(node.answer(request).is_none() && node.rows() == 1);
    node.execute(other, "COMMIT");
    node.finish_workers();
    commit_everything(&mut node);
    assert_succeeded(&mut node, request, 3);
    assert_eq!(node.rows(), 2);
}

#[test]
fn an_interrupt_during_the_read_does_not_deny_the_commit() {
    let (mut node, request, _) = start(&[LONG_INSERT, LONG_READ, INSERT]);
    let session = request.session;
    node.handle_inputs([Input::Interrupted { session }]);
    node.finish_workers();
    commit_everything(&mut node);
    assert_eq!(node.reply(request), Err(Error::OutcomeUnknown));
    assert_eq!(node.rows(), 1);
}

#[test]
fn a_read_in_a_transaction_keeps_the_lock() {
    let (mut node, session) = TestNode::leading(|_| ());
    node.move_early();
    let request = send(&mut node, session, &["BEGIN", INSERT, LONG_READ, "COMMIT"]);
    // The run may leave before its write, and then waits for the lock.
    while node.replica().lock_holders().is_empty() {
        let returned = node.run_on_worker();
        node.report_end(returned);
    }
    let returned = node.run_on_worker();
    assert!(!node.replica().lock_holders().is_empty());
    node.report_end(returned);
    commit_everything(&mut node);
    assert_succeeded(&mut node, request, 4);
}
