//! Dropping a parent table within a transaction: a rebuild keeps the child rows, and any other DROP
//! has the outcome that it has in SQLite with foreign keys on.

use ringlite::{Database, Node, Statements, Value};
use rusqlite::Connection;
use tempfile::TempDir;

const ACTIONS: [&str; 6] = [
    "ON DELETE CASCADE",
    "ON DELETE SET NULL",
    "ON DELETE SET DEFAULT",
    "ON DELETE RESTRICT",
    "",
    "DEFERRABLE INITIALLY DEFERRED",
];
const CREATE: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT)";
const REBUILD: &str = "CREATE TABLE p2 (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
    INSERT INTO p2 SELECT * FROM p; DROP TABLE p; ALTER TABLE p2 RENAME TO p";

fn start() -> (TempDir, Node) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(directory.path()).start().unwrap();
    (directory, node)
}

/// A new session on a database with the parent `p` and two rows in its child `c`.
fn family(node: &Node, name: &str, action: &str) -> Database {
    let script = format!(
        "PRAGMA foreign_keys = OFF; BEGIN; DROP TABLE IF EXISTS c; DROP TABLE IF EXISTS p;
         {CREATE}; CREATE TABLE c (p REFERENCES p {action});
         INSERT INTO p VALUES (1, 'a'), (2, 'b'); INSERT INTO c VALUES (1), (2); COMMIT"
    );
    node.database(name).unwrap().execute(&script, ()).unwrap();
    node.database(name).unwrap()
}

fn number(database: &Database, sql: &str) -> i64 {
    let rows = database.query(sql, ()).unwrap();
    rows.first().unwrap().get(0).unwrap()
}

fn children(database: &Database) -> i64 {
    number(database, "SELECT count(p) FROM c")
}

#[test]
fn a_rebuild_keeps_the_child_rows() {
    let (_directory, node) = start();
    let recreate = format!(
        "CREATE TEMP TABLE old AS SELECT * FROM p; DROP TABLE IF EXISTS main.P; {CREATE};
         INSERT INTO p SELECT * FROM old; DROP TABLE old"
    );
    let rename_first = format!(
        "ALTER TABLE p RENAME TO old; {CREATE}; INSERT INTO p SELECT * FROM old; DROP TABLE old"
    );
    let legacy = format!("PRAGMA legacy_alter_table = ON; {rename_first}");
    let twice = format!("{REBUILD}; {REBUILD}");
    for action in ACTIONS {
        for rebuild in [REBUILD, &recreate, &rename_first, &legacy, &twice] {
            for way in ["write", "begin", "script", "savepoint"] {
                let database = family(&node, "app", action);
                let script = |sql: String| database.execute(&sql, ()).map(drop);
                let done = match way {
                    "write" => database.write(|tx| tx.execute_batch(rebuild)),
                    "begin" => database.begin().and_then(|tx| {
                        tx.execute_batch(rebuild)?;
                        tx.commit()
                    }),
                    "script" => script(format!("BEGIN; {rebuild}; COMMIT")),
                    _ => script(format!("SAVEPOINT s; {rebuild}; RELEASE s")),
                };
                let case = format!("{way}, {action}: {rebuild}");
                assert_eq!(done, Ok(()), "{case}");
                assert_eq!(children(&database), 2, "{case}");
                // The foreign key refers to the new table, and is enforced.
                database.execute("INSERT INTO c VALUES (1)", ()).unwrap();
                let orphan = database.execute("INSERT INTO c VALUES (3)", ());
                assert_eq!(orphan.unwrap_err().code(), 787, "{case}");
                let tables = "SELECT count(*) FROM (SELECT 1 FROM sqlite_schema
                              UNION ALL SELECT 1 FROM sqlite_temp_schema)";
                assert_eq!(number(&database, tables), 2, "{case}");
            }
        }
    }
}

/// Parents with each kind of key, and the reference of their child.
const KEYS: [(&str, &str); 6] = [
    ("(k INTEGER PRIMARY KEY, l)", "(a) REFERENCES p"),
    ("(k TEXT PRIMARY KEY, l)", "(a) REFERENCES P (k)"),
    ("(k, l TEXT COLLATE NOCASE UNIQUE)", "(b) REFERENCES p (l)"),
    (
        "(k INT, l, PRIMARY KEY (l, k)) WITHOUT ROWID",
        "(b, a) REFERENCES \"p\"",
    ),
    (
        "(k, l); CREATE UNIQUE INDEX i ON p (k, l)",
        "(a, b) REFERENCES p (k, l)",
    ),
    ("(k, l)", "(a) REFERENCES p (k)"),
];

const DROPS: [&str; 11] = [
    "BEGIN; DROP TABLE p; CREATE VIEW p AS SELECT 1;
     CREATE TRIGGER v INSTEAD OF INSERT ON p BEGIN SELECT 1; END; COMMIT",
    "BEGIN; DROP TABLE p; CREATE UNIQUE INDEX p ON q (k); COMMIT",
    "BEGIN; DROP TABLE p; COMMIT",
    "SAVEPOINT a; SAVEPOINT b; DROP TABLE p; RELEASE b; SAVEPOINT a; RELEASE a; RELEASE A",
    "BEGIN; SAVEPOINT a; DROP TABLE p; RELEASE a; END",
    "BEGIN; ALTER TABLE p RENAME TO r; DROP TABLE r; COMMIT",
    "BEGIN; DROP TABLE p; SAVEPOINT a; CREATE TABLE p (k); ROLLBACK TO a; COMMIT",
    "BEGIN; DROP TABLE p; CREATE TABLE p (k INTEGER PRIMARY KEY, l); DROP TABLE p; COMMIT",
    "BEGIN; DROP TABLE p; CREATE TEMP TABLE p (k); DROP TABLE temp.p; COMMIT",
    "BEGIN; DROP TABLE q; DROP TABLE p; COMMIT",
    "DROP TABLE p",
];

#[test]
fn any_other_drop_has_the_outcome_of_sqlite() {
    let (_directory, node) = start();
    let dump = "SELECT group_concat(line, ' ') FROM (
        SELECT quote(a) || quote(b) || quote(q) AS line FROM c UNION ALL SELECT 'log' || a FROM log
        UNION ALL SELECT name FROM sqlite_schema UNION ALL SELECT name FROM sqlite_temp_schema
        ORDER BY 1)";
    for ((parent, reference), action) in KEYS.iter().flat_map(|key| ACTIONS.map(|at| (key, at))) {
        // The third child row is an orphan, which a cascade leaves alone.
        let schema = format!(
            "PRAGMA foreign_keys = OFF; BEGIN; DROP TABLE IF EXISTS c; DROP TABLE IF EXISTS p;
             DROP TABLE IF EXISTS q; DROP TABLE IF EXISTS log; CREATE TABLE log (a);
             CREATE TABLE p {parent}; CREATE TABLE q (k INTEGER PRIMARY KEY);
             CREATE TABLE c (a, b, q REFERENCES q ON DELETE SET NULL,
                 FOREIGN KEY {reference} {action});
             CREATE TRIGGER t AFTER DELETE ON c BEGIN INSERT INTO log VALUES (old.a); END;
             INSERT INTO p VALUES (1, 'x'), (2, 'y'); INSERT INTO q VALUES (1);
             INSERT INTO c VALUES (1, 'X', 1), ('2', 'y', NULL), (7, 'z', 1); COMMIT"
        );
        for script in DROPS {
            let plain = Connection::open_in_memory().unwrap();
            plain.execute_batch(&schema).unwrap();
            let expected = plain.execute_batch(&format!("PRAGMA foreign_keys = ON; {script}"));
            drop(plain.execute_batch("ROLLBACK"));
            node.database("app").unwrap().execute(&schema, ()).unwrap();
            let database = node.database("app").unwrap();
            let found = database.execute(script, ());
            let case = format!("{parent}, {action}: {script}: {found:?}, {expected:?}");
            assert_eq!(found.is_ok(), expected.is_ok(), "{case}");
            let expected = Value::Text(plain.query_row(dump, [], |row| row.get(0)).unwrap());
            let found = database.query(dump, ()).unwrap().into_values();
            assert_eq!(found, [[expected]], "{case}");
            // Only one of the scripts leaves this view.
            drop(database.execute("DROP VIEW p", ()));
        }
    }
}

#[test]
fn a_table_that_restricts_its_own_drop_is_rebuilt_but_dropped_only_as_in_sqlite() {
    let (_directory, node) = start();
    let tables = [
        "(id INTEGER PRIMARY KEY, up REFERENCES p ON DELETE RESTRICT)",
        "(id UNIQUE, up REFERENCES P (id) ON DELETE RESTRICT)",
    ];
    // SQLite deletes in the order of the rows, so a parent that comes first is still referred to.
    let rows = [
        "(1, NULL), (2, 1)",
        "(1, 2), (2, NULL)",
        "(2, NULL), (1, 2)",
    ];
    let mut failures = 0;
    for (table, rows) in tables.iter().flat_map(|table| rows.map(|at| (table, at))) {
        let schema = format!("CREATE TABLE p {table}; INSERT INTO p VALUES {rows}");
        let plain = Connection::open_in_memory().unwrap();
        plain.execute_batch(&schema).unwrap();
        let expected = plain.execute_batch("PRAGMA foreign_keys = ON; DROP TABLE p");
        failures += usize::from(expected.is_err());
        let database = node.database("app").unwrap();
        database.execute(&schema, ()).unwrap();
        let rebuild = format!(
            "BEGIN; CREATE TEMP TABLE old AS SELECT * FROM p; DROP TABLE p; CREATE TABLE p {table};
             INSERT INTO p SELECT * FROM old; DROP TABLE old; COMMIT"
        );
        database.execute(&rebuild, ()).unwrap();
        let found = database.execute("BEGIN; DROP TABLE p; COMMIT", ());
        assert_eq!(found.is_ok(), expected.is_ok(), "{schema}: {found:?}");
        let clean_up = "PRAGMA foreign_keys = OFF; DROP TABLE IF EXISTS p";
        database.execute(clean_up, ()).unwrap();
    }
    assert_eq!(failures, 3);
}

#[test]
fn a_drop_that_is_rolled_back_has_no_effect() {
    let (_directory, node) = start();
    let database = family(&node, "app", "ON DELETE CASCADE");
    for script in [
        "BEGIN; DROP TABLE p; ROLLBACK; BEGIN; COMMIT",
        "BEGIN; SAVEPOINT a; DROP TABLE p; ROLLBACK TO a; COMMIT",
    ] {
        database.execute(script, ()).unwrap();
        assert_eq!(children(&database), 2, "{script}");
    }
    // After a failed COMMIT the transaction is open, and can be completed.
    let database = family(&node, "app", "");
    let insert = "INSERT INTO c (rowid, p) VALUES (77, 1)";
    let script = format!("BEGIN; {insert}; DROP TABLE p");
    database.execute(&script, ()).unwrap();
    assert_eq!(database.execute("COMMIT", ()).unwrap_err().code(), 787);
    let committed = database.execute("DROP TABLE c; COMMIT", ()).unwrap();
    assert_eq!(committed.last_insert_rowid, 77);
}

#[test]
fn a_session_that_switched_foreign_keys_on_gets_the_cascade() {
    let (_directory, node) = start();
    let database = family(&node, "app", "ON DELETE CASCADE");
    // The handle is unaffected by the choice of another one, or of an earlier transaction.
    let on = "PRAGMA foreign_keys = ON";
    let other = node.database("app").unwrap();
    other.execute(on, ()).unwrap();
    other.write(|_| Ok(())).unwrap();
    database.write(|tx| tx.execute_batch(on)).unwrap();
    database.write(|tx| tx.execute_batch(REBUILD)).unwrap();
    assert_eq!(children(&database), 2);
    other.write(|tx| tx.execute_batch(REBUILD)).unwrap();
    assert_eq!(children(&database), 0);
}

#[test]
fn attached_databases_and_several_parents_are_rebuilt() {
    let (_directory, node) = start();
    let other = family(&node, "app.other", "ON DELETE CASCADE");
    let database = family(&node, "app", "ON DELETE CASCADE");
    let script = format!(
        "ATTACH 'app.other' AS o; BEGIN; DROP TABLE o.p; {REBUILD}; COMMIT; DETACH o;
         CREATE TABLE q (id INTEGER PRIMARY KEY); INSERT INTO q VALUES (1);
         ALTER TABLE c ADD COLUMN q REFERENCES q ON DELETE CASCADE; UPDATE c SET q = 1;
         BEGIN; DROP TABLE p; DROP TABLE q; {CREATE}; CREATE TABLE q (id INTEGER PRIMARY KEY);
         COMMIT"
    );
    database.execute(&script, ()).unwrap();
    assert_eq!([children(&database), children(&other)], [2, 0]);
}

/// The statement was compiled when there was nothing to drop.
#[test]
fn a_cached_drop_is_deferred_too() {
    let (_directory, node) = start();
    let database = node.database("app").unwrap();
    let script = format!("BEGIN; DROP TABLE IF EXISTS p; {CREATE}; COMMIT");
    database.execute(&script, ()).unwrap();
    family(&node, "app", "ON DELETE CASCADE");
    database.execute(&script, ()).unwrap();
    assert_eq!(children(&database), 2);
}

#[test]
fn a_drop_keeps_the_count_of_deferred_violations() {
    let (_directory, node) = start();
    let database = family(&node, "app", "DEFERRABLE INITIALLY DEFERRED");
    let orphan = format!(
        "BEGIN; INSERT INTO c VALUES (9); CREATE TEMP TABLE old AS SELECT * FROM p; DROP TABLE p;
         {CREATE}; INSERT INTO p SELECT * FROM old; COMMIT"
    );
    let error = database.execute(&orphan, ()).unwrap_err();
    assert!(error.is_constraint_violation(), "{error}");
    assert_eq!(children(&node.database("app").unwrap()), 2);
}

/// With `count_changes`, SQLite returns a row after it has emptied a parent and before it drops it.
#[test]
fn a_drop_that_counts_its_changes_is_completed() {
    let (_directory, node) = start();
    for script in ["BEGIN; DROP TABLE p; COMMIT", "DROP TABLE p"] {
        let database = family(&node, "app", "ON DELETE CASCADE");
        database.execute("PRAGMA count_changes = ON", ()).unwrap();
        database.execute(script, ()).unwrap();
        let tables = number(&database, "SELECT count(*) FROM sqlite_schema");
        assert_eq!([tables, children(&database)], [1, 0], "{script}");
    }
}

#[test]
fn rebuilds_that_share_a_temporary_name_keep_their_children_apart() {
    let (_directory, node) = start();
    let rebuild = |table: &str| {
        format!(
            "ALTER TABLE {table} RENAME TO [Old]; CREATE TABLE {table} (id INTEGER PRIMARY KEY);
             INSERT INTO {table} SELECT id FROM old; DROP TABLE old"
        )
    };
    let [p, q, lone] = ["p", "q", "lone"].map(rebuild);
    let drop_q = "ALTER TABLE q RENAME TO old; DROP TABLE old";
    // The former name belongs to an unrelated table here.
    let replace =
        "ALTER TABLE p RENAME TO r; CREATE TABLE p (x); CREATE TABLE new (id PRIMARY KEY);
        INSERT INTO new SELECT id FROM r; DROP TABLE r; ALTER TABLE new RENAME TO r";
    let state = "SELECT (SELECT count(*) || `table` FROM c, pragma_foreign_key_list('c'))
        || (SELECT count(*) || ifnull(`table`, '') FROM d, pragma_foreign_key_list('d'))";
    let cases = [
        (format!("{p}; {q}"), "2p1q"),
        (format!("{p}; {lone}; {q}; {p}"), "2p1q"),
        (format!("{p}; SAVEPOINT s; {q}; ROLLBACK TO s; {q}"), "2p1q"),
        (format!("{p}; {drop_q}"), "2p0"),
        (replace.to_owned(), "2r1q"),
    ];
    for (number, (script, expected)) in cases.into_iter().enumerate() {
        let database = family(&node, &format!("app{number}"), "ON DELETE CASCADE");
        let script = format!(
            "CREATE TABLE q (id INTEGER PRIMARY KEY); INSERT INTO q VALUES (7);
             CREATE TABLE d (q REFERENCES q ON DELETE CASCADE); INSERT INTO d VALUES (7);
             CREATE TABLE lone (id INTEGER PRIMARY KEY); BEGIN; {script}; COMMIT"
        );
        database.execute(&script, ()).unwrap();
        let found = database.query(state, ()).unwrap().into_values();
        assert_eq!(found, [[Value::Text(expected.into())]], "{script}");
    }
}
