//! The very first requests to a cluster.

use std::net::TcpStream;
use std::thread;

use ringlite::shard_of;
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::nodes::wait_until;
use serde_json::{Value, json};

use super::{PROGRAM, ask_with};

/// Checks that a request succeeds at its first attempt.
fn send(address: &str, path: &str, headers: &str, body: &Value) {
    let answer = ask_with(address, "POST", path, headers, &body.to_string());
    let has_failed = answer.status != 200 || answer.text().contains("\"error\"");
    assert!(!has_failed, "{body}: {}", answer.text());
}

fn disable_foreign_keys(address: &str) {
    let execute = json!({"type": "execute", "stmt": {"sql": "PRAGMA foreign_keys = OFF"}});
    let body = json!({"requests": [execute, {"type": "close"}]});
    send(address, "/v2/pipeline", "", &body);
}

fn run_hrana_with_a_key(address: &str) {
    let execute = json!({"type": "execute", "stmt": {"sql": "CREATE TABLE u (a)"}});
    let body = json!({"requests": [execute, {"type": "close"}]});
    send(address, "/v2/pipeline", "Idempotency-Key: b\r\n", &body);
}

fn capture_changes(address: &str) {
    let body = json!(["PRAGMA capture_changes = '*'"]);
    send(address, "/db/execute", "", &body);
}

fn queue_with_a_key(address: &str) {
    let (key, body) = ("Idempotency-Key: a\r\n", json!(["CREATE TABLE t (a)"]));
    send(address, "/db/execute?queue&wait", key, &body);
}

#[test]
fn requests_that_need_a_format_level_succeed_from_the_start() {
    // With three shards, the default database is not in the first.
    assert_ne!(shard_of("main.db", 3), 0);
    for (count, shards) in [(1, "1"), (1, "3"), (3, "1"), (3, "3")] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let arguments = ["--shards", shards, "--election-timeout", "1s"];
        let launch = Launch::program(PROGRAM).with_arguments(arguments);
        let cluster = LocalCluster::start(directory.path(), count, launch).unwrap();
        let address = &cluster.addresses()[count - 1];
        wait_until("a listener", || {
            TcpStream::connect(address).map_err(|error| error.to_string())
        });
        let requests = [
            disable_foreign_keys,
            run_hrana_with_a_key,
            capture_changes,
            queue_with_a_key,
        ];
        thread::scope(|scope| {
            for request in requests {
                scope.spawn(move || request(address));
            }
        });
    }
}
