//! Upgrades from the last release. `src/bin/upgrade.rs` tries every order, and other releases.

use std::process::Command;
use std::time::Duration;

use ringlite_tests::machine::last_release;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::upgrade::{End, Version, upgrade, upgrade_whole_cluster};
use ringlite_tests::{certificates, process};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

fn version(program: &str, arguments: &[&str]) -> Version {
    Version {
        program: program.to_owned(),
        arguments: arguments.iter().map(|text| (*text).to_owned()).collect(),
    }
}

#[test]
fn from_the_last_release_node_by_node() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let versions = [&version(&last_release(), &[]), &version(PROGRAM, &[])];
    let pauses = upgrade(directory.path(), versions, [1, 0, 2], End::Stopped);
    println!("the longest times without a commit are {pauses:?}");
}

#[test]
fn from_the_last_release_with_two_shards_and_kills() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [older, newer] = [&last_release(), PROGRAM].map(|it| version(it, &["--shards", "2"]));
    upgrade(directory.path(), [&older, &newer], [2, 1, 0], End::Killed);
}

#[test]
fn from_the_last_release_at_an_old_level_with_a_member_gone() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    certificates::make(PROGRAM, directory.path(), &["--host", "127.0.0.1"]);
    let tls = certificates::options(directory.path(), "127.0.0.1");
    let tls = Vec::from_iter(tls.iter().map(String::as_str).chain(["--tls-allow-plain"]));
    let cases = [
        ("9", &tls[..], End::Stopped),
        ("0", &["--shards", "2"], End::Killed),
    ];
    for (level, options, end) in cases {
        let held = [options, &["--format-level-max", level]].concat();
        let versions = [&version(&last_release(), &held), &version(PROGRAM, options)];
        let nodes = tempfile::tempdir_in(directory.path()).unwrap();
        upgrade_whole_cluster(nodes.path(), versions, end);
    }
}

#[test]
fn from_the_last_release_a_sole_voter_does_not_leave_its_old_standby_behind() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let held = ["--format-level-max", "9"];
    let mut nodes = Nodes::start(&last_release(), directory.path(), &held);
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    nodes.stop(0);
    nodes.set_program(PROGRAM);
    nodes.set_arguments(&[]);
    nodes.restart(0);
    wait_until("an exit", || {
        nodes.has_exited(0).then_some(()).ok_or(String::new())
    });
    assert!(nodes.words(0).contains("is below format level 10"));
}

#[test]
fn too_low_a_level_limit_is_rejected_before_the_directory_is_made() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut serve, data) = (Command::new(PROGRAM), directory.path().join("data"));
    serve.arg("serve").arg(&data);
    serve.args(["--listen", "127.0.0.1:0", "--format-level-max", "9"]);
    let finished = process::run(&mut serve, b"", Duration::from_secs(60));
    assert!(finished.refusal().contains("omit --format-level-max"));
    assert!(!data.exists());
}
