//! Runs each fuzz target on its corpus, as an ordinary test.
//!
//! The targets are compiled as modules, and this crate provides their `fuzz_target!`. So the test
//! needs neither libFuzzer nor an instrumented build of the workspace.

extern crate self as libfuzzer_sys;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

macro_rules! targets {
    ($($name:ident,)*) => {
        const TARGETS: &[&str] = &[$(stringify!($name)),*];

        #[path = "../fuzz_targets"]
        #[allow(unused_attributes, reason = "each target has `#![no_main]`")]
        mod targets {
            $(mod $name;)*
        }
    };
}

targets! {
    backup,
    certificate,
    changes,
    client_request,
    discovery_source,
    dqlite_files,
    functions,
    http_request,
    import,
    leader_link,
    log_in,
    manifest,
    page_delta,
    parameters,
    peer_message,
    record_scan,
    script,
    snapshot_frame,
    sqlx_url,
}

// Defined after the targets, so that they reach it only as `libfuzzer_sys::fuzz_target`.
macro_rules! fuzz_target {
    (|$input:ident: &[u8]| $body:expr) => {
        #[test]
        fn corpus() {
            $crate::replay(module_path!(), |$input| $body);
        }
    };
    // Like libFuzzer's macro, this passes the longest prefix that is UTF-8.
    (|$input:ident: &str| $body:expr) => {
        #[test]
        fn corpus() {
            $crate::replay(module_path!(), |bytes| {
                let $input = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
                $body
            });
        }
    };
}
use fuzz_target;

fn files_in(directory: &str) -> BTreeSet<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Calls the target in `module` with the empty input, and with each file of its corpus.
fn replay(module: &str, target: impl Fn(&[u8])) {
    let name = module.rsplit("::").next().unwrap();
    let corpus = files_in(&format!("corpus/{name}"));
    assert!(!corpus.is_empty(), "add inputs to tests/fuzz/corpus/{name}");
    target(&[]);
    for file in corpus {
        // A failure's output ends with the input that caused it.
        println!("{}", file.display());
        target(&fs::read(file).unwrap());
    }
}

#[test]
fn every_target_is_listed() {
    for file in files_in("fuzz_targets") {
        let name = file.file_stem().unwrap().to_str().unwrap();
        assert!(TARGETS.contains(&name), "add {name} to `targets!`");
    }
}
