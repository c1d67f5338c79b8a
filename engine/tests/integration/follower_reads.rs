//! Embedded reads on followers, and positions.

use futures_lite::future::block_on;
use ringlite::{Database, Error, ReadLevel, Statements as _};

use crate::embedded_cluster::Cluster;

const COUNT: &str = "SELECT count(*) FROM t";

/// The count by each way to read.
fn counts(database: &Database, level: ReadLevel) -> [i64; 3] {
    let first = |rows: ringlite::Rows| rows.iter().next().unwrap().get(0).unwrap();
    let closure = database.read(level, |tx| tx.query_row(COUNT, (), |row| row.get(0)));
    [
        first(database.query_with(level, COUNT, ()).unwrap()),
        first(block_on(database.query_with_async(level, COUNT, ())).unwrap()),
        closure.unwrap().unwrap(),
    ]
}

#[test]
fn every_node_reads_every_acknowledged_write() {
    let cluster = Cluster::start();
    let nodes = cluster.nodes.iter().flatten();
    let handles: Vec<_> = nodes.map(|node| node.database("app").unwrap()).collect();
    for count in 1..=54 {
        let (writer, reader) = (&handles[count % 3], &handles[count / 3 % 3]);
        let insert = "INSERT INTO t VALUES (1)";
        match count / 9 % 3 {
            0 => writer.execute(insert, ()).map(drop),
            1 => writer.write(|tx| tx.execute(insert, ()).map(drop)),
            _ => writer.query(&format!("{insert} RETURNING x"), ()).map(drop),
        }
        .unwrap();
        let level = match count % 2 {
            0 => ReadLevel::Linearizable,
            _ => ReadLevel::After(writer.position().unwrap()),
        };
        assert_eq!(counts(reader, level), [count as i64; 3], "{level:?}");
    }
}

#[test]
fn a_position_that_is_applied_needs_no_other_node() {
    let mut cluster = Cluster::start();
    let kept = (cluster.leader_place() + 1) % 3;
    let writer = cluster.leader().database("app").unwrap();
    writer.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    let level = ReadLevel::After(writer.position().unwrap());
    let reader = cluster.nodes[kept]
        .as_ref()
        .unwrap()
        .database("app")
        .unwrap();
    let applied = ReadLevel::Local {
        index_min: writer.position().unwrap().index(),
        staleness_max: None,
    };
    assert_eq!(counts(&reader, applied), [1; 3]);
    for other in (0..3).filter(|other| *other != kept) {
        cluster.nodes[other].take().unwrap().stop().unwrap();
    }
    assert_eq!(counts(&reader, level), [1; 3]);
    let foreign = ReadLevel::After("1-0-1".parse().unwrap());
    let error: Error = reader.query_with(foreign, COUNT, ()).unwrap_err();
    assert!(error.to_string().contains("another cluster"), "{error}");
}

#[test]
fn a_read_that_depends_on_its_session_runs_in_it() {
    let cluster = Cluster::start();
    let database = cluster.followers()[0].database("app").unwrap();
    let integer = |sql| {
        database
            .query_row(sql, (), |row| row.get::<i64>(0))
            .unwrap()
            .unwrap()
    };
    database
        .execute("INSERT INTO t (rowid) VALUES (7), (8)", ())
        .unwrap();
    assert_eq!(integer("SELECT last_insert_rowid()"), 8);
    assert_eq!(integer("SELECT changes()"), 2);
    database.execute("CREATE TEMP TABLE t (x)", ()).unwrap();
    assert_eq!(integer(COUNT), 0);
    database
        .execute(
            "DROP TABLE temp.t; BEGIN; DELETE FROM t WHERE rowid = 7",
            (),
        )
        .unwrap();
    assert_eq!(integer(COUNT), 1);
}

#[test]
fn a_position_includes_a_drop_that_a_follower_has_forwarded() {
    let cluster = Cluster::start();
    let follower = cluster.followers()[0];
    let before = cluster.leader().status().unwrap().commit;
    follower.drop_database("app").unwrap();
    follower.create_database("app", 4096).unwrap();
    let position = follower.database("app").unwrap().position().unwrap();
    assert!(position.index() >= before.0 + 2, "{position}");
}
