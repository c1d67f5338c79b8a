//! Patches and page deltas between real nodes.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use ringlite::Client;
use ringlite_tests::nodes::{Nodes, wait_until};
use rustix::fs::{Advice, fadvise};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const METERED: &[&str] = &["--metered-links"];

/// Three nodes whose database has an indexed table, and the number of a follower.
fn cluster(directory: &std::path::Path, options: &[&str]) -> (Nodes, Client, usize) {
    let mut nodes = Nodes::start(PROGRAM, directory, options);
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    let mut client = nodes.leader();
    client.open("main").unwrap();
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, key TEXT UNIQUE, n INTEGER,
            a UNIQUE DEFAULT (random()), b UNIQUE DEFAULT (random()), c UNIQUE DEFAULT (random()));
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 5000)
        INSERT INTO t (id, key, n) SELECT i, hex(randomblob(20)), 0 FROM n";
    client.execute(schema, &[]).unwrap();
    nodes.assert_identical("main");
    let follower = (nodes.at(client.address()) + 1) % 3;
    (nodes, client, follower)
}

fn metric(nodes: &Nodes, node: usize, name: &str) -> f64 {
    let url = format!("http://{}/metrics", nodes.nodes[node].address);
    wait_until(name, || {
        let page = Command::new("curl").args(["-s", &url]).output().unwrap();
        let page = String::from_utf8(page.stdout).unwrap();
        let line = page.lines().find(|line| line.starts_with(name));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        value.ok_or(page)
    })
}

/// Stops a node, which checkpoints, and restarts it after `change` had its database file.
fn restart_with(nodes: &mut Nodes, node: usize, change: impl FnOnce(&File)) {
    nodes.stop(node);
    let path = nodes.nodes[node].data.join("shard-0/databases/main");
    change(&File::options().read(true).write(true).open(path).unwrap());
    nodes.restart(node);
}

#[test]
fn followers_rebuild_indexed_inserts_from_bases_in_memory_and_on_disk() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut nodes, mut client, follower) = cluster(directory.path(), METERED);
    let insert = "INSERT INTO t (key, n) VALUES (hex(randomblob(20)), 0)";
    let before = metric(&nodes, follower, "ringlite_deltas_expanded_total");
    for _ in 0..300 {
        client.execute(insert, &[]).unwrap();
    }
    nodes.assert_identical("main");
    let after = metric(&nodes, follower, "ringlite_deltas_expanded_total");
    assert!(after - before >= 290.0, "{before} to {after}");

    restart_with(&mut nodes, follower, |file| {
        fadvise(file, 0, None, Advice::DontNeed).unwrap();
    });
    client.execute(insert, &[]).unwrap();
    nodes.assert_identical("main");
    // A cold cache is warmed, although the link is faster than the disk.
    let before = metric(&nodes, follower, "ringlite_deltas_expanded_total");
    for _ in 0..100 {
        client.execute(insert, &[]).unwrap();
    }
    nodes.assert_identical("main");
    let after = metric(&nodes, follower, "ringlite_deltas_expanded_total");
    assert!(after - before >= 90.0, "{before} to {after}");
}

#[test]
fn over_loopback_only_a_metered_node_gets_deltas() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut nodes, mut client, metered) = cluster(directory.path(), &[]);
    nodes.set_arguments(METERED);
    restart_with(&mut nodes, metered, |_| ());
    wait_until("a delta", || {
        client
            .execute("UPDATE t SET n = n + 1 WHERE id < 900", &[])
            .unwrap();
        let expanded = metric(&nodes, metered, "ringlite_deltas_expanded_total");
        (expanded > 0.0).then_some(()).ok_or(expanded.to_string())
    });
    let expanded =
        |nodes: &Nodes| metric(nodes, (metered + 1) % 3, "ringlite_deltas_expanded_total");
    let before = expanded(&nodes);
    client
        .execute("UPDATE t SET n = 0 WHERE id < 900", &[])
        .unwrap();
    nodes.assert_identical("main");
    assert_eq!(expanded(&nodes), before);
}

/// Corrupts a page in the file of a follower, and then changes another part of that page.
fn update_corrupt_base(nodes: &mut Nodes, client: &mut Client, follower: usize) {
    let key = "f".repeat(40);
    let mark = format!("UPDATE t SET key = '{key}', n = 2 WHERE id = 2500");
    client.execute(&mark, &[]).unwrap();
    nodes.assert_identical("main");
    restart_with(nodes, follower, |file| {
        let mut bytes = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        let row = format!("{key}\x02");
        let at = bytes.windows(row.len()).position(|it| it == row.as_bytes());
        file.write_all_at(b"0", at.unwrap() as u64).unwrap();
    });
    client
        .execute("UPDATE t SET n = 3 WHERE id % 500 = 0", &[])
        .unwrap();
}

#[test]
fn a_corrupt_base_in_a_follower_file_is_replaced_by_the_whole_page() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut nodes, mut client, follower) = cluster(directory.path(), &["--metered-links"]);
    // A sole voter logs whole pages. Otherwise the entry that is sent again would have a patch.
    for number in [follower, (follower + 1) % 3] {
        let address = &nodes.nodes[number].address;
        nodes.cluster(&["assign", address, "standby"]).succeeded();
    }
    nodes.wait_for_roles([1, 2, 0]);
    update_corrupt_base(&mut nodes, &mut client, follower);
    wait_until("a failed delta", || {
        let failed = metric(&nodes, follower, "ringlite_deltas_failed_total");
        (failed == 1.0).then_some(()).ok_or(failed.to_string())
    });
    nodes.assert_identical("main");
}

/// No statement reads the page on the follower, so its checkpoint has to notice the corruption.
#[test]
fn a_corrupt_base_under_a_patch_is_repaired() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut nodes, mut client, follower) = cluster(directory.path(), &[]);
    update_corrupt_base(&mut nodes, &mut client, follower);
    wait_until("a repair", || {
        let log = nodes.words(follower);
        (log.contains("corrupt pages replaced: 1"))
            .then_some(())
            .ok_or(log)
    });
    nodes.assert_identical("main");
    assert_eq!(
        metric(&nodes, follower, "ringlite_deltas_failed_total"),
        0.0
    );
}
