//! Reads of a node's own data, and rqlite's habits on the SQL endpoints.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use ringlite::{Node, ReadLevel};
use ringlite_tests::nodes::wait_until;
use serde_json::{Value, json};

use super::{ask, leader_and_follower, one_node, results, three_nodes, with_rows};

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";

fn read(address: &str, path: &str) -> Value {
    ask(address, "POST", path, "[\"SELECT v FROM s\"]").json()
}

fn wait_for_value(address: &str, path: &str, value: &str) {
    wait_until("the node has the value", || {
        let found = read(address, path);
        let is_there = found["results"][0]["values"] == json!([[value]]);
        is_there.then_some(()).ok_or_else(|| found.to_string())
    });
}

#[test]
fn a_spare_gives_fresh_data_or_an_error() {
    let (_directory, mut nodes) = three_nodes();
    let leader = nodes.addresses().remove(0);
    let create = json!(["CREATE TABLE s (v)", "INSERT INTO s VALUES ('old')"]);
    results(&leader, "/db/execute", &create);
    let number = nodes.join();
    nodes.wait_for_roles([3, 1, 0]);
    let spare = nodes.addresses().remove(number);
    wait_for_value(&spare, "/db/query?level=none&freshness=30s", "old");
    let id = nodes.members()[number]["id"].to_string();
    // It is demoted while it is down, so it does not learn its role.
    nodes.stop(number);
    nodes.cluster(&["assign", &id, "spare"]).succeeded();
    results(&leader, "/db/execute", &json!(["UPDATE s SET v = 'new'"]));
    nodes.restart(number);
    wait_until("it listens", || {
        std::net::TcpStream::connect(&spare).map_err(|error| error.to_string())
    });
    wait_for_value(&spare, "/db/query", "new");
    wait_for_value(&spare, "/db/query?level=none", "old");
    for path in ["/db/query", "/db/request"] {
        let bounded = format!("{path}?level=none&freshness=1h");
        let stale = ask(&spare, "POST", &bounded, "[\"SELECT v FROM s\"]");
        assert!(stale.head.contains(": too_stale"), "{stale:?}");
        assert_eq!(stale.json(), json!({"results": [], "error": "stale read"}));
        let fresh = read(&spare, &format!("{path}?level=auto"));
        assert_eq!(fresh["results"][0]["values"], json!([["new"]]));
    }
    let update = json!(["SELECT 1", "UPDATE s SET v = 'newer'"]);
    let updated = results(&spare, "/db/request?level=none&freshness=1h", &update);
    assert_eq!(updated[1]["rows_affected"], 1, "{updated}");
}

#[test]
fn a_request_at_level_none_reads_without_a_leader() {
    let (_directory, mut nodes) = three_nodes();
    let (_, follower) = leader_and_follower(&nodes);
    // The first one also finds no database here, and the second no table.
    for sql in ["CREATE TABLE s (v)", "INSERT INTO s VALUES ('here')"] {
        let written = results(&follower, "/db/request?level=none", &json!([sql]));
        assert_eq!(written[0].get("error"), None);
    }
    wait_for_value(&follower, "/db/query?level=none", "here");
    for address in nodes.addresses().iter().filter(|at| **at != follower) {
        nodes.kill(nodes.at(address));
    }
    let reads = json!(["SELECT v FROM s", "SELECT missing"]);
    let found = results(&follower, "/db/request?level=none&timeout=1s", &reads);
    assert_eq!(found[0]["values"], json!([["here"]]));
    assert_eq!(found[1]["error"], "no such column: missing");
    let path = "/db/request?level=none&timeout=50ms";
    wait_until("a rejected write", || {
        let write = ask(&follower, "POST", path, "[\"DELETE FROM s\"]");
        // Until the follower notices that the leader is gone, it forwards the write.
        let is_rejected = write.status == 503;
        let is_unknown = write.head.contains("x-ringlite-error: outcome_unknown");
        assert!(is_rejected || is_unknown, "{write:?}");
        is_rejected.then_some(()).ok_or(write.head)
    });
}

#[test]
fn queries_are_answered_as_rqlite_does() {
    let (_directory, _nodes, address) = one_node();
    let first = |path: &str, sql: &str| results(&address, path, &json!([sql]))[0].clone();
    assert_eq!(
        first("/db/query?level=none", "SELECT 1")["values"],
        json!([[1]])
    );
    first("/db/execute?timeout=-1s", "CREATE TABLE t (a)");
    for path in ["/db/query", "/db/query?level=none"] {
        let plan = first(path, "EXPLAIN QUERY PLAN DELETE FROM t WHERE a = 1");
        assert!(plan["values"].is_array(), "{plan}");
        assert_eq!(
            first(path, "PRAGMA journal_mode")["values"],
            json!([["wal"]])
        );
        assert!(first(path, "PRAGMA user_version = journal_mode")["error"].is_string());
    }
    let queries = json!(["SELECT 1", "SELECT no", "SELECT 2"]);
    let all = results(&address, "/db/query?transaction&associative", &queries);
    assert_eq!(all[1], json!({"rows": [], "error": "no such column: no"}));
    assert_eq!(all[2]["rows"], json!([{"2": 2}]));
    let strong = "/db/query?level=strong&raft_index";
    assert!(ask(&address, "POST", strong, "[\"SELECT 1\"]").json()["raft_index"].is_u64());
    let script = first("/db/execute", "BEGIN; INSERT INTO t VALUES (1); COMMIT");
    assert_eq!(script, json!({"last_insert_id": 1, "rows_affected": 1}));
    let short_statements = Vec::from_iter((0..100_000).map(|n| format!("SELECT {n};")));
    for (path, sql, words) in [
        ("query", ENDLESS.to_owned(), "query timeout"),
        ("execute", short_statements.concat(), "execute timeout"),
        (
            "execute",
            format!("INSERT INTO t {ENDLESS}"),
            "execute timeout",
        ),
        (
            "request",
            "INSERT INTO t VALUES (2) RETURNING randomblob(30000000)".to_owned(),
            "execute timeout",
        ),
    ] {
        let stopped = first(&format!("/db/{path}?db_timeout=20ms"), &sql);
        assert!(
            stopped["error"].as_str().unwrap().starts_with(words),
            "{stopped}"
        );
    }
}

#[test]
fn only_a_failed_statement_has_the_status_200() {
    let (_directory, _nodes, address) = with_rows();
    for path in ["/db/execute", "/db/query", "/db/execute?queue&wait"] {
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}database=a/b");
        let rejected = ask(&address, "POST", &path, "[\"SELECT 1\"]");
        assert!((400..500).contains(&rejected.status), "{rejected:?}");
    }
    let deferred = json!([
        "CREATE TABLE child (of REFERENCES foo DEFERRABLE INITIALLY DEFERRED)",
        "INSERT INTO child VALUES (99)",
    ]);
    let failed = results(&address, "/db/execute?transaction", &deferred);
    assert_eq!(failed, json!([{"error": "FOREIGN KEY constraint failed"}]));
}

#[test]
fn an_interrupt_stops_a_local_read_that_waits_or_is_just_starting() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::builder(directory.path()).start().unwrap();
    let database = node.database("app").unwrap();
    // After this, the first poll of a read starts it.
    let first = database.query_with(ReadLevel::LOCAL, "SELECT 1", ());
    first.unwrap();
    let never_applied = ReadLevel::Local {
        index_min: u64::MAX,
        staleness_max: None,
    };
    let mut context = Context::from_waker(Waker::noop());
    for level in [never_applied, ReadLevel::LOCAL].repeat(5) {
        let mut read = pin!(database.query_with_async(level, ENDLESS, ()));
        assert!(read.as_mut().poll(&mut context).is_pending());
        database.interrupt_handle().interrupt();
        let error = wait_until("the read ends", || match read.as_mut().poll(&mut context) {
            Poll::Ready(result) => Ok(result.unwrap_err()),
            Poll::Pending => Err("it runs".into()),
        });
        assert_eq!(error.to_string(), "the statement was interrupted");
    }
}
