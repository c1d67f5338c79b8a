//! The webhook, against a receiver that the test runs.

mod copy;

use std::net::TcpListener;
use std::thread;

use super::*;

/// A request's head in lower case, its body, and its connection, which awaits the response.
type Post = (String, Value, TcpStream);

/// The receiver closes the connection of a larger request without reading it.
const BODY_BYTES_MAX: usize = 2 << 20;

fn receiver() -> (String, flume::Receiver<Post>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, posts)) = (listener.local_addr().unwrap(), flume::unbounded());
    let read = |stream: TcpStream| {
        let mut input = BufReader::new(&stream);
        let lines = (&mut input).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
        let head = head.to_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))?;
        let length = length.parse().ok().filter(|it| *it <= BODY_BYTES_MAX)?;
        let mut body = vec![0; length];
        input.read_exact(&mut body).ok()?;
        let body = serde_json::from_slice(&body).unwrap();
        Some((head, body, stream))
    };
    thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .filter_map(read)
            .try_for_each(|post| sender.send(post))
    });
    (address.to_string(), posts)
}

/// Responds to the next request.
fn respond(posts: &flume::Receiver<Post>, status: u16) -> (String, Value) {
    let (head, body, stream) = posts.recv_timeout(TIMEOUT).unwrap();
    write_status(stream, status);
    (head, body)
}

fn write_status(mut stream: TcpStream, status: u16) {
    // The sender may have been killed.
    drop(write!(
        stream,
        "HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    ));
}

fn wait_for_stored_position(nodes: &Nodes, batch: u64) {
    wait_until("the position is stored", || {
        let select = json!(["SELECT CAST(data AS TEXT) FROM _ringlite_changes WHERE id = -1"]);
        let stored = results(&nodes.addresses()[0], "/db/query", &select).to_string();
        (stored.contains(&format!("-{batch}\"")).then_some(())).ok_or(stored)
    });
}

#[test]
fn requests_have_the_format_of_rqlite_and_are_retried_until_any_2xx() {
    let (address, posts) = receiver();
    let url = format!("http://me:p%40ss@{address}/hook?a=1");
    let (_directory, nodes) = start(1, &["--webhook", &url, "--webhook-service-id", "s"]);
    write(
        &nodes,
        "CREATE TABLE w (a PRIMARY KEY) WITHOUT ROWID; CREATE TABLE t (id INTEGER PRIMARY KEY, a)",
    );
    let changes = "INSERT INTO t VALUES (1, x'01'); UPDATE t SET id = 0, a = 2.0;
                   DELETE FROM t; INSERT INTO w VALUES ('é')";
    write(
        &nodes,
        &format!("PRAGMA capture_changes = '*'; CREATE INDEX i ON t (a); BEGIN; {changes}; COMMIT"),
    );
    let (head, body) = respond(&posts, 500);
    for expected in [
        "post /hook?a=1 ",
        "content-type: application/json",
        "basic bwu6cebzcw==",
    ] {
        assert!(head.contains(expected), "{head}");
    }
    let (first, second) = (json!({"id": 1, "a": "AQ=="}), json!({"id": 0, "a": 2}));
    let events = json!([
        {"op": "INSERT", "table": "t", "new_row_id": 1, "after": first},
        {"op": "UPDATE", "table": "t", "old_row_id": 1, "before": first, "after": second},
        {"op": "DELETE", "table": "t", "before": second},
        {"op": "INSERT", "table": "w", "after": {"a": "é"}},
    ]);
    let time = body["payload"][0]["commit_timestamp"].as_u64().unwrap();
    let cursor = body["payload"][0]["cursor"]
        .as_str()
        .filter(|it| it.ends_with("-2"));
    let commit =
        json!({"index": 2, "cursor": cursor.unwrap(), "commit_timestamp": time, "events": events});
    let node_id = nodes.members()[0]["id"].to_string();
    assert_eq!(
        body,
        json!({"service_id": "s", "node_id": node_id, "payload": [commit]})
    );

    let large = "INSERT INTO t WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300)
                 SELECT i, zeroblob(4000) FROM n;";
    write(
        &nodes,
        &format!("{large}{}", "INSERT INTO t (a) VALUES (1);".repeat(11)),
    );
    assert_eq!(
        [respond(&posts, 302).1, respond(&posts, 204).1],
        [body.clone(), body]
    );
    let sizes = |body: Value| {
        Vec::from_iter(
            body["payload"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["events"].as_array().unwrap().len()),
        )
    };
    assert_eq!(
        sizes(respond(&posts, 201).1),
        [300, 1, 1, 1, 1, 1, 1, 1, 1, 1]
    );
    assert_eq!(sizes(respond(&posts, 200).1), [1, 1]);
    assert!(!nodes.words(0).contains("p%40ss"));
}

#[test]
fn the_next_leader_delivers_what_is_outstanding_and_nothing_older() {
    let (address, posts) = receiver();
    let (_directory, mut nodes) = start(3, &["--webhook", &format!("http://{address}")]);
    write(
        &nodes,
        &format!("{CAPTURED_TABLE}; INSERT INTO t VALUES (1, 1)"),
    );
    assert_eq!(respond(&posts, 200).1["payload"][0]["index"], 1);
    wait_for_stored_position(&nodes, 1);
    write(&nodes, "INSERT INTO t VALUES (2, 2)");
    let (_, failed) = respond(&posts, 503);
    nodes.kill(nodes.at(nodes.leader().address()));
    let mut later = std::iter::repeat_with(|| respond(&posts, 200).1);
    let repeated = later
        .find(|body| body["node_id"] != failed["node_id"])
        .unwrap();
    assert_eq!(repeated["payload"], failed["payload"]);
    assert_eq!(repeated["payload"][0]["index"], 2);
}

#[test]
fn a_restore_does_not_repeat_what_was_delivered() {
    let (address, posts) = receiver();
    let (directory, nodes) = start(1, &["--webhook", &format!("http://{address}")]);
    write(&nodes, CAPTURED_TABLE);
    write(&nodes, "INSERT INTO t VALUES (1, 1)");
    respond(&posts, 200);
    wait_for_stored_position(&nodes, 1);
    let (address, file) = (&nodes.addresses()[0], directory.path().join("backup.db"));
    for command in [&["backup"][..], &["restore", "--replace"]] {
        let mut ringlite = Command::new(PROGRAM);
        ringlite.args(command).args([address, "main.db"]).arg(&file);
        process::run(&mut ringlite, b"", TIMEOUT).succeeded();
    }
    write(&nodes, "INSERT INTO t VALUES (2, 2)");
    assert_eq!(respond(&posts, 200).1["payload"][0]["index"], 2);
}

/// Go's servers, for one, close the connection when a body exceeds their limit.
#[test]
fn a_request_that_the_receiver_cuts_off_is_split() {
    let (address, posts) = receiver();
    let (_directory, nodes) = start(1, &["--webhook", &format!("http://{address}")]);
    let rows = "INSERT INTO t VALUES (1, zeroblob(900000)), (2, zeroblob(900000))";
    write(&nodes, &format!("{CAPTURED_TABLE}; {rows}"));
    for id in [1, 2] {
        let commits = respond(&posts, 200).1["payload"].take();
        assert_eq!(commits[0]["events"][0]["after"]["id"], id);
    }
}

#[test]
fn a_row_whose_json_exceeds_the_heap_does_not_hold_up_later_ones() {
    let (address, posts) = receiver();
    let url = format!("http://{address}");
    let (_directory, nodes) = start(1, &["--webhook", &url, "--memory", "48MiB"]);
    write(&nodes, CAPTURED_TABLE);
    write(&nodes, "INSERT INTO t VALUES (1, randomblob(7500000))");
    write(&nodes, "INSERT INTO t VALUES (2, 'small')");
    while !respond(&posts, 200).1.to_string().contains("small") {}
}

/// A proxy whose backend is down cuts off requests, which looks like a size limit.
#[test]
fn a_row_is_sent_again_if_the_request_without_it_fails_too() {
    let (address, posts) = receiver();
    let (_directory, nodes) = start(1, &["--webhook", &format!("http://{address}")]);
    write(
        &nodes,
        &format!("{CAPTURED_TABLE}; INSERT INTO t VALUES (1, 1)"),
    );
    let has_row = [413, 413, 503, 200].map(|status| {
        let (_, body) = respond(&posts, status);
        body["payload"][0]["events"][0].get("after").is_some()
    });
    assert_eq!(has_row, [true, true, false, true]);
}
