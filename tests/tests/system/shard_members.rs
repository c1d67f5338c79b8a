//! Changes of members that concern more than the first shard.

use ringlite::{Client, shard_of};
use ringlite_protocol::Request;
use ringlite_tests::nodes::{Nodes, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// The leaders of both shards, as the leader of the first knows them.
fn leaders(nodes: &Nodes) -> Result<[Value; 2], String> {
    let status = nodes.leader().status().map_err(|it| it.to_string())?;
    let leaders = [0, 1].map(|shard| status["shards"][shard]["leader"].clone());
    let are_spread = !leaders.contains(&Value::Null) && leaders[0] != leaders[1];
    are_spread.then_some(leaders).ok_or(status.to_string())
}

#[test]
fn a_node_that_becomes_a_spare_gives_up_the_shard_that_it_leads() {
    let directory = directory();
    let both = ["--shards", "2", "--election-timeout", "500ms"];
    let first = [&both[..], &["--spread"]].concat();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &first);
    nodes.set_arguments(&both);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let [_, second] = wait_until("spread leaders", || leaders(&nodes));
    let address = second["address"].as_str().unwrap();
    nodes.cluster(&["assign", address, "spare"]).succeeded();
    let status = Client::connect_to(address).unwrap().status().unwrap();
    assert_ne!(status["shards"][1]["role"], "leader", "{status}");
}

#[test]
fn a_node_cannot_join_unless_it_allows_the_databases_of_every_shard() {
    let directory = directory();
    let nodes = Nodes::start(PROGRAM, directory.path(), &["--shards", "2"]);
    let names = (0..).map(|number| format!("db{number}"));
    for name in names.filter(|name| shard_of(name, 2) == 1).take(17) {
        wait_until("a database", || {
            nodes.leader().open(&name).map_err(|it| it.to_string())
        });
    }
    // This node allows 16 databases in each of the two shards.
    let join = Request::Join {
        id: 0,
        incarnation: 1,
        failure_domain: 0,
        weight: 0,
        shards: 0,
        address: "127.0.0.1:1".into(),
        was_member: false,
        databases_max: 32,
        format_level_max: 10,
    };
    let error = nodes.leader().join(&join).unwrap_err().to_string();
    assert!(error.contains("allows 16 databases"), "{error}");
}
