//! The values and the size of results.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use ringlite_tests::nodes::wait_until;
use ringlite_tests::process::peak_bytes;
use serde_json::json;

use super::{TIMEOUT, ask, leader_and_follower, one_node, results, three_nodes, values};

fn numbers(count: usize) -> String {
    format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})")
}

/// Sends a query, and reads only the start of the response.
fn start_query(address: &str, options: &str, sql: &str) -> (TcpStream, String) {
    let body = json!([sql]).to_string();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let length = body.len();
    let request = format!(
        "POST /db/query?{options} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    (stream, String::from_utf8_lossy(&status[9..]).into_owned())
}

#[test]
fn values_come_back_as_they_were_sent() {
    let (_directory, _nodes, address) = one_node();
    for (json, kind) in [
        ("-0.0", "real"),
        ("9e999", "real"),
        ("-9e999", "real"),
        ("5e-324", "real"),
        ("1.2345678901234568e+18", "real"),
        ("-112.75512330102153", "real"),
        ("-9223372036854775808", "integer"),
        ("9007199254740993", "integer"),
        (r#""a\u0000b\"\\\n😀""#, "text"),
        ("[0,255,10]", "blob"),
    ] {
        let body = format!("[[\"SELECT ? AS v\", {json}]]");
        let expected = format!(
            r#"{{"results":[{{"columns":["v"],"types":["{kind}"],"values":[[{json}]]}}]}}"#
        );
        let found = ask(&address, "POST", "/db/query?blob_array", &body);
        assert_eq!(found.text(), expected);
    }
    // A client decodes a column by its type, so all of its BLOBs need the same form.
    let mixed = json!(["VALUES (x'414243'), (x'ff')"]);
    let mixed = &results(&address, "/db/query", &mixed)[0];
    assert_eq!(mixed["types"], json!(["blob"]));
    assert_eq!(mixed["values"], json!([["QUJD"], ["/w=="]]));
    let time = json!([
        "CREATE TABLE d (at DATETIME)",
        "INSERT INTO d VALUES (-9223372036854775808)"
    ]);
    results(&address, "/db/execute", &time);
    assert_eq!(values(&address, "SELECT at FROM d"), json!([[i64::MIN]]));
}

#[test]
fn large_results_are_streamed_in_every_form_and_through_a_follower() {
    let (_directory, nodes) = three_nodes();
    let (_, follower) = leader_and_follower(&nodes);
    let fill = format!("{} INSERT INTO t SELECT i, x'00ff' FROM n", numbers(5_000));
    results(
        &follower,
        "/db/execute",
        &json!(["CREATE TABLE t (a, b BLOB)", fill]),
    );
    let all = json!(["SELECT * FROM t"]);
    let plain = results(&follower, "/db/query", &all);
    assert_eq!(plain[0]["values"][4_999], json!([5_000, "AP8="]));
    let rows = results(&follower, "/db/query?pretty&associative&blob_array", &all);
    assert_eq!(rows[0]["rows"][4_999], json!({"a": 5_000, "b": [0, 255]}));
    // 10 GB of JSON.
    let name = "x".repeat(100_000);
    let wide = format!("{} SELECT i AS {name} FROM n", numbers(100_000));
    let (mut stream, status) = start_query(&follower, "associative&pretty", &wide);
    assert_eq!(status, "200");
    stream.read_exact(&mut vec![0; 1 << 20]).unwrap();
    for number in 0..3 {
        assert!(peak_bytes(nodes.process_of(number)) < 300 << 20);
    }
}

#[test]
fn results_share_one_memory_budget() {
    let (_directory, _nodes, address) = one_node();
    let large = "SELECT zeroblob(60000000)";
    let mut unread = Vec::new();
    for level in ["weak", "none"].iter().cycle().take(5) {
        let (stream, status) = start_query(&address, &format!("level={level}"), large);
        assert_eq!(status, "200");
        unread.push(stream);
    }
    for level in ["level=weak", "level=none"] {
        assert_eq!(start_query(&address, level, large).1, "503");
    }
    assert_eq!(values(&address, "SELECT 1"), json!([[1]]));
    drop(unread);
    wait_until("the memory is released", || {
        let (_, status) = start_query(&address, "", large);
        (status == "200").then_some(()).ok_or(status)
    });
}

#[test]
fn the_limit_counts_the_size_of_values_and_its_error_gives_usable_advice() {
    let (_directory, _nodes, address) = one_node();
    // As 32-byte values in vectors, these exceed the limit.
    let small = format!(
        "{} SELECT {} FROM n",
        numbers(3_000),
        ["NULL"; 1_000].join(",")
    );
    let (mut stream, _) = start_query(&address, "", &small);
    stream.read_exact(&mut vec![0; 100_000]).unwrap();
    let large = "SELECT zeroblob(40000000) FROM (VALUES (1), (2))";
    let found = results(&address, "/db/query", &json!([large, "SELECT 1"]));
    let error = found[0]["error"].as_str().unwrap();
    assert!(
        error.contains("64 MiB") && !error.contains("retry"),
        "{error}"
    );
    assert_eq!(found[1]["values"], json!([[1]]));
    results(&address, "/db/execute", &json!(["CREATE TABLE t (a)"]));
    let write = json!(["INSERT INTO t VALUES (1), (2) RETURNING zeroblob(40000000)"]);
    let in_transaction = json!(["BEGIN", write[0], "COMMIT"]);
    for (path, body, index) in [
        ("/db/execute?transaction", &write, 0),
        ("/db/execute", &write, 0),
        ("/db/execute", &in_transaction, 1),
    ] {
        let error = results(&address, path, body)[index]["error"].to_string();
        assert!(error.contains("fewer rows or columns"), "{error}");
        assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[0]]));
    }
}

#[test]
fn a_failed_commit_fails_the_statements_of_its_transaction() {
    let (_directory, nodes) = three_nodes();
    let (_, address) = leader_and_follower(&nodes);
    let statements = json!([
        "CREATE TABLE t (a PRIMARY KEY, b REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
        "BEGIN",
        "INSERT INTO t VALUES (1, 2)",
        "COMMIT",
    ]);
    let found = results(&address, "/db/execute", &statements);
    let error = |number: usize| found[number]["error"].to_string();
    assert!(error(2).contains("another of its statements"), "{found}");
    assert!(error(3).contains("FOREIGN KEY"), "{found}");
    assert_eq!(values(&address, "SELECT count(*) FROM t"), json!([[0]]));
}

#[test]
fn a_request_that_creates_a_named_database_gets_a_notice() {
    let (_directory, nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    let notice = |path: &str| {
        let answer = ask(&follower, "POST", path, r#"["SELECT 1"]"#);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.json()["notice"].clone()
    };
    for (path, name) in [("query?level=none&", "a"), ("execute?pretty&", "b")] {
        let path = format!("/db/{path}database={name}");
        let created = format!("created the new database {name}");
        assert_eq!(notice(&path), created);
        assert!(notice(&path).is_null());
    }
    assert!(
        nodes
            .words(leader)
            .contains("created the new database \"a\"")
    );
    // rqlite's clients name no database, and get only rqlite's fields.
    assert!(notice("/db/query").is_null());
}
