//! Runs the Rust tests of the workspace concurrently, each in a process of its own.
//!
//! `cargo test` runs one binary after the other, and the cores idle while its tests wait for
//! elections and disks. `tests/run` builds the tests and calls this program instead.

use std::io::{self, BufRead as _, BufReader};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Parser;
use ringlite_tests::{machine, process};
use serde_json::Value;

/// A test that takes longer is killed.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The same in the deep stage. It is below the time for which `tests/run` accepts no output.
const DEEP_TIMEOUT: Duration = Duration::from_secs(1080);
/// Most tests that start nodes spend about half of their time waiting.
const JOBS_PER_CORE: usize = 2;

/// Parts of the names of the tests that only `--extended` runs, one on each line.
const EXTENDED: &str = include_str!("../../extended.txt");
/// The same for the deep stage. A name may follow its sizes, as `VARIABLE=VALUE`.
const DEEP: &str = include_str!("../../deep.txt");
/// Parts of the names of slow tests. They start first, in this order, and `--quick` skips them.
const SLOW: &[&str] = &[
    "/system simulator::",
    "/system any_size::",
    "/system power_loss::",
    "bench/run ",
    "/system faults::",
    "/system in_and_out::",
    "/system snapshot::",
    "/system soak::",
    "/system limits::",
    "/system bit_flips::",
    "/system heavy_requests::",
    "/system slow_disk::",
    "/system restore::",
    "/system packages::",
    "/system upgrade::",
    "/system connections::",
    "/system isolation::",
    "/system slow_links::",
    "/system shards::",
    "/system members::",
    "/system users::",
    "/system logins::",
    "/system hostile::",
    "/system discovery::",
    "/system released_data::",
    "/system long_statements::",
    "/system leases::",
    "/system endless::",
    "engine/integration forwarding::",
    "engine/integration read_levels::",
];
/// Tests that observe the whole machine or need its full speed, and run while no other test does.
const EXCLUSIVE: &[&str] = &["/awake ", "/system http::hrana::abandoned_streams"];

/// Run the tests that Cargo has built
#[derive(Parser)]
struct Arguments {
    /// The output of `cargo test --no-run --message-format json`
    artifacts: PathBuf,
    /// Run only the tests whose names contain one of these strings
    filters: Vec<String>,
    /// Skip the slow tests
    #[arg(long)]
    quick: bool,
    /// Also run the tests in tests/extended.txt, as a filter does
    #[arg(long, conflicts_with = "quick")]
    extended: bool,
    /// Run only the tests in tests/deep.txt, at the sizes that it sets
    #[arg(long, conflicts_with_all = ["quick", "extended"])]
    deep: bool,
    /// Skip the tests in tests/deep.txt
    #[arg(long, conflicts_with = "deep")]
    without_deep: bool,
    /// How many tests run concurrently [default: two for each core]
    #[arg(long, env = "TEST_JOBS")]
    jobs: Option<NonZero<usize>>,
}

struct Test {
    binary: PathBuf,
    /// The directory of its package.
    directory: PathBuf,
    /// As its binary knows it.
    name: String,
    /// `DIRECTORY/TARGET NAME`.
    label: String,
    /// The environment variables that set its size.
    sizes: Vec<(&'static str, &'static str)>,
    timeout: Duration,
}

/// A line of a list of tests.
struct Entry {
    sizes: Vec<(&'static str, &'static str)>,
    /// A part of the tests' labels.
    name: &'static str,
}

impl Entry {
    fn parse(line: &'static str) -> Self {
        let (mut sizes, mut name) = (Vec::new(), line);
        while let Some((word, rest)) = name.split_once(' ')
            && let Some(size) = word.split_once('=')
        {
            sizes.push(size);
            name = rest;
        }
        Self { sizes, name }
    }
}

impl AsRef<str> for Entry {
    fn as_ref(&self) -> &str {
        self.name
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Passed,
    /// With the prerequisite that the machine lacks.
    Omitted(String),
    /// With the test's output.
    Failed(String),
}

impl Outcome {
    /// `code` is `None` if the test was killed.
    fn of(code: Option<i32>, output: String) -> Self {
        if code == Some(0) && output.contains("test result: ok. 1 passed") {
            return Self::Passed;
        }
        match machine::missing_prerequisite(&output) {
            Some(missing) if code.is_some() => Self::Omitted(missing.to_owned()),
            _ => Self::Failed(output),
        }
    }
}

impl Test {
    /// The index of the first of `parts` that its label contains.
    fn rank(&self, parts: &[impl AsRef<str>]) -> Option<usize> {
        let mut parts = parts.iter();
        parts.position(|part| self.label.contains(part.as_ref()))
    }

    fn run(&self) -> io::Result<Outcome> {
        // Unlike a pipe, a file needs no reader, and no wait for children that outlive the test.
        let log = tempfile::NamedTempFile::new()?;
        let mut child = Command::new(&self.binary)
            .args(["--exact", &self.name])
            .current_dir(&self.directory)
            .envs(self.sizes.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.as_file().try_clone()?)
            .stderr(log.as_file().try_clone()?)
            .spawn()?;
        let ended = process::wait(&mut child, self.timeout);
        let mut output = String::from_utf8_lossy(&fs::read(log.path())?).into_owned();
        if ended.is_none() {
            output.push_str(&format!("killed after {:?}", self.timeout));
        }
        Ok(Outcome::of(ended.flatten(), output))
    }

    fn run_and_report(&self) -> Outcome {
        let start = Instant::now();
        let outcome = self.run();
        let outcome = outcome.unwrap_or_else(|error| Outcome::Failed(error.to_string()));
        let (label, seconds) = (&self.label, start.elapsed().as_secs_f64());
        match &outcome {
            Outcome::Passed => println!("ok {seconds:5.1} s  {label}"),
            Outcome::Omitted(missing) => println!("omitted: {label}: needs {missing}"),
            Outcome::Failed(output) => println!("FAILED: {label}\n{output}"),
        }
        outcome
    }
}

/// The names of a binary's tests.
fn list(binary: &Path, options: &[&str]) -> io::Result<Vec<String>> {
    let mut command = Command::new(binary);
    let listed = command.args(["--list", "--format=terse"]).args(options);
    let listed = listed.output()?;
    if !listed.status.success() {
        return Err(io::Error::other(format!("{command:?}: {listed:?}")));
    }
    let listed = String::from_utf8_lossy(&listed.stdout);
    let names = listed.lines().filter_map(|it| it.strip_suffix(": test"));
    Ok(names.map(str::to_owned).collect())
}

/// All tests of the binaries that Cargo reports, except those marked `#[ignore]`.
fn discover(artifacts: &Path) -> io::Result<Vec<Test>> {
    let mut tests = Vec::new();
    for line in BufReader::new(fs::File::open(artifacts)?).lines() {
        let artifact: Value = serde_json::from_str(&line?)?;
        let text = |pointer| artifact.pointer(pointer).and_then(Value::as_str);
        let (Some(true), Some(binary), Some(manifest), Some(target)) = (
            artifact["profile"]["test"].as_bool(),
            text("/executable").map(Path::new),
            text("/manifest_path").map(Path::new),
            text("/target/name"),
        ) else {
            continue;
        };
        let directory = manifest.parent().unwrap_or(manifest);
        let package = directory.file_name().unwrap_or_default().display();
        let ignored = list(binary, &["--ignored"])?;
        let names = list(binary, &[])?.into_iter();
        tests.extend(names.filter(|it| !ignored.contains(it)).map(|name| Test {
            binary: binary.to_owned(),
            directory: directory.to_owned(),
            label: format!("{package}/{target} {name}"),
            name,
            sizes: Vec::new(),
            timeout: TIMEOUT,
        }));
    }
    Ok(tests)
}

/// The entries of a list in `tests/`. One that matches no test is an error.
fn entries(list: &'static str, file: &str, tests: &[Test]) -> io::Result<Vec<Entry>> {
    let lines = list.lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let entries = Vec::from_iter(lines.map(Entry::parse));
    let is_used = |name| tests.iter().any(|test| test.label.contains(name));
    match entries.iter().find(|entry| !is_used(entry.name)) {
        Some(Entry { name, .. }) => Err(io::Error::other(format!(
            "no test matches `{name}`: correct it in tests/{file}"
        ))),
        None => Ok(entries),
    }
}

/// The tests to run, in the order in which they start.
fn select(mut tests: Vec<Test>, arguments: &Arguments) -> io::Result<Vec<Test>> {
    let extended = entries(EXTENDED, "extended.txt", &tests)?;
    let deep = entries(DEEP, "deep.txt", &tests)?;
    if !arguments.filters.is_empty() {
        tests.retain(|test| test.rank(&arguments.filters).is_some());
    } else if !arguments.extended && !arguments.deep {
        tests.retain(|test| test.rank(&extended).is_none());
    }
    if arguments.deep {
        tests.retain_mut(|test| {
            let entry = test.rank(&deep).map(|rank| &deep[rank]);
            test.sizes = entry.map(|it| it.sizes.clone()).unwrap_or_default();
            test.timeout = DEEP_TIMEOUT;
            entry.is_some()
        });
        tests.sort_by_key(|test| test.rank(&deep));
    } else {
        tests.retain(|test| !arguments.without_deep || test.rank(&deep).is_none());
        tests.retain(|test| !arguments.quick || test.rank(SLOW).is_none());
        tests.sort_by_key(|test| test.rank(SLOW).unwrap_or(SLOW.len()));
    }
    Ok(tests)
}

fn run_all(tests: &[Test], jobs: usize) -> Vec<Outcome> {
    let queue = Mutex::new(tests.iter());
    let next = || queue.lock().expect("no panic while it is locked").next();
    let work = || Vec::from_iter(std::iter::from_fn(next).map(Test::run_and_report));
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let outcomes = workers.into_iter().map(|worker| worker.join());
        outcomes.flat_map(|it| it.expect("no panic")).collect()
    })
}

fn main() -> io::Result<ExitCode> {
    let arguments = Arguments::parse();
    let tests = select(discover(&arguments.artifacts)?, &arguments)?;
    let is_exclusive = |test: &Test| test.rank(EXCLUSIVE).is_some();
    let (exclusive, concurrent): (Vec<_>, Vec<_>) = tests.into_iter().partition(is_exclusive);
    let jobs = match arguments.jobs {
        Some(jobs) => jobs.get(),
        None => JOBS_PER_CORE * thread::available_parallelism()?.get(),
    };
    let mut outcomes = run_all(&exclusive, 1);
    outcomes.extend(run_all(&concurrent, jobs));

    let count = |is: fn(&&Outcome) -> bool| outcomes.iter().filter(is).count();
    let passed = count(|outcome| matches!(outcome, Outcome::Passed));
    let failed = count(|outcome| matches!(outcome, Outcome::Failed(_)));
    let omitted = outcomes.len() - passed - failed;
    println!("{passed} passed, {failed} failed, {omitted} skipped");
    Ok(if failed == 0 && !outcomes.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
