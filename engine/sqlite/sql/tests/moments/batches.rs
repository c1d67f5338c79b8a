//! Batches of statements, as HTTP and Hrana send them.

use ringlite_replica::Input;
use ringlite_replica::request::Request;
use ringlite_types::{
    Batch, BatchStatement, BatchUse, Reply, RequestId, SessionId, StatementResult, ValueRef, Work,
};

use super::INSERT;
use super::test_node::TestNode;

pub(super) fn batch(texts: &[&str]) -> Batch {
    let statement = |sql: &&str| BatchStatement {
        sql: (*sql).into(),
        ..BatchStatement::default()
    };
    Batch::new(texts.iter().map(statement).collect(), BatchUse::Both)
}

fn send(node: &mut TestNode, session: SessionId, batch: Batch) -> RequestId {
    let (request, input) = node.new_request(session, Request::Sql(Work::Batch(batch)));
    node.handle_inputs([input]);
    request
}

/// The first value of each result that has rows, and the code of each error.
fn summary(node: &mut TestNode, request: RequestId) -> Vec<String> {
    node.commit_all();
    node.confirm();
    let reply = node.reply(request);
    let Ok(Reply::Batch { answers, .. }) = reply else {
        panic!("{reply:?}");
    };
    let describe = |(answer, _): &(StatementResult, _)| match answer {
        StatementResult::Executed(_) => "ok".to_owned(),
        StatementResult::Rows(rows) => match rows.values().next() {
            Some(ValueRef::Integer(value)) => value.to_string(),
            other => panic!("{other:?}"),
        },
        StatementResult::Failed(error) => format!("error {}", error.code()),
    };
    answers.iter().map(describe).collect()
}

const COUNT: &str = "SELECT count(*) FROM t";

#[test]
fn a_transaction_that_a_batch_begins_does_not_conflict() {
    let script = format!("SELECT 1; BEGIN; {COUNT}; {INSERT}; COMMIT; {COUNT}");
    let cases: [(bool, &[&str], &[&str]); 4] = [
        (true, &[COUNT, INSERT], &["1", "ok"]),
        (
            false,
            &[COUNT, "BEGIN", COUNT, INSERT, "COMMIT"],
            &["0", "ok", "1", "ok", "ok"],
        ),
        (
            false,
            &["SAVEPOINT s", COUNT, INSERT, "RELEASE s"],
            &["ok", "1", "ok", "ok"],
        ),
        (false, &[&script], &["2"]),
    ];
    for (is_transaction, texts, expected) in cases {
        let (mut node, session) = TestNode::leading(|_| ());
        let other = node.open(2);
        node.execute(other, &format!("BEGIN; {INSERT}"));
        let request = send(
            &mut node,
            session,
            Batch {
                is_transaction,
                ..batch(texts)
            },
        );
        node.execute(other, "COMMIT");
        assert_eq!(summary(&mut node, request), expected, "{texts:?}");
        assert_eq!(node.rows(), 2);
    }
}

const DEFER: &str = "PRAGMA defer_foreign_keys = ON";
const CHILD: &str = "INSERT INTO child VALUES (7)";

fn with_foreign_key() -> (TestNode, SessionId) {
    let (mut node, session) = TestNode::leading(|_| ());
    let schema = "CREATE TABLE parent (id PRIMARY KEY); CREATE TABLE child (id REFERENCES parent)";
    let created = send(&mut node, session, batch(&[schema]));
    assert_eq!(summary(&mut node, created), ["ok"]);
    (node, session)
}

#[test]
fn a_transaction_runs_again_with_the_state_that_it_began_with() {
    let (mut node, session) = with_foreign_key();
    let other = node.open(2);
    node.execute(other, &format!("BEGIN; {INSERT}"));
    let texts = [
        DEFER,
        "BEGIN",
        "SELECT 'a' LIKE 'A' FROM (SELECT count(*) FROM t)",
        "PRAGMA case_sensitive_like = ON",
        CHILD,
        "INSERT INTO parent VALUES (7)",
        "COMMIT",
    ];
    let request = send(&mut node, session, batch(&texts));
    node.execute(other, "COMMIT");
    let expected = ["ok", "ok", "1", "ok", "ok", "ok", "ok"];
    assert_eq!(summary(&mut node, request), expected);
}

#[test]
fn a_statement_that_has_run_with_deferred_foreign_keys_leaves_no_orphan_later() {
    let (mut node, session) = with_foreign_key();
    let count = "SELECT count(*) FROM child";
    let texts = [
        "BEGIN", DEFER, CHILD, "ROLLBACK", "BEGIN", CHILD, "COMMIT", count,
    ];
    let request = send(&mut node, session, batch(&texts));
    assert_eq!(summary(&mut node, request)[5..], ["error 787", "ok", "0"]);
}

#[test]
fn a_commit_that_was_not_reached_does_not_let_later_statements_autocommit() {
    let (mut node, session) = TestNode::leading(|_| ());
    let rolls_back = "INSERT OR ROLLBACK INTO t (rowid) VALUES (1), (1)";
    let texts = ["BEGIN", "bad; COMMIT", rolls_back, INSERT, "ROLLBACK"];
    let request = send(&mut node, session, batch(&texts));
    assert_eq!(summary(&mut node, request)[3], "error 516");
    assert_eq!(node.rows(), 0);
}

#[test]
fn a_transaction_whose_reads_the_client_has_seen_still_conflicts() {
    let (mut node, session) = TestNode::leading(|_| ());
    let in_stream = |texts| Batch {
        keeps_transaction: true,
        ..batch(texts)
    };
    let read = send(&mut node, session, in_stream(&["BEGIN", COUNT]));
    assert_eq!(summary(&mut node, read), ["ok", "0"]);
    let other = node.open(2);
    node.execute(other, INSERT);
    let write = send(&mut node, session, in_stream(&[INSERT]));
    assert_eq!(summary(&mut node, write), ["error 517"]);
}

#[test]
fn a_transaction_without_statements_begins_without_a_round_and_its_first_read_needs_one() {
    let (mut node, session) = TestNode::leading(|_| ());
    let begin = Batch {
        is_transaction: true,
        keeps_transaction: true,
        ..batch(&[])
    };
    let begun = send(&mut node, session, begin);
    assert!(node.answer(begun).is_some());
    let read = Batch {
        keeps_transaction: true,
        ..batch(&[COUNT])
    };
    let read = send(&mut node, session, read);
    assert!(node.answer(read).is_none());
    assert_eq!(summary(&mut node, read), ["0"]);
    let commit = send(&mut node, session, batch(&["COMMIT"]));
    assert_eq!(summary(&mut node, commit), ["ok"]);
}

pub(super) const ENDLESS: &str = "INSERT INTO t (data) WITH RECURSIVE n(i) AS \
                                  (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

#[test]
fn a_cancelled_batch_reports_the_statements_that_have_committed() {
    let script = format!("{INSERT}; {ENDLESS}; {INSERT}");
    let cases: [(&[&str], &[&str]); 3] = [
        (&[INSERT, ENDLESS, INSERT], &["ok", "error 9"]),
        (&[&script], &["error 9"]),
        (
            &[INSERT, "BEGIN", INSERT, ENDLESS, "COMMIT"],
            &["ok", "ok", "ok", "error 9"],
        ),
    ];
    for (texts, expected) in cases {
        let (mut node, session) = TestNode::leading(|_| ());
        node.move_early();
        let request = send(&mut node, session, batch(texts));
        node.run_for_a_while();
        node.handle_inputs([Input::HolderCancelled { session }]);
        node.finish_workers();
        assert_eq!(summary(&mut node, request), expected, "{texts:?}");
        assert_eq!(node.rows(), 1);
    }
}
