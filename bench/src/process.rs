//! A process of a system that is measured: its words go to a file, and it ends with this one.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitCode, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

use crate::usage::Usage;

/// The first argument that makes this program set itself to end with its parent, and become the
/// program that follows.
pub(crate) const ATTACHED: &str = "attached";
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running process. Dropping it kills it.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Runs `program` with its words in `log`. Its standard input and output are pipes if `piped`.
    ///
    /// The process ends with the thread that calls this.
    pub(crate) fn start(
        program: &Path,
        arguments: &[String],
        log: &Path,
        piped: bool,
    ) -> io::Result<Self> {
        let words = File::create(log)?;
        let (input, output) = if piped {
            (Stdio::piped(), Stdio::piped())
        } else {
            (Stdio::null(), Stdio::from(words.try_clone()?))
        };
        let child = Command::new(std::env::current_exe()?)
            .arg(ATTACHED)
            .arg(program)
            .args(arguments)
            .stdin(input)
            .stdout(output)
            .stderr(words)
            .spawn()?;
        Ok(Self {
            child,
            log: log.to_owned(),
        })
    }

    /// Its id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills it, if it has not ended by itself.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
    }

    /// Sends it a signal, unless it has ended.
    pub(crate) fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.child.try_wait()?.is_none() {
            rustix::process::kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    /// Waits until it has ended.
    pub(crate) fn wait(&mut self) -> io::Result<ExitStatus> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            match self.child.try_wait()? {
                Some(status) => return Ok(status),
                None => std::thread::sleep(STOP_POLL_INTERVAL),
            }
        }
        let message = format!("a clean stop took longer than {STOP_TIMEOUT:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }

    /// Stops it cleanly with SIGTERM, and returns the bytes that it wrote to disk in its lifetime.
    pub(crate) fn stop(&mut self) -> io::Result<u64> {
        // The kernel adds a child's IO counters to those of the parent that reaps it. Only root
        // can read those of the exited child itself.
        let reaped_bytes = || Usage::of(std::process::id()).map(|usage| usage.written_bytes);
        let before = reaped_bytes()?;
        self.signal(Signal::TERM)?;
        match self.wait()? {
            status if status.success() => Ok(reaped_bytes()? - before),
            status => Err(io::Error::other(format!(
                "a clean stop ended with {status}"
            ))),
        }
    }

    /// Its standard input and output, once.
    pub(crate) fn take_pipes(&mut self) -> Option<(ChildStdin, ChildStdout)> {
        self.child.stdin.take().zip(self.child.stdout.take())
    }

    /// Its last log line and exit status, if it has exited.
    pub(crate) fn last_words_if_ended(&mut self) -> Option<String> {
        let status = match self.child.try_wait() {
            Ok(status) => status?.to_string(),
            Err(error) => error.to_string(),
        };
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let line = log.lines().last().unwrap_or("(none)");
        Some(format!("{line} ({status})"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let _ = self.child.wait();
    }
}

/// What `ringlite-bench attached PROGRAM ARGUMENTS` does.
pub(crate) fn become_attached(mut words: impl Iterator<Item = std::ffi::OsString>) -> ExitCode {
    let Some(program) = words.next() else {
        eprintln!("ringlite-bench: {ATTACHED} needs a program");
        return ExitCode::FAILURE;
    };
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        eprintln!("ringlite-bench: a process cannot be bound to its parent: {error}");
        return ExitCode::FAILURE;
    }
    let error = Command::new(&program).args(words).exec();
    eprintln!(
        "ringlite-bench: {} cannot be run: {error}",
        program.display()
    );
    ExitCode::FAILURE
}

/// Where a program is that may not be installed: in `first` if that is given, otherwise in the
/// directories of PATH, and then where Go and Cargo install.
pub(crate) fn find(program: &str, first: Option<&Path>) -> Option<PathBuf> {
    let home = std::env::home_dir().unwrap_or_default();
    let go = std::env::var_os("GOBIN").map_or_else(|| home.join("go/bin"), PathBuf::from);
    let path = std::env::var_os("PATH").unwrap_or_default();
    // What a user has installed is usually newer than the distribution's.
    let mut directories = vec![go, home.join(".cargo/bin")];
    directories.extend(std::env::split_paths(&path));
    first
        .map(Path::to_owned)
        .into_iter()
        .chain(directories)
        .map(|directory| directory.join(program))
        .find(|path| path.is_file())
}

/// The first line that `program` says when it is run with `arguments`, as versions are said.
pub(crate) fn first_line(program: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    // rqlite 10.2 prints its version to standard error.
    let uses_stderr = output.stdout.is_empty() && output.status.success();
    let said = if uses_stderr {
        &output.stderr
    } else {
        &output.stdout
    };
    let said = String::from_utf8_lossy(said);
    said.lines().next().map(|line| line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_found_or_missing() {
        assert!(find("sh", None).is_some());
        assert_eq!(find("no-such-program", None), None);
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().join("sh");
        std::fs::write(&own, "").unwrap();
        assert_eq!(find("sh", Some(directory.path())), Some(own));
        assert_eq!(first_line(Path::new("echo"), &["1.2"]).unwrap(), "1.2");
    }
}
