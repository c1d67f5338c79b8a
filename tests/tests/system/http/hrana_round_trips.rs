//! The quorum round trips of a Hrana write transaction, counted without a clock: while its
//! followers are frozen, a leader does exactly the work that needs none.

use std::thread;

use ringlite::Client;
use ringlite_tests::nodes::{Nodes, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{PROGRAM, ask, one_node, values};

const INSERT: &str = "INSERT INTO t VALUES (1)";

fn post(address: &str, baton: &Value, requests: &[Value]) -> Value {
    let body = json!({"baton": baton, "requests": requests}).to_string();
    let response = ask(address, "POST", "/v3/pipeline", &body);
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

/// Runs requests that must succeed, and returns the next baton.
fn run(address: &str, baton: &Value, requests: &[Value]) -> Value {
    let response = post(address, baton, requests);
    assert!(!response.to_string().contains("\"message\""), "{response}");
    response["baton"].clone()
}

fn execute(sql: &str) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql}})
}

/// A batch in which each step needs the one before, and a failure of the last rolls back.
fn batch(statements: &[Value]) -> Value {
    let is_ok = |step: usize| json!({"type": "ok", "step": step});
    let steps = statements.iter().enumerate().map(|(number, statement)| {
        json!({"stmt": statement, "condition": number.checked_sub(1).map(is_ok)})
    });
    let has_failed = json!({"type": "not", "cond": is_ok(statements.len() - 1)});
    let rollback = json!({"stmt": {"sql": "ROLLBACK"}, "condition": has_failed});
    json!({"type": "batch", "batch": {"steps": Vec::from_iter(steps.chain([rollback]))}})
}

fn texts(statements: &[&str]) -> Vec<Value> {
    statements.iter().map(|sql| json!({"sql": sql})).collect()
}

/// A transaction with `first` and nine more statements.
fn transaction(begin: &str, first: &str, other: &Value) -> Value {
    let others = vec![other.clone(); 9];
    batch(&[texts(&[begin, first]), others, texts(&["COMMIT"])].concat())
}

/// Three voters, whose leader stays in office while the others are frozen.
fn three_patient_nodes(directory: &std::path::Path) -> (Nodes, String) {
    let mut nodes = Nodes::start(PROGRAM, directory, &["--election-timeout", "60s"]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let leader = nodes.addresses()[0].clone();
    run(&leader, &Value::Null, &[execute("CREATE TABLE t (a)")]);
    (nodes, leader)
}

fn signal_followers(nodes: &Nodes, signal: Signal) {
    for number in 1..3 {
        nodes.signal(number, signal);
        if signal == Signal::STOP {
            ringlite_tests::process::wait_until_it_stands_still(nodes.process_of(number));
        }
    }
}

fn last_index(address: &str) -> u64 {
    let status = Client::connect_to(address).unwrap().status().unwrap();
    status["last_index"].as_u64().unwrap()
}

/// Asserts that requests reach the leader's log without a quorum, so that they wait for one only to
/// commit. Returns the next baton.
fn run_in_one_round_trip(nodes: &Nodes, leader: &str, baton: &Value, requests: &[Value]) -> Value {
    signal_followers(nodes, Signal::STOP);
    let before = last_index(leader);
    thread::scope(|scope| {
        let running = scope.spawn(|| run(leader, baton, requests));
        wait_until("proposed", || {
            if last_index(leader) > before {
                Ok(())
            } else {
                Err(format!("waiting for a quorum: {requests:?}"))
            }
        });
        assert!(!running.is_finished(), "a response without a quorum");
        signal_followers(nodes, Signal::CONT);
        running.join().unwrap()
    })
}

#[test]
fn a_batch_waits_for_a_quorum_once_and_an_interactive_transaction_twice() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (nodes, leader) = three_patient_nodes(directory.path());
    let (close, null) = (json!({"type": "close"}), Value::Null);
    let store = json!({"type": "store_sql", "sql_id": 1, "sql": INSERT});
    let (stored, without_rows) = (
        json!({"sql_id": 1}),
        json!({"sql": INSERT, "want_rows": false}),
    );
    let script = format!("BEGIN; {} COMMIT", format!("{INSERT};").repeat(10));
    let batches = [
        // As the clients for JavaScript, Rust and Python, and Go send them.
        vec![
            store,
            transaction("BEGIN IMMEDIATE", INSERT, &stored),
            close,
        ],
        vec![
            transaction("BEGIN TRANSACTION", INSERT, &without_rows),
            json!({"type": "get_autocommit"}),
        ],
        vec![transaction("BEGIN", "SELECT * FROM t", &without_rows)],
        vec![json!({"type": "sequence", "sql": script})],
    ];
    for requests in &batches {
        // Opening a session takes a round trip, so the pool needs one.
        run(
            &leader,
            &null,
            &[
                execute("SELECT 1"),
                execute("SELECT 2"),
                json!({"type": "close"}),
            ],
        );
        run_in_one_round_trip(&nodes, &leader, &null, requests);
    }
    let mut baton = run(&leader, &null, &[execute("SELECT 1")]);
    baton = run_in_one_round_trip(&nodes, &leader, &baton, &batches[1]);

    for begin in ["BEGIN", "BEGIN IMMEDIATE"] {
        // The first request that takes a snapshot waits for a quorum.
        let waits = usize::from(begin == "BEGIN");
        for (number, sql) in [&[begin][..], &[INSERT; 10]]
            .concat()
            .into_iter()
            .enumerate()
        {
            signal_followers(
                &nodes,
                if number == waits {
                    Signal::CONT
                } else {
                    Signal::STOP
                },
            );
            baton = run(&leader, &baton, &[execute(sql)]);
        }
        baton = run_in_one_round_trip(&nodes, &leader, &baton, &[execute("COMMIT")]);
    }
    assert_eq!(values(&leader, "SELECT count(*) FROM t"), json!([[69]]));
}

/// The error code of each step: null if it has succeeded, and "skipped" if it has not run.
fn step_codes(response: &Value) -> Value {
    let result = &response["results"][0]["response"]["result"];
    let steps = result["step_results"]
        .as_array()
        .unwrap()
        .iter()
        .enumerate();
    let codes = steps.map(|(number, step)| match &result["step_errors"][number] {
        Value::Null if step.is_null() => json!("skipped"),
        error => error["code"].clone(),
    });
    codes.collect()
}

#[test]
fn each_step_of_a_transaction_reports_its_own_failure() {
    let (_directory, _nodes, address) = one_node();
    let schema = [
        "CREATE TABLE t (a PRIMARY KEY)",
        "CREATE TABLE child (a REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
    ];
    run(&address, &Value::Null, &schema.map(execute));
    let (violation, skipped) = ("SQLITE_CONSTRAINT", "skipped");
    for (statements, expected) in [
        (
            ["BEGIN", INSERT, INSERT, "COMMIT"],
            json!([null, null, violation, skipped, null]),
        ),
        (
            [
                "BEGIN",
                INSERT,
                "INSERT OR ROLLBACK INTO t VALUES (1)",
                "COMMIT",
            ],
            json!([null, null, violation, skipped, null]),
        ),
        (
            ["BEGIN", INSERT, "INSERT INTO child VALUES (2)", "COMMIT"],
            json!([null, null, null, violation, null]),
        ),
        (
            ["BEGIN READONLY", "SELECT 1", INSERT, "COMMIT"],
            json!([null, null, "SQLITE_READONLY", skipped, null]),
        ),
    ] {
        let response = post(&address, &Value::Null, &[batch(&texts(&statements))]);
        assert_eq!(step_codes(&response), expected, "{statements:?}");
        assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[0]]));
    }
}

#[test]
fn after_a_timeout_within_a_batch_the_rest_of_its_transaction_does_not_commit() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--statement-timeout", "1s"]);
    let address = &nodes.addresses()[0];
    run(address, &Value::Null, &[execute("CREATE TABLE t (a)")]);
    let endless =
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n";
    let steps = texts(&["BEGIN", INSERT, endless, INSERT, "COMMIT"]).into_iter();
    let steps = Vec::from_iter(steps.map(|statement| json!({"stmt": statement})));
    let unconditional = json!({"type": "batch", "batch": {"steps": steps}});
    let response = post(address, &Value::Null, &[unconditional]);
    let aborted = "SQLITE_ABORT";
    let expected = json!([null, "SQLITE_INTERRUPT", aborted, aborted, aborted]);
    assert_eq!(step_codes(&response), expected);
    run(address, &response["baton"], &[execute(INSERT)]);
    assert_eq!(values(address, "SELECT count(*) FROM t"), json!([[1]]));
}

#[test]
fn a_transaction_whose_first_write_does_not_get_the_lock_never_autocommits() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = ["--busy-timeout", "100ms"];
    let nodes = Nodes::start(PROGRAM, directory.path(), &options);
    let (address, null) = (&nodes.addresses()[0], Value::Null);
    run(address, &null, &[execute("CREATE TABLE t (a)")]);
    let holder = run(address, &null, &[execute("BEGIN IMMEDIATE")]);
    let begun = run(address, &null, &[execute("BEGIN")]);
    let refused = post(address, &begun, &[execute(INSERT)]);
    assert_eq!(refused["results"][0]["error"]["code"], "SQLITE_BUSY");
    let named = batch(&texts(&["BEGIN TRANSACTION named", INSERT, "COMMIT"]));
    let codes = step_codes(&post(address, &null, &[named]));
    assert_eq!(codes, json!([null, "SQLITE_BUSY", "skipped", null]));
    let reads_first = ["BEGIN", "SELECT count(*) FROM t", INSERT].map(execute);
    let timed_out = post(address, &null, &reads_first);
    assert_eq!(timed_out["results"][0]["error"]["code"], "SQLITE_BUSY");

    run(address, &holder, &[execute("ROLLBACK")]);
    let later = post(address, &timed_out["baton"], &[execute(INSERT)]);
    assert_eq!(later["results"][0]["error"]["code"], "SQLITE_ABORT");
    run(
        address,
        &later["baton"],
        &["BEGIN", "ROLLBACK"].map(execute),
    );
    let retried = run(address, &refused["baton"], &[execute(INSERT)]);
    assert_eq!(values(address, "SELECT count(*) FROM t"), json!([[0]]));
    run(address, &retried, &[execute("COMMIT")]);
    assert_eq!(values(address, "SELECT count(*) FROM t"), json!([[1]]));
}

#[test]
fn a_transaction_whose_request_shows_a_write_takes_the_lock_before_it_reads() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--busy-timeout", "1m"]);
    let (address, null) = (&nodes.addresses()[0], Value::Null);
    run(address, &null, &[execute("CREATE TABLE t (a)")]);
    let statements = [
        "BEGIN",
        "SELECT count(*) FROM t",
        "SAVEPOINT s",
        INSERT,
        "COMMIT",
    ];
    let in_savepoint = ["SAVEPOINT s", statements[1], INSERT, "RELEASE s"];
    let sequence = |sql: &str| json!({"type": "sequence", "sql": sql});
    let (read, with) = (statements[1], format!("WITH c AS (SELECT 1) {INSERT}"));
    let rolls_back = [
        "BEGIN",
        "SAVEPOINT s",
        read,
        "ROLLBACK TO s",
        &with,
        "COMMIT",
    ];
    for requests in [
        statements.map(execute).to_vec(),
        statements.map(sequence).to_vec(),
        vec![sequence(&statements.join(";"))],
        vec![
            execute("BEGIN"),
            json!({"type": "store_sql", "sql_id": 1, "sql": INSERT}),
            execute(read),
            json!({"type": "execute", "stmt": {"sql_id": 1}}),
            execute("COMMIT"),
        ],
        rolls_back.map(execute).to_vec(),
        vec![batch(&texts(&statements))],
        vec![batch(&texts(&in_savepoint))],
        vec![sequence(&in_savepoint.join(";"))],
    ] {
        let holder = run(address, &null, &[execute("BEGIN"), execute(INSERT)]);
        // A reader does not wait.
        run(
            address,
            &null,
            &["BEGIN", "SELECT 1", "COMMIT"].map(execute),
        );
        thread::scope(|scope| {
            scope.spawn(|| run(address, &null, &requests));
            // Long enough for the SELECT to run, if it does not wait for the lock.
            thread::sleep(std::time::Duration::from_millis(300));
            run(address, &holder, &[execute("COMMIT")]);
        });
    }
    assert_eq!(values(address, "SELECT count(*) FROM t"), json!([[16]]));
}

#[test]
fn every_step_of_a_transaction_that_may_have_committed_says_so() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &["--election-timeout", "2s"]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let (leader, null) = (&nodes.addresses()[0].clone(), Value::Null);
    let baton = run(leader, &null, &[execute("CREATE TABLE t (a)")]);
    signal_followers(&nodes, Signal::STOP);
    let steps = batch(&texts(&["BEGIN", INSERT, INSERT, "COMMIT"]));
    let codes = step_codes(&post(leader, &baton, &[steps]));
    signal_followers(&nodes, Signal::CONT);
    assert_eq!(codes.as_array().unwrap()[1..4], ["OUTCOME_UNKNOWN"; 3]);
}
