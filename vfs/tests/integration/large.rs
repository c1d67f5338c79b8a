//! Transactions whose frames spill to a file, and are sent ahead of their commits.

use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use crate::common::{Node, assert_integrity, code, content};
use ringlite_vfs::{
    Companion, Database, LargeCommit, Progress, Reach, Refusal, Staged, Verdict, Vfs, VfsOptions,
    accompany, take_refusal,
};
use rusqlite::{Connection, ErrorCode};

const MEMORY_BYTES: usize = 16 * 4096;
const WHOLE_BYTES: u64 = 1000 * 4096;

/// About 600 pages. Those of the index are written repeatedly.
const LARGE: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
                     INSERT INTO t (b) SELECT randomblob(450) FROM n";

fn database() -> (Node, Database) {
    let mut node = Node::new();
    node.vfs = Vfs::register(VfsOptions {
        transaction_memory_bytes: MEMORY_BYTES,
        whole_bytes_max: WHOLE_BYTES,
        ..VfsOptions::new(node.path(), node.path())
    })
    .unwrap();
    let database = node.leader();
    (node, database)
}

/// Sends large transactions to another replica, and then returns the configured verdict.
struct Sender {
    to: Database,
    verdict: Mutex<Verdict>,
    /// The pages that the other replica has received, and those that this one has kept.
    staged: Mutex<Option<[Staged; 2]>>,
    /// The contents that a reader saw just before the commit.
    seen: Mutex<Vec<String>>,
}

impl Companion for Sender {
    fn goes_on(&self, _: Progress) -> bool {
        *self.verdict.lock().unwrap() != Verdict::Refused(Refusal::Stopped)
    }

    fn before_spill(&self) {}

    fn before_commit(&self, large: LargeCommit) -> Verdict {
        *self.seen.lock().unwrap() = content(&large.database().connect().unwrap());
        let mut staged = self.to.stage();
        for first in (0..large.frames()).step_by(7) {
            staged.add(large.read(first..first + 7).unwrap()).unwrap();
        }
        *self.staged.lock().unwrap() = Some([staged, large.staged()]);
        self.verdict.lock().unwrap().clone()
    }
}

struct Pair {
    nodes: [Node; 2],
    leader: Database,
    sql: Connection,
    sender: Arc<Sender>,
}

impl Pair {
    fn new() -> Self {
        let [(first, leader), (second, follower)] = [database(), database()];
        let sql = leader.connect().unwrap();
        let sender = Arc::new(Sender {
            to: follower,
            verdict: Mutex::new(Verdict::Sent),
            staged: Mutex::default(),
            seen: Mutex::default(),
        });
        accompany(&sql, "main", sender.clone());
        let schema = "PRAGMA cache_size = 10; CREATE TABLE t (a INTEGER PRIMARY KEY, b UNIQUE)";
        sql.execute_batch(schema).unwrap();
        let pair = Self {
            nodes: [first, second],
            leader,
            sql,
            sender,
        };
        pair.replicate();
        pair
    }

    /// Applies the new commits, and checks that both replicas are equal.
    fn replicate(&self) {
        let capture = self.leader.take_capture().unwrap();
        let staged = self.sender.staged.lock().unwrap().take();
        let staged = staged
            .filter(|_| capture.follows_sent)
            .map(|[sent, _]| sent);
        let follower = &self.sender.to;
        follower
            .apply_staged(staged, &capture.pages, capture.page_count)
            .unwrap();
        assert_eq!(pages(&self.leader), pages(follower));
        assert_integrity(&follower.connect().unwrap());
    }

    fn set_verdict(&self, verdict: Verdict) {
        *self.sender.verdict.lock().unwrap() = verdict;
    }
}

fn pages(database: &Database) -> Vec<u8> {
    let mut all = Vec::new();
    let mut each = |_, page: &[u8]| all.extend(page);
    database
        .read_pages_at(&database.commit_point(), &mut each)
        .unwrap();
    all
}

#[test]
fn it_is_replicated_and_checkpointed_without_being_held_in_memory() {
    let pair = Pair::new();
    let savepoint = format!("BEGIN; SAVEPOINT s; {LARGE}; {LARGE}; ROLLBACK TO s; {LARGE}; COMMIT");
    let with_the_next = format!("{LARGE}; INSERT INTO t (b) VALUES (1)");
    for sql in [
        LARGE,
        &savepoint,
        &with_the_next,
        "DELETE FROM t WHERE a % 3",
        "VACUUM",
    ] {
        let before = content(&pair.sql);
        pair.sql.execute_batch(sql).unwrap();
        assert_eq!(*pair.sender.seen.lock().unwrap(), before, "{sql}");
        pair.replicate();
    }
    for database in [&pair.leader, &pair.sender.to] {
        assert!(database.wal_frames() > 2000 && database.wal_bytes() < MEMORY_BYTES as u64);
        let before = pages(database);
        let mut checkpoint = database
            .begin_backfill(&[database.commit_point()])
            .unwrap()
            .unwrap();
        while checkpoint.write_slice(100).unwrap() {}
        checkpoint.publish();
        assert!(database.restart());
        assert_eq!(pages(database), before);
    }
}

#[test]
fn one_that_shrinks_by_a_savepoint_rollback_is_captured_normally() {
    let pair = Pair::new();
    let sql =
        format!("BEGIN; INSERT INTO t VALUES (0, 0); SAVEPOINT s; {LARGE}; ROLLBACK TO s; END");
    pair.sql.execute_batch(&sql).unwrap();
    assert!(pair.sender.staged.lock().unwrap().is_none());
    pair.replicate();
}

#[test]
fn one_that_cannot_be_sent_is_captured_as_a_whole_if_memory_may_hold_it() {
    let pair = Pair::new();
    pair.set_verdict(Verdict::Whole(Refusal::NoRoom));
    pair.sql.execute_batch(LARGE).unwrap();
    pair.replicate();
    let twice = format!("BEGIN; {LARGE}; {LARGE}; COMMIT");
    assert_eq!(code(pair.sql.execute_batch(&twice)), ErrorCode::DiskFull);
    assert_eq!(take_refusal(&pair.sql, "main"), Some(Refusal::NoRoom));
}

#[test]
fn one_that_is_rejected_leaves_nothing() {
    let pair = Pair::new();
    for refusal in [Refusal::Because("no".into()), Refusal::Stopped] {
        let before = content(&pair.sql);
        pair.set_verdict(Verdict::Refused(refusal.clone()));
        assert_eq!(code(pair.sql.execute_batch(LARGE)), ErrorCode::DiskFull);
        assert_eq!(take_refusal(&pair.sql, "main"), Some(refusal));
        assert!(pair.leader.take_capture().is_none());
        assert_eq!(content(&pair.sql), before);
        pair.set_verdict(Verdict::Sent);
        pair.sql.execute_batch(LARGE).unwrap();
        pair.replicate();
    }
}

#[test]
fn a_replica_that_has_rolled_it_back_applies_it_from_its_staged_pages() {
    let pair = Pair::new();
    let before = pair.leader.commit_point();
    pair.sql.execute_batch(LARGE).unwrap();
    let (after, capture) = (pages(&pair.leader), pair.leader.take_capture().unwrap());
    pair.leader.roll_back(&before).unwrap();
    assert_ne!(pages(&pair.leader), after);
    let [_, kept] = pair.sender.staged.lock().unwrap().take().unwrap();
    pair.leader
        .apply_staged(Some(kept), &capture.pages, capture.page_count)
        .unwrap();
    assert_eq!(pages(&pair.leader), after);
}

#[test]
fn a_corrupt_page_of_its_spill_file_is_not_returned() {
    let pair = Pair::new();
    pair.sql.execute_batch(LARGE).unwrap();
    let is_spill = |path: &std::path::PathBuf| {
        let target = path.read_link().unwrap_or_default();
        target.starts_with(pair.nodes[0].path()) && target.to_string_lossy().ends_with("(deleted)")
    };
    let open = std::fs::read_dir("/proc/self/fd").unwrap();
    let spill = open
        .map(|file| file.unwrap().path())
        .find(is_spill)
        .unwrap();
    let spill = std::fs::File::options().write(true).open(spill).unwrap();
    spill.write_all_at(b"rot", 100 * 4096 + 2000).unwrap();

    let reader = pair.leader.connect().unwrap();
    let check = reader.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0));
    assert_ne!(check.ok().as_deref(), Some("ok"));
    let read = pair
        .leader
        .read_pages_at(&pair.leader.commit_point(), &mut |_, _| {});
    assert!(read.unwrap_err().to_string().contains("is corrupt"));
}

#[test]
fn a_spilled_commit_that_becomes_patches_keeps_its_checksums_without_cached_images() {
    let (node, database) = database();
    node.vfs.capture_bases(Some(Reach::Disk));
    let sql = database.connect().unwrap();
    (sql.execute_batch("CREATE TABLE t (a DEFAULT 2, b)")).unwrap();
    sql.execute_batch(LARGE).unwrap();
    database.take_capture().unwrap();
    (sql.execute_batch("UPDATE t SET a = 3 WHERE rowid % 8 = 0")).unwrap();
    let capture = database.take_capture().unwrap();
    assert!(capture.bases.len() > 100, "{}", capture.bases.len());
    let digest = database.content_digest(&capture.commit_point).unwrap();
    database.limit_cached_images(0);
    assert_eq!(
        database.content_digest(&capture.commit_point).unwrap(),
        digest
    );
}
