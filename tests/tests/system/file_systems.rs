//! Nodes on XFS and btrfs: full disks with copy-on-write, and sectors that are larger than a block
//! of the log.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite::Client;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::small_disk::{FileSystem, SmallDisk};
use ringlite_tests::{machine, scene};
use ringlite_vfs::Disk;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DISK_BYTES: usize = 96 << 20;
const OVERWRITE: &str = "UPDATE t SET a = randomblob(200000)";

fn write(nodes: &Nodes, database: &str, sql: &str) {
    wait_until(sql, || {
        let mut client = nodes.leader();
        let written = client
            .open(database)
            .and_then(|()| client.execute(sql, &[]));
        written.map_err(|error| error.to_string())
    });
}

/// A node that has the databases `app` and `other`, and its reserve.
fn start(directory: &Path, file_system: FileSystem) -> (SmallDisk, Nodes) {
    let disk = SmallDisk::for_node_with(directory, 0, DISK_BYTES, file_system);
    let nodes = Nodes::start(PROGRAM, directory, &[]);
    for database in ["app", "other"] {
        write(
            &nodes,
            database,
            "CREATE TABLE t AS SELECT randomblob(200000) AS a",
        );
    }
    let ballast = nodes.nodes[0].data.join("shard-0/reserve-ballast");
    wait_until("a reserve", || {
        ballast.metadata().map_err(|it| it.to_string())
    });
    (disk, nodes)
}

/// Copies the shard's directory, so that both have the same blocks.
fn share_blocks(disk: &SmallDisk) {
    // btrfs shares blocks only between files that have the same flags.
    let mut copy = Command::new("sh");
    let script = "mkdir copy; chattr +C copy; cp --archive --reflink=always data/shard-0 copy";
    copy.args(["-c", script]);
    assert!(copy.current_dir(disk.path()).status().unwrap().success());
}

#[test]
fn a_copied_directory_on_a_full_xfs_can_be_written_and_drop_a_database() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, mut nodes) = start(directory.path(), FileSystem::Xfs);
    nodes.stop(0);
    share_blocks(&disk);
    nodes.restart(0);
    write(&nodes, "app", OVERWRITE);
    let _filler = disk.fill(0);
    (0..30).for_each(|_| write(&nodes, "app", OVERWRITE));
    nodes.leader().drop_database("other").unwrap();
    assert_eq!(nodes.words(0).matches("listening on").count(), 2);
}

/// Otherwise a fast writer fills the disk before the node finds it nearly full.
#[test]
fn data_that_btrfs_has_not_committed_is_not_free_space() {
    const BYTES: u64 = 2 << 20;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let disk = SmallDisk::for_node_with(directory.path(), 0, DISK_BYTES, FileSystem::Btrfs);
    let mut file = tempfile::NamedTempFile::new_in(disk.path()).unwrap();
    let before = Disk::at(disk.path()).unwrap().free_bytes;
    for written in [BYTES, 2 * BYTES] {
        file.write_all(&vec![1; BYTES as usize]).unwrap();
        file.as_file().sync_data().unwrap();
        for after in [Disk::at(disk.path()), Disk::of(file.as_file())] {
            assert_eq!(before - after.unwrap().free_bytes, written);
        }
    }
}

#[test]
fn the_log_goes_round_on_a_full_btrfs() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, mut nodes) = start(directory.path(), FileSystem::Btrfs);
    nodes.stop(0);
    nodes.restart(0);
    write(&nodes, "app", OVERWRITE);
    let _filler = disk.fill(0);
    (0..80).for_each(|_| write(&nodes, "app", OVERWRITE));
    nodes.leader().drop_database("other").unwrap();
}

#[test]
fn the_log_keeps_its_segments_while_another_program_takes_all_free_space_of_an_xfs() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, mut nodes) = start(directory.path(), FileSystem::Xfs);
    nodes.stop(0);
    nodes.restart(0);
    let filler = disk.fill(0);
    for _ in 0..100 {
        disk.extend(&filler, 0);
        write(&nodes, "app", OVERWRITE);
    }
}

/// As after a snapshot of the file system, which the node does not notice.
#[test]
fn a_write_to_shared_blocks_waits_for_space() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, nodes) = start(directory.path(), FileSystem::Xfs);
    share_blocks(&disk);
    std::fs::remove_file(nodes.nodes[0].data.join("shard-0/reserve-ballast")).unwrap();
    let filler = disk.fill(0);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    std::thread::scope(|scope| {
        let written = scope.spawn(|| client.execute("UPDATE t SET a = randomblob(150000)", &[]));
        wait_until("a warning", || match nodes.words(0) {
            log if log.contains("no space for the log") => Ok(()),
            log => Err(log),
        });
        drop(filler);
        drop(written.join());
    });
    write(&nodes, "app", "UPDATE t SET a = 7");
    let mut nodes = nodes;
    nodes.kill(0);
    nodes.restart(0);
    let mut client = nodes.leader();
    client.open("app").unwrap();
    assert_eq!(scene::integer(&mut client, "SELECT a FROM t"), 7);
}

#[test]
fn a_node_starts_on_a_full_btrfs_that_has_a_copy_of_its_directory() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, mut nodes) = start(directory.path(), FileSystem::Btrfs);
    let path = nodes.nodes[0].data.join("shard-0/hard-state");
    wait_until("a kill while only one copy has the newest mark", || {
        write(&nodes, "app", OVERWRITE);
        std::thread::sleep(std::time::Duration::from_millis(200));
        nodes.kill(0);
        let copies = std::fs::read(&path).unwrap();
        if copies[..4096] != copies[4096..] {
            return Ok(());
        }
        nodes.restart(0);
        Err("equal copies".into())
    });
    std::fs::remove_file(nodes.nodes[0].data.join("shard-0/reserve-ballast")).unwrap();
    share_blocks(&disk);
    let filler = disk.fill(0);
    nodes.restart(0);
    let address = &nodes.addresses()[0];
    wait_until("a node that has started", || {
        let status = Client::connect_to(address).and_then(|mut node| node.node_status());
        status.map_err(|error| error.to_string())
    });
    let query = "/db/query?level=none&database=other&q=SELECT+1+FROM+t";
    assert_eq!(
        super::http::json_of(address, query)["results"][0]["values"][0][0],
        1
    );
    drop(filler);
    write(&nodes, "app", OVERWRITE);
}

#[test]
fn a_node_starts_on_a_full_disk_right_after_a_restore_and_the_reuse_of_a_name() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (disk, mut nodes) = start(directory.path(), FileSystem::Btrfs);
    let (file, address) = (
        directory.path().join("file.db"),
        nodes.addresses()[0].clone(),
    );
    let sqlite = rusqlite::Connection::open(&file).unwrap();
    let create = "CREATE TABLE t AS SELECT randomblob(3000000) AS a";
    sqlite.execute_batch(create).unwrap();
    let mut restore = Command::new(PROGRAM);
    restore.args(["restore", &address, "restored"]).arg(&file);
    assert!(restore.output().unwrap().status.success());
    nodes.leader().drop_database("other").unwrap();
    write(&nodes, "other", "CREATE TABLE t (a)");
    // A later entry records these as committed, so that the start replays them.
    write(&nodes, "app", "DELETE FROM t");
    nodes.kill(0);
    // After a kill between the two copies of the manifest, a start does need free space.
    let shard = nodes.nodes[0].data.join("shard-0");
    let manifest = |copy| std::fs::read(shard.join("manifest").with_extension(copy)).unwrap();
    for _ in (0..5).take_while(|_| manifest("a") != manifest("b")) {
        nodes.restart(0);
        write(&nodes, "app", "DELETE FROM t");
        nodes.kill(0);
    }
    std::fs::remove_file(shard.join("reserve-ballast")).unwrap();
    share_blocks(&disk);
    let filler = disk.fill(0);
    nodes.restart(0);
    wait_until("a node that has started", || {
        let status = Client::connect_to(&address).and_then(|mut node| node.node_status());
        status.map_err(|error| error.to_string())
    });
    drop(filler);
    write(&nodes, "other", "INSERT INTO t VALUES (1)");
    let mut client = nodes.leader();
    client.open("restored").unwrap();
    assert_eq!(
        scene::integer(&mut client, "SELECT length(a) FROM t"),
        3_000_000
    );
}

#[test]
fn a_growing_database_on_xfs_takes_no_more_space_than_its_size() {
    const ROWS: u64 = 100;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (_disk, nodes) = start(directory.path(), FileSystem::Xfs);
    let file = nodes.nodes[0].data.join("shard-0/databases/app");
    // The end of a checkpoint frees any excess, so the file is watched during the writes.
    let watcher = std::thread::spawn(move || {
        let mut excess_max = 0;
        loop {
            let file = file.metadata().unwrap();
            excess_max = excess_max.max((512 * file.blocks()).saturating_sub(file.len()));
            if file.len() > ROWS * 200_000 {
                return excess_max;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    for _ in 0..ROWS {
        write(&nodes, "app", "INSERT INTO t VALUES (randomblob(200000))");
    }
    // The blocks for one slice of a checkpoint are allocated before it is written.
    let excess_max = watcher.join().unwrap();
    assert!(excess_max < 3 << 20, "{excess_max}");
}

#[test]
fn large_sectors_are_written_through_the_page_cache() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (_disk, mut nodes) = start(directory.path(), FileSystem::XfsWithLargeSectors);
    assert!(nodes.words(0).contains("blocks of more than 4 KiB"));
    nodes.kill(0);
    nodes.restart(0);
    // It gets the entries from the first node's segments.
    nodes.join();
    nodes.wait_for_roles([1, 1, 0]);
    nodes.assert_identical("other");
}

#[test]
fn a_file_system_that_ignores_direct_io_is_reported() {
    machine::require_namespaces();
    for (file_system, is_reported) in [(FileSystem::Memory, true), (FileSystem::Xfs, false)] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (_disk, nodes) = start(directory.path(), file_system);
        assert_eq!(
            nodes.words(0).contains("through the page cache"),
            is_reported
        );
    }
}
