//! Golden traces: the scripts in `raft/testdata/traces`, with a cluster's complete output for them.
//!
//! A script is a list of commands, each followed by `----` and its output, up to an empty line.
//! Lines that begin with `#` are comments. `RAFT_WRITE_GOLDEN=1 cargo test -p ringlite-raft --test
//! traces` rewrites the output; review the diff before keeping it.

mod cluster;
mod show;

use cluster::Cluster;
use std::path::Path;

fn run_script(script: &str) -> String {
    let mut cluster = Cluster::default();
    let mut out = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        out += line;
        out += "\n";
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if lines.next_if(|line| *line == "----").is_some() {
            while lines.next_if(|line| !line.is_empty()).is_some() {}
        }
        let output = cluster
            .run(line)
            .unwrap_or_else(|error| panic!("the command \"{line}\": {error}"));
        out += "----\n";
        out += &output;
    }
    out
}

#[test]
fn every_trace_is_as_written() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/traces");
    let items = std::fs::read_dir(folder).expect("a folder");
    let mut paths: Vec<_> = items.map(|item| item.expect("an item").path()).collect();
    paths.sort();
    assert!(paths.len() >= 11, "only {} traces were found", paths.len());
    for path in paths {
        let script = std::fs::read_to_string(&path).expect("a readable file");
        let name = path.file_name().expect("a name").display().to_string();
        println!("{name}");
        let found = run_script(&script);
        if std::env::var_os("RAFT_WRITE_GOLDEN").is_some() {
            std::fs::write(&path, found).expect("a writable file");
            continue;
        }
        for (number, (found, wanted)) in found.lines().zip(script.lines()).enumerate() {
            assert_eq!(found, wanted, "line {} of {name}", number + 1);
        }
        assert_eq!(found.lines().count(), script.lines().count(), "{name}");
    }
}
