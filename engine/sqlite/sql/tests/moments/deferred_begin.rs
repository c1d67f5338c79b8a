//! When transactions that start with a plain BEGIN get the write lock.

use ringlite_types::{Account, Reply, RequestId, SessionId, SessionOptions};

use super::test_node::{TestNode, sql_request};
use super::{INSERT, WHOLE};

const COUNT: &str = "SELECT count(*) FROM t";
const OPTIONS: SessionOptions = SessionOptions {
    account: Account::NODE,
    repeats_reads: true,
    ends_failed_scripts: false,
    is_transaction: false,
    declares_types: false,
    is_embedded: false,
    write_wait_ticks: None,
};

/// Two sessions of clients that send a plain BEGIN, each in a transaction.
fn two_begun() -> (TestNode, SessionId, SessionId) {
    let (mut node, _) = TestNode::leading(|_| ());
    let [one, other] = [11, 12].map(|session| node.open_with(OPTIONS, session, "app"));
    for session in [one, other] {
        begin(&mut node, session);
    }
    (node, one, other)
}

fn begin(node: &mut TestNode, session: SessionId) {
    let begun = node.execute(session, "BEGIN");
    node.confirm();
    node.reply(begun).unwrap();
}

fn read(node: &mut TestNode, session: SessionId) -> RequestId {
    let read = node.query(session, COUNT, WHOLE);
    node.confirm();
    read
}

fn execute(node: &mut TestNode, session: SessionId, sql: &str) -> Result<Reply, String> {
    let id = node.execute(session, sql);
    node.commit_all();
    node.confirm();
    node.reply(id).map_err(|error| error.to_string())
}

#[test]
fn a_transaction_predicted_to_write_gets_the_lock_before_it_reads() {
    let (mut node, one, other) = two_begun();
    let first = read(&mut node, one);
    node.reply(first).unwrap();
    let waits = read(&mut node, other);
    assert!(node.answer(waits).is_none());
    execute(&mut node, one, INSERT).unwrap();
    // The replica has now learned that such transactions write.
    node.wait(20);
    assert!(node.answer(waits).is_none());
    execute(&mut node, one, "COMMIT").unwrap();
    let Ok(Reply::Rows(batch)) = node.reply(waits) else {
        panic!("it has read");
    };
    assert_eq!(batch.rows, [[ringlite_types::Value::Integer(1)]]);
    execute(&mut node, other, INSERT).unwrap();
    execute(&mut node, other, "COMMIT").unwrap();
    assert_eq!(node.rows(), 2);
}

#[test]
fn a_reader_waits_only_briefly_and_later_ones_not_at_all() {
    let (mut node, one, other) = two_begun();
    let first = read(&mut node, one);
    node.reply(first).unwrap();
    let second = read(&mut node, other);
    node.wait(6);
    node.reply(second).unwrap();
    // It blocks no writer.
    let writer = node.open(20);
    let written = node.execute(writer, INSERT);
    node.wait(6);
    node.commit_all();
    node.reply(written).unwrap();
    for session in [one, other] {
        execute(&mut node, session, "COMMIT").unwrap();
        begin(&mut node, session);
    }
    for session in [one, other] {
        let immediate = read(&mut node, session);
        node.reply(immediate).unwrap();
    }
}

/// Its later results come from a newer state, which another leader may have made stale.
#[test]
fn a_transaction_that_moves_to_a_newer_state_needs_a_new_confirmation() {
    let (mut node, one, other) = two_begun();
    let first = read(&mut node, one);
    node.reply(first).unwrap();
    let created = node.execute(other, "CREATE TABLE u (a)");
    node.wait(10);
    node.reply(created).unwrap();
    execute(&mut node, other, "COMMIT").unwrap();
    let (written, request_input) = node.new_request(one, sql_request(INSERT));
    node.handle_inputs([request_input]);
    assert!(node.answer(written).is_none());
    node.confirm();
    node.reply(written).unwrap();
    let again = node.query(one, COUNT, WHOLE);
    assert!(node.reply(again).is_ok(), "it is confirmed by now");
    execute(&mut node, one, "COMMIT").unwrap();
}
