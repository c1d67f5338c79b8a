//! Compressed log records on a real node.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringlite_tests::{process, scene};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const LIMIT: Duration = Duration::from_secs(60);

/// The number of compressed records, according to `ringlite inspect`.
fn compressed_records(data: &Path) -> usize {
    let mut command = Command::new(PROGRAM);
    command.args(["inspect", "--records"]).arg(data);
    let report = process::run(&mut command, b"", LIMIT).succeeded();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let segments = report["segments"].as_array().unwrap().iter();
    let records = segments.flat_map(|segment| segment["list"].as_array().into_iter().flatten());
    records
        .filter(|record| record["stored_bytes"].as_u64() < record["payload_bytes"].as_u64())
        .count()
}

#[test]
fn a_killed_node_recovers_its_compressed_records() {
    const ROWS: i64 = 30;
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut cluster = scene::start(PROGRAM, directory.path(), 1);
    let mut client = scene::open(&mut cluster, "d");
    client.execute("CREATE TABLE t (a)", &[]).unwrap();
    // The first segment, of 4 MiB, begins before the cluster reaches the format level.
    for _ in 0..ROWS {
        let insert = "INSERT INTO t VALUES (printf('%.200000c', 'x'))";
        client.execute(insert, &[]).unwrap();
    }
    cluster.kill(1);
    let data = cluster.data_of(1);
    assert!(compressed_records(&data) > 0);
    // Older binaries reject a directory if both copies of the hard state have this version.
    let hard_state = std::fs::read(data.join("shard-0/hard-state")).unwrap();
    assert_eq!([hard_state[8], hard_state[4096 + 8]], [3, 3]);
    cluster.start_node(1).unwrap();
    let mut client = scene::open(&mut cluster, "d");
    let intact = "SELECT count(*) FROM t WHERE a = printf('%.200000c', 'x')";
    assert_eq!(scene::integer(&mut client, intact), ROWS);
}
