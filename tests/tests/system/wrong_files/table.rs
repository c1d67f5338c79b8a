//! Checks the fault model's tables: what a node does if one of its files is missing or replaced.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringlite::Client;
use ringlite_tests::nodes::{Nodes, wait_until};

use super::{add_rows, cluster, lead};

const FAULT_MODEL: &str = include_str!("../../../../docs/concepts/fault-model.md");
/// The name of each row, and how the paths of its files end.
const FILES: [(&str, &[&str]); 8] = [
    ("`identity`", &["/identity"]),
    ("`hard-state`", &["/hard-state"]),
    ("one manifest", &["/manifest.a"]),
    ("both manifests", &["/manifest.a", "/manifest.b"]),
    ("all log segments", &[".seg"]),
    ("`NAME`", &["/app"]),
    ("`NAME.sum`", &["/app.sum"]),
    ("`NAME` and `NAME.sum`", &["/app", "/app.sum"]),
];
const MISTAKES: [&str; 4] = ["missing", "truncated", "older", "foreign"];

fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    let status = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(status.unwrap().success());
}

fn copy_file(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap();
}

/// The files of a data directory whose paths have one of these endings.
fn files_in(data: &Path, endings: &[&str]) -> Vec<PathBuf> {
    let directories = ["", "shard-0", "shard-0/log", "shard-0/databases"];
    let entries = directories.map(|it| fs::read_dir(data.join(it)).unwrap());
    let paths = entries.into_iter().flatten().map(|it| it.unwrap().path());
    let has_ending = |path: &PathBuf| {
        endings
            .iter()
            .any(|it| path.to_str().unwrap().ends_with(it))
    };
    let mut paths = Vec::from_iter(paths.filter(has_ending));
    paths.sort();
    paths
}

/// The directories that the mistakes `older` and `foreign` copy from are in `copies`.
fn make_mistake(data: &Path, endings: &[&str], mistake: &str, copies: &Path) {
    let source = copies.join(mistake);
    for ending in endings {
        for path in files_in(data, &[ending]) {
            let bytes = fs::read(&path).unwrap();
            fs::remove_file(&path).unwrap();
            match mistake {
                "truncated" => fs::write(&path, &bytes[..100]).unwrap(),
                // Under its own number, a segment could precede the log, and would not be read.
                "foreign" => copy_file(&files_in(&source, &[ending])[0], &path),
                _ => {}
            }
        }
    }
    if mistake == "older" {
        for path in files_in(&source, endings) {
            copy_file(&path, &data.join(path.strip_prefix(&source).unwrap()));
        }
    }
}

/// Starts a node, and waits until it has stopped, or has read all pages of its database.
fn outcome(nodes: &mut Nodes, number: usize, right: &str, index_min: u64) -> &'static str {
    nodes.restart(number);
    let outcome = wait_until("an outcome", || {
        if nodes.has_exited(number) {
            return Ok("stops");
        }
        let client = Client::connect_to(&nodes.nodes[number].address);
        match client.and_then(|mut it| it.digest("app", index_min)) {
            Ok(found) if found.digest == right => Ok("recovers"),
            Ok(_) => Ok("loses data"),
            Err(error) => Err(format!("{error}: {}", nodes.words(number))),
        }
    });
    nodes.kill(number);
    outcome
}

fn check_table(voters: usize) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (copies, number) = (directory.path(), voters - 1);
    let other = tempfile::tempdir_in(copies).unwrap();
    let mut foreign = cluster(other.path(), [1, 0, 0], &[]);
    foreign.stop(0);
    copy(&foreign.nodes[0].data, &copies.join("foreign"));

    let mut nodes = cluster(copies, [voters, 0, 0], &["--election-timeout", "10s"]);
    let data = nodes.nodes[number].data.clone();
    nodes.stop(number);
    copy(&data, &copies.join("older"));
    nodes.restart(number);
    if voters > 1 {
        // The older copy has an earlier term, as on a single node.
        lead(&nodes, 1);
    }
    add_rows(&nodes, "app");
    let right = nodes.leader().digest("app", 0).unwrap();
    nodes.stop(number);
    copy(&data, &copies.join("right"));

    let mut table = String::new();
    for (name, endings) in FILES {
        let outcomes = MISTAKES.map(|mistake| {
            copy(&copies.join("right"), &data);
            make_mistake(&data, endings, mistake, copies);
            outcome(&mut nodes, number, &right.digest, right.applied)
        });
        writeln!(table, "| {name} | {} |", outcomes.join(" | ")).unwrap();
    }
    assert!(FAULT_MODEL.contains(&table), "the outcomes are:\n{table}");
}

#[test]
fn of_a_single_node() {
    check_table(1);
}

#[test]
fn of_one_voter_of_three() {
    check_table(3);
}
