//! Statements in transactions: their parameters, and their rows as structs.

use crate::embedded_cluster::Cluster;
use ringlite::rusqlite::{named_params, types::ToSql};
use ringlite::{Database, Error, Node, Params, ReadLevel, Result, Statements, Value, params};
use serde::Deserialize;

fn node() -> (Node, Database, tempfile::TempDir) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(directory.path()).start().unwrap();
    let database = node.database("app").unwrap();
    (node, database, directory)
}

#[test]
fn parameters_are_given_as_to_rusqlite() {
    fn sum(database: &Database, sql: &str, parameters: impl Params) -> Result<i64> {
        let given = parameters.into_given()?;
        let sum = database.write(|tx| tx.query_as::<i64>(sql, given.clone()))?;
        Ok(sum[0])
    }
    let (_node, database, _directory) = node();
    let two: [&dyn ToSql; 2] = [&1, &"2"];
    let values = [Value::Integer(1), Value::Integer(2)];
    let given = [
        sum(&database, "SELECT 3", ()),
        sum(&database, "SELECT 3", []),
        sum(&database, "SELECT 0+?", (3,)),
        sum(&database, "SELECT ?+?", (1, Some(2_u8))),
        sum(&database, "SELECT ?+?", [1, 2]),
        sum(&database, "SELECT ?+?", &two[..]),
        sum(&database, "SELECT ?+?", params![1, 2]),
        sum(&database, "SELECT ?+?", ringlite::rusqlite::params![1, "2"]),
        sum(&database, "SELECT ?+?", &values[..]),
        sum(&database, "SELECT ?2+?1", values.to_vec()),
        sum(
            &database,
            "SELECT $a+:b",
            named_params! { ":b": 1, "$a": "2" },
        ),
        sum(&database, "SELECT :a+:a+@b", &[(":a", &1), ("@b", &1)]),
    ];
    for (place, given) in given.into_iter().enumerate() {
        assert_eq!(given, Ok(3), "{place}");
    }
}

#[derive(Debug, PartialEq, Deserialize)]
struct Order {
    id: i64,
    item: String,
    note: Option<String>,
}

/// Every kind of statement, in transactions that run here or at the leader.
#[test]
fn rows_are_the_same_on_every_node() {
    let cluster = Cluster::start();
    let database = cluster.leader().database("app").unwrap();
    let table = "CREATE TABLE orders (id INTEGER PRIMARY KEY, item, note); DELETE FROM t";
    database.write(|tx| tx.execute_batch(table)).unwrap();
    for node in cluster.nodes.iter().flatten() {
        let database = node.database("app").unwrap();
        let orders: Vec<Order> = database
            .write(|tx| {
                tx.execute("DELETE FROM orders", ())?;
                let insert = tx.prepare("INSERT INTO orders (item, note) VALUES (:item, ?2)")?;
                assert_eq!(insert.execute(("tea", None::<&str>))?.last_insert_rowid, 1);
                assert_eq!(insert.execute(("milk", "cold"))?.changes, 1);
                tx.query_as("SELECT * FROM orders ORDER BY id", ())
            })
            .unwrap();
        let order = |id, item: &str, note: Option<&str>| Order {
            id,
            item: item.into(),
            note: note.map(Into::into),
        };
        let expected = [order(1, "tea", None), order(2, "milk", Some("cold"))];
        assert_eq!(orders, expected);
        let by_item = "SELECT id FROM orders WHERE item = :item";
        let found = database.read(ReadLevel::Linearizable, |tx| {
            let one = named_params! { ":item": "milk" };
            assert_eq!(tx.query_row(by_item, one, |row| row.to::<i64>())?, Some(2));
            assert_eq!(tx.query_row(by_item, ["ale"], |row| row.to::<i64>())?, None);
            tx.query_map("SELECT item FROM orders", (), |row| {
                row.get::<String>("item")
            })
        });
        assert_eq!(found.unwrap(), ["tea", "milk"]);
    }
}

#[test]
fn a_failure_is_the_same_on_every_node() {
    let cluster = Cluster::start();
    let database = cluster.leader().database("app").unwrap();
    let table = "CREATE TABLE u (x UNIQUE NOT NULL, y CHECK (y > 0)); INSERT INTO u VALUES (1, 1)";
    database.execute(table, ()).unwrap();
    let followers = cluster.followers();
    let (here, there) = (failures(cluster.leader()), failures(followers[0]));
    assert_eq!(here, there);
    let kinds = |error: &Error| (error.is_unique_violation(), error.is_constraint_violation());
    let expected = [(true, true), (false, true), (false, true), (false, false)];
    assert_eq!(here.iter().take(4).map(kinds).collect::<Vec<_>>(), expected);
}

/// What goes wrong in many ways.
fn failures(node: &Node) -> Vec<Error> {
    let database = node.database("app").unwrap();
    let write = |sql: &str| database.write(|tx| tx.execute(sql, ())).unwrap_err();
    let mut failures: Vec<Error> = [
        "INSERT INTO u VALUES (1, 2)",
        "INSERT INTO u VALUES (NULL, 1)",
        "INSERT INTO u VALUES (2, 0)",
        "SELECT nonsense",
        "INSERT INTO missing VALUES (1)",
        "INSERT INTO u VALUES (?, ?)",
        "ATTACH 'missing' AS m",
        "BEGIN",
        "%",
        "DELETE FROM u; DELETE FROM u",
        "",
    ]
    .map(write)
    .into();
    let transaction = database.begin().unwrap();
    for sql in [
        "INSERT OR ROLLBACK INTO u VALUES (1, 2)",
        "INSERT INTO u VALUES (3, 3)",
        "COMMIT",
    ] {
        failures.push(transaction.execute(sql, ()).unwrap_err());
    }
    failures.push(transaction.commit().unwrap_err());
    failures.push(database.execute("ATTACH 'missing' AS m", ()).unwrap_err());
    failures.push(database.query("SELECT 1; SELECT 2", ()).unwrap_err());
    failures.push(database.query("", ()).unwrap_err());
    failures.push(node.create_database("app", 4096).unwrap_err());
    failures.push(node.drop_database("missing").unwrap_err());
    let dropped = node.database("dropped").unwrap();
    dropped.execute("CREATE TABLE t (x)", ()).unwrap();
    let open = dropped.begin().unwrap();
    node.drop_database("dropped").unwrap();
    failures.push(dropped.execute("SELECT x FROM t", ()).unwrap_err());
    failures.push(open.execute("SELECT x FROM t", ()).unwrap_err());
    failures
}
