//! Connections move between the shards and the HTTP thread, and their clients cannot tell.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use ringlite::shard_of;
use ringlite_tests::nodes::Nodes;
use serde_json::{Value, json};

use super::{PROGRAM, TIMEOUT, ask, results};

/// One of each shard.
const DATABASES: [&str; 2] = ["main.db", "a.db"];
/// More than a shard reads or writes.
const LARGE_BYTES: usize = 100_000;

fn two_shards() -> (tempfile::TempDir, Nodes, String) {
    assert_eq!(DATABASES.map(|name| shard_of(name, 2)), [0, 1]);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--shards", "2"]);
    let address = nodes.addresses()[0].clone();
    for name in DATABASES {
        let path = format!("/db/execute?database={name}");
        results(&address, &path, &json!(["CREATE TABLE t (a)"]));
    }
    (directory, nodes, address)
}

/// A connection that stays open.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn to(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(BufReader::new(stream))
    }

    fn send(&mut self, requests: &str) {
        self.0.get_mut().write_all(requests.as_bytes()).unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).unwrap(), 0, "closed");
        line.trim_end().to_lowercase()
    }

    /// The body of the next response, which must have status 200.
    fn receive(&mut self) -> Value {
        serde_json::from_slice(&self.receive_with_status("200 ok")).unwrap()
    }

    fn receive_with_status(&mut self, status: &str) -> Vec<u8> {
        assert_eq!(self.line(), format!("http/1.1 {status}"));
        let headers = std::iter::repeat_with(|| self.line()).take_while(|line| !line.is_empty());
        let lengths =
            headers.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let (length, mut body) = (lengths.last(), Vec::new());
        loop {
            let bytes = length.unwrap_or_else(|| u64::from_str_radix(&self.line(), 16).unwrap());
            self.0.by_ref().take(bytes).read_to_end(&mut body).unwrap();
            if length.is_some() || self.line().is_empty() && bytes == 0 {
                return body;
            }
        }
    }
}

fn post(path: &str, body: &Value) -> String {
    let body = body.to_string();
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}")
}

#[test]
fn pipelined_requests_for_different_executors_run_once_and_in_order() {
    let (_directory, _nodes, address) = two_shards();
    let (mut requests, mut expected) = (String::new(), Vec::new());
    for round in 1..=3 {
        for name in DATABASES {
            let path = format!("/db/request?database={name}");
            let insert = |value: &str| format!("INSERT INTO t VALUES (1) RETURNING rowid, {value}");
            let large = "0".repeat(LARGE_BYTES);
            for (number, (statement, value)) in (round * 3 - 2..).zip([
                (json!([insert("'small'")]), json!("small")),
                (json!([insert("length(?)"), large]), json!(LARGE_BYTES)),
                (
                    json!([insert("hex(zeroblob(?))"), LARGE_BYTES / 2]),
                    json!(large),
                ),
            ]) {
                requests += &post(&path, &json!([statement]));
                expected.push(json!([[number, value]]));
            }
            // The quotes are encoded when it is parsed, on both executors.
            let target = format!("/db/query?database={name}&q=SELECT+max(\"rowid\")+FROM+t");
            write!(requests, "GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
            expected.push(json!([[round * 3]]));
        }
    }
    let mut connection = Connection::to(&address);
    let mut sender = connection.0.get_ref().try_clone().unwrap();
    let sending = std::thread::spawn(move || sender.write_all(requests.as_bytes()).unwrap());
    for (number, expected) in expected.iter().enumerate() {
        let values = &connection.receive()["results"][0]["values"];
        assert!(values == expected, "{number}: {:.80}", values.to_string());
    }
    sending.join().unwrap();
    let metrics = ask(&address, "GET", "/metrics", "");
    let count = expected.len() + DATABASES.len();
    let line = format!("ringlite_http_answers_total{{status=\"200\"}} {count}\n");
    assert!(metrics.text().contains(&line), "{}", metrics.text());
}

#[test]
fn a_stream_continues_with_requests_of_any_size() {
    let (_directory, _nodes, address) = two_shards();
    let (mut connection, mut baton) = (Connection::to(&address), Value::Null);
    let large = format!("INSERT INTO t VALUES ('{}')", "x".repeat(LARGE_BYTES));
    for sql in [
        "BEGIN IMMEDIATE",
        &large,
        "SELECT a FROM t",
        &large,
        "COMMIT",
    ] {
        let body = json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
        connection.send(&post("/hrana/a.db/v2/pipeline", &body));
        let response = connection.receive();
        assert_eq!(response["results"][0]["type"], "ok", "{sql:.40}");
        baton = response["baton"].clone();
    }
    let count = json!(["SELECT count(*) FROM t"]);
    let counted = results(&address, "/db/query?database=a.db", &count);
    assert_eq!(counted[0]["values"], json!([[2]]));
}

/// How often the HTTP thread has gone to sleep.
fn sleeps_of_http_thread(process: u32) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let status = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("status")).ok();
    let mut statuses = tasks.flatten().filter_map(status);
    let status = statuses.find(|status| status.starts_with("Name:\tringlite-http\n"));
    let status = status.expect("the node has an HTTP thread");
    let count = status
        .lines()
        .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

#[test]
fn small_requests_never_wake_the_http_thread() {
    const ROUNDS: u64 = 100;
    let (_directory, nodes, address) = two_shards();
    let insert = "INSERT INTO t VALUES (1)";
    let pipeline = json!({"requests": [{"type": "execute", "stmt": {"sql": insert}}]});
    let mut connection = Connection::to(&address);
    // The HTTP thread serves this. It has no name before it has run.
    assert_eq!(ask(&address, "GET", "/livez", "").status, 200);
    let before = sleeps_of_http_thread(nodes.process_of(0));
    for _ in 0..ROUNDS {
        for request in [
            post("/db/execute", &json!([insert])),
            post("/hrana/a.db/v2/pipeline", &pipeline),
        ] {
            connection.send(&request);
            let response = connection.receive().to_string();
            assert!(!response.contains("error"), "{response}");
        }
    }
    // It has a few timers of its own.
    let sleeps = sleeps_of_http_thread(nodes.process_of(0)) - before;
    assert!(sleeps < ROUNDS / 4, "{sleeps}");
}

#[test]
fn pipelined_requests_can_arrive_in_parts() {
    let (_directory, _nodes, address) = two_shards();
    let insert = json!(["INSERT INTO t VALUES (1)"]);
    let ordinary = post("/db/execute", &insert);
    let chunk = format!("{:x}\r\n{insert}\r\n0\r\n\r\n", insert.to_string().len());
    let chunked = format!("POST /db/execute HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}");
    let mut ids = 1..;
    for (request, split) in [
        (&ordinary, 10),
        (&ordinary, ordinary.len() - 3),
        (&chunked, chunked.len() - 3),
    ] {
        let mut connection = Connection::to(&address);
        connection.send(&format!("{ordinary}{}", &request[..split]));
        std::thread::sleep(Duration::from_millis(5));
        connection.send(&format!("{}{ordinary}", &request[split..]));
        for id in ids.by_ref().take(3) {
            assert_eq!(connection.receive()["results"][0]["last_insert_id"], id);
        }
    }
}

#[test]
fn bytes_after_the_last_request_do_not_destroy_its_response() {
    let (_directory, _nodes, address) = two_shards();
    let query = post("/db/query", &json!(["SELECT printf('%.1000000c', 'x')"]));
    let mut connection = Connection::to(&address);
    connection.send(&query.replacen("\r\n", "\r\nConnection: close\r\n", 1));
    // Meanwhile the node passes the response to the kernel, and ends the connection.
    for _ in 0..4 {
        std::thread::sleep(Duration::from_millis(100));
        connection.send("\r\n");
    }
    let text = &connection.receive()["results"][0]["values"][0][0];
    assert_eq!(text.as_str().unwrap().len(), 1_000_000);
}
