//! Queued and forwarded writes while nodes stop, freeze and die.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ringlite::{Client, Node};
use ringlite_tests::certificates;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, wait_until_it_stands_still};
use rustix::process::Signal;
use serde_json::json;

use super::{
    Answer, PROGRAM, TIMEOUT, ask, leader_and_follower, one_node, results, three_nodes, values,
};

const QUEUED: usize = 20;
const COUNTS: &str = "SELECT count(*), count(DISTINCT a) FROM t";
const ENDLESS: &str = "INSERT INTO t WITH RECURSIVE n(i) AS \
                       (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

fn create_table(address: &str) {
    results(address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
}

fn queue_inserts(address: &str) {
    for number in 0..QUEUED {
        let insert = json!([["INSERT INTO t VALUES (?)", number]]);
        results(address, "/db/execute?queue", &insert);
    }
}

fn flush(address: &str) -> Answer {
    ask(address, "POST", "/db/execute?queue&wait", "[]")
}

/// Waits for the table `started`.
fn wait_until_started(address: &str) {
    wait_until("the write has started", || {
        let found = results(address, "/db/query", &json!(["SELECT 1 FROM started"]));
        found[0]
            .get("error")
            .map_or(Ok(()), |at| Err(at.to_string()))
    });
}

/// Keeps other writes waiting at the leader.
fn hold_write_lock(nodes: &Nodes) -> Client {
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute("BEGIN IMMEDIATE", &[]).unwrap();
    client
}

#[test]
fn queued_writes_run_in_their_order_and_a_dump_has_them() {
    let (_directory, nodes) = three_nodes();
    for address in nodes.addresses() {
        let create = [
            "DROP TABLE IF EXISTS t",
            "DROP TABLE IF EXISTS once",
            "CREATE TABLE t (a)",
        ];
        results(&address, "/db/execute", &json!(create));
        for number in 0..200 {
            let insert = json!([["INSERT INTO t VALUES (?)", number], "nonsense"]);
            results(&address, "/db/execute?queue", &insert);
        }
        // Those that can be share a commit, and one that fails fails alone.
        results(
            &address,
            "/db/execute",
            &json!(["CREATE TABLE once (a UNIQUE, b)"]),
        );
        for number in 0..200 {
            let insert = json!([["INSERT INTO once VALUES (?, ?)", number % 50, number]]);
            results(&address, "/db/execute?queue", &insert);
        }
        // This waits for all that were queued before.
        let waited = ask(&address, "POST", "/db/execute?queue&wait", "[]");
        assert!(waited.json()["sequence_number"].is_u64(), "{waited:?}");
        let misplaced = "SELECT count(*), count(*) FILTER (WHERE a <> rowid - 1) FROM t";
        let found = results(&address, "/db/query", &json!([misplaced]));
        assert_eq!(found[0]["values"], json!([[200, 0]]));
        let once = "SELECT count(*), sum(a = b) FROM once";
        let found = results(&address, "/db/query", &json!([once]));
        assert_eq!(found[0]["values"], json!([[50, 50]]));
        let dump = ask(&address, "GET", "/db/backup?fmt=sql", "");
        let dump = String::from_utf8_lossy(&dump.body).into_owned();
        assert!(dump.contains("CREATE TABLE t (a);"), "{dump}");
        assert!(dump.contains("INSERT INTO \"t\" VALUES(199);"), "{dump}");
        assert!(dump.contains("COMMIT;"), "{dump}");
    }
}

#[test]
fn no_queue_stands_still_when_the_leader_changes() {
    let (_directory, nodes) = three_nodes();
    let addresses = nodes.addresses();
    results(&addresses[0], "/db/execute", &json!(["CREATE TABLE t (a)"]));
    std::thread::scope(|scope| {
        for address in &addresses {
            scope.spawn(move || {
                for number in 0..400 {
                    let insert = json!([["INSERT INTO t VALUES (?)", number]]).to_string();
                    ask(address, "POST", "/db/execute?queue", &insert);
                }
            });
        }
        for _ in 0..5 {
            ask(&addresses[1], "POST", "/leader", "");
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    for address in &addresses {
        let waited = ask(address, "POST", "/db/execute?queue&wait&timeout=20s", "[]");
        assert_eq!(waited.status, 200, "{address}: {waited:?}");
    }
    let counts = "SELECT count(*), count(DISTINCT a) FROM t";
    assert_eq!(values(&addresses[0], counts), json!([[1_200, 400]]));
}

#[test]
fn a_clean_stop_of_a_busy_leader_loses_no_queued_write() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    create_table(&follower);
    let _lock = hold_write_lock(&nodes);
    queue_inserts(&follower);
    assert_eq!(nodes.stop(leader), Some(0));
    assert_eq!(flush(&follower).status, 200);
    assert_eq!(values(&follower, COUNTS), json!([[QUEUED, QUEUED]]));
}

#[test]
fn writes_queued_while_the_leader_is_frozen_go_to_the_next_one() {
    let (_directory, nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    create_table(&follower);
    nodes.signal(leader, Signal::STOP);
    wait_until_it_stands_still(nodes.process_of(leader));
    queue_inserts(&follower);
    assert_eq!(flush(&follower).status, 200);
    nodes.signal(leader, Signal::CONT);
    for address in nodes.addresses() {
        assert_eq!(flush(&address).status, 200);
        assert_eq!(values(&address, COUNTS), json!([[QUEUED, QUEUED]]));
    }
}

#[test]
fn a_malformed_write_has_no_unknown_outcome_if_the_leader_is_frozen() {
    let (_directory, nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    create_table(&follower);
    nodes.signal(leader, Signal::STOP);
    wait_until_it_stands_still(nodes.process_of(leader));
    for path in ["/db/execute", "/db/execute?queue"] {
        assert_eq!(ask(&follower, "POST", path, "[5]").status, 400);
    }
    nodes.signal(leader, Signal::CONT);
}

#[test]
fn wait_reports_once_that_an_earlier_write_has_an_unknown_outcome() {
    let (_directory, _nodes, address) = one_node();
    create_table(&address);
    // It times out after its first commit.
    let write = json!(["CREATE TABLE started (a)", ENDLESS]);
    results(&address, "/db/execute?queue&db_timeout=2s", &write);
    queue_inserts(&address);
    // The loss is reported also to a `wait` that comes after the queue has emptied.
    wait_until("the other writes have run", || {
        let counts = values(&address, COUNTS);
        let is_complete = counts == json!([[QUEUED, QUEUED]]);
        is_complete.then_some(()).ok_or_else(|| counts.to_string())
    });
    let failed = flush(&address);
    assert_eq!(failed.status, 409, "{failed:?}");
    assert!(failed.text().contains("outcome is unknown"), "{failed:?}");
    assert_eq!(flush(&address).status, 200);
}

#[test]
fn a_queued_write_that_times_out_after_its_first_commit_names_the_timeout() {
    let (_directory, _nodes, address) = one_node();
    let write = json!(["CREATE TABLE t (a)", ENDLESS]).to_string();
    let path = "/db/execute?queue&wait&db_timeout=2s";
    let failed = ask(&address, "POST", path, &write);
    assert_eq!(failed.status, 409, "{failed:?}");
    assert!(failed.text().contains("statement timed out"), "{failed:?}");
    assert_eq!(values(&address, COUNTS), json!([[0, 0]]));
}

#[test]
fn a_cancelled_write_does_not_run_again_and_the_others_of_its_group_do() {
    let (_directory, nodes, address) = one_node();
    create_table(&address);
    let mut lock = hold_write_lock(&nodes);
    queue_inserts(&address);
    results(
        &address,
        "/db/execute?queue",
        &json!(["INSERT INTO t VALUES (-1)", ENDLESS]),
    );
    queue_inserts(&address);
    lock.execute("ROLLBACK", &[]).unwrap();
    let id = wait_until("the endless statement", || {
        let status = lock.status().unwrap();
        let mut running = status["running_statements"]
            .as_array()
            .into_iter()
            .flatten();
        let found = running.find(|it| it["sql"].to_string().contains("RECURSIVE"));
        found
            .and_then(|it| it["id"].as_u64())
            .ok_or_else(|| status.to_string())
    });
    assert!(lock.stop_statement(id).unwrap());
    let failed = flush(&address);
    assert_eq!(failed.status, 409, "{failed:?}");
    assert!(failed.text().contains("an operator"), "{failed:?}");
    assert_eq!(values(&address, COUNTS), json!([[2 * QUEUED, QUEUED]]));
}

#[test]
fn queued_writes_in_flight_survive_a_killed_leader() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    create_table(&follower);
    // This must outlast the kill, yet end within the statement timeout on a busy machine.
    let slow = "INSERT INTO started WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
                WHERE i < 500000) SELECT count(*) FROM n";
    let write = json!(["CREATE TABLE started (a)", slow]);
    results(&follower, "/db/execute?queue", &write);
    queue_inserts(&follower);
    wait_until_started(&follower);
    nodes.kill(leader);
    assert_eq!(flush(&follower).status, 200);
    assert_eq!(values(&follower, COUNTS), json!([[QUEUED, QUEUED]]));
    assert_eq!(
        values(&follower, "SELECT a FROM started"),
        json!([[500_000]])
    );
}

#[test]
fn a_node_runs_its_queue_before_it_stops() {
    let (_directory, mut nodes) = three_nodes();
    let (_, follower) = leader_and_follower(&nodes);
    create_table(&follower);
    let mut lock = hold_write_lock(&nodes);
    queue_inserts(&follower);
    let stopping = nodes.at(&follower);
    nodes.signal(stopping, Signal::TERM);
    wait_until("the node rejects further writes", || {
        let rejected = ask(&follower, "POST", "/db/execute?queue", "[\"SELECT 1\"]");
        let is_rejected = rejected.status == 503;
        is_rejected
            .then_some(())
            .ok_or_else(|| format!("{rejected:?}"))
    });
    lock.execute("ROLLBACK", &[]).unwrap();
    assert_eq!(nodes.stop(stopping), Some(0));
    assert_eq!(values(lock.address(), COUNTS), json!([[QUEUED, QUEUED]]));
}

#[test]
fn wait_fails_for_a_valid_write_that_was_not_completed() {
    let (_directory, _nodes, address) = one_node();
    create_table(&address);
    let endless = "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                   SELECT count(*) FROM n";
    results(
        &address,
        "/db/execute?queue&db_timeout=20ms",
        &json!([endless]),
    );
    let failed = flush(&address);
    assert_eq!(failed.status, 409, "{failed:?}");
    assert!(failed.text().contains("execute timeout"), "{failed:?}");
    let rolls_back = r#"["BEGIN", "INSERT OR ROLLBACK INTO t (rowid) VALUES (1), (1)", "COMMIT"]"#;
    for body in ["", "null", "[]\n", "[\"nonsense\"]", rolls_back] {
        let flushed = ask(&address, "POST", "/db/execute?queue&wait&timings", body).json();
        assert!(flushed["sequence_number"].is_u64() && flushed["time"].is_number());
    }
}

#[test]
fn a_clean_stop_of_the_leader_fails_no_write_at_another_node() {
    let (directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    create_table(&follower);
    let embedded = Node::builder(directory.path().join("embedded"))
        .listen(
            ringlite_node::local_cluster::free_addresses(1)
                .unwrap()
                .remove(0),
        )
        .join([follower.clone()])
        .start()
        .unwrap();
    let database = embedded.database("main.db").unwrap();
    let insert = "INSERT INTO t VALUES (1)";
    let over_http = || {
        let inserted = results(&follower, "/db/execute", &json!([insert]));
        assert_eq!(inserted[0]["rows_affected"], 1, "{inserted}");
    };
    let over_api = || assert_eq!(database.execute(insert, ()).unwrap().changes, 1);
    let writers: [&(dyn Fn() + Sync); 4] = [&over_http, &over_http, &over_http, &over_api];
    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for write in writers {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    write();
                    written.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_until("the writers have started", || {
            match written.load(Ordering::Relaxed) {
                50.. => Ok(()),
                count => Err(count.to_string()),
            }
        });
        nodes.stop(leader);
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(
        values(&follower, COUNTS),
        json!([[written.into_inner(), 1]])
    );
}

#[test]
fn a_stopping_leader_finishes_a_request_with_several_commits() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    // On any machine, this takes longer than a leadership transfer waits. `iif` keeps SQLite from
    // reading the clock only once.
    let pause = "WITH RECURSIVE n(t) AS (SELECT unixepoch('subsec') UNION ALL \
                 SELECT t FROM n WHERE unixepoch(iif(t, 'subsec', '')) < t + 2.8) \
                 SELECT * FROM n";
    let write = json!([
        "CREATE TABLE started (a)",
        pause,
        "INSERT INTO started VALUES (1)"
    ]);
    std::thread::scope(|scope| {
        let written = scope.spawn(|| results(&follower, "/db/execute", &write));
        wait_until_started(&follower);
        nodes.stop(leader);
        let written = written.join().unwrap();
        assert_eq!(written[2]["rows_affected"], 1, "{written}");
    });
    assert_eq!(values(&follower, "SELECT a FROM started"), json!([[1]]));
}

#[test]
fn a_queued_write_without_permission_is_denied_at_once() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut names = vec!["--host", "127.0.0.1"];
    for user in ["root", "reader", "writer"] {
        names.extend(["--client", user]);
    }
    certificates::make(PROGRAM, directory.path(), &names);
    let options = certificates::options(directory.path(), "127.0.0.1");
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let nodes = Nodes::start(PROGRAM, directory.path(), &options);
    let address = nodes.addresses().remove(0);
    let as_root = |arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        let root = certificates::options(directory.path(), "client-root");
        process::run(command.args(arguments).args(root), b"", TIMEOUT).succeeded();
    };
    as_root(&["shell", &address, "CREATE TABLE t (a)"]);
    as_root(&["user", "add", &address, "root"]);
    as_root(&["user", "add", &address, "reader", "--grant", "read"]);
    as_root(&["user", "add", &address, "writer", "--grant", "write"]);
    for (user, sql, status) in [
        ("reader", "INSERT INTO t VALUES (1)", "401"),
        ("writer", "INSERT INTO t VALUES (1)", "200"),
        ("writer", "INSERT INTO t SELECT a FROM t", "401"),
        ("writer", "INSERT INTO t VALUES (1); DROP TABLE t", "401"),
        ("writer", "INSERT INTO created_later VALUES (1)", "200"),
    ] {
        let mut curl = Command::new("curl");
        curl.current_dir(directory.path())
            .args(["--silent", "--noproxy", "*", "--write-out", "%{http_code}"])
            .args(["--cacert", "ca.pem", "--data", &json!([sql]).to_string()])
            .args(["--cert", &format!("client-{user}.pem")])
            .args(["--key", &format!("client-{user}.key")])
            .arg(format!("https://{address}/db/execute?queue"));
        let output = process::run(&mut curl, b"", TIMEOUT).succeeded();
        assert!(output.ends_with(status), "{user}: {sql}: {output}");
    }
}
