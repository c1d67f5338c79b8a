//! rqlite's API, as its clients see it: what each path, form and error answers.

mod browsers;
mod follower_reads;
mod health_checks;
mod hrana;
mod hrana_round_trips;
mod idempotency;
mod migrations;
mod new_cluster;
mod placement;
mod queues;
mod reads;
mod results;
mod spares;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringlite_tests::nodes::{Nodes, wait_until};
use serde_json::{Value, json};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const TIMEOUT: Duration = Duration::from_secs(60);

/// An answer: its status, its headers in lower case, and its body.
#[derive(Clone, Debug, PartialEq)]
struct Answer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Answer {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("the body is text")
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Sends bytes, and takes answers for as long as there are any.
fn exchange(address: &str, request: &[u8]) -> Vec<Answer> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // A server may have answered, and closed, before it has all.
    let _ = stream.write_all(request);
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    let mut answers = Vec::new();
    let mut rest = &bytes[..];
    while let Some(end) = rest.windows(4).position(|four| four == b"\r\n\r\n") {
        let head = String::from_utf8_lossy(&rest[..end]).to_lowercase();
        let field = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
        let length = field("content-length: ").map(|length| length.parse().unwrap());
        let body = &rest[end + 4..];
        let (body, behind) = match (length, field("transfer-encoding: chunked")) {
            (Some(length), _) => (body[..length].to_vec(), &body[length..]),
            (None, Some(_)) => (unchunked(body), &[][..]),
            (None, None) => (Vec::new(), body),
        };
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        let head = head.clone();
        answers.push(Answer { status, head, body });
        rest = behind;
    }
    answers
}

fn ask_with(address: &str, method: &str, path: &str, headers: &str, body: &str) -> Answer {
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\
         Content-Length: {length}\r\n\r\n{body}"
    );
    let mut answers = exchange(address, request.as_bytes());
    assert_eq!(answers.len(), 1, "{method} {path}: {answers:?}");
    answers.remove(0)
}

fn ask(address: &str, method: &str, path: &str, body: &str) -> Answer {
    ask_with(address, method, path, "", body)
}

/// The status code of a GET request.
pub(crate) fn status_of(address: &str, path: &str) -> u16 {
    ask(address, "GET", path, "").status
}

/// That of a POST request.
pub(crate) fn status_of_post(address: &str, path: &str, body: &str) -> u16 {
    ask(address, "POST", path, body).status
}

pub(crate) fn json_of(address: &str, path: &str) -> Value {
    ask(address, "GET", path, "").json()
}

/// The results of a request that was served.
pub(crate) fn results(address: &str, path: &str, body: &Value) -> Value {
    let answer = ask(address, "POST", path, &body.to_string());
    assert_eq!(answer.status, 200, "{path} {body}: {answer:?}");
    answer.json()["results"].clone()
}

fn one_node() -> (tempfile::TempDir, Nodes, String) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let address = nodes.addresses()[0].clone();
    (directory, nodes, address)
}

/// Three voters, of which the first leads.
fn three_nodes() -> (tempfile::TempDir, Nodes) {
    let (directory, mut nodes, _) = one_node();
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    (directory, nodes)
}

/// The number of the leader, and the address of another node.
fn leader_and_follower(nodes: &Nodes) -> (usize, String) {
    let leader = nodes.leader().address().to_owned();
    let follower = nodes.addresses().into_iter().find(|at| *at != leader);
    (nodes.at(&leader), follower.unwrap())
}

/// The rows of a query.
fn values(address: &str, sql: &str) -> Value {
    results(address, "/db/query", &json!([sql]))[0]["values"].clone()
}

const PATHS: [(&str, &[&str]); 15] = [
    ("/db/execute", &["POST"]),
    ("/db/query", &["GET", "POST"]),
    ("/db/request", &["POST"]),
    ("/db/backup", &["GET"]),
    ("/db/load", &["POST"]),
    ("/boot", &["POST"]),
    ("/remove", &["DELETE"]),
    ("/status", &["GET"]),
    ("/nodes", &["GET"]),
    ("/leader", &["GET", "POST"]),
    ("/readyz", &["GET"]),
    ("/livez", &["GET"]),
    ("/metrics", &["GET"]),
    ("/debug/vars", &["GET"]),
    ("/db/sql", &["GET", "POST"]),
];

#[test]
fn each_path_takes_its_methods_and_parameters() {
    let (_directory, _nodes, address) = one_node();
    for (path, methods) in PATHS {
        for method in ["GET", "POST", "PUT", "DELETE", "PATCH", "TRACE", "QUERY"] {
            let answer = ask(&address, method, path, "");
            let is_taken = answer.status != 405;
            assert_eq!(
                is_taken,
                methods.contains(&method),
                "{method} {path}: {answer:?}"
            );
            assert!(is_taken || answer.body.is_empty(), "{answer:?}");
        }
        let preflight = "Access-Control-Request-Method: GET\r\n";
        let answer = ask_with(&address, "OPTIONS", path, preflight, "");
        assert_eq!((answer.status, answer.text()), (200, ""), "{path}");
        for header in [
            "x-rqlite-version: ",
            "access-control-allow-methods: options, get, post",
        ] {
            assert!(answer.head.contains(header), "{path}: {answer:?}");
        }
        for (wrong, words) in [
            ("timeout=5", "timeout is not a valid duration"),
            ("freshness=x", "freshness is not a valid duration"),
            ("db_timeout=1", "db_timeout is not a valid duration"),
            (
                "linearizable_timeout=",
                "linearizable_timeout is not a valid duration",
            ),
            ("retries=many", "retries is not a valid integer"),
            ("trailing_logs=1.5", "trailing_logs is not a valid integer"),
            ("q=", "query parameter not set"),
            ("freshness_strict", "freshness_strict requires freshness"),
        ] {
            let answer = ask(&address, methods[0], &format!("{path}?{wrong}"), "");
            let expected = format!("{words}\n");
            assert_eq!(
                (answer.status, answer.text()),
                (400, &*expected),
                "{path}?{wrong}"
            );
        }
    }
    for path in [
        "/db",
        "/console/x",
        "/delete-node",
        "/db/nothing",
        "/boot/x",
    ] {
        for method in ["GET", "POST"] {
            let answer = ask(&address, method, path, "");
            assert_eq!((answer.status, answer.text()), (404, ""), "{path}");
        }
    }
}

#[test]
fn wrong_bodies_are_refused_in_rqlites_words() {
    let (_directory, _nodes, address) = one_node();
    for path in ["/db/execute", "/db/query", "/db/request"] {
        for (body, words) in [
            ("", "invalid JSON body"),
            ("SELECT 1", "invalid JSON body"),
            ("[\"SELECT 1\"", "invalid JSON body"),
            ("\"SELECT 1\"", "invalid request"),
            ("{}", "invalid request"),
            ("[{}]", "invalid request"),
            ("[1]", "invalid request"),
            ("[[]]", "invalid request"),
            ("[[1, 2]]", "invalid request"),
            ("[]", "no statements"),
        ] {
            let answer = ask(&address, "POST", path, body);
            let expected = format!("{words}\n");
            assert_eq!(
                (answer.status, answer.text()),
                (400, &*expected),
                "{path} {body}"
            );
        }
        let nested = json!([["SELECT ?", [[1]]]]).to_string();
        let answer = ask(&address, "POST", path, &nested);
        assert_eq!(answer.status, 400, "{path}");
        assert!(answer.text().starts_with("unsupported type"), "{answer:?}");
    }
}

/// A node with a table of many types, which has two rows.
fn with_rows() -> (tempfile::TempDir, Nodes, String) {
    let (directory, nodes, address) = one_node();
    let create = "CREATE TABLE foo (id INTEGER NOT NULL PRIMARY KEY, name TEXT, b BLOB, \
                  t DATETIME, bo BOOLEAN, r REAL, v VARCHAR(10))";
    assert_eq!(
        results(&address, "/db/execute", &json!([create])),
        json!([{}])
    );
    let insert = "INSERT INTO foo(name, b, t, bo, r) VALUES(?, ?, ?, ?, ?)";
    let named = "INSERT INTO foo(name, r) VALUES(:n, :r)";
    let inserts = json!([
        [insert, "fi<on>a", [1, 2, 255], "2020-01-01 00:00:00", true, 1.5],
        [named, {"n": "x", "r": 2}],
    ]);
    let inserted = json!([
        {"last_insert_id": 1, "rows_affected": 1},
        {"last_insert_id": 2, "rows_affected": 1},
    ]);
    assert_eq!(results(&address, "/db/execute", &inserts), inserted);
    (directory, nodes, address)
}

#[test]
fn rows_have_the_forms_of_rqlite() {
    let (_directory, _nodes, address) = with_rows();
    let all = json!(["SELECT id, name, b, t, bo, r FROM foo ORDER BY id"]);
    let rows = json!([{
        "columns": ["id", "name", "b", "t", "bo", "r"],
        "types": ["integer", "text", "blob", "datetime", "boolean", "real"],
        "values": [
            [1, "fi<on>a", "AQL/", "2020-01-01T00:00:00Z", true, 1.5],
            [2, "x", null, null, null, 2],
        ],
    }]);
    for path in ["/db/query", "/db/request"] {
        for level in [
            "",
            "?level=none",
            "?level=weak",
            "?level=linearizable",
            "?level=strong",
        ] {
            assert_eq!(
                results(&address, &format!("{path}{level}"), &all),
                rows,
                "{path}{level}"
            );
        }
    }
    let rows = results(&address, "/db/query?associative&blob_array", &all);
    assert_eq!(rows[0]["rows"][0]["b"], json!([1, 2, 255]));
    assert_eq!(rows[0]["types"]["bo"], "boolean");
}

#[test]
fn expressions_have_the_types_of_rqlite() {
    let (_directory, _nodes, address) = one_node();
    for (sql, kind, value) in [
        ("1", "integer", json!(1)),
        ("9223372036854775807", "integer", json!(i64::MAX)),
        ("1.0", "real", json!(1)),
        ("1e21", "real", json!(1e21)),
        ("'a\"b'", "text", json!("a\"b")),
        // rqlite takes a BLOB without a declared type for a text.
        ("x'0102'", "text", json!("\u{1}\u{2}")),
        ("NULL", "", json!(null)),
        ("count(*)", "integer", json!(1)),
    ] {
        for path in [
            "/db/query",
            "/db/query?level=none",
            "/db/request",
            "/db/request?transaction",
        ] {
            let found = results(&address, path, &json!([format!("SELECT {sql} AS it")]));
            let expected = json!([{"columns": ["it"], "types": [kind], "values": [[value]]}]);
            assert_eq!(found, expected, "{path} {sql}");
        }
    }
}

#[test]
fn parameters_change_what_is_told_and_how_long_it_may_take() {
    let (_directory, _nodes, address) = with_rows();
    let ask = |path: &str, body: Value| {
        let answer = ask(&address, "POST", path, &body.to_string());
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer
    };
    let sql = "SELECT id, name AS n, count(*) AS k FROM foo AS f";
    let named = ask("/db/query?qualify_columns", json!([sql])).json();
    let columns = &named["results"][0]["columns"];
    assert_eq!(*columns, json!(["foo.id", "foo.n", "k"]));
    let indexes = [1, 2].map(|_| {
        let written = ask("/db/execute?raft_index", json!(["DELETE FROM foo WHERE 0"]));
        written.json()["raft_index"].as_u64().unwrap()
    });
    assert!(indexes[0] > 0 && indexes[1] >= indexes[0], "{indexes:?}");
    let read = ask("/db/query?raft_index", json!(["SELECT 1"])).json();
    assert_eq!(read["raft_index"], Value::Null);

    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
                   SELECT count(*) FROM n";
    for (path, begun) in [
        ("/db/query?db_timeout=50ms", Instant::now()),
        ("/db/query?db_timeout=50ms&level=none", Instant::now()),
        ("/db/request?db_timeout=50ms", Instant::now()),
    ] {
        let stopped = ask(path, json!([endless]));
        assert!(stopped.head.contains(": statement_timeout"), "{stopped:?}");
        let stopped = stopped.json();
        let error = stopped["results"][0]["error"].as_str().unwrap().to_owned();
        assert!(error.contains("50 ms"), "{path}: {error}");
        assert!(begun.elapsed() < TIMEOUT / 4, "{path}");
    }
    for level in ["auto", "none", "weak", "linearizable", "strong", "AUTO"] {
        let read = ask(&format!("/db/query?level={level}"), json!(["SELECT 7"]));
        assert_eq!(read.json()["results"][0]["values"], json!([[7]]), "{level}");
        let served = format!("x-rqlite-served-by: {address}");
        assert!(read.head.contains(&served), "{level}: {read:?}");
    }
    let typed = "/db/query?q=SELECT+1<2,\"id\">0+FROM+foo";
    let read = ask_with(&address, "GET", typed, "", "");
    assert_eq!(
        read.json()["results"][0]["values"][0],
        json!([1, 1]),
        "{read:?}"
    );
    let sql = ask("/db/sql", json!([["SELECT random()", 1]])).json();
    let same = json!({"original": "SELECT random()", "rewritten": "SELECT random()"});
    assert_eq!(sql, json!({"results": [same]}));
}

#[test]
fn each_metric_is_explained() {
    let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let webhook = format!("http://{}", receiver.local_addr().unwrap());
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let backup = directory.path().join("backup");
    let nodes = Nodes::start(
        PROGRAM,
        directory.path(),
        &[
            "--backup-to",
            backup.to_str().unwrap(),
            "--webhook",
            &webhook,
        ],
    );
    let address = nodes.addresses().remove(0);
    results(&address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let metrics = ask(&address, "GET", "/metrics", "");
    let mut explained = Vec::new();
    for line in metrics.text().lines() {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        match words[..] {
            ["#", "HELP", name, help] => {
                assert!(help.ends_with('.'), "{line}");
                explained.push(name);
            }
            ["#", "TYPE", name, "gauge" | "counter" | "summary"] => {
                assert_eq!(explained.last(), Some(&name), "{line}");
            }
            _ => {
                assert!(line.starts_with(explained.last().unwrap()), "{line}");
                let (_, value) = line.rsplit_once(' ').unwrap();
                assert!(value.parse::<f64>().is_ok_and(f64::is_finite), "{line}");
            }
        }
    }
    assert!(explained.len() > 20, "{explained:?}");
    // What operators connect names no other ones, and each problem has its alert.
    let read = |name| {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        std::fs::read_to_string(path.join(name)).unwrap()
    };
    let named = |text: &str| -> std::collections::BTreeSet<String> {
        let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let names = words.filter(|word| word.starts_with("ringlite_"));
        let parts = |name: &str| name.replace("_seconds_sum", "_seconds");
        let names = names.map(|name| parts(name).replace("_seconds_count", "_seconds"));
        names.collect()
    };
    let alerts = named(&read("monitoring/alerts.yaml"));
    for name in alerts
        .iter()
        .chain(&named(&read("monitoring/grafana.json")))
    {
        assert!(explained.contains(&name.as_str()), "{name} does not exist");
    }
    let manual = read("reference/metrics.md");
    let (_, problems) = manual.split_once("is a problem if").unwrap();
    let (problems, _) = problems.split_once("\n\n").unwrap();
    for name in named(problems) {
        assert!(alerts.contains(&name), "{name} has no alert");
    }
    let path = "/debug/vars?key=ringlite_has_leader";
    let one = ask(&address, "GET", path, "").json();
    let expected = json!([{"shard": "0", "value": 1.0}]);
    assert_eq!(one, json!({"ringlite_has_leader": expected}));
}

#[test]
fn http_has_a_port_of_its_own_if_that_is_wanted() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let port = ringlite_node::local_cluster::free_addresses(1)
        .unwrap()
        .remove(0);
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--http", &port]);
    for address in [&port, &nodes.addresses()[0]] {
        let read = results(address, "/db/query", &json!(["SELECT 1"]));
        assert_eq!(read[0]["values"], json!([[1]]), "{address}");
    }
    let mut client = ringlite::Client::connect_to(&port).unwrap();
    let refused = client.open("main.db").unwrap_err().to_string();
    assert!(refused.contains("speaks HTTP only"), "{refused}");
}

#[test]
fn errors_leave_the_others_alone_unless_all_are_one_transaction() {
    let (_directory, _nodes, address) = with_rows();
    let of = |id: i64| json!({"last_insert_id": id, "rows_affected": 1});
    let mixed = json!([
        "INSERT INTO foo(id) VALUES (3)",
        "nonsense",
        "INSERT INTO foo(id) VALUES (4)"
    ]);
    let error = json!({"error": "near \"nonsense\": syntax error"});
    assert_eq!(
        results(&address, "/db/execute", &mixed),
        json!([of(3), error, of(4)])
    );
    let again = json!([
        "INSERT INTO foo(id) VALUES (5)",
        "nonsense",
        "INSERT INTO foo(id) VALUES (6)"
    ]);
    assert_eq!(
        results(&address, "/db/execute?transaction", &again),
        json!([of(5), error])
    );
    let count = json!(["SELECT count(*) FROM foo"]);
    assert_eq!(
        results(&address, "/db/query", &count)[0]["values"],
        json!([[4]])
    );

    for (path, body, expected) in [
        (
            "/db/query",
            "DELETE FROM foo",
            "attempt to change database via query operation",
        ),
        ("/db/query", "SELECT * FROM nope", "no such table: nope"),
        (
            "/db/execute",
            "INSERT INTO foo(id) VALUES (1)",
            "UNIQUE constraint failed: foo.id",
        ),
        (
            "/db/execute",
            "INSERT INTO foo(id) VALUES (?)",
            "not enough args to execute query: want 1 got 0",
        ),
    ] {
        assert_eq!(
            results(&address, path, &json!([body])),
            json!([{"error": expected}]),
            "{body}"
        );
    }
}

#[test]
fn answers_to_writes_with_rows_to_scripts_and_to_nothing_are_those_of_rqlite() {
    let (_directory, _nodes, address) = with_rows();
    let returning = json!(["INSERT INTO foo(id) VALUES (7) RETURNING id"]);
    let row = json!([{"columns": ["id"], "types": ["integer"], "values": [[7]]}]);
    assert_eq!(results(&address, "/db/execute", &returning), row);
    let none = json!(["SELECT id FROM foo WHERE 0"]);
    let empty = json!([{"columns": ["id"], "types": ["integer"]}]);
    assert_eq!(results(&address, "/db/query", &none), empty);
    let several = json!(["INSERT INTO foo(id) VALUES (8); INSERT INTO foo(id) VALUES (9)"]);
    let last = json!([{"last_insert_id": 9, "rows_affected": 1}]);
    assert_eq!(results(&address, "/db/execute", &several), last);
    let answer = ask(&address, "GET", "/db/query", "");
    assert_eq!(answer.text(), "{\"results\":[]}");
    let text = ask_with(
        &address,
        "POST",
        "/db/query",
        "Content-Type: text/plain\r\n",
        "SELECT 5 AS it",
    );
    assert_eq!(text.json()["results"][0]["values"], json!([[5]]));
    let queued = ask(
        &address,
        "POST",
        "/db/execute?queue&wait",
        "[\"INSERT INTO foo(id) VALUES (10)\"]",
    );
    assert!(queued.json()["sequence_number"].is_u64(), "{queued:?}");
    let count = json!(["SELECT count(*) FROM foo"]);
    let counted = results(&address, "/db/query", &count);
    assert_eq!(counted[0]["values"], json!([[6]]));
}

#[test]
fn a_request_leaves_nothing_to_the_next_callers() {
    let (_directory, _nodes, address) = with_rows();
    let execute = |sql: &str| results(&address, "/db/execute", &json!([sql]))[0].clone();
    execute("CREATE TABLE child (of INTEGER REFERENCES foo)");
    let orphan = "INSERT INTO child VALUES (99)";
    for (path, state) in [
        ("/db/query", "PRAGMA foreign_keys = OFF"),
        ("/db/execute", "PRAGMA query_only = ON"),
        ("/db/execute", "CREATE TEMP TABLE foo (a)"),
        ("/db/execute", "BEGIN"),
    ] {
        results(&address, path, &json!([state]));
        let refused = execute(orphan);
        let error = "FOREIGN KEY constraint failed";
        assert_eq!(refused["error"], error, "{state}");
        assert_eq!(
            execute("INSERT INTO foo (name) VALUES ('kept')")["rows_affected"],
            1,
            "{state}"
        );
    }
    let count = json!(["SELECT count(*) FROM foo WHERE name = 'kept'"]);
    let counted = results(&address, "/db/query", &count);
    assert_eq!(counted[0]["values"], json!([[4]]));
    // The same on the connections that read beside the core.
    let local = |more: &str, sql: &str| {
        let path = format!("/db/query?level=none{more}");
        results(&address, &path, &json!([sql]))[0].clone()
    };
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                   SELECT count(*) FROM n";
    local("", "PRAGMA case_sensitive_like = 1");
    local("&transaction&db_timeout=50ms", endless);
    assert_eq!(local("", "SELECT 'A' LIKE 'a'")["values"], json!([[1]]));
    execute("INSERT INTO foo (name) VALUES ('kept')");
    wait_until("as new as the newest write", || {
        let counted = local("", count[0].as_str().unwrap());
        if counted["values"] == json!([[5]]) {
            Ok(())
        } else {
            Err(counted.to_string())
        }
    });
}

/// The body whose chunks these are.
fn unchunked(mut chunks: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let end = chunks.windows(2).position(|two| two == b"\r\n").unwrap();
        let length = std::str::from_utf8(&chunks[..end]).unwrap();
        let length = usize::from_str_radix(length, 16).unwrap();
        if length == 0 {
            return body;
        }
        body.extend_from_slice(&chunks[end + 2..][..length]);
        chunks = &chunks[end + 2 + length + 2..];
    }
}

#[test]
fn every_node_answers_also_after_the_leader_has_died() {
    let (_directory, mut nodes) = three_nodes();
    let addresses = nodes.addresses();
    results(&addresses[0], "/db/execute", &json!(["CREATE TABLE t (a)"]));
    for (number, address) in addresses.iter().enumerate() {
        results(
            address,
            "/db/execute",
            &json!([["INSERT INTO t VALUES (?)", number]]),
        );
        let found = results(address, "/db/query", &json!(["SELECT count(*) FROM t"]));
        assert_eq!(found[0]["values"], json!([[number + 1]]));
        assert_eq!(ask(address, "GET", "/readyz", "").status, 200);
    }
    // Nobody loses his leader to somebody's many wrong statements.
    let term = || nodes.leader().status().unwrap()["term"].clone();
    let before = term();
    let many = Value::from(vec!["nonsense"; 100_000]).to_string();
    let answer = ask(&addresses[1], "POST", "/db/request", &many);
    assert_eq!(
        (answer.status, term()),
        (200, before),
        "{:.200}",
        answer.text()
    );

    let leader = nodes.at(nodes.leader().address());
    nodes.kill(leader);
    for address in nodes.addresses() {
        let insert = json!(["INSERT INTO t VALUES (9)"]);
        // What was sent to the leader in its last moment may be done or not.
        let inserted = (0..3).map(|_| results(&address, "/db/execute", &insert)[0].clone());
        let is_unknown = |result: &Value| result["error"].to_string().contains("is unknown");
        let inserted = inserted.into_iter().find(|result| !is_unknown(result));
        assert_eq!(inserted.unwrap()["rows_affected"], 1);
        let found = results(&address, "/db/query", &json!(["SELECT max(a) FROM t"]));
        assert_eq!(found[0]["values"], json!([[9]]));
    }
    let stale = ask(
        &nodes.addresses()[0],
        "POST",
        "/db/query?level=none&freshness=1ns",
        "[\"SELECT 1\"]",
    );
    let is_leader = nodes.leader().address() == nodes.addresses()[0];
    assert!(
        is_leader || stale.json()["error"] == "stale read",
        "{stale:?}"
    );
}

#[test]
fn callers_who_are_malformed_or_slow_hurt_nobody() {
    let (_directory, nodes, address) = one_node();
    let say = |request: &str| {
        let answers = exchange(&address, request.as_bytes());
        answers
            .iter()
            .map(|answer| answer.status)
            .collect::<Vec<_>>()
    };
    let close = "Connection: close\r\n\r\n";
    let get = "GET /livez HTTP/1.1\r\nHost: a\r\n";
    // Several at once are answered in their order.
    assert_eq!(
        say(&format!("{get}\r\n{get}\r\n{get}{close}")),
        [200, 200, 200]
    );
    assert_eq!(say("GET  HTTP/1.1\r\n\r\n"), [400]);
    assert_eq!(
        say(&format!("{get}X: {}\r\n{close}", "x".repeat(1 << 20))),
        [431]
    );
    let large = "POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n";
    assert_eq!(say(&format!("{large}{close}")), [413]);
    let deep = format!("[{}", "[".repeat(1 << 20));
    assert_eq!(ask(&address, "POST", "/db/execute", &deep).status, 400);
    assert_eq!(
        exchange(&address, b"GET /\xff HTTP/1.1\r\nHost: a\r\n\r\n")[0].status,
        400
    );
    let evil = ask_with(
        &address,
        "GET",
        "/db/query?q=SELECT+1",
        "Origin: http://evil.example\r\n",
        "",
    );
    assert_eq!(evil.status, 403);
    // A browser does not tell from where a page reads whose host's name leads here.
    let request = "GET /db/query?q=SELECT+1 HTTP/1.1\r\nHost: evil.example:9001\r\n";
    assert_eq!(say(&format!("{request}{close}")), [403]);

    // Half of them say nothing more, and the others are served at once.
    let half: Vec<_> = (0..200)
        .map(|_| {
            let mut stream = TcpStream::connect(&address).unwrap();
            stream.write_all(b"POST /db/exec").unwrap();
            stream
        })
        .collect();
    let begun = Instant::now();
    results(&address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    assert!(begun.elapsed() < Duration::from_secs(5));
    drop(half);
    let metrics = ask(&address, "GET", "/metrics", "");
    assert!(
        metrics
            .text()
            .contains("ringlite_has_leader{shard=\"0\"} 1\n"),
        "{metrics:?}"
    );
    drop(nodes);
}

#[test]
fn an_unfinished_transaction_does_not_hide_the_commits_before_it() {
    let (_directory, _nodes, address) = one_node();
    let request = json!(["CREATE TABLE t (a)", "BEGIN", "INSERT INTO t VALUES (1)"]);
    let answers = results(&address, "/db/execute", &request);
    let failed = [0, 1, 2].map(|at| answers[at]["error"].is_string());
    assert_eq!(failed, [false, true, true], "{answers}");
    let request = json!(["INSERT INTO t VALUES (2); BEGIN"]);
    let answers = results(&address, "/db/execute", &request);
    assert!(answers.to_string().contains("were committed"), "{answers}");
    assert_eq!(values(&address, "SELECT a FROM t"), json!([[2]]));
}
