//! Rules for the structure of this crate, checked against its source.

use std::path::{Path, PathBuf};

/// The source files that contain `text`, relative to `src`.
fn files_with(text: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut folders = vec![root.clone()];
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for item in std::fs::read_dir(folder).unwrap() {
            let path = item.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if std::fs::read_to_string(&path).unwrap().contains(text) {
                found.push(path.strip_prefix(&root).unwrap().to_owned());
            }
        }
    }
    found
}

/// Only the gate knows what a reply must wait for, and whether its request has written anything.
#[test]
fn only_the_gate_releases_replies() {
    let releasing = files_with("push_back(Effect::Reply");
    assert_eq!(releasing, [Path::new("clients/gate.rs")]);
}
