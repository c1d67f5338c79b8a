//! A leader with a bad file sends a snapshot to the only member with a right one.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ringlite_tests::nodes::wait_until;

use super::{cluster, path_of, read, session, wait_for_log};

fn check(spoil: fn(&Path)) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = ["--wal-size=1MiB", "--log-window=1MiB"];
    let mut nodes = cluster(directory.path(), [3, 0, 0], &arguments);
    nodes.stop(1);
    let right = read(&nodes, 1, "app");
    let mut client = session(&nodes, "other");
    for _ in 0..8 {
        let sql = "INSERT INTO t VALUES (randomblob(1000000))";
        client.execute(sql, &[]).unwrap();
    }
    nodes.stop(2);
    nodes.stop(0);
    spoil(&path_of(&nodes, 2, "app"));
    nodes.restart(2);
    nodes.restart(1);
    wait_until("a read of all pages", || {
        let sql = "SELECT max(a) FROM t";
        (session(&nodes, "app").query(sql, &[])).map_err(|error| error.to_string())
    });
    assert!(nodes.words(1).contains("was installed"));
    assert!(read(&nodes, 1, "app") == right);
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).unwrap()
}

#[test]
fn a_missing_file_is_omitted() {
    check(|path| fs::remove_file(path).unwrap());
}

#[test]
fn a_truncated_file_is_omitted() {
    check(|path| open(path).set_len(8192).unwrap());
}

#[test]
fn a_corrupt_page_does_not_replace_the_right_one() {
    check(|path| open(path).write_all_at(b"corrupt", 5 * 4096).unwrap());
}

#[test]
fn a_file_that_was_deleted_while_the_leader_runs_is_still_sent() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    nodes.restart(0);
    session(&nodes, "app");
    fs::remove_file(path_of(&nodes, 0, "app")).unwrap();
    let new = nodes.join();
    wait_for_log(&nodes, new, "was installed", 1);
    nodes.assert_identical("app");
}
