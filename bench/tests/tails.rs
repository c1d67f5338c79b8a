//! `ringlite-bench tails` with real nodes and a small table.

use std::process::Command;

use serde_json::Value;

const BENCH: &str = env!("CARGO_BIN_EXE_ringlite-bench");

#[test]
fn situations_are_measured_and_reported() {
    // Direct IO needs a disk, which the system's temporary directory may lack.
    let directory = tempfile::tempdir_in(".").unwrap();
    let options = "tails --no-rqlite --no-etcd --rows 500 --rate 20 --seconds 0.5 --repetitions 1 \
                   --steal-max 100 --only backup,leader-killed --json run.json";
    let run = Command::new(BENCH)
        .args(options.split_whitespace())
        .current_dir(directory.path())
        .output()
        .unwrap();
    let json = std::fs::read_to_string(directory.path().join("run.json")).unwrap();
    let records: Vec<Value> = json
        .lines()
        .skip(1)
        .map(|line| line.parse().unwrap())
        .collect();
    let names: Vec<_> = records
        .iter()
        .map(|record| ["system", "situation"].map(|field| record[field].as_str().unwrap_or("")))
        .collect();
    let expected = [
        ["durable-write", "steady"],
        ["replication-alone", "steady"],
        ["ringlite", "backup"],
        ["ringlite", "leader-killed"],
    ];
    assert_eq!(names, expected, "{run:?}");
    let mut errors = 0;
    for record in &records[2..] {
        let count = |field: &str| record[field].as_u64().unwrap();
        // Every insert that was due is counted. A slow machine may leave some unsent.
        assert!(count("commits") + count("errors") >= 10, "{record}");
        assert!(count("commits") <= 10, "{record}");
        assert!(
            record["resident_start_mib"].as_f64().unwrap() > 1.0,
            "{record}"
        );
        errors += count("errors");
    }
    assert_eq!(run.status.success(), errors == 0, "{run:?}");
    assert!(records[3]["elections"].as_u64().unwrap() > 0, "{json}");
    let table = String::from_utf8_lossy(&run.stdout);
    for text in ["leader-killed", "1 of 1", "Discarded 0 of 4 runs"] {
        assert!(table.contains(text), "{text}: {table}");
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
}
