//! The files of a store in a directory.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crate::{assert_fails, create, keys, open, read};

#[test]
fn files_are_private_and_empty_directories_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("new/root");
    let store = open(root.to_str().unwrap(), None);
    store.delete("a/b").unwrap();
    assert!(store.load("a").unwrap().is_none() && keys(&store, "").is_empty());
    assert!(!directory.path().join("new").exists());

    let time = UNIX_EPOCH + Duration::from_millis(1_500);
    store.create("a/b/c", time, |_| Ok(())).unwrap();
    let metadata = |key| fs::metadata(root.join(key)).unwrap();
    assert_eq!(metadata("a/b/c").modified().unwrap(), time);
    let modes = ["", "a", "a/b/c"].map(|key| metadata(key).permissions().mode() & 0o777);
    assert_eq!(modes, [0o700, 0o700, 0o600]);
    assert_fails(create(&store, "a/b/c/d", b""), "is a file");
    store.delete("a/b/c").unwrap();
    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
}

#[test]
fn deletes_do_not_break_concurrent_creates() {
    let directory = tempfile::tempdir().unwrap();
    let store = &open(directory.path().to_str().unwrap(), None);
    thread::scope(|scope| {
        for key in ["a/b/1", "a/b/2", "a/c/3"] {
            scope.spawn(move || {
                for _ in 0..100 {
                    create(store, key, b"x").unwrap();
                    assert!(keys(store, "").contains(&key.to_owned()));
                    store.delete(key).unwrap();
                }
            });
        }
    });
}

#[test]
fn only_a_writer_removes_abandoned_temporary_files() {
    let directory = tempfile::tempdir().unwrap();
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let names = [".~tmp-1-a", &format!(".~tmp-{now}-b"), "other file"];
    let paths = names.map(|name| directory.path().join(name));
    for path in &paths {
        (File::create(path).unwrap().set_modified(UNIX_EPOCH)).unwrap();
    }
    let store = open(directory.path().to_str().unwrap(), None);
    assert!(keys(&store, "").is_empty() && paths[0].exists());
    create(&store, "a", b"").unwrap();
    assert_eq!(keys(&store, ""), ["a"]);
    assert_eq!(paths.map(|path| path.exists()), [false, true, true]);
}

#[test]
fn a_swap_waits_for_the_lock_until_it_is_cancelled() {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path().to_str().unwrap();
    let store = open(location, None);
    let version = store.swap("a", None, b"1").unwrap();
    let lock = File::create(directory.path().join(".~lock")).unwrap();
    lock.lock().unwrap();
    thread::scope(|scope| {
        let swap = scope.spawn(|| store.swap("a", Some(&version), b"2"));
        while store.counts().requests < 2 {
            thread::yield_now();
        }
        store.cancel();
        assert_fails(swap.join().unwrap(), "cancelled");
    });
    assert_eq!(read(&open(location, None), "a"), b"1");
}
