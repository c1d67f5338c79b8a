//! Voters that have lost entries which they had acknowledged.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringlite::{Client, Value};
use ringlite_tests::nodes::{Nodes, wait_until};
use rustix::process::Signal;

use super::{assert_rows, cluster, lead, session, wait_for_log};

const INSERT: &str = "INSERT INTO t VALUES (randomblob(1000))";

fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    let copied = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(copied.unwrap().success());
}

fn delete_log(nodes: &Nodes, number: usize) {
    let log = nodes.nodes[number].data.join("shard-0/log");
    (log.read_dir().unwrap().flatten()).for_each(|it| fs::remove_file(it.path()).unwrap());
}

/// Commits a row on nodes 0 and 1 only, and kills them. Node 1 gets the file `name` back that it
/// had before that commit.
fn commit_and_roll_back(directory: &Path, name: &str) -> Nodes {
    let mut nodes = cluster(directory, [3, 0, 0], &[]);
    lead(&nodes, 0);
    let (path, older) = (nodes.nodes[1].data.join(name), directory.join("older"));
    nodes.assert_identical("app");
    nodes.signal(1, Signal::STOP);
    copy(&path, &older);
    nodes.signal(1, Signal::CONT);
    nodes.kill(2);
    session(&nodes, "app").execute(INSERT, &[]).unwrap();
    // A later record shows that the row is committed.
    session(&nodes, "other").execute(INSERT, &[]).unwrap();
    nodes.kill(1);
    nodes.kill(0);
    copy(&older, &path);
    nodes
}

/// A busy node saves no durable mark, so its hard state is the one from before the commit.
#[test]
fn a_voter_without_its_log_elects_no_node_that_lacks_its_last_commits() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = commit_and_roll_back(directory.path(), "shard-0/hard-state");
    delete_log(&nodes, 1);
    nodes.restart(1);
    nodes.restart(2);
    wait_for_log(&nodes, 1, "has lost log entries, and waits", 1);
    // Several election timeouts.
    std::thread::sleep(std::time::Duration::from_secs(2));
    nodes.restart(0);
    assert_rows(&nodes, 101);
    nodes.assert_identical("app");

    // Node 1 has repaired its log, and votes again.
    nodes.kill(0);
    session(&nodes, "app").execute(INSERT, &[]).unwrap();
}

/// Only its log has recorded that other nodes have joined.
#[test]
fn the_first_node_of_a_new_cluster_fetches_its_deleted_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    nodes.kill(0);
    delete_log(&nodes, 0);
    nodes.restart(0);
    wait_for_log(&nodes, 0, "the log is repaired", 1);
    lead(&nodes, 0);
    assert_rows(&nodes, 100);
}

/// No manifest has this configuration yet.
#[test]
fn one_of_two_voters_elects_the_other_after_the_loss_of_its_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    let removed = nodes.cluster(&["remove", &nodes.nodes[2].address]);
    nodes.kill(2);
    assert_eq!(nodes.roles(), [2, 0, 0], "{removed:?}");
    session(&nodes, "app").execute(INSERT, &[]).unwrap();
    nodes.kill(1);
    nodes.kill(0);
    delete_log(&nodes, 1);
    nodes.restart(1);
    nodes.restart(0);
    assert_rows(&nodes, 101);
}

#[test]
fn the_voter_with_an_intact_log_is_recovered_if_the_others_have_lost_theirs() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    (0..3).for_each(|number| _ = nodes.stop(number));
    (1..3).for_each(|number| delete_log(&nodes, number));
    (0..3).for_each(|number| nodes.restart(number));
    wait_for_log(&nodes, 1, "run `ringlite recover` on one of those", 1);
    (0..3).for_each(|number| nodes.kill(number));
    nodes.recover(0);
    nodes.restart(0);
    assert_rows(&nodes, 100);
}

#[test]
fn a_node_with_commits_that_its_leader_lacks_stops_and_its_data_can_be_saved() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = commit_and_roll_back(directory.path(), "shard-0");
    nodes.restart(1);
    nodes.restart(2);
    assert_rows(&nodes, 100);
    nodes.restart(0);
    wait_for_log(&nodes, 0, "has committed entries that its leader", 1);
    nodes.kill(0);

    let moved = nodes.add(str::to_owned);
    fs::rename(&nodes.nodes[0].data, &nodes.nodes[moved].data).unwrap();
    nodes.recover(moved);
    nodes.restart(moved);
    let rows = wait_until("the saved rows", || {
        let client = Client::connect_to(&nodes.nodes[moved].address);
        let rows = client.and_then(|mut client| {
            client.open("app")?;
            client.query("SELECT count(*) FROM t", &[])
        });
        rows.map_err(|error| error.to_string())
    });
    assert_eq!(rows.rows, [[Value::Integer(101)]]);
}

#[test]
fn recover_names_the_files_that_it_moves_and_does_not_guess_the_end_of_a_lost_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let shard = nodes.nodes[0].data.join("shard-0");
    fs::write(shard.join("databases/app.bak"), "pages").unwrap();
    fs::remove_file(shard.join("databases/other.sum")).unwrap();
    fs::remove_dir_all(shard.join("log")).unwrap();
    let report = nodes.recover(0).stderr;
    for words in [
        "\"app.bak\" belongs to no database",
        "\"other\" has no checksums",
        "end of the log is unknown",
    ] {
        assert!(report.contains(words), "{report}");
    }
}
