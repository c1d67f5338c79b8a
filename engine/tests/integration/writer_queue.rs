//! Closures, procedures and batches wait for the write lock like statements.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use ringlite::rusqlite::ffi;
use ringlite::{
    Batch, Database, Error, ErrorKind, Node, NodeBuilder, Procedure, ProcedureError, Statements,
};

use crate::embedded_cluster::Cluster;

const INSERT: &str = "INSERT INTO t VALUES (?)";
const ADD: Procedure<i64, ()> = Procedure::new("add");

fn with_add(builder: NodeBuilder) -> NodeBuilder {
    builder.procedure(ADD, |tx, x| Ok(tx.execute(INSERT, [x]).map(drop)?))
}

fn start(
    configure: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> (tempfile::TempDir, Node, Database) {
    let directory = tempfile::tempdir().unwrap();
    let node = configure(with_add(Node::builder(directory.path())))
        .start()
        .unwrap();
    let database = node.database("app").unwrap();
    database.execute_batch("CREATE TABLE t (x)").unwrap();
    (directory, node, database)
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

#[test]
fn all_kinds_of_writes_run_in_the_order_of_their_arrival() {
    let (_directory, _node, database) = start(|it| it.busy_timeout(Duration::from_secs(60)));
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
    let (_directory, _node, database) = start(|it| {
        let it = it.idle_transaction_timeout(Duration::from_secs(600));
        it.busy_timeout(Duration::from_millis(50))
    });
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
fn embedded_callers_beyond_the_bound_of_the_queue_wait() {
    let (_directory, _node, database) = start(|it| {
        let it = it.idle_transaction_timeout(Duration::from_secs(600));
        it.busy_timeout(Duration::from_secs(600))
    });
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
            let read = database.read_async(ringlite::ReadLevel::Linearizable, current);
            assert_eq!(block_on(read), Ok(Some("request")));
        }
    });
}
