//! The behaviour that all kinds of store share.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringlite_object_store::testing::Minio;
use ringlite_object_store::{Object, Store, StoreError, generate_key};

use crate::{assert_fails, content, create, keys, open, read};

#[test]
fn in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    check_with_and_without_key(directory.path(), |name| format!("{root}/new/{name}"));
}

#[test]
fn in_minio() {
    let (minio, directory) = (Minio::start(), tempfile::tempdir().unwrap());
    check_with_and_without_key(directory.path(), |name| {
        minio.url(&format!("Zürich 1+1/{name}"))
    });

    let store = open(&minio.url(""), None);
    let time = UNIX_EPOCH + Duration::from_millis(1_500);
    store.create("timed", time, |_| Ok(())).unwrap();
    let header = minio.header("timed", "x-amz-meta-litestream-timestamp");
    assert_eq!(header.unwrap(), "1970-01-01T00:00:01.5Z");
    assert_eq!(keys(&store, ""), ["timed"]);
    assert_eq!(store.describe("timed"), "s3://backups/timed");
}

fn check_with_and_without_key(directory: &Path, location: impl Fn(&str) -> String) {
    let key_file = directory.join("key");
    std::fs::write(&key_file, generate_key()).unwrap();
    for (name, key_file) in [("plain", None), ("encrypted", Some(&*key_file))] {
        let store = open(&location(name), key_file);
        assert_eq!(store.counts().requests, 0);
        assert!(keys(&store, "").is_empty());
        objects_are_created_once(&store);
        a_failed_source_stores_nothing(&store);
        listings_are_recursive_and_relative(&store);
        swaps_compare_versions(&store);
        store.check_conditional_writes().unwrap();
        swaps_compare_versions(&store);
        concurrent_swaps_lose_no_update(&store);
        for key in ["", "/a", "a/", "a//b", "../a", "a b", ".~lock"] {
            assert_fails(create(&store, key, b""), "not a valid key");
        }
        store.cancel();
        let counts = store.counts();
        assert_fails(store.list(""), "cancelled");
        assert_fails(store.read("a"), "cancelled");
        assert_fails(create(&store, "a", b""), "cancelled");
        assert_eq!(store.counts(), counts);
    }
}

fn objects_are_created_once(store: &Store) {
    for size in [0, 1, 64 << 10, 256 << 10, (1 << 20) + 1] {
        let (key, bytes) = (format!("sizes/{size}%2F.ltx"), content(size));
        assert_fails(store.read(&key), "NotFound");
        let before = store.counts();
        let stored = create(store, &key, &bytes).unwrap();
        assert_eq!(store.counts().requests, before.requests + 1);
        assert_eq!(
            store.counts().uploaded_bytes,
            before.uploaded_bytes + stored
        );
        assert_fails(create(store, &key, &vec![7; size / 2]), "Exists");
        assert!(read(store, &key) == bytes);
        let object = Object {
            key: format!("{size}%2F.ltx"),
            bytes: stored,
        };
        assert_eq!(store.list("sizes").unwrap(), [object]);
        store.delete(&key).unwrap();
        store.delete(&key).unwrap();
    }
}

fn a_failed_source_stores_nothing(store: &Store) {
    let result = store.create("failed/a", SystemTime::now(), |to| {
        to.write_all(&content(300_000))?;
        assert!(keys(store, "").is_empty());
        Err(io::ErrorKind::TimedOut.into())
    });
    assert!(matches!(result, Err(StoreError::Source(it)) if it.kind() == io::ErrorKind::TimedOut));
    assert!(keys(store, "").is_empty());
}

fn listings_are_recursive_and_relative(store: &Store) {
    let all = ["a/1", "a/b/2", "ab/3"];
    for key in all {
        create(store, key, b"x").unwrap();
    }
    assert_eq!(keys(store, ""), all);
    assert_eq!(keys(store, "a"), ["1", "b/2"]);
    assert!(keys(store, "missing").is_empty());
    assert_fails(store.read("a"), "NotFound");
    for key in all {
        store.delete(key).unwrap();
    }
}

fn swaps_compare_versions(store: &Store) {
    let key = "state/manifest";
    assert_eq!(store.load(key).unwrap(), None);
    let first = store.swap(key, None, b"1").unwrap();
    assert_fails(store.swap(key, None, b"2"), "Conflict");
    let second = store.swap(key, Some(&first), b"2").unwrap();
    assert_fails(store.swap(key, Some(&first), b"3"), "Conflict");
    let loaded = store.load(key).unwrap();
    assert_eq!(loaded, Some((b"2".to_vec(), second.clone())));
    assert_eq!(keys(store, ""), [key]);
    store.delete(key).unwrap();
    assert_fails(store.swap(key, Some(&second), b"3"), "Conflict");
    assert!(keys(store, "").is_empty());
}

fn concurrent_swaps_lose_no_update(store: &Store) {
    let increment = || {
        let (bytes, version) = store.load("counter").unwrap().unwrap();
        match store.swap("counter", Some(&version), &[bytes[0] + 1]) {
            Err(StoreError::Conflict { .. }) => false,
            result => result.map(|_| true).unwrap(),
        }
    };
    store.swap("counter", None, &[0]).unwrap();
    let successes: usize = thread::scope(|scope| {
        let threads = [(); 3].map(|()| scope.spawn(|| (0..5).filter(|_| increment()).count()));
        threads.into_iter().map(|it| it.join().unwrap()).sum()
    });
    assert!(successes >= 5);
    assert_eq!(read(store, "counter"), [successes as u8]);
}
