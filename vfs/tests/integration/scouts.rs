//! Scouts run writes without any effect, next to the real writer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringlite_vfs::{Database, Scout};
use rusqlite::{Connection, ErrorCode};

use crate::common::{Node, assert_integrity, checkpoint, number};

const INSERT: &str = "INSERT INTO t VALUES (random())";
/// It does not fit into SQLite's cache, and so writes frames before its commit.
const LARGE: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40)
    INSERT INTO t SELECT randomblob(3000) FROM n";

fn table(node: &Node) -> (Database, Connection, Scout) {
    let database = node.leader();
    let sql = database.connect().unwrap();
    (sql.execute_batch("PRAGMA cache_size = 10; CREATE TABLE t (a UNIQUE)")).unwrap();
    commit(&database);
    let mut scout = database.connect_scout().unwrap();
    (scout.connection().execute_batch("PRAGMA cache_size = 10")).unwrap();
    (database, sql, scout)
}

fn commit(database: &Database) {
    let end = database.take_capture().unwrap().commit_point;
    database.show_committed(&end).unwrap();
}

fn failure(scout: &Scout, sql: &str) -> Option<ErrorCode> {
    let mut code = None;
    scout.run(999, |it| {
        code = it.execute_batch(sql).unwrap_err().sqlite_error_code();
    });
    code
}

#[test]
fn a_scout_runs_while_the_writer_has_the_lock_and_leaves_nothing() {
    let node = Node::new();
    let (database, sql, mut scout) = table(&node);
    sql.execute_batch(&format!("BEGIN; {LARGE}")).unwrap();
    let written = database.uncommitted_bytes();
    assert!(written > Some(0));
    // The commit hook rejects the first, and the WAL the second.
    assert_eq!(
        [INSERT, LARGE].map(|sql| failure(&scout, sql)),
        [ErrorCode::ConstraintViolation, ErrorCode::SystemIoFailure].map(Some)
    );
    assert_eq!(database.uncommitted_bytes(), written);
    assert!(database.take_capture().is_none());
    sql.execute_batch("COMMIT").unwrap();
    commit(&database);
    let outside = scout.connection().execute_batch(INSERT).unwrap_err();
    assert_eq!(outside.sqlite_error_code(), Some(ErrorCode::DatabaseBusy));
    for connection in [&sql, &*scout.connection()] {
        assert_eq!(number(connection, "SELECT count(*) FROM t"), 40);
        assert_integrity(connection);
    }
}

#[test]
fn a_scout_stops_within_an_instruction_that_reads_a_whole_table() {
    let node = Node::new();
    let (database, sql, scout) = table(&node);
    sql.execute_batch(LARGE).unwrap();
    commit(&database);
    let count = |pages_max| {
        let mut result = Ok(());
        scout.run(pages_max, |it| {
            result = it.execute_batch("SELECT count(*) FROM t NOT INDEXED");
        });
        result.map_err(|error| error.sqlite_error_code())
    };
    assert_eq!(count(20), Err(Some(ErrorCode::SystemIoFailure)));
    assert_eq!(count(999), Ok(()));
}

#[test]
fn a_scout_does_not_disturb_commits_readers_and_checkpoints_on_another_thread() {
    let node = Node::new();
    let (database, sql, scout) = table(&node);
    let (reader, is_over) = (
        database.connect_committed().unwrap(),
        &AtomicBool::default(),
    );
    let count = "SELECT count(*) FROM t";
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                failure(&scout, INSERT);
                std::thread::yield_now();
            }
        });
        let counts = Vec::from_iter((1..=600).map(|rows| {
            sql.execute_batch(INSERT).ok()?;
            commit(&database);
            if rows % 100 == 0 {
                checkpoint(&database, &[database.commit_point()]);
                database.restart();
            }
            reader.query_row(count, [], |row| row.get(0)).ok()
        }));
        is_over.store(true, Ordering::Relaxed);
        assert_eq!(counts, Vec::from_iter((1..=600_i64).map(Some)));
    });
    assert_integrity(&reader);
}

#[test]
fn the_committed_view_does_not_advance_while_a_scout_runs() {
    let node = Node::new();
    let (database, sql, scout) = table(&node);
    sql.execute_batch(INSERT).unwrap();
    let (shown, is_shown) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scout.run(999, |_| {
            scope.spawn(|| {
                commit(&database);
                shown.send(()).unwrap();
            });
            assert!(is_shown.recv_timeout(Duration::from_millis(200)).is_err());
        });
    });
    let reader = database.connect_committed().unwrap();
    assert_eq!(number(&reader, "SELECT count(*) FROM t"), 1);
}
