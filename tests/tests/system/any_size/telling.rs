//! What operators and other clients hear of long work, how it is stopped, and where its limits are.

use std::thread;

use ringlite::{Client, ClientError, Statements};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::scene;

use super::{PROGRAM, directory, three};

/// It writes page after page, slowly, for ever. Only pages that leave the cache count as progress,
/// and on a busy machine its worker could not fill a large cache within the statement timeout.
const ENDLESS: &str = "PRAGMA cache_size = 2;
                       WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
                       INSERT INTO t SELECT zeroblob(4000) FROM n WHERE i % 200 = 0";

fn fill(table: &str, megabytes: usize) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {megabytes} * 10)
         INSERT INTO {table} SELECT zeroblob(100000) FROM n"
    )
}

fn open(nodes: &Nodes, database: &str) -> Client {
    let mut client = nodes.leader();
    client.open(database).unwrap();
    client
        .execute("CREATE TABLE IF NOT EXISTS t (data)", &[])
        .unwrap();
    client
}

fn refusal<T: std::fmt::Debug>(answer: Result<T, ClientError>) -> String {
    answer.unwrap_err().to_string()
}

fn rows(client: &mut Client) -> i64 {
    scene::integer(client, "SELECT count(*) FROM t")
}

#[test]
fn work_that_gets_on_outlasts_the_time_limit_is_shown_and_can_be_stopped() {
    let directory = directory();
    let nodes = three(
        directory.path(),
        &["--statement-timeout", "2s", "--busy-timeout", "1200ms"],
    );
    let [mut worker, mut other] = [(); 2].map(|()| open(&nodes, "app"));
    let told = nodes.cluster(&["cancel", "app"]);
    assert!(told.refusal().contains("none was cancelled"), "{told:?}");
    thread::scope(|scope| {
        let working = scope.spawn(|| {
            let stopped = refusal(worker.execute(ENDLESS, &[]));
            assert!(stopped.contains("an operator has stopped"), "{stopped}");
        });
        let work = wait_until("long work", || {
            assert!(!working.is_finished(), "it was ended");
            let status = nodes.cluster(&["status"]).succeeded();
            let status: serde_json::Value = serde_json::from_str(&status).unwrap();
            let work = status["long_work"][0].clone();
            (work["seconds"].as_u64() >= Some(3))
                .then_some(work)
                .ok_or(status.to_string())
        });
        assert_eq!([&work["database"], &work["what"]], ["app", "INSERT"]);
        assert!(work["written_bytes"].as_u64() > Some(0), "{work}");
        let held = refusal(other.execute("DELETE FROM t", &[]));
        assert!(
            held.contains("a long INSERT has held") && held.contains("(code 5)"),
            "{held}"
        );
        assert_eq!(rows(&mut other), 0, "readers do not wait");
        nodes.cluster(&["cancel", "app"]).succeeded();
    });
    assert_eq!(rows(&mut worker), 0);

    // So is a transaction between two of its statements.
    worker
        .execute(&format!("BEGIN; {}", fill("t", 20)), &[])
        .unwrap();
    nodes.cluster(&["cancel", "app"]).succeeded();
    other.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
    assert!(refusal(worker.execute("COMMIT", &[])).contains("an operator has stopped"));
    assert_eq!(rows(&mut worker), 1);

    // To read the same pages again and again is no progress.
    worker.execute(&fill("t", 5), &[]).unwrap();
    let in_vain = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
                   INSERT INTO t SELECT 1 FROM n WHERE (SELECT max(hex(data) = i) FROM t)";
    assert!(refusal(worker.execute(in_vain, &[])).contains("--statement-timeout"));

    // Nor is it to write them.
    let mut small = open(&nodes, "small");
    let again = "PRAGMA cache_size = 2;
                 WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)
                 REPLACE INTO t (rowid, data) SELECT i % 2, randomblob(40000) FROM n";
    assert!(refusal(small.execute(again, &[])).contains("--statement-timeout"));
}

#[test]
fn a_transaction_of_the_program_ends_with_an_operator_s_stop_and_with_its_node() {
    let directory = directory();
    let node = ringlite::Node::builder(directory.path()).listen("127.0.0.1:0");
    let node = node.start().unwrap();
    let mut operator = Client::connect_to(&node.listens_at().unwrap().to_string()).unwrap();
    let database = node.database("app").unwrap();
    database.execute("CREATE TABLE t (data)", ()).unwrap();

    let transaction = database.begin().unwrap();
    transaction.execute(&fill("t", 1), ()).unwrap();
    operator.stop_writer("app").unwrap();
    let told = transaction.commit().unwrap_err().to_string();
    assert!(told.contains("an operator has stopped"), "{told}");

    let transaction = database.begin().unwrap();
    transaction.execute(&fill("t", 20), ()).unwrap();
    node.stop().unwrap();
    transaction.commit().unwrap_err();
}

#[test]
fn a_session_with_attached_databases_writes_any_size_in_one_of_them() {
    let directory = directory();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let [mut client, mut other] = ["app", "app.other"].map(|name| open(&nodes, name));
    client.execute("ATTACH 'app.other' AS other", &[]).unwrap();
    client.execute(&fill("other.t", 70), &[]).unwrap();
    let both = format!(
        "BEGIN; INSERT INTO main.t VALUES (1); {}",
        fill("other.t", 70)
    );
    client.execute(&both, &[]).unwrap();
    let refused = refusal(client.execute("COMMIT", &[]));
    assert!(refused.contains("several databases"), "{refused}");
    assert_eq!([rows(&mut client), rows(&mut other)], [0, 700]);
}

#[test]
fn a_thread_of_the_program_commits_any_size_and_it_is_there_after_a_restart() {
    let directory = directory();
    let start = || ringlite::Node::builder(directory.path()).start().unwrap();
    let node = start();
    let database = node.database("app").unwrap();
    let sql = format!("CREATE TABLE t (data); {}", fill("t", 70));
    database.write(|tx| tx.execute_batch(&sql)).unwrap();
    drop(database);
    node.stop().unwrap();
    let node = start();
    let rows = node
        .database("app")
        .unwrap()
        .query("SELECT 1 FROM t", ringlite::params![]);
    assert_eq!(rows.unwrap().iter().count(), 700);
}

#[test]
fn a_new_database_takes_auto_vacuum_at_once() {
    let directory = directory();
    let nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    let schema = "PRAGMA auto_vacuum = INCREMENTAL; CREATE TABLE t (data)";
    client.execute(schema, &[]).unwrap();
    client.execute(&fill("t", 2), &[]).unwrap();
    let mut other = open(&nodes, "app");
    other.execute("DELETE FROM t", &[]).unwrap();
    assert!(scene::integer(&mut other, "PRAGMA page_count") > 400);
    other.execute("PRAGMA incremental_vacuum", &[]).unwrap();
    assert_eq!(scene::integer(&mut other, "PRAGMA page_count"), 3);

    // As in SQLite, one that has a table takes a VACUUM.
    let mut late = open(&nodes, "late");
    late.execute("PRAGMA auto_vacuum = FULL", &[]).unwrap();
    assert_eq!(scene::integer(&mut late, "PRAGMA auto_vacuum"), 0);
}
