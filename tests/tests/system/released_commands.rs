//! Every command and option of a released version is still accepted.
//!
//! `engine/cli/src/tests.rs` checks that each former name has the effect of the documented one.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::process;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
/// One line for each command: its words, then its own options.
const RELEASED: [&str; 3] = [
    include_str!("../../testdata/1d1f9ef/options.txt"),
    include_str!("../../testdata/19d996e/options.txt"),
    include_str!("../../testdata/41da8851/options.txt"),
];

/// With `--help` at the end, nothing runs.
fn is_accepted(words: &[&str]) -> bool {
    let mut command = Command::new(PROGRAM);
    let command = command.args(words).arg("--help");
    let finished = process::run(command, b"", Duration::from_secs(60));
    // An option may take `--help` as its value, or miss its value.
    let is_about_value = |text| finished.stderr.contains(text);
    finished.code == Some(0) || is_about_value(" required") || is_about_value("value '--help'")
}

#[test]
fn released_commands_and_options_are_accepted() {
    assert!(!is_accepted(&["serve", "--no-such-option"]));
    assert!(!is_accepted(&["cluster", "no-such-command"]));
    let lines: BTreeSet<_> = RELEASED.into_iter().flat_map(str::lines).collect();
    for line in lines {
        let (options, command): (Vec<_>, Vec<_>) =
            line.split(' ').partition(|word| word.starts_with('-'));
        assert!(is_accepted(&command), "{command:?}");
        for option in options {
            let words = [&command[..], &[option]].concat();
            assert!(is_accepted(&words), "{words:?}");
        }
    }
}
