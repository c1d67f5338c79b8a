//! `Tx::with_connection`: code for rusqlite within a replicated transaction.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use ringlite::rusqlite::functions::FunctionFlags;
use ringlite::rusqlite::{self, Connection};
use ringlite::{Database, Error, ErrorKind, Node, ReadLevel, Statements};
use tempfile::TempDir;

use crate::embedded_cluster::Cluster;

fn start() -> (Database, Node, TempDir) {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(data.path())
        .idle_transaction_timeout(Duration::from_millis(200))
        .busy_timeout(Duration::from_millis(600))
        .start()
        .unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (x UNIQUE)", ()).unwrap();
    (database, node, data)
}

fn insert(connection: &Connection, x: i64) -> rusqlite::Result<i64> {
    connection
        .prepare_cached("INSERT INTO t VALUES (?)")?
        .insert([x])
}

fn sum(connection: &Connection) -> rusqlite::Result<f64> {
    connection.query_one("SELECT total(x) FROM t", [], |row| row.get(0))
}

fn rows(database: &Database) -> Vec<i64> {
    database.query_as("SELECT x FROM t ORDER BY x", ()).unwrap()
}

#[test]
fn it_works_on_the_leader_and_fails_at_once_on_a_follower() {
    let cluster = Cluster::start();
    let database = cluster.leader().database("app").unwrap();
    let written = database.write(|tx| {
        tx.execute("INSERT INTO t VALUES (1)", ())?;
        tx.with_connection(|connection| insert(connection, 2))?;
        tx.execute("INSERT INTO t VALUES (4)", ())?;
        tx.with_connection(sum)
    });
    assert_eq!(written, Ok(7.0));
    let level = ReadLevel::Linearizable;
    assert_eq!(database.read(level, |tx| tx.with_connection(sum)), Ok(7.0));
    let writes = database.read(level, |tx| tx.with_connection(|it| insert(it, 8)));
    assert_eq!(writes.unwrap_err().code(), rusqlite::ffi::SQLITE_READONLY);
    for follower in cluster.followers() {
        let database = follower.database("app").unwrap();
        assert_eq!(rows(&database), [1, 2, 4]);
        let expected = Err(Error::LeaderRequired);
        assert_eq!(database.write(|tx| tx.with_connection(sum)), expected);
        assert_eq!(database.read(level, |tx| tx.with_connection(sum)), expected);
    }
}

#[test]
fn it_cannot_end_the_transaction_or_write_after_its_end() {
    let (database, _node, _data) = start();
    let aborted = database.write(|tx| -> ringlite::Result<()> {
        tx.with_connection(|connection| {
            insert(connection, 1)?;
            for sql in [
                "COMMIT",
                "END",
                "ROLLBACK",
                "ATTACH 'app' AS a",
                "PRAGMA foreign_keys = 0",
            ] {
                assert!(connection.execute_batch(sql).is_err(), "{sql}");
            }
            connection.execute_batch("PRAGMA foreign_keys = 1; SAVEPOINT s; RELEASE s")
        })?;
        tx.with_connection(|connection| insert(connection, 1))
            .map(drop)
    });
    assert!(aborted.unwrap_err().is_unique_violation());
    let ignored = database.write(|tx| {
        tx.with_connection(|connection| {
            let conflict = "INSERT OR ROLLBACK INTO t VALUES (2), (2)";
            assert!(connection.execute(conflict, []).is_err());
            assert!(insert(connection, 3).is_err());
            connection.execute_batch("SAVEPOINT next; INSERT INTO t VALUES (5)")
        })
    });
    assert!(ignored.is_err());
    let panics =
        || database.write(|tx| tx.with_connection(|it| insert(it, 4).map(|_| panic!("own"))));
    assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
    let nested = database.write(|tx| tx.with_connection(|_| Ok(tx.execute("DELETE FROM t", ()))));
    assert!(nested.unwrap().unwrap_err().to_string().contains("nested"));
    assert_eq!(rows(&database), [0_i64; 0]);
}

#[test]
fn it_cannot_drop_a_parent_and_lose_its_children() {
    let (database, _node, _data) = start();
    let schema =
        "CREATE TABLE child (x REFERENCES t (x) ON DELETE CASCADE); CREATE TABLE other (a);
                  INSERT INTO t VALUES (1); INSERT INTO child VALUES (1)";
    database.execute(schema, ()).unwrap();
    let run = |sql| database.write(|tx| tx.with_connection(|it| it.execute_batch(sql)));
    let error = run("DROP TABLE t").unwrap_err();
    assert!(error.to_string().contains("child tables"), "{error}");
    let copy = "CREATE TABLE new (x UNIQUE); INSERT INTO new SELECT x FROM t";
    let rebuilt = database.write(|tx| {
        tx.with_connection(|connection| connection.execute_batch(copy))?;
        tx.execute_batch("DROP TABLE t; ALTER TABLE new RENAME TO t")
    });
    rebuilt.unwrap();
    assert_eq!(database.query_as("SELECT x FROM child", ()), Ok(vec![1]));
    run("DROP TABLE other; UPDATE child SET x = 1; DROP TABLE child; DELETE FROM t").unwrap();
}

#[test]
fn what_it_leaves_in_the_connection_reaches_no_other_transaction() {
    let (database, _node, _data) = start();
    let litter = |connection: &Connection| {
        let flags = FunctionFlags::default();
        connection.create_scalar_function("abs", 1, flags, |_| Ok(-1))?;
        let mut statement = connection.prepare_cached("SELECT 1 FROM sqlite_schema")?;
        let mut unfinished = statement.query([])?;
        unfinished.next()?;
        std::mem::forget(unfinished);
        Ok(())
    };
    let abs = |tx: &ringlite::Tx<'_>| tx.query_as("SELECT abs(-5)", ());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..20 {
                    database.write(|tx| tx.with_connection(litter)).unwrap();
                    assert_eq!(database.write(abs), Ok(vec![5]));
                    database
                        .read(ReadLevel::LOCAL, |tx| tx.with_connection(litter))
                        .unwrap();
                    assert_eq!(database.read(ReadLevel::LOCAL, abs), Ok(vec![5]));
                }
            });
        }
    });
}

#[test]
fn it_is_not_reclaimed_however_long_it_is_idle() {
    let (database, _node, _data) = start();
    let other = database.new_session();
    let written = database.write(|tx| {
        tx.with_connection(|connection| {
            // This waits for three times the idle timeout.
            let write = || other.execute("INSERT INTO t VALUES (2)", ());
            let waiter = std::thread::scope(|scope| scope.spawn(write).join().unwrap());
            assert_eq!(waiter.unwrap_err().kind(), ErrorKind::WriteLockTimeout);
            insert(connection, 1)
        })
    });
    assert_eq!((written, rows(&database)), (Ok(1), vec![1]));
}
