//! Each connection finds the pages of its snapshot, which SQLite's index does not hold.

use ringlite_vfs::PageSize;

use crate::common::{Node, assert_integrity, number};

const COUNTER: &str =
    "CREATE TABLE counter (n); INSERT INTO counter VALUES (0); CREATE TABLE t (x)";
const COUNT: &str = "SELECT n FROM counter";
/// More frames than one region of the index has.
const FILL: &str = "WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 6000) \
                    INSERT INTO t SELECT randomblob(400) FROM n";

#[test]
fn readers_find_their_own_frames_of_a_page_that_changes_in_every_commit() {
    let node = Node::new();
    let database = node.leader();
    let writer = database.connect().unwrap();
    writer.execute_batch(COUNTER).unwrap();
    let mut readers = Vec::new();
    for count in 0..5_000 {
        if count % 1_600 == 0 {
            let capture = database.take_capture().unwrap();
            database.show_committed(&capture.commit_point).unwrap();
            for reader in [database.connect(), database.connect_committed()] {
                let reader = reader.unwrap();
                reader.execute_batch("BEGIN; SELECT * FROM t").unwrap();
                readers.push((reader, count));
            }
        }
        writer.execute("UPDATE counter SET n = n + 1", []).unwrap();
    }
    for (reader, count) in readers {
        assert_eq!(number(&reader, COUNT), count);
    }
}

#[test]
fn a_running_query_does_not_hide_the_commits_of_its_own_connection() {
    let node = Node::new();
    let connection = node.leader().connect().unwrap();
    connection.execute_batch(COUNTER).unwrap();
    let mut query = connection.prepare("SELECT * FROM sqlite_schema").unwrap();
    let mut rows = query.query([]).unwrap();
    rows.next().unwrap().unwrap();
    let update = "UPDATE counter SET n = 7; PRAGMA shrink_memory";
    connection.execute_batch(update).unwrap();
    assert_eq!(number(&connection, COUNT), 7);
}

#[test]
fn frames_that_were_rolled_back_are_not_found_among_applied_ones() {
    let node = Node::new();
    let [leader, former] = ["a.db", "b.db"].map(|name| node.database(name, PageSize::MIN));
    let [writer, connection] = [&leader, &former].map(|database| {
        database.set_writable(true);
        database.connect().unwrap()
    });
    let ship = |sql: &str| {
        writer.execute_batch(sql).unwrap();
        let capture = leader.take_capture().unwrap();
        former.apply(&capture.pages, capture.page_count).unwrap();
    };
    ship(COUNTER);
    let spilled = format!("PRAGMA cache_size = 5; BEGIN; {FILL}; ROLLBACK");
    connection.execute_batch(&spilled).unwrap();
    // The same frames now have other pages.
    ship("UPDATE counter SET n = 1");
    ship(FILL);
    assert_eq!(number(&connection, "SELECT count(*) FROM t"), 6_000);
    assert_integrity(&connection);
}
