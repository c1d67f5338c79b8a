//! Table rebuilds whose statements each run in another session.

use serde_json::{Value, json};

use super::{ask, leader_and_follower, one_node, results, three_nodes, values};

const OFF: &str = "PRAGMA foreign_keys=OFF;";
const ON: &str = "PRAGMA foreign_keys = 1";
const CREATE: &str = "CREATE TABLE copy (id INTEGER PRIMARY KEY, name TEXT NOT NULL)";
const FILL: &str = "INSERT INTO copy SELECT * FROM author";
const DROP: &str = "DROP TABLE author";
const RENAME: &str = "ALTER TABLE copy RENAME TO author";

/// Replaces all tables with an author who has two books.
fn family(address: &str, action: &str) {
    let script = format!(
        "PRAGMA foreign_keys = OFF; DROP TABLE IF EXISTS book; DROP TABLE IF EXISTS author;
         DROP TABLE IF EXISTS copy; CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT);
         CREATE TABLE book (author REFERENCES author ON DELETE {action});
         INSERT INTO author VALUES (1, 'a'); INSERT INTO book VALUES (1), (1)"
    );
    let done = results(address, "/db/execute", &json!([script]));
    assert_eq!(done[0]["error"], Value::Null);
}

fn books(address: &str) -> Value {
    values(address, "SELECT count(author) FROM book")[0][0].clone()
}

fn tables(address: &str) -> Value {
    values(address, "SELECT name FROM sqlite_schema ORDER BY 1")
}

/// The ways in which clients send one statement in a new stream.
#[derive(Clone, Copy, Debug)]
enum Form {
    Execute,
    /// Go's driver closes the stream later.
    LeftOpen,
    Sequence,
    Cursor,
}

/// Returns the response if it has an error.
fn send(address: &str, form: Form, sql: &str) -> Result<(), String> {
    let execute = json!({"type": "execute", "stmt": {"sql": sql}});
    let rollback = json!({"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "error", "step": 0}});
    let pipeline = |requests: Value| ("/v2/pipeline", json!({"requests": requests}));
    let (path, body) = match form {
        Form::Execute => pipeline(json!([execute, {"type": "close"}])),
        Form::LeftOpen => pipeline(json!([execute])),
        Form::Sequence => pipeline(json!([{"type": "sequence", "sql": sql}, {"type": "close"}])),
        Form::Cursor => (
            "/v3/cursor",
            json!({"batch": {"steps": [execute, rollback]}}),
        ),
    };
    let answer = ask(address, "POST", path, &body.to_string());
    match answer.text().contains("\"error\"") {
        true => Err(answer.text().to_owned()),
        false => Ok(()),
    }
}

fn run(address: &str, statements: &[&str]) {
    for sql in statements {
        assert_eq!(send(address, Form::Execute, sql), Ok(()), "{sql}");
    }
}

fn error_of(address: &str, sql: &str) -> String {
    send(address, Form::Execute, sql).unwrap_err()
}

#[test]
fn a_rebuild_in_separate_streams_keeps_its_rows_on_any_node_and_after_a_failover() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    let addresses = nodes.addresses();
    for (form, action) in [
        (Form::Execute, "CASCADE"),
        (Form::LeftOpen, "SET NULL"),
        (Form::Sequence, "RESTRICT"),
        (Form::Cursor, "CASCADE"),
    ] {
        family(&follower, action);
        let steps = [OFF, CREATE, FILL, DROP, RENAME, ON];
        for (sql, address) in steps.iter().zip(addresses.iter().cycle()) {
            assert_eq!(send(address, form, sql), Ok(()), "{form:?}: {sql}");
        }
        assert_eq!(books(&follower), 2, "{form:?}");
        assert_eq!(tables(&follower), json!([["author"], ["book"]]));
    }
    run(&follower, &[OFF]);
    nodes.kill(leader);
    run(&follower, &[CREATE, FILL, DROP, RENAME, ON]);
    assert_eq!(books(&follower), 2);
    run(&follower, &[DROP]);
    assert_eq!(books(&follower), 0);
}

#[test]
fn a_mark_affects_only_schema_changes_and_is_neither_dumped_nor_captured() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    run(&address, &["PRAGMA capture_changes = '*'", OFF]);
    let captured = || values(&address, "SELECT count(*) FROM _ringlite_changes");
    let before = captured();
    run(&address, &[ON, OFF]);
    assert_eq!(captured(), before);
    let dump = ask(&address, "GET", "/db/backup?fmt=sql", "");
    assert!(dump.text().contains("book") && !dump.text().contains("ringlite"));
    run(
        &address,
        &["PRAGMA capture_changes = OFF", "VACUUM", "ANALYZE"],
    );
    assert!(error_of(&address, "INSERT INTO book VALUES (7)").contains("FOREIGN KEY"));
    // Also within a transaction, and without a replacement.
    let script = format!("BEGIN; {DROP}; COMMIT");
    assert_eq!(send(&address, Form::Sequence, &script), Ok(()));
    assert_eq!(books(&address), 2);
    family(&address, "CASCADE");
    run(&address, &["DELETE FROM author"]);
    assert_eq!(books(&address), 0);
    // A session's own choice comes first.
    family(&address, "CASCADE");
    results(&address, "/db/execute", &json!([ON, DROP]));
    assert_eq!(books(&address), 0);
}

#[test]
fn a_setting_that_its_request_has_used_leaves_no_mark() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    let script = format!("{OFF} INSERT INTO book VALUES (7)");
    assert_eq!(send(&address, Form::Sequence, &script), Ok(()));
    run(&address, &[DROP]);
    assert_eq!(books(&address), 1);
}

#[test]
fn with_an_old_mark_a_drop_that_would_change_child_rows_fails() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    // The wall clock has advanced or gone back, or was set back by the time that has passed.
    for change in [
        "time = time - 3600000",
        "time = time + 7200000",
        "period_time = period_time - 3600000",
    ] {
        let update = format!("UPDATE sqlite_state_ringlite SET {change}");
        run(&address, &[OFF, &update]);
        assert!(error_of(&address, DROP).contains("never switched back"));
        let committed = send(&address, Form::Sequence, &format!("BEGIN; {DROP}; COMMIT"));
        assert!(committed.unwrap_err().contains("never switched back"));
        assert_eq!(books(&address), 2, "{change}");
    }
    run(&address, &["CREATE TABLE other (a)", "DROP TABLE other"]);
    run(&address, &[OFF, DROP]);
    assert_eq!(books(&address), 2);
}

#[test]
fn a_rebuild_that_renames_first_keeps_its_foreign_keys() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    let steps = [
        OFF,
        "PRAGMA legacy_alter_table = ON",
        "ALTER TABLE author RENAME TO old",
        "CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
        "INSERT INTO author SELECT * FROM old",
        "DROP TABLE old",
        "PRAGMA legacy_alter_table = OFF",
        ON,
        "INSERT INTO book VALUES (1)",
        "ALTER TABLE author RENAME TO writer",
        "INSERT INTO book VALUES (1)",
    ];
    run(&address, &steps);
    assert_eq!(books(&address), 4);
    assert_eq!(tables(&address), json!([["book"], ["writer"]]));
}

/// drizzle-kit generates the PRAGMAs only around the first table of a migration.
#[test]
fn the_copies_of_drizzle_need_no_pragma() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    for sql in [CREATE, FILL, DROP, RENAME] {
        run(&address, &[&sql.replace("copy", "__new_author")]);
    }
    let script = [OFF, ON, CREATE, FILL, DROP, RENAME].join(";");
    let script = script.replace("copy", "__new_author");
    assert_eq!(send(&address, Form::Sequence, &script), Ok(()));
    assert_eq!(books(&address), 2);
}

/// In SQLite, foreign keys would stay off until the commit.
#[test]
fn a_rebuild_keeps_its_rows_if_its_transaction_has_switched_foreign_keys_on_again() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    let script = [OFF, "BEGIN", ON, CREATE, FILL, DROP, RENAME, "COMMIT"].join(";");
    assert_eq!(send(&address, Form::Sequence, &script), Ok(()));
    assert_eq!(books(&address), 2);
}

#[test]
fn without_a_mark_a_drop_cascades_as_in_sqlite() {
    let (_directory, _nodes, address) = one_node();
    let request = |sql: &str| results(&address, "/db/execute", &json!([sql]))[0]["error"].clone();
    family(&address, "CASCADE");
    // rqlite's API rejects the lone PRAGMA instead of leaving a mark.
    assert!(request(OFF).to_string().contains("has no effect here"));
    run(&address, &[CREATE, FILL, DROP]);
    assert_eq!(books(&address), 0);
}
