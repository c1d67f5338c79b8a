//! Benchmarks of Ringlite against other databases. `README.md` next to this package describes them.
//!
//! A [`case::Case`] is a system in a scenario. [`runner`] starts it through [`systems`], loads it
//! with [`generator`], and yields a [`measurement::Measurement`]. [`report`] turns those into
//! Markdown tables, for the terminal and for the manual.

mod case;
mod generator;
mod machine;
mod measurement;
mod network;
mod options;
mod plan;
mod process;
mod report;
mod runner;
mod suite;
mod systems;
mod tables;
mod workload;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser as _;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::case::Case;
use crate::measurement::{About, Run};
use crate::options::{Action, Options};
use crate::runner::Runner;

/// The allocator of the `ringlite` binary, so that its nodes are measured as they run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Ringlite's nodes are processes of this program.
    if let Some("serve" | "certificates") = std::env::args().nth(1).as_deref() {
        return ringlite::cli::main();
    }
    let options = Options::parse();
    let result = match &options.action {
        None => measure(&options),
        Some(Action::Show { run }) => Run::read(run).map(|run| print!("{}", report::all(&run))),
        Some(Action::Publish) => report::publish(Path::new(".")),
    };
    result.map_or_else(
        |error| {
            eprintln!("ringlite-bench: {error:#}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn measure(options: &Options) -> Result<()> {
    let cases = options.cases()?;
    // All nodes inherit this. At 0, only Ringlite's would raise their priority.
    if rustix::process::getpriority_process(None)? == 0 {
        rustix::process::nice(1)?;
    }
    let directory = temporary_directory(&options.dir)?;
    let mut run = Run {
        about: about(&cases, directory.path())?,
        measurements: Vec::new(),
    };
    if run.about.was_busy {
        eprintln!("other processes are using the cores, so all latencies will be too high");
    }
    let mut file = options.json.as_ref().map(File::create).transpose()?;
    let mut store = |json: String| {
        file.iter_mut()
            .try_for_each(|file| writeln!(file, "{json}"))
    };
    store(serde_json::to_string(&run.about)?)?;
    let runner = Runner {
        directory: directory.path(),
        baseline: options.baseline.clone(),
        length: options.seconds,
        unused_tables: options.tables,
    };
    for repetition in 1..=options.repetitions {
        runner.repeat(&cases, repetition, |measurement| {
            let error = measurement.error.as_deref().unwrap_or("done");
            eprintln!("repetition {repetition}: {}: {error}", measurement.case);
            store(serde_json::to_string(&measurement)?)?;
            run.measurements.push(measurement);
            Ok(())
        })?;
    }
    print!("{}", report::all(&run));
    let failed = run.measurements.iter().filter(|it| it.has_failed()).count();
    ensure!(failed == 0, "{failed} measurements have failed");
    Ok(())
}

/// Fails if a program that the cases need is missing.
fn about(cases: &[Case], directory: &Path) -> Result<About> {
    let mut peers = BTreeMap::new();
    for case in cases {
        if !case.system.is_ringlite() && !peers.contains_key(&case.system) {
            peers.insert(case.system, case.system.version()?);
        }
        if case.scenario.workload.tables().are_external() {
            process::find(suite::PROGRAM)?;
        }
    }
    let build = ringlite_node::version::build();
    Ok(About {
        date: process::output_of(Command::new("date").args(["--utc", "+%F"]))?,
        version: build.version,
        commit: build.commit,
        machine: machine::describe(directory)?,
        was_busy: !machine::settle(Duration::from_secs(1))?,
        peers,
    })
}

/// A new directory in `parent`, which is also removed when a signal ends the program.
fn temporary_directory(parent: &Path) -> Result<tempfile::TempDir> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    std::fs::create_dir_all(parent)?;
    let directory = tempfile::TempDir::with_prefix_in("ringlite-bench-", parent)?;
    let path = directory.path().to_owned();
    std::thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            // The nodes may still create files.
            for _ in 0..20 {
                if std::fs::remove_dir_all(&path).is_ok() {
                    break;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            std::process::exit(128 + signal);
        }
    });
    Ok(directory)
}
