//! `Idempotency-Key`: a client's own retry returns the first result, through any node.

use ringlite_tests::nodes::Nodes;
use serde_json::{Value, json};

use super::{PROGRAM, ask, ask_with, leader_and_follower, results, three_nodes, values};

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
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--format-level-max", "5"]);
    let address = &nodes.addresses()[0];
    for path in ["/db/execute", "/db/execute?queue", "/db/load"] {
        let key = "Idempotency-Key: a\r\n";
        let answer = ask_with(address, "POST", path, key, r#"["CREATE TABLE t (a)"]"#);
        let text = answer.text().to_lowercase();
        assert!(text.contains("idempotency"), "{answer:?}");
    }
    let tables = ask(address, "POST", "/db/query", r#"["SELECT * FROM t"]"#);
    assert!(tables.text().contains("no such table"), "{tables:?}");
}
