//! Deeply nested statements succeed or fail in the same way on every thread, and never overflow a
//! stack.

use ringlite::client::SourceFile;
use ringlite::rusqlite::{Connection, ffi::SQLITE_TOOBIG};
use ringlite::{Database, Error, Function, Node, ReadLevel, Result, Statements};

/// Compiling one expression of the maximum depth takes about four times as much.
const SMALL_STACK_BYTES: usize = 128 << 10;

/// Starts a node with the table `t` and this schema, and calls `test` on a small stack.
fn with_schema(schema: &str, test: impl FnOnce(&Database) + Send) {
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let same = Function::scalar("same", 1, |values| Ok(values[0].as_i64()?.into()));
    let node = Node::builder(data.path()).function(same).start().unwrap();
    let schema = format!("BEGIN; CREATE TABLE t (a); INSERT INTO t VALUES (0); {schema}; COMMIT");
    let database = node.database("app").unwrap();
    database.execute(&schema, ()).unwrap();
    on_small_stack(|| test(&database));
}

fn on_small_stack(test: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(SMALL_STACK_BYTES);
        thread.spawn_scoped(scope, test).unwrap();
    });
}

/// The results of a query for one number: in a run, on a reader, and on a borrowed connection.
fn everywhere(database: &Database, sql: &str) -> [Result<i64>; 5] {
    let first = |rows: Result<Vec<i64>>| rows.map(|rows| rows[0]);
    let lent = |it: &Connection| it.query_row(sql, [], |row| row.get(0));
    [
        first(database.query_as(sql, ())),
        first(database.read(ReadLevel::LOCAL, |tx| tx.query_as(sql, ()))),
        database.read(ReadLevel::LOCAL, |tx| tx.with_connection(lent)),
        first(database.write(|tx| tx.query_as(sql, ()))),
        database.write(|tx| tx.with_connection(lent)),
    ]
}

#[track_caller]
fn assert_too_deep<T: std::fmt::Debug>(result: Result<T>) {
    let error = result.unwrap_err();
    assert_eq!(error.code(), SQLITE_TOOBIG, "{error}");
    assert!(error.to_string().contains("nested too deeply"), "{error}");
}

#[track_caller]
fn assert_value(database: &Database, sql: &str, value: i64) {
    assert_eq!(everywhere(database, sql), [value; 5].map(Ok));
}

#[track_caller]
fn assert_too_deep_everywhere(database: &Database, sql: &str) {
    for result in everywhere(database, sql) {
        assert_too_deep(result);
    }
    assert_value(database, "SELECT count(*) FROM t", 1);
}

/// The texts for the numbers from 1 to `links` and their predecessors.
fn chain(links: usize, link: impl Fn(usize, usize) -> String) -> String {
    (1..=links).map(|at| link(at, at - 1)).collect()
}

fn sum() -> String {
    " + 1".repeat(900)
}

fn tables(links: usize) -> String {
    let link = |at, before| format!(", c{at} AS (SELECT a{} AS a FROM c{before})", sum());
    let links_text = chain(links, link);
    format!("WITH c0 AS (SELECT same(a) AS a FROM t){links_text} SELECT a FROM c{links}")
}

#[test]
fn a_chain_of_common_table_expressions() {
    with_schema("", |database| {
        assert_value(database, &tables(6), 5_400);
        assert_too_deep_everywhere(database, &tables(150));
    });
}

#[test]
fn a_write_that_is_too_deep_changes_nothing_and_keeps_its_transaction() {
    with_schema("", |database| {
        let insert = format!("INSERT INTO t {}", tables(150));
        assert_too_deep(database.execute(&insert, ()));
        (database.execute("BEGIN; INSERT INTO t VALUES (1)", ())).unwrap();
        assert_too_deep(database.execute(&insert, ()));
        database.execute("COMMIT", ()).unwrap();
        assert_value(database, "SELECT count(*) FROM t", 2);
    });
}

#[test]
fn a_chain_of_views() {
    // Each LIMIT keeps SQLite from merging the views, which takes long.
    let link =
        |at, before| format!("CREATE VIEW v{at} AS SELECT a + 1 AS a FROM v{before} LIMIT 1;");
    let first = format!(
        "CREATE VIEW v0 AS SELECT a FROM t; CREATE VIEW deep AS {};",
        tables(150)
    );
    with_schema(&format!("{first} {}", chain(300, link)), |database| {
        assert_value(database, "SELECT a FROM v300", 300);
        assert_too_deep_everywhere(database, "SELECT deep.a FROM v300, deep");
    });
}

/// CREATE TABLE compiles its columns, but ALTER TABLE does not.
#[test]
fn a_chain_of_generated_columns() {
    let link = |at, before| format!("ALTER TABLE g ADD c{at} AS (c{before}{});", sum());
    let first = "CREATE TABLE g (c0); INSERT INTO g VALUES (0);";
    with_schema(&format!("{first} {}", chain(40, link)), |database| {
        assert_value(database, "SELECT c6 FROM g", 5_400);
        assert_too_deep_everywhere(database, "SELECT c40 FROM g");
    });
}

/// SQLite limits these chains to 1,000 links, but not what each link adds.
#[test]
fn chains_of_triggers_and_foreign_key_actions() {
    let link = |at, before| {
        format!(
            "CREATE TABLE c{at} (a PRIMARY KEY REFERENCES c{before} ON DELETE CASCADE);
             CREATE TRIGGER r{at} AFTER INSERT ON c{before}
             BEGIN INSERT INTO c{at} VALUES (1); END;"
        )
    };
    let schema = format!("CREATE TABLE c0 (a PRIMARY KEY); {}", chain(500, link));
    with_schema(&schema, |database| {
        let (insert, delete) = ("INSERT INTO c0 VALUES (1)", "DELETE FROM c0");
        let count = |sql| {
            database.write(|tx| {
                tx.execute(sql, ())?;
                tx.query_as::<i64>("SELECT count(*) FROM c500", ())
            })
        };
        assert_eq!([count(insert), count(delete)], [Ok(vec![1]), Ok(vec![0])]);
        for (event, sql) in [("INSERT", insert), ("DELETE", delete)] {
            let body = format!("AFTER {event} ON c500 BEGIN {}; END", tables(150));
            (database.execute(&format!("CREATE TRIGGER on_{event} {body}"), ())).unwrap();
            assert_too_deep(database.execute(sql, ()));
            assert_too_deep(count(sql));
        }
    });
}

/// They recurse when they run, and when their connection closes, as after `with_connection`.
#[test]
fn a_chain_of_virtual_tables() {
    let link = |at, before| format!("CREATE VIRTUAL TABLE f{at} USING fts4(a, content=f{before});");
    let first = "CREATE TABLE f0 (a); INSERT INTO f0 VALUES (7);";
    with_schema(&format!("{first} {}", chain(600, link)), |database| {
        assert_value(database, "SELECT a FROM f600", 7);
    });
}

/// SQLite does not count these terms, and allocates nothing while it descends through them.
#[test]
fn a_compound_select_that_ends_with_values() {
    let values = |rows: usize| {
        format!(
            "VALUES {}(row_number() OVER ())",
            "(1), (a), ".repeat(rows / 2)
        )
    };
    let count = |rows| format!("SELECT (SELECT count(*) FROM ({})) FROM t", values(rows));
    with_schema("", |database| {
        assert_value(database, &count(2_000), 2_001);
        assert_too_deep_everywhere(database, &count(350_000));
    });
}

/// SQLite counts the depth from 0 in each row value. It would walk to the bottom of the deep text
/// without an allocation, and then report that the row values are misused.
#[test]
fn nested_row_values() {
    let nested = |levels, comparison: &str| {
        let level = format!(", 1) = (1, 1){}", comparison.repeat(990));
        format!(
            "SELECT {}a{} FROM t",
            "(".repeat(levels),
            level.repeat(levels)
        )
    };
    with_schema("", |database| {
        assert_value(database, &nested(4, "=1"), 0);
        let deep = nested(300, "=(1,1)");
        assert_too_deep(database.query(&deep, ()));
        assert_too_deep(database.read(ReadLevel::LOCAL, |tx| tx.query_as::<i64>(&deep, ())));
    });
}

#[test]
fn deep_json_and_full_text_queries() {
    let nested =
        |open: &str, close: &str, levels| open.repeat(levels) + "1" + &close.repeat(levels);
    let json = |levels| {
        format!(
            "SELECT length(json_patch(1, '{}'))",
            nested("{\"a\":", "}", levels)
        )
    };
    let search = |table, levels| {
        let query = nested("(", ")", levels);
        format!("SELECT count(*) FROM {table} WHERE {table} MATCH '{query}'")
    };
    let schema = "CREATE VIRTUAL TABLE f4 USING fts4(a); CREATE VIRTUAL TABLE f5 USING fts5(a)";
    with_schema(schema, |database| {
        assert_value(database, &json(990), 5_941);
        assert_value(database, &search("f4", 990), 0);
        for sql in [json(9_000), search("f4", 9_000), search("f5", 9_000)] {
            for result in everywhere(database, &sql) {
                assert!(matches!(result, Err(Error::Sqlite { .. })), "{result:?}");
            }
        }
    });
}

#[test]
fn a_file_with_a_deep_schema_is_checked() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = directory.path().join("deep.db");
    let columns = chain(400, |at, before| format!(", c{at} AS (c{before}{})", sum()));
    let schema = format!(
        "CREATE TABLE g (c0); PRAGMA writable_schema = ON;
         UPDATE sqlite_schema SET sql = 'CREATE TABLE g (c0{columns} NOT NULL)'"
    );
    Connection::open(&path)
        .unwrap()
        .execute_batch(&schema)
        .unwrap();
    on_small_stack(|| drop(SourceFile::open(&path, true).unwrap()));
}
