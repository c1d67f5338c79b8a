//! The processes of the measured systems. None outlives the benchmark.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running node. Dropping it ends it.
pub(crate) struct Process {
    pub(crate) child: Child,
    log: PathBuf,
    /// The signal that ends it.
    pub(crate) end: Signal,
}

impl Process {
    /// Starts `command`, with pipes for its input and output, and its errors in `log`.
    pub(crate) fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let child = command.stderr(File::create(&log)?).spawn();
        Ok(Self {
            child: child.with_context(|| format!("cannot run {command:?}"))?,
            log,
            end: Signal::KILL,
        })
    }

    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        self.check()?;
        Ok(rustix::process::kill_process(
            Pid::from_child(&self.child),
            signal,
        )?)
    }

    /// Fails with the end of its log if it has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else {
            return Ok(());
        };
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let line = log.lines().last().unwrap_or_default();
        anyhow::bail!("a node has ended with {status}: {line}")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.signal(self.end);
        let _ = self.child.wait();
    }
}

/// A command whose process is killed when the thread that starts it ends.
pub(crate) fn attached(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}

/// Runs a command to its end. Returns its output, or else its standard error, where rqlite prints
/// its version.
pub(crate) fn output_of(command: &mut Command) -> Result<String> {
    let output = command.output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    let [printed, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(
        output.status.success(),
        "{command:?} has failed: {}",
        errors.trim()
    );
    Ok(if printed.is_empty() { errors } else { printed }
        .trim()
        .to_owned())
}

/// Looks for a program in `PATH`.
pub(crate) fn find(program: &str) -> Result<PathBuf> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let mut paths = std::env::split_paths(&directories).map(|directory| directory.join(program));
    let found = paths.find(|path| path.is_file());
    found.with_context(|| format!("{program} is not in PATH; bench/README.md says how to get it"))
}

/// Repeats `attempt` until it succeeds, as it does once a cluster has started.
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}
