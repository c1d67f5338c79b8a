//! Data go in and come out unchanged: dumps, CSV, and the shell as the docs show it.

mod dumps;
mod first_steps;
mod imports;
mod pages;
mod status;
mod terminal;
mod tutorial;
mod values;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::process::{self, Finished};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(120);

/// A node, and a directory in which programs run.
struct Desk {
    node: LoneNode,
    directory: tempfile::TempDir,
}

impl Desk {
    fn new() -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut node = LoneNode::spawn(&[PROGRAM, "serve"], &directory.path().join("node"), 0);
        node.wait_until_it_serves().unwrap();
        Self { node, directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), bytes).unwrap();
    }

    /// A line for the system's shell, in which `$R` is the program and `$A` the node.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["-o", "pipefail", "-ec", line])
            .current_dir(self.directory.path())
            .envs([("R", PROGRAM), ("A", self.node.address())]);
        command
    }

    fn run(&self, line: &str) -> Finished {
        process::run(&mut self.command(line), b"", LIMIT)
    }

    /// Runs a script in `main.db`, with results as sqlite3 prints them.
    fn script(&self, script: &str) -> Finished {
        let mut shell = self.command("$R shell $A --format list");
        process::run(&mut shell, script.as_bytes(), LIMIT)
    }
}

/// Asserts that a program has failed with all these words.
#[track_caller]
fn assert_told(finished: &Finished, words: &[&str]) {
    let has_all = words.iter().all(|word| finished.stderr.contains(word));
    assert!(finished.code == Some(1) && has_all, "{finished:?}");
}

#[test]
fn commands_do_what_they_do_in_sqlite3() {
    let desk = Desk::new();
    desk.write(
        "my file.sql",
        "CREATE TABLE axb (c); CREATE INDEX i ON axb (c)",
    );
    let script = "CREATE TABLE a_b (c);\n.read 'my file.sql'\n\
        .tab ax%\n.indexes axb\n.schema a_b\n\
        .once one.csv\n.mode csv\n.headers off\n.separator ;\nSELECT 1, 'a;b';\n\
        .parameter set :n -2\n.parameter set $t it's\n.nullvalue ?\nSELECT 1-:n, $t, ':n', :none;\n\
        .output all.sql\n.mode insert t\nSELECT 1;\nSELECT x'00';\n.output\n\
        .backup copy.db\nDROP TABLE axb;\n.restore copy.db\n.tables\n";
    let printed = desk.script(script).succeeded();
    let printed: Vec<_> = printed
        .lines()
        .filter(|line| !line.contains(".db: "))
        .collect();
    let expected = [
        "axb",
        "i",
        "CREATE TABLE a_b (c);",
        "3;it's;:n;?",
        "a_b",
        "axb",
    ];
    assert_eq!(printed, expected);
    assert_eq!(
        desk.run("cat one.csv all.sql").succeeded(),
        "1;\"a;b\"\nINSERT INTO \"t\" VALUES(1);\nINSERT INTO \"t\" VALUES(x'00');\n"
    );
    for (command, nearest) in [
        (".open x.db", "--db"),
        (".tabels", "there is .tables"),
        (".mode tcl", "markdown"),
        (".once", "usage: .once FILE"),
        (".import one.csv", "<TABLE>"),
        (".read copy.db", "ringlite restore"),
    ] {
        assert_told(&desk.script(command), &[nearest]);
    }
}
