//! Procedures, called on the leader, on followers and by a client.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use futures_lite::future::block_on;
use ringlite::rusqlite::ffi;
use ringlite::{
    AsyncClient, CODE_NO_PROCEDURE, Database, Error, Node, NodeBuilder, Procedure, ProcedureError,
    Statements,
};
use serde::{Deserialize, Serialize};

use crate::embedded_cluster::Cluster;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Order {
    /// Inserts a number, and returns its rowid with this much padding.
    Insert(i64, usize),
    Reject,
    Panic,
    FailWithUnknownOutcome,
    Run(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Declined {
    rows_seen: i64,
}

/// Returns the id of the node that has run it, a rowid, and padding.
const ORDER: Procedure<Order, (u64, i64, String), Declined> = Procedure::new("order");

fn with_order(id: u64, builder: NodeBuilder) -> NodeBuilder {
    builder.procedure(ORDER, move |tx, order| {
        let (number, padding) = match order {
            Order::Insert(number, padding) => (number, padding),
            _ => (-1, 0),
        };
        let rowid = tx
            .execute("INSERT INTO t VALUES (?)", [number])?
            .last_insert_rowid;
        match order {
            Order::Insert(..) => {}
            Order::Reject => {
                return Err(ProcedureError::Application(Declined { rows_seen: rowid }));
            }
            Order::Panic => panic!("as the test has ordered"),
            Order::FailWithUnknownOutcome => return Err(Error::OutcomeUnknown.into()),
            Order::Run(sql) => tx.execute_batch(&sql)?,
        }
        Ok((id, rowid, "x".repeat(padding)))
    })
}

fn numbers(database: &Database) -> Vec<i64> {
    database
        .query_as("SELECT x FROM t ORDER BY rowid", ())
        .unwrap()
}

fn code<T: std::fmt::Debug>(result: Result<T, ProcedureError<Declined>>) -> i32 {
    match result {
        Err(ProcedureError::Database(error)) => error.code(),
        other => panic!("{other:?}"),
    }
}

fn id_of(node: &Node) -> u64 {
    node.status().unwrap().id.0
}

fn client_of(node: &Node) -> AsyncClient {
    let address = node.listens_at().unwrap().to_string();
    block_on(AsyncClient::connect(&[address], "app")).unwrap()
}

#[test]
fn the_leader_runs_a_procedure_wherever_it_is_called() {
    let cluster = Cluster::start_each(with_order);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let expected = |rowid| Ok((id_of(leader), rowid, "xx".to_owned()));
    let (near, far) = (
        leader.database("app").unwrap(),
        follower.database("app").unwrap(),
    );
    assert_eq!(near.call(ORDER, &Order::Insert(10, 2)), expected(1));
    assert_eq!(far.call(ORDER, &Order::Insert(20, 2)), expected(2));
    assert_eq!(
        block_on(far.call_async(ORDER, &Order::Insert(30, 2))),
        expected(3)
    );
    let mut client = client_of(follower);
    assert_eq!(
        block_on(client.call(ORDER, &Order::Insert(40, 2))),
        expected(4)
    );
    assert_eq!(numbers(&far), [10, 20, 30, 40]);
}

/// `call` must leave nothing behind unless it succeeds.
fn check_failures(database: &Database) {
    let rejected = ProcedureError::Application(Declined { rows_seen: 1 });
    assert_eq!(database.call(ORDER, &Order::Reject), Err(rejected));
    assert_eq!(code(database.call(ORDER, &Order::Panic)), ffi::SQLITE_ERROR);
    assert_eq!(
        code(database.call(ORDER, &Order::Insert(1, 16 << 10))),
        ffi::SQLITE_TOOBIG
    );
    assert_eq!(
        code(database.call(ORDER, &Order::Run("COMMIT".into()))),
        ffi::SQLITE_MISUSE
    );
    let other_input = Procedure::<String, (), Declined>::new("order");
    assert_eq!(
        code(database.call(other_input, &"Stop".into())),
        ffi::SQLITE_MISMATCH
    );
    let unknown = Procedure::<(), (), Declined>::new("unknown");
    assert_eq!(code(database.call(unknown, &())), CODE_NO_PROCEDURE);
    assert_eq!(numbers(database), [0; 0]);
}

#[test]
fn a_failure_rolls_back_only_its_own_call() {
    let cluster = Cluster::start_each(with_order);
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        let failed = database.call(ORDER, &Order::FailWithUnknownOutcome);
        assert_eq!(code(failed), ffi::SQLITE_ERROR);
        check_failures(&database);
        database.call(ORDER, &Order::Insert(1, 0)).unwrap();
        assert_eq!(database.execute("DELETE FROM t", ()).unwrap().changes, 1);
    }
}

#[test]
fn a_procedure_has_the_pragmas_of_its_handle_and_leaves_no_state() {
    let cluster = Cluster::start_each(with_order);
    let schema = "CREATE TABLE parent (id INTEGER PRIMARY KEY); \
                  CREATE TABLE child (id REFERENCES parent)";
    cluster
        .leader()
        .database("app")
        .unwrap()
        .execute_batch(schema)
        .unwrap();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        let run = |sql: &str| database.call(ORDER, &Order::Run(sql.into()));
        for _ in 0..2 {
            run("CREATE TEMP TABLE scratch (a)").unwrap();
        }
        run("PRAGMA query_only = ON").ok();
        let orphan = "INSERT INTO child VALUES (7)";
        assert_eq!(code(run(orphan)), ffi::SQLITE_CONSTRAINT_FOREIGNKEY);
        database.execute_batch("PRAGMA foreign_keys = OFF").unwrap();
        run(orphan).unwrap();
        database.execute_batch("BEGIN").unwrap();
        assert_eq!(code(run(orphan)), ffi::SQLITE_MISUSE);
    }
}

#[test]
fn a_node_whose_leader_lacks_the_procedure_runs_its_own() {
    let cluster = Cluster::start_each(|id, builder| match id {
        1 => builder.leader_priority(1),
        _ => with_order(id, builder),
    });
    while id_of(cluster.leader()) != 1 {
        std::thread::sleep(Duration::from_millis(10));
    }
    let follower = cluster.followers()[0];
    let database = follower.database("app").unwrap();
    check_failures(&database);
    let expected = |rowid| Ok((id_of(follower), rowid, String::new()));
    assert_eq!(database.call(ORDER, &Order::Insert(1, 0)), expected(1));
    assert_eq!(
        block_on(database.call_async(ORDER, &Order::Insert(2, 0))),
        expected(2)
    );
    let called = block_on(client_of(follower).call(ORDER, &Order::Insert(3, 0)));
    assert_eq!(code(called), CODE_NO_PROCEDURE);
    assert_eq!(numbers(&database), [1, 2]);
}

#[test]
fn a_value_that_would_change_on_its_way_is_rejected() {
    type Nested = Option<Option<u8>>;
    const WRAP: Procedure<Vec<Nested>, Nested, Declined> = Procedure::new("wrap");
    let node = Node::temporary_with(|it| it.procedure(WRAP, |_, all| Ok(Some(all[0].flatten()))));
    let node = node.unwrap();
    let database = node.database("app").unwrap();
    assert_eq!(
        database.call(WRAP, &vec![Some(Some(192)), None]),
        Ok(Some(Some(192)))
    );
    for input in [vec![Some(Some(1)), Some(None)], vec![None]] {
        assert_eq!(code(database.call(WRAP, &input)), ffi::SQLITE_MISMATCH);
    }
}

#[test]
fn a_tagged_enum_arrives_unchanged_unless_it_is_nested_too_deeply() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Login { from: std::net::IpAddr },
        Retry { of: Box<Event> },
    }
    const REPEAT: Procedure<(Event, u32), Event, Declined> = Procedure::new("repeat");
    let nest = |event, count| (0..count).fold(event, |of, _| Event::Retry { of: Box::new(of) });
    let node = Node::temporary_with(|builder| {
        builder.procedure(REPEAT, move |tx, (event, count)| {
            tx.execute("INSERT INTO t VALUES (1)", ())?;
            Ok(nest(event, count))
        })
    });
    let node = node.unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (x)", ()).unwrap();
    let from = std::net::Ipv4Addr::LOCALHOST.into();
    let event = |count| nest(Event::Login { from }, count);
    assert_eq!(database.call(REPEAT, &(event(100), 20)), Ok(event(120)));
    for input in [(event(200), 0), (event(0), 200)] {
        assert_eq!(code(database.call(REPEAT, &input)), ffi::SQLITE_MISMATCH);
    }
    assert_eq!(database.execute("DELETE FROM t", ()).unwrap().changes, 1);
}

#[test]
fn two_procedures_cannot_have_one_name() {
    let directory = tempfile::tempdir().unwrap();
    let builder = with_order(1, with_order(1, Node::builder(directory.path())));
    let error = builder.start().unwrap_err().to_string();
    assert!(
        error.contains("two procedures have the name \"order\""),
        "{error}"
    );
}

#[test]
fn every_caller_gets_its_result_of_the_largest_size_across_a_leader_change() {
    const PADDING: usize = (16 << 10) - 32;
    let mut cluster = Cluster::start_each(with_order);
    let followers = cluster.followers().into_iter();
    let handles = Vec::from_iter(followers.map(|node| node.database("app").unwrap()));
    let (next, is_over) = (AtomicI64::new(0), AtomicBool::new(false));
    let advance = |calls| {
        let goal = next.load(Ordering::Relaxed) + calls;
        while next.load(Ordering::Relaxed) < goal && !is_over.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    let call_until_over = |database: &Database| {
        let mut rows = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let called = database.call(ORDER, &Order::Insert(number, PADDING));
            is_over.fetch_or(called.is_err(), Ordering::Relaxed);
            let (_, rowid, padding) = called.unwrap();
            assert_eq!(padding.len(), PADDING);
            rows.push((rowid, number));
        }
        rows
    };
    let mut returned: Vec<(i64, i64)> = std::thread::scope(|scope| {
        let handles = handles.iter().cycle().take(192);
        let callers = Vec::from_iter(handles.map(|it| scope.spawn(|| call_until_over(it))));
        advance(500);
        let leader = cluster.leader_place();
        cluster.nodes[leader].take().unwrap().stop().unwrap();
        advance(500);
        is_over.store(true, Ordering::Relaxed);
        callers
            .into_iter()
            .flat_map(|it| it.join().unwrap())
            .collect()
    });
    returned.sort_unstable();
    let stored = handles[0].query_as("SELECT rowid, x FROM t ORDER BY rowid", ());
    assert_eq!(stored, Ok(returned));
}
