//! Linearizable reads on followers, positions, and read replicas.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite::{Client, Position, ReadLevel};
use ringlite_node::local_cluster::Launch;
use ringlite_tests::netns::Network;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::proxy::Proxy;
use ringlite_tests::{process, scene};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Answer, PROGRAM, TIMEOUT, ask, leader_and_follower, one_node, results, three_nodes};

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn value(&self) -> Value {
        self.json()["results"][0]["values"][0][0].clone()
    }
}

fn post(address: &str, path: &str, sql: &str) -> Answer {
    ask(address, "POST", path, &json!([sql]).to_string())
}

/// Runs a write, and returns its position.
fn write(address: &str, sql: &str) -> String {
    let written = post(address, "/db/execute", sql);
    assert_eq!(written.json()["results"][0].get("error"), None);
    written.header("x-ringlite-position").unwrap().to_owned()
}

/// Repeats a read until the node serves it itself. A slow machine makes it forward some.
fn read_own_copy(address: &str, path: &str, sql: &str, expected: &Value) {
    wait_until("the node reads its own copy", || {
        let read = post(address, path, sql);
        assert_eq!(read.value(), *expected, "{path}: {read:?}");
        let is_own = read.header("x-rqlite-served-by") == Some(address);
        is_own.then_some(()).ok_or(read.head)
    });
}

#[test]
fn a_follower_serves_the_newest_data_and_schema_itself() {
    let (_directory, nodes) = three_nodes();
    let (leader, follower) = leader_and_follower(&nodes);
    let leader = &nodes.nodes[leader].address;
    let paths = [
        "/db/query",
        "/db/query?level=linearizable",
        "/db/query?level=strong&transaction",
        "/db/request?level=weak",
        "/db/query?level=auto",
    ];
    for (number, path) in paths.iter().enumerate() {
        write(
            leader,
            &format!("CREATE TABLE t{number} AS SELECT {number}"),
        );
        let sql = format!("SELECT * FROM t{number}");
        read_own_copy(&follower, path, &sql, &json!(number));
    }
    let script = "WITH n AS (SELECT 7) INSERT INTO t0 SELECT * FROM n RETURNING *";
    assert_eq!(post(&follower, "/db/request", script).value(), json!(7));
    assert_eq!(
        post(&follower, "/db/query?redirect", "SELECT 1").status,
        301
    );
    let metrics = ask(&follower, "GET", "/debug/vars", "").json();
    assert!(metrics["ringlite_follower_reads_total"][0]["value"].as_f64() >= Some(5.0));
}

#[test]
fn a_name_means_the_database_that_has_it_after_the_wait() {
    let (_directory, nodes) = three_nodes();
    let (_, follower) = leader_and_follower(&nodes);
    for number in 0..10 {
        let mut client = nodes.leader();
        client.open("again").unwrap();
        let create = format!("CREATE TABLE t AS SELECT {number}");
        client.execute(&create, &[]).unwrap();
        let path = "/db/query?database=again";
        read_own_copy(&follower, path, "SELECT * FROM t", &json!(number));
        nodes.leader().drop_database("again").unwrap();
        assert_eq!(
            post(&follower, path, "SELECT * FROM t").value(),
            Value::Null
        );
    }
}

#[test]
fn large_results_do_not_cross_the_network() {
    let network = Network::new(2);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut launch = Launch::program(PROGRAM).with_arguments(scene::STEADY);
    launch.addresses = (1..=2).map(|host| network.address(host)).collect();
    launch.wrappers = (1..=2).map(|host| network.wrapper(host)).collect();
    network.on(0, || {
        let mut cluster = scene::launch_nodes(directory.path(), 2, launch);
        let host = scene::leader_of(&mut cluster) % 2 + 1;
        let follower = network.address(host);
        let create = "CREATE TABLE t AS SELECT hex(randomblob(500000))";
        write(&follower, create);
        let expected = post(&follower, "/db/query", "SELECT * FROM t").value();
        assert_eq!(expected.as_str().map(str::len), Some(1_000_000));
        read_own_copy(&follower, "/db/query", "SELECT * FROM t", &expected);
        let before = network.received_bytes(host);
        network.on(host, || {
            for _ in 0..10 {
                let read = post(&follower, "/db/query", "SELECT * FROM t");
                assert!(read.value() == expected);
            }
        });
        let received = network.received_bytes(host) - before;
        println!("{received} bytes for ten results of 1 MB");
        assert!(received < 500_000, "{received}");
    });
}

#[test]
fn a_position_is_read_anywhere_and_then_without_a_leader() {
    let (_directory, nodes) = three_nodes();
    let addresses = nodes.addresses();
    write(&addresses[0], "CREATE TABLE t AS SELECT 0 AS a");
    let mut last = String::new();
    for number in 1..=9 {
        let update = format!("UPDATE t SET a = {number}");
        last = write(&addresses[number % 3], &update);
        let path = format!("/db/query?level=none&after={last}");
        let read = post(&addresses[number / 3 % 3], &path, "SELECT a FROM t");
        assert_eq!(read.value(), json!(number), "{read:?}");
    }
    let (_, follower) = leader_and_follower(&nodes);
    let path = format!("/db/query?after={last}&timeout=50ms");
    read_own_copy(
        &follower,
        &path.replace("50ms", "9s"),
        "SELECT a FROM t",
        &json!(9),
    );
    write(&addresses[0], "CREATE TABLE newer (a)");
    let insert = "WITH n AS (SELECT 7) INSERT INTO newer SELECT * FROM n RETURNING *";
    let written = post(
        &follower,
        &format!("/db/request?queue&after={last}"),
        insert,
    );
    assert_eq!(written.value(), json!(7), "{written:?}");
    assert!(written.header("x-ringlite-position").is_some());
    for other in addresses.iter().filter(|at| **at != follower) {
        nodes.signal(nodes.at(other), Signal::KILL);
    }
    assert_eq!(post(&follower, &path, "SELECT a FROM t").value(), json!(9));
    let level = ReadLevel::After(last.parse().unwrap());
    let mut client = Client::connect_to(&follower).unwrap();
    let rows = client.query_at(level, "main.db", "SELECT a FROM t");
    assert_eq!(rows.unwrap().rows, [[ringlite::Value::Integer(9)]]);
    // This node cannot know what a later position includes.
    let later = post(&follower, &path.replace("&", "000&"), "SELECT a FROM t");
    assert_eq!(later.status, 503, "{later:?}");
}

#[test]
fn a_position_of_another_log_is_rejected() {
    let (_directory, nodes, address) = one_node();
    let position = write(&address, "CREATE TABLE t (a)");
    let mut client = nodes.leader();
    client.open("main.db").unwrap();
    client.execute("INSERT INTO t VALUES (1)", &[]).unwrap();
    let (older, newer) = (
        position.parse::<Position>().unwrap(),
        client.position().unwrap(),
    );
    assert!(newer.cluster() == older.cluster() && newer.index() > older.index());
    for (wrong, words) in [
        ("1-0-1".to_owned(), "another cluster"),
        (position.replace("-0-", "-1-"), "another shard"),
        ("17".to_owned(), "the position is invalid"),
    ] {
        let read = post(&address, &format!("/db/query?after={wrong}"), "SELECT 1");
        assert!(
            read.status == 400 && read.text().contains(words),
            "{read:?}"
        );
    }
}

fn replica_status(nodes: &Nodes) -> Option<Value> {
    let mut members = nodes.members().into_iter();
    members.find(|member| member["read_replica"] == true)
}

#[test]
fn a_read_replica_never_votes_and_never_becomes_a_spare() {
    let (_directory, mut nodes, leader) = one_node();
    write(&leader, "CREATE TABLE t AS SELECT 1");
    // The cluster wants two more voters, and no standby.
    nodes.set_arguments(&[
        "--read-replica",
        "--standbys",
        "0",
        "--voter-gone-after",
        "2s",
    ]);
    let replica = nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    let address = nodes.nodes[replica].address.clone();
    read_own_copy(&address, "/db/query", "SELECT * FROM t", &json!(1));
    let id = replica_status(&nodes).unwrap()["id"].to_string();
    for role in ["voter", "spare", "auto"] {
        let assigned = nodes.cluster(&["assign", &id, role]);
        assert!(
            assigned.refusal().contains("is a read replica"),
            "{assigned:?}"
        );
    }
    nodes.set_arguments(&[]);
    for _ in 0..3 {
        nodes.join();
    }
    nodes.wait_for_roles([3, 1, 1]);
    // The cluster remembers it.
    nodes.stop(replica);
    nodes.restart(replica);
    nodes.kill(nodes.at(&leader));
    wait_until("the spare replaces the voter", || {
        let members = nodes.members();
        let mut voters = members.iter().filter(|member| member["role"] == "voter");
        let is_replaced = nodes.roles()[0] == 3 && voters.all(|it| it["address"] != *leader);
        is_replaced.then_some(()).ok_or(format!("{members:?}"))
    });
    assert_eq!(replica_status(&nodes).unwrap()["role"], "standby");
    write(&address, "UPDATE t SET \"1\" = 2");
    read_own_copy(&address, "/db/query", "SELECT * FROM t", &json!(2));

    nodes.stop(replica);
    nodes.set_arguments(&["--read-replica=false"]);
    nodes.restart(replica);
    wait_until("an ordinary member", || {
        replica_status(&nodes).map_or(Ok(()), |status| Err(status.to_string()))
    });
}

#[test]
fn a_distant_read_replica_serves_reads_and_delays_no_commit() {
    let (_directory, mut nodes, leader) = one_node();
    write(&leader, "CREATE TABLE t AS SELECT 0 AS a");
    nodes.set_arguments(&["--read-replica"]);
    let mut proxy = None;
    let replica = nodes.add(|listen| proxy.insert(Proxy::before(listen)).address.clone());
    nodes.join_as(replica);
    nodes.wait_for_roles([1, 1, 0]);
    proxy.unwrap().delay(Duration::from_millis(150));
    let (near, far) = (&nodes.nodes[replica].listen, &nodes.nodes[replica].address);
    for number in 1..=3 {
        write(&leader, &format!("UPDATE t SET a = {number}"));
        wait_until("the replica reads its own copy", || {
            let read = post(near, "/db/query", "SELECT a FROM t");
            assert_eq!(read.value(), json!(number));
            let is_own = read.header("x-rqlite-served-by") == Some(far);
            is_own.then_some(()).ok_or(read.head)
        });
    }
    nodes.signal(replica, Signal::STOP);
    results(&leader, "/db/execute", &json!(["DELETE FROM t"]));
}

#[test]
fn a_node_that_cannot_be_a_read_replica_says_why() {
    let (directory, mut nodes) = three_nodes();
    let serve = |data: &Path, more: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.arg("serve").arg(data).arg("--read-replica");
        process::run(command.args(more), b"", TIMEOUT)
    };
    let new = directory.path().join("new");
    assert!(
        serve(&new, &["--listen", "127.0.0.1:0"])
            .refusal()
            .contains("needs --join")
    );
    let (leader, follower) = leader_and_follower(&nodes);
    let (voter, seed) = (nodes.at(&follower), nodes.nodes[leader].address.clone());
    let weighted = serve(
        &new,
        &["--listen", "127.0.0.1:0", "--join", &seed, "--weight", "1"],
    );
    assert!(weighted.refusal().contains("--weight"), "{weighted:?}");
    nodes.stop(voter);
    let more = ["--join", &seed, "--listen", &follower];
    let halted = serve(&nodes.nodes[voter].data, &more);
    assert_ne!(halted.code, Some(0));
    assert!(
        halted.stderr.contains("assign it the role standby"),
        "{halted:?}"
    );
}
