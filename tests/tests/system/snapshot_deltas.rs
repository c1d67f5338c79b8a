//! A returning member receives only the pages of a snapshot that differ from its own.
//!
//! `SNAPSHOT_DELTA_MEGABYTES` sets the size of the database (default 16).

use std::path::Path;

use ringlite::Value;
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::proxy::Proxy;
use ringlite_tests::{process, scene};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "app";
const LEADER: usize = 0;
/// Each row fills one page.
const ROWS_PER_MEGABYTE: usize = 256;
/// The log is compacted after each checkpoint.
const ARGUMENTS: [&str; 4] = ["--wal-size", "64KiB", "--log-window", "0"];

fn staged_bytes(data: &Path) -> u64 {
    let files = std::fs::read_dir(data.join("shard-0/snapshot"));
    let files = files.into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

/// Changes 1 % of the pages while a member is down, and returns all bytes that the member then
/// receives until it is up to date.
fn catch_up(megabytes: usize) -> u64 {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut nodes = Nodes::start(PROGRAM, directory.path(), &ARGUMENTS);
    let mut proxy = None;
    let member = nodes.add(|listen| proxy.insert(Proxy::before(listen)).address.clone());
    let proxy = proxy.unwrap();
    nodes.join_as(member);
    nodes.wait_for_roles([1, 1, 0]);
    let mut client = nodes.leader();
    client.open(DATABASE).unwrap();
    let table = "CREATE TABLE t (id INTEGER PRIMARY KEY, data BLOB)";
    client.execute(table, &[]).unwrap();
    let insert = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) \
                  INSERT INTO t (data) SELECT randomblob(4000) FROM n";
    for _ in 0..megabytes {
        let rows = Value::Integer(ROWS_PER_MEGABYTE as i64);
        client.execute(insert, &[rows]).unwrap();
    }
    nodes.assert_identical(DATABASE);
    // A clean stop checkpoints, so that the file lacks nothing but the following changes.
    nodes.stop(member);

    let changed = megabytes * ROWS_PER_MEGABYTE / 100;
    let update = "UPDATE t SET data = randomblob(4000) \
                  WHERE id IN (SELECT id FROM t ORDER BY random() LIMIT ?)";
    let done = client.execute(update, &[Value::Integer(changed as i64)]);
    done.unwrap();
    assert_eq!(
        scene::integer(&mut client, "SELECT changes()"),
        changed as i64
    );
    // The leader's first stop ends any snapshot that retains its log, and the second compacts it.
    for _ in 0..2 {
        nodes.stop(LEADER);
        nodes.restart(LEADER);
        nodes.leader();
    }

    let (bytes_before, log_before) = (proxy.received_bytes(), nodes.words(member).len());
    nodes.restart(member);
    let is_installed = || nodes.words(member)[log_before..].contains("was installed");
    // A large snapshot may take any time while it progresses.
    while !is_installed() {
        let staged = staged_bytes(&nodes.nodes[member].data);
        wait_until("progress of the snapshot", || {
            let has_progressed = staged_bytes(&nodes.nodes[member].data) != staged;
            (has_progressed || is_installed())
                .then_some(())
                .ok_or_else(|| staged.to_string())
        });
    }
    nodes.assert_identical(DATABASE);
    proxy.received_bytes() - bytes_before
}

#[test]
fn a_member_receives_little_more_than_the_changed_pages() {
    let megabytes = process::size("SNAPSHOT_DELTA_MEGABYTES", 16);
    let received = catch_up(megabytes);
    println!("a member with {megabytes} MiB received {received} bytes");
    let limit = ((megabytes as u64) << 20) * 30 / 1024;
    assert!(received < limit, "{received} bytes");
}
