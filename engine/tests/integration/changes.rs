//! The change stream and the watch, through the Rust API.

use std::time::Duration;

use futures_lite::StreamExt as _;
use futures_lite::future::{block_on, poll_once};
use ringlite::{
    Change, ChangeBatch, ChangeStart, ChangedRow, Changes, Database, Error, ErrorKind, Node,
    ReadLevel, Statements as _, Value,
};
use tempfile::TempDir;

use crate::embedded_cluster::Cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node whose database `app` has a schema and captures all of its tables.
struct Capturing {
    database: Database,
    changes: Changes,
    node: Node,
    directory: TempDir,
}

impl Capturing {
    fn start(schema: &str) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let node = Node::builder(directory.path().join("data"))
            .start()
            .unwrap();
        let database = node.database("app").unwrap();
        database.execute(schema, ()).unwrap();
        database
            .execute("PRAGMA capture_changes = '*'", ())
            .unwrap();
        let changes = database.changes(ChangeStart::Now).unwrap();
        Self {
            database,
            changes,
            node,
            directory,
        }
    }

    /// Runs statements, which may fail, and returns the transactions since the last call.
    fn after(&mut self, statements: &[&str]) -> Vec<String> {
        for sql in statements {
            drop(self.database.execute(sql, ()));
        }
        drain(&mut self.changes)
    }

    fn error_of(&self, sql: &str) -> String {
        self.database.execute(sql, ()).unwrap_err().to_string()
    }
}

/// A node has its own writes as soon as they return, so this needs no wait.
fn drain(changes: &mut Changes) -> Vec<String> {
    let batches = std::iter::from_fn(|| changes.next_timeout(Duration::ZERO).unwrap());
    batches.map(|batch| describe(&batch)).collect()
}

/// For example `t 1,a>1,b; t >2,c`.
fn describe(batch: &ChangeBatch) -> String {
    let value = |value: &Value| match value {
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}"),
        Value::Text(text) => text.clone(),
        other => format!("{other:?}"),
    };
    let row = |row: &Option<ChangedRow>| {
        Vec::from_iter(row.iter().flat_map(|it| &it.values).map(value)).join(",")
    };
    let changes = batch.changes.iter().map(|change| match change {
        Change::Row { table, old, new } => format!("{} {}>{}", table.name, row(old), row(new)),
        Change::Schema { sql, .. } => sql.clone(),
    });
    Vec::from_iter(changes).join("; ")
}

const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE)";

#[test]
fn only_committed_changes_appear_grouped_by_transaction() {
    let mut it = Capturing::start(TABLE);
    let both = it.after(&["INSERT INTO t VALUES (1, 'a')", "UPDATE t SET a = 'b'"]);
    assert_eq!(both, ["t >1,a", "t 1,a>1,b"]);
    assert_eq!(
        it.after(&["BEGIN; DELETE FROM t; ROLLBACK", "DELETE FROM t WHERE 0"]),
        [""; 0]
    );
    let partly = [
        "BEGIN; INSERT INTO t VALUES (2, 'c'); SAVEPOINT s; DELETE FROM t; ROLLBACK TO s",
        "INSERT INTO t VALUES (3, 'd'), (4, 'b')",
        "INSERT OR FAIL INTO t VALUES (5, 'e'), (6, 'b')",
        "COMMIT",
    ];
    assert_eq!(it.after(&partly), ["t >2,c; t >5,e"]);
    let alone = [
        "INSERT INTO t VALUES (7, 'f'), (8, 'b')",
        "INSERT OR FAIL INTO t VALUES (9, 'g'), (8, 'b')",
    ];
    assert_eq!(it.after(&alone), ["t >9,g"]);
    assert_eq!(
        it.after(&["REPLACE INTO t VALUES (1, 'c')"]),
        ["t 1,b>; t 2,c>; t >1,c"]
    );
    assert_eq!(it.after(&["DELETE FROM t"]), ["t 1,c>; t 5,e>; t 9,g>"]);
}

#[test]
fn a_statement_in_autocommit_behaves_as_without_capture() {
    let child = "CREATE TABLE c (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)";
    let mut it = Capturing::start(&format!("{TABLE}; {child}"));
    let executed = it
        .database
        .execute("INSERT INTO t VALUES (70, 1), (71, 2)", ())
        .unwrap();
    assert_eq!((executed.last_insert_rowid, executed.changes), (71, 2));
    let counts = "SELECT last_insert_rowid(), changes(), total_changes()";
    assert_eq!(
        it.database.query_as::<(i64, i64, i64)>(counts, ()).unwrap(),
        [(71, 2, 2)]
    );
    let returned = it
        .database
        .query_as::<i64>("DELETE FROM t RETURNING id", ())
        .unwrap();
    assert_eq!(returned, [70, 71]);
    assert!(
        it.error_of("INSERT INTO c VALUES (5)")
            .contains("FOREIGN KEY")
    );
    let error = it
        .database
        .query("INSERT INTO c VALUES (5) RETURNING t", ())
        .unwrap_err();
    assert!(error.is_constraint_violation(), "{error}");
    assert!(!it.database.in_transaction());
    assert_eq!(it.after(&[]), ["t >70,1; t >71,2", "t 70,1>; t 71,2>"]);
}

#[test]
fn statements_have_the_same_effects_with_and_without_capture() {
    let schema = "CREATE TABLE s (a INT UNIQUE) STRICT; CREATE TABLE t (a); CREATE TABLE log (a);
        CREATE TRIGGER counting AFTER INSERT ON t BEGIN INSERT INTO log VALUES (changes()); END";
    let it = Capturing::start(schema);
    let plain = it.node.database("plain").unwrap();
    plain.execute(schema, ()).unwrap();
    for sql in [
        "INSERT INTO s VALUES (1), (2), ('x')",
        "INSERT INTO s VALUES (3), (4), ('x') RETURNING a",
        "INSERT OR FAIL INTO s VALUES (5), (6), (5)",
        "INSERT INTO t VALUES (0)",
        "UPDATE s SET a = iif(a = 6, 'x', 7)",
        "UPDATE s SET a = a + 10",
        "INSERT INTO t VALUES (changes()), (changes())",
    ] {
        let all = "SELECT * FROM s UNION ALL SELECT * FROM t UNION ALL SELECT * FROM log UNION ALL \
                   VALUES (changes()), (total_changes()), (last_insert_rowid())";
        let effects = |database: &Database| [sql, all].map(|sql| database.query_as::<i64>(sql, ()));
        assert_eq!(effects(&it.database), effects(&plain), "{sql}");
    }
}

/// SQLite copies the stored rows, which lack the added columns.
#[test]
fn a_copied_row_has_the_defaults_of_added_columns() {
    let columns = [
        "b TEXT DEFAULT 7",
        "c REAL DEFAULT (-1)",
        "d",
        "e DEFAULT '5'",
    ];
    let added = columns
        .map(|column| format!("ALTER TABLE u ADD {column};"))
        .concat();
    let mut it = Capturing::start(&format!(
        "CREATE TABLE u (a); INSERT INTO u VALUES (NULL); {added} CREATE TABLE t (a, {})",
        columns.join(", ")
    ));
    it.database
        .execute("INSERT INTO t SELECT * FROM u", ())
        .unwrap();
    let json = it.changes.next().unwrap().unwrap().to_json();
    assert!(
        json.contains(r#""new":{"a":null,"b":"7","c":-1.0,"d":null,"e":"5"}"#),
        "{json}"
    );
}

#[test]
fn rows_have_their_keys_and_stored_types() {
    let mut it = Capturing::start(
        "CREATE TABLE w (r REAL, g AS (r + 1), b, a, PRIMARY KEY (a, b)) WITHOUT ROWID;
         CREATE TABLE k (a); INSERT INTO k VALUES ('old'); ALTER TABLE k ADD b DEFAULT 7",
    );
    let writes = "BEGIN; INSERT INTO w VALUES (2, x'00', 'é'); UPDATE k SET rowid = 5; COMMIT";
    it.database.execute(writes, ()).unwrap();
    let batch = it.changes.next().unwrap().unwrap();
    let changes = r#"[{"op":"insert","table":"w","rowid":null,"key":{"a":"é","b":{"base64":"AA=="}},
        "old":null,"new":{"r":2.0,"b":{"base64":"AA=="},"a":"é"}},{"op":"update","table":"k",
        "rowid":5,"key":{"rowid":1},"old":{"a":"old","b":7},"new":{"a":"old","b":7}}]"#;
    let (cursor, time) = (batch.cursor.unwrap(), batch.time_ms());
    let head = format!(r#""cursor":"{cursor}","transaction":1,"time":{time},"last":true"#);
    let changes: String = changes.split_whitespace().collect();
    assert_eq!(
        batch.to_json(),
        format!(r#"{{{head},"changes":{changes}}}"#)
    );
    assert!(
        it.error_of("VACUUM")
            .contains("give the table a primary key")
    );
    assert_eq!(it.after(&["DROP TABLE k", "VACUUM"]), ["DROP TABLE \"k\""]);
}

#[test]
fn schema_changes_keep_a_copy_complete() {
    let mut it = Capturing::start("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    for (sql, expected) in [
        (
            "alter table main.T add b default 2;",
            "ALTER TABLE \"t\" add b default 2",
        ),
        ("CREATE INDEX i ON t (b)", "CREATE INDEX i ON t (b)"),
        (
            "CREATE TABLE u AS SELECT a FROM t",
            "CREATE TABLE u(a); u >1",
        ),
        ("ALTER TABLE u RENAME TO v", "ALTER TABLE \"u\" RENAME TO v"),
        ("PRAGMA capture_changes = 'V'", "DROP TABLE \"t\""),
        ("DELETE FROM t; UPDATE v SET a = 3", "v 1>3"),
        ("BEGIN; DROP TABLE v; ROLLBACK; DELETE FROM v", "v 3>"),
    ] {
        assert_eq!(it.after(&[sql]), [expected], "{sql}");
    }
    let unseen = [
        "PRAGMA capture_changes = ON",
        "CREATE VIRTUAL TABLE f USING fts5 (a)",
        "INSERT INTO f VALUES ('x')",
    ];
    assert_eq!(
        it.after(&unseen),
        ["CREATE TABLE t (a, b default 2); CREATE INDEX i ON t (b)"]
    );
}

#[test]
fn transactions_of_closures_and_of_other_sessions_are_captured() {
    let mut it = Capturing::start(TABLE);
    let written = it.database.write(|tx| {
        tx.execute("INSERT INTO t VALUES (1, 'a')", ())?;
        let ddl = tx.with_connection(|connection| connection.execute("DROP TABLE t", []));
        assert!(ddl.unwrap_err().to_string().contains("Tx::execute"));
        tx.with_connection(|connection| connection.execute("DELETE FROM t", []))
    });
    assert_eq!(written, Ok(1));
    let other = it
        .node
        .database("app.other")
        .unwrap()
        .with_attached(&["app"]);
    other
        .execute("INSERT INTO app.t VALUES (2, 'b')", ())
        .unwrap();
    assert_eq!(it.after(&[]), ["t >1,a; t 1,a>", "t >2,b"]);
}

/// Their statements were compiled without the hook, and this DELETE then reports no rows.
#[test]
fn sessions_from_before_capture_was_on_are_captured() {
    let it = Capturing::start(TABLE);
    let (early, late) = (
        it.node.database("b").unwrap(),
        it.node.database("b").unwrap(),
    );
    early
        .execute("CREATE TABLE t (a); CREATE TEMP TABLE own (a)", ())
        .unwrap();
    let fill_and_clear =
        || ["INSERT INTO t VALUES (1)", "DELETE FROM t"].map(|sql| early.execute(sql, ()).unwrap());
    fill_and_clear();
    late.execute("PRAGMA capture_changes = t", ()).unwrap();
    fill_and_clear();
    assert_eq!(
        drain(&mut late.changes(ChangeStart::Oldest).unwrap()),
        ["t >1", "t 1>"]
    );
}

#[test]
fn a_copy_ends_with_the_cursor_of_its_moment() {
    let rows = "INSERT INTO t WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300) \
                SELECT i, randomblob(10000) FROM n";
    let it = Capturing::start(&format!("{TABLE}; {rows}"));
    let mut changes = it.database.changes(ChangeStart::Copy).unwrap();
    it.database
        .execute("UPDATE t SET a = id WHERE id = 300", ())
        .unwrap();
    let mut count = 0;
    while changes.cursor().is_none() {
        let batch = changes.next().unwrap().unwrap();
        assert_eq!(
            (batch.is_last, batch.transaction),
            (batch.cursor.is_some(), 0)
        );
        count += batch.changes.len();
    }
    assert_eq!(count, 301);
    let resumed = it
        .database
        .changes(ChangeStart::After(changes.cursor().unwrap()));
    let rest = drain(&mut resumed.unwrap());
    assert!(rest.len() == 1 && rest[0].ends_with(">300,300") && rest == drain(&mut changes));
}

#[test]
fn a_cursor_that_cannot_continue_is_an_error() {
    let mut it = Capturing::start(TABLE);
    let error_at = |database: &Database, cursor| {
        let error = database.changes(ChangeStart::After(cursor)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::CursorExpired, "{error}");
        error.to_string()
    };
    let oldest = it.changes.cursor().unwrap();
    it.database
        .execute("PRAGMA change_retention = '100KiB'", ())
        .unwrap();
    for _ in 0..200 {
        it.database
            .execute("REPLACE INTO t VALUES (1, randomblob(2000))", ())
            .unwrap();
    }
    assert!(error_at(&it.database, oldest).contains("change_retention"));
    assert_eq!(
        it.changes.next().unwrap().unwrap_err().kind(),
        ErrorKind::CursorExpired
    );
    assert!(it.changes.next().is_none());
    let mut retained = it.database.changes(ChangeStart::Oldest).unwrap();
    assert!((25..60).contains(&drain(&mut retained).len()));

    let (file, cursor) = (
        it.directory.path().join("backup"),
        retained.cursor().unwrap(),
    );
    it.database.backup(&file).unwrap();
    it.node.internals().1.restore("app", &file, true).unwrap();
    let restored = it.node.database("app").unwrap();
    assert!(error_at(&restored, cursor).contains("restore"));
    assert_eq!(
        retained.next().unwrap().unwrap_err().kind(),
        ErrorKind::CursorExpired
    );

    let cursor = restored
        .changes(ChangeStart::Now)
        .unwrap()
        .cursor()
        .unwrap();
    restored
        .execute("PRAGMA capture_changes = OFF", ())
        .unwrap();
    let off = restored.changes(ChangeStart::Now).unwrap_err().to_string();
    assert!(off.contains("PRAGMA capture_changes"), "{off}");
    restored
        .execute("PRAGMA capture_changes = '*'", ())
        .unwrap();
    error_at(&restored, cursor);
}

#[test]
fn sql_cannot_alter_the_stream() {
    let mut it = Capturing::start(TABLE);
    for sql in [
        "DELETE FROM _ringlite_changes",
        "DROP TABLE _RINGLITE_changes",
        "ALTER TABLE _ringlite_changes RENAME TO x",
        "CREATE TEMP TRIGGER x AFTER INSERT ON _ringlite_changes BEGIN SELECT 1; END",
        "CREATE TABLE _ringlite_transaction (a)",
        "CREATE VIEW _ringlite_transaction AS SELECT 1",
        "CREATE TRIGGER y AFTER DELETE ON t BEGIN DELETE FROM _ringlite_changes; END;
         DELETE FROM t",
    ] {
        assert!(
            it.error_of(sql).contains("only the node may change"),
            "{sql}"
        );
    }
    assert!(
        it.error_of("PRAGMA capture_changes = 'tt'")
            .contains("cannot capture \"tt\"")
    );
    assert!(
        it.error_of("PRAGMA change_retention = 5")
            .contains("such as '1GiB, 24h'")
    );
    assert!(
        it.error_of("ALTER TABLE t RENAME TO _ringlite_transaction")
            .contains("reserved")
    );
    assert_eq!(it.after(&["INSERT INTO t VALUES (1, 1)"]), ["t >1,1"]);

    let (off, on) = ("PRAGMA capture_changes = OFF", "PRAGMA capture_changes = t");
    let restarted = format!("BEGIN; INSERT INTO t VALUES (2, 2); {off}; {on}");
    assert!(it.error_of(&restarted).contains("commit it first"));
    let cached = "DROP TABLE IF EXISTS _ringlite_changes";
    for sql in [off, cached, on] {
        it.database.execute(sql, ()).unwrap();
    }
    assert!(it.error_of(cached).contains("only the node may change"));
}

#[test]
fn followers_stream_and_watch_across_a_failover() {
    let mut cluster = Cluster::start();
    let database = cluster.followers()[0].database("app").unwrap();
    database.execute("PRAGMA capture_changes = t", ()).unwrap();
    let mut stream = block_on(database.changes_async(ChangeStart::Now)).unwrap();
    let mut seen = database.position().unwrap();
    while let Some(later) = database.wait_for_change(seen, Duration::ZERO).unwrap() {
        seen = later;
    }
    for value in [1, 2] {
        assert!(block_on(poll_once(stream.next())).is_none());
        cluster
            .leader()
            .database("app")
            .unwrap()
            .execute("INSERT INTO t VALUES (?)", [value])
            .unwrap();
        seen = database.wait_for_change(seen, TIMEOUT).unwrap().unwrap();
        let rows = database.query_with(ReadLevel::After(seen), "SELECT * FROM t", ());
        assert_eq!(rows.unwrap().into_values().len(), value as usize);
        assert_eq!(
            describe(&block_on(stream.next()).unwrap().unwrap()),
            format!("t >{value}")
        );
        let elsewhere = cluster.leader().database("elsewhere").unwrap();
        elsewhere
            .execute(&format!("CREATE TABLE t{value} (a)"), ())
            .unwrap();
        database.query("SELECT 1 FROM t", ()).unwrap();
        assert_eq!(database.wait_for_change(seen, Duration::ZERO), Ok(None));
        if value == 1 {
            let leader = cluster.leader_place();
            cluster.nodes[leader] = None;
        }
    }
    drop(cluster);
    assert_eq!(block_on(stream.next()), Some(Err(Error::Stopped)));
    assert_eq!(
        block_on(database.wait_for_change_async(seen)),
        Err(Error::Stopped)
    );
}

#[test]
fn consumers_on_a_node_that_is_cut_off_get_an_error() {
    let mut cluster = Cluster::start();
    let database = cluster.followers()[0].database("app").unwrap();
    database.execute("PRAGMA capture_changes = t", ()).unwrap();
    let mut changes = database.changes(ChangeStart::Now).unwrap();
    let mut stream = block_on(database.changes_async(ChangeStart::Now)).unwrap();
    let (mut seen, own) = (
        database.position().unwrap(),
        cluster.followers()[0].listens_at(),
    );
    cluster
        .nodes
        .retain(|node| node.as_ref().unwrap().listens_at() == own);
    std::thread::scope(|scope| {
        let next = scope.spawn(|| block_on(stream.next()).unwrap().unwrap_err());
        let watch = scope.spawn(|| {
            loop {
                match database.wait_for_change(seen, TIMEOUT) {
                    Ok(later) => seen = later.unwrap(),
                    Err(error) => break error,
                }
            }
        });
        let error = changes.next_timeout(TIMEOUT).unwrap_err();
        for error in [error, next.join().unwrap(), watch.join().unwrap()] {
            assert_eq!(error.kind(), ErrorKind::NotLeader);
        }
    });
}

#[test]
fn a_listed_table_stays_captured_when_it_is_renamed() {
    let mut it = Capturing::start("CREATE TABLE t (a); CREATE TABLE other (a)");
    it.after(&["PRAGMA capture_changes = t"]);
    let undone = "BEGIN; ALTER TABLE t RENAME TO x; ROLLBACK; CREATE TABLE x (a)";
    assert_eq!(
        it.after(&[undone, "ALTER TABLE other RENAME TO y"]),
        [""; 0]
    );
    assert_eq!(
        it.after(&[
            "alter table main.T rename to [a b]",
            "INSERT INTO [a b] VALUES (1)"
        ]),
        ["ALTER TABLE \"t\" rename to [a b]", "a b >1"]
    );
    assert_eq!(
        it.after(&["CREATE TABLE t (b)", "INSERT INTO t SELECT * FROM [a b]"]),
        ["CREATE TABLE t (b)", "t >1"]
    );
}

impl Capturing {
    fn number(&self, sql: &str) -> i64 {
        self.database.query_as(sql, ()).unwrap()[0]
    }
}

#[test]
fn the_column_names_of_wide_tables_are_stored_once_and_as_long_as_needed() {
    let columns = Vec::from_iter((0..600).map(|it| format!("survey_question_answer_no_{it}")));
    let (first, columns) = (&columns[0], columns.join(", "));
    let mut it = Capturing::start(&format!(
        "CREATE TABLE a ({columns}); CREATE TABLE b ({columns}); CREATE TABLE t (a);
         CREATE TRIGGER audit AFTER INSERT ON a BEGIN INSERT INTO b ({first}) VALUES (2); END"
    ));
    let insert = format!("INSERT INTO a ({first}) VALUES (1), (1)");
    let transactions = it.after(&[insert.as_str(); 25]);
    let nulls = ",Null".repeat(599);
    let expected = format!("a >1{nulls}; b >2{nulls}; a >1{nulls}; b >2{nulls}");
    assert!(transactions == [expected.as_str(); 25]);
    let stored = "SELECT sum(length(data)) FROM _ringlite_changes";
    assert!(it.number(stored) < 100 * 700 + 2 * 20_000);

    it.after(&["PRAGMA change_retention = '10KiB'"]);
    let mut retained = it.database.changes(ChangeStart::Oldest).unwrap();
    assert!(drain(&mut retained) == [expected.as_str(); 5]);
    let narrow = "INSERT INTO t VALUES (zeroblob(100));".repeat(1300);
    it.database.execute(&narrow, ()).unwrap();
    assert!(it.number(stored) < 18_000);
}

#[test]
fn a_shorter_retention_frees_the_changes_immediately_and_writes_little() {
    let mut it = Capturing::start(TABLE);
    let writes = "REPLACE INTO t VALUES (1, randomblob(1500));".repeat(1000);
    it.database.execute(&writes, ()).unwrap();
    let mut newest = it.database.changes(ChangeStart::Now).unwrap();
    let files = ["before", "after"].map(|name| it.directory.path().join(name));
    it.database.backup(&files[0]).unwrap();
    let shorten = "PRAGMA change_retention = '100KiB'";
    it.database.execute(shorten, ()).unwrap();
    it.database.backup(&files[1]).unwrap();
    let count = "SELECT count(*) FROM _ringlite_changes WHERE id > 0";
    assert_eq!(it.number(count), 34);
    assert!(it.number("PRAGMA freelist_count") > 900);
    let [before, after] = files.map(|file| std::fs::read(file).unwrap());
    let pages = before.chunks(4096).zip(after.chunks(4096));
    assert!(pages.filter(|(a, b)| a != b).count() < 150 && after.len() == before.len());

    let mut oldest = it.database.changes(ChangeStart::Oldest).unwrap();
    let resumed = ChangeStart::After(oldest.cursor().unwrap());
    assert_eq!(
        drain(&mut it.database.changes(resumed).unwrap()),
        drain(&mut oldest)
    );
    while it.number(count) > 1 {
        it.database
            .execute("PRAGMA change_retention = '1ms'", ())
            .unwrap();
    }
    it.database
        .execute("INSERT INTO t VALUES (2, 2)", ())
        .unwrap();
    assert_eq!(drain(&mut newest), ["t >2,2"]);
    assert_eq!(
        it.changes.next().unwrap().unwrap_err().kind(),
        ErrorKind::CursorExpired
    );
}

#[test]
fn long_values_have_the_same_json_as_short_ones() {
    let mut it = Capturing::start("CREATE TABLE t (a, b)");
    let (text, blob) = ("é\0\"€".repeat(9000), vec![0xff_u8; 40_000]);
    it.database
        .execute("INSERT INTO t VALUES (?, ?)", (text, blob))
        .unwrap();
    let json = it.changes.next().unwrap().unwrap().to_json();
    let (text, blob) = (r#"é\u0000\"€"#.repeat(9000), "/".repeat(53_333));
    assert!(json.ends_with(&format!(
        r#"{{"a":"{text}","b":{{"base64":"{blob}w=="}}}}}}]}}"#
    )));
}
