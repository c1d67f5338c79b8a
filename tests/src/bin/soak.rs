//! Runs seeds of the soak test, each in a process and a mount namespace of its own.

#[path = "../../../engine/src/allocator.rs"]
mod allocator;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Parser;
use humantime::parse_duration;
use ringlite_tests::soak::plan::Plan;

/// Run clusters with all features under load and faults, and check them at the end
///
/// It needs root or a user namespace, and libfaketime. Some seeds need MinIO.
#[derive(Parser)]
struct Arguments {
    /// A seed, or a range such as 0..100
    #[arg(long, value_parser = parse_seeds, default_value = "0..1000000")]
    seeds: Range<u64>,
    /// Start no further seed after this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m")]
    time: Duration,
    /// The length of each seed's fault schedule
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2m")]
    length: Duration,
    /// Inject only these faults
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    faults: Vec<String>,
    /// The number of seeds that run concurrently
    #[arg(long, value_name = "N", default_value_t = 1)]
    jobs: usize,
    /// The `ringlite` to test [default: the one that is built into this binary]
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Where a seed with a finding keeps its logs and data
    #[arg(long, value_name = "DIR", default_value = "target/soak")]
    logs: PathBuf,
    /// Print the schedules instead of running them
    #[arg(long)]
    plan: bool,
    /// Run this seed in this process
    #[arg(long, hide = true)]
    child: Option<u64>,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, std::num::ParseIntError> {
    match text.split_once("..") {
        Some((start, end)) => Ok(start.parse()?..end.parse()?),
        None => text.parse().map(|seed: u64| seed..seed.saturating_add(1)),
    }
}

fn main() -> ExitCode {
    // This binary is also the default `ringlite`, whose first argument is a command.
    let first = std::env::args().nth(1);
    if first.is_some_and(|first| !first.starts_with('-')) {
        return ringlite::cli::main_with_allocator(allocator::return_memory_promptly);
    }
    let arguments = Arguments::parse();
    let has_passed = match arguments.child {
        Some(seed) => arguments.run_here(seed),
        None => arguments.run_all(),
    };
    ExitCode::from(u8::from(!has_passed))
}

impl Arguments {
    fn run_all(&self) -> bool {
        let (start, seeds) = (Instant::now(), Mutex::new(self.seeds.clone()));
        let (passed, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        let next = || (seeds.lock().unwrap().next()).filter(|_| start.elapsed() < self.time);
        let work = || {
            while let Some(seed) = next() {
                match Plan::new(seed, self.length, &self.faults) {
                    Err(error) => println!("seed {seed} is skipped: {error}"),
                    Ok(plan) if self.plan => println!("{plan}"),
                    Ok(plan) if self.run_child(seed, &plan) => {
                        passed.fetch_add(1, Ordering::Relaxed);
                    }
                    Ok(_) => failed.lock().unwrap().push(seed),
                }
            }
        };
        thread::scope(|scope| (0..self.jobs).for_each(|_| drop(scope.spawn(work))));
        let (passed, failed) = (passed.into_inner(), failed.into_inner().unwrap());
        let (count, time) = (failed.len(), start.elapsed());
        println!("{passed} passed and {count} failed in {time:.0?}: {failed:?}");
        self.plan || (passed > 0 && count == 0)
    }

    fn directory(&self, seed: u64) -> PathBuf {
        self.logs.join(format!("seed-{seed}"))
    }

    fn run_child(&self, seed: u64, plan: &Plan) -> bool {
        let (directory, start) = (self.directory(seed), Instant::now());
        drop(fs::remove_dir_all(&directory));
        fs::create_dir_all(&directory).expect("the directory of --logs is writable");
        let mut command = Command::new("unshare");
        command.arg("--mount").arg(own_path());
        command.args(std::env::args_os().skip(1));
        let output = command.arg(format!("--child={seed}")).output();
        let (output, time) = (output.expect("unshare starts"), start.elapsed());
        if output.status.success() {
            println!("seed {seed} passed in {time:.0?}");
            fs::remove_dir_all(&directory).expect("the directory is writable");
        } else {
            let findings = String::from_utf8_lossy(&output.stderr);
            let logs = directory.display();
            println!("seed {seed} FAILED in {time:.0?}; see {logs}\n{findings}{plan}");
        }
        output.status.success()
    }

    fn run_here(&self, seed: u64) -> bool {
        let plan = Plan::new(seed, self.length, &self.faults).expect("the parent has checked it");
        let absolute = |path: &Path| {
            let found = path.canonicalize();
            found.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        };
        let program = self.program.as_deref().map_or_else(own_path, absolute);
        let findings = ringlite_tests::soak::run(&plan, &program, &absolute(&self.directory(seed)));
        findings.iter().for_each(|it| eprintln!("  {it}"));
        findings.is_empty()
    }
}

fn own_path() -> PathBuf {
    std::env::current_exe().expect("a process has a binary")
}
