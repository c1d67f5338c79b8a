//! `Idempotency-Key`: a client's own retry returns the first result, through any node.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use ringlite::Client;
use ringlite_tests::machine::{last_release, require_namespaces};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process;
use ringlite_tests::small_disk::SmallDisk;
use serde_json::{Value, json};

use super::{
    PROGRAM, TIMEOUT, ask, ask_with, leader_and_follower, one_node, results, three_nodes, values,
};

const INSERT: &str = r#"["INSERT INTO t VALUES (random() % 1000) RETURNING a"]"#;

fn send(address: &str, path: &str, key: &str, body: &str) -> Value {
    let header = format!("Idempotency-Key: {key}\r\n");
    let answer = ask_with(address, "POST", path, &header, body);
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()["results"].clone()
}

#[test]
fn a_retry_returns_the_first_result_on_any_node_and_after_a_failover() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    results(&follower, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let count = || values(&follower, "SELECT count(*) FROM t")[0][0].clone();
    let first = send(&follower, "/db/execute", "a", INSERT);
    for address in nodes.addresses() {
        assert_eq!(send(&address, "/db/execute", "a", INSERT), first);
        send(&address, "/db/execute?queue&wait", "a", INSERT);
    }
    nodes.kill(leader);
    assert_eq!(send(&follower, "/db/execute", "a", INSERT), first);
    assert_eq!(count(), 1);

    // Another key, body or database is another request.
    send(&follower, "/db/execute", "b", INSERT);
    send(&follower, "/db/execute", "a", &format!("{INSERT} "));
    let empty = ask_with(
        &follower,
        "POST",
        "/db/execute",
        "Idempotency-Key:\r\n",
        INSERT,
    );
    assert_eq!(empty.status, 400);
    assert_eq!(count(), 3);
    let other = send(&follower, "/db/execute?database=other", "a", INSERT);
    assert_eq!(other[0]["error"], "no such table: t");
}

#[test]
fn a_key_outlasts_many_later_ones_and_a_restart() {
    let (_directory, mut nodes, address) = one_node();
    results(&address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let first = send(&address, "/db/execute", "a", INSERT);
    let large = r#"["UPDATE t SET a = a + 1 RETURNING zeroblob(4000)"]"#;
    for key in 0..400 {
        send(&address, "/db/execute", &key.to_string(), large);
    }
    nodes.kill(0);
    nodes.restart(0);
    drop(nodes.leader());
    assert_eq!(send(&address, "/db/execute", "a", INSERT), first);
    assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[1]]));
}

/// Each request runs with a key in one database, and without in another. Then its statements
/// would succeed, or have other results.
#[test]
fn a_key_changes_no_response_and_its_repetition_runs_nothing() {
    const SETUP: &str = "CREATE TABLE account (balance CHECK (balance >= 0));
        INSERT INTO account VALUES (10); CREATE TABLE t (a INTEGER PRIMARY KEY AUTOINCREMENT);
        CREATE TABLE child (t REFERENCES t DEFERRABLE INITIALLY DEFERRED);
        CREATE VIRTUAL TABLE words USING fts5 (a)";
    const CHANGE: &str = "UPDATE account SET balance = 1000; REPLACE INTO t VALUES (77);
        CREATE TABLE missing (a)";
    const LOG: &str = "INSERT INTO t VALUES (NULL)";
    const WITHDRAW: &str = "UPDATE account SET balance = balance - 50";
    const COUNTS: &str = "SELECT last_insert_rowid(), changes(), total_changes()";
    let requests: [&[&str]; 13] = [
        &[WITHDRAW],
        &[LOG, WITHDRAW],
        &["DELETE FROM t WHERE a = 77"],
        &["INSERT INTO missing VALUES (1)"],
        &["INSERT INTO child VALUES (77)"],
        &[LOG, COUNTS, "SELECT balance, zeroblob(20000) FROM account"],
        &[LOG, "INSERT INTO words VALUES ('a'), ('b')", COUNTS],
        &[LOG, "BEGIN", LOG, "SAVEPOINT a", COUNTS, "COMMIT", COUNTS],
        &[LOG, "BEGIN", LOG],
        &[LOG, "VACUUM", "PRAGMA user_version = 3", "ANALYZE"],
        &[LOG, "CREATE TEMP TABLE u (a)"],
        &["BEGIN", LOG, "PRAGMA query_only = 1", "COMMIT", LOG],
        &[
            LOG,
            "ATTACH 'other' AS o",
            "SELECT balance FROM o.account",
            "DETACH o",
        ],
    ];
    let (_directory, _nodes, address) = one_node();
    results(&address, "/db/execute?database=other", &json!([SETUP]));
    let cases = requests
        .iter()
        .flat_map(|it| [(it, ""), (it, "&transaction")]);
    for (number, (request, options)) in cases.enumerate() {
        let paths = ["keyed", "plain"].map(|it| format!("/db/request?database={it}{number}"));
        let run_in_both = |sql| {
            paths
                .each_ref()
                .map(|it| results(&address, it, &json!([sql])))
        };
        run_in_both(SETUP);
        let [keyed, plain] = paths.each_ref().map(|path| format!("{path}{options}"));
        let first = send(&address, &keyed, "a", &json!(request).to_string());
        let expected = results(&address, &plain, &json!(request));
        assert_eq!(first, expected, "{request:?}{options}");
        run_in_both(CHANGE);
        let again = send(&address, &keyed, "a", &json!(request).to_string());
        assert_eq!(again, first, "{request:?}{options}");
        let dumps = paths.map(|it| it.replace("request?", "backup?fmt=sql&"));
        let [keyed, plain] = dumps.map(|it| ask(&address, "GET", &it, "").text().to_owned());
        assert!(
            keyed.contains("account") && keyed == plain,
            "{keyed}{plain}"
        );
    }
}

#[test]
fn a_timeout_is_recorded_but_not_a_rejection_or_a_read() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--busy-timeout", "100ms"]);
    let address = &nodes.addresses()[0];
    results(address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let count = || send(address, "/db/request", "a", r#"["SELECT count(*) FROM t"]"#);
    let endless = r#"["INSERT INTO t WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n
        WHERE NOT EXISTS (SELECT * FROM t)) SELECT count(*) FROM n"]"#
        .replace('\n', "");
    let timed_out = send(address, "/db/execute?db_timeout=50ms", "a", &endless);
    assert!(timed_out.to_string().contains("timeout"), "{timed_out}");
    assert_eq!(count()[0]["values"], json!([[0]]));

    let mut holder = nodes.leader();
    holder.open("main.db").unwrap();
    holder.execute("BEGIN IMMEDIATE", &[]).unwrap();
    let rejected = ask_with(
        address,
        "POST",
        "/db/execute",
        "Idempotency-Key: a\r\n",
        INSERT,
    );
    assert_eq!(rejected.status, 503, "{rejected:?}");
    // A stored response needs no lock.
    let repeat = || send(address, "/db/execute?db_timeout=50ms", "a", &endless);
    assert_eq!(repeat(), timed_out);
    holder.execute("COMMIT", &[]).unwrap();
    send(address, "/db/execute", "a", INSERT);
    assert_eq!(repeat(), timed_out);
    assert_eq!(count()[0]["values"], json!([[1]]));
}

#[test]
fn a_timeout_never_denies_an_earlier_commit() {
    const SLOW: &str = "WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n \
        WHERE NOT EXISTS (SELECT * FROM go)) SELECT count(*) FROM n";
    let (_directory, _nodes, address) = one_node();
    let run = |sql: &str| results(&address, "/db/execute", &json!([sql]));
    run("CREATE TABLE t (a); CREATE TABLE go (a)");
    for first in ["INSERT INTO t VALUES (1)", "PRAGMA user_version = 5"] {
        let (body, path) = (
            json!([first, SLOW]).to_string(),
            "/db/request?db_timeout=1s",
        );
        let stopped = send(&address, path, "a", &body);
        let errors = [0, 1].map(|at| {
            stopped[at]["error"]
                .as_str()
                .map(|it| it.starts_with("execute timeout"))
        });
        assert_eq!(errors, [None, Some(true)], "{first}: {stopped}");
        run("INSERT INTO go VALUES (1)");
        assert_eq!(send(&address, path, "a", &body), stopped);
        run("DELETE FROM go");
    }
    assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[1]]));
}

/// After its PRAGMA, this request could not continue in another session.
#[test]
fn a_keyed_request_is_not_cancelled_when_its_client_disconnects() {
    const SLOW: &str =
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 5000000) SELECT max(i) FROM n";
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = ["--statement-timeout", "0", "--busy-timeout", "60s"];
    let nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
    let address = &nodes.addresses()[0];
    results(address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let insert = "INSERT INTO t VALUES (1)";
    let body = json!(["PRAGMA foreign_keys = ON", insert, SLOW, insert]).to_string();
    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!("POST /db/request HTTP/1.1\r\nHost: {address}\r\nIdempotency-Key: a");
    write!(
        stream,
        "{head}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let count = || values(address, "SELECT count(*) FROM t")[0][0].clone();
    wait_until("a commit", || {
        (count() != 0).then_some(()).ok_or(String::new())
    });
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
    drop(stream);
    let repeated = send(address, "/db/request", "a", &body);
    assert_eq!(repeated[3]["last_insert_id"], 2, "{repeated}");
    assert_eq!(count(), 2);
}

/// The rows of `t` after a keyed insert.
fn rows_after_insert(address: &str, key: &str) -> Value {
    send(address, "/db/execute", key, INSERT);
    values(address, "SELECT count(*) FROM t")[0][0].clone()
}

#[test]
fn keys_follow_the_backup_restore_and_drop_of_their_database() {
    let (directory, nodes, address) = one_node();
    let create = json!(["CREATE TABLE t (a)"]);
    results(&address, "/db/execute", &create);
    assert_eq!(rows_after_insert(&address, "before"), 1);
    let backups = ["/db/backup", "/db/backup?vacuum"].map(|it| ask(&address, "GET", it, "").body);
    assert_eq!(rows_after_insert(&address, "after"), 2);
    for backup in backups {
        let file = directory.path().join("backup.db");
        std::fs::write(&file, backup).unwrap();
        let mut restore = Command::new(PROGRAM);
        restore
            .args(["restore", &address, "main.db"])
            .arg(&file)
            .arg("--replace");
        process::run(&mut restore, b"", TIMEOUT).succeeded();
        assert_eq!(rows_after_insert(&address, "before"), 1);
        assert_eq!(rows_after_insert(&address, "after"), 2);
    }
    nodes.leader().drop_database("main.db").unwrap();
    results(&address, "/db/execute", &create);
    assert_eq!(rows_after_insert(&address, "before"), 1);
}

#[test]
fn no_statement_and_no_change_event_reveals_a_stored_response() {
    let (_directory, nodes, address) = one_node();
    let setup = json!(["CREATE TABLE t (a)", "PRAGMA capture_changes = '*'"]);
    results(&address, "/db/execute", &setup);
    let secret = r#"["INSERT INTO t VALUES (1) RETURNING 'SECRET'"]"#;
    send(&address, "/db/execute", "a", secret);
    for sql in [
        "SELECT * FROM KEYS",
        "SELECT count(*) FROM main.KEYS",
        "CREATE VIEW v AS SELECT * FROM KEYS; SELECT * FROM v",
        "SELECT progress FROM (SELECT 1 AS progress) FULL JOIN KEYS USING (progress)",
        "SELECT progress FROM (SELECT 1 AS progress) RIGHT JOIN KEYS USING (progress)",
        "SELECT progress FROM KEYS NATURAL JOIN (SELECT 1 AS id)",
        "CREATE TABLE copy (a INTEGER PRIMARY KEY, b, c, d, e, f);
            INSERT INTO copy SELECT * FROM KEYS",
        "CREATE VIRTUAL TABLE f USING fts5 (progress, content = KEYS); SELECT * FROM f",
        "INSERT INTO KEYS VALUES (NULL, 1, 1, 1, 1, 1)",
        "UPDATE KEYS SET time_ms = 0",
        "DELETE FROM KEYS",
        "DROP TABLE KEYS",
        "ALTER TABLE KEYS RENAME TO mine",
    ] {
        let body = json!([sql.replace("KEYS", "SQLITE_ringlite_keys")]).to_string();
        let answer = ask(&address, "POST", "/db/request", &body);
        let is_denied =
            ["only the node", "may not be", "not authorized"].map(|it| answer.text().contains(it));
        assert!(is_denied.contains(&true), "{sql}: {}", answer.text());
    }
    send(&address, "/db/execute", "b", secret);
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    let batches = client
        .query("SELECT data FROM _ringlite_changes", &[])
        .unwrap();
    let bytes = batches.rows.concat().into_iter().filter_map(|it| match it {
        ringlite::Value::Blob(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        _ => None,
    });
    let stream = String::from_iter(bytes);
    assert!(!stream.is_empty() && !stream.contains("SECRET") && !stream.contains("time_ms"));
}

#[test]
fn a_keyed_delete_works_on_a_full_disk() {
    require_namespaces();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let _disk = SmallDisk::for_node(directory.path(), 0, 64 << 20);
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let address = &nodes.addresses()[0];
    let run = |sql: &str| ask(address, "POST", "/db/execute", &json!([sql]).to_string());
    run("CREATE TABLE t (a); CREATE TABLE filler (a); INSERT INTO t VALUES (1), (2)");
    for bytes in [200_000, 5_000] {
        let insert = format!("INSERT INTO filler VALUES (randomblob({bytes}))");
        assert!((0..2_000).any(|_| run(&insert).text().contains("full")));
    }
    let delete = r#"["DELETE FROM t WHERE a = (SELECT min(a) FROM t)"]"#;
    for _ in 0..2 {
        let deleted = send(address, "/db/execute", "a", delete);
        assert_eq!(deleted[0]["rows_affected"], 1, "{deleted}");
    }
    assert_eq!(values(address, "SELECT a FROM t"), json!([[2]]));
}

#[test]
fn keys_hold_throughout_an_upgrade_from_the_last_release() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(&last_release(), directory.path(), &[]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let (addresses, create) = (nodes.addresses(), json!(["CREATE TABLE t (a)"]));
    results(&addresses[0], "/db/execute", &create);
    let mut keys = 0;
    let mut add_a_key_and_repeat_all = || {
        keys += 1;
        for (address, key) in addresses
            .iter()
            .flat_map(|it| (0..keys).rev().map(move |key| (it, key)))
        {
            assert_eq!(rows_after_insert(address, &key.to_string()), keys);
        }
    };
    nodes.set_program(PROGRAM);
    for (number, address) in addresses.iter().enumerate() {
        add_a_key_and_repeat_all();
        nodes.stop(number);
        nodes.restart(number);
        wait_until("a start", || {
            let status = Client::connect_to(address).and_then(|mut it| it.status());
            status.map_err(|error| error.to_string())
        });
        add_a_key_and_repeat_all();
        wait_until("an upgraded leader", || {
            let transfer = nodes.cluster(&["transfer", address]);
            (nodes.leader().address() == address)
                .then_some(())
                .ok_or(transfer.stderr)
        });
    }
    wait_until("the next format level", || {
        let level = nodes.leader().status().unwrap()["format_level"].clone();
        (level != 10).then_some(()).ok_or(String::new())
    });
    let large = r#"["UPDATE t SET a = a + 1 WHERE rowid = 1 RETURNING zeroblob(4000)"]"#;
    for key in 0..400 {
        send(&addresses[0], "/db/execute", &key.to_string(), large);
    }
    add_a_key_and_repeat_all();
    nodes.leader().drop_database("main.db").unwrap();
    results(&addresses[0], "/db/execute", &create);
    assert_eq!(rows_after_insert(&addresses[0], "0"), 1);
}

/// Without users, any client can pose as a relaying node.
#[test]
fn a_write_tag_that_no_node_would_send_is_answered() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let address = &nodes.addresses()[0];
    results(address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let term = nodes.leader().node_status().unwrap().first.term;
    // A retry that may only be resumed, of a write that does not exist.
    let (writer, resume_only, after) = (7, 2 << 32, u64::MAX);
    let words = [writer, resume_only, term, after, 0, 0];
    let tag = words
        .map(|word| format!("{:016x}", word.swap_bytes()))
        .concat();
    let headers =
        format!("x-ringlite-for: kind=stranger&id=0&name=\r\nx-ringlite-write: {tag}\r\n");
    let answer = ask_with(address, "POST", "/db/execute", &headers, INSERT);
    assert!(answer.text().contains("unknown"), "{answer:?}");
    assert_eq!(values(address, "SELECT count(*) FROM t")[0][0], 0);
}

#[test]
fn a_key_that_cannot_take_effect_is_rejected() {
    let (_directory, _nodes, address) = one_node();
    let key = "Idempotency-Key: a\r\n";
    let answer = ask_with(&address, "POST", "/db/load", key, "CREATE TABLE t (a);");
    let text = answer.text().to_lowercase();
    assert!(text.contains("idempotency"), "{answer:?}");
    let tables = ask(&address, "POST", "/db/query", r#"["SELECT * FROM t"]"#);
    assert!(tables.text().contains("no such table"), "{tables:?}");
}

fn pipeline(address: &str, key: &str, requests: &Value) -> super::Answer {
    let (header, body) = (
        format!("Idempotency-Key: {key}\r\n"),
        json!({"requests": requests}),
    );
    ask_with(address, "POST", "/v2/pipeline", &header, &body.to_string())
}

fn execute(sql: &str) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql}})
}

/// What `batch()` of `@libsql/client` sends for a stored statement and another.
fn transaction(second: &str) -> Value {
    let ok = |step: usize| json!({"type": "ok", "step": step});
    let steps = json!([
        {"stmt": {"sql": "BEGIN IMMEDIATE"}},
        {"stmt": {"sql_id": 1}, "condition": ok(0)},
        {"stmt": {"sql": second}, "condition": ok(1)},
        {"stmt": {"sql": "COMMIT"}, "condition": ok(2)},
        {"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "not", "cond": ok(3)}},
    ]);
    let store = json!({"type": "store_sql", "sql_id": 1, "sql": "INSERT INTO t VALUES (1)"});
    json!([store, {"type": "batch", "batch": {"steps": steps}}, {"type": "close"}])
}

#[test]
fn a_hrana_pipeline_of_one_write_runs_once_and_any_other_is_rejected() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    let (close, insert) = (
        json!({"type": "close"}),
        "INSERT INTO t VALUES (random()) RETURNING a",
    );
    let writes = [
        json!([execute("CREATE TABLE t (a NOT NULL)"), close]),
        json!([execute(insert), close]),
        transaction(insert),
    ];
    // Without the durations, which are not recorded.
    let send = |address: &str, requests| {
        let answer = pipeline(address, "a", requests);
        assert!(
            answer.status == 200 && !answer.text().contains("SQLITE"),
            "{answer:?}"
        );
        let parts = answer.text().split("query_duration_ms");
        let is_duration = |letter: char| "\":.e-".contains(letter) || letter.is_ascii_digit();
        String::from_iter(parts.map(|part| part.trim_start_matches(is_duration)))
    };
    let first = writes.each_ref().map(|write| send(&follower, write));
    for address in nodes.addresses() {
        assert_eq!(writes.each_ref().map(|write| send(&address, write)), first);
    }
    nodes.kill(leader);
    assert_eq!(writes.each_ref().map(|write| send(&follower, write)), first);

    let failed = pipeline(&follower, "b", &transaction("INSERT INTO t VALUES (NULL)")).json();
    let result = &failed["results"][1]["response"]["result"];
    assert_eq!(result["step_errors"][2]["code"], "SQLITE_CONSTRAINT");
    let has_run = [0, 1, 2, 3, 4].map(|step| result["step_results"][step].is_object());
    assert_eq!(has_run, [true, true, false, false, true]);
    let mut unconditional = transaction(insert);
    unconditional[1]["batch"]["steps"][3]["condition"] = Value::Null;
    for requests in [
        json!([execute(insert)]),
        json!([execute(insert), execute(insert), close]),
        json!([{"type": "sequence", "sql": insert}, close]),
        unconditional,
    ] {
        let answer = pipeline(&follower, "c", &requests);
        assert!(
            answer.status == 400 && answer.text().contains("Idempotency-Key"),
            "{answer:?}"
        );
    }
    assert_eq!(values(&follower, "SELECT count(*) FROM t"), json!([[3]]));
}
