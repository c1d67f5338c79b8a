//! A commit over several databases that fails in the second one, while others read the first.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::common::{Node, assert_integrity, code, image, number};
use ringlite_vfs::{Database, JointCommit, Vfs, VfsOptions};
use rusqlite::{Connection, ErrorCode};

/// Too large for `two.db`. It fails only at the commit, because its pages fit in SQLite's page
/// cache.
const TOO_LONG: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60)
                        INSERT INTO two.t SELECT hex(zeroblob(1900)) FROM n";

struct Two {
    one: Database,
    two: Database,
    sql: Connection,
    begun: Arc<Mutex<Option<JointCommit>>>,
    _node: Node,
}

impl Two {
    fn new() -> Two {
        let mut node = Node::new();
        node.vfs = Vfs::register(VfsOptions {
            transaction_bytes_max: 40 * 4096,
            ..VfsOptions::new(node.path(), node.path())
        })
        .unwrap();
        let [one, two] = ["one.db", "two.db"].map(|name| {
            let database = node.database(name, ringlite_vfs::PageSize::DEFAULT);
            database.set_writable(true);
            let sql = database.connect().unwrap();
            sql.execute_batch("CREATE TABLE t (a)").unwrap();
            database
        });
        let mut sql = one.connect().unwrap();
        sql.execute_batch("ATTACH 'two.db' AS two").unwrap();
        let begun: Arc<Mutex<Option<JointCommit>>> = Arc::default();
        let (begins, databases) = (Arc::clone(&begun), [one.clone(), two.clone()]);
        sql.commit_hook(Some(move || {
            *begins.lock().unwrap() = Some(JointCommit::begin(&databases));
            false
        }))
        .unwrap();
        Two {
            one,
            two,
            sql,
            begun,
            _node: node,
        }
    }

    fn fail(&self) {
        self.sql
            .execute_batch("BEGIN; INSERT INTO main.t VALUES (1)")
            .unwrap();
        self.sql.execute_batch(TOO_LONG).unwrap();
        assert_eq!(code(self.sql.execute_batch("COMMIT")), ErrorCode::DiskFull);
        self.begun.lock().unwrap().take().unwrap().undo();
    }

    fn succeed(&self) {
        let sql = "BEGIN; INSERT INTO main.t VALUES (1); INSERT INTO two.t VALUES (1); COMMIT";
        self.sql.execute_batch(sql).unwrap();
        drop(self.begun.lock().unwrap().take());
    }
}

#[test]
fn an_undone_commit_leaves_no_trace() {
    let two = Two::new();
    let neighbour = two.one.connect().unwrap();
    assert_eq!(number(&neighbour, "SELECT count(*) FROM t"), 0);
    let before = [&two.one, &two.two].map(|database| (database.commit_point(), image(database)));
    for capture in [&two.one, &two.two].map(Database::take_capture) {
        assert!(capture.is_some(), "the tables");
    }
    two.fail();
    for (database, (point, pages)) in [&two.one, &two.two].into_iter().zip(before) {
        assert_eq!(database.commit_point(), point);
        assert_eq!(image(database), pages);
        assert!(database.take_capture().is_none());
        assert_eq!(database.wal_frames(), point_frames(&point));
    }
    assert_eq!(number(&neighbour, "SELECT count(*) FROM t"), 0);
    // Another connection's commit reuses the frames that were released.
    neighbour.execute_batch("INSERT INTO t VALUES (7)").unwrap();
    assert_eq!(number(&two.sql, "SELECT sum(a) FROM main.t"), 7);
    two.succeed();
    assert_eq!(number(&neighbour, "SELECT sum(a) FROM t"), 8);
    for database in [&two.one, &two.two] {
        assert!(database.take_capture().is_some());
        assert_integrity(&database.connect().unwrap());
        assert_eq!(database.recovery_requests(), 0);
    }
}

fn point_frames(point: &ringlite_vfs::CommitPoint) -> u32 {
    point.position.frame
}

/// Earlier uncaptured commits can still be captured.
#[test]
fn an_undone_commit_leaves_earlier_commits_for_the_next_capture() {
    let two = Two::new();
    let point = two.one.commit_point();
    two.fail();
    let capture = two.one.take_capture().unwrap();
    assert_eq!(capture.commit_point, point);
    assert_eq!(capture.page_count, 2);
}

/// If readers were not paused, one in a few hundred would see the row that is undone.
#[test]
fn readers_on_other_threads_never_see_an_undone_commit() {
    let two = Two::new();
    two.succeed();
    let (stop, reads) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let readers = [two.one.clone(), two.one.clone()].map(|database| {
            let (stop, reads) = (&stop, &reads);
            scope.spawn(move || {
                let sql = database.connect().unwrap();
                while !stop.load(Ordering::Relaxed) {
                    assert_eq!(number(&sql, "SELECT count(*) FROM t"), 1);
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        let is_over = || readers.iter().any(|reader| reader.is_finished());
        while reads.load(Ordering::Relaxed) < 2_000 && !is_over() {
            two.fail();
        }
        stop.store(true, Ordering::Relaxed);
    });
}
