//! Everything that a run consists of, shared by its workloads, faults and checks.

pub(super) mod access;
pub(super) mod flag;
pub(super) mod machine;
mod provisioning;
pub(super) mod receiver;
pub(super) mod store;
pub(super) mod stream;
pub(super) mod troubles;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, RwLock};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use self::access::Access;
use self::flag::Flag;
use self::machine::Machine;
use self::receiver::Receiver;
use self::store::Store;
use self::stream::Stream;
use self::troubles::Troubles;
use super::journal::Journal;
use super::ledger::{DATABASES, History};
use super::plan::Setup;
use crate::netns::Network;
use crate::process::{self, Finished};

/// The host of the clients, the store, the consumers and the embedded node. Node N is on host N+1.
pub(super) const CLIENT_HOST: usize = 0;
/// For anything that must happen eventually, also on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct World<'a> {
    pub(super) setup: &'a Setup,
    pub(super) directory: &'a Path,
    pub(super) network: &'a Network,
    pub(super) journal: &'a Journal,
    program: &'a Path,
    pub(super) access: Access,
    pub(super) embedded: RwLock<Option<ringlite::Node>>,
    pub(super) machines: Vec<Machine>,
    pub(super) store: Store,
    pub(super) receiver: Receiver,
    pub(super) streams: Vec<Stream>,
    pub(super) history: History,
    /// The names that a migration has dropped or renamed, or has tried to.
    pub(super) dropped_tables: Mutex<BTreeSet<String>>,
    pub(super) troubles: Troubles<'a>,
    /// Ends the workloads and the observers.
    pub(super) is_quiet: Flag,
    /// Ends all processes.
    pub(super) has_ended: Flag,
}

impl<'a> World<'a> {
    pub(super) fn new(
        setup: &'a Setup,
        program: &'a Path,
        directory: &'a Path,
        network: &'a Network,
        journal: &'a Journal,
    ) -> Self {
        let machines = (0..setup.nodes).map(|number| Machine::new(number, directory, network));
        let host = network.ip_address(CLIENT_HOST);
        Self {
            setup,
            directory,
            network,
            journal,
            program,
            machines: machines.collect(),
            access: Access::new(program, directory, network, setup.nodes),
            embedded: RwLock::default(),
            store: Store::new(setup, program, directory, &host),
            receiver: Receiver::new(&host),
            streams: DATABASES.map(Stream::new).into(),
            history: History::default(),
            dropped_tables: Mutex::default(),
            troubles: Troubles::new(journal),
            is_quiet: Flag::default(),
            has_ended: Flag::default(),
        }
    }

    /// Starts the threads that run processes and servers until the end.
    pub(super) fn start<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        for machine in &self.machines {
            scope.spawn(|| self.network.on(machine.host, || machine.supervise(self)));
        }
        for stream in &self.streams {
            scope.spawn(|| stream.consume(self));
        }
        scope.spawn(|| self.receiver.serve(self));
    }

    pub(super) fn command(&self) -> Command {
        // It must not outlive a test that is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(self.program);
        command
    }

    /// Runs a command of the binary as the user `root`.
    pub(super) fn administer(&self, arguments: &[&str]) -> Finished {
        let mut command = self.command();
        command.args(arguments).args(self.access.options("root"));
        process::run(&mut command, b"", TIMEOUT)
    }

    /// Retries `attempt` until it succeeds, and returns its last error after [`TIMEOUT`].
    pub(super) fn eventually<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match attempt() {
                Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                result => return result,
            }
        }
    }

    /// Reports a finding of `check` unless `attempt` succeeds eventually.
    pub(super) fn expect<T>(
        &self,
        check: &'static str,
        attempt: impl FnMut() -> Result<T, String>,
    ) -> Option<T> {
        let result = self.eventually(attempt);
        let report = |error| self.journal.finding(check, error);
        result.map_err(report).ok()
    }

    /// Copies the file systems, which end with the run.
    pub(super) fn keep_evidence(&self) {
        let kept = create_directory(self.directory, "kept");
        let disks = self.machines.iter().map(|machine| machine.disk.path());
        let mut command = Command::new("cp");
        command.args(["--archive", "--sparse=always"]).args(disks);
        command.args(self.store.disk().map(|disk| disk.path()));
        process::run(command.arg(kept), b"", TIMEOUT);
    }
}

fn create_directory(parent: &Path, name: &str) -> PathBuf {
    let path = parent.join(name);
    std::fs::create_dir(&path).expect("the directory is writable");
    path
}
