//! Checkpoints: the file becomes exactly the database as of the end of an entry.

use crate::common::{
    Node, assert_integrity, assert_same_image, checkpoint, content, content_of_image, file_image,
    image, image_at, number,
};
use ringlite_vfs::{
    CommitPoint, Database, Page, PageNumber, PageSize, VfsError, held_snapshot, read_position,
};
use rusqlite::Connection;

const TABLE: &str = "CREATE TABLE t (a INTEGER PRIMARY KEY, b)";
const ROWS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
                    INSERT INTO t SELECT i, hex(randomblob(200)) FROM n";

/// A leader with a table, and a connection on it.
fn leader(node: &Node) -> (Database, Connection) {
    let database = node.leader();
    let sql = database.connect().unwrap();
    sql.execute_batch(TABLE).unwrap();
    (database, sql)
}

/// Runs one transaction, captures it, and returns where it ends.
fn commit(database: &Database, sql: &Connection, statements: &str) -> CommitPoint {
    sql.execute_batch(statements).unwrap();
    database.take_capture().unwrap().commit_point
}

/// A connection with a read transaction open.
fn reader(database: &Database) -> Connection {
    let reader = database.connect().unwrap();
    reader
        .execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema")
        .unwrap();
    assert!(held_snapshot(&reader, "main").is_some());
    reader
}

/// The contents that plain SQLite reads from the file.
fn plain_content(node: &Node, database: &Database) -> Vec<String> {
    content_of_image(&file_image(node, database))
}

/// A page filled with one byte. The tests that use it do not run SQL on the database.
fn page(fill: u8) -> Page {
    Page::build(PageSize::MIN, |bytes| bytes.fill(fill))
}

#[test]
fn the_file_holds_the_whole_of_one_transaction_and_nothing_of_the_next() {
    // This case ruled out an earlier design. Entry 1 changes pages 2 and 3; entry 2 changes page 2
    // again and never commits. A checkpoint that took the newest frame of each page, or skipped
    // pages that have a newer one, would produce a file that matches no state of the database.
    let node = Node::new();
    let database = node.database("experiment.db", PageSize::MIN);
    let one = database
        .apply(&[(PageNumber(2), page(1)), (PageNumber(3), page(1))], 3)
        .unwrap();
    database.apply(&[(PageNumber(2), page(2))], 3).unwrap();
    assert_eq!(checkpoint(&database, &[one]), Some(one));
    let file = file_image(&node, &database);
    assert_eq!((file[1][0], file[2][0]), (1, 1));
    assert_eq!(database.backfilled_frames(), 2);
    // The live state is still the newer one. After entry 2 is rolled back, it matches the file.
    assert_eq!(image(&database)[1][0], 2);
    database.roll_back(&one).unwrap();
    assert_same_image(&image(&database), &file);
    assert_eq!(database.backfilled_frames(), 2);
}

#[test]
fn a_power_loss_after_a_checkpoint_leaves_the_state_of_its_end() {
    // The same with SQL and a power loss: the in-memory WAL is lost, and the file is reopened.
    let node = Node::new();
    let (database, sql) = leader(&node);
    commit(&database, &sql, ROWS);
    let one = commit(&database, &sql, "UPDATE t SET b = 'one'");
    let expected = content(&sql);
    sql.execute_batch("UPDATE t SET b = 'two' WHERE a % 7 = 0; DELETE FROM t WHERE a > 400")
        .unwrap();
    assert_eq!(checkpoint(&database, &[one]), Some(one));
    assert_eq!(plain_content(&node, &database), expected);
    drop(sql);
    drop(database);
    let database = node.vfs.open("leader.db").unwrap();
    let sql = database.connect().unwrap();
    assert_integrity(&sql);
    assert_eq!(content(&sql), expected);
}

#[test]
fn replay_repairs_a_checkpoint_that_a_power_loss_interrupted() {
    // Each file is the one from before a checkpoint with some of its pages written, and possibly
    // truncated within a page: a file grows by the kernel's pages, not by SQLite's.
    let page_size = PageSize::MAX;
    let node = Node::new();
    let database = node.database("torn.db", page_size);
    database.set_writable(true);
    let sql = database.connect().unwrap();
    sql.execute_batch(&format!("{TABLE}; {ROWS}")).unwrap();
    checkpoint(&database, &[database.commit_point()]).unwrap();
    database.take_capture();
    let before = std::fs::read(node.path().join("torn.db")).unwrap();
    sql.execute_batch("UPDATE t SET b = zeroblob(900)").unwrap();
    let capture = database.take_capture().unwrap();
    let expected = image(&database);
    drop((sql, database));
    for (written, missing_bytes) in [(0, 0), (1, 0), (3, 4096), (usize::MAX, 65536 - 512)] {
        let mut file = before.clone();
        for (number, page) in capture.pages.iter().take(written) {
            let offset = (number.0 as usize - 1) * page_size.as_usize();
            file.resize(file.len().max(offset + page.len()), 0);
            file[offset..offset + page.len()].copy_from_slice(page);
        }
        file.truncate(file.len() - missing_bytes);
        std::fs::write(node.path().join("torn.db"), &file).unwrap();
        let database = node.vfs.open("torn.db").unwrap();
        let end = database.apply(&capture.pages, capture.page_count).unwrap();
        assert_same_image(&image(&database), &expected);
        assert_eq!(checkpoint(&database, &[end]), Some(end));
        assert_same_image(&file_image(&node, &database), &expected);
    }
}

#[test]
fn a_reader_bounds_it_and_it_rounds_down_to_an_end() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let mut ends = Vec::new();
    let mut states = Vec::new();
    let mut held = None;
    for round in 0..4 {
        // An entry of two transactions, with a reader in its middle.
        sql.execute_batch(&format!(
            "INSERT INTO t VALUES ({round}, hex(randomblob(9000)))"
        ))
        .unwrap();
        let middle = reader(&database);
        sql.execute_batch(&format!(
            "UPDATE t SET b = b || {round}; DELETE FROM t WHERE a = {round} - 2"
        ))
        .unwrap();
        ends.push(database.take_capture().unwrap().commit_point);
        states.push(image(&database));
        if round == 2 {
            held = Some(middle);
        }
    }
    // With a reader in the middle of entry 2, the file can advance only to entry 1.
    let middle = held.unwrap();
    let seen = content(&middle);
    assert_eq!(checkpoint(&database, &ends), Some(ends[1]));
    assert_same_image(&file_image(&node, &database), &states[1]);
    assert_eq!(checkpoint(&database, &ends), None, "it is still there");
    assert_eq!(content(&middle), seen);
    assert_eq!(database.oldest_snapshot(), read_position(&middle, "main"));
    drop(middle);
    // A reader exactly at the end of entry 3 allows a checkpoint up to that entry.
    let last = reader(&database);
    sql.execute_batch("DELETE FROM t").unwrap();
    let later = database.take_capture().unwrap().commit_point;
    ends.push(later);
    assert_eq!(checkpoint(&database, &ends), Some(ends[3]));
    assert_same_image(&file_image(&node, &database), &states[3]);
    drop(last);
    assert_eq!(database.oldest_snapshot(), None);
    assert_eq!(checkpoint(&database, &ends), Some(later));
    assert_same_image(&file_image(&node, &database), &image(&database));
}

#[test]
fn it_stops_only_at_the_given_ends() {
    // Three entries are committed, but only two are durable here. The file stops at the second,
    // although the live state is ahead.
    let node = Node::new();
    let (database, sql) = leader(&node);
    let ends: Vec<_> = ["one", "two", "three"]
        .map(|text| {
            commit(
                &database,
                &sql,
                &format!("INSERT INTO t (b) VALUES ('{text}')"),
            )
        })
        .into();
    assert_eq!(checkpoint(&database, &[]), None);
    assert_eq!(checkpoint(&database, &ends[..2]), Some(ends[1]));
    assert_same_image(
        &file_image(&node, &database),
        &image_at(&database, &ends[1]),
    );
    assert_eq!(checkpoint(&database, &ends[..2]), None, "nothing is new");
    assert_eq!(checkpoint(&database, &ends), Some(ends[2]));
}

#[test]
fn the_file_shrinks_and_grows_with_vacuum() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let full = commit(&database, &sql, ROWS);
    checkpoint(&database, &[full]).unwrap();
    assert_eq!(file_image(&node, &database).len() as u32, full.page_count());
    let small = commit(&database, &sql, "DELETE FROM t WHERE a > 10; VACUUM");
    assert!(small.page_count() * 4 < full.page_count());
    let small_state = (image(&database), content(&sql));
    let grown = commit(
        &database,
        &sql,
        &ROWS.replace("SELECT i,", "SELECT i + 10000,"),
    );
    // Checkpoint the small state after the live one has grown again. The file gets the small size.
    let held = reader(&database);
    checkpoint(&database, &[small]).unwrap();
    assert_same_image(&file_image(&node, &database), &small_state.0);
    assert_eq!(plain_content(&node, &database), small_state.1);
    assert_eq!(
        content(&held),
        content(&sql),
        "no reader needs pages that the file lacks"
    );
    assert_integrity(&sql);
    drop(held);
    checkpoint(&database, &[small, grown]).unwrap();
    assert_same_image(&file_image(&node, &database), &image(&database));
    assert_eq!(plain_content(&node, &database), content(&sql));
}

#[test]
fn after_a_full_checkpoint_plain_sqlite_opens_the_file() {
    for page_bytes in [512, 4096, 65536] {
        let node = Node::new();
        let database = node.database("plain.db", PageSize::new(page_bytes).unwrap());
        database.set_writable(true);
        let sql = database.connect().unwrap();
        sql.execute_batch(&format!("{TABLE}; {ROWS}; CREATE INDEX i ON t (b)"))
            .unwrap();
        let expected = content(&sql);
        let end = database.take_capture().unwrap().commit_point;
        checkpoint(&database, &[end]).unwrap();
        assert!(database.restart());
        drop(sql);
        drop(database);
        let path = node.path().join("plain.db");
        let plain = Connection::open(&path).unwrap();
        assert_integrity(&plain);
        assert_eq!(content(&plain), expected);
        let mode: String = plain
            .query_row("PRAGMA journal_mode", [], |row| row.get(0))
            .unwrap();
        assert_eq!(mode, "wal");
        // Plain SQLite can write to it. The VFS then accepts it only after its checksum file has
        // been removed.
        plain
            .execute_batch("INSERT INTO t VALUES (9000, 'by plain SQLite')")
            .unwrap();
        drop(plain);
        let database = node.vfs.open("plain.db").unwrap();
        let sql = database.connect().unwrap();
        let counted = sql.query_row("SELECT count(*) FROM t", [], |_| Ok(()));
        assert!(counted.is_err(), "its checksums are stale");
        assert!(database.damage().is_some());
        drop((sql, database));
        std::fs::remove_file(node.path().join("plain.db.sum")).unwrap();
        let database = node.vfs.open("plain.db").unwrap();
        let sql = database.connect().unwrap();
        assert_eq!(number(&sql, "SELECT count(*) FROM t"), 501);
        assert_integrity(&sql);
    }
}

#[test]
fn a_reader_of_only_the_file_blocks_it_but_not_writers() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    checkpoint(&database, &[one]).unwrap();
    // All frames are in the file, so this one takes READ(0).
    let held = reader(&database);
    let seen = content(&held);
    let two = commit(&database, &sql, "UPDATE t SET b = 2");
    let three = commit(&database, &sql, "UPDATE t SET b = 3");
    assert!(database.begin_backfill(&[two, three]).unwrap().is_none());
    assert!(!database.restart());
    assert_eq!(content(&held), seen);
    let oldest = database.oldest_snapshot().unwrap();
    assert_eq!(oldest.frame, database.backfilled_frames());
    drop(held);
    assert_eq!(checkpoint(&database, &[two, three]), Some(three));
    assert_eq!(plain_content(&node, &database), content(&sql));
}

#[test]
fn only_one_runs_at_a_time_and_abandoning_it_is_harmless() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    let two = commit(&database, &sql, "UPDATE t SET b = 2");
    let mut abandoned = database.begin_backfill(&[one, two]).unwrap().unwrap();
    assert!(abandoned.write_slice(3).unwrap());
    assert!(database.begin_backfill(&[one, two]).unwrap().is_none());
    assert!(!database.restart());
    // While it runs, SQL writes, and reads pages that are being overwritten in the file.
    let three = commit(&database, &sql, "UPDATE t SET b = 3 WHERE a = 1");
    let fresh = database.connect().unwrap();
    assert_eq!(number(&fresh, "SELECT sum(b) FROM t"), 2 * 499 + 3);
    drop(abandoned);
    assert_eq!(database.backfilled_frames(), 0);
    assert_eq!(content(&database.connect().unwrap()), content(&sql));
    // The file now has pages of entry 2, so entry 1 can no longer be read, checkpointed or rolled
    // back to.
    assert!(database.begin_backfill(&[one]).unwrap().is_none());
    assert_too_old(&database.roll_back(&one));
    assert_too_old(&database.read_pages_at(&one, &mut |_, _| ()));
    // The same holds in the next epoch.
    database.roll_back(&three).unwrap();
    assert!(database.begin_backfill(&[one]).unwrap().is_none());
    assert_too_old(&database.pin(&one));
    assert_eq!(checkpoint(&database, &[one, two, three]), Some(three));
    let sql = database.connect().unwrap();
    assert_eq!(plain_content(&node, &database), content(&sql));
}

#[track_caller]
fn assert_too_old<T: std::fmt::Debug>(result: &Result<T, VfsError>) {
    assert!(
        matches!(result, Err(VfsError::SnapshotTooOld { .. })),
        "{result:?}"
    );
}

#[test]
#[should_panic(expected = "before it was written")]
fn it_cannot_be_published_half_written() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    let mut checkpoint = database.begin_backfill(&[one]).unwrap().unwrap();
    checkpoint.write_slice(1).unwrap();
    checkpoint.publish();
}

#[test]
fn it_finishes_despite_a_concurrent_rollback() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    let expected = image(&database);
    let mut running = database.begin_backfill(&[one]).unwrap().unwrap();
    assert!(running.write_slice(2).unwrap());
    sql.execute_batch("UPDATE t SET b = 'lost'").unwrap();
    database.roll_back(&one).unwrap();
    assert!(sql.execute_batch("SELECT count(*) FROM t").is_err());
    // The new epoch begins while the old checkpoint is still writing.
    let fresh = database.connect().unwrap();
    let rows = content(&fresh);
    assert!(!database.restart());
    assert!(database.begin_backfill(&[one]).unwrap().is_none());
    let two = commit(&database, &fresh, "UPDATE t SET b = 'kept' WHERE a < 100");
    while running.write_slice(2).unwrap() {}
    running.publish();
    running.sync().unwrap();
    assert_same_image(&file_image(&node, &database), &expected);
    assert_eq!(plain_content(&node, &database), rows);
    assert_eq!(database.backfilled_frames(), one.position.frame);
    drop(running);
    // Late calls from the old epoch do not affect the new epoch's locks.
    drop(sql);
    assert_eq!(checkpoint(&database, &[two]), Some(two));
    assert_eq!(plain_content(&node, &database), content(&fresh));
    assert_eq!(database.recovery_requests(), 0);
}

#[test]
fn a_rollback_keeps_checkpointed_frames() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let early = commit(&database, &sql, "INSERT INTO t VALUES (0, 0)");
    let one = commit(&database, &sql, ROWS);
    let expected = content(&sql);
    checkpoint(&database, &[one]).unwrap();
    sql.execute_batch("DELETE FROM t").unwrap();
    assert_too_old(&database.roll_back(&early));
    database.roll_back(&one).unwrap();
    assert_eq!(database.backfilled_frames(), database.wal_frames());
    let fresh = database.connect().unwrap();
    assert_eq!(content(&fresh), expected);
    let two = commit(&database, &fresh, "DELETE FROM t WHERE a > 100");
    assert_eq!(checkpoint(&database, &[two]), Some(two));
    assert_eq!(plain_content(&node, &database), content(&fresh));
}

#[test]
fn ends_that_were_rolled_back_are_rejected() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    let gone = commit(&database, &sql, "DELETE FROM t");
    database.roll_back(&one).unwrap();
    let rejected = database.begin_backfill(&[one, gone]);
    assert!(
        matches!(rejected, Err(VfsError::UnknownCommitPoint { .. })),
        "{rejected:?}"
    );
    assert_eq!(checkpoint(&database, &[one]), Some(one));
}

#[test]
fn a_pinned_commit_stays_readable() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    let expected = image(&database);
    let two = commit(&database, &sql, "UPDATE t SET b = 2");
    let three = commit(&database, &sql, "UPDATE t SET b = 3");
    let pin = database.pin(&one).unwrap();
    assert_eq!(database.oldest_snapshot(), Some(one.position));
    assert_eq!(checkpoint(&database, &[one, two, three]), Some(one));
    assert_eq!(checkpoint(&database, &[one, two, three]), None);
    assert_same_image(&image_at(&database, &one), &expected);
    let newer = database.pin(&two).unwrap();
    drop(pin);
    assert_eq!(checkpoint(&database, &[one, two, three]), Some(two));
    assert_too_old(&database.pin(&one));
    assert_too_old(&database.read_pages_at(&one, &mut |_, _| ()));
    assert_eq!(image_at(&database, &two), file_image(&node, &database));
    drop(newer);
    assert_eq!(checkpoint(&database, &[one, two, three]), Some(three));
    assert_eq!(database.oldest_snapshot(), None);
}

#[test]
fn reading_all_pages_blocks_a_checkpoint() {
    let node = Node::new();
    let (database, sql) = leader(&node);
    let one = commit(&database, &sql, ROWS);
    checkpoint(&database, &[one]).unwrap();
    assert!(database.restart());
    let at = database.commit_point();
    let expected = image(&database);
    let two = commit(&database, &sql, "UPDATE t SET b = 2");
    let mut pages = Vec::new();
    database
        .read_pages_at(&at, &mut |_, page| {
            // All of these come from the file, which must not change meanwhile.
            if pages.len() == 3 {
                assert!(database.begin_backfill(&[two]).unwrap().is_none());
                assert!(!database.restart());
            }
            pages.push(page.to_vec());
        })
        .unwrap();
    assert_same_image(&pages, &expected);
    assert_eq!(checkpoint(&database, &[two]), Some(two));
}
