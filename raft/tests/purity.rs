//! Checks that the sources of `raft` and `replica` use no IO, clock, threads or hash order.

use std::path::Path;

/// The source directories of the pure crates, relative to this one.
const PURE: [&str; 2] = ["src", "../engine/core/replica/src"];
/// Each banned string, with its alternative.
const BANNED: [(&str, &str); 9] = [
    ("std::time", "ticks"),
    (
        "std::net",
        "an effect, or core::net for what only names an address",
    ),
    ("std::fs", "an effect"),
    ("std::io", "an effect"),
    ("std::env", "Config"),
    ("std::thread", "the caller's thread"),
    ("HashMap", "BTreeMap: its order is the same in every run"),
    ("HashSet", "BTreeSet: its order is the same in every run"),
    ("async ", "inputs and effects"),
];

/// Compares golden files, and is compiled for tests only.
const EXEMPT: &str = "hex.rs";

#[test]
fn the_pure_crates_use_no_io_clock_threads_or_hash_order() {
    for folder in PURE {
        let mut seen = 0;
        check_folder(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(folder),
            &mut seen,
        );
        assert!(seen > 20, "only {seen} files were found in {folder}");
    }
}

fn check_folder(folder: &Path, seen: &mut usize) {
    for item in std::fs::read_dir(folder).expect("a folder") {
        let path = item.expect("an item").path();
        if path.is_dir() {
            check_folder(&path, seen);
        } else if !path.ends_with(EXEMPT) {
            *seen += 1;
            let text = std::fs::read_to_string(&path).expect("a source file");
            for (banned, instead) in BANNED {
                let path = path.display();
                assert!(
                    !text.contains(banned),
                    "{path} has \"{banned}\"; use {instead}"
                );
            }
        }
    }
}
