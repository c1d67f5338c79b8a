//! Work that is larger than memory is to hold: VACUUM, CREATE INDEX, a dump, a bulk DELETE.
//!
//! `ANY_MEGABYTES` sets its size (default 20; DELETE and VACUUM start from a larger table), and
//! `ANY_WORK` names the kinds. If the size is set, nodes have their default settings.

mod faults;
mod telling;
mod work;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringlite::{Client, Value};
use ringlite_tests::nodes::{Nodes, wait_until};
use ringlite_tests::{process, scene};
use work::{Kind, Work};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");

const RESIDENT_BYTES_MAX: u64 = 256 << 20;

/// The clients that write to another database meanwhile.
const WRITERS: usize = 5;

fn bytes() -> usize {
    process::size("ANY_MEGABYTES", 20) * 1_000_000
}

fn is_measured() -> bool {
    std::env::var("ANY_MEGABYTES").is_ok()
}

/// Those of `all` that a variable names, or all of them.
fn wanted<T: std::fmt::Debug>(variable: &str, all: [T; 4]) -> impl Iterator<Item = T> + use<T> {
    let named = std::env::var(variable).ok();
    let is_named = move |one: &T| {
        named
            .as_ref()
            .is_none_or(|at| at.contains(&format!("{one:?}")))
    };
    all.into_iter().filter(is_named)
}

fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Three voters.
fn three(directory: &Path, arguments: &[&str]) -> Nodes {
    let steady = if is_measured() {
        ["--election-timeout", "250ms"]
    } else {
        scene::STEADY
    };
    let mut nodes = Nodes::start(PROGRAM, directory, &[&steady, arguments].concat());
    nodes.join();
    nodes.join();
    nodes.wait_for_roles([3, 0, 0]);
    nodes
}

fn status_of(address: &str) -> Result<serde_json::Value, String> {
    let status = Client::connect_to(address).and_then(|mut client| client.status());
    status.map_err(|error| error.to_string())
}

/// Waits until each node has all that is committed in its files.
fn settle(nodes: &Nodes) {
    let commit = nodes.leader().status().unwrap()["commit_index"].as_u64();
    let is_settled = |address: &String| {
        let status = status_of(address).unwrap();
        status["applied_index"].as_u64() >= commit && status["long_work"][0].is_null()
    };
    // A node begins to file a moment after it has applied.
    let mut quiet_since = Instant::now();
    while quiet_since.elapsed() < Duration::from_millis(if is_measured() { 1_000 } else { 100 }) {
        thread::sleep(Duration::from_millis(100));
        if !nodes.addresses().iter().all(is_settled) {
            quiet_since = Instant::now();
        }
    }
}

/// How long commits in another database have taken while something was done, in order.
fn commits_beside(nodes: &Nodes, work: impl FnOnce()) -> Vec<Duration> {
    let is_over = AtomicBool::new(false);
    // Only a measurement needs many samples.
    let pace = Duration::from_millis(if is_measured() { 5 } else { 50 });
    let commit = || {
        let mut client = nodes.leader();
        client.open("other").unwrap();
        let table = "CREATE TABLE IF NOT EXISTS t (data)";
        client.execute(table, &[]).unwrap();
        let (mut times, mut due) = (Vec::new(), Instant::now());
        while times.is_empty() || !is_over.load(Ordering::Relaxed) {
            due = (due + pace).max(Instant::now());
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let began = Instant::now();
            let insert = "INSERT INTO t VALUES (randomblob(100))";
            client.execute(insert, &[]).unwrap();
            times.push(began.elapsed());
        }
        times
    };
    let mut times: Vec<_> = thread::scope(|scope| {
        let writers = [(); WRITERS].map(|()| scope.spawn(commit));
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_over.store(true, Ordering::Relaxed);
        done.unwrap();
        writers
            .into_iter()
            .flat_map(|at| at.join().unwrap())
            .collect()
    });
    times.sort_unstable();
    times
}

fn p99(times: &[Duration]) -> Duration {
    times[times.len() * 99 / 100]
}

/// The sizes of a database's files on all nodes, in MB.
fn file_sizes(directory: &Path, database: &str) -> Vec<u64> {
    let file = |node| directory.join(format!("node-{node}/shard-0/databases/{database}"));
    let bytes = (0..3).map(|node| file(node).metadata().unwrap().len());
    bytes.map(|bytes| bytes / 1_000_000).collect()
}

#[test]
fn large_work_succeeds_in_little_memory_and_others_go_on() {
    for kind in Kind::wanted() {
        let directory = directory();
        let nodes = three(directory.path(), &[]);
        let term = nodes.leader().status().unwrap()["term"].clone();
        let quiet_time = Duration::from_millis(if is_measured() { 8_000 } else { 200 });
        let quiet = commits_beside(&nodes, || thread::sleep(quiet_time));
        let work = Work::prepare(kind, bytes(), &nodes.addresses(), "large");
        settle(&nodes);
        let before = file_sizes(directory.path(), "large");

        let (began, mut answered) = (Instant::now(), Duration::ZERO);
        let busy = commits_beside(&nodes, || {
            work.run(&nodes.addresses()).unwrap();
            answered = began.elapsed();
            settle(&nodes);
        });
        let filed = began.elapsed();
        assert_eq!(work.state(&nodes.addresses()), work.states()[1]);
        nodes.assert_identical("large");
        let after = wait_until("smaller files", || {
            let after = file_sizes(directory.path(), "large");
            // The table had three times `bytes()`, but `before` may precede its checkpoint.
            let is_smaller = after
                .iter()
                .all(|after| *after < 3 * bytes() as u64 / 2_000_000);
            (kind != Kind::Vacuum || is_smaller)
                .then_some(after.clone())
                .ok_or(format!("{after:?}"))
        });
        let resident = (0..3).map(|node| process::peak_bytes(nodes.process_of(node)) >> 20);
        let resident: Vec<_> = resident.collect();
        println!(
            "{kind:?}: answered after {answered:.1?}, filed after {filed:.1?}; files of {before:?} \
             MB, then {after:?}; at most {resident:?} MiB resident. Others: p99 {:.1?} quiet, \
             {:.1?} meanwhile ({:.1} times), longest {:.1?}, of {}",
            p99(&quiet),
            p99(&busy),
            p99(&busy).div_duration_f64(p99(&quiet)),
            busy[busy.len() - 1],
            busy.len(),
        );
        assert!(resident.iter().all(|peak| peak << 20 < RESIDENT_BYTES_MAX));
        let held = |address: &String| status_of(address).unwrap()["core_held"].to_string();
        let held: Vec<_> = nodes.addresses().iter().map(held).collect();
        println!("The longest hold of each core: {}", held.join(" "));
        assert_eq!(nodes.leader().status().unwrap()["term"], term);
        let mut client = work.open(&nodes.addresses()).unwrap();
        if !is_measured() {
            let check = client.query("PRAGMA integrity_check", &[]).unwrap();
            assert_eq!(check.rows, [[Value::Text("ok".into())]]);
        }
    }
}
