//! What a commit asks of the kernel: the log goes to the disk through io_uring, past the page
//! cache, and nothing on the way of a commit waits in another system call.
//!
//! `COMMITS` sets how many commits are looked at (300 unless told).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringlite::{Client, Value};
use ringlite_node::local_cluster::{Launch, LocalCluster};
use ringlite_tests::trace::{self, Call, Tracer};
use ringlite_tests::{process, scene};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringlite-under-test");
const DATABASE: &str = "traced";
const CLIENTS: usize = 8;
const O_DIRECT: u32 = 0o40_000;
const O_DSYNC: u32 = 0o10_000;

/// What flushes a file, and so has no place on the way of a commit.
const FLUSHES: [&str; 6] = [
    "fsync",
    "fdatasync",
    "sync_file_range",
    "msync",
    "sync",
    "syncfs",
];
/// What writes to a file by a call of its own.
const WRITES: [&str; 7] = [
    "write",
    "pwrite64",
    "writev",
    "pwritev",
    "pwritev2",
    "ftruncate",
    "fallocate",
];

/// How often a window is tried.
const WINDOWS_MAX: usize = 20;
const COMMITS_MIN: usize = 20;

/// Calls for each commit, in hundredths: generous bounds that a lost batch or a wait in the wrong
/// place breaks.
const FUTEX_MAX_PERCENT: usize = 20;
const ENTER_MAX_PERCENT: usize = 900;
/// What a node may do besides in each tick of 10 ms, of which there are many where commits take
/// long.
const TICK: Duration = Duration::from_millis(10);
const FUTEX_PER_TICK_MAX: usize = 1;
const ENTER_PER_TICK_MAX: usize = 6;

fn files_of_log(shard: &Path) -> BTreeSet<PathBuf> {
    let log = std::fs::read_dir(shard.join("log")).unwrap();
    log.map(|file| file.unwrap().path()).collect()
}

fn commit(client: &mut Client, count: usize) {
    for _ in 0..count {
        let row = [Value::Text("x".repeat(100))];
        client
            .execute("INSERT INTO t (b) VALUES (?)", &row)
            .unwrap();
    }
}

/// What a node has done while there were some commits.
struct Window {
    calls: Vec<Call>,
    commits: usize,
    time: Duration,
}

/// The calls of one node while `act` makes so many commits, in a window in which no pages are moved
/// into the files of databases and no file of the log comes or goes: that goes on every few
/// seconds, beside the commits, and flushes. Where the commits take longer than that, they are
/// fewer.
fn traced(
    cluster: &LocalCluster,
    id: usize,
    output: &Path,
    mut commits: usize,
    mut act: impl FnMut(usize),
) -> Window {
    let shard = cluster.data_of(id).join("shard-0");
    let besides = || {
        let manifest = std::fs::metadata(shard.join("manifest.a")).unwrap();
        (manifest.modified().unwrap(), files_of_log(&shard))
    };
    for _ in 0..WINDOWS_MAX {
        let before = besides();
        let tracer = Tracer::attach(cluster.process_of(id).unwrap(), output).unwrap();
        let begun = Instant::now();
        act(commits);
        let time = begun.elapsed();
        let calls = tracer.detach();
        if besides() == before {
            return Window {
                calls,
                commits,
                time,
            };
        }
        commits = (commits / 2).max(COMMITS_MIN);
    }
    panic!("pages were moved, or files of the log, in each of {WINDOWS_MAX} windows");
}

fn print_table(title: &str, Window { calls, commits, .. }: &Window) {
    println!("{title}: {commits} commits");
    println!("| system call | calls | per commit |\n|---|---|---|");
    for (name, count) in trace::count(calls) {
        println!(
            "| {name} | {count} | {:.2} |",
            count as f64 / *commits as f64
        );
    }
}

/// Whether a call of [`WRITES`] is to a file of the node, and not to a socket or an eventfd.
fn is_to_a_file(call: &Call, data: &Path) -> bool {
    call.rest.contains(&format!("<{}", data.display()))
}

fn judge(window: &Window, data: &Path) {
    let (calls, commits) = (&window.calls, window.commits);
    let ticks = window.time.as_millis().div_ceil(TICK.as_millis()) as usize;
    let counts = trace::count(calls);
    for name in FLUSHES {
        assert_eq!(counts.get(name), None, "{name} on the way of a commit");
    }
    for call in calls {
        let writes = WRITES.contains(&call.name.as_str()) && is_to_a_file(call, data);
        assert!(
            !writes,
            "a write to a file on the way of a commit: {call:?}"
        );
        let opens = call.name.starts_with("open") && call.rest.contains("/log/");
        assert!(!opens, "the window is not free of new segments: {call:?}");
    }
    let enters = counts.get("io_uring_enter").copied().unwrap_or(0);
    assert!(
        enters > 0,
        "no io_uring_enter: the trace is not of the node"
    );
    assert!(
        enters * 100 <= commits * ENTER_MAX_PERCENT + ticks * ENTER_PER_TICK_MAX * 100,
        "{enters} times io_uring_enter in {ticks} ticks"
    );
    let futexes = counts.get("futex").copied().unwrap_or(0);
    assert!(
        futexes * 100 <= commits * FUTEX_MAX_PERCENT + ticks * FUTEX_PER_TICK_MAX * 100,
        "{futexes} times futex in {ticks} ticks"
    );
}

#[test]
fn a_commit_is_one_durable_write_through_the_ring_and_no_flush() {
    let commits = process::size("COMMITS", 300);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let launch = Launch::program(PROGRAM).with_arguments(scene::STEADY);
    let mut cluster = scene::launch_nodes(directory.path(), 3, launch);
    let mut client = scene::open(&mut cluster, DATABASE);
    client
        .execute("CREATE TABLE t (a INTEGER PRIMARY KEY, b)", &[])
        .unwrap();
    let leader = scene::leader_of(&mut cluster);
    for (title, id) in [("the leader", leader), ("a follower", leader % 3 + 1)] {
        let data = cluster.data_of(id);
        check_log_flags(&cluster, id);
        let output = directory.path().join("trace");
        let window = traced(&cluster, id, &output, commits, |commits| {
            commit(&mut client, commits);
        });
        print_table(title, &window);
        judge(&window, &data);
    }
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|_| scene::open(&mut cluster, DATABASE))
        .collect();
    let output = directory.path().join("trace");
    let mut window = traced(&cluster, leader, &output, commits / 4, |each| {
        std::thread::scope(|scope| {
            for client in &mut clients {
                scope.spawn(move || commit(client, each));
            }
        });
    });
    window.commits *= CLIENTS;
    print_table("the leader, with eight clients at once", &window);
    judge(&window, &cluster.data_of(leader));
    scene::assert_identical(&mut cluster, DATABASE);
}

/// The segment that is written to is opened so that each write goes past the page cache and is
/// durable when it completes.
fn check_log_flags(cluster: &LocalCluster, id: usize) {
    let files = trace::open_files(cluster.process_of(id).unwrap());
    let log = cluster.data_of(id).join("shard-0").join("log");
    let of_log: Vec<_> = files
        .iter()
        .filter(|(path, _)| path.starts_with(&log) && path.extension() == Some("seg".as_ref()))
        .collect();
    assert!(
        !of_log.is_empty(),
        "node {id} has no segment open: {files:?}"
    );
    for (path, flags) in of_log {
        let wanted = O_DIRECT | O_DSYNC;
        assert_eq!(
            flags & wanted,
            wanted,
            "{} has the flags {flags:o}",
            path.display()
        );
    }
    let hard_state = files.iter().find(|(path, _)| path.ends_with("hard-state"));
    assert!(
        hard_state.is_some_and(|(_, flags)| flags & O_DSYNC != 0),
        "{hard_state:?}"
    );
}
