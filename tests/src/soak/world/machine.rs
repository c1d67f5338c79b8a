//! A machine with its own network, disk and clock, and a service manager that runs a node.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::process::Signal;

use super::troubles::Trouble;
use super::{World, create_directory};
use crate::clock::Clock;
use crate::netns::Network;
use crate::small_disk::SmallDisk;
use crate::{machine, process};

pub(crate) const DISK_BYTES: usize = 192 << 20;
const RESTART_INTERVAL: Duration = Duration::from_millis(300);
/// A node may exit this long after the end of the trouble that has caused it.
const EXIT_DELAY_MAX: Duration = Duration::from_secs(15);

/// The options of `ringlite serve`, each as `--name=value`.
pub(crate) type Options = Vec<String>;

pub(crate) struct Machine {
    pub(crate) number: usize,
    pub(crate) host: usize,
    pub(crate) address: String,
    pub(crate) disk: SmallDisk,
    pub(crate) clock: Clock,
    pub(crate) log: PathBuf,
    service: Mutex<Service>,
}

#[derive(Default)]
struct Service {
    /// Set while the node should run.
    options: Option<Options>,
    child: Option<Child>,
}

impl Machine {
    pub(super) fn new(number: usize, directory: &Path, network: &Network) -> Self {
        let name = format!("node-{number}");
        let disk = SmallDisk::mount(create_directory(directory, &name), DISK_BYTES);
        let mut probe = File::options();
        let probe = probe.create(true).append(true);
        let probe = probe.custom_flags(OFlags::DIRECT.bits().cast_signed());
        if probe.open(disk.path().join("probe")).is_err() {
            machine::lacks("direct IO on tmpfs, which Linux has since 6.6");
        }
        Self {
            number,
            host: number + 1,
            address: network.address(number + 1),
            disk,
            clock: Clock::new(directory.join(format!("{name}.clock"))),
            log: directory.join(format!("{name}.log")),
            service: Mutex::default(),
        }
    }

    /// Keeps the node running, as systemd would. It is called on the machine's network.
    pub(super) fn supervise(&self, world: &World<'_>) {
        while world.has_ended.stays_down(RESTART_INTERVAL) {
            let mut service = self.service.lock().unwrap();
            let Service { options, child } = &mut *service;
            if let Some(running) = child {
                if let Some(status) = running.try_wait().unwrap() {
                    Clock::clean_up_after(running.id());
                    *child = None;
                    self.judge_exit(world, status);
                }
            } else if let Some(options) = options {
                *child = Some(self.spawn(world, &self.data(), options));
            }
        }
        self.kill();
    }

    pub(crate) fn spawn(&self, world: &World<'_>, data: &Path, options: &Options) -> Child {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.expect("the directory is writable");
        let mut command = world.command();
        self.clock.apply(&mut command);
        command.arg("serve").arg(data).args(options);
        command.stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        command.spawn().expect("the binary starts")
    }

    /// A node stops if it cannot write its log, or may not take the backup over.
    fn judge_exit(&self, world: &World<'_>, status: ExitStatus) {
        let (number, now) = (self.number, world.journal.now());
        let troubles = (world.troubles).between(now.saturating_sub(EXIT_DELAY_MAX), now);
        let causes = [Trouble::FullDisk(number), Trouble::Takeover(number)];
        let event = format!(
            "node {number} ended with {status}: {}",
            self.last_log_line()
        );
        if status.code().is_some() && causes.iter().any(|it| troubles.contains(it)) {
            world.journal.note(event);
        } else {
            world.journal.finding("exit", event);
        }
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    /// `None` while the node is down.
    pub(crate) fn anonymous_bytes(&self) -> Option<u64> {
        process::anonymous_bytes_if_running(self.service.lock().unwrap().child.as_ref()?.id())
    }

    pub(crate) fn last_log_line(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        log.lines().last().unwrap_or_default().to_owned()
    }

    pub(crate) fn start(&self, options: Options) {
        self.service.lock().unwrap().options = Some(options);
    }

    pub(crate) fn kill(&self) {
        self.end(Signal::KILL);
    }

    /// Stops the node cleanly, and returns its exit code if it was running.
    pub(crate) fn stop(&self, world: &World<'_>) -> Option<i32> {
        let code = self.end(Signal::TERM);
        if code.is_none() {
            let what = format_args!("node {} ignores SIGTERM", self.number);
            world.journal.finding("stop", what);
        }
        code.flatten()
    }

    /// Returns `None` if the process had to be killed after a timeout.
    fn end(&self, signal: Signal) -> Option<Option<i32>> {
        let Some(mut child) = std::mem::take(&mut *self.service.lock().unwrap()).child else {
            return Some(None);
        };
        process::signal(child.id(), signal);
        let code = process::wait(&mut child, super::TIMEOUT);
        Clock::clean_up_after(child.id());
        code
    }

    /// Does nothing while the node is down.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(child) = &self.service.lock().unwrap().child {
            process::signal(child.id(), signal);
        }
    }
}
