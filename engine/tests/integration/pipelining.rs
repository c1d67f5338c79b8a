//! Concurrent calls on one handle: their order, their commits, and their threads.

use std::pin::Pin;
use std::time::Duration;

use futures_lite::future::{block_on, poll_fn, poll_once};
use ringlite::{Client, Database, Error, ReadLevel, Statements, Value};

use crate::embedded_cluster::{Cluster, STABLE_ELECTION_TIMEOUT};

type Call<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + 'a>>;

/// Polls each call once, in order.
fn start<'a, T: 'a>(calls: impl Iterator<Item = Call<'a, T>>) -> Vec<Call<'a, T>> {
    let start = |mut call: Call<'a, T>| match block_on(poll_once(&mut call)) {
        Some(result) => Box::pin(std::future::ready(result)) as Call<'a, T>,
        None => call,
    };
    calls.map(start).collect()
}

/// Polls the last call first, so that their order does not come from the test.
fn finish<T>(calls: Vec<Call<'_, T>>) -> Vec<Result<T, Error>> {
    let mut calls = Vec::from_iter(calls.into_iter().map(|call| (call, None)));
    block_on(poll_fn(|context| {
        for (call, result) in calls.iter_mut().rev().filter(|(_, at)| at.is_none()) {
            if let std::task::Poll::Ready(ready) = call.as_mut().poll(context) {
                *result = Some(ready);
            }
        }
        if calls.iter().all(|(_, result)| result.is_some()) {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    }));
    calls.into_iter().filter_map(|(_, result)| result).collect()
}

fn insert(database: &Database, x: i64) -> Call<'_, ()> {
    Box::pin(async move {
        let inserted = database.execute_async("INSERT INTO t VALUES (?)", [x]);
        inserted.await.map(drop)
    })
}

fn rows(database: &Database) -> Vec<i64> {
    let rows = database.query_as("SELECT x FROM t ORDER BY rowid", ());
    rows.unwrap()
}

#[test]
fn calls_on_one_handle_take_effect_in_order_and_share_commits() {
    let cluster = Cluster::start();
    let last_index = || cluster.leader().status().unwrap().last.0;
    for node in [cluster.followers()[0], cluster.leader()] {
        // Its session is not open yet.
        let database = node.database("app").unwrap().new_session();
        let before = last_index();
        let calls = start((0..300).map(|x| insert(&database, x)));
        assert!(finish(calls).iter().all(Result::is_ok));
        let entries = last_index() - before;
        assert!(entries < 300, "{entries} entries: no two calls share one");
        assert!(rows(&database).into_iter().eq(0..300));
        database.execute("DELETE FROM t", ()).unwrap();
    }
}

#[test]
fn their_order_survives_leader_changes() {
    let cluster = Cluster::start_with(STABLE_ELECTION_TIMEOUT);
    let node = cluster.followers()[0];
    let database = node.database("app").unwrap();
    // The handle's node is a follower twice, then the leader, and then a follower again.
    let id = |node: &ringlite::Node| node.status().unwrap().id.0;
    let successors = [cluster.followers()[1], node, cluster.leader()].map(id);
    let members = node.status().unwrap().members.into_iter();
    let addresses = Vec::from_iter(members.map(|at| at.member.address));
    let mut next = 0;
    for successor in successors {
        std::thread::scope(|scope| {
            let transfer = scope.spawn(|| {
                let mut leader = Client::connect(&addresses, Default::default()).unwrap();
                leader.transfer_leadership(successor).unwrap();
                assert_eq!(leader.leader().unwrap().unwrap().id, successor);
            });
            while !transfer.is_finished() {
                let calls = start((next..next + 100).map(|x| insert(&database, x)));
                assert_eq!(finish(calls), vec![Ok(()); 100]);
                next += 100;
            }
        });
    }
    assert_eq!(rows(&database), Vec::from_iter(0..next));
}

#[test]
fn a_large_request_keeps_its_place_and_a_large_result_arrives_whole() {
    let cluster = Cluster::start();
    let database = cluster.followers()[0].database("app").unwrap();
    let blob = Value::Blob((0..5_000_000_u32).map(|at| at.to_le_bytes()[1]).collect());
    let values = [blob, Value::Integer(1)];
    let insert = |value: &Value| {
        let sql = "INSERT INTO t VALUES (?) RETURNING x";
        Box::pin(database.query_async(sql, vec![value.clone()])) as Call<'_, ringlite::Rows>
    };
    for (returned, value) in finish(start(values.iter().map(insert)))
        .into_iter()
        .zip(&values)
    {
        assert!(returned.unwrap().into_values() == [[value.clone()]]);
    }
    let kinds = "SELECT typeof(x) FROM t ORDER BY rowid";
    assert_eq!(
        database.query_as::<String>(kinds, ()).unwrap(),
        ["blob", "integer"]
    );
    // A transaction's results have no limit, so the leader streams them.
    let many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100000) \
                SELECT i FROM n";
    let numbers = database.write(|tx| tx.query_as::<i64>(many, ())).unwrap();
    assert!(numbers.into_iter().eq(1..=100_000));
}

#[test]
fn writes_that_wait_for_a_leader_leave_the_reader_threads_free() {
    let mut cluster = Cluster::start_with(Duration::from_millis(500));
    let survivor = (cluster.leader_place() + 1) % 3;
    let node = cluster.nodes[survivor].take().unwrap();
    let database = node.database("app").unwrap();
    drop(cluster.nodes.drain(..));
    let closure = || Box::pin(database.write_async(|tx| tx.execute_batch("DELETE FROM t")));
    let calls = (0..2_000).map(|x| match x % 2 {
        0 => insert(&database, x),
        _ => closure(),
    });
    let mut waiting = start(calls);
    let read = database.query_with_async(ReadLevel::LOCAL, "SELECT count(*) FROM t", ());
    assert_eq!(block_on(read).unwrap().into_values(), [[Value::Integer(0)]]);
    assert!(
        waiting
            .iter_mut()
            .all(|call| block_on(poll_once(call)).is_none())
    );
    node.stop().unwrap();
    let is_stopped = |result: &_| matches!(result, Err(Error::Stopped | Error::OutcomeUnknown));
    assert!(finish(waiting).iter().all(is_stopped));
}

#[test]
fn a_pipelined_transaction_waits_for_the_write_lock_as_a_whole() {
    let cluster = Cluster::start_with(STABLE_ELECTION_TIMEOUT);
    for node in [cluster.followers()[0], cluster.leader()] {
        let database = node.database("app").unwrap();
        database.execute("DELETE FROM t", ()).unwrap();
        let holder = cluster.leader().database("app").unwrap().begin().unwrap();
        let execute = |sql| Box::pin(database.execute_async(sql, ())) as Call<'_, _>;
        let statements = ["BEGIN", "INSERT INTO t VALUES (1)", "ROLLBACK"];
        let mut calls = start(statements.into_iter().map(execute));
        block_on(calls.remove(0)).unwrap();
        // The other statements are sent only when they are polled after the BEGIN.
        let calls = start(calls.into_iter());
        holder.commit().unwrap();
        assert!(finish(calls).iter().all(Result::is_ok));
        assert_eq!(rows(&database), [0; 0]);
    }
}

#[test]
fn a_streamed_result_blocks_no_other_statement_and_can_be_interrupted() {
    let cluster = Cluster::start_with(STABLE_ELECTION_TIMEOUT);
    let database = cluster.followers()[0].database("app").unwrap();
    let transaction = database.begin().unwrap();
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n";
    let large = format!("{endless} LIMIT 100000");
    let mut unpolled = Box::pin(transaction.query_as_async::<i64>(&large, ()));
    assert!(block_on(poll_once(&mut unpolled)).is_none());
    transaction.execute("DELETE FROM t", ()).unwrap();
    assert_eq!(block_on(unpolled).unwrap().len(), 100_000);
    // The interrupt often reaches the leader together with its query.
    let without_rows = format!("{endless} WHERE i = 0");
    for sql in [endless, &without_rows].repeat(20) {
        let mut interrupted = Box::pin(transaction.query_as_async::<i64>(sql, ()));
        assert!(block_on(poll_once(&mut interrupted)).is_none());
        transaction.interrupt_handle().interrupt();
        assert_eq!(block_on(interrupted).unwrap_err(), Error::interrupted());
    }
}
