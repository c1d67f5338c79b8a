//! Reads at the levels `leader` and `local` over the network, by the client and by the shell.

use std::process::Command;
use std::thread;
use std::time::Duration;

use ringlite::{Client, ReadLevel, Value};
use ringlite_tests::nodes::Nodes;
use ringlite_tests::{process, scene};
use rustix::process::Signal;
use serde_json::json;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "app";
const COUNT: &str = "SELECT count(*) AS rows FROM t";

fn shell(address: &str, level: &str, sql: &str) -> process::Finished {
    let arguments = ["shell", address, "--db", DATABASE, "--level", level, sql];
    let limit = Duration::from_secs(60);
    process::run(Command::new(PROGRAM).args(arguments), b"", limit)
}

#[test]
fn followers_answer_at_local_and_send_the_rest_to_the_leader() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut cluster = scene::start(PROGRAM, directory.path(), 3);
    let mut client = scene::open(&mut cluster, DATABASE);
    client
        .execute("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)", &[])
        .unwrap();
    let index_min = client.status().unwrap()["commit_index"].as_u64().unwrap();
    let local = ReadLevel::LOCAL;
    let leader = client.address().to_owned();
    for address in cluster.addresses() {
        let mut node = Client::connect_to(&address).unwrap();
        let level = ReadLevel::Local {
            index_min,
            staleness_max: None,
        };
        let rows = node.query_at(level, DATABASE, COUNT).unwrap().rows;
        assert_eq!(rows, [[Value::Integer(2)]]);
        let said = shell(&address, "local", COUNT).succeeded();
        assert!(
            said.contains("\"rows\": 2") || said.contains("\"rows\":2"),
            "{said}"
        );
        for level in ["local", "leader"] {
            assert_eq!(shell(&address, level, ".tables").succeeded(), "t\n");
            let said = shell(&address, level, ".schema T").succeeded();
            assert_eq!(said, "CREATE TABLE t (a);\n");
            let refused = shell(&address, level, ".dump");
            assert!(refused.refusal().contains("--level"), "{refused:?}");
        }
        let said = shell(&address, "leader", COUNT).succeeded();
        assert!(said.contains('2'), "the shell finds the leader: {said}");
        let written = node.query_at(local, DATABASE, "DELETE FROM t");
        let at_leader = node.query_at(ReadLevel::Leader, DATABASE, COUNT);
        let missing = node.query_at(local, "nowhere", COUNT).unwrap_err();
        assert!(
            missing.to_string().contains("no database named"),
            "{missing}"
        );
        if address == leader {
            let error = written.unwrap_err().to_string();
            assert!(error.contains("cannot write"), "{error}");
            assert_eq!(at_leader.unwrap().rows, [[Value::Integer(2)]]);
            continue;
        }
        for refused in [written, at_leader] {
            let error = refused.unwrap_err();
            assert!(error.is_not_leader(), "{error}");
            assert!(error.to_string().contains(&leader), "{error}");
        }
        let refused = shell(&address, "local", "INSERT INTO t VALUES (3)");
        assert!(refused.refusal().contains("not leader"), "{refused:?}");
    }
}

/// The rollback of its uncommitted write fails the reads that are running.
#[test]
fn a_local_check_finds_no_corruption_while_its_leader_steps_down() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &["--page-cache", "0"]);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    let fill = "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 99999)
                SELECT randomblob(40) AS a FROM n; CREATE INDEX by_a ON t (a)";
    client.execute(fill, &[]).unwrap();
    let address = &nodes.leader().address().to_owned();
    let write_alone = || {
        let mut client = Client::connect_to(address).unwrap();
        client.open(DATABASE).unwrap();
        for follower in (0..3).filter(|it| *it != nodes.at(address)) {
            nodes.signal(follower, Signal::STOP);
            process::wait_until_it_stands_still(nodes.process_of(follower));
        }
        client.execute("INSERT INTO t VALUES (1)", &[]).unwrap_err();
    };
    thread::scope(|scope| {
        let writer = scope.spawn(write_alone);
        while !writer.is_finished() {
            let path = "/db/query?database=app&level=none";
            let results = crate::http::results(address, path, &json!(["PRAGMA integrity_check"]));
            assert_eq!(results[0]["values"], json!([["ok"]]), "{results}");
        }
    });
}
