//! Huge values, long compiles and large messages do not occupy the core that runs Raft.
//!
//! The tests compare the CPU time of the shard's thread with that of the workers, which get
//! none if a statement stays on the core.
//!
//! `BLOB_INSERTS` sets the number of large inserts on three nodes (2 unless set). If it is set, the
//! BLOBs have 30 to 64 MiB and the nodes have their default election timeout.

use std::path::Path;
use std::thread;

use ringlite::client::SourceFile;
use ringlite::{Client, ClientError, Value};
use ringlite_protocol::Request;
use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::raw::RawConnection;
use ringlite_tests::trace::{self, Tracer};
use ringlite_tests::{process, scene};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "heavy";
/// A row may have 64 MiB, including its header.
const BLOB_BYTES_MAX: usize = (64 << 20) - 16;

struct OneNode {
    client: Client,
    nodes: Nodes,
    directory: TempDir,
}

impl OneNode {
    fn start() -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
        Self {
            client: open(&nodes, DATABASE),
            nodes,
            directory,
        }
    }

    /// The CPU time of the node's threads whose names start with `prefix`, in nanoseconds.
    fn cpu_time(&self, prefix: &str) -> u64 {
        let of_thread = |thread: &Path| {
            let name = std::fs::read_to_string(thread.join("comm")).ok()?;
            let times = std::fs::read_to_string(thread.join("schedstat")).ok()?;
            let time = times.split(' ').next()?.parse::<u64>().ok()?;
            name.starts_with(prefix).then_some(time)
        };
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.nodes.process_of(0)));
        let threads = threads.unwrap().flatten();
        threads.filter_map(|at| of_thread(&at.path())).sum()
    }

    /// The CPU time of the workers in nanoseconds, including spare ones that have exited.
    fn worker_time(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.nodes.process_of(0)));
        let stat = stat.unwrap();
        let user_and_system = stat
            .rsplit(") ")
            .next()
            .unwrap()
            .split(' ')
            .skip(11)
            .take(2);
        let ticks: u64 = user_and_system.map(|it| it.parse::<u64>().unwrap()).sum();
        let others = self
            .cpu_time("")
            .saturating_sub(self.cpu_time("ringlite-sql"));
        (ticks * 10_000_000).saturating_sub(others)
    }

    /// The CPU time of the core and of the workers while the client is used.
    fn measure<T>(&mut self, work: impl FnOnce(&mut Client) -> T) -> (T, [u64; 2]) {
        let times = |node: &Self| [node.cpu_time("ringlite-s0"), node.worker_time()];
        let before = times(self);
        let result = work(&mut self.client);
        let after = times(self);
        (
            result,
            [0, 1].map(|at| after[at].saturating_sub(before[at])),
        )
    }

    /// Runs a query that takes a few hundred milliseconds, and checks that a worker has run it.
    fn query_off_core(&mut self, sql: &str, parameters: &[Value]) -> Vec<Vec<Value>> {
        let (rows, [core, workers]) =
            self.measure(|client| client.query(sql, parameters).unwrap().rows);
        let start: String = sql.chars().take(80).collect();
        println!("{core} ns on the core, {workers} ns on workers: {start}");
        // The core's share grows with the load of the machine, because its timer keeps running.
        assert!(core < 4 * workers, "{start}");
        rows
    }
}

fn open(nodes: &Nodes, database: &str) -> Client {
    let mut client = nodes.leader();
    client.open(database).unwrap();
    client
}

/// A text and a pattern that does not match it, which takes `letters` x 500 steps to find out.
fn slow_match(letters: usize, any: char) -> [Value; 2] {
    let pattern = format!("{any}{}b", "a".repeat(500));
    ["a".repeat(letters), pattern].map(Value::Text)
}

#[test]
fn pattern_matching_runs_on_a_worker() {
    let mut node = OneNode::start();
    let no = [[Value::Integer(0)]];
    // The values are small, so that their size is no reason to leave the core.
    for (sql, any) in [("SELECT ? LIKE ?", '%'), ("SELECT ? GLOB ?", '*')] {
        assert_eq!(node.query_off_core(sql, &slow_match(150_000, any)), no);
    }
    // Such a statement has to start on the core, to take its snapshots.
    drop(open(&node.nodes, "heavy.other"));
    let attach = "ATTACH 'heavy.other' AS other";
    node.client.execute(attach, &[]).unwrap();
    let parameters = slow_match(150_000, '%');
    assert_eq!(node.query_off_core("SELECT ? LIKE ?", &parameters), no);
}

#[test]
fn like_still_uses_an_index_and_follows_its_pragma() {
    let OneNode { client, .. } = &mut OneNode::start();
    let setup = "CREATE TABLE t (name TEXT COLLATE NOCASE); CREATE INDEX by_name ON t (name); \
                 INSERT INTO t VALUES ('Abc')";
    client.execute(setup, &[]).unwrap();
    let count = "SELECT count(*) FROM t WHERE name LIKE 'ab%'";
    let plan = client.query(&format!("EXPLAIN QUERY PLAN {count}"), &[]);
    assert!(format!("{:?}", plan.unwrap().rows).contains("SEARCH"));
    assert_eq!(scene::integer(client, count), 1);
    let pragma = "PRAGMA case_sensitive_like = ON";
    client.execute(pragma, &[]).unwrap();
    assert_eq!(scene::integer(client, count), 0);
}

#[test]
fn huge_values_are_built_on_a_worker() {
    let mut node = OneNode::start();
    for (value, bytes) in [
        ("randomblob(60000000)", 60_000_000),
        ("hex(zeroblob(20000000))", 40_000_000),
        ("printf('%.*c', 40000000, 'x')", 40_000_000),
        (
            "replace(hex(zeroblob(20000)), '0', hex(zeroblob(500)))",
            40_000_000,
        ),
    ] {
        let sql = format!("SELECT length({value}), length({value})");
        let lengths = [bytes; 2].map(Value::Integer);
        assert_eq!(node.query_off_core(&sql, &[]), [lengths]);
    }
}

#[test]
fn a_large_random_blob_has_no_empty_or_repeated_part() {
    let OneNode { client, .. } = &mut OneNode::start();
    let rows = client.query("SELECT randomblob(800000)", &[]).unwrap().rows;
    let Value::Blob(blob) = &rows[0][0] else {
        panic!("{rows:?}")
    };
    let blocks: std::collections::HashSet<_> = blob.chunks(16).collect();
    assert_eq!(blocks.len(), 50_000);
    assert_eq!(scene::integer(client, "SELECT length(randomblob(-1))"), 1);
}

#[test]
fn views_of_views_are_expanded_on_a_worker() {
    let mut node = OneNode::start();
    let mut script = "CREATE VIEW v0 AS SELECT 1 AS a;".to_owned();
    for view in 1..=15 {
        let select = format!("SELECT a FROM v{}", view - 1);
        script += &format!("CREATE VIEW v{view} AS {select} UNION ALL {select};");
    }
    node.client.execute(&script, &[]).unwrap();
    // It expands the view and generates no code for it, so SQLite calls no hook.
    let columns = node.query_off_core("PRAGMA table_info(v15)", &[]);
    assert_eq!(columns.len(), 1);
    // This write fails after the view is expanded.
    node.client.execute("CREATE TABLE t (a)", &[]).unwrap();
    let insert = "INSERT INTO t SELECT a FROM v15, missing";
    let (inserted, [core, workers]) = node.measure(|client| client.execute(insert, &[]));
    assert!(inserted.unwrap_err().to_string().contains("no such table"));
    println!("{core} ns on the core, {workers} ns on workers: {insert}");
    assert!(4 * core < 3 * workers);
}

#[test]
fn a_call_that_cannot_pause_does_not_block_other_long_statements() {
    let mut node = OneNode::start();
    // One for each worker, which then takes minutes.
    let workers = thread::available_parallelism().unwrap().get().max(2) - 1;
    let stuck: Vec<_> = (0..workers.min(4))
        .map(|_| {
            let mut connection = RawConnection::with_database(node.client.address(), DATABASE);
            connection.say(&Request::QuerySql {
                database: 0,
                sql: "SELECT printf('%.*c', 60000000, 'a') LIKE ?".into(),
                parameters: slow_match(0, '%')[1..].to_vec(),
            });
            connection
        })
        .collect();
    wait_until("busy workers", || match node.cpu_time("ringlite-sql") {
        500_000_000.. => Ok(()),
        time => Err(format!("{time} ns")),
    });
    assert_eq!(scene::integer(&mut node.client, "SELECT 'a' LIKE 'A'"), 1);
    drop(stuck);
}

#[test]
fn sql_that_is_too_long_is_rejected_without_being_stored() {
    let OneNode { client, nodes, .. } = &mut OneNode::start();
    client.execute("CREATE TABLE t (a); BEGIN", &[]).unwrap();
    let before = process::peak_bytes(nodes.process_of(0));
    let sql = format!("SELECT '{}'", "x".repeat(170_000_000));
    match client.query(&sql, &[]) {
        Err(ClientError::Failure { code, message }) => {
            assert_eq!(code, 18);
            assert!(message.contains("statement too long"), "{message}");
        }
        other => panic!("{:?}", other.map(drop)),
    }
    assert!(process::peak_bytes(nodes.process_of(0)) < before + (64 << 20));
    // The connection and its transaction are still usable.
    client.execute("COMMIT", &[]).unwrap();
}

#[test]
fn a_mix_of_huge_requests_gets_results_or_rejections_under_a_memory_limit() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let limit = format!("--data={}", 1_536 << 20);
    let command = ["prlimit", &limit, "--core=0", PROGRAM, "serve"];
    let mut node = LoneNode::spawn(&command, &directory.path().join("data"), 0);
    let mut client = node.wait_until_it_serves().unwrap();
    client.open(DATABASE).unwrap();
    let columns = |column, count| format!("SELECT {}", vec![column; count].join(","));
    let blob = |bytes| vec![Value::Blob(vec![1; bytes])];
    let requests = [
        ("SELECT length(?)".to_owned(), blob(40 << 20)),
        (columns("randomblob(60000000)", 1), Vec::new()),
        (columns("randomblob(60000000)", 30), Vec::new()),
        (columns("?1", 2_000), blob(30_000)),
    ];
    thread::scope(|scope| {
        for (sql, parameters) in requests.iter().cycle().take(24) {
            let mut client = node.client().unwrap();
            client.open(DATABASE).unwrap();
            scope.spawn(move || match client.query(sql, parameters) {
                // SQLITE_BUSY, SQLITE_NOMEM and SQLITE_TOOBIG.
                Ok(_)
                | Err(ClientError::Failure {
                    code: 5 | 7 | 18, ..
                }) => {}
                Err(error) => panic!("{error}"),
            });
        }
    });
    let alone = "SELECT length(randomblob(60000000))";
    assert_eq!(scene::integer(&mut client, alone), 60_000_000);
}

#[test]
fn databases_are_created_restored_and_dropped_without_a_sync_on_the_core() {
    let OneNode {
        client,
        nodes,
        directory,
    } = &mut OneNode::start();
    let path = directory.path().join("plain.db");
    let plain = rusqlite::Connection::open(&path).unwrap();
    plain.execute_batch("CREATE TABLE t (a)").unwrap();
    drop(plain);
    let process = nodes.process_of(0);
    let output = directory.path().join("trace");
    let tracer = Tracer::attach(process, &output).unwrap();
    drop(open(nodes, "created"));
    let mut file = SourceFile::open(&path, false).unwrap();
    client
        .send_restore("restored", &mut file, false, |_, _| ())
        .unwrap();
    client.drop_database("created").unwrap();
    // The responses wait only for the log, so the files may be synced later.
    wait_until("a sync", || {
        let has_sync = std::fs::read_to_string(&output).unwrap().contains("sync(");
        has_sync.then_some(()).ok_or_else(|| "none".to_owned())
    });
    let threads = trace::threads(process);
    let core = threads.iter().find(|(_, name)| name == "ringlite-s0");
    let core = core.unwrap().0;
    let calls = tracer.detach();
    let syncs = calls.iter().filter(|call| call.name.ends_with("sync"));
    let (on_core, elsewhere): (Vec<_>, Vec<_>) = syncs.partition(|call| call.thread == core);
    assert!(on_core.is_empty(), "{on_core:?}");
    assert!(!elsewhere.is_empty(), "nothing was traced");
}

#[test]
fn inserts_of_large_blob_parameters_cause_no_election() {
    let inserts = process::size("BLOB_INSERTS", 2);
    let (timeout, bytes_min, bytes_max) = match std::env::var("BLOB_INSERTS") {
        Ok(_) => ("250ms", 30 << 20, BLOB_BYTES_MAX),
        Err(_) => ("2s", 17 << 20, 18 << 20),
    };
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &["--election-timeout", timeout]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let mut client = open(&nodes, DATABASE);
    let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, data)";
    client.execute(table, &[]).unwrap();
    let term = client.status().unwrap()["term"].clone();
    let random = client.query("SELECT randomblob(1000003)", &[]).unwrap();
    let Value::Blob(random) = &random.rows[0][0] else {
        panic!("{random:?}")
    };
    let mut blob = Value::Null;
    for insert in 0..inserts {
        let bytes = bytes_max - (bytes_max - bytes_min) * (insert * 3 % 8) / 7;
        let mut data = random.repeat(bytes / random.len() + 1);
        data.truncate(bytes);
        // Ten rows are reused, which bounds the size of the files.
        let values = [Value::Integer(insert as i64 % 10), Value::Blob(data)];
        let inserted = client.execute("REPLACE INTO t VALUES (?, ?)", &values);
        inserted.unwrap_or_else(|error| panic!("insert {insert}: {error}"));
        [_, blob] = values;
    }
    let last = [Value::Integer((inserts as i64 - 1) % 10)];
    let rows = client.query("SELECT data FROM t WHERE id = ?", &last);
    assert!(rows.unwrap().rows == [[blob]]);
    for address in nodes.addresses() {
        let status = Client::connect_to(&address).unwrap().status().unwrap();
        println!("the longest event-loop stall: {}", status["core_held"]);
        assert_eq!(status["term"], term);
    }
    nodes.assert_identical(DATABASE);
}

/// Each binding recompiles this statement, and the run leaves the core for its `LIKE`.
#[test]
fn a_plan_that_depends_on_a_parameter_works_with_attached_databases() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    drop(open(&nodes, "other"));
    let mut client = open(&nodes, DATABASE);
    let setup = "CREATE TABLE t (a TEXT); CREATE INDEX i ON t (a); INSERT INTO t VALUES ('abc');
                 ATTACH 'other' AS other";
    client.execute(setup, &[]).unwrap();
    for sql in [
        "SELECT a FROM t WHERE a LIKE ?",
        "SELECT a FROM t WHERE a GLOB 'a*' AND a > ? LIMIT 1",
    ] {
        let found = client.query(sql, &[Value::Text("a%".into())]).unwrap();
        assert_eq!(found.rows, [[Value::Text("abc".into())]]);
    }
}
