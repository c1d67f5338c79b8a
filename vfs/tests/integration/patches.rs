//! Followers that apply patches: reads, checkpoints, torn files, and corrupt bases.

use ringlite_vfs::{CommitPoint, Database, Page, PageNumber, PageSize, Patch, Reach, VfsError};
use rusqlite::Connection;

use crate::common::{
    Node, Random, assert_integrity, assert_same_image, checkpoint, file_image, image, number,
};

const FOLLOWER: &str = "follower.db";
const PAGE_BYTES: usize = 4096;
const UPDATE: &str = "UPDATE small SET a = a + 1";
/// The only page of the table `small`. Its one row is at its end.
const SMALL: PageNumber = PageNumber(2);

/// A commit as the log holds it.
struct Entry {
    pages: Vec<(PageNumber, Page)>,
    patches: Vec<(PageNumber, Patch)>,
    page_count: u32,
}

impl Entry {
    fn apply_to(&self, database: &Database) -> CommitPoint {
        (database.apply_patched(None, &self.pages, &self.patches, self.page_count)).unwrap()
    }
}

struct Pair {
    sql: Connection,
    leader: Database,
    follower: Database,
    /// The entries after the first checkpoint.
    log: Vec<Entry>,
    node: Node,
}

impl Pair {
    /// Two equal databases whose pages are all in their files.
    fn new() -> Pair {
        let node = Node::new();
        node.vfs.capture_bases(Some(Reach::Disk));
        let leader = node.leader();
        let mut pair = Pair {
            sql: leader.connect().unwrap(),
            follower: node.database(FOLLOWER, PageSize::DEFAULT),
            leader,
            log: Vec::new(),
            node,
        };
        pair.write(
            "CREATE TABLE small (a); INSERT INTO small VALUES (2);
             CREATE TABLE t (a INTEGER PRIMARY KEY, b); CREATE INDEX i ON t (b);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000)
             INSERT INTO t SELECT i, printf('%040d', i * 7919 % 10007) FROM n",
        );
        for database in [&pair.leader, &pair.follower] {
            checkpoint(database, &[database.commit_point()]).unwrap();
        }
        pair.log.clear();
        pair
    }

    fn write(&mut self, sql: &str) {
        self.sql.execute_batch(sql).unwrap();
        let Some(mut capture) = self.leader.take_capture() else {
            return;
        };
        let mut patches = Vec::new();
        for (number, base) in &capture.bases {
            let place = capture.pages.iter().position(|(at, _)| at == number);
            let (_, page) = capture.pages.remove(place.unwrap());
            let patch = Patch::between(&base.image, &page);
            assert!(base.patch.as_ref().is_none_or(|known| *known == patch));
            patches.push((*number, patch));
        }
        let entry = Entry {
            pages: capture.pages,
            patches,
            page_count: capture.page_count,
        };
        entry.apply_to(&self.follower);
        self.log.push(entry);
    }

    /// Mostly inserts a row. Sometimes it shrinks the database, which later inserts grow again.
    fn write_randomly(&mut self, random: &mut Random) {
        let key = random.next() % 10_007;
        match key % 50 {
            0 => self.write("DELETE FROM t WHERE a > (SELECT max(a) - 200 FROM t); VACUUM"),
            1..5 => self.write(&format!("INSERT INTO t (b) VALUES (zeroblob({key}))")),
            _ => self.write(&format!(
                "INSERT INTO t (b) VALUES (printf('%040d', {key}))"
            )),
        }
    }

    fn files(&self) -> [Vec<u8>; 2] {
        let read = |suffix| std::fs::read(self.node.path().join(format!("{FOLLOWER}{suffix}")));
        ["", ".sum"].map(|suffix| read(suffix).unwrap())
    }

    /// Flips a bit that no update of `small` overwrites.
    fn corrupt_base(&self, name: &str) {
        let path = self.node.path().join(name);
        let mut file = std::fs::read(&path).unwrap();
        file[PAGE_BYTES + 1_000] ^= 1;
        std::fs::write(path, file).unwrap();
    }

    /// Repairs the follower from the leader, and returns the pages that were corrupt.
    fn repair(&self) -> Vec<PageNumber> {
        let pin = self.follower.pin(&self.follower.commit_point()).unwrap();
        let (check, right) = (
            pin.check_file(1..u32::MAX, 99).unwrap(),
            image(&self.leader),
        );
        let pages = (1..).map(PageNumber).zip(right.iter().map(Vec::as_slice));
        check.repair(&Vec::from_iter(pages)).unwrap();
        check.damaged().to_vec()
    }
}

/// Opens a copy of a database's files, as after a restart.
fn reopen(node: &Node, files: &[Vec<u8>; 2]) -> Database {
    std::fs::write(node.path().join("copy"), &files[0]).unwrap();
    std::fs::write(node.path().join("copy.sum"), &files[1]).unwrap();
    node.vfs.reopen("copy", PageSize::DEFAULT).unwrap()
}

/// Each sector comes from one of the files, or is zeros if that file is shorter.
fn tear(old: &[u8], new: &[u8], random: &mut Random) -> Vec<u8> {
    let mut torn = [old, new][random.next() as usize % 2].to_vec();
    for (sector, bytes) in torn.chunks_mut(512).enumerate() {
        let source = [old, new][random.next() as usize % 2];
        for (at, byte) in (sector * 512..).zip(bytes) {
            *byte = source.get(at).copied().unwrap_or(0);
        }
    }
    torn
}

fn is_corrupt(database: &Database) -> bool {
    let read = database.read_pages_at(&database.commit_point(), &mut |_, _| ());
    matches!(read, Err(VfsError::DamagedPage { page: SMALL, .. }))
}

#[test]
fn both_sides_keep_the_right_pages_through_pruning_checkpoints_and_restarts() {
    for seed in 0..4 {
        let (mut pair, mut random) = (Pair::new(), Random(seed));
        let reader = pair.follower.connect_committed().unwrap();
        for database in [&pair.leader, &pair.follower] {
            database.limit_cached_images(seed % 2 * (1 << 20));
        }
        let mut running = [None, None];
        for _ in 0..400 {
            pair.write_randomly(&mut random);
            for (database, running) in [&pair.leader, &pair.follower].into_iter().zip(&mut running)
            {
                let end = [database.commit_point()];
                match random.next() % 40 {
                    0..8 => drop(database.prune(&end).unwrap()),
                    8 if running.is_none() => *running = database.begin_backfill(&end).unwrap(),
                    9 => drop(database.restart_carrying_over()),
                    _ => {}
                }
                if let Some(mut done) = running.take_if(|it| !it.write_slice(3).unwrap()) {
                    done.publish();
                }
            }
            let count = "SELECT count(*) FROM t INDEXED BY i WHERE b > ''";
            if random.next().is_multiple_of(8) {
                assert_eq!(number(&reader, count), number(&pair.sql, count));
            }
        }
        drop(running);
        assert!(pair.log.iter().map(|it| it.patches.len()).sum::<usize>() > 400);
        assert_integrity(&reader);
        let right = image(&pair.leader);
        for database in [&pair.leader, &pair.follower] {
            checkpoint(database, &[database.commit_point()]);
            assert_same_image(&file_image(&pair.node, database), &right);
            assert_eq!(
                (database.wal_bytes(), database.retention().saved_bytes),
                (0, 0)
            );
        }
    }
}

#[test]
fn replay_repairs_torn_pages_even_if_it_checkpoints_on_the_way() {
    for seed in 0..8 {
        let (mut pair, mut random) = (Pair::new(), Random(seed));
        let mut files = pair.files();
        (0..80).for_each(|_| pair.write_randomly(&mut random));
        checkpoint(&pair.follower, &[pair.follower.commit_point()]).unwrap();
        for (file, new) in files.iter_mut().zip(pair.files()) {
            *file = tear(file, &new, &mut random);
        }
        let node = Node::new();
        let restarted = reopen(&node, &files);
        for entry in &pair.log {
            let end = [entry.apply_to(&restarted)];
            match random.next() % 20 {
                0 => drop(checkpoint(&restarted, &end)),
                1..5 => drop(restarted.prune(&end).unwrap()),
                _ => {}
            }
        }
        let digest = |it: &Database| it.checked_digest(&it.commit_point()).unwrap();
        assert_eq!(digest(&restarted), digest(&pair.leader));
        checkpoint(&restarted, &[restarted.commit_point()]);
        assert!(!restarted.has_unverified_pages());
        assert_same_image(&image(&restarted), &image(&pair.leader));
    }
}

#[test]
fn a_corrupt_base_spoils_only_its_page_and_its_repair_writes_nothing_newer() {
    let mut pair = Pair::new();
    let intact = pair.files();
    pair.corrupt_base(FOLLOWER);
    pair.write(UPDATE);
    let reader = pair.follower.connect_committed().unwrap();
    assert!(reader.execute_batch("SELECT a FROM small").is_err());
    assert_eq!(pair.follower.damage(), Some(SMALL));
    assert_eq!(number(&reader, "SELECT count(b) FROM t"), 3_000);
    assert_eq!(pair.repair(), [SMALL]);
    assert_eq!(number(&reader, "SELECT a FROM small"), 3);
    assert!(pair.files() == intact);
}

#[test]
fn a_checkpoint_reports_a_corrupt_base_and_never_makes_it_valid() {
    let mut pair = Pair::new();
    pair.corrupt_base(FOLLOWER);
    pair.write(UPDATE);
    checkpoint(&pair.follower, &[pair.follower.commit_point()]).unwrap();
    assert_eq!(pair.follower.damage(), None);
    assert!(pair.follower.report_unverified_pages());
    assert_eq!(pair.follower.damage(), Some(SMALL));
    assert!(is_corrupt(&pair.follower));
    assert!(is_corrupt(&reopen(&Node::new(), &pair.files())));
    assert_eq!(pair.repair(), [SMALL]);
    assert!(!pair.follower.has_unverified_pages());
    assert_same_image(
        &file_image(&pair.node, &pair.follower),
        &image(&pair.leader),
    );
}

#[test]
fn a_leader_logs_the_whole_page_if_its_base_is_corrupt() {
    let mut pair = Pair::new();
    pair.corrupt_base("leader.db");
    // SQLite still has the page in its own cache.
    pair.write(UPDATE);
    assert!(pair.log[0].patches.is_empty());
    assert_same_image(&image(&pair.follower), &image(&pair.leader));
    pair.write(UPDATE);
    assert_eq!(pair.log[1].patches.len(), 1);
}

/// The checksums of the patches hide the difference from the digest.
#[test]
fn an_older_file_fails_its_check_although_patches_cover_all_its_outdated_pages() {
    let mut pair = Pair::new();
    let older = pair.files();
    pair.write("INSERT INTO small VALUES (printf('%0100d', 1))");
    checkpoint(&pair.follower, &[pair.follower.commit_point()]).unwrap();
    pair.write("UPDATE small SET a = 5 WHERE rowid = 1");
    let node = Node::new();
    let restarted = reopen(&node, &older);
    let end = pair.log[1].apply_to(&restarted);
    let right = pair.leader.content_digest(&pair.leader.commit_point());
    assert_eq!(restarted.content_digest(&end).unwrap(), right.unwrap());
    assert!(restarted.checked_digest(&end).is_err());

    // Nor does a checkpoint into it hide that from the next start.
    restarted.set_file_wrong(true);
    checkpoint(&restarted, &[end]).unwrap();
    let files = ["copy", "copy.sum"].map(|name| std::fs::read(node.path().join(name)).unwrap());
    let next = Node::new();
    let next = reopen(&next, &files);
    assert!(next.checked_digest(&next.commit_point()).is_err());
    pair.write("UPDATE small SET a = 6 WHERE rowid = 1");
    assert!(next.checked_digest(&pair.log[2].apply_to(&next)).is_err());
}

#[test]
fn a_few_corrupt_bases_do_not_make_the_file_wrong() {
    let mut pair = Pair::new();
    let mut files = pair.files();
    pair.write(&format!(
        "BEGIN; {UPDATE}; UPDATE t SET b = 'x' WHERE a = 9; COMMIT"
    ));
    for (number, _) in &pair.log[0].patches {
        files[0][(number.0 as usize - 1) * PAGE_BYTES + 700..][..8].fill(0x55);
    }
    assert!(pair.log[0].patches.len() > 2);
    let node = Node::new();
    let restarted = reopen(&node, &files);
    let end = pair.log[0].apply_to(&restarted);
    assert!(is_corrupt(&restarted));
    restarted.checked_digest(&end).unwrap();
}

#[test]
fn after_the_loss_of_commits_the_file_has_the_pages_that_patches_cannot_rebuild() {
    let mut pair = Pair::new();
    pair.write(UPDATE);
    pair.write("INSERT INTO small VALUES (printf('%0100d', 1))");
    checkpoint(&pair.follower, &[pair.follower.commit_point()]).unwrap();
    let node = Node::new();
    let recovered = reopen(&node, &pair.files());
    pair.log[0].apply_to(&recovered);
    assert!(is_corrupt(&recovered));
    assert!(recovered.prefer_file_to_patches().unwrap().is_some());
    assert_same_image(&image(&recovered), &image(&pair.leader));
    assert_eq!(recovered.prefer_file_to_patches().unwrap(), None);
}

#[test]
fn patches_take_less_memory_than_their_pages() {
    let (mut pair, mut random) = (Pair::new(), Random(1));
    pair.leader.limit_cached_images(0);
    for _ in 0..60 {
        let row = 1 + random.next() % 3_000;
        pair.write(&format!(
            "UPDATE t SET b = replace(b, '000', '00x') WHERE a = {row}"
        ));
    }
    for database in [&pair.leader, &pair.follower] {
        let end = database.commit_point();
        database.prune(&[end]).unwrap();
        let pages = end.total_frames() - database.retention().released_frames;
        assert!(database.wal_bytes() < pages * PAGE_BYTES as u64 / 2);
    }
}

#[test]
fn an_image_that_pruning_has_patched_is_verified_and_its_clones_are_unchanged() {
    let mut pair = Pair::new();
    pair.write(UPDATE);
    let (entry, right) = (pair.log.pop().unwrap(), image(&pair.leader));
    let right = &right[SMALL.0 as usize - 1];
    // The patch overwrites the last byte, but not the other one.
    for (flipped, is_wrong) in [(PAGE_BYTES - 1, false), (1_000, true)] {
        let mut bytes = right.clone();
        bytes[flipped] ^= 1;
        let base = [(SMALL, Page::from(&bytes[..]))];
        pair.follower.apply(&base, entry.page_count).unwrap();
        for _ in 0..2 {
            let end = entry.apply_to(&pair.follower);
            pair.follower.prune(&[end]).unwrap();
        }
        assert_eq!(is_corrupt(&pair.follower), is_wrong);
        assert_eq!(base[0].1[..], bytes);
    }
}
