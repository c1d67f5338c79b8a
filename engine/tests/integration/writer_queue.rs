//! Closures, procedures and batches wait for the write lock like statements.

use std::sync::{Arc, OnceLock};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, or, poll_once};
use ringlite::rusqlite::ffi;
use ringlite::{
    Batch, Database, Error, ErrorKind, Node, NodeBuilder, Procedure, ProcedureError, ReadLevel,
    Statements,
};

use crate::embedded_cluster::Cluster;

const INSERT: &str = "INSERT INTO t VALUES (?)";
const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
const ADD: Procedure<i64, ()> = Procedure::new("add");

fn with_add(builder: NodeBuilder) -> NodeBuilder {
    builder.procedure(ADD, |tx, x| Ok(tx.execute(INSERT, [x]).map(drop)?))
}

fn start(configure: impl FnOnce(NodeBuilder) -> NodeBuilder) -> (Node, Database) {
    let node = Node::temporary_with(|builder| configure(with_add(builder))).unwrap();
    let database = node.database("app").unwrap();
    database.execute_batch("CREATE TABLE t (x)").unwrap();
    (node, database)
}

fn patient(builder: NodeBuilder) -> NodeBuilder {
    let long = Duration::from_secs(600);
    builder.idle_transaction_timeout(long).busy_timeout(long)
}

const KINDS: i64 = 4;

/// Inserts `x` with one of the kinds of writes.
async fn insert(database: &Database, x: i64) -> Result<(), Error> {
    match x % KINDS {
        0 => database.execute_async(INSERT, [x]).await.map(drop),
        1 => (database.write_async(move |tx| tx.execute(INSERT, [x]).map(drop))).await,
        2 => database
            .call_async(ADD, &x)
            .await
            .map_err(|error| match error {
                ProcedureError::Database(error) => error,
                ProcedureError::Application(()) => unreachable!(),
            }),
        _ => Ok(database
            .batch_async(Batch::new().push(INSERT, [x]))
            .await
            .map(drop)?),
    }
}

fn numbers(database: &Database) -> Vec<i64> {
    database
        .query_as("SELECT x FROM t ORDER BY rowid", ())
        .unwrap()
}

fn metric(node: &Node, name: &str) -> i64 {
    let all = block_on(ringlite::http::metrics(node));
    let line = all.lines().find(|line| line.starts_with(name)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn all_kinds_of_writes_run_in_the_order_of_their_arrival() {
    let (_node, database) = start(patient);
    let handles = Vec::from_iter((0..3 * KINDS).map(|_| database.new_session()));
    for (x, handle) in (0..).zip(&handles) {
        // This opens its sessions.
        block_on(insert(handle, x)).unwrap();
    }
    let holder = database.begin().unwrap();
    holder.execute_batch("DELETE FROM t").unwrap();
    let mut writes = Vec::from_iter((0..).zip(&handles).map(|(x, it)| Box::pin(insert(it, x))));
    for write in &mut writes {
        assert!(block_on(poll_once(write)).is_none());
    }
    // It passes the shard after them.
    block_on(database.query_async("SELECT 1", ())).unwrap();
    holder.commit().unwrap();
    writes
        .into_iter()
        .for_each(|write| block_on(write).unwrap());
    assert_eq!(numbers(&database), Vec::from_iter(0..3 * KINDS));
}

#[test]
fn all_kinds_of_writes_time_out_behind_a_closure_of_their_own_handle() {
    let (_node, database) = start(|it| patient(it).busy_timeout(Duration::from_millis(50)));
    let kinds = |error: Result<(), Error>| error.unwrap_err().kind();
    let closure = database.write(|tx| {
        let others = || {
            let mut all = Vec::from_iter((0..KINDS).map(|x| kinds(block_on(insert(&database, x)))));
            all.push(kinds(database.write(|_| Ok(()))));
            all
        };
        tx.execute(INSERT, [9])?;
        Ok(std::thread::scope(|scope| {
            scope.spawn(others).join().unwrap()
        }))
    });
    assert_eq!(closure.unwrap(), [ErrorKind::WriteLockTimeout; 5]);
    assert_eq!(numbers(&database), [9]);
}

#[test]
fn the_metrics_count_commits_waiting_writers_and_timeouts() {
    let (node, database) = start(|it| patient(it).busy_timeout(Duration::from_secs(2)));
    let metric = |name| metric(&node, name);
    let before = metric("ringlite_commits_total");
    (0..3).for_each(|_| block_on(insert(&database, 1)).unwrap());
    (0..3).for_each(|_| block_on(insert(&database, 2)).unwrap());
    assert_eq!(metric("ringlite_commits_total"), before + 6);
    let _holder = database.begin().unwrap();
    std::thread::scope(|scope| {
        let database = &database;
        let writer = |x| scope.spawn(move || block_on(insert(database, x)).unwrap_err());
        let writers = Vec::from_iter((0..KINDS).map(writer));
        while metric("ringlite_waiting_writers") == 0 {
            assert!(!writers.iter().all(ScopedJoinHandle::is_finished));
        }
    });
    assert_eq!(metric("ringlite_write_lock_timeouts_total"), KINDS);
}

#[test]
fn embedded_callers_beyond_the_bound_of_the_queue_wait() {
    let (_node, database) = start(patient);
    block_on(insert(&database, 2)).unwrap();
    let holder = database.begin().unwrap();
    let mut calls = Vec::from_iter((0..5_000).map(|_| Box::pin(insert(&database, 2))));
    calls
        .iter_mut()
        .for_each(|call| assert!(block_on(poll_once(call)).is_none()));
    block_on(database.query_async("SELECT 1", ())).unwrap();
    holder.commit().unwrap();
    calls.into_iter().for_each(|call| block_on(call).unwrap());
    assert_eq!(numbers(&database).len(), 5_001);
}

#[test]
fn a_write_within_a_write_fails_at_once_and_a_read_does_not() {
    const NEST: Procedure<(), Vec<i32>> = Procedure::new("nest");
    fn nest(database: &Database) -> Vec<i32> {
        assert_eq!(
            block_on(database.query_async("SELECT 1", ()))
                .unwrap()
                .len(),
            1
        );
        let mut results = Vec::from_iter((0..KINDS).map(|x| block_on(insert(database, x))));
        results.extend([database.write(|_| Ok(())), database.begin().map(drop)]);
        results
            .into_iter()
            .map(|it| it.unwrap_err().code())
            .collect()
    }
    let handles: Arc<[OnceLock<Database>; 3]> = Arc::default();
    let cluster = Cluster::start_each(|id, builder| {
        let handles = Arc::downgrade(&handles);
        with_add(builder).procedure(NEST, move |_, ()| {
            Ok(nest(
                handles.upgrade().unwrap()[id as usize - 1].get().unwrap(),
            ))
        })
    });
    for (node, handle) in cluster.nodes.iter().flatten().zip(&*handles) {
        handle.set(node.database("app").unwrap()).unwrap();
    }
    let expected = vec![ffi::SQLITE_LOCKED; 6];
    for database in handles.iter().map(|it| it.get().unwrap().new_session()) {
        assert_eq!(database.write(|_| Ok(nest(&database))).unwrap(), expected);
        let inner = database.clone();
        assert_eq!(
            block_on(database.write_async(move |_| Ok(nest(&inner)))).unwrap(),
            expected
        );
        assert_eq!(database.call(NEST, &()).unwrap(), expected);
    }
}

#[test]
fn an_async_closure_runs_in_the_span_of_its_caller() {
    let cluster = Cluster::start();
    let current =
        |_: &ringlite::Tx<'_>| Ok(tracing::Span::current().metadata().map(|it| it.name()));
    tracing::subscriber::with_default(tracing_subscriber::registry(), || {
        let _request = tracing::info_span!("request").entered();
        for node in [cluster.leader(), cluster.followers()[0]] {
            let database = node.database("app").unwrap();
            assert_eq!(block_on(database.write_async(current)), Ok(Some("request")));
            let read = database.read_async(ReadLevel::Linearizable, current);
            assert_eq!(block_on(read), Ok(Some("request")));
        }
    });
}

#[test]
fn closures_that_wait_on_a_follower_time_out_together() {
    const TIMEOUT: Duration = Duration::from_millis(500);
    const CLOSURES: u32 = 200;
    let cluster = Cluster::start_each(|_, it| patient(it).busy_timeout(TIMEOUT));
    let _holder = cluster.leader().database("app").unwrap().begin().unwrap();
    let (database, began) = (
        cluster.followers()[0].database("app").unwrap(),
        Instant::now(),
    );
    std::thread::scope(|scope| {
        for _ in 0..CLOSURES {
            scope.spawn(|| {
                let failed = block_on(insert(&database, 1)).unwrap_err();
                assert_eq!(failed.kind(), ErrorKind::WriteLockTimeout);
            });
        }
    });
    // Four at a time have a session on the leader.
    assert!(began.elapsed() < TIMEOUT * CLOSURES / 4);
}

#[test]
fn a_call_that_waits_at_its_deadline_never_runs() {
    let cluster = Cluster::start_each(|_, it| patient(with_add(it)));
    let leader = cluster.leader().database("app").unwrap();
    let holder = leader.begin().unwrap();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        for x in 0..KINDS + 2 {
            let deadline = Instant::now() + Duration::from_millis(50);
            let urgent = database.with_deadline(deadline);
            let failed = match x - KINDS {
                0 => urgent.write(|tx| tx.execute(INSERT, [x]).map(drop)),
                1 => urgent.begin().map(drop),
                _ => block_on(insert(&urgent, x)),
            };
            assert!(Instant::now() >= deadline);
            // A slow machine may not report the interrupt in time.
            let error = failed.unwrap_err();
            assert!(
                error.is_interrupt() || error == Error::OutcomeUnknown,
                "{x}: {error}"
            );
            assert!(urgent.query("SELECT 1", ()).unwrap_err().is_interrupt());
        }
        // It follows the interrupts to the leader.
        block_on(database.execute_async("PRAGMA foreign_keys = ON", ())).unwrap();
    }
    holder.commit().unwrap();
    let relaxed = leader.with_deadline(Instant::now() + Duration::from_secs(600));
    (0..KINDS).for_each(|x| block_on(insert(&relaxed, x)).unwrap());
    assert_eq!(numbers(&leader), [0, 1, 2, 3]);
}

#[test]
fn a_transaction_that_runs_at_its_deadline_is_rolled_back() {
    let (_node, database) = start(patient);
    let urgent = database.with_deadline(Instant::now() + Duration::from_millis(50));
    let failed = urgent.write(|tx| {
        tx.execute(INSERT, [1])?;
        tx.query_row(ENDLESS, (), |_| Ok(()))
    });
    assert!(failed.unwrap_err().is_interrupt());
    assert_eq!(numbers(&database), [0; 0]);
}

#[test]
fn a_call_returns_at_its_deadline_while_its_closure_is_blocked() {
    let cluster = Cluster::start_each(|_, it| patient(it));
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        let urgent = || database.with_deadline(Instant::now() + Duration::from_millis(500));
        let (_release, held) = flume::bounded::<()>(0);
        let (ends, ended) = flume::unbounded();
        let block = move || {
            let _ = held.recv_timeout(Duration::from_secs(20));
            let _ = ends.send(());
            Ok::<_, Error>(())
        };
        let blocks = block.clone();
        assert!(block_on(urgent().write_async(move |_| blocks())).is_err());
        let level = ReadLevel::Linearizable;
        assert!(block_on(urgent().read_async(level, move |_| block())).is_err());
        assert!(ended.is_empty());
    }
}

#[test]
fn a_read_closure_that_waits_for_a_thread_returns_at_its_deadline() {
    let (_node, database) = start(|it| it);
    let (_release, held) = flume::bounded::<()>(0);
    let (ends, ended) = flume::unbounded();
    let block = || {
        let (held, ends) = (held.clone(), ends.clone());
        Box::pin(database.read_async(ReadLevel::LOCAL, move |_| {
            let _ = held.recv_timeout(Duration::from_secs(20));
            let _ = ends.send(());
            Ok(())
        }))
    };
    // After this, the first poll of a read starts it.
    database
        .query_with(ReadLevel::LOCAL, "SELECT 1", ())
        .unwrap();
    // As many as a shard has threads for.
    let mut blocked = [(); 32].map(|()| block());
    for read in &mut blocked {
        assert!(block_on(poll_once(read)).is_none());
    }
    let urgent = database.with_deadline(Instant::now() + Duration::from_millis(100));
    let read = urgent.read_async(ReadLevel::LOCAL, |_| Ok(()));
    let others = async {
        ended.recv_async().await.unwrap();
        panic!("it has waited for another closure");
    };
    assert!(block_on(or(read, others)).unwrap_err().is_interrupt());
}

fn endless(transaction: &impl Statements) -> Result<(), Error> {
    transaction.query_as::<i64>(ENDLESS, ()).map(drop)
}

/// Interrupts a handle until this call on it has failed for that reason.
fn interrupt(database: &Database, call: impl FnOnce() -> Result<(), Error> + Send) {
    let error = std::thread::scope(|scope| {
        let caller = scope.spawn(call);
        while !caller.is_finished() {
            std::thread::sleep(Duration::from_millis(100));
            database.interrupt_handle().interrupt();
        }
        caller.join().unwrap().unwrap_err()
    });
    assert_eq!(error, Error::interrupted());
}

#[test]
fn an_interrupt_stops_a_closure_that_runs_or_waits_for_the_lock() {
    let cluster = Cluster::start_each(|_, it| patient(it).busy_timeout(Duration::from_secs(30)));
    let leader = cluster.leader().database("app").unwrap();
    cluster.leader().database("other").unwrap();
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        for is_locked in [false, true] {
            let _holder = is_locked.then(|| leader.begin().unwrap());
            interrupt(&database, || database.write(|tx| endless(tx)));
            let write = database.write_async(|tx| endless(tx));
            interrupt(&database, || block_on(write));
        }
        // The leader serves its reads.
        let both = database.with_attached(&["other"]);
        interrupt(&both, || both.read(ReadLevel::LOCAL, |tx| endless(tx)));
    }
}

#[test]
fn an_idle_transaction_loses_the_write_lock_at_its_deadline() {
    let cluster = Cluster::start_each(|_, it| patient(it).busy_timeout(Duration::from_secs(60)));
    for node in [cluster.leader(), cluster.followers()[0]] {
        let database = node.database("app").unwrap();
        let urgent = database.with_deadline(Instant::now() + Duration::from_millis(500));
        // A slow machine may miss the deadline here already.
        let idle = urgent.begin().inspect(|it| drop(it.execute(INSERT, [1])));
        database.execute(INSERT, [2]).unwrap();
        assert!(idle.and_then(ringlite::OpenTransaction::commit).is_err());
        assert!(!numbers(&database).contains(&1));
    }
}

#[test]
fn a_batch_keeps_its_attached_databases_while_it_waits_for_the_lock() {
    let (node, database) = start(patient);
    let other = node.database("other").unwrap();
    other.execute_batch("CREATE TABLE t (x)").unwrap();
    let both = database.with_attached(&["other"]);
    let holder = database.begin().unwrap();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| {
            let mut batch = Batch::new();
            batch.push(INSERT, [1]);
            both.batch(batch.push("INSERT INTO other.t VALUES (2)", ()))
        });
        while metric(&node, "ringlite_waiting_writers") == 0 {
            assert!(!waiter.is_finished());
        }
        holder.commit().unwrap();
        waiter.join().unwrap().unwrap();
    });
    other.execute(INSERT, [3]).unwrap();
    assert_eq!((numbers(&database), numbers(&other)), (vec![1], vec![2, 3]));
}

#[test]
fn each_batch_defers_foreign_keys_if_told_to_also_when_it_waits_for_the_lock() {
    let (node, database) = start(patient);
    let tables = "CREATE TABLE parent (id INTEGER PRIMARY KEY); \
                  CREATE TABLE child (id REFERENCES parent)";
    database.execute_batch(tables).unwrap();
    let other = node.database("app").unwrap();
    let child_first = |id: i64| {
        let mut batch = Batch::new();
        batch.push("INSERT INTO child VALUES (?)", [id]);
        database.batch(batch.push("INSERT INTO parent VALUES (?)", [id]))
    };
    for id in 1..=3 {
        (database.execute_batch("PRAGMA defer_foreign_keys = ON")).unwrap();
        let holder = other.begin().unwrap();
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| child_first(id));
            while metric(&node, "ringlite_waiting_writers") == 0 {
                assert!(!waiter.is_finished());
            }
            holder.commit().unwrap();
            waiter.join().unwrap().unwrap();
        });
    }
    let failed = child_first(4).unwrap_err();
    assert_eq!(failed.error.code(), ffi::SQLITE_CONSTRAINT_FOREIGNKEY);
}

#[test]
fn a_slow_read_delays_no_call_of_a_clone() {
    let (_node, database) = start(|it| it.statement_timeout(Duration::ZERO));
    let clone = database.clone();
    let mut slow = [(); 2].map(|()| Box::pin(clone.query_async(ENDLESS, ())));
    for x in 1..4 {
        slow.iter_mut()
            .for_each(|read| assert!(block_on(poll_once(read)).is_none()));
        database.execute(INSERT, [x]).unwrap();
        let read = database.query_as_async("SELECT last_insert_rowid(), max(x) FROM t", ());
        assert_eq!(block_on(read), Ok(vec![(x, x)]));
    }
    database.interrupt_handle().interrupt();
    slow.into_iter()
        .for_each(|read| assert!(block_on(read).unwrap_err().is_interrupt()));
}
