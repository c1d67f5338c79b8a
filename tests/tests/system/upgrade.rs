//! An upgrade as `src/bin/upgrade.rs` does it with a released version. Here the older version is
//! this one, told to understand no more than that.

use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::upgrade::{End, Version, upgrade};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

fn version(arguments: &[&str]) -> Version {
    Version {
        program: PROGRAM.to_owned(),
        arguments: arguments.iter().map(|text| (*text).to_owned()).collect(),
    }
}

#[test]
fn older_nodes_can_come_back_until_the_last_one_is_upgraded() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let versions = [&version(&["--format-level-max", "0"]), &version(&[])];
    let pauses = upgrade(directory.path(), versions, [1, 0, 2], End::Stopped);
    println!("the longest times without a commit are {pauses:?}");
}

#[test]
fn all_shards_of_all_nodes_reach_the_same_level() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let older = version(&["--shards", "2", "--format-level-max", "0"]);
    let newer = version(&["--shards", "2"]);
    upgrade(directory.path(), [&older, &newer], [2, 1, 0], End::Killed);
}

#[test]
fn a_level_limit_that_comes_too_late_is_named_as_the_cause() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &[]);
    nodes.leader().open("main").unwrap();
    nodes.set_arguments(&["--format-level-max", "9"]);
    let expect_advice = |nodes: &Nodes, number, advice: &str| {
        let words = wait_until("advice", || {
            let words = nodes.words(number);
            words.contains(advice).then(|| words.clone()).ok_or(words)
        });
        assert!(!words.contains("ringlite recover"), "{words}");
    };
    let newcomer = nodes.join();
    expect_advice(&nodes, newcomer, "raise its --format-level-max");
    nodes.stop(0);
    nodes.restart(0);
    expect_advice(&nodes, 0, "raise --format-level-max");
}
