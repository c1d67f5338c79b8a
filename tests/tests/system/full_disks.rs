//! On a full disk the log yields, the node starts, and deleting data lets writes resume.

use std::path::Path;

use ringlite::{Client, ClientError, Value};
use ringlite_tests::machine;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::scene::integer;
use ringlite_tests::small_disk::{FileSystem, SmallDisk};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::http::status_of;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DISK_BYTES: usize = 64 << 20;
const ROW_BYTES: usize = 200_000;
const DATABASE: &str = "app";
const INSERT: &str = "INSERT INTO t (a) VALUES (randomblob(200000))";
const OVERWRITE: &str = "UPDATE t SET a = randomblob(200000) WHERE id = (SELECT min(id) FROM t)";
/// `SQLITE_FULL`.
const FULL: u64 = 13;

/// Nodes on a small disk each. The table `t` has one row.
struct Site {
    nodes: Nodes,
    disks: Vec<SmallDisk>,
    _directory: TempDir,
}

impl Site {
    fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    fn start_with(count: usize, arguments: &[&str]) -> Self {
        let mount = |directory: &Path, node| SmallDisk::for_node(directory, node, DISK_BYTES);
        Self::start_on(count, arguments, mount)
    }

    fn start_on(count: usize, arguments: &[&str], mount: fn(&Path, usize) -> SmallDisk) -> Self {
        machine::require_namespaces();
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let disks = Vec::from_iter((0..count).map(|node| mount(directory.path(), node)));
        let mut nodes = Nodes::start(PROGRAM, directory.path(), arguments);
        for _ in 1..count {
            nodes.join();
        }
        nodes.wait_for_roles(if count < 3 {
            [1, count - 1, 0]
        } else {
            [3, 0, 0]
        });
        let site = Self {
            nodes,
            disks,
            _directory: directory,
        };
        site.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a)");
        site.write(INSERT);
        site
    }

    fn client(&self) -> Client {
        let mut client = self.nodes.leader();
        client.open(DATABASE).unwrap();
        client
    }

    /// Retries a write until it succeeds.
    fn write(&self, sql: &str) {
        wait_until(sql, || {
            let mut client = self.nodes.leader();
            let written = (client.open(DATABASE)).and_then(|()| client.execute(sql, &[]));
            written.map_err(|error| error.to_string())
        });
    }

    /// Repeats a write until the disk is full, and returns the error's text.
    fn write_until_full(&self, sql: &str) -> String {
        let mut client = self.client();
        for _ in 0..2 * DISK_BYTES / ROW_BYTES {
            match client.execute(sql, &[]) {
                Ok(_) => {}
                Err(ClientError::Failure {
                    code: FULL,
                    message,
                }) => return message,
                // The first node to fill up transfers leadership.
                Err(error) if error.is_not_leader() => client = self.client(),
                Err(error) => panic!("{error}"),
            }
        }
        panic!("the disk never filled up");
    }

    fn wait_for_warnings(&self, mut are_expected: impl FnMut(&[String]) -> bool) {
        wait_until("the expected warnings", || {
            let warnings = self.nodes.leader().node_status().unwrap().warnings;
            (are_expected(&warnings).then_some(())).ok_or_else(|| format!("{warnings:?}"))
        });
    }

    /// Waits until checkpoints have made the first node's database file larger than this.
    fn wait_for_file(&self, bytes_min: usize) {
        let databases = self.nodes.nodes[0].data.join("shard-0/databases");
        let bytes = || databases.join(DATABASE).metadata().unwrap().len();
        wait_until("a checkpoint", || match bytes() {
            bytes if bytes > bytes_min as u64 => Ok(()),
            bytes => Err(format!("{bytes} bytes")),
        });
    }

    /// The first node allocates its reserve in the background.
    fn wait_for_reserve(&self) {
        let last = self.nodes.nodes[0].data.join("shard-0/reserve-ballast");
        wait_until("a reserve", || match last.metadata() {
            Ok(file) if file.len() > 0 => Ok(()),
            _ => Err("none".into()),
        });
    }
}

#[test]
fn the_log_for_an_absent_member_yields_to_free_space() {
    let mut site = Site::start(2);
    site.nodes.kill(1);
    // It counts as absent after the election timeout. A fast machine fills the disk sooner.
    wait_until("an absent member", || {
        let members = site.nodes.members();
        let is_absent = |member: &serde_json::Value| member["silent_ms"].as_u64() >= Some(1000);
        (members.iter().any(is_absent).then_some(())).ok_or(format!("{members:?}"))
    });
    let mut client = site.client();
    for _ in 0..3 * DISK_BYTES / 2 / ROW_BYTES {
        client.execute(OVERWRITE, &[]).unwrap();
    }
    site.nodes.restart(1);
    site.nodes.assert_identical(DATABASE);
}

#[test]
fn deleting_data_lets_a_cluster_that_has_filled_its_disks_write_again() {
    let mut site = Site::start(3);
    site.write("CREATE TABLE other AS SELECT a FROM t");
    let rejected = site.write_until_full(INSERT);
    assert!(rejected.contains("disk is nearly full"), "{rejected}");
    // The log then gives up the segments that it keeps for reuse, which can end the warning.
    site.wait_for_warnings(|all| {
        site.write_until_full(INSERT);
        all.iter().any(|it| it.contains("nearly full"))
    });
    // The database has got most of the space.
    let rows = integer(&mut site.client(), "SELECT count(*) FROM t") as usize;
    assert!(rows * ROW_BYTES > DISK_BYTES / 2, "{rows}");
    for cure in ["DROP TABLE other", "DELETE FROM t WHERE id > 1"] {
        site.write(cure);
        site.write(INSERT);
        site.write_until_full(INSERT);
    }
    // Writes stop when a quorum is full. The third node may have run out of space before that, and
    // then needs a snapshot: a second copy of the database, and the log that is written meanwhile.
    for disk in &site.disks {
        disk.resize(8 * DISK_BYTES);
    }
    site.nodes.assert_identical(DATABASE);
    assert!((0..3).all(|node| site.nodes.stop(node) == Some(0)));
}

/// A follower of three nodes, whose disk another program has filled until the file is dropped.
fn follower_with_full_disk(site: &Site) -> (usize, std::fs::File) {
    site.nodes.assert_identical(DATABASE);
    let leader = site.nodes.leader().node_status().unwrap().first.leader;
    let follower = (site.nodes.at(&leader.unwrap().address) + 1) % 3;
    let ballast = site.nodes.nodes[follower]
        .data
        .join("shard-0/reserve-ballast");
    wait_until("a reserve", || {
        ballast.metadata().map_err(|it| it.to_string())
    });
    std::fs::remove_file(ballast).unwrap();
    let filler = site.disks[follower].fill(0);
    wait_until("a warning", || match site.nodes.words(follower) {
        log if log.contains("nearly full") => Ok(()),
        log => Err(log),
    });
    (follower, filler)
}

fn wait_for_impairment(site: &Site) {
    wait_until("an impairment", || {
        let members = site.nodes.members();
        let is_reported = members.iter().any(|it| it["impairment"] == "full_disk");
        is_reported.then_some(()).ok_or(format!("{members:?}"))
    });
}

#[test]
fn a_member_without_space_for_a_new_database_waits_and_can_restart() {
    let mut site = Site::start(3);
    let (follower, filler) = follower_with_full_disk(&site);
    for number in 0..100 {
        let mut client = site.nodes.leader();
        client.open(&format!("tenant-{number}")).unwrap();
        client.execute("CREATE TABLE t (a)", &[]).unwrap();
    }
    wait_for_impairment(&site);
    site.nodes.kill(follower);
    let rest = site.disks[follower].fill(0);
    site.nodes.restart(follower);
    let address = &site.nodes.addresses()[follower];
    wait_until("a node that has started", || {
        let status = Client::connect_to(address).and_then(|mut node| node.node_status());
        status.map_err(|error| error.to_string())
    });
    let (path, query) = (
        "/db/query?database=app&level=none",
        json!(["SELECT id FROM t"]),
    );
    let rows = crate::http::results(address, path, &query);
    assert_eq!(rows[0]["values"], json!([[1]]));
    // That is enough for only some of them.
    let length = filler.metadata().unwrap().len();
    filler.set_len(length - (600 << 10)).unwrap();
    let first = site.nodes.nodes[follower]
        .data
        .join("shard-0/databases/tenant-0");
    wait_until("a file", || first.metadata().map_err(|it| it.to_string()));
    std::thread::sleep(std::time::Duration::from_millis(500));
    drop((filler, rest));
    site.nodes.assert_identical("tenant-99");
}

/// Three nodes, and the number of their leader.
fn start_on_tmpfs() -> (Site, usize) {
    let site = Site::start_on(3, &[], |directory, node| {
        SmallDisk::for_node_with(directory, node, DISK_BYTES, FileSystem::Memory)
    });
    site.nodes.assert_identical(DATABASE);
    let leader = site.nodes.at(site.nodes.leader().address());
    (site, leader)
}

fn use_up_inodes(site: &Site, node: usize) -> TempDir {
    let files = site.disks[node].use_up_inodes();
    wait_until("a warning", || match site.nodes.words(node) {
        log if log.contains("out of inodes") => Ok(()),
        log => Err(log),
    });
    files
}

#[test]
fn a_leader_without_inodes_rejects_a_new_database() {
    let (site, leader) = start_on_tmpfs();
    let files = use_up_inodes(&site, leader);
    let error = site.nodes.leader().open("other").unwrap_err();
    assert!(
        matches!(error, ClientError::Failure { code: FULL, .. }),
        "{error}"
    );
    site.write(OVERWRITE);
    drop(files);
    site.wait_for_warnings(<[String]>::is_empty);
    site.nodes.leader().open("other").unwrap();
}

#[test]
fn a_follower_without_inodes_waits_for_them() {
    let (site, leader) = start_on_tmpfs();
    let files = use_up_inodes(&site, (leader + 1) % 3);
    site.nodes.leader().open("other").unwrap();
    wait_for_impairment(&site);
    drop(files);
    site.nodes.assert_identical("other");
}

#[test]
fn a_member_with_a_memory_setting_keeps_in_memory_what_it_cannot_spill() {
    let site = Site::start_with(3, &["--memory", "48MiB"]);
    let (_, filler) = follower_with_full_disk(&site);
    site.write("INSERT INTO t (a) VALUES (randomblob(2000000))");
    site.nodes.assert_identical(DATABASE);
    drop(filler);
}

/// Its log has space for all of these rows, since they compress well.
#[test]
fn a_member_with_a_full_disk_falls_behind_instead_of_exceeding_its_memory() {
    let site = Site::start_with(3, &["--memory", "48MiB"]);
    let (follower, filler) = follower_with_full_disk(&site);
    for _ in 0..80 {
        site.write("INSERT INTO t (a) VALUES (zeroblob(400000))");
    }
    wait_for_impairment(&site);
    let bytes = ringlite_tests::process::anonymous_bytes(site.nodes.process_of(follower));
    assert!(bytes < 32 << 20, "{bytes}");
    drop(filler);
    site.disks[follower].resize(8 * DISK_BYTES);
    site.nodes.assert_identical(DATABASE);
}

/// Its checkpoint is retried only after a pause, during which it must not apply its backlog.
#[test]
fn a_member_stays_within_its_memory_when_its_disk_has_space_again() {
    let site = Site::start_with(3, &["--memory", "48MiB"]);
    site.disks.iter().for_each(|it| it.resize(4 * DISK_BYTES));
    let (follower, filler) = follower_with_full_disk(&site);
    for _ in 0..250 {
        site.write("INSERT INTO t (a) VALUES (zeroblob(400000))");
    }
    wait_for_impairment(&site);
    let process = site.nodes.process_of(follower);
    let before = ringlite_tests::process::peak_bytes(process);
    drop(filler);
    site.nodes.assert_identical(DATABASE);
    let after = ringlite_tests::process::peak_bytes(process);
    assert!(after < before + (24 << 20), "from {before} to {after}");
}

/// The file system still reports free space. The rows compress well, so they fit into the log.
#[test]
fn a_member_treats_a_used_up_quota_as_a_full_disk() {
    let site = Site::start_on(3, &["--memory", "48MiB"], |directory, node| {
        let kind = [FileSystem::Memory, FileSystem::Memory, FileSystem::Btrfs][node];
        SmallDisk::for_node_with(directory, node, 8 * DISK_BYTES, kind)
    });
    site.disks[2].set_quota(Some(DISK_BYTES));
    for _ in 0..300 {
        site.write("INSERT INTO t (a) VALUES (zeroblob(400000))");
    }
    wait_for_impairment(&site);
    let bytes = ringlite_tests::process::anonymous_bytes(site.nodes.process_of(2));
    assert!(bytes < 32 << 20, "{bytes}");
    site.disks[2].set_quota(None);
    site.nodes.assert_identical(DATABASE);
}

#[test]
fn a_used_up_quota_fails_the_creation_of_a_database() {
    let site = Site::start_on(1, &[], |directory, node| {
        SmallDisk::for_node_with(directory, node, 8 * DISK_BYTES, FileSystem::Btrfs)
    });
    site.disks[0].set_quota(Some(1 << 20));
    let error = site.nodes.leader().open("new").unwrap_err();
    assert!(
        matches!(error, ringlite::ClientError::Failure { code: FULL, .. }),
        "{error}"
    );
    assert_eq!(
        site.client()
            .query("SELECT id FROM t", &[])
            .unwrap()
            .rows
            .len(),
        1
    );
    site.disks[0].set_quota(None);
    wait_until("a new database", || {
        site.nodes
            .leader()
            .open("new")
            .map_err(|error| error.to_string())
    });
}

/// The member gets the creations one by one, or together after a pause.
#[test]
fn a_follower_with_a_used_up_quota_waits_to_create_a_database() {
    for is_absent in [false, true] {
        let mut site = Site::start_on(2, &[], |directory, node| {
            let kind = [FileSystem::Memory, FileSystem::Btrfs][node];
            SmallDisk::for_node_with(directory, node, 8 * DISK_BYTES, kind)
        });
        site.nodes.assert_identical(DATABASE);
        if is_absent {
            site.nodes.signal(1, rustix::process::Signal::STOP);
        } else {
            site.disks[1].set_quota(Some(1 << 20));
        }
        for name in ["first", "second"] {
            site.nodes.leader().open(name).unwrap();
        }
        if is_absent {
            site.disks[1].set_quota(Some(1 << 20));
            site.nodes.signal(1, rustix::process::Signal::CONT);
        }
        wait_for_impairment(&site);
        assert!(!site.nodes.has_exited(1), "{}", site.nodes.words(1));
        site.disks[1].set_quota(None);
        site.nodes.assert_identical("second");
    }
}

#[test]
fn many_databases_with_pending_growth_stay_writable_and_one_can_be_dropped() {
    let mut site = Site::start(1);
    site.wait_for_reserve();
    let execute = |site: &Site, number: usize, sql| {
        let mut client = site.nodes.leader();
        client.open(&format!("tenant-{number}")).unwrap();
        client.execute(sql, &[]).unwrap();
    };
    let create = "CREATE TABLE t AS SELECT 0 AS a, randomblob(100000)";
    (0..40).for_each(|number| execute(&site, number, create));
    std::fs::remove_file(site.nodes.nodes[0].data.join("shard-0/reserve-ballast")).unwrap();
    let _filler = site.disks[0].fill(0);
    wait_until("a failed checkpoint", || match site.nodes.words(0) {
        log if log.contains("commits stay in memory") => Ok(()),
        log => Err(log),
    });
    (0..40).for_each(|number| execute(&site, number, "UPDATE t SET a = 1 - a"));
    site.nodes.leader().drop_database("tenant-38").unwrap();
    let _rest = site.disks[0].fill(0);
    site.nodes.kill(0);
    site.nodes.restart(0);
    execute(&site, 0, "DELETE FROM t");
}

#[test]
fn a_member_without_space_for_a_snapshot_says_so_and_resumes_once_it_has_space() {
    let mut site = Site::start(2);
    site.nodes.kill(1);
    for sql in [INSERT; 100].into_iter().chain([OVERWRITE; 300]) {
        site.write(sql);
    }
    // The log has space for its segments, but the snapshot is larger.
    let filler = site.disks[1].fill(18 << 20);
    site.nodes.restart(1);
    wait_until("a warning", || match site.nodes.words(1) {
        log if log.contains("no space for a snapshot") => Ok(()),
        log => Err(log),
    });
    // The leader offers the snapshot five times a second.
    let attempts = || site.nodes.words(1).matches("resumes at").count();
    let before = attempts();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(attempts(), before);
    let members = site.nodes.members();
    assert!(
        members
            .iter()
            .any(|it| it["impairment"] == "needs_snapshot"),
        "{members:?}"
    );
    drop(filler);
    site.disks[1].resize(8 * DISK_BYTES);
    site.nodes.assert_identical(DATABASE);
}

#[test]
fn a_member_with_space_for_one_copy_overwrites_its_files() {
    let arguments = [
        "--wal-size=1MiB",
        "--log-window=1MiB",
        "--snapshot-rate=4MiB",
    ];
    let mut site = Site::start_with(3, &arguments);
    (0..100).for_each(|_| site.write(INSERT));
    site.nodes.assert_identical(DATABASE);
    site.nodes.stop(2);
    for id in 1..=100 {
        site.write(&format!(
            "UPDATE t SET a = randomblob(200000) WHERE id = {id}"
        ));
    }
    let _filler = site.disks[2].fill(12 << 20);
    let restart_until_wrong = |nodes: &mut Nodes| {
        let count = |nodes: &Nodes| nodes.words(2).matches("\"app\" is wrong").count();
        let before = count(nodes);
        nodes.restart(2);
        wait_until("a repair", || {
            let address = &nodes.nodes[2].address;
            Client::connect_to(address).map_err(|error| error.to_string())?;
            // Such a request may still be waiting when the snapshot without the files arrives.
            let status = status_of(address, "/readyz?sync&timeout=10s");
            assert!(status == 503 || nodes.words(2).contains("repaired database app"));
            (count(nodes) > before).then_some(()).ok_or(nodes.words(2))
        });
    };
    restart_until_wrong(&mut site.nodes);
    site.nodes.kill(2);
    let mut recover = std::process::Command::new(PROGRAM);
    let refused = recover
        .args(["recover", "--yes"])
        .arg(&site.nodes.nodes[2].data);
    let refusal = String::from_utf8(refused.output().unwrap().stderr).unwrap();
    assert!(refusal.contains("had not finished fetching"), "{refusal}");

    restart_until_wrong(&mut site.nodes);
    let leader = site.nodes.at(site.nodes.leader().address());
    site.nodes.kill(leader);
    site.write(INSERT);
    site.nodes.restart(leader);
    site.nodes.assert_identical(DATABASE);
    assert_eq!(site.nodes.stop(2), Some(0));
    site.nodes.recover(2);
}

#[test]
fn turning_capture_off_or_shortening_its_retention_makes_space() {
    let site = Site::start(1);
    site.write("PRAGMA capture_changes = '*'");
    site.write_until_full(OVERWRITE);
    let mut client = site.client();
    for cure in [
        "DELETE FROM t WHERE id = 0",
        "PRAGMA change_retention = '1MiB, 1h'",
        "PRAGMA capture_changes = OFF",
    ] {
        client.execute(cure, &[]).unwrap();
    }
    for _ in 0..DISK_BYTES / 4 / ROW_BYTES {
        client.execute(INSERT, &[]).unwrap();
    }
}

#[test]
fn a_node_restarts_and_overwrites_rows_on_a_disk_that_another_program_has_filled() {
    let mut site = Site::start(1);
    site.wait_for_reserve();
    let mut filler = Vec::new();
    for _ in 0..5 {
        // Filling a btrfs takes so long that the node could release its ballast to the filler.
        site.nodes.signal(0, Signal::STOP);
        filler.push(site.disks[0].fill(0));
        site.nodes.signal(0, Signal::CONT);
        site.nodes.kill(0);
        site.nodes.restart(0);
        assert_eq!(integer(&mut site.client(), "SELECT count(*) FROM t"), 1);
        // The filler must not take the ballast's space before the checkpoint has used it.
        site.wait_for_file(ROW_BYTES);
    }
    // More than the reserved segments hold.
    for _ in 0..(16 << 20) / ROW_BYTES {
        site.write(OVERWRITE);
    }
    site.write_until_full(INSERT);
    drop(filler);
    site.write(INSERT);
    site.wait_for_warnings(<[_]>::is_empty);
}

#[test]
fn a_transaction_that_exceeds_the_reserve_is_rejected() {
    let site = Site::start(1);
    (0..75).for_each(|_| site.write(INSERT));
    site.wait_for_reserve();
    // The pending pages might not fit into the space that is left.
    site.wait_for_file(76 * ROW_BYTES);
    // The log gives up the segments that it keeps for reuse, which can end the warning.
    let mut most = Vec::new();
    site.wait_for_warnings(|all| {
        most.push(site.disks[0].fill(3 << 20));
        all.iter().any(|it| it.contains("nearly full"))
    });
    let _rest = site.disks[0].fill(0);
    site.wait_for_warnings(|all| all.iter().any(|it| it.contains("no database can grow")));
    let rejected = site.write_until_full("UPDATE t SET a = randomblob(200000)");
    assert!(rejected.contains("smaller batches"), "{rejected}");
    for _ in 0..6 {
        site.write("UPDATE t SET a = randomblob(200000) WHERE id <= 25");
    }
}

#[test]
fn restarts_in_quick_succession_do_not_use_up_the_reserve() {
    let mut site = Site::start(1);
    site.wait_for_reserve();
    let _filler = site.disks[0].fill(0);
    for _ in 0..12 {
        site.nodes.kill(0);
        site.nodes.restart(0);
        site.nodes.leader();
    }
    for _ in 0..(16 << 20) / ROW_BYTES {
        site.write(OVERWRITE);
    }
}

/// As after an upgrade on a disk that is already full.
#[test]
fn a_node_without_any_reserve_serves_local_reads_and_resumes() {
    let mut site = Site::start(1);
    site.wait_for_reserve();
    assert_eq!(site.nodes.stop(0), Some(0));
    let shard = site.nodes.nodes[0].data.join("shard-0");
    for name in ["reserve-0", "reserve-1", "reserve-ballast"] {
        std::fs::remove_file(shard.join(name)).unwrap();
    }
    // The start would otherwise reuse the space of a segment that was being prepared.
    for file in shard.join("log").read_dir().unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|it| it == "new") {
            std::fs::remove_file(path).unwrap();
        }
    }
    let filler = site.disks[0].fill(0);
    site.nodes.restart(0);
    let address = site.nodes.addresses()[0].clone();
    wait_until("a node that listens", || {
        let status = Client::connect_to(&address).and_then(|mut node| node.node_status());
        let warnings = status.map_err(|error| error.to_string())?.warnings;
        (!warnings.is_empty())
            .then_some(())
            .ok_or("no warning".into())
    });
    let path = format!("/db/query?level=none&database={DATABASE}");
    let query = serde_json::json!(["SELECT count(*) FROM t"]);
    assert_eq!(
        crate::http::results(&address, &path, &query)[0]["values"][0][0],
        1
    );
    drop(filler);
    site.write(INSERT);
    let rows = site.client().query("SELECT count(*) FROM t", &[]).unwrap();
    assert_eq!(rows.rows, [[Value::Integer(2)]]);
}
