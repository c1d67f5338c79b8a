//! Which responses wait for a round of heartbeats.

use std::sync::Arc;

use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    Batch, BatchStatement, BatchUse, LogIndex, NodeId, SessionId, SessionReport, Term, Work,
};

use super::INSERT;
use super::test_node::TestNode;

/// Whether the response to a forwarded read is released without a round.
fn is_answered_immediately(by: u64, term: impl FnOnce(Term) -> Term) -> bool {
    let (mut node, session) = TestNode::leading(|_| ());
    let read = Request::Sql(Work::query("SELECT count(*) FROM t", Vec::new()));
    let (request, request_input) = node.new_request(session, read);
    let (by, term) = (NodeId(by), term(Term(node.replica().status().term)));
    node.handle_inputs([Input::Forwarded { request, by, term }, request_input]);
    node.answer(request).is_some()
}

#[test]
fn a_request_from_a_voter_in_the_same_term_needs_no_round() {
    assert!(is_answered_immediately(2, |term| term));
    assert!(!is_answered_immediately(2, |term| Term(term.0 - 1)));
    assert!(!is_answered_immediately(2, |term| Term(term.0 + 1)));
    assert!(
        !is_answered_immediately(1, |term| term),
        "the leader itself"
    );
    assert!(!is_answered_immediately(9, |term| term), "not a member");
}

#[test]
fn a_forwarded_read_still_waits_for_the_commit_that_it_has_seen() {
    let (mut node, session) = TestNode::leading(|_| ());
    node.execute(session, INSERT);
    let read = Request::Sql(Work::query("SELECT count(*) FROM t", Vec::new()));
    let (request, request_input) = node.new_request(session, read);
    let (by, term) = (NodeId(2), Term(node.replica().status().term));
    node.handle_inputs([Input::Forwarded { request, by, term }, request_input]);
    assert!(node.answer(request).is_none());
    node.commit_all();
    assert!(node.reply(request).is_ok());
}

/// Runs a batch as a Hrana stream does. Returns whether its response has waited for a round.
fn needs_round(node: &mut TestNode, session: SessionId, sql: &str) -> bool {
    let statement = BatchStatement {
        sql: sql.into(),
        ..BatchStatement::default()
    };
    let batch = Batch {
        keeps_transaction: true,
        ..Batch::new(Arc::new([statement]), BatchUse::Both)
    };
    let (request, request_input) = node.new_request(session, Request::Sql(Work::Batch(batch)));
    node.handle_inputs([request_input]);
    let has_waited = node.answer(request).is_none();
    node.confirm();
    assert!(node.reply(request).is_ok(), "{sql}");
    has_waited
}

#[test]
fn only_the_first_batch_of_a_transaction_needs_a_round() {
    let (mut node, session) = TestNode::leading(|_| ());
    assert!(needs_round(&mut node, session, "BEGIN IMMEDIATE"));
    assert!(!needs_round(&mut node, session, INSERT));
    assert!(!needs_round(
        &mut node,
        session,
        "SELECT 1; SELECT * FROM t"
    ));
    assert!(needs_round(
        &mut node,
        session,
        "ROLLBACK; BEGIN; SELECT * FROM t"
    ));
}

#[test]
fn an_immediate_reply_does_not_report_an_uncommitted_run() {
    let (mut node, session) = TestNode::leading(|_| ());
    let insert = node.execute(session, INSERT);
    let index = Some(LogIndex::ZERO);
    let (request, request_input) = node.new_request(session, Request::CatchUp { index });
    node.handle_inputs([request_input]);
    assert_eq!(node.answer(insert), None);
    assert_eq!(node.reports[&request], Some(SessionReport::default()));
}
