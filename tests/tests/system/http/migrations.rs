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
    if answer.text().contains("\"error\"") {
        Err(answer.text().to_owned())
    } else {
        Ok(())
    }
}

fn run(address: &str, statements: &[&str]) {
    for sql in statements {
        assert_eq!(send(address, Form::Execute, sql), Ok(()), "{sql}");
    }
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
}

/// drizzle-kit generates the PRAGMAs only around the first table of a migration.
#[test]
fn a_rebuild_keeps_its_rows_after_its_stream_has_switched_foreign_keys_on_again() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    let script = [OFF, ON, CREATE, FILL, DROP, RENAME].join(";");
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
fn a_request_that_switches_foreign_keys_on_gets_the_cascade() {
    let (_directory, _nodes, address) = one_node();
    family(&address, "CASCADE");
    results(&address, "/db/execute", &json!([ON, DROP]));
    assert_eq!(books(&address), 0);
}

/// Version 0.4.0 has stored a PRAGMA of an unfinished rebuild in this table.
#[test]
fn a_database_with_a_rebuild_mark_opens() {
    let (directory, nodes, address) = one_node();
    let path = directory.path().join("marked.db");
    let marked = "PRAGMA writable_schema = ON;
        CREATE TABLE sqlite_state_ringlite (user TEXT, pragma TEXT, time INTEGER, period INTEGER,
            period_time INTEGER, PRIMARY KEY (user, pragma)) WITHOUT ROWID;
        INSERT INTO sqlite_state_ringlite VALUES ('', 'foreign_keys', 1, 1, 1)";
    rusqlite::Connection::open(&path)
        .unwrap()
        .execute_batch(marked)
        .unwrap();
    let mut restore = std::process::Command::new(super::PROGRAM);
    restore
        .args(["restore", &nodes.addresses()[0], "main.db", "--replace"])
        .arg(path);
    assert!(restore.status().unwrap().success());
    family(&address, "CASCADE");
    run(&address, &[CREATE, FILL, DROP, RENAME, "VACUUM"]);
    assert_eq!(books(&address), 2);
}
