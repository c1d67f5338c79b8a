//! Single pages as of a commit.

use ringlite_vfs::{PageNumber, Reach};

use crate::common::{Node, checkpoint, image};

const FILL: &str = "CREATE TABLE t (a INTEGER PRIMARY KEY, b);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500)
    INSERT INTO t SELECT i, randomblob(1000) FROM n";

#[test]
fn a_base_is_the_page_as_of_its_commit_in_any_region_of_the_index() {
    let node = Node::new();
    let database = node.leader();
    let sql = database.connect().unwrap();
    sql.execute_batch(FILL).unwrap();
    let mut states = Vec::new();
    for round in 0..120 {
        let change = "UPDATE t SET b = randomblob(1000) WHERE a < ?1 * 37 % 500";
        sql.execute(change, [round]).unwrap();
        if round % 17 == 0 {
            states.push((database.commit_point(), image(&database)));
        }
    }
    assert!(database.wal_frames() > 4_096);
    for (at, pages) in states {
        let base = |number| database.base_page(&at, PageNumber(number), Reach::RecentlyRead);
        for (number, page) in (1..).zip(&pages) {
            assert!(base(number).as_deref() == Some(page), "page {number}");
        }
        assert_eq!((base(0), base(at.page_count() + 1)), (None, None));
    }
}

#[test]
fn a_leader_does_not_read_a_page_that_sqlite_has_not_read() {
    let node = Node::new();
    let database = node.leader();
    database.connect().unwrap().execute_batch(FILL).unwrap();
    let at = database.take_capture().unwrap().commit_point;
    let pages = image(&database);
    checkpoint(&database, &[at]).unwrap();
    let written = database.base_page(&at, PageNumber(50), Reach::RecentlyRead);
    assert!(written.as_deref() == Some(&pages[49]));
    drop(database);
    let database = node.vfs.open("leader.db").unwrap();
    let at = database.commit_point();
    let base = |reach| database.base_page(&at, PageNumber(50), reach);
    assert_eq!(base(Reach::RecentlyRead), None);
    assert!(base(Reach::Disk).as_deref() == Some(&pages[49]));
    let scan = "SELECT sum(length(hex(b))) FROM t";
    let sql = database.connect().unwrap();
    sql.query_row(scan, [], |_| Ok(())).unwrap();
    assert!(base(Reach::RecentlyRead).as_deref() == Some(&pages[49]));
}
