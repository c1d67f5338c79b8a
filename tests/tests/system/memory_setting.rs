//! `--memory` on real nodes.

use std::io::{Read as _, Write as _};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, RwLock, mpsc};
use std::time::Duration;

use ringlite::{Client, ClientOptions, ReadLevel, Value};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::process::{self, anonymous_bytes, anonymous_bytes_if_running};
use rustix::process::Signal;
use serde_json::json;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const ROW_BYTES: u64 = 1_000;
const CLIENTS: usize = 64;

/// Samples the anonymous memory of processes.
#[derive(Default)]
struct Peaks {
    processes: Mutex<Vec<u32>>,
    bytes: [AtomicU64; 3],
    is_over: AtomicBool,
}

impl Peaks {
    fn sample(&self) {
        while !self.is_over.load(Relaxed) {
            for (process, peak) in self.processes.lock().unwrap().iter().zip(&self.bytes) {
                peak.fetch_max(anonymous_bytes_if_running(*process).unwrap_or(0), Relaxed);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn watch(&self, nodes: &Nodes) {
        *self.processes.lock().unwrap() = (0..3).map(|node| nodes.process_of(node)).collect();
    }

    /// The highest peak since the last call, in MiB.
    fn take(&self, phase: &str) -> u64 {
        let peaks = self
            .bytes
            .each_ref()
            .map(|peak| peak.swap(0, Relaxed) >> 20);
        println!("{phase}: {peaks:?} MiB");
        peaks.into_iter().max().unwrap()
    }
}

/// Ends the sampling also if the test fails.
struct Stops<'a>(&'a Peaks);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Relaxed);
    }
}

fn connect(nodes: &[String]) -> Client {
    let options = ClientOptions {
        request_timeout: Duration::from_secs(900),
        ..ClientOptions::default()
    };
    let mut client = Client::connect(nodes, options).unwrap();
    client.open("app").unwrap();
    client
}

fn serve_clients(nodes: &[String], rows: u64, requests: usize) {
    let serve = || {
        let mut client = connect(nodes);
        for _ in 0..requests {
            let id = [Value::Integer(fastrand::i64(1..rows as i64))];
            let read = "SELECT count(*), max(key) FROM t WHERE id BETWEEN ?1 AND ?1 + 200";
            client.query(read, &id).unwrap();
            client
                .execute("UPDATE t SET key = hex(randomblob(16)) WHERE id = ?", &id)
                .unwrap();
        }
    };
    std::thread::scope(|scope| (0..CLIENTS).for_each(|_| drop(scope.spawn(serve))));
}

/// Each gets less than would start its checkpoint, if it were the only one.
fn write_to_many_databases(nodes: &[String], count: usize) {
    for number in 0..count.min(150) {
        let mut client = Client::connect(nodes, ClientOptions::default()).unwrap();
        client.open(&format!("tenant-{number}")).unwrap();
        client
            .execute("CREATE TABLE t AS SELECT randomblob(450000)", &[])
            .unwrap();
    }
}

/// Loads this many bytes in one transaction, and does all kinds of large work on them. Returns the
/// highest peak of any node, in MiB.
fn peak_of_large_work(memory: &str, bytes: u64, requests: usize) -> u64 {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = [
        "--memory",
        memory,
        "--log-window",
        "4MiB",
        "--election-timeout",
        "2s",
    ];
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let (peaks, rows, mut client) = (
        Peaks::default(),
        bytes / ROW_BYTES,
        connect(&nodes.addresses()),
    );
    peaks.watch(&nodes);
    std::thread::scope(|scope| {
        let _stops = Stops(&peaks);
        scope.spawn(|| peaks.sample());
        let load = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, key TEXT, data BLOB); \
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows}) \
             INSERT INTO t SELECT i, hex(randomblob(16)), randomblob({ROW_BYTES} - 40) FROM n"
        );
        let mut highest = 0;
        for sql in [&load, "CREATE INDEX by_key ON t (key)", "VACUUM"] {
            client.execute(sql, &[]).unwrap();
            nodes.assert_identical("app");
            highest = highest.max(peaks.take(&sql[..sql.len().min(12)]));
        }
        let backup = directory.path().join("backup.db");
        client.backup("app", false, &backup, |_, _| {}).unwrap();
        std::fs::remove_file(backup).unwrap();
        highest = highest.max(peaks.take("backup"));

        let follower = (nodes.at(client.address()) + 1) % 3;
        nodes.stop(follower);
        std::fs::remove_dir_all(&nodes.nodes[follower].data).unwrap();
        nodes.join_as(follower);
        peaks.watch(&nodes);
        nodes.wait_for_roles([3, 0, 0]);
        nodes.assert_identical("app");
        assert!(nodes.words(follower).contains("snapshot"));
        highest = highest.max(peaks.take("snapshot"));
        write_to_many_databases(&nodes.addresses(), requests);
        highest = highest.max(peaks.take("many databases"));
        serve_clients(&nodes.addresses(), rows, requests);
        highest.max(peaks.take("clients"))
    })
}

/// The data is twice the setting, so any step that holds it in memory fails.
#[test]
fn large_work_stays_within_the_setting() {
    assert!(peak_of_large_work("64MiB", 128 << 20, 10) < 64);
}

#[test]
#[ignore = "it takes minutes, and 30 GB of disk space"]
fn two_gigabytes_stay_within_the_setting() {
    assert!(peak_of_large_work("64MiB", 2_000_000_000, 500) < 64);
}

/// The highest peak in MiB while a follower catches up with 120 MB of empty pages. The log has them
/// in about 1 MB, which the leader sends at once.
fn peak_of_catching_up(arguments: &[&str], has_reader: bool) -> u64 {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = [&["--memory", "48MiB"], arguments].concat();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, data)";
    connect(&nodes.addresses()).execute(create, &[]).unwrap();
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    nodes.assert_identical("app");
    let mut client = connect(&nodes.addresses());
    let follower = (nodes.at(client.address()) + 1) % 3;
    let mut reader = Client::connect_to(&nodes.addresses()[follower]).unwrap();
    let peaks = Peaks::default();
    peaks.watch(&nodes);
    std::thread::scope(|scope| {
        let _stops = Stops(&peaks);
        scope.spawn(|| peaks.sample());
        if has_reader {
            let endless = "WITH RECURSIVE n(i) AS (SELECT count(*) FROM t \
                 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";
            std::thread::spawn(move || reader.query_at(ReadLevel::LOCAL, "app", endless));
            std::thread::sleep(Duration::from_millis(200));
        }
        nodes.signal(follower, Signal::STOP);
        for _ in 0..300 {
            let insert = "INSERT INTO t (data) VALUES (zeroblob(400000))";
            client.execute(insert, &[]).unwrap();
        }
        nodes.signal(follower, Signal::CONT);
        nodes.assert_identical("app");
    });
    peaks.take("catching up")
}

#[test]
fn a_follower_that_catches_up_stays_within_the_setting() {
    assert!(peak_of_catching_up(&[], false) < 48);
}

#[test]
fn a_follower_that_catches_up_from_deltas_stays_within_the_setting() {
    assert!(peak_of_catching_up(&["--metered-links"], false) < 48);
}

#[test]
fn a_follower_that_catches_up_during_a_long_read_stays_within_the_setting() {
    assert!(peak_of_catching_up(&[], true) < 48);
}

fn small_node(directory: &Path) -> Nodes {
    let nodes = Nodes::start(PROGRAM, directory, &["--memory", "48MiB"]);
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, data)";
    connect(&nodes.addresses()).execute(create, &[]).unwrap();
    nodes
}

/// Open at the same time, their connections would exceed SQLite's heap.
#[test]
fn idle_sessions_make_room_and_keep_their_state() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let insert = |id| {
        let mut client = connect(&nodes.addresses());
        client
            .execute("INSERT INTO t VALUES (?, 0)", &[Value::Integer(id)])
            .unwrap();
        (id, client)
    };
    let mut clients = Vec::from_iter((0..400).map(insert));
    for (id, client) in &mut clients {
        let found = client.query(
            "SELECT last_insert_rowid(), length(randomblob(300000))",
            &[],
        );
        assert_eq!(found.unwrap().rows[0][0], Value::Integer(*id));
    }
}

#[test]
fn concurrent_sorts_spill_whatever_their_cache_size() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let fill = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 5000) \
                INSERT INTO t SELECT i, randomblob(1000) FROM n";
    connect(&nodes.addresses()).execute(fill, &[]).unwrap();
    let sort = || {
        let mut client = connect(&nodes.addresses());
        client.execute("PRAGMA cache_size = -4000", &[]).unwrap();
        let groups = "SELECT count(*) FROM (SELECT 1 FROM t GROUP BY substr(data, 2))";
        assert_eq!(
            client.query(groups, &[]).unwrap().rows,
            [[Value::Integer(5000)]]
        );
    };
    std::thread::scope(|scope| (0..32).for_each(|_| drop(scope.spawn(sort))));
}

#[test]
fn the_command_opts_out_of_huge_pages() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let status = std::fs::read_to_string(format!("/proc/{}/status", nodes.process_of(0)));
    assert!(status.unwrap().contains("THP_enabled:\t0"));
}

#[test]
fn a_request_that_cannot_fit_fails_alone() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--memory", "48MiB"]);
    for _ in 0..3 {
        let mut client = connect(&nodes.addresses());
        let error = client
            .query("SELECT length(randomblob(30000000))", &[])
            .unwrap_err();
        assert!(error.to_string().contains("memory limit"), "{error}");
        client
            .query("SELECT length(randomblob(3000000))", &[])
            .unwrap();
        let error = client
            .query("SELECT ?", &[Value::Blob(vec![0; 10 << 20])])
            .unwrap_err();
        assert!(error.to_string().contains("split it"), "{error}");
    }
}

/// Together they are ten times the memory for requests.
#[test]
fn large_requests_take_turns() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let barrier = std::sync::Barrier::new(40);
    let send = || {
        let mut client = connect(&nodes.addresses());
        barrier.wait();
        let length = client.query("SELECT length(?)", &[Value::Blob(vec![1; 2 << 20])]);
        assert_eq!(length.unwrap().rows, [[Value::Integer(2 << 20)]]);
    };
    std::thread::scope(|scope| (0..40).for_each(|_| drop(scope.spawn(send))));
}

/// Each needs three quarters of SQLite's heap.
#[test]
fn statements_with_large_values_take_turns() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let compute = || {
        let mut client = connect(&nodes.addresses());
        for _ in 0..3 {
            let length = client.query("SELECT length(hex(randomblob(4000000)))", &[]);
            assert_eq!(length.unwrap().rows, [[Value::Integer(8_000_000)]]);
        }
    };
    std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(compute))));
}

#[test]
fn a_statement_is_told_to_retry_while_another_session_holds_the_heap() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let (mut holder, mut other) = (connect(&nodes.addresses()), connect(&nodes.addresses()));
    let large = "SELECT length(randomblob(10000000))";
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000000) \
                SELECT i, length((SELECT randomblob(9000000))) FROM n";
    let meanwhile = |_| {
        let error = other.query(large, &[]).unwrap_err().to_string();
        assert!(error.contains("retry later"), "{error}");
        ControlFlow::Break(())
    };
    holder.query_each(rows, &[], meanwhile).unwrap();
    other.query(large, &[]).unwrap();
}

#[test]
fn the_status_warns_of_a_function_that_exceeds_the_setting() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let mut client = connect(&nodes.addresses());
    let sql = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1500001) \
               SELECT percentile(i, 50) FROM n";
    assert_eq!(
        client.query(sql, &[]).unwrap().rows,
        [[Value::Real(750_001.0)]]
    );
    let warnings = client.node_status().unwrap().warnings.join("; ");
    assert!(warnings.contains("memory for functions"), "{warnings}");
}

#[test]
fn the_status_warns_before_connections_are_rejected() {
    process::allow_descriptors();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let (address, mut operator) = (&nodes.addresses()[0], connect(&nodes.addresses()));
    let open = || Client::connect_to(address).and_then(|mut it| it.databases().map(|_| it));
    let mut clients = Vec::from_iter((0..700).map(|_| open().unwrap()));
    let status = wait_until("a warning", || {
        let status = operator.node_status().unwrap();
        let warns = (status.warnings.iter()).any(|it| it.contains("memory for connections"));
        warns.then_some(status).ok_or_else(String::new)
    });
    assert_eq!(status.memory.unwrap().consumers[0].name, "connections");
    let error = (0..300).find_map(|_| open().map(|it| clients.push(it)).err());
    assert!(error.unwrap().to_string().contains("--memory"));
    assert!(anonymous_bytes(nodes.process_of(0)) < 32 << 20);
    operator
        .execute("INSERT INTO t VALUES (1, 1)", &[])
        .unwrap();
    drop(clients);
    wait_until("a connection", || open().map_err(|it| it.to_string()));
}

/// With its parsed copy, it takes most of the memory for requests.
#[test]
fn a_large_queued_write_is_stored() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--memory", "48MiB"]);
    let post = |path, body| crate::http::results(&nodes.addresses()[0], path, &body);
    post("/db/execute", json!(["CREATE TABLE t (data)"]));
    let insert = json!([["INSERT INTO t VALUES (?)", "x".repeat(3 << 20)]]);
    post("/db/execute?queue&wait", insert);
    let found = post("/db/query", json!(["SELECT length(data) FROM t"]));
    assert_eq!(found[0]["values"], json!([[3 << 20]]));
}

/// Sessions that have each run `sql`, as many as fit, but at most 300.
fn sessions_after(nodes: &Nodes, sql: &str) -> Vec<Client> {
    let open = |_| {
        let mut client = Client::connect_to(&nodes.addresses()[0]).ok()?;
        client.open("app").ok()?;
        client.execute(sql, &[]).ok().map(|_| client)
    };
    (0..300).map_while(open).collect()
}

#[test]
fn a_queued_write_waits_while_other_sessions_hold_the_heap() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let post = |path, body| crate::http::results(&nodes.addresses()[0], path, &body);
    let plain = "INSERT INTO t VALUES (1, length(randomblob(3000000)))";
    let script = "DELETE FROM t; INSERT INTO t VALUES (2, length(randomblob(3000000)))";
    for (id, sql) in [(1, plain), (2, script)] {
        let holders = sessions_after(&nodes, "CREATE TEMP TABLE x (a)");
        post("/db/execute?queue&database=app", json!([sql]));
        std::thread::sleep(Duration::from_millis(500));
        drop(holders);
        post("/db/execute?queue&wait&database=app", json!([]));
        let found = post("/db/query?database=app", json!(["SELECT id FROM t"]));
        assert_eq!(found[0]["values"], json!([[id]]));
    }
}

/// SQLite itself would undo only this statement, because that has a statement journal.
#[test]
fn a_transaction_does_not_commit_without_a_statement_that_lacked_memory() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let post = |path, body| crate::http::results(&nodes.addresses()[0], path, &body);
    let small = "INSERT INTO t (data) VALUES (7000000)";
    let large = "INSERT INTO t SELECT id + 1, length(hex(randomblob(data))) FROM t";
    let results = post(
        "/db/execute?database=app",
        json!(["BEGIN", small, large, small, "COMMIT"]),
    );
    assert!(
        results[2].to_string().contains("out of memory"),
        "{results}"
    );
    let found = post("/db/query?database=app", json!(["SELECT count(*) FROM t"]));
    assert_eq!(found[0]["values"], json!([[0]]));
}

#[test]
fn small_statements_succeed_while_temporary_tables_fill_the_heap() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let (mut holders, mut error) = (Vec::new(), None);
    while error.is_none() {
        let mut holder = connect(&nodes.addresses());
        let create = |number| format!("CREATE TEMP VIEW v{number} AS SELECT '{:5000}'", "");
        error = (0..20).find_map(|number| holder.execute(&create(number), &[]).err());
        holders.push(holder);
    }
    let error = error.unwrap().to_string();
    assert!(error.contains("retry later"), "{error}");
    let post = |path, body| crate::http::results(&nodes.addresses()[0], path, &body);
    let script = "INSERT INTO t VALUES (1, 1); INSERT INTO t VALUES (2, randomblob(50000))";
    post("/db/execute?queue&wait&database=app", json!([script]));
    let rows = connect(&nodes.addresses()).query("SELECT count(*) FROM t", &[]);
    assert_eq!(rows.unwrap().rows, [[Value::Integer(2)]]);
    holders[0].execute("DROP VIEW v0", &[]).unwrap();
}

#[test]
fn values_beyond_the_heap_fail_and_committed_ones_stay_readable() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let mut client = connect(&nodes.addresses());
    let mut execute = |sql| client.execute(sql, &[]).map_err(|it| it.to_string());
    let peak_bytes = process::peak_bytes(nodes.process_of(0));
    let error = execute("SELECT length(repeat('x', 60000000))").unwrap_err();
    assert!(error.contains("memory limit"), "{error}");
    assert!(process::peak_bytes(nodes.process_of(0)) < peak_bytes + (30 << 20));
    let insert = "INSERT INTO t (data) VALUES (zeroblob(17000000))";
    execute(insert).unwrap();
    execute("PRAGMA capture_changes = '*'").unwrap();
    let error = execute(insert).unwrap_err();
    assert!(error.contains("memory limit"), "{error}");
    let path = "/db/backup?fmt=sql&database=app";
    let address = &nodes.addresses()[0];
    let mut stalled = std::net::TcpStream::connect(address).unwrap();
    write!(stalled, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
    stalled.read_exact(&mut [0; 1 << 16]).unwrap();
    execute("CREATE TABLE u AS SELECT length(randomblob(3000000))").unwrap();
    drop(stalled);
    assert_eq!(crate::http::status_of(address, path), 200);
}

#[test]
fn requests_that_fail_for_memory_report_what_they_have_committed() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let address = &nodes.addresses()[0];
    let post = |path, body: String| crate::http::status_of_post(address, path, &body);
    let write = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) \
                 INSERT INTO t SELECT i, hex(zeroblob(1500)) FROM n RETURNING *";
    let queue = "/db/execute?queue&wait&transaction&database=app";
    assert_eq!(post(queue, json!([write]).to_string()), 409);
    let load = |sql: &str| {
        let script = format!("CREATE TABLE loaded (a);\n{sql};\n");
        let status = post("/db/load?database=app", script);
        let is_created = connect(&nodes.addresses()).query("SELECT * FROM loaded", &[]);
        (status, is_created.is_ok())
    };
    // A statement that is too long is found before the script runs.
    let long = format!("SELECT '{}'", "x".repeat(8_000_000));
    assert_eq!(load(&long), (413, false));
    assert_eq!(
        load("INSERT INTO t VALUES (0, randomblob(20000000))"),
        (409, true)
    );
    let sql = "DELETE FROM t; INSERT INTO t VALUES (0, randomblob(20000000))";
    let requests = json!({"requests": [{"type": "sequence", "sql": sql}]});
    let results = crate::http::results(address, "/hrana/app/v2/pipeline", &requests);
    assert_eq!(results[0]["error"]["code"], "OUTCOME_UNKNOWN");
}

#[test]
fn sessions_that_have_dropped_their_temporary_tables_make_room() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let mut keeper = connect(&nodes.addresses());
    keeper
        .execute("CREATE TEMP TABLE x AS SELECT 7", &[])
        .unwrap();
    let sessions = sessions_after(&nodes, "CREATE TEMP TABLE x (a); DROP TABLE x");
    assert_eq!(sessions.len(), 300);
    assert_eq!(
        keeper.query("SELECT * FROM x", &[]).unwrap().rows,
        [[Value::Integer(7)]]
    );
}

#[test]
fn capture_needs_no_memory_for_compiling_views() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let mut client = connect(&nodes.addresses());
    let columns = Vec::from_iter((0..1_000).map(|it| format!("c{it}"))).join(", ");
    // The columns of all views together exceed the heap.
    let views = (0..800).map(|it| format!("CREATE VIEW v{it} AS SELECT * FROM w;"));
    let schema = format!("CREATE TABLE w ({columns}); {}", String::from_iter(views));
    for sql in [
        &format!("BEGIN; {schema} COMMIT"),
        "PRAGMA capture_changes = '*'",
        "INSERT INTO w (c0) VALUES (1)",
        "DROP VIEW v0",
    ] {
        client.execute(sql, &[]).unwrap();
    }
}

#[test]
fn stored_sql_has_a_common_limit() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let store =
        json!({"requests": [{"type": "store_sql", "sql_id": 1, "sql": " ".repeat(400_000)}]});
    let post = || crate::http::results(&nodes.addresses()[0], "/v3/pipeline", &store);
    let stored = (0..40).take_while(|_| post()[0]["type"] == "ok").count();
    assert_eq!(stored, (8 << 20) / 400_000);
}

#[test]
fn slow_uploads_stay_within_the_setting() {
    assert!(bytes_with_unfinished_requests("\r\n\r\n") < 48 << 20);
}

#[test]
fn unfinished_headers_stay_within_the_setting() {
    assert!(bytes_with_unfinished_requests("") < 48 << 20);
}

/// The memory of a node whose clients have each sent a large header, and then `end`.
fn bytes_with_unfinished_requests(end: &str) -> u64 {
    process::allow_descriptors();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let address = &nodes.addresses()[0];
    let begin = |_| {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        let request = format!(
            "POST /db/query HTTP/1.1\r\nHost: {address}\r\nContent-Length: 30000\r\n\
             Cookie: {}{end}",
            "x".repeat(50_000)
        );
        drop(stream.write_all(request.as_bytes()));
        std::thread::sleep(Duration::from_millis(2));
        stream
    };
    let _uploads = Vec::from_iter((0..600).map(begin));
    anonymous_bytes(nodes.process_of(0))
}

#[test]
fn the_texts_of_prepared_statements_have_a_common_limit() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let open = || {
        let mut client = Client::connect_to(&nodes.addresses()[0]).unwrap();
        client.open("app").map(|()| client).unwrap()
    };
    let sql = format!("SELECT 1 /* {} */", "x".repeat(100_000));
    let mut clients = Vec::from_iter((0..10).map(|_| open()));
    let error = (0..100).find_map(|number| clients[number % 10].prepare(&sql).err());
    assert!(error.unwrap().to_string().contains("finalize some"));
    open().prepare(&sql).unwrap();
}

#[test]
fn clients_that_do_not_read_leave_memory_for_a_transaction() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = small_node(directory.path());
    let endless = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                   SELECT randomblob(200000) FROM n";
    let (gate, (answered, answers)) = (RwLock::new(()), mpsc::channel());
    let read = || {
        let mut client = Client::connect_to(&nodes.addresses()[0]).unwrap();
        client.open("app").unwrap();
        let ended = client.query_each(endless, &[], |_| {
            answered.send(None).unwrap();
            drop(gate.read());
            ControlFlow::Break(())
        });
        drop(answered.send(ended.err()));
    };
    std::thread::scope(|scope| {
        let _closed = gate.write();
        let error = (0..200).find_map(|_| {
            scope.spawn(read);
            answers.recv().unwrap()
        });
        assert!(error.unwrap().to_string().contains("other requests"));
        let mut writer = connect(&nodes.addresses());
        let script = "BEGIN; INSERT INTO t VALUES (1, randomblob(500000)); COMMIT";
        writer.execute(script, &[]).unwrap();
    });
}
