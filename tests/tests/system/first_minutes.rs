//! What people run first: a node without any settings, and what helps to get further.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::machine;
use ringlite_tests::process::{self, Finished};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(60);

fn run(arguments: &[&str]) -> Finished {
    process::run(Command::new(PROGRAM).args(arguments), b"", LIMIT)
}

/// In a network of its own, where the port is free.
#[test]
fn a_node_without_arguments_serves_this_machine() {
    machine::require_namespaces();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = "ip link set lo up && \"$0\" serve & node=$!
        until echo 'SELECT 6 * 7 AS n;' | \"$0\" shell; do sleep 0.1; done
        \"$0\" cluster status && \"$0\" cluster databases
        kill $node; wait $node; ls";
    let mut command = Command::new("unshare");
    command
        .args(["--net", "sh", "-c", script, PROGRAM])
        .current_dir(directory.path());
    let finished = process::run(&mut command, b"", LIMIT);
    let told = &finished.stdout;
    assert!(
        told.contains("main.db")
            && told.contains("losses_survived")
            && told.contains("42")
            && told.ends_with("ringlite-data\n"),
        "{finished:?}"
    );
}

#[test]
fn a_machine_is_checked() {
    let finished = run(&["check", env!("CARGO_TARGET_TMPDIR")]);
    let findings: Vec<serde_json::Value> = serde_json::from_str(&finished.stdout).unwrap();
    let disk = findings.iter().find(|finding| finding["of"] == "disk");
    assert!(disk.unwrap()["found"].as_str().unwrap().contains("8 KiB"));
    assert!(findings.iter().any(|finding| finding["of"] == "io_uring"));
    let finished = run(&["check", "/dev/null/data"]);
    assert_eq!(finished.code, Some(1));
    assert!(finished.stderr.contains("/dev/null/data"), "{finished:?}");
}

#[test]
fn shells_complete_commands_and_each_has_a_page() {
    let script = run(&["completions", "bash"]).stdout;
    assert!(script.contains("--election-timeout"));
    let checked = process::run(Command::new("bash").arg("-n"), script.as_bytes(), LIMIT);
    assert_eq!(checked.code, Some(0), "{checked:?}");

    let directory = tempfile::tempdir().unwrap();
    let manual = directory.path().join("man1");
    assert_eq!(run(&["manual", manual.to_str().unwrap()]).code, Some(0));
    let page = |name: &str| std::fs::read_to_string(Path::join(&manual, name)).unwrap();
    assert!(page("ringlite.1").contains("serve"));
    assert!(page("ringlite-serve.1").contains("election"));
}
