//! Tests of the store against directories, MinIO, and scripted servers on loopback.

mod contract;
mod credentials;
mod directory;
mod encryption;
mod faults;
mod mock;
mod network;
mod providers;
mod scripted;

use std::io::Read as _;
use std::path::Path;
use std::time::SystemTime;

use ringlite_object_store::{Store, StoreError};

/// The size above which an upload has parts.
const PART_BYTES: usize = 16 << 20;

fn open(location: &str, key_file: Option<&Path>) -> Store {
    let scratch = Path::new(env!("CARGO_TARGET_TMPDIR"));
    Store::open(&location.parse().unwrap(), key_file, scratch).unwrap()
}

fn create(store: &Store, key: &str, bytes: &[u8]) -> Result<u64, StoreError> {
    store.create(key, SystemTime::now(), |to| to.write_all(bytes))
}

fn read(store: &Store, key: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.read(key).unwrap().read_to_end(&mut bytes).unwrap();
    bytes
}

fn keys(store: &Store, directory: &str) -> Vec<String> {
    let objects = store.list(directory).unwrap();
    objects.into_iter().map(|object| object.key).collect()
}

/// Bytes whose period is a prime, so that misplaced chunks change them.
fn content(bytes: usize) -> Vec<u8> {
    let mut period = vec![0; 10_007];
    fastrand::Rng::with_seed(1).fill(&mut period);
    let mut content = period.repeat(bytes.div_ceil(period.len()));
    content.truncate(bytes);
    content
}

#[track_caller]
fn assert_fails<T>(result: Result<T, StoreError>, text: &str) {
    let error = result.err().expect("the call succeeded");
    let shown = format!("{error} {error:?}");
    assert!(shown.contains(text), "{shown}");
    for secret in ["X-Amz-Signature", "test-secret", "HIDDEN"] {
        assert!(!shown.contains(secret), "{shown}");
    }
}
