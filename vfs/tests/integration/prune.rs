//! Pruning frees superseded frames and keeps those that are still needed.

use std::sync::atomic::{AtomicBool, Ordering};

use ringlite_vfs::{CommitPoint, Database, VfsError};
use rusqlite::Connection;

use crate::common::{
    Node, assert_integrity, assert_same_image, checkpoint, file_image, image, image_at, number,
};

const SUM: &str = "SELECT sum(n) FROM t";
const ROWS: i64 = 20;

/// A database with one row on each of its leaf pages.
fn leader(node: &Node) -> (Database, Connection) {
    let database = node.leader();
    let sql = database.connect().unwrap();
    sql.execute_batch("CREATE TABLE t (n, pad)").unwrap();
    for _ in 0..ROWS {
        sql.execute_batch("INSERT INTO t VALUES (0, zeroblob(3000))")
            .unwrap();
    }
    (database, sql)
}

/// Rewrites every leaf page in each of `count` commits.
fn update(database: &Database, sql: &Connection, count: usize) -> Vec<CommitPoint> {
    let commit = |_| {
        sql.execute_batch("UPDATE t SET n = n + 1").unwrap();
        database.take_capture().unwrap().commit_point
    };
    (0..count).map(commit).collect()
}

#[test]
fn one_image_of_each_page_remains() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let ends = update(&database, &sql, 100);
    let expected = image(&database);
    database.prune(&ends[..40]).unwrap();
    let pruned = database.prune(&ends[40..]).unwrap();
    assert_eq!(pruned.horizon, database.wal_frames());
    assert_eq!((pruned.horizon - pruned.dropped) as usize, expected.len());
    assert_eq!(database.wal_bytes(), expected.len() as u64 * 4096);
    assert_same_image(&image(&database), &expected);
    assert_eq!(checkpoint(&database, &ends), Some(ends[99]));
    assert_same_image(&file_image(&node, &database), &expected);
    assert!(database.restart());
    assert_eq!(database.prune(&ends).unwrap().horizon, 0);
}

#[test]
fn commits_below_the_horizon_are_rejected() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let ends = update(&database, &sql, 6);
    let expected = image_at(&database, &ends[3]);
    database.prune(&ends[..4]).unwrap();
    let is_too_old = |result| matches!(result, Err(VfsError::SnapshotTooOld { .. }));
    assert!(is_too_old(database.pin(&ends[2]).map(drop)));
    assert!(is_too_old(database.roll_back(&ends[2])));
    assert_eq!(checkpoint(&database, &ends[..3]), None);
    database.roll_back(&ends[3]).unwrap();
    assert_same_image(&image(&database), &expected);
    assert!(is_too_old(database.pin(&ends[2]).map(drop)));
    let sql = database.connect().unwrap();
    database.prune(&update(&database, &sql, 2)).unwrap();
    assert_eq!(database.wal_bytes(), expected.len() as u64 * 4096);
    assert_integrity(&sql);
}

#[test]
fn readers_of_both_views_keep_their_frames() {
    for connect in [Database::connect, Database::connect_committed] {
        let node = Node::new();
        let (database, sql) = leader(&node);
        let mut ends = update(&database, &sql, 3);
        database.show_committed(&ends[2]).unwrap();
        let reader = connect(&database).unwrap();
        reader.execute_batch("BEGIN").unwrap();
        number(&reader, "SELECT count(*) FROM sqlite_schema");
        ends.extend(update(&database, &sql, 3));
        let pruned = database.prune(&ends).unwrap();
        assert_eq!(pruned.horizon, ends[2].position.frame);
        assert_eq!(number(&reader, SUM), 3 * ROWS);
    }
}

#[test]
fn pins_checkpoints_and_uncaptured_commits_keep_their_frames() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let mut ends = update(&database, &sql, 6);
    let horizon = |ends: &[CommitPoint]| database.prune(ends).unwrap().horizon;
    let expected = image_at(&database, &ends[3]);
    let pin = database.pin(&ends[1]).unwrap();
    assert_eq!(horizon(&ends), ends[1].position.frame);
    drop(pin);
    let mut checkpoint = database.begin_backfill(&ends[..4]).unwrap().unwrap();
    assert_eq!(horizon(&ends), ends[5].position.frame);
    while checkpoint.write_slice(1).unwrap() {}
    checkpoint.publish();
    assert_same_image(&file_image(&node, &database), &expected);
    sql.execute_batch("UPDATE t SET n = 0").unwrap();
    ends.push(database.commit_point());
    assert_eq!(horizon(&ends), ends[5].position.frame);
}

#[test]
fn concurrent_readers_never_miss_a_frame() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    database.prune(&update(&database, &sql, 1)).unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for connect in [Database::connect, Database::connect_committed] {
            let (database, is_done) = (&database, &is_done);
            scope.spawn(move || {
                let reader = connect(database).unwrap();
                while !is_done.load(Ordering::Relaxed) {
                    assert_eq!(number(&reader, SUM) % ROWS, 0);
                }
            });
        }
        let mut ends = Vec::new();
        for _ in 0..500 {
            ends.extend(update(&database, &sql, 1));
            database.prune(&ends).unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    });
}
