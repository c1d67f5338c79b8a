//! Finding a slow statement: the slow query log, the totals, and the running statements.

use std::thread;
use std::time::Duration;

use ringlite::{Client, ReadLevel, Statements};
use ringlite_protocol::{Request, Response};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::raw::{Answer, RawConnection};
use serde_json::Value;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

fn start(arguments: &[&str]) -> (TempDir, Nodes) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), arguments);
    (directory, nodes)
}

fn open(nodes: &Nodes) -> Client {
    let mut client = nodes.leader();
    client.open("app").unwrap();
    client
}

fn status(nodes: &Nodes) -> Value {
    wait_until("the status", || {
        let printed = nodes.cluster(&["status"]);
        serde_json::from_str(&printed.stdout).map_err(|_| format!("{printed:?}"))
    })
}

/// The entry of a list in the status whose SQL ends with `sql`.
fn entry(status: &Value, list: &str, sql: &str) -> Result<Value, String> {
    let mut all = status[list].as_array().into_iter().flatten();
    let found = all.find(|it| it["sql"].as_str().unwrap().ends_with(sql));
    found.cloned().ok_or_else(|| status[list].to_string())
}

fn wait_for_running(nodes: &Nodes, sql: &str) -> Value {
    wait_until(sql, || entry(&status(nodes), "running_statements", sql))
}

fn cancel(nodes: &Nodes, statement: &Value) {
    let id = statement["id"].to_string();
    nodes.cluster(&["cancel", "--statement", &id]).succeeded();
}

/// Sends a query, and does not wait for its rows.
fn send_query(nodes: &Nodes, sql: &str) -> RawConnection {
    let mut connection = RawConnection::with_database(nodes.leader().address(), "app");
    connection.say(&Request::QuerySql {
        database: 0,
        sql: sql.into(),
        parameters: Vec::new(),
    });
    connection
}

#[test]
fn a_scan_in_many_short_batches_is_logged_once_with_its_whole_time() {
    let (_directory, nodes) = start(&["--slow-statement", "100ms"]);
    let connection = send_query(&nodes, &format!("{NUMBERS} SELECT i FROM n"));
    // Once it is listed, it is as old as the limit.
    wait_for_running(&nodes, "SELECT i FROM n");
    drop(connection);
    let lines = wait_until("the log line", || {
        let log = nodes.words(0);
        let lines = log.matches("SELECT i FROM n").count();
        (lines > 0).then_some(lines).ok_or(log)
    });
    assert_eq!(lines, 1);
}

#[test]
fn totals_cover_all_nodes_and_contain_no_values() {
    let (_directory, mut nodes) = start(&[]);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    let mut client = open(&nodes);
    for sql in [
        "CREATE TABLE t (a DEFAULT secret, b)",
        "INSERT INTO t VALUES ('secret', 1) -- secret",
        "INSERT INTO t VALUES (?, NULL), (\"secret\", -2) /* secret */",
        "BEGIN; UPDATE t SET b = zeroblob(20000); COMMIT",
    ] {
        client.execute(sql, &[]).unwrap();
    }
    let select = |list| format!("SELECT \"a\" FROM t WHERE \"b\" IN ({list})");
    client.query(&select("'secret', 2"), &[]).unwrap();
    let mut follower = Client::connect_to(&nodes.addresses()[1]).unwrap();
    wait_until("the follower's read", || {
        let read = follower.query_at(ReadLevel::LOCAL, "app", &select("3"));
        read.map_err(|error| error.to_string())
    });

    let status = wait_until("the totals of both nodes", || {
        let status = status(&nodes);
        let total = entry(&status, "statement_totals", &select("?"))?;
        (total["calls"] == 2)
            .then_some(status)
            .ok_or(total.to_string())
    });
    assert!(!status.to_string().contains("secret"), "{status}");
    let total = |sql| entry(&status, "statement_totals", sql).unwrap();
    let insert = total("INSERT INTO t VALUES (?, ?)");
    assert_eq!([&insert["calls"], &insert["pages_written"]], [2, 2]);
    assert!(insert["time_us"].as_u64() > Some(0));
    assert!(total("zeroblob(?)")["pages_written"].as_u64() >= Some(12));
    assert_eq!(total("COMMIT")["pages_written"], 0);
    assert_eq!(client.status().unwrap().get("statement_totals"), None);
}

#[test]
fn reads_of_sessions_and_of_a_follower_are_listed_and_cancelled() {
    let (_directory, mut nodes) = start(&["--shards", "2", "--statement-timeout", "10min"]);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    open(&nodes).execute("CREATE TABLE t (a)", &[]).unwrap();
    let mut follower = Client::connect_to(&nodes.addresses()[1]).unwrap();
    let mut read = move |sql: &str| {
        let rows = follower.query_at(ReadLevel::LOCAL, "app", sql);
        rows.map_err(|error| error.to_string())
    };
    wait_until("the follower's copy", || read("SELECT * FROM t"));
    let reader = thread::spawn(move || {
        let error = read(&format!("{NUMBERS} SELECT max(i) FROM n")).unwrap_err();
        read("SELECT * FROM t").unwrap();
        error
    });
    let mut session = send_query(&nodes, &format!("{NUMBERS} SELECT count('secret') FROM n"));
    let of_reader = wait_for_running(&nodes, "SELECT max(i) FROM n");
    let of_session = wait_for_running(&nodes, "SELECT count(?) FROM n");
    assert_ne!(of_reader["node"], of_session["node"]);
    assert_eq!(of_session["lock_seconds"], Value::Null);

    cancel(&nodes, &of_session);
    let stopped = "an operator has stopped the statement";
    assert!(session.receive().failure().1.contains(stopped));
    let id = of_session["id"].to_string();
    let again = nodes.cluster(&["cancel", "--statement", &id]);
    assert!(again.refusal().contains("no statement"), "{again:?}");
    assert!(!reader.is_finished());
    cancel(&nodes, &of_reader);
    assert!(reader.join().unwrap().contains(stopped));
}

#[test]
fn an_idle_lock_holder_is_listed_and_rolled_back() {
    let (_directory, nodes) = start(&["--idle-transaction-timeout", "10min"]);
    let mut holder = open(&nodes);
    let script = "CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)";
    holder.execute(script, &[]).unwrap();
    let listed = wait_for_running(&nodes, "INSERT INTO t VALUES (?)");
    assert_eq!(listed["idle"], true);
    assert!(listed["lock_seconds"].as_f64() >= Some(0.1), "{listed}");
    cancel(&nodes, &listed);
    let rows = open(&nodes).query("DELETE FROM t RETURNING a", &[]);
    assert_eq!(rows.unwrap().rows.len(), 0);
    let error = holder.execute("COMMIT", &[]).unwrap_err().to_string();
    assert!(error.contains("an operator has stopped"), "{error}");
}

#[test]
fn lock_waits_count_whether_they_succeed_or_time_out() {
    let (_directory, nodes) = start(&["--statement-timeout", "10min"]);
    open(&nodes).execute("CREATE TABLE t (a)", &[]).unwrap();
    let endless = format!("{NUMBERS} INSERT INTO t SELECT count(*) FROM n");
    let mut holder = send_query(&nodes, &endless);
    let listed = wait_for_running(&nodes, "count(*) FROM n");
    let address = &nodes.addresses()[0];
    let send_write = |sql, timeout_ms| RawConnection::with_write(address, "app", sql, timeout_ms);
    let mut patient = send_write("INSERT INTO t VALUES (1)", 600_000);
    send_write("DELETE FROM t", 100).receive().failure();
    cancel(&nodes, &listed);
    assert!(holder.receive().failure().1.contains("an operator"));
    assert!(matches!(
        patient.receive(),
        Answer::Response(Response::Result { .. })
    ));

    let status = status(&nodes);
    for sql in ["INSERT INTO t VALUES (?)", "DELETE FROM t"] {
        let total = entry(&status, "statement_totals", sql).unwrap();
        assert_eq!(total["calls"], 1, "{total}");
        assert!(total["lock_wait_us"].as_u64() > Some(0), "{total}");
    }
}

#[test]
fn transactions_of_an_application_are_counted_listed_and_cancelled() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = ringlite::Node::builder(directory.path()).listen("127.0.0.1:0");
    let node = node.idle_transaction_timeout(Duration::from_secs(600));
    let node = node.start().unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (a)", ()).unwrap();
    let mut operator = Client::connect_to(&node.listens_at().unwrap().to_string()).unwrap();

    let written = database.write(|transaction| {
        transaction.execute("INSERT INTO t VALUES (1)", ())?;
        let id = wait_until("the lock holder", || {
            let running = operator.node_status().unwrap().running_statements;
            let listed = running.iter().find(|it| it.lock_seconds.is_some());
            listed.map(|it| it.id).ok_or(String::new())
        });
        assert!(operator.stop_statement(id).unwrap());
        transaction.execute(
            &format!("{NUMBERS} INSERT INTO t SELECT count(*) FROM n"),
            (),
        )
    });
    let error = written.unwrap_err().to_string();
    assert!(error.contains("an operator has stopped"), "{error}");
    let totals = operator.node_status_with_totals().unwrap().statement_totals;
    assert!(totals.iter().any(|it| it.sql == "INSERT INTO t VALUES (?)"));
}
