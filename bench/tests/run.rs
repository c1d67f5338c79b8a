//! The benchmark as it is run, with real nodes and short windows.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

const BENCH: &str = env!("CARGO_BIN_EXE_ringlite-bench");

fn bench(directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(BENCH);
    command
        .args(arguments.split_whitespace())
        .current_dir(directory);
    // Replacing a stalled leader would fail requests.
    command
        .env("RINGLITE_ELECTION_TIMEOUT", "3s")
        .output()
        .unwrap()
}

/// The measurements of a successful run, which leaves only its file, and is shown again from it.
fn measure(arguments: &str) -> Vec<Value> {
    // Direct writes need a disk, which a temporary directory may lack.
    let directory = tempfile::tempdir_in(".").unwrap();
    let run = bench(
        directory.path(),
        &format!("{arguments} --seconds 0.2 --json run"),
    );
    assert!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&run.stderr)
    );
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    let shown = bench(directory.path(), "show run");
    assert_eq!(
        String::from_utf8(shown.stdout),
        String::from_utf8(run.stdout)
    );
    let stored = std::fs::read_to_string(directory.path().join("run")).unwrap();
    (stored
        .lines()
        .skip(1)
        .map(|line| serde_json::from_str(line).unwrap()))
    .collect()
}

fn figure(measurement: &Value, metric: &str) -> f64 {
    let figure = measurement["figures"][metric].as_f64();
    figure.unwrap_or_else(|| panic!("no {metric}: {measurement}"))
}

#[test]
fn a_server_and_its_baseline_are_measured() {
    let measurements = measure(&format!(
        "--systems ringlite-tcp,sqlite --workloads append --clients 2 --baseline {BENCH}"
    ));
    let cases = measurements
        .iter()
        .map(|it| (it["system"].as_str(), it["is_baseline"] == true));
    let expected = [
        ("ringlite-tcp", false),
        ("ringlite-tcp", true),
        ("sqlite", false),
    ];
    assert!(cases.eq(expected.map(|(system, baseline)| (Some(system), baseline))));
    for measurement in &measurements {
        assert!(figure(measurement, "disk_bytes") >= 100.0, "{measurement}");
    }
}

#[test]
fn an_impossible_choice_is_rejected_with_its_cause() {
    for (arguments, cause) in [
        ("--systems mysql", "`postgres`"),
        ("--systems etcd --workloads pgbench", "no system supports"),
        ("--rate 5 --distance 5", "cannot be used with"),
        ("show missing", "cannot read the run in missing"),
    ] {
        let run = bench(Path::new("."), arguments);
        let errors = String::from_utf8_lossy(&run.stderr);
        assert!(!run.status.success() && errors.contains(cause), "{errors}");
    }
}

#[test]
fn every_interface_runs_every_shape() {
    let measurements = measure(
        "--systems ringlite-tls,ringlite-http,ringlite-hrana,ringlite-embedded,ringlite-follower \
         --workloads append-returning,append-follower,bulk,read-rows,mix,new-order --clients 2",
    );
    assert_eq!(measurements.len(), 5 * 5 + 2);
}

#[test]
fn every_failover_is_timed() {
    let measurements = measure(
        "--systems ringlite-tcp,ringlite-follower --workloads kill-leader,freeze-leader \
         --clients 1",
    );
    assert_eq!(measurements.len(), 4);
    for frozen in &measurements[2..] {
        assert!(figure(frozen, "failover_ms") > 1_000.0, "{frozen}");
    }
}

#[test]
fn every_condition_takes_its_time() {
    let one = |condition: &str| {
        let system = "--systems ringlite-tcp --workloads append --clients 1";
        figure(&measure(&format!("{system} {condition}"))[0], "throughput")
    };
    // A commit needs a round trip to the leader, and one to a follower.
    assert!(one("--distance 50000") <= 25.0);
    assert!(one("--delay 25000") <= 25.0);
    // Each commit has 25,000 random bytes, which take 20 ms at 10 Mbit/s.
    let bulk = measure("--systems ringlite-http --workloads bulk --clients 1 --link 10");
    assert!(figure(&bulk[0], "throughput") <= 55.0 && figure(&bulk[0], "network_bytes") > 25e3);
}
