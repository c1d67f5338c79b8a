//! Files that an operator has copied into a data directory, and directories that were replaced.

use std::path::{Path, PathBuf};
use std::process::Command;

use ringlite_tests::nodes::Nodes;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::{
    PROGRAM, SUFFIXES, assert_rows, cluster, lead, path_of, read, session, wait_for_log, write,
};

fn set_aside(nodes: &Nodes, number: usize) -> PathBuf {
    nodes.nodes[number].data.join("shard-0/set-aside")
}

fn run(arguments: &[&str], file: &Path) {
    let status = Command::new(PROGRAM).args(arguments).arg(file).status();
    assert!(status.unwrap().success(), "{arguments:?}");
}

#[test]
fn a_file_that_was_copied_in_is_set_aside_when_its_name_is_needed() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let files = read(&nodes, 0, "app");
    nodes.restart(0);
    let address = nodes.leader().address().to_owned();
    let kept = |number| set_aside(&nodes, 0).join(format!("app.unlisted-{number}"));

    session(&nodes, "other").drop_database("app").unwrap();
    write(&nodes, 0, &files);
    (session(&nodes, "app").execute("CREATE TABLE t (a)", &[])).unwrap();
    wait_for_log(&nodes, 0, "has set aside a database file", 1);

    session(&nodes, "other").drop_database("app").unwrap();
    std::fs::write(path_of(&nodes, 0, "app"), "pages").unwrap();
    std::fs::write(path_of(&nodes, 0, "app-wal"), "commits").unwrap();
    run(&["restore", &address, "app"], &kept("1"));
    assert_rows(&nodes, 100);
    assert_eq!(std::fs::read(kept("2")).unwrap(), b"pages");
    assert_eq!(std::fs::read(kept("2-wal")).unwrap(), b"commits");

    std::fs::rename(kept("2"), path_of(&nodes, 0, "app")).unwrap();
    session(&nodes, "other").drop_database("app").unwrap();
    assert_eq!(std::fs::read(path_of(&nodes, 0, "app")).unwrap(), b"pages");
}

/// The log still has the entry that has created or restored the database.
#[test]
fn a_file_that_was_copied_in_with_its_checksums_after_a_drop_is_kept() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    // The others keep their logs for it.
    nodes.stop(2);
    let files = read(&nodes, 2, "app");
    for (round, origin) in (1..).zip(["listed", "created", "restored"]) {
        match origin {
            "listed" => {
                nodes.stop(0);
                nodes.restart(0);
            }
            "created" => _ = session(&nodes, "app"),
            _ => {
                let file = set_aside(&nodes, 0).join("app.unlisted-1");
                run(&["restore", &nodes.nodes[0].address, "app"], &file);
            }
        }
        lead(&nodes, 0);
        session(&nodes, "other").drop_database("app").unwrap();
        nodes.stop(0);
        write(&nodes, 0, &files);
        nodes.restart(0);
        lead(&nodes, 0);
        // If no replayed entry needs the name, the file stays in its place until then.
        session(&nodes, "app");
        session(&nodes, "other").drop_database("app").unwrap();
        let kept = set_aside(&nodes, 0).join(format!("app.unlisted-{round}"));
        assert!(std::fs::read(kept).unwrap() == files[0], "{origin}");
    }
}

#[test]
fn a_restart_replaces_its_own_files_and_sets_nothing_aside() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    let (address, copy) = (
        nodes.nodes[0].address.clone(),
        directory.path().join("copy"),
    );
    run(&["backup", &address, "other"], &copy);
    run(&["restore", "--replace", &address, "app"], &copy);
    nodes.kill(0);
    nodes.restart(0);
    assert_rows(&nodes, 100);
    assert!(!set_aside(&nodes, 0).exists());
}

#[test]
fn a_file_that_was_copied_over_an_empty_database_is_set_aside() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let files = read(&nodes, 0, "app");
    nodes.restart(0);
    for (name, count) in [("one", 1), ("both", 2)] {
        session(&nodes, name);
        nodes.kill(0);
        for (suffix, bytes) in SUFFIXES.iter().zip(&files).take(count) {
            std::fs::write(path_of(&nodes, 0, &format!("{name}{suffix}")), bytes).unwrap();
        }
        nodes.restart(0);
        session(&nodes, name);
        let kept = set_aside(&nodes, 0).join(format!("{name}.unlisted-1"));
        assert!(std::fs::read(kept).unwrap() == files[0]);
    }
}

#[test]
fn a_snapshot_sets_a_file_aside_that_was_copied_in() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let arguments = ["--wal-size=1MiB", "--log-window=1MiB"];
    let mut nodes = cluster(directory.path(), [3, 0, 0], &arguments);
    nodes.stop(2);
    std::fs::write(path_of(&nodes, 2, "app copy"), "pages").unwrap();
    for _ in 0..8 {
        let sql = "INSERT INTO t VALUES (randomblob(1000000))";
        session(&nodes, "other").execute(sql, &[]).unwrap();
    }
    // A stop checkpoints all databases, and compacts the log.
    (0..2).for_each(|number| _ = nodes.stop(number));
    (0..3).for_each(|number| nodes.restart(number));
    wait_for_log(&nodes, 2, "was installed", 1);
    let kept = Vec::from_iter(set_aside(&nodes, 2).read_dir().unwrap().flatten());
    assert_eq!(kept.len(), 1);
    assert_eq!(std::fs::read(kept[0].path()).unwrap(), b"pages");
}

/// The files keep the id attribute that they had before they were overwritten.
#[test]
fn a_directory_that_was_overwritten_in_place_opens() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    let (path, attribute) = (path_of(&nodes, 0, "app"), "user.ringlite.database");
    let mark = || {
        let mut value = [0; 8];
        getxattr(&path, attribute, &mut value).unwrap();
        value
    };
    let own = mark();
    setxattr(&path, attribute, &[1; 8], XattrFlags::empty()).unwrap();
    nodes.restart(0);
    assert_rows(&nodes, 100);
    assert_eq!(mark(), own);
}

#[test]
fn a_node_whose_directory_was_deleted_keeps_running_until_its_data_is_saved() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = cluster(directory.path(), [1, 0, 0], &[]);
    let (address, copy) = (&nodes.nodes[0].address, directory.path().join("copy"));
    std::fs::remove_dir_all(&nodes.nodes[0].data).unwrap();
    session(&nodes, "new");
    run(&["backup", address, "app"], &copy);
    run(&["restore", "--replace", address, "app"], &copy);
    assert_rows(&nodes, 100);
}
