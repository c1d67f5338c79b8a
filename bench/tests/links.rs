//! `ringlite-bench links` with real nodes and small tables.

#[path = "../../tests/src/machine.rs"]
#[allow(dead_code, unreachable_pub)]
mod machine;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use serde_json::Value;

const BENCH: &str = env!("CARGO_BIN_EXE_ringlite-bench");

fn bench(directory: &Path, words: &str) -> Command {
    machine::require_namespaces();
    machine::require_programs(&["tc"]);
    let mut command = Command::new(BENCH);
    command
        .args(words.split_whitespace())
        .current_dir(directory);
    command
}

#[test]
fn limited_links_are_measured_and_reported() {
    // Direct IO needs a disk, which the system's temporary directory may lack.
    let directory = tempfile::tempdir_in(".").unwrap();
    let options = "links --no-rqlite --rows 500 --repetitions 1 --seconds 0.3 --disk-seconds 0.3 \
                   --connections 1 --mbit 0,50 --json run.json --html run.html --svg run.svg \
                   --only indexed/1,update/1@50,append/1@50,disk \
                   --node-options --election-timeout=1s --baseline-label old --baseline";
    let run = bench(directory.path(), options)
        .arg(BENCH)
        .output()
        .unwrap();
    assert!(run.status.success(), "{run:?}");
    let read = |name: &str| std::fs::read_to_string(directory.path().join(name)).unwrap();
    let json = read("run.json");
    let measures: Vec<Value> = json
        .lines()
        .skip(1)
        .map(|line| line.parse().unwrap())
        .collect();
    assert_eq!(measures.len(), 2 * 5, "{json}");
    for measure in &measures {
        assert_eq!(measure["errors"], 0, "{measure}");
        let number = |field: &str| measure[field].as_f64().unwrap_or(0.0);
        if number("commits") == 0.0 {
            continue;
        }
        let sent = number("network_bytes_per_commit");
        assert!(sent > 10.0, "{measure}");
        if measure["workload"] == "indexed-disk" {
            assert!(number("leader_disk_bytes_per_commit") > 100.0, "{measure}");
        }
    }
    let table = String::from_utf8_lossy(&run.stdout);
    for text in [
        "old",
        "ratio",
        "append, 1 client, 50 Mbit/s",
        "network bytes",
        "disk bytes",
    ] {
        assert!(
            table.contains(text) && read("run.html").contains(text),
            "{text}: {table}"
        );
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 3);
    let stored = bench(
        directory.path(),
        "page run.json stored.html --svg stored.svg",
    )
    .status();
    assert!(stored.unwrap().success());
    assert_eq!(read("stored.html"), read("run.html"));
    assert_eq!(read("stored.svg"), read("run.svg"));
}

#[test]
fn links_are_limited_and_an_interrupt_removes_everything() {
    let directory = tempfile::tempdir_in(".").unwrap();
    let options = "links --no-rqlite --seconds 0.1 --workloads append \
                   --connections 1 --mbit";
    // Many cases keep the first cluster running.
    let speeds: Vec<String> = (100..900).map(|mbit| mbit.to_string()).collect();
    let options = &format!("{options} {}", speeds.join(","));
    machine::require_programs(&["nsenter"]);
    let mut run = bench(directory.path(), options)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(run.stdout.take().unwrap()).lines();
    assert!(lines.nth(1).unwrap().unwrap().contains("link_mbit"));
    // The benchmark is paused, so that its nodes stay while they are inspected.
    let signal = |signal| rustix::process::kill_process(Pid::from_child(&run), signal).unwrap();
    signal(Signal::STOP);
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", run.id()));
    let namespaces: Vec<String> = (children.unwrap_or_default().split_whitespace().take(3))
        .map(|node| format!("/proc/{node}/ns/net"))
        .collect();
    let queues = namespaces.iter().map(|namespace| {
        let enter = format!("--net={namespace}");
        Command::new("nsenter")
            .args([&enter, "tc", "qdisc"])
            .output()
    });
    let queues: Vec<_> = queues.collect();
    signal(Signal::INT);
    signal(Signal::CONT);
    assert_eq!(run.wait().unwrap().code(), Some(130));
    assert_eq!(queues.len(), 3);
    for queue in queues {
        let queue = String::from_utf8(queue.unwrap().stdout).unwrap();
        assert!(queue.contains("tbf") && queue.contains("Mbit"), "{queue}");
    }
    // The namespaces have no names, so they end with their last process.
    let deadline = Instant::now() + Duration::from_secs(60);
    while namespaces.iter().any(|path| Path::new(path).exists()) {
        assert!(Instant::now() < deadline, "a node outlived the benchmark");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_delay_between_the_nodes_lengthens_each_commit() {
    machine::require_programs(&["ip"]);
    let directory = tempfile::tempdir_in(".").unwrap();
    let options =
        "--systems ringlite --workloads insert-100 --only ringlite --delay 20000 --seconds 1";
    let mut command = bench(directory.path(), options);
    let run = command
        .env("RINGLITE_ELECTION_TIMEOUT", "3s")
        .output()
        .unwrap();
    assert!(run.status.success(), "{run:?}");
    let output = String::from_utf8_lossy(&run.stdout);
    let measure: Value = output.lines().last().unwrap().parse().unwrap();
    assert_eq!(measure["delay_us"], 20_000, "{measure}");
    assert!(measure["p50_us"].as_f64() >= Some(40_000.0), "{measure}");
}

#[test]
fn missing_iproute2_is_reported_before_results_are_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = bench(directory.path(), "links --json run.json");
    let run = command.env("PATH", "/nowhere").output().unwrap();
    assert_eq!(run.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&run.stderr).contains("install iproute2"),
        "{run:?}"
    );
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
