//! Database files that an operator has deleted, or has replaced by an older copy or another one.

mod first_digests;
mod lost_log;
mod snapshots;
mod table;
mod unlisted;

use std::path::{Path, PathBuf};
use std::process::Command;

use ringlite::{Client, Value};
use ringlite_tests::nodes::{Nodes, wait_until};

use super::http::status_of;
use super::snapshot::log_base;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const SUFFIXES: [&str; 2] = ["", ".sum"];

fn cluster(directory: &Path, roles: [usize; 3], arguments: &[&str]) -> Nodes {
    cluster_of(Nodes::start(PROGRAM, directory, arguments), roles)
}

/// Grows one node to a cluster with the databases `app` and `other`.
fn cluster_of(mut nodes: Nodes, roles: [usize; 3]) -> Nodes {
    for _ in 1..roles.iter().sum() {
        nodes.join();
    }
    nodes.wait_for_roles(roles);
    for name in ["app", "other"] {
        let mut client = session(&nodes, name);
        client.execute("CREATE TABLE t (a)", &[]).unwrap();
        add_rows(&nodes, name);
    }
    nodes
}

fn session(nodes: &Nodes, database: &str) -> Client {
    wait_until("a session", || {
        let mut client = nodes.leader();
        client.open(database).map_err(|error| error.to_string())?;
        Ok(client)
    })
}

/// Adds 100 rows, and waits until all members have them.
fn add_rows(nodes: &Nodes, database: &str) {
    let sql = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100) \
               INSERT INTO t SELECT randomblob(1000) FROM n";
    session(nodes, database).execute(sql, &[]).unwrap();
    nodes.assert_identical(database);
}

fn assert_rows(nodes: &Nodes, count: i64) {
    let sql = "SELECT count(*) FROM t WHERE length(a) = 1000";
    let found = session(nodes, "app").query(sql, &[]).unwrap();
    assert_eq!(found.rows, [[Value::Integer(count)]]);
}

fn path_of(nodes: &Nodes, number: usize, name: &str) -> PathBuf {
    nodes.nodes[number]
        .data
        .join("shard-0/databases")
        .join(name)
}

/// The file of a database and that of its checksums.
fn read(nodes: &Nodes, number: usize, database: &str) -> [Vec<u8>; 2] {
    let path = |suffix| path_of(nodes, number, &format!("{database}{suffix}"));
    SUFFIXES.map(|suffix| std::fs::read(path(suffix)).unwrap())
}

fn write(nodes: &Nodes, number: usize, files: &[Vec<u8>; 2]) {
    for (suffix, bytes) in SUFFIXES.iter().zip(files) {
        std::fs::write(path_of(nodes, number, &format!("app{suffix}")), bytes).unwrap();
    }
}

/// Stops a node, and returns a copy of its database that lacks the last 100 rows.
fn stop_with_older_copy(nodes: &mut Nodes, number: usize) -> [Vec<u8>; 2] {
    nodes.stop(number);
    let older = read(nodes, number, "app");
    nodes.restart(number);
    add_rows(nodes, "app");
    nodes.stop(number);
    older
}

fn wait_for_log(nodes: &Nodes, number: usize, words: &str, count: usize) {
    wait_until(words, || {
        let log = nodes.words(number);
        (log.matches(words).count() >= count)
            .then_some(())
            .ok_or(log)
    });
}

fn lead(nodes: &Nodes, number: usize) {
    let address = &nodes.nodes[number].address;
    wait_until("a transfer", || {
        let finished = nodes.cluster(&["transfer", address]);
        (nodes.leader().address() == address)
            .then_some(())
            .ok_or(finished.stderr)
    });
}

#[test]
fn a_voter_fetches_a_missing_older_or_foreign_file() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    for (round, mistake) in (1..).zip(["missing", "older", "foreign"]) {
        let older = stop_with_older_copy(&mut nodes, 2);
        match mistake {
            "missing" => std::fs::remove_file(path_of(&nodes, 2, "app")).unwrap(),
            "older" => write(&nodes, 2, &older),
            _ => write(&nodes, 2, &read(&nodes, 2, "other")),
        }
        nodes.restart(2);
        lead(&nodes, 2);
        add_rows(&nodes, "app");
        assert_rows(&nodes, 100 + 200 * round);
        assert!(
            nodes.words(2).contains("repaired database app"),
            "{mistake}"
        );
    }
}

/// Creates databases until none of the first `count` nodes has the files of `app` and `other` open.
fn close_files(nodes: &Nodes, count: usize) {
    let mut tenants = (0..).map(|number| format!("tenant-{number}"));
    let has_open_file = |number| {
        let files = std::fs::read_dir(format!("/proc/{}/fd", nodes.process_of(number))).unwrap();
        let mut paths = files.flatten().flat_map(|it| it.path().read_link());
        paths.any(|it| {
            it.file_stem()
                .is_some_and(|name| name == "app" || name == "other")
        })
    };
    wait_until("closed files", || {
        for name in tenants.by_ref().take(20) {
            session(nodes, &name)
                .execute("CREATE TABLE t (a)", &[])
                .unwrap();
        }
        (!(0..count).any(has_open_file))
            .then_some(())
            .ok_or_else(String::new)
    });
}

#[test]
fn a_file_that_was_removed_by_a_drop_just_before_a_kill_is_not_reported_as_missing() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    nodes.stop(0);
    nodes.restart(0);
    assert_rows(&nodes, 100);
    let shard = nodes.nodes[0].data.join("shard-0");
    let manifests = ["manifest.a", "manifest.b"].map(|name| shard.join(name));
    let before = std::fs::read(&manifests[0]).unwrap();
    nodes.leader().drop_database("other").unwrap();
    nodes.kill(0);
    // As if the kill had come before the manifest that follows a drop.
    for path in manifests {
        std::fs::write(path, &before).unwrap();
    }
    nodes.restart(0);
    assert_rows(&nodes, 100);
    assert!(!nodes.words(0).contains("missing"), "{}", nodes.words(0));
}

#[test]
fn a_member_that_lags_supplies_the_pages_of_an_idle_database() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &["--log-window", "1MiB"]);
    lead(&nodes, 0);
    nodes.stop(2);
    let mut client = session(&nodes, "tenant-0");
    client
        .execute("CREATE TABLE large AS SELECT 0 AS a", &[])
        .unwrap();
    let missed = client.digest("tenant-0", 0).unwrap().applied;
    for _ in 0..12 {
        client
            .execute("UPDATE large SET a = randomblob(8000000)", &[])
            .unwrap();
    }
    wait_until("a compacted log", || match log_base(&nodes.nodes[0].data) {
        base if base > missed => Ok(()),
        base => Err(format!("it begins after {base}")),
    });
    close_files(&nodes, 1);
    nodes.stop(1);
    std::fs::remove_file(path_of(&nodes, 0, "app")).unwrap();
    nodes.restart(2);
    wait_for_log(&nodes, 0, "repaired database app", 1);
    wait_for_log(&nodes, 2, "a snapshot up to", 1);
    assert_rows(&nodes, 100);
}

#[test]
fn a_closed_file_that_all_members_lose_can_be_moved_back() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let nodes = cluster(directory.path(), [3, 0, 0], &[]);
    close_files(&nodes, 3);
    let places = |number| {
        (
            path_of(&nodes, number, "app"),
            directory.path().join(format!("{number}")),
        )
    };
    for (path, aside) in [0, 1, 2].map(places) {
        std::fs::rename(path, aside).unwrap();
    }
    // Its repair shows that the node has considered the other file too.
    std::fs::remove_file(path_of(&nodes, 2, "other")).unwrap();
    wait_for_log(&nodes, 2, "repaired database other", 1);
    let mut client = nodes.leader();
    let read = (client.open("app")).and_then(|()| client.query("SELECT * FROM t", &[]));
    let error = read.unwrap_err().to_string();
    assert!(error.contains("the file app was deleted"), "{error}");
    for (path, aside) in [0, 1, 2].map(places) {
        assert!(!path.exists());
        std::fs::rename(aside, path).unwrap();
    }
    assert_rows(&nodes, 100);
}

#[test]
fn closed_files_that_are_deleted_or_replaced_are_repaired_without_a_restart() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    let (app, other) = (path_of(&nodes, 2, "app"), path_of(&nodes, 2, "other"));
    close_files(&nodes, 3);
    std::fs::write(directory.path().join("foreign"), [7; 9000]).unwrap();
    std::fs::rename(directory.path().join("foreign"), other).unwrap();
    std::fs::remove_file(app.with_extension("sum")).unwrap();
    std::fs::remove_file(app).unwrap();
    let update = "UPDATE t SET a = randomblob(1000) WHERE rowid = 50";
    session(&nodes, "app").execute(update, &[]).unwrap();
    wait_for_log(&nodes, 2, "repaired database", 2);
    let kept = nodes.nodes[2]
        .data
        .join("shard-0/set-aside/other.unlisted-1");
    assert_eq!(std::fs::read(kept).unwrap(), [7; 9000]);
    for _ in 0..2 {
        nodes.assert_identical("app");
        nodes.assert_identical("other");
        nodes.stop(2);
        nodes.restart(2);
    }
    assert_eq!(nodes.words(2).matches("repaired database").count(), 2);
}

/// The pages that were changed last are bad everywhere, so all three files look like older copies.
#[test]
fn files_with_different_bad_pages_repair_each_other() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    (0..3).for_each(|number| _ = nodes.stop(number));
    let [right, _] = read(&nodes, 0, "app");
    for number in 0..3 {
        let mut files = read(&nodes, number, "app");
        // Each page is intact on only one node, and the root of the table on none.
        let pages = files[0].chunks_mut(4096).enumerate().skip(1);
        (pages.filter(|(index, _)| index % 3 != number || *index == 1))
            .for_each(|(_, page)| page[3000] ^= 0x5a);
        write(&nodes, number, &files);
        nodes.restart(number);
    }
    (0..3).for_each(|number| wait_for_log(&nodes, number, "\"app\" is wrong", 1));
    add_rows(&nodes, "other");
    for number in 0..3 {
        wait_until("the repair", || {
            let [file, _] = read(&nodes, number, "app");
            let pages = file.chunks(4096).zip(right.chunks(4096));
            let bad = pages.filter(|(page, right)| page != right).count();
            (bad == 1).then_some(()).ok_or(format!("{bad} bad pages"))
        });
    }
}

#[test]
fn no_node_names_a_leader_while_no_running_voter_has_a_file() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    (0..3).for_each(|number| _ = nodes.stop(number));
    for number in [0, 1] {
        std::fs::remove_file(path_of(&nodes, number, "app")).unwrap();
        nodes.restart(number);
    }
    let addresses = [0, 1].map(|number| nodes.nodes[number].address.clone());
    let status = |address: &String| Client::connect_to(address).and_then(|mut it| it.status());
    wait_until("an election without a serving leader", || {
        let [Ok(one), Ok(other)] = addresses.each_ref().map(status) else {
            return Err("no status".to_owned());
        };
        let both = [&one, &other];
        let has_elected = both.iter().any(|it| it["role"] == "leader")
            && both.iter().all(|it| it["commit_index"] == it["last_index"]);
        let is_ready = addresses.iter().any(|it| status_of(it, "/readyz") == 200);
        (has_elected && !is_ready && both.iter().all(|it| it["leader"].is_null()))
            .then_some(())
            .ok_or(format!("{one} {other}"))
    });
    nodes.restart(2);
    add_rows(&nodes, "app");
    for address in &addresses {
        wait_until("readiness", || match status_of(address, "/readyz") {
            200 => Ok(()),
            other => Err(other.to_string()),
        });
    }
}

#[test]
fn a_file_that_was_fetched_during_writes_is_right_after_a_restart() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    nodes.stop(2);
    std::fs::remove_file(path_of(&nodes, 2, "app")).unwrap();
    (session(&nodes, "app").execute("DELETE FROM t WHERE rowid > 50", &[])).unwrap();
    nodes.restart(2);
    nodes.assert_identical("app");
    nodes.stop(2);
    nodes.restart(2);
    nodes.assert_identical("app");
    assert!(!nodes.words(2).contains("is wrong"), "{}", nodes.words(2));
}

#[test]
fn a_sole_voter_fetches_its_file_from_a_standby() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 1, 0], &[]);
    let older = stop_with_older_copy(&mut nodes, 0);
    write(&nodes, 0, &older);
    nodes.restart(0);
    add_rows(&nodes, "app");
    assert_rows(&nodes, 300);
    // The standby has known this leader in the same term, while it did not serve.
    wait_until("a forwarded request", || {
        match status_of(
            &nodes.nodes[1].address,
            "/db/query?database=app&q=SELECT+1&level=strong",
        ) {
            200 => Ok(()),
            other => Err(other.to_string()),
        }
    });
}

#[test]
fn a_single_node_refuses_an_older_file_and_both_remedies_work() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    let older = stop_with_older_copy(&mut nodes, 0);
    let right = read(&nodes, 0, "app");
    let refuse = |nodes: &mut Nodes, count| {
        write(nodes, 0, &older);
        nodes.restart(0);
        wait_for_log(nodes, 0, "remove app.sum", count);
        nodes.kill(0);
    };
    refuse(&mut nodes, 1);
    write(&nodes, 0, &right);
    nodes.restart(0);
    assert_rows(&nodes, 200);
    nodes.stop(0);

    let refusals = nodes.words(0).matches("remove app.sum").count();
    refuse(&mut nodes, refusals + 1);
    std::fs::remove_file(path_of(&nodes, 0, "app.sum")).unwrap();
    nodes.restart(0);
    add_rows(&nodes, "app");
    nodes.stop(0);
    nodes.restart(0);
    assert_rows(&nodes, 200);
}

#[test]
fn a_single_node_does_not_mix_an_older_file_with_its_log() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    let older = stop_with_older_copy(&mut nodes, 0);
    nodes.restart(0);
    (session(&nodes, "app").execute("UPDATE t SET a = 1 WHERE rowid = 1", &[])).unwrap();
    nodes.kill(0);
    write(&nodes, 0, &older);
    std::fs::remove_file(path_of(&nodes, 0, "app.sum")).unwrap();
    nodes.restart(0);
    wait_for_log(&nodes, 0, "move app out of the directory", 1);
    nodes.kill(0);

    let moved = directory.path().join("moved");
    std::fs::rename(path_of(&nodes, 0, "app"), &moved).unwrap();
    nodes.recover(0);
    nodes.restart(0);
    let mut restore = Command::new(PROGRAM);
    restore.args(["restore", nodes.leader().address(), "app"]);
    assert!(restore.arg(moved).status().unwrap().success());
    assert_rows(&nodes, 100);
}

/// Stops a node, and returns a copy of its database of the same length, in which all rows differ.
fn stop_with_copy_of_same_length(nodes: &mut Nodes, number: usize) -> [Vec<u8>; 2] {
    nodes.stop(number);
    let older = read(nodes, number, "app");
    nodes.restart(number);
    (session(nodes, "app").execute("UPDATE t SET a = zeroblob(1000)", &[])).unwrap();
    nodes.assert_identical("app");
    nodes.stop(number);
    assert_eq!(older[0].len(), read(nodes, number, "app")[0].len());
    older
}

#[test]
fn a_single_node_keeps_its_log_while_an_older_file_lies_beside_its_checksums() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [1, 0, 0], &[]);
    let [older, _] = stop_with_copy_of_same_length(&mut nodes, 0);
    nodes.restart(0);
    add_rows(&nodes, "app");
    nodes.kill(0);
    let [right, _] = read(&nodes, 0, "app");
    std::fs::write(path_of(&nodes, 0, "app"), older).unwrap();
    nodes.restart(0);
    wait_for_log(&nodes, 0, "put the right app and app.sum back", 1);
    nodes.kill(0);
    std::fs::write(path_of(&nodes, 0, "app"), right).unwrap();
    nodes.restart(0);
    assert_rows(&nodes, 200);
}

#[test]
fn older_files_that_are_copied_under_a_running_leader_spoil_no_other_copy() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    let older = stop_with_copy_of_same_length(&mut nodes, 2);
    nodes.restart(2);
    lead(&nodes, 2);
    write(&nodes, 2, &older);
    wait_until("a write", || {
        let sql = "UPDATE t SET a = zeroblob(999) WHERE rowid = 50";
        (session(&nodes, "app").execute(sql, &[])).map_err(|error| error.to_string())
    });
    wait_for_log(&nodes, 2, "repaired database app", 1);
    nodes.assert_identical("app");
    let sql = "SELECT count(*) FROM t WHERE a = zeroblob(1000)";
    let found = session(&nodes, "app").query(sql, &[]).unwrap();
    assert_eq!(found.rows, [[Value::Integer(99)]]);
}

/// The procedure for a loss of the quorum, if the first survivor has a corrupt page.
#[test]
fn a_digest_reveals_that_another_survivor_has_to_be_recovered() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    (0..3).for_each(|number| _ = nodes.stop(number));
    let mut files = read(&nodes, 0, "app");
    files[0][50_000] ^= 1;
    write(&nodes, 0, &files);
    for (number, is_intact) in [(0, false), (1, true)] {
        nodes.recover(number);
        nodes.restart(number);
        session(&nodes, "other");
        let mut digest = Command::new(PROGRAM);
        digest.args(["cluster", "digest", &nodes.nodes[number].address, "app"]);
        assert_eq!(digest.output().unwrap().status.success(), is_intact);
        nodes.stop(number);
    }
    nodes.restart(1);
    assert_rows(&nodes, 100);
}

#[test]
fn emptied_files_can_be_read_as_soon_as_they_are_repaired() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &[]);
    nodes.stop(2);
    write(&nodes, 2, &[Vec::new(), Vec::new()]);
    let sql = "UPDATE t SET a = randomblob(1000) WHERE rowid = 1";
    session(&nodes, "app").execute(sql, &[]).unwrap();
    nodes.restart(2);
    wait_for_log(&nodes, 2, "repaired database app", 1);
    lead(&nodes, 2);
    add_rows(&nodes, "app");
    assert_rows(&nodes, 200);
}

#[test]
fn a_leader_repairs_a_corrupt_page_that_it_sends_to_a_new_member() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = cluster(directory.path(), [3, 0, 0], &["--log-window", "64KiB"]);
    (0..50).for_each(|_| add_rows(&nodes, "other"));
    nodes.stop(0);
    let mut files = read(&nodes, 0, "app");
    files[0][50_000] ^= 1;
    write(&nodes, 0, &files);
    nodes.restart(0);
    lead(&nodes, 0);
    let new = nodes.join();
    wait_for_log(&nodes, 0, "the snapshot for", 1);
    nodes.stop(new);
    files[0][50_000] ^= 1;
    assert!(read(&nodes, new, "app") == files, "the page is corrupt");
    wait_for_log(&nodes, 0, "corrupt pages replaced: 1", 1);
}
