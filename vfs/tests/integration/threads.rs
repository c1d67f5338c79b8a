//! Readers, a writer and a checkpointer, each on its own thread. `VFS_THREADS_MILLISECONDS` sets
//! the duration.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::common::{Node, Stop, assert_integrity, content, content_of_image, file_image, number};
use ringlite_vfs::{CommitPoint, Database, PageSize};
use rusqlite::Connection;

const MILLISECONDS_DEFAULT: u64 = 3000;
/// How long a busy machine may take to do a minimum of each operation.
const TIMEOUT: Duration = Duration::from_secs(60);
const READERS: usize = 3;
const ACCOUNTS: i64 = 400;
const CENTS: i64 = 1000;
/// The maximum number of commits that are passed to a checkpoint as ends.
const ENDS_MAX: usize = 200;
/// The size at which the WAL is restarted, and the size that it must never reach. The writer is not
/// paused, so the gap covers its writes while a restart waits for a reader to finish.
const WAL_BYTES_SOFT: u64 = 256 << 10;
const WAL_BYTES_MAX: u64 = 64 << 20;

fn run_time() -> Duration {
    let milliseconds = std::env::var("VFS_THREADS_MILLISECONDS").ok();
    Duration::from_millis(milliseconds.map_or(MILLISECONDS_DEFAULT, |text| text.parse().unwrap()))
}

fn bank(node: &Node) -> Database {
    let database = node.database("bank.db", PageSize::MIN);
    database.set_writable(true);
    let sql = database.connect().unwrap();
    sql.execute_batch(&format!(
        "CREATE TABLE account (id INTEGER PRIMARY KEY, cents INTEGER, note TEXT);
         CREATE INDEX by_cents ON account (cents);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ACCOUNTS})
             INSERT INTO account SELECT i, {CENTS}, hex(randomblob(40)) FROM n"
    ))
    .unwrap();
    database
}

/// Transfers money, beginning the transaction in each possible way. It is the only writer, so
/// nothing may fail.
fn write(sql: &Connection, round: i64) {
    let (from, to) = (1 + round * 7 % ACCOUNTS, 1 + round * 13 % ACCOUNTS);
    let transfer = format!(
        "UPDATE account SET cents = cents - 3, note = hex(randomblob(40)) WHERE id = {from};
         UPDATE account SET cents = cents + 3 WHERE id = {to}"
    );
    match round % 4 {
        // A transaction that reads first. A restart between its two statements would make it fail.
        0 => {
            sql.execute_batch("BEGIN").unwrap();
            assert_eq!(sum(sql), ACCOUNTS * CENTS);
            sql.execute_batch(&format!("{transfer}; COMMIT")).unwrap();
        }
        1 => sql
            .execute_batch(&format!("BEGIN IMMEDIATE; {transfer}; ROLLBACK"))
            .unwrap(),
        2 => sql
            .execute_batch(&format!("BEGIN IMMEDIATE; {transfer}; COMMIT"))
            .unwrap(),
        _ => sql
            .execute_batch("UPDATE account SET note = hex(randomblob(40)) WHERE id % 50 = 3")
            .unwrap(),
    }
}

fn sum(sql: &Connection) -> i64 {
    number(sql, "SELECT sum(cents) FROM account")
}

/// Reads through the table and through the index in one snapshot, and holds some snapshots for a
/// while.
fn read(database: &Database, stop: &AtomicBool, reads: &AtomicU64) {
    let sql = database.connect().unwrap();
    sql.pragma_update(None, "cache_size", 4).unwrap();
    let mut round = 0u64;
    while !stop.load(Ordering::Relaxed) {
        sql.execute_batch("BEGIN").unwrap();
        let seen = sum(&sql);
        assert_eq!(seen, ACCOUNTS * CENTS);
        let by_index = "SELECT sum(cents) FROM account INDEXED BY by_cents WHERE cents > -100000";
        if round.is_multiple_of(50) {
            std::thread::sleep(Duration::from_millis(2));
        }
        assert_eq!(number(&sql, by_index), seen);
        sql.execute_batch("COMMIT").unwrap();
        if round.is_multiple_of(200) {
            assert_integrity(&sql);
        }
        round += 1;
        reads.fetch_add(1, Ordering::Relaxed);
    }
}

/// Checkpoints as much as the readers allow, and counts it. Returns whether the whole WAL is then
/// in the file.
fn checkpoint_all(database: &Database, ends: &mut Vec<CommitPoint>, checkpoints: &mut u64) -> bool {
    // The log is not part of this test, so a commit counts as durable immediately.
    if let Some(capture) = database.take_capture() {
        ends.push(capture.commit_point);
    }
    ends.drain(..ends.len().saturating_sub(ENDS_MAX));
    if let Some(mut checkpoint) = database.begin_backfill(ends).unwrap() {
        while checkpoint.write_slice(16).unwrap() {}
        checkpoint.publish();
        *checkpoints += 1;
    }
    database.backfilled_frames() == database.wal_frames()
}

/// Attempts a restart, either with the pending frames carried over or after checkpointing them.
fn restart(
    database: &Database,
    ends: &mut Vec<CommitPoint>,
    checkpoints: &mut u64,
    carries_over: bool,
) -> bool {
    if carries_over {
        ends.extend(database.take_capture().map(|it| it.commit_point));
        return database.restart_carrying_over();
    }
    checkpoint_all(database, ends, checkpoints) && database.restart()
}

#[test]
fn checkpoints_and_restarts_are_invisible_to_connections() {
    let node = Node::new();
    let database = bank(&node);
    let (stop, reads) = (AtomicBool::new(false), AtomicU64::new(0));
    let (mut rounds, mut restarts, mut checkpoints, mut wal_bytes_max) = (0, 0u64, 0u64, 0);
    let mut ends = Vec::new();
    let end = Instant::now() + run_time();
    std::thread::scope(|scope| {
        let stopping = Stop(&stop);
        for _ in 0..READERS {
            scope.spawn(|| {
                let _stopping = Stop(&stop);
                read(&database, &stop, &reads);
            });
        }
        let writer = scope.spawn(|| {
            let _stopping = Stop(&stop);
            let sql = database.connect().unwrap();
            let mut round = 0;
            while !stop.load(Ordering::Relaxed) {
                write(&sql, round);
                round += 1;
            }
            round
        });
        let deadline = Instant::now() + TIMEOUT;
        while !stop.load(Ordering::Relaxed) {
            let enough = restarts > 5 && checkpoints > 20;
            if Instant::now() > if enough { end } else { deadline } {
                break;
            }
            checkpoint_all(&database, &mut ends, &mut checkpoints);
            let wal_bytes = database.wal_bytes();
            wal_bytes_max = wal_bytes.max(wal_bytes_max);
            assert!(wal_bytes < WAL_BYTES_MAX, "{wal_bytes} bytes");
            if u64::from(database.wal_frames() * PageSize::MIN.bytes()) > WAL_BYTES_SOFT {
                let parking = database.park(Duration::from_millis(5));
                let until = Instant::now() + Duration::from_millis(5);
                while Instant::now() < until {
                    if restart(&database, &mut ends, &mut checkpoints, restarts % 2 == 0) {
                        restarts += 1;
                        break;
                    }
                    std::thread::yield_now();
                }
                drop(parking);
            }
        }
        drop(stopping);
        rounds = writer.join().unwrap();
    });
    println!(
        "{rounds} write rounds, {} reads, {checkpoints} checkpoints, {restarts} restarts, \
         at most {wal_bytes_max} bytes of WAL",
        reads.load(Ordering::Relaxed)
    );
    assert_eq!(database.recovery_requests(), 0);
    assert!(
        restarts > 5 && checkpoints > 20,
        "{restarts}, {checkpoints}"
    );
    while !checkpoint_all(&database, &mut ends, &mut checkpoints) {}
    let sql = database.connect().unwrap();
    assert_eq!(sum(&sql), ACCOUNTS * CENTS);
    assert_eq!(
        content_of_image(&file_image(&node, &database)),
        content(&sql)
    );
}
