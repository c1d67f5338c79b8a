//! Cluster-wide settings hold under every leader, and change with a restart that names them.

use ringlite::{Client, Node, Value};
use ringlite_tests::nodes::{Nodes, wait_until};
use serde_json::json;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
/// One of each of two shards.
const DATABASES: [&str; 2] = ["main", "a.db"];

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn wait_for_setting(address: &str, name: &str, wanted: &serde_json::Value) {
    wait_until(&format!("{name} = {wanted}"), || {
        let status = Client::connect_to(address).and_then(|mut node| node.status());
        let status = status.map_err(|error| error.to_string())?;
        let is_set = status["settings"][name] == *wanted;
        is_set.then_some(()).ok_or_else(|| status.to_string())
    });
}

fn assert_foreign_keys(nodes: &Nodes, wanted: i64) {
    for database in DATABASES {
        let rows = wait_until("a session", || {
            let mut client = nodes.leader();
            client.open(database).map_err(|error| error.to_string())?;
            let found = client.query("PRAGMA foreign_keys", &[]);
            Ok(found.map_err(|error| error.to_string())?.rows)
        });
        assert_eq!(rows, [[Value::Integer(wanted)]], "{database}");
    }
}

#[test]
fn voters_stay_under_a_leader_without_the_option_and_change_with_a_restart() {
    let directory = directory();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &["--voters", "4"]);
    nodes.set_arguments(&[]);
    for _ in 0..3 {
        nodes.join();
    }
    nodes.wait_for_roles([4, 0, 0]);
    nodes.stop(0);
    nodes.restart(0);
    for address in nodes.addresses() {
        wait_for_setting(&address, "voters", &json!(4));
    }
    assert_eq!(nodes.roles(), [4, 0, 0]);

    let follower = (nodes.at(nodes.leader().address()) + 1) % 4;
    nodes.stop(follower);
    nodes.set_arguments(&["--voters", "3", "--standbys", "0"]);
    nodes.restart(follower);
    nodes.wait_for_roles([3, 0, 1]);
}

#[test]
fn foreign_keys_stay_off_in_all_shards_after_a_snapshot_and_a_recovery() {
    let directory = directory();
    let small = ["--shards", "2", "--wal-size", "64KiB", "--log-window", "0"];
    let first = [&small[..], &["--foreign-keys", "off"]].concat();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &first);
    assert_foreign_keys(&nodes, 0);
    let mut client = nodes.leader();
    client.open(DATABASES[0]).unwrap();
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    wait_until("a compacted log", || {
        let insert = "INSERT INTO t VALUES (randomblob(100000))";
        client.execute(insert, &[]).unwrap();
        let manifest = std::fs::read(nodes.nodes[0].data.join("shard-0/manifest.a")).unwrap();
        let base = u64::from_le_bytes(manifest[48..56].try_into().unwrap());
        (base > 5).then_some(()).ok_or_else(|| base.to_string())
    });
    nodes.set_arguments(&small);
    let joined = nodes.join();
    wait_for_setting(&nodes.nodes[joined].address, "foreign_keys", &json!(false));
    nodes.assert_identical(DATABASES[0]);
    nodes.stop(joined);
    nodes.kill(0);
    nodes.recover(joined);
    nodes.restart(joined);
    assert_foreign_keys(&nodes, 0);

    nodes.stop(joined);
    nodes.set_arguments(&["--foreign-keys", "on"]);
    nodes.restart(joined);
    assert_foreign_keys(&nodes, 1);
}

#[test]
fn an_embedded_node_applies_and_stores_the_setting_before_its_first_statement() {
    let directory = directory();
    for (option, wanted) in [(Some(false), 0), (None, 0), (Some(true), 1), (None, 1)] {
        let builder = Node::builder(directory.path()).shards(2);
        let builder = option
            .into_iter()
            .fold(builder, |it, on| it.foreign_keys(on));
        let node = builder.start().unwrap();
        for name in DATABASES {
            let database = node.database(name).unwrap();
            let rows = database.query("PRAGMA foreign_keys", ()).unwrap();
            let found: i64 = rows.first().unwrap().get(0).unwrap();
            assert_eq!(found, wanted, "{option:?} {name}");
        }
        node.stop().unwrap();
    }
}
