//! The asynchronous network client against real nodes.

use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use futures_lite::StreamExt as _;
use futures_lite::future::{block_on, poll_once};
use ringlite::{AsyncClient, Error, TlsFiles};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::{certificates, process};
use rustix::process::Signal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                       SELECT i FROM n";

fn cluster(directory: &std::path::Path, arguments: &[&str]) -> Nodes {
    let mut nodes = Nodes::start(PROGRAM, directory, arguments);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    nodes
}

#[test]
fn a_write_commits_once_although_its_leader_freezes() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = cluster(directory.path(), &[]);
    block_on(async {
        // It knows only the node that will freeze.
        let leader = nodes.leader().address().to_owned();
        let mut client = AsyncClient::connect(std::slice::from_ref(&leader), "app")
            .await
            .unwrap();
        client
            .execute_batch("CREATE TABLE t (n); PRAGMA recursive_triggers = 1")
            .await
            .unwrap();
        let (mut lost, mut reader) = (client.new_session(), client.new_session());
        lost.execute_batch("BEGIN; INSERT INTO t VALUES (0)")
            .await
            .unwrap();
        let mut batches = reader.query_stream(NUMBERS, ()).unwrap();
        assert!(batches.try_next().await.unwrap().is_some());

        nodes.signal(nodes.at(&leader), Signal::STOP);
        client
            .execute("INSERT INTO t VALUES (?)", [1])
            .await
            .unwrap();
        // Its socket still has the first attempt.
        nodes.signal(nodes.at(&leader), Signal::CONT);
        let error = lost
            .execute("INSERT INTO t VALUES (2)", ())
            .await
            .unwrap_err();
        assert!(
            matches!(error, Error::NotLeader { .. }) && !lost.in_transaction(),
            "{error}"
        );
        let error = batches.try_next().await.unwrap_err();
        assert!(matches!(error, Error::NotLeader { .. }), "{error}");
        nodes.assert_identical("app");
        let sql = "SELECT n, recursive_triggers FROM t, pragma_recursive_triggers";
        assert_eq!(
            lost.query_as::<(i64, bool)>(sql, ()).await.unwrap(),
            [(1, true)]
        );
    });
}

#[test]
fn sessions_are_independent_and_dropping_one_releases_its_lock() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = cluster(directory.path(), &["--shards", "2", "--spread"]);
    for database in ["main.db", "a.db"] {
        block_on(async {
            let mut client = AsyncClient::connect(&nodes.addresses(), database)
                .await
                .unwrap();
            client.execute("CREATE TABLE t (n)", ()).await.unwrap();
            let mut holder = client.new_session();
            holder
                .execute_batch("BEGIN; INSERT INTO t VALUES (1)")
                .await
                .unwrap();
            let endless = format!("SELECT max(i) FROM ({NUMBERS})");
            assert!(poll_once(pin!(holder.query(&endless, ()))).await.is_none());
            drop(holder);
            client
                .execute("INSERT INTO t VALUES (2)", ())
                .await
                .unwrap();
            assert_eq!(
                client.query_as::<i64>("SELECT n FROM t", ()).await.unwrap(),
                [2]
            );
        });
    }
}

#[test]
fn a_user_has_only_its_permissions() {
    const USERS: &str = r#"[{"username": "reader", "password": "secret-1", "perms": ["query"]},
        {"username": "admin", "password": "secret-2", "perms": ["all"]}]"#;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = directory.path();
    certificates::make(PROGRAM, path, &["--host", "127.0.0.1"]);
    let options = certificates::options(path, "127.0.0.1");
    let nodes = Nodes::start(
        PROGRAM,
        path,
        &Vec::from_iter(options.iter().map(String::as_str)),
    );
    std::fs::write(path.join("auth.json"), USERS).unwrap();
    let mut import = Command::new(PROGRAM);
    import
        .current_dir(path)
        .args(["user", "import", &nodes.nodes[0].address]);
    import.args(["auth.json", "--tls-ca", "ca.pem"]);
    process::run(&mut import, b"", Duration::from_secs(120)).succeeded();
    let (addresses, files) = (nodes.addresses(), TlsFiles::trusting(path.join("ca.pem")));
    let connect = async |files| AsyncClient::connect_with_tls(&addresses, "app", &files).await;
    block_on(async {
        let mut admin = connect(files.clone().with_password("admin", "secret-2"))
            .await
            .unwrap();
        let large = "CREATE TABLE t AS SELECT zeroblob(3000000) AS b";
        admin.execute(large, ()).await.unwrap();
        let mut reader = connect(files.clone().with_password("reader", "secret-1"))
            .await
            .unwrap();
        let blobs: Vec<Vec<u8>> = reader.query_as("SELECT b FROM t", ()).await.unwrap();
        admin
            .execute("INSERT INTO t VALUES (?)", [&blobs[0]])
            .await
            .unwrap();
        let denied = reader.execute("DELETE FROM t", ()).await.unwrap_err();
        assert_eq!(denied.code(), rusqlite::ffi::SQLITE_AUTH, "{denied}");
        wait_until("the denial in the log", || {
            let log = nodes.words(0);
            log.contains("\"reader\" from 127.0.0.1 is refused")
                .then_some(())
                .ok_or(log)
        });
        let wrong = connect(files.clone().with_password("admin", "guess"))
            .await
            .unwrap_err();
        assert!(
            wrong.to_string().contains("wrong user name or password"),
            "{wrong}"
        );
        connect(files).await.unwrap_err();
    });
}

#[test]
fn a_dropped_call_does_not_hide_the_end_of_its_transaction() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = [
        "--idle-transaction-timeout",
        "100ms",
        "--busy-timeout",
        "60s",
    ];
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &arguments);
    block_on(async {
        let mut client = AsyncClient::connect(&nodes.addresses(), "app")
            .await
            .unwrap();
        let mut other = client.new_session();
        client
            .execute_batch("CREATE TABLE t (n); BEGIN; INSERT INTO t VALUES (1)")
            .await
            .unwrap();
        other.execute("INSERT INTO t VALUES (2)", ()).await.unwrap();
        // The leader has rolled the transaction back, and reports that to this call.
        let is_dropped = poll_once(pin!(client.query("SELECT 1", ())))
            .await
            .is_none();
        if is_dropped {
            client
                .execute("INSERT INTO t VALUES (3)", ())
                .await
                .unwrap_err();
        }

        client
            .execute_batch("BEGIN; INSERT INTO t VALUES (4)")
            .await
            .unwrap();
        let mut batches = client.query_stream(NUMBERS, ()).unwrap();
        batches.try_next().await.unwrap();
        nodes.kill(0);
        nodes.restart(0);
        assert_eq!(
            other.query_as::<i64>("SELECT n FROM t", ()).await.unwrap(),
            [2]
        );
        drop(batches);
        let error = client
            .execute("INSERT INTO t VALUES (5)", ())
            .await
            .unwrap_err();
        assert!(error.is_retryable(), "{error}");
        assert_eq!(
            client.query_as::<i64>("SELECT n FROM t", ()).await.unwrap(),
            [2]
        );
    });
}
