//! Extensions may hold locks and use thread-local state across their calls into SQLite.

use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::scene;
use ringlite_wire::interrupter::Interrupter;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "extended";

/// Runs for several time slices.
const LONG: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 60000)
    SELECT max(i) FROM n";
const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";

/// Starts nodes that load `extension_threads.c`.
fn start(nodes: usize, statement_timeout: &str) -> (tempfile::TempDir, LocalCluster) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [source, library] = ["locked.c", "locked.so"].map(|name| directory.path().join(name));
    std::fs::write(&source, include_str!("extension_threads.c")).unwrap();
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-I", env!("SQLITE_INCLUDE"), "-o"])
        .args([&library, &source])
        .output()
        .expect("a C compiler is installed");
    let errors = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.success(), "{errors}");
    let launch = Launch::program(PROGRAM)
        // The event loop waits for workers here, which a busy machine can stall.
        .with_arguments(["--election-timeout", "6s"])
        .with_arguments(["--statement-timeout", statement_timeout])
        .with_arguments(["--extension", library.to_str().unwrap()]);
    let cluster = scene::launch_nodes(directory.path(), nodes, launch);
    (directory, cluster)
}

/// Runs a statement that calls the extension, which must not have noticed a problem.
fn check(client: &mut Client, sql: &str) {
    let calls = scene::integer(client, "SELECT calls()");
    client.query(sql, &[]).unwrap();
    assert!(scene::integer(client, "SELECT calls()") > calls, "{sql}");
    let problem = client.query("SELECT problem()", &[]).unwrap();
    assert_eq!(problem.rows[0][0], Value::Null, "{sql}");
}

#[test]
fn a_statement_has_one_worker_to_itself_while_it_is_in_an_extension() {
    let (_directory, mut cluster) = start(1, "10m");
    let mut client = scene::open(&mut cluster, DATABASE);
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    let statements = [
        format!("SELECT locked('{LONG}')"),
        format!("INSERT INTO t VALUES (locked('{LONG}'))"),
        format!("SELECT * FROM locked_table('{LONG}')"),
        "SELECT column1 FROM (VALUES ('b'), ('a')) ORDER BY 1 COLLATE locked".to_owned(),
    ];
    statements.iter().for_each(|sql| check(&mut client, sql));
    thread::scope(|scope| {
        for _ in 0..4 {
            let (mut client, statements) = (scene::open(&mut cluster, DATABASE), &statements);
            scope.spawn(move || statements.iter().for_each(|sql| check(&mut client, sql)));
        }
    });
    assert_eq!(scene::integer(&mut client, "SELECT count(*) FROM t"), 5);
}

#[test]
fn joint_and_large_commits_stay_on_the_worker() {
    const TRANSACTIONS: i64 = 100;
    let (_directory, mut cluster) = start(3, "10m");
    for name in ["other", DATABASE] {
        let mut client = scene::open(&mut cluster, name);
        client.execute("CREATE TABLE t (a)", &[]).unwrap();
    }
    let [mut writer, mut reader] = [(); 2].map(|()| scene::open(&mut cluster, DATABASE));
    let large = "INSERT INTO t SELECT zeroblob(20000000)";
    writer.execute("BEGIN IMMEDIATE", &[]).unwrap();
    check(&mut writer, &format!("SELECT locked('{large}; COMMIT')"));
    let length = "SELECT length(a) FROM t";
    assert_eq!(scene::integer(&mut reader, length), 20_000_000);
    writer.execute("DELETE FROM t", &[]).unwrap();

    for client in [&mut writer, &mut reader] {
        client.execute("ATTACH 'other' AS other", &[]).unwrap();
    }
    let difference = "SELECT (SELECT count(*) FROM main.t) - (SELECT count(*) FROM other.t)";
    let inserts = "INSERT INTO main.t VALUES (1); INSERT INTO other.t VALUES (1)";
    thread::scope(|scope| {
        let writes = scope.spawn(|| {
            for _ in 0..TRANSACTIONS / 2 {
                let whole = format!("BEGIN; {inserts}; COMMIT");
                writer.execute(&whole, &[]).unwrap();
                writer.execute(&format!("BEGIN; {inserts}"), &[]).unwrap();
                check(
                    &mut writer,
                    &format!("SELECT locked('COMMIT; {difference}')"),
                );
            }
        });
        while !writes.is_finished() {
            let locked = format!("{difference} + locked('')");
            assert_eq!(scene::integer(&mut reader, &locked), 0);
        }
    });
    let count = "SELECT count(*) FROM other.t";
    assert_eq!(scene::integer(&mut reader, count), TRANSACTIONS);
    // A commit within the extension stands, although the statement around it fails.
    writer.execute(&format!("BEGIN; {inserts}"), &[]).unwrap();
    let fails = "SELECT locked('COMMIT; SELECT * FROM missing')";
    writer.query(fails, &[]).unwrap_err();
    assert_eq!(scene::integer(&mut writer, count), TRANSACTIONS + 1);
    for name in ["other", DATABASE] {
        scene::assert_identical(&mut cluster, name);
    }
}

#[test]
fn a_statement_in_an_extension_blocks_no_other_and_can_be_cancelled() {
    let (_directory, mut cluster) = start(1, "10m");
    let [mut endless, mut other] = [(); 2].map(|()| scene::open(&mut cluster, DATABASE));
    let interrupter = Arc::<Interrupter>::default();
    let (attached, sql) = (
        Arc::clone(&interrupter),
        format!("SELECT locked('{ENDLESS}')"),
    );
    let query =
        thread::spawn(move || endless.cancellable(&attached, || false, |it| it.query(&sql, &[])));
    let deadline = Instant::now() + Duration::from_secs(60);
    while scene::integer(&mut other, "SELECT calls()") == 0 {
        assert!(Instant::now() < deadline, "the statement does not start");
    }
    other.execute("CREATE TABLE t (a)", &[]).unwrap();
    interrupter.disconnect();
    query.join().unwrap().unwrap_err();
    // This waits for the mutex until the statement has ended.
    check(&mut other, "SELECT locked('')");
}

#[test]
fn a_statement_in_an_extension_times_out() {
    let (_directory, mut cluster) = start(1, "2s");
    let mut client = scene::open(&mut cluster, DATABASE);
    let endless = format!("SELECT locked('{ENDLESS}')");
    let error = client.query(&endless, &[]).unwrap_err();
    assert!(error.to_string().contains("2000 ms"), "{error}");
    check(&mut client, "SELECT locked('')");
}
