//! The commands of `docs/getting-started.md` succeed, and print what the page shows.

use std::process::Command;

use ringlite_tests::machine;

use super::PROGRAM;
use super::terminal::Terminal;

const PAGE: &str = include_str!("../../../../docs/getting-started.md");
/// Printed after each block of commands.
const SEPARATOR: &str = "-- next block --";
const END: &str = "-- the end --";

/// Each `sh` block of the page, with the `text` block that follows it, if any.
fn steps() -> Vec<(&'static str, &'static str)> {
    let mut steps = Vec::new();
    for block in PAGE.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => steps.push((commands, "")),
            ("text", output) => steps.last_mut().unwrap().1 = output.trim_end(),
            (language, _) => panic!("a block of {language:?} would not be checked"),
        }
    }
    steps
}

/// The page's ports are free in a network namespace, and its nodes end with the PID namespace.
#[test]
fn the_tutorial_works_as_written() {
    machine::require_namespaces();
    machine::require_programs(&["curl"]);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    std::fs::create_dir(directory.path().join("bin")).unwrap();
    std::os::unix::fs::symlink(PROGRAM, directory.path().join("bin/ringlite")).unwrap();
    let steps = steps();
    let mut script = "ip link set lo up; PATH=$PWD/bin:$PATH; trap 'tail *.log' ERR\n".to_owned();
    for (commands, _) in &steps {
        script += &format!("{commands}echo; echo '{SEPARATOR}'\n");
    }
    script += &format!("echo '{END}'");

    let mut command = Command::new("unshare");
    command
        .args(["--net", "--pid", "--mount-proc", "--kill-child"])
        .args(["timeout", "--foreground", "100", "bash", "-ec", &script])
        // A busy machine must not cause elections of its own.
        .envs([("RINGLITE_ELECTION_TIMEOUT", "1s"), ("no_proxy", "*")])
        .current_dir(directory.path());
    let mut terminal = Terminal::open(command);
    terminal.wait_for_text(END);

    let screen = terminal.text();
    let outputs: Vec<&str> = screen.split(SEPARATOR).collect();
    assert_eq!(outputs.len(), steps.len() + 1, "{screen}");
    for ((commands, shown), output) in steps.iter().zip(outputs) {
        assert!(output.contains(shown), "{commands}has printed {output}");
    }
}
