//! The change stream of real processes: Server-Sent Events, `ringlite watch` and the webhook.

mod delivery;
mod history;
mod random_sql;
mod rebuild;
mod webhook;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::{certificates, process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::results;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const TIMEOUT: Duration = Duration::from_secs(60);
const CAPTURED_TABLE: &str =
    "CREATE TABLE t (id INTEGER PRIMARY KEY, a); PRAGMA capture_changes = t";

fn start(count: usize, arguments: &[&str]) -> (TempDir, Nodes) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), arguments);
    for _ in 1..count {
        nodes.join();
    }
    nodes.wait_for_roles([count, 0, 0]);
    (directory, nodes)
}

fn write(nodes: &Nodes, sql: &str) {
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute(sql, &[]).unwrap();
}

/// A response that is read as it arrives. HTTP/1.0 has no chunks.
struct Events {
    status: u16,
    body: BufReader<TcpStream>,
}

#[derive(Debug, Default)]
struct Event {
    kind: String,
    id: Option<String>,
    data: Value,
}

impl Events {
    fn request(address: &str, path: &str, headers: &str) -> Option<Self> {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = format!("GET {path} HTTP/1.0\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut body = BufReader::new(stream);
        let mut head = (&mut body).lines().map_while(Result::ok);
        let status = head.next()?.split(' ').nth(1)?.parse().ok()?;
        head.find(String::is_empty)?;
        Some(Self { status, body })
    }

    /// The stream, and the id of its first event.
    fn open(address: &str, query: &str, headers: &str) -> (Self, Option<String>) {
        let mut events = Self::request(address, &format!("/db/changes?{query}"), headers).unwrap();
        assert!(events.status == 200, "{}", events.text());
        let ready = events.next().unwrap();
        assert_eq!(ready.kind, "ready");
        (events, ready.id)
    }

    fn text(&mut self) -> String {
        let mut text = String::new();
        self.body.read_to_string(&mut text).unwrap();
        text
    }
}

impl Iterator for Events {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        let mut event = Event::default();
        loop {
            let mut line = String::new();
            self.body.read_line(&mut line).ok()?;
            match line.strip_suffix('\n')?.split_once(": ") {
                Some(("event", kind)) => event.kind = kind.into(),
                Some(("id", id)) => event.id = Some(id.into()),
                Some(("data", data)) => event.data = serde_json::from_str(data).unwrap(),
                _ if event.data.is_null() => {}
                _ => return Some(event),
            }
        }
    }
}

fn new_value(event: &Event) -> &Value {
    &event.data["changes"][0]["new"]["a"]
}

#[test]
fn a_stream_resumes_at_its_last_event_id_or_says_why_not() {
    let (_directory, nodes) = start(1, &[]);
    let address = &nodes.addresses()[0];
    let rejection = |query: &str| {
        let mut response = Events::request(address, &format!("/db/changes?{query}"), "").unwrap();
        format!("{1} {0}", response.text(), response.status)
    };
    assert!(rejection("").starts_with("404 there is no database"));
    write(&nodes, "CREATE TABLE other (a)");
    assert!(rejection("").starts_with("400 change capture is off"));
    write(&nodes, CAPTURED_TABLE);
    assert!(rejection("from=then").starts_with("400 from must be"));
    assert!(rejection("cursor=17").starts_with("400 a cursor looks like"));
    assert!(rejection("cursor=0123456789abcdef-1").starts_with("410 the cursor has expired"));

    let (mut live, start) = Events::open(address, "", "");
    let inserts =
        ["one", "two\n\ndata: 2"].map(|text| json!(["INSERT INTO t (a) VALUES (?)", text]));
    results(address, "/db/execute", &json!(inserts));
    let [first, second] = [(); 2].map(|()| live.next().unwrap());
    assert_eq!(
        [new_value(&first), new_value(&second)],
        ["one", "two\n\ndata: 2"]
    );
    let query = format!("cursor={}", start.unwrap());
    assert_eq!(
        Events::open(address, &query, "").0.next().unwrap().data,
        first.data
    );
    let header = format!("Last-Event-ID: {}\r\n", first.id.unwrap());
    assert_eq!(
        Events::open(address, &query, &header)
            .0
            .next()
            .unwrap()
            .data,
        second.data
    );

    write(&nodes, "PRAGMA capture_changes = OFF");
    assert_eq!(live.next().unwrap().kind, "failure");
    assert!(live.next().is_none());
}

#[test]
fn a_watch_responds_at_the_next_change() {
    let (_directory, nodes) = start(3, &[]);
    write(&nodes, "CREATE TABLE t (a)");
    let follower = &nodes.addresses()[2];
    let watch = |query: &str| {
        let mut response = Events::request(follower, &format!("/db/watch?{query}"), "").unwrap();
        serde_json::from_str::<Value>(&response.text()).unwrap()
    };
    results(follower, "/db/query", &json!(["SELECT * FROM t"]));
    let position = watch("")["position"].as_str().unwrap().to_owned();
    let unchanged = watch(&format!("after={position}&timeout=50ms"));
    assert_eq!(unchanged, json!({"changed": false, "position": position}));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| watch(&format!("after={position}")));
        write(&nodes, "INSERT INTO t VALUES (1)");
        let changed = waiting.join().unwrap();
        assert!(
            changed["changed"] == true && changed["position"] != position,
            "{changed}"
        );
    });
}

#[test]
fn a_node_without_a_cluster_does_not_pass_for_an_idle_database() {
    for is_removed in [true, false] {
        let (_directory, mut nodes) = start(3, &[]);
        write(&nodes, CAPTURED_TABLE);
        let address = &nodes.addresses()[2];
        let (mut events, _) = Events::open(address, "", "");
        let watch = |query: &str| Events::request(address, &format!("/db/watch?{query}"), "");
        let first: Value = serde_json::from_str(&watch("").unwrap().text()).unwrap();
        if is_removed {
            nodes.cluster(&["remove", address]).succeeded();
        } else {
            (0..2).for_each(|node| nodes.kill(node));
        }
        // The rest is comments.
        assert!(!events.text().contains("data"));
        let query = format!("after={}&timeout=50ms", first["position"].as_str().unwrap());
        assert_eq!(watch(&query).unwrap().status, 503);
    }
}

#[test]
fn a_row_with_null_in_its_key_is_identified_by_its_rowid() {
    let (_directory, nodes) = start(1, &[]);
    write(
        &nodes,
        "CREATE TABLE t (k TEXT PRIMARY KEY); PRAGMA capture_changes = t",
    );
    let (mut events, _) = Events::open(&nodes.addresses()[0], "", "");
    write(&nodes, "INSERT INTO t VALUES ('a'), (NULL)");
    let changes = events.next().unwrap().data["changes"].take();
    assert_eq!(changes[0]["key"], json!({"k": "a"}));
    assert_eq!(changes[1]["key"], json!({"rowid": 2}));
}

#[test]
fn retention_applies_to_a_database_with_few_commits() {
    let (_directory, nodes) = start(1, &[]);
    write(&nodes, CAPTURED_TABLE);
    write(&nodes, "PRAGMA change_retention = '1ms'");
    let first = json!(["SELECT 1 FROM _ringlite_changes WHERE id = 1"]);
    let is_pruned = (0..20).any(|_| {
        write(&nodes, "INSERT INTO t (a) VALUES (1)");
        let rows = results(&nodes.addresses()[0], "/db/query", &first);
        rows[0].get("values").is_none()
    });
    assert!(is_pruned);
}

#[test]
fn the_command_rejects_a_url() {
    let mut command = Command::new(PROGRAM);
    let finished = process::run(command.args(["watch", "http://127.0.0.1:1"]), b"", TIMEOUT);
    assert!(finished.stderr.contains("HOST:PORT instead of a URL"));
}

/// Each of those that never read is owed `MEBIBYTES`, far more than its socket's buffers hold.
#[test]
fn consumers_that_never_read_take_bounded_memory() {
    process::allow_descriptors();
    let (consumers, mebibytes) = (
        process::size("CONSUMERS", 100),
        process::size("MEBIBYTES", 16),
    );
    let (_directory, nodes) = start(1, &[]);
    write(&nodes, CAPTURED_TABLE);
    let address = &nodes.addresses()[0];
    let insert = "REPLACE INTO t VALUES (1, printf('%.*c', 32768, 'x'))";
    // The WAL and the caches reach their size first.
    let load = || {
        (0..mebibytes * 16).for_each(|_| drop(results(address, "/db/execute", &json!([insert]))));
    };
    load();
    let before = process::anonymous_bytes(nodes.process_of(0));
    let mut all = Vec::from_iter((0..consumers).map(|_| Events::open(address, "", "").0));
    load();
    let grown = process::anonymous_bytes(nodes.process_of(0)).saturating_sub(before);
    println!("{consumers} consumers: {} MiB", grown >> 20);
    assert!(
        grown < (64 << 20) + consumers as u64 * (512 << 10),
        "{grown}"
    );
    let transactions = all
        .remove(0)
        .filter(|event| event.data["last"] == true)
        .take(mebibytes * 16);
    let numbers = Vec::from_iter(transactions.map(|event| event.data["transaction"].as_u64()));
    assert!(numbers.len() == mebibytes * 16 && numbers.is_sorted_by(|a, b| a < b));
}

#[test]
fn the_command_continues_on_another_node() {
    let (_directory, mut nodes) = start(3, &[]);
    write(
        &nodes,
        &format!("{CAPTURED_TABLE}; INSERT INTO t VALUES (1, 1)"),
    );
    let mut command = Command::new(PROGRAM);
    command.args([
        "watch",
        &nodes.addresses().join(","),
        "--from",
        "copy",
        "--count",
        "3",
    ]);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut batches = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    assert_eq!(
        batches.next().unwrap()["changes"][1]["new"],
        json!({"id": 1, "a": 1})
    );
    nodes.kill(0);
    write(
        &nodes,
        "INSERT INTO t VALUES (2, 2); INSERT INTO t VALUES (3, 3)",
    );
    assert_eq!(
        Vec::from_iter(batches.map(|batch| batch["changes"][0]["rowid"].clone())),
        [2, 3]
    );
    assert!(child.wait().unwrap().success());
}

#[test]
fn a_consumer_needs_the_permission_to_read_all_the_time() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let who = ["--host", "127.0.0.1", "--client", "root", "--client", "app"];
    certificates::make(PROGRAM, directory.path(), &who);
    let options = |name| certificates::options(directory.path(), name);
    let own = options("127.0.0.1");
    let nodes = Nodes::start(
        PROGRAM,
        directory.path(),
        &Vec::from_iter(own.iter().map(String::as_str)),
    );
    let address = &nodes.addresses()[0];
    let command = |who, arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(arguments).args(options(who));
        command
    };
    let run = |who, arguments: &[&str]| process::run(&mut command(who, arguments), b"", TIMEOUT);
    run("client-root", &["user", "add", address, "root"]).succeeded();
    run("client-root", &["user", "add", address, "app"]).succeeded();
    run("client-root", &["user", "grant", address, "app", "write"]).succeeded();
    write(
        &nodes,
        &format!("{CAPTURED_TABLE}; INSERT INTO t VALUES (1, 1)"),
    );
    let watch = ["watch", address, "--from", "oldest"];
    assert!(
        run("client-app", &watch)
            .refusal()
            .contains("lacks the permission read")
    );
    for (sql, right) in [
        ("capture_changes = OFF", "schema"),
        ("changes_delivered = 1", "operate"),
    ] {
        let pragma = run("client-app", &["shell", address, &format!("PRAGMA {sql}")]);
        assert!(
            pragma
                .refusal()
                .contains(&format!("lacks the permission {right}")),
            "{pragma:?}"
        );
    }

    run("client-root", &["user", "grant", address, "app", "read"]).succeeded();
    let mut child = command("client-app", &watch)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(
        lines
            .next()
            .unwrap()
            .unwrap()
            .contains(r#""new":{"id":1,"a":1}"#)
    );
    run("client-root", &["user", "revoke", address, "app", "read"]).succeeded();
    write(&nodes, "INSERT INTO t VALUES (2, 'secret')");
    assert!(lines.next().is_none());
    assert!(!child.wait().unwrap().success());
}

/// The slow query keeps the first leader's connections open while the other node leads.
#[test]
fn a_returning_leader_captures_what_another_has_turned_on() {
    let (_directory, nodes) = start(3, &[]);
    write(&nodes, "CREATE TABLE t (id INTEGER PRIMARY KEY, a)");
    let (first, id) = (
        nodes.leader().address().to_owned(),
        nodes.leader().status().unwrap()["id"].as_u64(),
    );
    let insert = |a: i64| {
        results(
            &first,
            "/db/execute",
            &json!([["INSERT INTO t (a) VALUES (?)", a]]),
        )
    };
    insert(1);
    let endless = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";
    let slow = json!(["BEGIN", endless, "COMMIT"]);
    std::thread::scope(|scope| {
        scope.spawn(|| results(&first, "/db/request?db_timeout=1s", &slow));
        std::thread::sleep(Duration::from_millis(300));
        nodes.leader().transfer_leadership(0).unwrap();
    });
    write(&nodes, "PRAGMA capture_changes = t");
    nodes.leader().transfer_leadership(id.unwrap()).unwrap();
    insert(2);
    write(&nodes, "INSERT INTO t (a) VALUES (3); DROP TABLE t");
    assert_eq!(
        new_value(&Events::open(&first, "from=oldest", "").0.next().unwrap()),
        2
    );
}

#[test]
fn the_console_can_be_turned_off() {
    for (option, status) in [("--console=true", 200), ("--console=false", 404)] {
        let (_directory, nodes) = start(1, &[option]);
        for path in [
            "/",
            "/console/main.js",
            "/console/session",
            "/console/status",
        ] {
            let response = Events::request(&nodes.addresses()[0], path, "").unwrap();
            assert_eq!(response.status, status, "{option} {path}");
        }
    }
}

#[test]
fn a_dump_omits_the_stream() {
    let (_directory, nodes) = start(1, &[]);
    write(
        &nodes,
        &format!("{CAPTURED_TABLE}; INSERT INTO t VALUES (1, 1)"),
    );
    let dump = Events::request(&nodes.addresses()[0], "/db/backup?fmt=sql", "")
        .unwrap()
        .text();
    assert!(
        dump.contains("INSERT INTO") && !dump.contains("_ringlite"),
        "{dump}"
    );
}
