//! Hrana on the wire: streams, batons and limits. `tests/clients` runs its real clients.

use std::io::{Read as _, Write as _};

use ringlite_tests::nodes::Nodes;
use ringlite_tests::process::{peak_bytes, resident_bytes};
use ringlite_tests::proxy::Proxy;
use serde_json::{Value, json};

use super::{Answer, PROGRAM, ask, leader_and_follower, one_node, three_nodes, values};

fn execute(sql: &str) -> Value {
    json!({"type": "execute", "stmt": {"sql": sql}})
}

fn post(address: &str, baton: &Value, requests: &[Value]) -> Answer {
    let body = json!({"baton": baton, "requests": requests});
    ask(address, "POST", "/v3/pipeline", &body.to_string())
}

/// Runs statements that must succeed, and returns the next baton.
fn run(address: &str, baton: &Value, statements: &[&str]) -> Value {
    let requests: Vec<_> = statements.iter().copied().map(execute).collect();
    let answer = post(address, baton, &requests);
    let is_ok = answer.status == 200 && !answer.text().contains("error");
    assert!(is_ok, "{statements:?}: {}", answer.text());
    answer.json()["baton"].clone()
}

fn assert_rejected(answer: &Answer, status: u16, code: &str) {
    assert_eq!(
        (answer.status, &answer.json()["code"]),
        (status, &json!(code)),
        "{}",
        answer.text()
    );
    assert!(
        answer
            .head
            .lines()
            .any(|line| line == "content-type: application/json")
    );
}

#[test]
fn a_transaction_continues_at_any_node_and_a_baton_is_good_once() {
    let (_directory, nodes) = three_nodes();
    let addresses = nodes.addresses();
    let mut batons = vec![run(
        &addresses[0],
        &Value::Null,
        &["CREATE TABLE t (a)", "BEGIN"],
    )];
    for address in &addresses {
        batons.push(run(
            address,
            &batons[batons.len() - 1],
            &["INSERT INTO t VALUES (1)"],
        ));
    }
    let (commit, last) = ([execute("COMMIT")], &batons[3]);
    assert_rejected(
        &post(&addresses[1], &batons[1], &commit),
        400,
        "BATON_REUSED",
    );
    assert_rejected(
        &post(&addresses[1], &json!("x"), &commit),
        400,
        "BATON_INVALID",
    );
    let body = json!({"baton": last, "requests": commit}).to_string();
    let elsewhere = ask(&addresses[1], "POST", "/hrana/other/v2/pipeline", &body);
    assert_rejected(&elsewhere, 400, "BATON_INVALID");
    assert_eq!(
        values(&addresses[2], "SELECT count(*) FROM t"),
        json!([[0]])
    );
    run(&addresses[2], last, &["COMMIT"]);
    assert_eq!(
        values(&addresses[0], "SELECT count(*) FROM t"),
        json!([[3]])
    );
}

#[test]
fn max_rows_stops_queries_but_no_write() {
    let (_directory, nodes) = three_nodes();
    let (_, follower) = leader_and_follower(&nodes);
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n";
    let insert = format!("INSERT INTO t {endless} LIMIT 5 RETURNING a");
    let row_counts = |statements: &[&str]| {
        let mut requests = Vec::from_iter(statements.iter().copied().map(execute));
        requests.push(json!({"type": "close"}));
        let body = json!({"requests": requests}).to_string();
        let json = ask(&follower, "POST", "/v3/pipeline?max_rows=2", &body).json();
        let count = |at: usize| json["results"][at]["response"]["result"]["rows_read"].clone();
        Value::from_iter((0..statements.len()).map(count))
    };
    assert_eq!(row_counts(&[endless]), json!([2]));
    let script = ["CREATE TABLE t (a)", "BEGIN", endless, &insert, "COMMIT"];
    assert_eq!(row_counts(&script), json!([0, 0, 2, 5, 0]));
    assert_eq!(values(&follower, "SELECT count(*) FROM t"), json!([[5]]));
}

#[test]
fn a_truncated_read_conflicts_only_with_a_change_of_the_rows_that_it_has_seen() {
    let (_directory, _nodes, address) = one_node();
    let null = Value::Null;
    let rows = "INSERT INTO t VALUES (1, 0), (2, 0), (3, 0), (4, 0), (5, 0)";
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, a)";
    run(&address, &null, &[create, rows]);
    for (changed, code) in [(2, json!("SQLITE_BUSY")), (5, Value::Null)] {
        // A query that has preceded a write before might take the lock.
        let select = format!("SELECT id, a AS a{changed} FROM t ORDER BY id");
        let requests = ["BEGIN", &select].map(execute);
        let body = json!({"requests": requests}).to_string();
        let read = ask(&address, "POST", "/v3/pipeline?max_rows=2", &body).json();
        assert_eq!(read["results"][1]["response"]["result"]["rows_read"], 2);
        let update = format!("UPDATE t SET a = 1 WHERE id = {changed}");
        run(&address, &null, &[&update]);
        let write = [execute("INSERT INTO t (a) VALUES (2)")];
        let written = post(&address, &read["baton"], &write).json();
        assert_eq!(written["results"][0]["error"]["code"], code, "{written}");
        let end = if code.is_null() { "COMMIT" } else { "ROLLBACK" };
        run(&address, &written["baton"], &[end]);
    }
    assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[6]]));
}

#[test]
fn an_infinity_has_its_sign_and_a_missing_value_is_explained() {
    let (_directory, _nodes, address) = one_node();
    let requests = ["SELECT 9e999, -9e999", "SELECT ?"].map(execute);
    let results = post(&address, &Value::Null, &requests).json()["results"].take();
    let infinity = |sign: i8| json!({"type": "float", "value": null, "sign": sign});
    assert_eq!(
        results[0]["response"]["result"]["rows"],
        json!([[infinity(1), infinity(-1)]])
    );
    let message = results[1]["error"]["message"].as_str().unwrap();
    assert!(
        message.contains("takes 1 parameter, but got 0"),
        "{message}"
    );
}

#[test]
fn after_a_failover_the_rest_of_a_transaction_is_not_executed_and_counts_continue() {
    let (_directory, mut nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    let writes = [
        "CREATE TABLE t (a)",
        "CREATE TABLE u (a INTEGER PRIMARY KEY)",
        "INSERT INTO u VALUES (1), (2), (3)",
        "INSERT INTO u VALUES (4), (-7)",
    ];
    let idle = run(&follower, &Value::Null, &writes);
    let open = run(
        &follower,
        &Value::Null,
        &["BEGIN", "INSERT INTO t VALUES (1)"],
    );
    nodes.kill(leader);
    let rest = post(&follower, &open, &[execute("INSERT INTO t VALUES (2)")]);
    assert_rejected(&rest, 400, "STREAM_EXPIRED");
    let counts = "INSERT INTO t VALUES (last_insert_rowid()), (changes()), (total_changes())";
    run(&follower, &idle, &[counts]);
    assert_eq!(
        values(&follower, "SELECT a FROM t"),
        json!([[-7], [2], [5]])
    );
}

#[test]
fn a_response_that_is_lost_between_two_nodes_leaves_no_lock_behind() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = ["--idle-transaction-timeout", "10m"];
    let (mut nodes, mut proxy) = (Nodes::none(PROGRAM, directory.path(), &options), None);
    nodes.add(|listen| proxy.insert(Proxy::before(listen)).address.clone());
    nodes.restart(0);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    let (proxy, follower, null) = (proxy.unwrap(), &nodes.addresses()[1], Value::Null);
    let lose = |baton: &Value, statements: &[&str]| {
        proxy.lose("baton");
        post(
            follower,
            baton,
            &Vec::from_iter(statements.iter().copied().map(execute)),
        )
    };
    let (begin, insert) = ("BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)");
    let idle = run(follower, &null, &["CREATE TABLE t (a)", insert]);

    // Each BEGIN shows that the stream before it has released the lock.
    let open = lose(&null, &[begin]);
    assert_eq!(codes(&open), json!([null]));
    assert_rejected(
        &lose(&open.json()["baton"], &[insert]),
        400,
        "STREAM_EXPIRED",
    );
    assert_rejected(&lose(&null, &[begin, insert]), 409, "OUTCOME_UNKNOWN");
    let open = run(follower, &null, &[begin]);
    assert_rejected(&lose(&open, &[insert, insert]), 400, "STREAM_EXPIRED");
    let open = run(follower, &null, &[begin]);
    let autocommits = ["ROLLBACK", "DELETE FROM t WHERE 0"];
    assert_rejected(&lose(&open, &autocommits), 409, "OUTCOME_UNKNOWN");
    assert_rejected(
        &post(follower, &open, &[execute("ROLLBACK")]),
        400,
        "STREAM_EXPIRED",
    );

    // A large response is already on its way to the client when the link breaks.
    proxy.lose("tail");
    let large = "SELECT hex(zeroblob(500000)) || 'tail tail' AS a";
    let body = json!({"requests": [execute(begin), execute(large)]}).to_string();
    let mut socket = std::net::TcpStream::connect(follower).unwrap();
    let head = format!("POST /v3/pipeline HTTP/1.1\r\nHost: {follower}\r\nConnection: close");
    write!(
        socket,
        "{head}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    drop(socket.read_to_end(&mut Vec::new()));
    run(follower, &null, &[begin, "ROLLBACK"]);

    let read = lose(&idle, &["SELECT last_insert_rowid() + count(*) FROM t"]).json();
    assert_eq!(
        read["results"][0]["response"]["result"]["rows"][0][0]["value"],
        "2"
    );
}

#[test]
fn the_statements_behind_a_failed_begin_do_not_autocommit() {
    let (_directory, _nodes, address) = one_node();
    let (null, insert) = (Value::Null, "INSERT INTO t VALUES (1)");
    run(&address, &null, &["CREATE TABLE t (a)"]);
    let requests = ["BEGIN SOON", insert, "COMMIT", insert, "BEGIN SOON", insert].map(execute);
    let answer = post(&address, &null, &requests);
    let (failed, skipped) = ("SQLITE_ERROR", "SQLITE_ABORT");
    assert_eq!(
        codes(&answer),
        json!([failed, skipped, failed, null, failed, skipped])
    );
    // The client has now seen the errors.
    run(&address, &answer.json()["baton"], &[insert]);
    let if_open = json!({"type": "not", "cond": {"type": "is_autocommit"}});
    let unreached = json!({"type": "sequence", "sql": "CREATE TABLE t (a); BEGIN"});
    for begin in [
        unreached,
        json!({"type": "batch", "batch": {"steps": [
            {"stmt": {"sql": "CREATE TABLE t (a)"}},
            {"stmt": {"sql": "BEGIN"}, "condition": {"type": "ok", "step": 0}},
        ]}}),
        json!({"type": "batch", "batch": {"steps": [
            {"stmt": {"sql": "BEGIN SOON"}},
            {"stmt": {"sql": "ROLLBACK"},
             "condition": {"type": "and", "conds": [{"type": "error", "step": 0}, if_open]}},
        ]}}),
        execute("BEGIN; SELECT 1"),
        execute("SAVEPOINT a-b"),
    ] {
        let answer = post(&address, &null, &[begin, execute(insert)]);
        assert_eq!(codes(&answer)[1], skipped);
    }
    // Without a failure, the client has chosen to skip it.
    let steps = json!([
        {"stmt": {"sql": "SAVEPOINT s"}, "condition": if_open},
        {"stmt": {"sql": insert}},
    ]);
    post(
        &address,
        &null,
        &[json!({"type": "batch", "batch": {"steps": steps}})],
    );
    assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[3]]));
}

#[test]
fn a_transfer_for_priority_waits_for_a_transaction_that_has_only_begun() {
    let (_directory, mut nodes, first) = one_node();
    let open = run(&first, &Value::Null, &["CREATE TABLE t (a)", "BEGIN"]);
    nodes.set_arguments(&["--leader-priority", "1"]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    // Longer than a leader takes to decide on a transfer.
    std::thread::sleep(std::time::Duration::from_secs(3));
    run(&first, &open, &["INSERT INTO t VALUES (1)", "COMMIT"]);
    ringlite_tests::nodes::wait_until("the transfer", || {
        let has_moved = nodes.leader().address() != first;
        has_moved.then_some(()).ok_or_else(String::new)
    });
}

#[test]
fn nothing_autocommits_after_an_error_has_rolled_the_transaction_back() {
    let (_directory, _nodes, address) = one_node();
    let open = run(
        &address,
        &Value::Null,
        &["CREATE TABLE t (a UNIQUE)", "BEGIN"],
    );
    let rest = [
        "INSERT OR ROLLBACK INTO t VALUES (1), (1)",
        "COMMIT WORK",
        "ROLLBACK WORK",
        "INSERT INTO t VALUES (2)",
    ];
    let aborted = post(&address, &open, &rest.map(execute)).json();
    assert_eq!(aborted["results"][3]["error"]["code"], "SQLITE_ABORT");
    let idle = run(&address, &aborted["baton"], &["ROLLBACK"]);
    let last = [
        execute("INSERT INTO t VALUES (3)"),
        json!({"type": "close"}),
    ];
    assert_eq!(post(&address, &idle, &last).status, 200);
    assert_rejected(&post(&address, &idle, &last), 400, "BATON_REUSED");
    assert_eq!(values(&address, "SELECT a FROM t"), json!([[3]]));
}

/// The error code of each request, or null if it has succeeded.
fn codes(answer: &Answer) -> Value {
    assert_eq!(answer.status, 200, "{}", answer.text());
    let json = answer.json();
    let results = json["results"].as_array().unwrap();
    let codes = results.iter().map(|result| result["error"]["code"].clone());
    codes.collect()
}

#[test]
fn a_script_follows_the_transaction_rules_of_single_statements() {
    let (_directory, _nodes, address) = one_node();
    let script = |sql: &str| json!({"type": "sequence", "sql": sql});
    let requests = [
        script(
            "CREATE TABLE t (a); CREATE TRIGGER positive BEFORE INSERT ON t WHEN new.a < 0
             BEGIN SELECT raise(ROLLBACK, 'negative'); END; BEGIN; INSERT INTO t VALUES (1)",
        ),
        script("SAVEPOINT s; INSERT INTO t VALUES (-1); RELEASE s"),
        execute("INSERT INTO t VALUES (2)"),
        script("ROLLBACK; INSERT INTO t VALUES (3); -- done"),
        script("BEGIN TRANSACTION READONLY; INSERT INTO t VALUES (4); COMMIT"),
        script("COMMIT; BEGIN READONLY; END; INSERT INTO t VALUES (5)"),
    ];
    let (aborted, read_only) = ("SQLITE_ABORT", "SQLITE_READONLY");
    assert_eq!(
        codes(&post(&address, &Value::Null, &requests)),
        json!([null, "SQLITE_CONSTRAINT", aborted, null, read_only, null])
    );
    assert_eq!(values(&address, "SELECT a FROM t"), json!([[3], [5]]));
}

#[test]
fn a_script_that_has_committed_a_part_is_not_told_to_retry() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--busy-timeout", "50ms"]);
    let (address, null) = (&nodes.addresses()[0], Value::Null);
    run(address, &null, &["CREATE TABLE t (a)"]);
    run(address, &null, &["BEGIN IMMEDIATE"]);
    let blocked = "BEGIN IMMEDIATE; INSERT INTO t VALUES (1); COMMIT";
    for (before, code) in [
        ("SELECT 1", "SQLITE_BUSY"),
        ("PRAGMA foreign_keys = ON", "SQLITE_BUSY"),
        ("BEGIN; COMMIT", "OUTCOME_UNKNOWN"),
    ] {
        let script = json!({"type": "sequence", "sql": format!("{before}; {blocked}")});
        assert_eq!(codes(&post(address, &null, &[script])), json!([code]));
    }
}

#[test]
fn a_rollback_succeeds_after_the_idle_timeout() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = ["--idle-transaction-timeout", "50ms"];
    let nodes = Nodes::start(PROGRAM, directory.path(), &options);
    let address = &nodes.addresses()[0];
    let begin = ["CREATE TABLE t (a)", "BEGIN", "INSERT INTO t VALUES (1)"];
    let idle = run(address, &Value::Null, &begin);
    run(address, &Value::Null, &["INSERT INTO t VALUES (2)"]);
    let rest = ["INSERT INTO t VALUES (3)", "INSERT INTO t VALUES (4)"];
    let aborted = post(address, &idle, &rest.map(execute));
    assert_eq!(codes(&aborted), json!(["SQLITE_ABORT", "SQLITE_ABORT"]));
    let retry = ["ROLLBACK", "INSERT INTO t VALUES (5)"];
    run(address, &aborted.json()["baton"], &retry);
    assert_eq!(values(address, "SELECT a FROM t"), json!([[2], [5]]));
}

#[test]
fn a_new_stream_does_not_see_the_last_rowid_of_another() {
    let (_directory, _nodes, address) = one_node();
    run(&address, &Value::Null, &["CREATE TABLE t (a)"]);
    let result = |statements: &[&str]| {
        let mut requests: Vec<_> = statements.iter().copied().map(execute).collect();
        requests.push(json!({"type": "close"}));
        let answer = post(&address, &Value::Null, &requests).json();
        answer["results"][statements.len() - 1]["response"]["result"].clone()
    };
    let (insert, update) = ("INSERT INTO t VALUES (1)", "UPDATE t SET a = 2");
    assert_eq!(result(&[insert])["last_insert_rowid"], "1");
    assert_eq!(result(&[update])["last_insert_rowid"], Value::Null);
    assert_eq!(result(&[update, insert])["last_insert_rowid"], "2");
    let counts = "SELECT last_insert_rowid() + total_changes()";
    assert_eq!(result(&["SELECT 1", counts])["rows"][0][0]["value"], "0");
}

#[test]
fn braces_in_a_text_are_not_counted_as_values() {
    let (_directory, _nodes, address) = one_node();
    let text = json!({"type": "text", "value": r#"\"{}"#.repeat(1_100_000)});
    let request = json!({"type": "execute", "stmt": {"sql": "SELECT 1 WHERE ?", "args": [text]}});
    let answer = post(&address, &Value::Null, &[request]);
    assert_eq!(codes(&answer), json!([null]));
}

#[test]
fn many_small_results_count_in_the_memory_budget() {
    let (_directory, nodes, address) = one_node();
    let step = json!({"stmt": {"sql": "SELECT zeroblob(1000000)"}});
    let steps = vec![step; 600];
    let body = json!({"batch": {"steps": steps}}).to_string();
    // All steps have run when the body begins.
    let mut stream = std::net::TcpStream::connect(&address).unwrap();
    let head = format!("POST /v3/cursor HTTP/1.1\r\nHost: {address}\r\nContent-Length");
    write!(stream, "{head}: {}\r\n\r\n{body}", body.len()).unwrap();
    stream.read_exact(&mut [0; 4096]).unwrap();
    assert!(peak_bytes(nodes.process_of(0)) < 450 << 20);
}

#[test]
fn a_cursor_follows_its_conditions_and_a_read_only_transaction_cannot_write() {
    let (_directory, _nodes, address) = one_node();
    let step = |sql: &str, condition: Value| json!({"stmt": {"sql": sql}, "condition": condition});
    let steps = [
        step("CREATE TABLE t (a INT)", Value::Null),
        step("BEGIN READONLY", json!({"type": "is_autocommit"})),
        step("INSERT INTO t VALUES (1)", json!({"type": "ok", "step": 1})),
        step("COMMIT", json!({"type": "ok", "step": 2})),
        step(
            "SELECT x'01' AS b, count(*) FROM t",
            json!({"type": "error", "step": 3}),
        ),
    ];
    let body = json!({"batch": {"steps": steps}}).to_string();
    let answer = ask(&address, "POST", "/v3/cursor", &body);
    let lines = answer.text().lines().skip(5);
    let lines: Vec<Value> = lines.map(|line| line.parse().unwrap()).collect();
    let kinds: Vec<_> = lines.iter().map(|line| &line["type"]).collect();
    assert_eq!(kinds, ["step_error", "step_begin", "row", "step_end"]);
    let row = json!([{"type": "blob", "base64": "AQ"}, {"type": "integer", "value": "0"}]);
    assert_eq!((&lines[1]["step"], &lines[2]["row"]), (&json!(4), &row));
}

#[test]
fn deep_conditions_and_huge_batches_are_rejected_before_they_run() {
    let (_directory, nodes, address) = one_node();
    let batch = |steps: &str| {
        let create = r#"{"stmt":{"sql":"CREATE TABLE t (a)"}}"#;
        let body = format!(r#"{{"batch":{{"steps":[{create}{steps}]}}}}"#);
        let answer = ask(&address, "POST", "/v3/cursor", &body);
        assert_rejected(&answer, 400, "PROTOCOL_ERROR");
        answer.text().to_owned()
    };
    let nested = |depth: usize, step: usize| {
        let (open, close) = (r#"{"type":"not","cond":"#.repeat(depth), "}".repeat(depth));
        format!(r#",{{"stmt":{{}},"condition":{open}{{"type":"ok","step":{step}}}{close}}}"#)
    };
    assert!(batch(&nested(40, 0)).contains("nested"));
    assert!(batch(&nested(100_000, 0)).contains("nested"));
    assert!(batch(&nested(0, 1)).contains("earlier"));
    assert!(batch(&r#",{"stmt":{}}"#.repeat(600_000)).contains("split"));
    assert_eq!(
        values(&address, "SELECT count(*) FROM sqlite_schema"),
        json!([[0]])
    );
    assert!(resident_bytes(nodes.process_of(0)) < 256 << 20);
}

#[test]
fn abandoned_streams_take_bounded_memory_and_expire() {
    let (_directory, nodes, address) = one_node();
    let begin = [
        execute("BEGIN READONLY"),
        execute("SELECT * FROM sqlite_schema"),
    ];
    let first = post(&address, &Value::Null, &begin).json()["baton"].clone();
    let before = resident_bytes(nodes.process_of(0));
    // On a busy machine, one client would open streams no faster than they expire.
    let rejected = std::sync::OnceLock::new();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in (0..5_000).take_while(|_| rejected.get().is_none()) {
                    let answer = post(&address, &Value::Null, &begin);
                    if answer.status != 200 {
                        rejected.get_or_init(|| answer);
                    }
                }
            });
        }
    });
    assert_rejected(rejected.get().unwrap(), 503, "SQLITE_BUSY");
    let grown = resident_bytes(nodes.process_of(0)).saturating_sub(before);
    assert!(grown < 128 << 20, "{grown}");
    // A request that leaves no stream open is not affected.
    let closes = [execute("CREATE TABLE t (a)"), json!({"type": "close"})];
    assert_eq!(post(&address, &Value::Null, &closes).status, 200);
    ringlite_tests::nodes::wait_until("the first stream has expired", || {
        post(&address, &Value::Null, &begin);
        // With a wrong serial number, the probe does not renew the stream.
        let replayed = json!(first.as_str().unwrap().replace("-0-", "-9-"));
        let code = post(&address, &replayed, &[]).json()["code"].clone();
        (code == "STREAM_EXPIRED")
            .then_some(())
            .ok_or(code.to_string())
    });
    assert_rejected(&post(&address, &first, &[]), 400, "STREAM_EXPIRED");
}

#[test]
fn counts_rowids_and_columns_are_those_of_each_statement() {
    let (_directory, _nodes, address) = one_node();
    let upsert = "INSERT INTO t VALUES (0) ON CONFLICT DO UPDATE SET a = 0";
    let cases = [
        (
            "CREATE TABLE t (a INTEGER PRIMARY KEY)",
            json!([0, null, 0]),
        ),
        ("INSERT INTO t VALUES (0)", json!([1, "0", 0])),
        (upsert, json!([1, null, 0])),
        (
            "INSERT INTO t VALUES (4), (5) RETURNING a",
            json!([2, "5", 1]),
        ),
        ("INSERT OR IGNORE INTO t VALUES (4)", json!([0, null, 0])),
        ("SELECT a, 2 FROM t", json!([0, null, 2])),
        ("DELETE FROM t WHERE a > 0 RETURNING a", json!([2, null, 1])),
        ("DROP TABLE t", json!([0, null, 0])),
    ];
    let request = |sql| json!({"type": "execute", "stmt": {"sql": sql, "want_rows": false}});
    let summary = |result: &Value| {
        let result = &result["response"]["result"];
        assert_eq!(result["rows"], json!([]));
        let columns = result["cols"].as_array().unwrap().len();
        json!([
            result["affected_row_count"],
            result["last_insert_rowid"],
            columns
        ])
    };
    let requests = Vec::from_iter(cases.iter().map(|(sql, _)| request(sql)));
    let together = post(&address, &Value::Null, &requests).json();
    for (number, (sql, expected)) in cases.iter().enumerate() {
        assert_eq!(summary(&together["results"][number]), *expected, "{sql}");
        let alone = post(
            &address,
            &Value::Null,
            &[request(sql), json!({"type": "close"})],
        );
        assert_eq!(summary(&alone.json()["results"][0]), *expected, "{sql}");
    }
    let argument = json!({"name": "@a", "value": {"type": "null"}});
    let named = json!({"type": "execute", "stmt": {"sql": "SELECT :a", "named_args": [argument]}});
    assert_eq!(
        codes(&post(&address, &Value::Null, &[named])),
        json!([null])
    );
}

#[test]
fn describe_agrees_with_sqlite_and_executes_nothing() {
    let (_directory, _nodes, address) = one_node();
    let plain = rusqlite::Connection::open_in_memory().unwrap();
    plain.execute_batch("CREATE TABLE t (a)").unwrap();
    let statements = "SELECT * FROM t; DELETE FROM t RETURNING a; COMMIT; BEGIN; BEGIN IMMEDIATE; \
        SAVEPOINT s; PRAGMA table_info(t); PRAGMA user_version = 1; EXPLAIN DELETE FROM t; \
        DROP TABLE t; PRAGMA query_only = ON; PRAGMA foreign_keys = OFF";
    let mut baton = run(&address, &Value::Null, &["CREATE TABLE t (a)"]);
    for sql in statements.split("; ") {
        let answer = post(&address, &baton, &[json!({"type": "describe", "sql": sql})]).json();
        let found = &answer["results"][0]["response"]["result"];
        let expected = plain.prepare(sql).unwrap();
        assert_eq!(found["is_readonly"], expected.readonly(), "{sql}");
        assert_eq!(
            found["cols"].as_array().unwrap().len(),
            expected.column_count()
        );
        baton = answer["baton"].clone();
    }
    let requests = ["INSERT INTO t VALUES (1)", "PRAGMA foreign_keys"].map(execute);
    let after = &post(&address, &baton, &requests).json()["results"];
    assert_eq!(after[0]["type"], "ok");
    assert_eq!(after[1]["response"]["result"]["rows"][0][0]["value"], "1");
}

#[test]
fn a_request_that_alone_exceeds_the_memory_budget_is_not_told_to_retry() {
    let (_directory, _nodes, address) = one_node();
    run(&address, &Value::Null, &["CREATE TABLE t (a)"]);
    for (bytes, count) in [(1_000_000, 400), (50_000_000, 8)] {
        // The rows of a write are gathered even if they are not sent.
        let sql = format!("INSERT INTO t VALUES (1) RETURNING zeroblob({bytes})");
        let request = json!({"type": "execute", "stmt": {"sql": sql, "want_rows": false}});
        let mut requests = vec![request; count];
        requests.push(execute("SELECT zeroblob(60000000)"));
        let answer = post(&address, &Value::Null, &requests).json();
        let error = &answer["results"][count]["error"];
        assert_eq!(error["code"], "SQLITE_TOOBIG", "{error}");
        assert!(error["message"].to_string().contains("split"), "{error}");
    }
}
