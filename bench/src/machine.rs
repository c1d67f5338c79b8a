//! The machine, and what processes use of it, as the kernel counts it.

use std::fs::read_to_string;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hdrhistogram::Histogram;
use ringlite_runtime::machine::probe;

use crate::process::output_of;

const WATCH_TIME: Duration = Duration::from_millis(200);
/// What idle nodes and the kernel use of all cores, with some reserve.
const IDLE_PERCENT_MAX: u64 = 15;

/// Describes the machine, and the disk that has `directory`.
pub(crate) fn describe(directory: &Path) -> Result<Vec<(String, String)>> {
    let processors = read_to_string("/proc/cpuinfo")?;
    let memory_gib = number("/proc/meminfo", "MemTotal")? as f64 / f64::from(1 << 20);
    let disk = output_of(Command::new("df").arg("--output=fstype").arg(directory))?;
    let write = probe::raw_write(directory, 8 << 10, WATCH_TIME)
        .context("direct writes have failed; choose a directory on a disk with --dir")?;
    let median = |times: Histogram<u64>| format!("{} µs", times.value_at_quantile(0.5) / 1_000);
    let rows = [
        (
            "processor",
            field(&processors, "model name")
                .unwrap_or("unknown")
                .to_owned(),
        ),
        ("cores", std::thread::available_parallelism()?.to_string()),
        ("memory", format!("{memory_gib:.0} GiB")),
        (
            "kernel",
            read_to_string("/proc/sys/kernel/osrelease")?
                .trim()
                .to_owned(),
        ),
        (
            "file system",
            disk.lines().last().unwrap_or_default().to_owned(),
        ),
        ("durable write of 8 KiB", median(write)),
        (
            "loopback round trip",
            median(probe::round_trip(WATCH_TIME)?),
        ),
    ];
    Ok(rows.map(|(name, value)| (name.to_owned(), value)).into())
}

/// Whether anything uses the cores while this thread sleeps.
fn is_busy() -> Result<bool> {
    // The first line is `cpu user nice system idle iowait irq softirq ...` (proc_stat(5)).
    let ticks = || {
        let stat = read_to_string("/proc/stat")?;
        let times = stat.split_whitespace().skip(1).take(7).map(str::parse);
        let times: Vec<u64> = times.collect::<Result<_, _>>()?;
        let all: u64 = times.iter().sum();
        anyhow::Ok((all - times[3] - times[4], all))
    };
    let (busy_before, all_before) = ticks()?;
    std::thread::sleep(WATCH_TIME);
    let (busy, all) = ticks()?;
    Ok(100 * busy.saturating_sub(busy_before) > IDLE_PERCENT_MAX * all.saturating_sub(all_before))
}

/// Waits for the background work that earlier loads have left, such as that of lagging followers.
/// Returns whether the cores have become idle.
pub(crate) fn settle(timeout: Duration) -> Result<bool> {
    let deadline = Instant::now() + timeout;
    while is_busy()? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Direct writes count as they are, and buffered ones when they dirty a page.
pub(crate) fn written_bytes(process: u32) -> Result<u64> {
    number(&format!("/proc/{process}/io"), "write_bytes")
}

pub(crate) fn resident_kib(process: u32) -> Result<u64> {
    number(&format!("/proc/{process}/status"), "VmRSS")
}

fn number(path: &str, name: &str) -> Result<u64> {
    let text = read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let value = field(&text, name).with_context(|| format!("{path} lacks {name}"))?;
    Ok(value.trim_end_matches(" kB").parse()?)
}

fn field<'text>(text: &'text str, name: &str) -> Option<&'text str> {
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim())
}
