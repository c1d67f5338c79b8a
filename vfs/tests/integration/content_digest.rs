//! The content digest that commits update, and the scan for corrupt pages.

use std::os::unix::fs::FileExt as _;

use ringlite_vfs::{ContentDigest, Database, PageSize, PageSumsBuilder};

use crate::common::{Node, Random, checkpoint, image};

fn digest_of_pages(database: &Database) -> ContentDigest {
    let mut sums = PageSumsBuilder::new(database.page_size());
    sums.update(&image(database).concat());
    sums.content_digest()
}

#[test]
fn the_changes_of_commits_add_up_to_the_digest_of_all_pages() {
    let node = Node::new();
    let database = node.database("app", PageSize::MIN);
    database.set_writable(true);
    let mut digest = digest_of_pages(&database);
    let sql = database.connect().unwrap();
    (sql.execute_batch("CREATE TABLE t (a INTEGER PRIMARY KEY, b); PRAGMA cache_size = 10"))
        .unwrap();
    let mut random = Random(1);
    for _ in 0..100 {
        let statement = match random.below(8) {
            0 => "DELETE FROM t WHERE a % 3 > 0",
            1 => "VACUUM",
            2 => "BEGIN; UPDATE t SET b = zeroblob(9000); ROLLBACK",
            3 => "UPDATE t SET b = randomblob(700) WHERE a % 2 = 0",
            4 => "INSERT INTO t (b) VALUES (zeroblob(600000))",
            _ => "INSERT INTO t (b) VALUES (randomblob(3000))",
        };
        sql.execute_batch(statement).unwrap();
        digest += (database.take_capture()).map_or(ContentDigest(0), |it| it.digest_change);
        let at = database.commit_point();
        assert_eq!(digest, digest_of_pages(&database), "{statement}");
        assert_eq!(digest, database.content_digest(&at).unwrap(), "{statement}");
        if random.one_in(4) {
            checkpoint(&database, &[at]);
            database.restart();
        }
    }
}

#[test]
fn the_scan_finds_the_slice_with_a_corrupt_page() {
    let node = Node::new();
    let database = node.database("app", PageSize::DEFAULT);
    database.set_writable(true);
    let sql = database.connect().unwrap();
    (sql.execute_batch("CREATE TABLE t AS SELECT randomblob(300000)")).unwrap();
    database.take_capture();
    checkpoint(&database, &[database.commit_point()]).unwrap();
    let corrupt = || {
        let slices = database.scan_slices();
        let corrupt = slices.filter(|slice| database.looks_corrupt(slice.clone()));
        Vec::from_iter(corrupt.map(|slice| slice.start))
    };
    assert!(corrupt().is_empty());
    let file = std::fs::File::options()
        .write(true)
        .open(node.path().join("app"));
    file.unwrap().write_all_at(b"corrupt", 40 * 4096).unwrap();
    assert_eq!(corrupt(), [33]);
}
