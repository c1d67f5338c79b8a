//! What several nodes in one program log.

use std::io::Write;
use std::sync::{Arc, Mutex};

use ringlite::{Node, Statements};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn each_line_says_from_which_node_it_is() {
    let lines = Lines::default();
    let written = lines.clone();
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::DEBUG)
        .with_ansi(false)
        .with_writer(move || written.clone())
        .finish()
        .with(Targets::new().with_target("ringlite", tracing::Level::DEBUG))
        .init();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = [7, 8].map(|id| {
        let data = directory.path().join(id.to_string());
        Node::builder(data).id(id).start().unwrap()
    });
    for node in &nodes {
        let database = node.database("app").unwrap();
        let create = "CREATE TABLE t (x)";
        database.write(|tx| tx.execute_batch(create)).unwrap();
    }
    nodes.into_iter().for_each(|node| node.stop().unwrap());
    let lines = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    for id in ["node{id=7}: ", "node{id=8}: "] {
        assert!(lines.contains(id), "{lines}");
    }
    for line in lines.lines().filter(|line| !line.contains(" is in memory")) {
        assert!(line.contains("node{id="), "{line}");
    }
}

/// Only the engine's own macros escape and shorten a message.
#[test]
fn the_engine_does_not_use_the_event_macros_of_tracing() {
    let mut folders = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let code = std::fs::read_to_string(&path).unwrap_or_default();
            for level in ["error", "warn", "info", "debug", "trace"] {
                let is_used = code.contains(&format!("tracing::{level}!"));
                assert!(!is_used, "{}: use {level}! of log.rs", path.display());
            }
        }
    }
}
