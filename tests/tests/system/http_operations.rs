//! HTTP apart from SQL: backups, loads, membership, readiness, access control and connections.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::{certificates, process};
use rusqlite::Connection;
use serde_json::{Value, json};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const TIMEOUT: Duration = Duration::from_secs(60);
const COUNT_TO: &str = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n)";

struct Response {
    status: u16,
    /// In lower case.
    head: String,
    body: Vec<u8>,
}

impl Response {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{:.300}", self.text());
        self
    }

    #[track_caller]
    fn json(self) -> Value {
        serde_json::from_slice(&self.expect(200).body).unwrap()
    }
}

struct Socket(BufReader<TcpStream>);

impl Socket {
    fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(BufReader::new(stream))
    }

    fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// `target` is the method and the URL.
    fn send(&mut self, target: &str, headers: &str, body: impl AsRef<[u8]>) {
        let length = body.as_ref().len();
        self.write(format!(
            "{target} HTTP/1.1\r\n{headers}Content-Length: {length}\r\n\r\n"
        ));
        self.write(body);
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.0.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.to_lowercase()),
        }
    }

    fn head(&mut self) -> io::Result<String> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &self.line()?;
        }
        Ok(head)
    }

    /// Fails if the body is visibly incomplete.
    fn body(&mut self, head: &str) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        if let Some(length) = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
        {
            body.resize(length.parse().unwrap(), 0);
            self.0.read_exact(&mut body)?;
        } else if head.contains("transfer-encoding: chunked") {
            loop {
                let (start, length) = (body.len(), usize::from_str_radix(self.line()?.trim(), 16));
                body.resize(start + length.unwrap(), 0);
                self.0.read_exact(&mut body[start..])?;
                self.line()?;
                if body.len() == start {
                    break;
                }
            }
        } else {
            self.0.read_to_end(&mut body)?;
        }
        Ok(body)
    }

    fn receive(&mut self) -> Response {
        let head = self.head().unwrap();
        let (status, body) = (head[9..12].parse().unwrap(), self.body(&head).unwrap());
        Response { status, head, body }
    }
}

fn call_with(address: &str, target: &str, headers: &str, body: impl AsRef<[u8]>) -> Response {
    let mut socket = Socket::connect(address);
    socket.send(target, headers, body);
    socket.receive()
}

fn call(address: &str, target: &str, body: impl AsRef<[u8]>) -> Response {
    call_with(address, target, "", body)
}

fn get(address: &str, url: &str) -> Response {
    call(address, &format!("GET {url}"), "")
}

#[track_caller]
fn execute(address: &str, sql: &str) {
    let results = call(address, "POST /db/execute", json!([sql]).to_string()).json();
    assert!(results["results"][0]["error"].is_null(), "{results}");
}

/// The first value of a query, or its error.
fn value(address: &str, parameters: &str, sql: &str) -> Value {
    let target = format!("POST /db/query?{parameters}");
    let result = call(address, &target, json!([sql]).to_string()).json()["results"][0].take();
    result
        .get("error")
        .unwrap_or(&result["values"][0][0])
        .clone()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn gunzip(bytes: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    GzDecoder::new(bytes).read_to_end(&mut plain).unwrap();
    plain
}

fn cluster(count: usize, arguments: &[&str]) -> (TempDir, Nodes, Vec<String>) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), arguments);
    for _ in 1..count {
        nodes.join();
    }
    if count == 3 {
        nodes.wait_for_roles([3, 0, 0]);
    }
    let addresses = nodes.addresses();
    for address in &addresses {
        wait_for_status(address, "/readyz?sync", 200);
    }
    (directory, nodes, addresses)
}

fn wait_for_status(address: &str, url: &str, status: u16) {
    wait_until(url, || {
        TcpStream::connect(address).map_err(|error| error.to_string())?;
        let response = get(address, url);
        (response.status == status)
            .then_some(())
            .ok_or(response.text())
    });
}

fn open_copy(directory: &Path, bytes: &[u8]) -> Connection {
    let (_, path) = tempfile::NamedTempFile::new_in(directory)
        .unwrap()
        .keep()
        .unwrap();
    std::fs::write(&path, bytes).unwrap();
    Connection::open(path).unwrap()
}

#[test]
fn backups_apply_their_options_or_fail() {
    let (directory, mut nodes, addresses) = cluster(2, &[]);
    let follower = &addresses[1];
    execute(
        follower,
        "CREATE TABLE a_b (x, r AS (sqrt(x))); CREATE TABLE axb (x); INSERT INTO a_b VALUES (4); \
         INSERT INTO axb VALUES (zeroblob(500000)); DELETE FROM axb",
    );
    let backup = |parameters: &str| get(follower, &format!("/db/backup?{parameters}"));
    let whole = backup("").expect(200);
    assert!(whole.head.contains("content-length: ") && whole.body[18] == 2);
    assert!(gunzip(&backup("compress").expect(200).body) == whole.body);
    assert_eq!(backup("fmt=delete").expect(200).body[18..20], [1, 1]);
    let vacuumed = gunzip(&backup("vacuum&compress").expect(200).body);
    assert!(vacuumed.len() < whole.body.len() / 10);
    let read =
        open_copy(directory.path(), &vacuumed)
            .query_row("SELECT count(*) FROM axb", [], |row| row.get(0));
    assert_eq!(read, Ok(0));
    let dump = gunzip(&backup("fmt=SQL&tables=A_B&compress").expect(200).body);
    let dump = String::from_utf8(dump).unwrap();
    assert!(
        dump.contains("VALUES(4)") && !dump.contains("axb"),
        "{dump}"
    );
    for (parameters, status) in [
        ("database=missing", 404),
        ("database=missing&fmt=sql&compress", 404),
        ("database=missing&noleader", 404),
        ("fmt=sql&tables=missing&compress", 404),
        ("tables=axb", 400),
        ("fmt=sql&vacuum", 400),
        ("fmt=csv", 400),
    ] {
        assert_eq!(backup(parameters).status, status, "{parameters}");
    }
    wait_for_status(follower, "/readyz?sync", 200);
    nodes.kill(0);
    assert!(backup("noleader").expect(200).body == whole.body);
    backup("timeout=100ms").expect(503);
    let temporary = nodes.nodes[1].data.join("tmp");
    assert!(
        backup("noleader&fmt=sql")
            .expect(200)
            .text()
            .ends_with("COMMIT;\n")
    );
    assert_eq!(temporary.read_dir().unwrap().count(), 0);
}

#[test]
fn an_interrupted_backup_never_looks_complete() {
    let (_directory, mut nodes, addresses) = cluster(2, &[]);
    let fill = format!("{COUNT_TO} INSERT INTO t SELECT zeroblob(100000) FROM n LIMIT 300");
    execute(&addresses[0], &format!("CREATE TABLE t (b); {fill}"));
    let mut downloads = Vec::new();
    for address in &addresses {
        for request in ["?fmt=sql HTTP/1.0", " HTTP/1.0", "?fmt=sql HTTP/1.1"] {
            let mut socket = Socket::connect(address);
            socket.write(format!("GET /db/backup{request}\r\n\r\n"));
            let head = socket.head().unwrap();
            assert!(head.contains(" 200 "), "{head}");
            downloads.push((socket, head));
        }
    }
    nodes.kill(0);
    for (mut socket, head) in downloads {
        assert!(socket.body(&head).is_err(), "{head}");
    }
}

#[test]
fn a_large_file_is_loaded_through_a_follower_and_a_bad_one_is_rejected() {
    let (directory, nodes, addresses) = cluster(2, &[]);
    let follower = &addresses[1];
    let file_of = |rows: usize| {
        let path = directory.path().join(format!("{rows}.db"));
        let fill = format!("{COUNT_TO} INSERT INTO t SELECT zeroblob(100000) FROM n LIMIT {rows}");
        let connection = Connection::open(&path).unwrap();
        connection
            .execute_batch(&format!("CREATE TABLE t (b); {fill}"))
            .unwrap();
        std::fs::read(path).unwrap()
    };
    let small = file_of(2);
    call(follower, "POST /boot", gzip(&small)).expect(200);
    let mut corrupt = small.clone();
    corrupt[4096..4200].fill(0xee);
    let compressed = gzip(&small);
    for bad in [
        &small[..5000],
        &small[..8192],
        &corrupt,
        &compressed[..compressed.len() - 4],
    ] {
        call(follower, "POST /boot", bad).expect(400);
        call(follower, "POST /db/load", bad).expect(400);
    }
    assert_eq!(value(follower, "", "SELECT count(*) FROM t"), 2);
    let large = file_of(700);
    assert!(large.len() > 64 << 20);
    call(follower, "POST /boot", large).expect(200);
    assert_eq!(value(follower, "", "SELECT count(*) FROM t"), 700);
    wait_until("the uploads are deleted", || {
        let files = nodes
            .nodes
            .iter()
            .flat_map(|node| node.data.join("tmp").read_dir().unwrap());
        let files: Vec<_> = files.collect();
        files.is_empty().then_some(()).ok_or(format!("{files:?}"))
    });
}

#[test]
fn a_namespace_of_hrana_selects_an_existing_database() {
    let (_directory, _nodes, addresses) = cluster(2, &[]);
    let script = "CREATE TABLE t AS SELECT 'of north' AS a;";
    call(&addresses[0], "POST /db/load?database=north", script).expect(200);
    execute(&addresses[0], "CREATE TABLE t AS SELECT 'of main' AS a");
    let body = r#"{"requests": [{"type": "execute", "stmt": {"sql": "SELECT a FROM t"}}]}"#;
    for node in &addresses {
        let read = |path: &str, name: &str| {
            let header = format!("x-namespace: {name}\r\n");
            call_with(node, &format!("POST {path}/v2/pipeline"), &header, body)
        };
        assert!(read("", "north").expect(200).text().contains("of north"));
        for (path, row) in [("", "of main"), ("/hrana/north", "of north")] {
            assert!(read(path, "default").expect(200).text().contains(row));
        }
        read("", "south").expect(404);
        read("/hrana/south", "north").expect(400);
    }
}

#[test]
fn the_log_has_no_literals() {
    let (_directory, nodes, addresses) = cluster(1, &["--slow-statement", "1ns"]);
    let writes = r#"["CREATE TABLE t AS SELECT 'tulip', 4711", "SELECT 1 'a' 'tulip'"]"#;
    call(&addresses[0], "POST /db/execute?queue&wait", writes);
    let log = nodes.words(0);
    assert!(log.contains("CREATE TABLE t AS SELECT ?, ?"), "{log}");
    assert!(log.contains("failed: send it without `queue`"), "{log}");
    assert!(!log.contains("tulip"), "{log}");
}

#[test]
fn a_script_is_loaded_in_batches_and_a_truncated_one_is_rolled_back() {
    let (_directory, _nodes, addresses) = cluster(2, &[]);
    let load = |script: &[u8]| call(&addresses[1], "POST /db/load", script);
    let value = |sql: &str| value(&addresses[0], "", sql);
    let rows = format!("INSERT INTO t VALUES('{};');\n", "x".repeat(1_000)).repeat(1_000);
    let start = format!("PRAGMA foreign_keys=OFF;\nBEGIN;\nCREATE TABLE t (a);\n{rows}");
    for end in ["", "INSERT INTO t VALUES('a;", "INSERT INTO t", "COMM"] {
        load(format!("{start}{end}").as_bytes()).expect(400);
    }
    load(b"").expect(400);
    let endless = "WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n";
    call(&addresses[1], "POST /db/load?db_timeout=50ms", endless).expect(409);
    load(b"PRAGMA writable_schema = ON;").expect(400);
    let failed = load(format!("{start}INSERT INTO missing VALUES(1);\nCOMMIT;").as_bytes());
    let failed: Value = serde_json::from_slice(&failed.expect(400).body).unwrap();
    assert_eq!(failed["results"][0]["error"], "no such table: missing");
    assert_eq!(value("SELECT count(*) FROM sqlite_schema"), 0);
    let end = b"SELECT 1; INSERT INTO t VALUES('\xfc'); -- Latin-1\nCOMMIT";
    let loaded = load(&[start.as_bytes(), end].concat()).json();
    assert_eq!(
        loaded["results"],
        json!([{"last_insert_id": 1_001, "rows_affected": 1}])
    );
    assert_eq!(value("SELECT hex(a) FROM t WHERE rowid = 1001"), "FC");
    // Longer than the longest statement that a node compiles.
    let long = format!("INSERT INTO t VALUES(X'{}');", "00".repeat(9 << 20));
    assert_eq!(
        load(long.as_bytes()).json()["results"][0]["rows_affected"],
        1
    );
    assert_eq!(value("SELECT max(length(a)) FROM t"), 9 << 20);
}

#[test]
fn a_dump_with_virtual_tables_loads_again() {
    let (_directory, _nodes, addresses) = cluster(1, &[]);
    let node = &addresses[0];
    execute(
        node,
        "CREATE VIRTUAL TABLE bare USING fts5(a, content=''); \
         INSERT INTO bare (rowid, a) VALUES (7, 'needle'); \
         CREATE VIRTUAL TABLE own USING fts5(a); INSERT INTO own VALUES ('needle')",
    );
    let dump = get(node, "/db/backup?fmt=sql&compress").expect(200).body;
    let loaded = call(node, "POST /db/load?database=copy", dump).json();
    assert!(loaded["results"][0]["error"].is_null(), "{loaded}");
    assert_eq!(
        value(node, "database=copy", "SELECT rowid FROM bare('needle')"),
        7
    );
    assert_eq!(
        value(node, "database=copy", "SELECT a FROM own('needle')"),
        "needle"
    );
}

#[test]
fn membership_changes_report_failures_and_nodes_reports_a_dead_member() {
    let (_directory, mut nodes, addresses) = cluster(3, &[]);
    let id_of = |at: usize| get(&addresses[at], "/status").json()["store"]["node_id"].take();
    let body_of = |at: usize| json!({"id": id_of(at)}).to_string();
    let leader = || get(&addresses[1], "/leader").json()["id"].take();
    let before = leader();
    for body in [
        "{\"id\":\"77\"}",
        "{\"id\":\"two\"}",
        "{\"id\":",
        "{\"node\":\"2\"}",
        "[]",
    ] {
        call(&addresses[1], "POST /leader", body).expect(400);
    }
    assert_eq!(leader(), before);
    call(&addresses[1], "POST /leader", body_of(2)).expect(200);
    assert_eq!(leader(), id_of(2));
    let (dead, dead_body) = (id_of(0), body_of(0));
    nodes.kill(0);
    let members = get(&addresses[1], "/nodes").json();
    let dead = &members[dead.as_str().unwrap()];
    assert!(
        dead["reachable"] == false && dead["error"].is_string(),
        "{members}"
    );
    assert!(
        members[id_of(1).as_str().unwrap()]["time"].is_number(),
        "{members}"
    );
    for _ in 0..2 {
        call(&addresses[1], "DELETE /remove", &dead_body).expect(200);
    }
    call(&addresses[2], "DELETE /remove", body_of(1)).expect(200);
    call(&addresses[2], "DELETE /remove", body_of(2)).expect(400);
    assert!(call(&addresses[2], "POST /leader", "").status >= 400);
}

#[test]
fn sync_passes_only_with_the_data() {
    let (_directory, mut nodes, addresses) = cluster(1, &["--voters", "1", "--standbys", "1"]);
    let fill = format!("{COUNT_TO} INSERT INTO t SELECT zeroblob(100000) FROM n LIMIT 100");
    execute(&addresses[0], &format!("CREATE TABLE t (b); {fill}"));
    nodes.join();
    let standby = &nodes.addresses()[1];
    wait_for_status(standby, "/readyz?sync", 200);
    assert_eq!(value(standby, "level=none", "SELECT count(*) FROM t"), 100);
    nodes.join();
    let spare = &nodes.addresses()[2];
    wait_for_status(spare, "/readyz?sync&allow_spare", 200);
    get(spare, "/readyz").expect(200);
    get(spare, "/readyz?sync").expect(503);
    nodes.kill(0);
    get(spare, "/readyz?sync&allow_spare").expect(503);
    get(standby, "/readyz?sync").expect(503);
}

#[test]
fn allowed_hosts_and_origins_are_served() {
    let origin = "https://app.example";
    let arguments = [
        "--http-allow-host",
        "db.example",
        "--http-allow-origin",
        origin,
    ];
    let (_directory, mut nodes, addresses) = cluster(1, &[]);
    // The leader does not know these names.
    nodes.set_arguments(&arguments);
    nodes.join();
    let follower = &nodes.addresses()[1];
    wait_for_status(follower, "/readyz", 200);
    let query =
        |node: &str, headers: &str| call_with(node, "POST /db/query", headers, "[\"SELECT 1\"]");
    for host in ["db.example:1", "a.b.svc", "a.service.consul"] {
        query(follower, &format!("Host: {host}\r\n")).expect(200);
    }
    query(&addresses[0], "Host: db.example\r\n").expect(403);
    let headers = format!("Host: db.example\r\nOrigin: {origin}\r\nSec-Fetch-Site: cross-site\r\n");
    let preflight = call_with(follower, "OPTIONS /db/query", &headers, "");
    for response in [preflight, query(follower, &headers)] {
        let head = response.expect(200).head;
        assert!(
            head.contains(&format!("access-control-allow-origin: {origin}\r\n")),
            "{head}"
        );
    }
    let other = query(follower, "Origin: https://other.example\r\n").expect(403);
    assert!(!other.head.contains("allow-origin"), "{}", other.head);
}

/// A node with TLS, two databases, and the user `reader`, who may read only `main.db`.
fn node_with_users() -> (TempDir, Nodes) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = directory.path();
    let names = [
        "--host",
        "127.0.0.1",
        "--client",
        "root",
        "--client",
        "reader",
    ];
    certificates::make(PROGRAM, path, &names);
    let tls = certificates::options(path, "127.0.0.1");
    let nodes = Nodes::start(
        PROGRAM,
        path,
        &tls.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let address = &nodes.addresses()[0];
    let as_root = |arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command
            .args(arguments)
            .args(certificates::options(path, "client-root"));
        process::run(&mut command, b"", TIMEOUT).succeeded();
    };
    as_root(&["user", "add", address, "root"]);
    as_root(&[
        "user", "add", address, "reader", "--grant", "read", "--on", "main.db",
    ]);
    for database in ["main.db", "secret"] {
        as_root(&["shell", address, "--db", database, "CREATE TABLE t (a)"]);
    }
    (directory, nodes)
}

#[test]
fn denials_are_counted_and_metrics_hide_databases() {
    let (directory, nodes) = node_with_users();
    let (path, address) = (directory.path(), &nodes.addresses()[0]);
    let curl = |method: &str, url: &str, body: &str| {
        let mut command = Command::new("curl");
        command
            .current_dir(path)
            .args(["-s", "-w", "%{http_code}", "--cacert", "ca.pem"]);
        command.args(["--cert", "client-reader.pem", "--key", "client-reader.key"]);
        command.args(["-X", method, "-d", body, &format!("https://{address}{url}")]);
        process::run(&mut command, b"", TIMEOUT).succeeded()
    };
    let denied = [
        ("GET", "/db/backup", ""),
        ("POST", "/boot", "x"),
        ("POST", "/db/load", "DELETE FROM t;"),
        ("POST", "/db/load?database=secret", "SELECT 1;"),
        ("POST", "/leader", ""),
        ("DELETE", "/remove", "{\"id\":\"unknown\"}"),
    ];
    for (method, url, body) in denied {
        let response = curl(method, url, body);
        assert!(response.ends_with("401"), "{url}: {response}");
    }
    let metrics = curl("GET", "/metrics", "");
    assert!(
        metrics.contains(&format!("\nringlite_refusals_total {}\n", denied.len())),
        "{metrics}"
    );
    assert!(
        nodes.words(0).contains("\"reader\" from 127.0.0.1"),
        "{}",
        nodes.words(0)
    );
    for text in [metrics, curl("GET", "/debug/vars", "")] {
        assert!(
            text.contains("\"main.db\"") && text.contains("\"(hidden)\""),
            "{text}"
        );
        assert!(!text.contains("secret"), "{text}");
    }
}

#[test]
fn request_bodies_may_be_gzip_and_are_bounded_after_decompression() {
    let (_directory, _nodes, addresses) = cluster(1, &[]);
    let query = |encoding: &str, body: &[u8]| {
        let header = format!("Content-Encoding: {encoding}\r\n");
        call_with(&addresses[0], "POST /db/query", &header, body)
    };
    let two_members = [gzip(b"[\"SELECT "), gzip(b"7\"]")].concat();
    assert_eq!(
        query("gzip", &two_members).json()["results"][0]["values"],
        json!([[7]])
    );
    query("gzip", &two_members[..two_members.len() - 1]).expect(400);
    query("gzip", b"[\"SELECT 7\"]").expect(400);
    query("br", &two_members).expect(415);
    query("gzip", &gzip(&[b' '; 1 << 20]).repeat(65)).expect(413);
}

#[test]
fn a_half_closed_client_is_answered_and_a_closed_one_cancels() {
    let (_directory, nodes, addresses) = cluster(1, &["--statement-timeout", "1h"]);
    let node = &addresses[0];
    execute(node, "CREATE TABLE t (a)");
    let endless = json!([format!("INSERT INTO t {COUNT_TO} SELECT max(i) FROM n")]).to_string();
    for (parameters, body, expected) in [
        ("", "[\"INSERT INTO t VALUES (1)\"]", "rows_affected"),
        // Slow enough for the node to probe the connection.
        ("db_timeout=1500ms", &endless, "error"),
    ] {
        let mut socket = Socket::connect(node);
        socket.send(&format!("POST /db/execute?{parameters}"), "", body);
        socket.0.get_ref().shutdown(Shutdown::Write).unwrap();
        let response = socket.receive();
        assert!(response.head.starts_with("http/1.1 "), "{}", response.head);
        assert!(response.text().contains(expected), "{}", response.text());
    }
    let wait_for_statements = |count: usize| {
        wait_until("the number of long statements", || {
            let running = nodes.leader().status().unwrap()["long_work"].take();
            (running.as_array().unwrap().len() == count)
                .then_some(())
                .ok_or(running.to_string())
        });
    };
    let mut socket = Socket::connect(node);
    socket.send("POST /db/execute", "", endless);
    wait_for_statements(1);
    drop(socket);
    wait_for_statements(0);
}

#[test]
fn every_request_of_a_connection_may_have_raw_characters_in_its_url() {
    let (_directory, _nodes, addresses) = cluster(1, &[]);
    let raw = "GET /db/query?q=SELECT+2>1+AS+\"a\" HTTP/1.1\r\n\r\n";
    let body = "\n\r\n[\"SELECT 2>1\"]";
    let post = "POST /db/query HTTP/1.1\r\n";
    let sized = format!("{post}Content-Length: {}\r\n\r\n{body}", body.len());
    let chunked = format!(
        "{post}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
        body.len()
    );
    let requests = [raw, raw, &sized, raw, &chunked, raw, &sized, &chunked];
    let mut socket = Socket::connect(&addresses[0]);
    // First one by one, then pipelined.
    for group in requests.chunks(1).chain([&requests[..]]) {
        socket.write(group.concat());
        for _ in group {
            assert_eq!(
                socket.receive().json()["results"][0]["values"],
                json!([[1]])
            );
        }
    }
}

#[test]
fn an_early_rejection_reaches_a_client_that_is_still_sending() {
    let (_directory, _nodes, addresses) = cluster(1, &[]);
    let node = &addresses[0];
    for character in ["x", ">"] {
        get(node, &format!("/db/query?q={}", character.repeat(80_000))).expect(431);
    }
    let body = vec![b' '; 65 << 20];
    call(node, "POST /db/execute", &body).expect(413);
    call(node, "POST /boot", &body).expect(400);
    call_with(node, "POST /db/load", "Host: evil.example\r\n", &body).expect(403);
}
