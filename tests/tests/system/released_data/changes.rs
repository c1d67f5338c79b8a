//! A consumer resumes from a cursor that a released version has returned.

use std::fs;
use std::process::Command;

use ringlite_tests::lone_node::LoneNode;
use ringlite_tests::process;
use serde_json::{Value, json};

use super::{LIMIT, PROGRAM, each_with, open};

fn batches(lines: &str) -> Vec<Value> {
    Vec::from_iter(
        lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap()),
    )
}

/// Equality, except that a later version may add fields to objects.
fn extends(current: &Value, released: &Value) -> bool {
    match (current, released) {
        (Value::Object(current), Value::Object(released)) => released
            .iter()
            .all(|(name, value)| current.get(name).is_some_and(|own| extends(own, value))),
        (Value::Array(current), Value::Array(released)) => {
            let mut pairs = current.iter().zip(released);
            current.len() == released.len() && pairs.all(|(own, value)| extends(own, value))
        }
        _ => current == released,
    }
}

#[test]
fn the_stream_repeats_the_released_batches_and_continues() {
    for directory in each_with("changes-killed.tar.gz") {
        let read = |name| fs::read_to_string(directory.path().join(name)).unwrap();
        let mut expected = batches(&read("batches"));
        assert_eq!(expected.len(), 5);
        let mut node = LoneNode::spawn(&[PROGRAM, "serve"], &directory.path().join("data"), 0);
        node.wait_until_it_serves().unwrap();
        let insert = "INSERT INTO written VALUES (100, 'later', 0.5)";
        open(&node, "main.db").execute(insert, &[]).unwrap();
        let row = json!({"number": 100, "text": "later", "note": 0.5});
        let change = json!({"op": "insert", "table": "written", "new": row});
        expected.push(json!({"last": true, "changes": [change]}));

        let mut watch = Command::new(PROGRAM);
        watch.args(["watch", node.address(), "--count=6", "--cursor"]);
        let finished = process::run(watch.arg(read("cursor").trim()), b"", LIMIT);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        let found = batches(&finished.stdout);
        assert_eq!(found.len(), expected.len());
        for (found, expected) in found.iter().zip(&expected) {
            assert!(extends(found, expected), "{found}\nis not\n{expected}");
        }
    }
}
