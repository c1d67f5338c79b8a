//! Hrana's streams and marks belong to their user, with the permissions of now.

use std::process::Command;
use std::time::Duration;

use ringlite_tests::process;
use serde_json::{Value, json};

use super::Guarded;

/// A node with the users `ada` and `bob`, who may do everything, and `eve`, who may do nothing.
/// Transactions do not time out.
fn start() -> Guarded {
    let guarded = Guarded::start(1, &[], &["--idle-transaction-timeout", "10m"]);
    let file = guarded.path().join("auth.json");
    let users = json!([
        {"username": "ada", "password": "secret", "perms": ["all"]},
        {"username": "bob", "password": "secret", "perms": ["all"]},
        {"username": "eve", "password": "secret", "perms": []},
    ]);
    std::fs::write(&file, users.to_string()).unwrap();
    guarded
        .user(&["import", file.to_str().unwrap()])
        .succeeded();
    guarded
}

/// Sends a pipeline `count` times, and returns the responses.
fn repeat(guarded: &Guarded, user: &str, body: &Value, count: usize) -> Vec<Value> {
    let address = &guarded.nodes.addresses()[0];
    let mut command = Command::new("curl");
    command.arg("--cacert").arg(guarded.path().join("ca.pem"));
    command.args([
        "-s",
        "-w",
        "\n",
        "--oauth2-bearer",
        &format!("{user}:secret"),
    ]);
    command.args(["-d", &body.to_string()]);
    command.args(vec![format!("https://{address}/v2/pipeline"); count]);
    let output = process::run(&mut command, b"", Duration::from_secs(120)).succeeded();
    output.lines().map(|line| line.parse().unwrap()).collect()
}

fn script(guarded: &Guarded, user: &str, baton: &Value, sql: &str) -> Value {
    let body = json!({"baton": baton, "requests": [{"type": "sequence", "sql": sql}]});
    repeat(guarded, user, &body, 1).remove(0)
}

fn run(guarded: &Guarded, user: &str, sql: &str) -> Value {
    let response = script(guarded, user, &Value::Null, sql);
    assert_eq!(response["results"][0]["type"], "ok", "{sql}: {response}");
    response["baton"].clone()
}

fn count(guarded: &Guarded, table: &str) -> ringlite::Value {
    let mut root = guarded.client_of("root", "main.db").unwrap();
    let rows = root.query(&format!("SELECT count(*) FROM {table}"), &[]);
    rows.unwrap().rows.concat().remove(0)
}

#[test]
fn a_stream_ends_with_the_permissions_or_the_password_of_its_user() {
    let guarded = start();
    run(&guarded, "ada", "CREATE TABLE t (a)");
    let stateful = run(&guarded, "bob", "CREATE TEMP TABLE own (a)");
    guarded.user(&["revoke", "bob", "all"]).succeeded();
    let denied = script(&guarded, "bob", &stateful, "SELECT * FROM own");
    assert_eq!(denied["code"], "SQLITE_AUTH");
    run(&guarded, "ada", "SELECT 1");
    guarded.user(&["grant", "bob", "all"]).succeeded();
    let ended = script(&guarded, "bob", &stateful, "SELECT * FROM own");
    assert_eq!(ended["code"], "STREAM_EXPIRED");

    // The same password again is stored with another salt.
    let file = guarded.path().join("password");
    std::fs::write(&file, "secret").unwrap();
    let password = ["password", "bob", "--password-from", file.to_str().unwrap()];
    for (change, code) in [
        (&password[..], "STREAM_EXPIRED"),
        (&["remove", "ada"], "SQLITE_AUTH"),
    ] {
        let open = run(&guarded, change[1], "BEGIN; INSERT INTO t VALUES (1)");
        guarded.user(change).succeeded();
        let commit = script(&guarded, change[1], &open, "COMMIT");
        assert_eq!(commit["code"], code, "{commit}");
        // The write lock is free.
        run(&guarded, "bob", "BEGIN IMMEDIATE; COMMIT");
    }
    assert_eq!(count(&guarded, "t"), ringlite::Value::Integer(0));
}

#[test]
fn streams_need_a_permission_and_the_largest_holder_yields() {
    let guarded = start();
    let store = json!({"requests": [{"type": "store_sql", "sql_id": 1, "sql": "SELECT 1"}]});
    assert_eq!(repeat(&guarded, "eve", &store, 1)[0]["code"], "SQLITE_AUTH");
    let open = run(&guarded, "ada", "BEGIN; CREATE TABLE t (a)");
    repeat(&guarded, "bob", &store, 520);
    for response in repeat(&guarded, "ada", &store, 20) {
        assert!(response["baton"].is_string(), "{response}");
    }
    let commit = script(&guarded, "ada", &open, "COMMIT");
    assert_eq!(commit["results"][0]["type"], "ok", "{commit}");
}
