//! `Idempotency-Key`: a client's own retry returns the first result, through any node.

use ringlite_tests::nodes::Nodes;
use serde_json::{Value, json};

use super::{PROGRAM, ask, ask_with, leader_and_follower, one_node, results, three_nodes, values};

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
