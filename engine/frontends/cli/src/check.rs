//! `ringlite check`: tests this machine's suitability for a node, and suggests changes.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ringlite_runtime::machine::{awake, cores, priority, probe, requirements};
use ringlite_runtime::{direct_io, executor};
use rustix::process::{Resource, getrlimit};
use serde::Serialize;

use super::FatalError;
use super::output::{Format, print_json, print_table, write_failure};

/// What a node writes for a short transaction.
const WRITE_BYTES: usize = 8 << 10;
const WRITE_TIME: Duration = Duration::from_secs(1);
const ROUND_TRIP_TIME: Duration = Duration::from_millis(300);
/// A disk that takes longer is one without a cache that survives a power loss, or a busy one.
const FAST_WRITE_US: u64 = 1_000;
/// A lower limit on file descriptors allows few client connections.
const DESCRIPTORS_MIN: u64 = 4_096;
/// Clocks that can be read without a system call.
const FAST_CLOCKS: [&str; 4] = [
    "arch_sys_counter",
    "hyperv_clocksource_tsc_page",
    "kvm-clock",
    "tsc",
];
const CLOCK: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";

/// Check this machine's disk and kernel for performance problems, and suggest fixes
///
/// Writes to a temporary file for about a second.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The intended data directory; it need not exist yet
    #[arg(value_name = "DIR", default_value = ".")]
    directory: PathBuf,
}

/// The result of one test, with advice if it could be better.
#[derive(Debug, Serialize)]
struct Finding {
    of: &'static str,
    found: String,
    advice: Option<String>,
}

impl Finding {
    fn new(of: &'static str, found: impl Into<String>, advice: Option<&str>) -> Self {
        Self {
            of,
            found: found.into(),
            advice: advice.map(ToOwned::to_owned),
        }
    }
}

/// Tests the machine, and prints the findings.
pub(crate) fn run(args: &CheckArgs) -> Result<(), FatalError> {
    let disk = disk(&args.directory).map_err(|error| {
        let directory = args.directory.display();
        format!("a node cannot store its data in {directory}: {error}")
    })?;
    let loopback =
        loopback().map_err(|error| format!("cannot test the loopback interface: {error}"))?;
    report(disk, loopback).map_err(|error| write_failure(&error).into())
}

/// Runs the remaining tests, and prints all findings.
fn report(disk: Finding, loopback: Finding) -> io::Result<()> {
    let findings = [
        io_uring(),
        disk,
        loopback,
        cores_found(),
        idle_cores(),
        priorities(),
        clock(),
        descriptors(),
    ];
    let out = &mut io::stdout().lock();
    match Format::of_stdout() {
        Format::Json => {
            let findings = serde_json::to_value(findings).map_err(io::Error::other)?;
            print_json(out, &findings)?;
        }
        _ => {
            let rows = findings.map(|finding| {
                let advice = finding.advice.unwrap_or_else(|| "✓".into());
                vec![finding.of.to_owned(), finding.found, advice]
            });
            print_table(out, &["", "found", "what to do"], rows)?;
        }
    }
    Ok(())
}

fn io_uring() -> Finding {
    let why = executor::probe_io_uring();
    let found = why.map_or("allowed", |_| "refused");
    Finding::new("io_uring", found, why)
}

/// `serve` creates a missing directory, on the file system of its nearest existing ancestor.
fn nearest_existing(directory: &Path) -> io::Result<PathBuf> {
    for ancestor in std::path::absolute(directory)?.ancestors() {
        match ancestor.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found.map(|_| ancestor.to_owned()),
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn disk(directory: &Path) -> io::Result<Finding> {
    let directory = &nearest_existing(directory)?;
    let times = probe::raw_write(directory, WRITE_BYTES, WRITE_TIME)?;
    let [p50, p99] = [0.5, 0.99].map(|quantile| times.value_at_quantile(quantile) / 1_000);
    let advice = match () {
        () if requirements::is_in_memory(directory) => Some(
            "these files are in memory, and lost when the machine restarts: use a directory on a \
             disk",
        ),
        () if p50 > FAST_WRITE_US => {
            Some("a commit takes at least as long: use a disk with power-loss protection")
        }
        () => None,
    };
    let mut found = format!("a durable write of 8 KiB takes {p50} µs (p99: {p99} µs)");
    let file = tempfile::NamedTempFile::new_in(directory)?;
    if let Some(obstacle) = direct_io::probe(file.path())? {
        found += &format!(", through the page cache because {obstacle}");
    }
    Ok(Finding::new("disk", found, advice))
}

fn loopback() -> io::Result<Finding> {
    let times = probe::round_trip(ROUND_TRIP_TIME)?;
    let p50 = times.value_at_quantile(0.5) / 1_000;
    let found = format!("a round trip between two cores takes {p50} µs");
    Ok(Finding::new("loopback", found, None))
}

fn cores_found() -> Finding {
    let count = cores::allowed().len();
    // The standard library knows the quota of the control group, too.
    let usable = std::thread::available_parallelism().map_or(count, usize::from);
    if usable < count {
        let advice = "whenever the quota is used up, the node stalls for up to 100 ms: give it \
                      dedicated cores instead, for example with `docker run --cpuset-cpus`";
        let found = format!(
            "{count} for this process, with a quota for less than {}",
            usable + 1
        );
        return Finding::new("cores", found, Some(advice));
    }
    let advice = "give the node a second core: otherwise long statements delay short ones";
    let found = format!("{count} for this process");
    Finding::new("cores", found, (count < 2).then_some(advice))
}

fn idle_cores() -> Finding {
    let (found, advice) = match (awake::device(), awake::is_effective()) {
        (Some(_), true) => ("stay awake while a node is active", None),
        (Some(_), false) => (
            "sleep between the steps of a commit",
            Some(
                "the kernel has no driver that can keep them awake: in a KVM guest, load the \
                 module cpuidle_haltpoll",
            ),
        ),
        (None, _) => (
            "sleep between the steps of a commit",
            Some("let the node write to /dev/cpu_dma_latency"),
        ),
    };
    Finding::new("idle cores", found, advice)
}

fn priorities() -> Finding {
    let nice = priority::attainable();
    let advice = (nice >= 0).then_some(
        "busy processes on this machine delay commits: start the node with Nice=-10 in a systemd \
         unit, `nice -n -10`, or `docker run --ulimit nice=30`",
    );
    Finding::new("priority", format!("nice {nice}"), advice)
}

fn clock() -> Finding {
    let clock = std::fs::read_to_string(CLOCK).unwrap_or_default();
    let clock = clock.trim();
    let is_fast = clock.is_empty() || FAST_CLOCKS.contains(&clock);
    let advice =
        "each clock read is a system call: check the kernel log for why it does not use tsc";
    let found = if clock.is_empty() { "unknown" } else { clock };
    Finding::new("clock", found, (!is_fast).then_some(advice))
}

fn descriptors() -> Finding {
    let allowed = getrlimit(Resource::Nofile).maximum;
    let found = allowed.map_or_else(|| "without a limit".into(), |allowed| allowed.to_string());
    let advice = "each client and each database needs some: raise the limit with `ulimit -n`, or \
                  LimitNOFILE in a systemd unit";
    let is_low = allowed.is_some_and(|allowed| allowed < DESCRIPTORS_MIN);
    Finding::new("descriptors", found, is_low.then_some(advice))
}
