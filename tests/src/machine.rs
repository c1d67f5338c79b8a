//! Prerequisites of tests: programs, privileges and kernel features.
//!
//! A test whose prerequisite is missing fails, because it has checked nothing. `tests/run`
//! recognises the message, and reports the test as omitted.

use std::fmt::Display;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

const BEFORE: &str = "this test needs ";
const AFTER: &str = "; `tests/run` installs what it can, and omits the tests that cannot run";

/// Ends a test that cannot run on this machine. `prerequisite` completes "this test needs".
///
/// # Panics
/// Always.
pub fn lacks(prerequisite: impl Display) -> ! {
    let prerequisite = prerequisite.to_string().replace('\n', " ");
    panic!("{BEFORE}{}{AFTER}", prerequisite.trim_end());
}

/// The prerequisite that a test has passed to [`lacks`], according to its output.
pub fn missing_prerequisite(output: &str) -> Option<&str> {
    let mut lines = output.lines();
    lines.find_map(|line| line.strip_prefix(BEFORE)?.strip_suffix(AFTER))
}

/// Ends the test unless all these programs are on the `PATH`.
pub fn require_programs(programs: &[&str]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for program in programs {
        if !std::env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
            lacks(format_args!("the program {program}"));
        }
    }
}

/// The program of the last release. Ends the test unless `tests/released` has built it.
pub fn last_release() -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/released");
    match Command::new(script).arg("--find").output() {
        Ok(found) if found.status.success() => String::from_utf8_lossy(&found.stdout).trim().into(),
        _ => lacks("the last release, which tests/released builds"),
    }
}

/// Ends the test unless it may create and configure mount and network namespaces.
pub fn require_namespaces() {
    require_programs(&["unshare", "mount", "ip"]);
    let mut probe = Command::new("unshare");
    let probed = probe.args(["--mount", "--net", "true"]).output();
    if !probed.is_ok_and(|output| output.status.success()) {
        lacks("root or user namespaces");
    }
}

/// Ends the test unless it may switch users, which root of a user namespace may not.
pub fn require_other_users() {
    let mut probe = Command::new("/bin/true");
    if !probe
        .uid(65_534)
        .status()
        .is_ok_and(|status| status.success())
    {
        lacks("root, to switch to another user");
    }
}
