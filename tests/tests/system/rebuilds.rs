//! DROP and ALTER TABLE run with foreign keys off, unless the session has asked for them.

use ringlite::{Database, Node, Statements};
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
        for rebuild in [REBUILD, &recreate, &legacy, &twice] {
            for way in ["write", "begin", "script", "savepoint", "autocommit"] {
                let database = family(&node, "app", action);
                let script = |sql: String| database.execute(&sql, ()).map(drop);
                let done = match way {
                    "write" => database.write(|tx| tx.execute_batch(rebuild)),
                    "begin" => database.begin().and_then(|tx| {
                        tx.execute_batch(rebuild)?;
                        tx.commit()
                    }),
                    "script" => script(format!("BEGIN; {rebuild}; COMMIT")),
                    "autocommit" => script(rebuild.to_owned()),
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

#[test]
fn a_drop_cascades_only_if_foreign_keys_were_switched_on_outside_a_transaction_and_never_off() {
    let (_directory, node) = start();
    let (on, off) = ("PRAGMA foreign_keys = ON", "PRAGMA foreign_keys = OFF");
    for (before, expected) in [
        (&[][..], 2),
        (&[on], 0),
        (&[on, "BEGIN", on, "COMMIT"], 0),
        (&["BEGIN", on], 2),
        (&["BEGIN", on, "COMMIT"], 2),
        (&["BEGIN", on, "COMMIT", on], 0),
        (&[off, on], 2),
        (&[on, "BEGIN", off, on, "COMMIT", on], 2),
    ] {
        let database = family(&node, "app", "ON DELETE CASCADE");
        for sql in before {
            database.execute(sql, ()).unwrap();
        }
        assert_eq!(number(&database, "PRAGMA foreign_keys"), 1, "{before:?}");
        let orphan = database.execute("INSERT INTO c VALUES (3)", ());
        assert_eq!(orphan.unwrap_err().code(), 787, "{before:?}");
        database.execute("DROP TABLE p", ()).unwrap();
        assert_eq!(children(&database), expected, "{before:?}");
    }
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
    assert_eq!([children(&database), children(&other)], [2, 2]);
}

#[test]
fn a_drop_of_the_child_resolves_its_deferred_violations() {
    let (_directory, node) = start();
    let deferred = "ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED";
    let violate = "BEGIN; INSERT INTO c VALUES (3)";
    let database = family(&node, "app", deferred);
    let script = format!("{violate}; {REBUILD}; DELETE FROM c WHERE p = 3; COMMIT");
    database.execute(&script, ()).unwrap();
    assert_eq!(children(&database), 2);
    (database.execute(&format!("{violate}; DROP TABLE c; COMMIT"), ())).unwrap();
    assert_eq!(number(&database, "SELECT count(*) FROM sqlite_schema"), 1);

    let unrelated = "CREATE TABLE a (id INTEGER PRIMARY KEY); INSERT INTO a VALUES (1);
        CREATE TABLE b (a REFERENCES a DEFERRABLE INITIALLY DEFERRED); INSERT INTO b VALUES (1)";
    let script = format!("{unrelated}; {violate}; DROP TABLE a; DROP TABLE b; COMMIT");
    let error = family(&node, "app", deferred).execute(&script, ());
    assert!(error.unwrap_err().to_string().contains("FOREIGN KEY"));
}

/// The statement was compiled when there was nothing to drop.
#[test]
fn a_cached_drop_keeps_the_child_rows_too() {
    let (_directory, node) = start();
    let database = node.database("app").unwrap();
    let script = format!("BEGIN; DROP TABLE IF EXISTS p; {CREATE}; COMMIT");
    database.execute(&script, ()).unwrap();
    family(&node, "app", "ON DELETE CASCADE");
    database.execute(&script, ()).unwrap();
    assert_eq!(children(&database), 2);
}

/// With `count_changes`, SQLite returns a row after it has emptied a parent and before it drops it.
#[test]
fn a_drop_that_counts_its_changes_is_completed() {
    let (_directory, node) = start();
    for script in ["BEGIN; DROP TABLE p; COMMIT", "DROP TABLE p"] {
        let database = family(&node, "app", "ON DELETE CASCADE");
        database
            .execute("PRAGMA count_changes = ON; PRAGMA foreign_keys = ON", ())
            .unwrap();
        database.execute(script, ()).unwrap();
        let tables = number(&database, "SELECT count(*) FROM sqlite_schema");
        assert_eq!([tables, children(&database)], [1, 0], "{script}");
    }
}

/// SQLite subtracts a violation for each child of an inserted parent, though none was counted.
#[test]
fn a_rebuild_hides_no_deferred_violation() {
    let (_directory, node) = start();
    let (violate, resolve) = ("INSERT INTO c VALUES (3)", "DELETE FROM c WHERE p = 3");
    let (recreate, fill) = (
        format!("DROP TABLE p; {CREATE}"),
        "INSERT INTO p VALUES (1, 'a'), (2, 'b')",
    );
    for (sql, is_valid) in [
        (format!("{violate}; {recreate}; {fill}"), false),
        (format!("{recreate}; {violate}; {fill}"), false),
        (format!("{violate}; {recreate}; {fill}; {resolve}"), true),
        (format!("{violate}; {resolve}; {recreate}"), true),
    ] {
        for way in ["write", "begin", "script", "savepoint"] {
            let database = family(&node, "app", "DEFERRABLE INITIALLY DEFERRED");
            let script = |sql: String| database.execute(&sql, ()).map(drop);
            let done = match way {
                "write" => database.write(|tx| tx.execute_batch(&sql)),
                "begin" => database.begin().and_then(|tx| {
                    tx.execute_batch(&sql)?;
                    tx.commit()
                }),
                "script" => script(format!("BEGIN; {sql}")).and_then(|()| script("COMMIT".into())),
                _ => {
                    script(format!("SAVEPOINT s; {sql}")).and_then(|()| script("RELEASE s".into()))
                }
            };
            let expected = if is_valid { Ok(()) } else { Err(787) };
            assert_eq!(done.map_err(|it| it.code()), expected, "{way}: {sql}");
            assert_eq!(children(&node.database("app").unwrap()), 2, "{way}: {sql}");
            if !is_valid && matches!(way, "script" | "savepoint") {
                script(format!("{resolve}; COMMIT")).unwrap();
            }
        }
    }
}

#[test]
fn an_old_orphan_fails_no_transaction_that_drops_no_permanent_table() {
    let (_directory, node) = start();
    let database = family(&node, "app", "DEFERRABLE INITIALLY DEFERRED");
    let orphan = "PRAGMA foreign_keys = OFF; INSERT INTO c VALUES (9); PRAGMA foreign_keys = ON";
    database.execute(orphan, ()).unwrap();
    for other in [
        "ALTER TABLE c ADD COLUMN b",
        "CREATE TEMP TABLE u (a); DROP TABLE u",
    ] {
        let sql = format!("{other}; INSERT INTO c (p) VALUES (3); DELETE FROM c WHERE p = 3");
        database.write(|tx| tx.execute_batch(&sql)).unwrap();
    }
}
