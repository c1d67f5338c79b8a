//! Transactions that begin with BEGIN alone, and their turns to write.

use ringlite_replica::request::{Account, Reply, RequestId, SessionId, SessionOptions};

use super::lone::{Lone, sql_request};
use super::{INSERT, WHOLE};

const COUNT: &str = "SELECT count(*) FROM t";
const OPTIONS: SessionOptions = SessionOptions {
    account: Account::NODE,
    repeats_reads: true,
    ends_failed_scripts: false,
    is_transaction: false,
    write_wait_ticks: None,
};

/// Two sessions of clients that send BEGIN alone, each in a transaction.
fn two_begun() -> (Lone, SessionId, SessionId) {
    let (mut lone, _) = Lone::leading(|_| ());
    let [one, other] = [11, 12].map(|session| lone.open_with(OPTIONS, session, "app"));
    for session in [one, other] {
        begin(&mut lone, session);
    }
    (lone, one, other)
}

fn begin(lone: &mut Lone, session: SessionId) {
    let begun = lone.execute(session, "BEGIN");
    lone.confirm();
    lone.reply(begun).unwrap();
}

fn read(lone: &mut Lone, session: SessionId) -> RequestId {
    let read = lone.query(session, COUNT, WHOLE);
    lone.confirm();
    read
}

fn execute(lone: &mut Lone, session: SessionId, sql: &str) -> Result<Reply, String> {
    let id = lone.execute(session, sql);
    lone.commit_all();
    lone.confirm();
    lone.reply(id).map_err(|error| error.to_string())
}

#[test]
fn who_writes_after_it_has_read_has_its_turn_before() {
    let (mut lone, one, other) = two_begun();
    let first = read(&mut lone, one);
    lone.reply(first).unwrap();
    let waits = read(&mut lone, other);
    assert!(lone.answer(waits).is_none());
    execute(&mut lone, one, INSERT).unwrap();
    // By now it is known that such transactions write.
    lone.wait(20);
    assert!(lone.answer(waits).is_none());
    execute(&mut lone, one, "COMMIT").unwrap();
    let Ok(Reply::Rows(batch)) = lone.reply(waits) else {
        panic!("it has read");
    };
    assert_eq!(batch.rows, [[ringlite_replica::rows::Value::Integer(1)]]);
    execute(&mut lone, other, INSERT).unwrap();
    execute(&mut lone, other, "COMMIT").unwrap();
    assert_eq!(lone.rows(), 2);
}

#[test]
fn nobody_waits_for_long_to_read_and_later_ones_not_at_all() {
    let (mut lone, one, other) = two_begun();
    let first = read(&mut lone, one);
    lone.reply(first).unwrap();
    let second = read(&mut lone, other);
    lone.wait(6);
    lone.reply(second).unwrap();
    // It is in the way of nobody who writes.
    let writer = lone.open(20);
    let written = lone.execute(writer, INSERT);
    lone.wait(6);
    lone.commit_all();
    lone.reply(written).unwrap();
    for session in [one, other] {
        execute(&mut lone, session, "COMMIT").unwrap();
        begin(&mut lone, session);
    }
    for session in [one, other] {
        let at_once = read(&mut lone, session);
        lone.reply(at_once).unwrap();
    }
}

/// What it hears from then on is of another state, which another leader may have made outdated.
#[test]
fn a_transaction_that_moves_on_has_leadership_confirmed_anew() {
    let (mut lone, one, other) = two_begun();
    let first = read(&mut lone, one);
    lone.reply(first).unwrap();
    let created = lone.execute(other, "CREATE TABLE u (a)");
    lone.wait(10);
    lone.reply(created).unwrap();
    execute(&mut lone, other, "COMMIT").unwrap();
    let (written, asked) = lone.ask(one, sql_request(INSERT));
    lone.turn([asked]);
    assert!(lone.answer(written).is_none());
    lone.confirm();
    lone.reply(written).unwrap();
    let again = lone.query(one, COUNT, WHOLE);
    assert!(lone.reply(again).is_ok(), "it is confirmed by now");
    execute(&mut lone, one, "COMMIT").unwrap();
}
