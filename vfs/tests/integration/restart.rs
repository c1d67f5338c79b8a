//! WAL restart: it removes checkpointed frames, and is invisible to connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::{
    Node, assert_integrity, assert_same_image, checkpoint, content, file_image, image, image_at,
    number,
};
use ringlite_vfs::{CommitPoint, Database, PageSize, VfsError, held_snapshot, read_position};
use rusqlite::Connection;

const TABLE: &str = "CREATE TABLE t (a INTEGER PRIMARY KEY, b)";
const ROWS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
                    INSERT INTO t SELECT i, hex(randomblob(200)) FROM n";

fn leader(node: &Node) -> (Database, Connection) {
    let database = node.leader();
    let sql = database.connect().unwrap();
    sql.execute_batch(TABLE).unwrap();
    (database, sql)
}

/// Captures and checkpoints all commits.
fn checkpoint_all(database: &Database) -> CommitPoint {
    let end = database.take_capture().unwrap().commit_point;
    assert_eq!(checkpoint(database, &[end]), Some(end));
    end
}

#[test]
fn a_reader_gets_the_frames_that_a_checkpoint_has_freed_from_the_file() {
    for connect in [Database::connect, Database::connect_committed] {
        let node = Node::new();
        let (database, sql) = leader(&node);
        sql.execute_batch(ROWS).unwrap();
        let expected = content(&sql);
        let end = database.take_capture().unwrap().commit_point;
        database.show_committed(&end).unwrap();
        let reader = connect(&database).unwrap();
        reader.execute_batch("BEGIN").unwrap();
        number(&reader, "SELECT count(*) FROM sqlite_schema");
        sql.execute_batch("UPDATE t SET b = 1 WHERE a = 1").unwrap();
        assert_eq!(checkpoint(&database, &[end]), Some(end));
        assert!(database.wal_bytes() < 20_000);
        assert_eq!(content(&reader), expected);
    }
}

#[test]
fn commits_that_are_not_checkpointed_are_carried_over() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    sql.execute_batch(ROWS).unwrap();
    let checkpointed = checkpoint_all(&database);
    let states = [1, 2].map(|value| {
        sql.execute("UPDATE t SET b = ? WHERE a > 250", [value])
            .unwrap();
        (database.take_capture().unwrap().commit_point, content(&sql))
    });
    let [(shown, shown_content), (speculative, newest_content)] = states;
    database.show_committed(&shown).unwrap();
    let reader = database.connect_committed().unwrap();
    assert_eq!(content(&reader), shown_content);

    assert!(!database.restart(), "the WAL would not be empty");
    assert!(database.restart_carrying_over());
    let carried = speculative.position.frame - checkpointed.position.frame;
    assert_eq!(database.wal_frames(), carried);
    assert_eq!(
        database.commit_point().total_frames(),
        speculative.total_frames()
    );
    assert_eq!(content(&sql), newest_content);
    assert_eq!(content(&reader), shown_content);

    // The commit points from before the restart are still valid.
    database.roll_back(&shown).unwrap();
    assert_eq!(content(&database.connect().unwrap()), shown_content);
    assert!(database.pin(&speculative).is_err());
    assert_eq!(checkpoint(&database, &[shown]), Some(shown));
    assert_same_image(&file_image(&node, &database), &image(&database));
}

#[test]
fn the_memory_is_freed_and_the_content_stays() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    assert!(!database.restart(), "nothing is checkpointed");
    sql.execute_batch(ROWS).unwrap();
    let expected = content(&sql);
    assert!(database.wal_bytes() > 100_000);
    let end = checkpoint_all(&database);
    assert_eq!(database.wal_bytes(), 0);
    assert!(database.restart());
    assert!(!database.restart(), "nothing is there");
    assert_eq!((database.wal_frames(), database.wal_bytes()), (0, 0));
    assert_eq!(database.backfilled_frames(), 0);
    let start = database.commit_point();
    assert!(start.position > end.position);
    assert_eq!(start.page_count(), end.page_count());
    assert!(database.take_capture().is_none());
    // The open connection and a new one both work, and readers see the newer position.
    assert_eq!(content(&sql), expected);
    assert_eq!(read_position(&sql, "main"), Some(start.position));
    sql.execute_batch("UPDATE t SET b = 'new' WHERE a < 9")
        .unwrap();
    let capture = database.take_capture().unwrap();
    assert!(capture.commit_point.position > start.position);
    assert!(capture.pages.len() < 10);
    assert_eq!(content(&database.connect().unwrap()), content(&sql));
    assert_integrity(&sql);
    assert_eq!(database.recovery_requests(), 0);
}

#[test]
fn uncaptured_commits_transactions_and_pins_prevent_it() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    sql.execute_batch(ROWS).unwrap();
    // The caller claims that this commit is durable, which it cannot be before its capture.
    let end = database.commit_point();
    checkpoint(&database, &[end]).unwrap();
    assert!(!database.restart(), "not captured");
    database.take_capture().unwrap();
    let writer = database.connect().unwrap();
    writer.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert!(!database.restart(), "a writer");
    writer.execute_batch("ROLLBACK").unwrap();
    let pin = database.pin(&end).unwrap();
    assert!(!database.restart(), "a pin");
    drop(pin);
    let reader = database.connect().unwrap();
    reader.execute_batch("BEGIN").unwrap();
    assert_eq!(number(&reader, "SELECT count(*) FROM t"), 500);
    assert!(!database.restart(), "a reader");
    drop(reader);
    assert!(database.restart());
}

#[test]
fn a_read_transaction_can_write_after_a_failed_restart() {
    // If the restart ignored READ(0), it would change the header under this transaction, whose
    // UPDATE would then fail as if another connection had committed.
    let node = Node::new();
    let (database, sql) = leader(&node);
    sql.execute_batch(ROWS).unwrap();
    let other = database.connect().unwrap();
    for round in 0..4 {
        // Alternate between READ(0), when all frames are in the file, and a read mark.
        if round % 2 == 0 {
            checkpoint_all(&database);
        }
        sql.execute_batch("BEGIN").unwrap();
        assert_eq!(number(&sql, "SELECT count(*) FROM t"), 500);
        assert!(!database.restart());
        assert_eq!(number(&other, "SELECT count(*) FROM t"), 500);
        sql.execute_batch(&format!("UPDATE t SET b = {round}; COMMIT"))
            .unwrap();
    }
    checkpoint_all(&database);
    assert!(database.restart());
    // Conversely, a real conflict is still reported.
    sql.execute_batch("BEGIN").unwrap();
    assert_eq!(number(&sql, "SELECT count(*) FROM t"), 500);
    other.execute_batch("UPDATE t SET b = 2").unwrap();
    let error = sql.execute_batch("UPDATE t SET b = 3").unwrap_err();
    let busy_snapshot = rusqlite::ffi::SQLITE_BUSY_SNAPSHOT;
    assert_eq!(error.sqlite_error().unwrap().extended_code, busy_snapshot);
}

#[test]
fn readers_of_the_empty_wal_stop_no_writer() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    sql.execute_batch(ROWS).unwrap();
    checkpoint_all(&database);
    assert!(database.restart());
    let readers: Vec<_> = (0..8).map(|_| database.connect().unwrap()).collect();
    for reader in &readers {
        reader.execute_batch("BEGIN").unwrap();
        assert_eq!(number(reader, "SELECT count(*) FROM t"), 500);
    }
    for row in 1000..1100 {
        sql.execute("INSERT INTO t VALUES (?1, hex(randomblob(900)))", [row])
            .unwrap();
    }
    for reader in &readers {
        assert_eq!(number(reader, "SELECT count(*) FROM t"), 500);
    }
    assert_eq!(number(&sql, "SELECT count(*) FROM t"), 600);
}

#[test]
fn a_follower_applies_into_the_new_generation_and_can_lead() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let follower = node.database("follower.db", PageSize::DEFAULT);
    let mut position = follower.commit_point().position;
    for round in 0..5 {
        sql.execute_batch(&format!(
            "{}; DELETE FROM t WHERE a % 3 = {round}",
            ROWS.replace("INSERT", "INSERT OR REPLACE")
        ))
        .unwrap();
        let capture = database.take_capture().unwrap();
        let reader = follower.connect().unwrap();
        reader.execute_batch("BEGIN").unwrap();
        let before = content(&reader);
        let end = follower.apply(&capture.pages, capture.page_count).unwrap();
        assert!(end.position > position);
        assert_eq!(content(&reader), before);
        drop(reader);
        assert_eq!(checkpoint(&follower, &[end]), Some(end));
        assert_same_image(&file_image(&node, &follower), &image(&database));
        assert!(follower.restart());
        position = follower.commit_point().position;
        assert!(position > end.position);
    }
    // A commit that changes only the size, with the file as its base.
    let pages = follower.commit_point().page_count();
    follower.apply(&[], pages + 1).unwrap();
    assert_eq!(follower.wal_frames(), 1);
    follower.apply(&[], pages).unwrap();
    follower.set_writable(true);
    let promoted = follower.connect().unwrap();
    promoted.pragma_update(None, "cache_size", 3).unwrap();
    promoted
        .execute_batch("UPDATE t SET b = hex(randomblob(500)); DELETE FROM t WHERE a < 50")
        .unwrap();
    assert_integrity(&promoted);
    checkpoint_all(&follower);
    assert!(follower.restart());
    // SQLite's first frame after a restart, in a transaction that spills and rewrites frames.
    promoted
        .execute_batch(
            "BEGIN; UPDATE t SET b = hex(randomblob(400)); UPDATE t SET b = b || 'x'; COMMIT",
        )
        .unwrap();
    assert_integrity(&promoted);
    checkpoint_all(&follower);
    assert_eq!(
        crate::common::content_of_image(&file_image(&node, &follower)),
        content(&promoted)
    );
}

#[test]
fn a_spill_that_is_rolled_back_in_an_empty_wal_leaves_nothing() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    sql.execute_batch(ROWS).unwrap();
    checkpoint_all(&database);
    assert!(database.restart());
    sql.pragma_update(None, "cache_size", 3).unwrap();
    let expected = content(&sql);
    sql.execute_batch("BEGIN; UPDATE t SET b = hex(randomblob(900))")
        .unwrap();
    assert!(database.wal_bytes() > 100_000);
    sql.execute_batch("ROLLBACK").unwrap();
    assert_eq!((database.wal_frames(), database.wal_bytes()), (0, 0));
    assert_eq!(content(&sql), expected);
    sql.execute_batch("UPDATE t SET b = 1 WHERE a = 1").unwrap();
    assert_integrity(&database.connect().unwrap());
    checkpoint_all(&database);
    assert!(database.restart());
}

#[test]
fn the_commit_of_the_restart_stays_known_and_earlier_ones_do_not() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let early = database.commit_point();
    sql.execute_batch(ROWS).unwrap();
    let lost = database.commit_point();
    sql.execute_batch("UPDATE t SET b = 1").unwrap();
    let _ = database.take_capture();
    // The commit has two positions once the leader has stepped down and rolled back to it.
    database.roll_back(&lost).unwrap();
    let again = database.commit_point();
    assert_eq!(checkpoint(&database, &[lost]), Some(lost));
    let expected = image(&database);
    assert!(database.restart());
    for name in [lost, again] {
        assert_same_image(&image_at(&database, &name), &expected);
        // It is already in the file, so there is nothing to checkpoint.
        assert!(database.begin_backfill(&[name]).unwrap().is_none());
    }
    for result in [
        database.roll_back(&early),
        database.read_pages_at(&early, &mut |_, _| ()),
    ] {
        assert!(
            matches!(result, Err(VfsError::UnknownCommitPoint { .. })),
            "{result:?}"
        );
    }
    // A leader that steps down before its first commit of the new generation was committed.
    let fresh = database.connect().unwrap();
    fresh.execute_batch("DELETE FROM t").unwrap();
    let before = database.commit_point().position;
    database.roll_back(&lost).unwrap();
    assert!(database.commit_point().position > before);
    assert_eq!(database.wal_frames(), 0);
    assert_same_image(&image(&database), &expected);
    assert_same_image(&image_at(&database, &again), &expected);
    let fresh = database.connect().unwrap();
    assert_eq!(number(&fresh, "SELECT count(*) FROM t"), 500);
    fresh.execute_batch("DELETE FROM t WHERE a = 1").unwrap();
    checkpoint_all(&database);
    assert!(database.restart());
    assert!(database.read_pages_at(&lost, &mut |_, _| ()).is_err());
}

#[test]
fn parking_blocks_new_readers_and_ends_automatically() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    sql.execute_batch("INSERT INTO t VALUES (1, 1)").unwrap();
    // Parking ends at its time limit.
    let begun = Instant::now();
    let parking = database.park(Duration::from_millis(30));
    assert_eq!(number(&sql, "SELECT count(*) FROM t"), 1);
    assert!(begun.elapsed() >= Duration::from_millis(30));
    drop(parking);
    // It also ends when its guard is dropped. An open transaction continues.
    sql.execute_batch("BEGIN").unwrap();
    assert_eq!(number(&sql, "SELECT count(*) FROM t"), 1);
    let parking = database.park(Duration::from_secs(60));
    let begun = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let reader = database.connect().unwrap();
            begun.store(true, Ordering::Release);
            assert_eq!(number(&reader, "SELECT count(*) FROM t"), 2);
        });
        sql.execute_batch("INSERT INTO t VALUES (2, 2); COMMIT")
            .unwrap();
        assert!(held_snapshot(&sql, "main").is_none());
        std::thread::sleep(Duration::from_millis(20));
        assert!(!reader.is_finished());
        checkpoint_all(&database);
        assert!(database.restart());
        drop(parking);
        reader.join().unwrap();
    });
    assert!(begun.into_inner());
}
