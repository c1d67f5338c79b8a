//! TPC-C and YCSB, whose clients run in the Go program of `bench/loads`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::drive::WireOutcome;
use crate::error::MeasureError;
use crate::load::Load;
use crate::outcome::Outcome;
use crate::pace::{Pace, Window};
use crate::process;
use crate::systems::{Kind, System};
use crate::workload::Workload;

pub(crate) const LOADS_PROGRAM: &str = "ringlite-bench-loads";

/// A cluster that gets the workloads of one suite from that program.
pub(crate) struct ExternalLoads {
    cluster: Box<dyn System>,
    program: PathBuf,
    protocol: &'static str,
    /// One of the workloads. All of a suite use the same tables.
    workload: Workload,
}

impl ExternalLoads {
    pub(crate) fn new(
        cluster: Box<dyn System>,
        kind: Kind,
        workload: Workload,
        peers: Option<&Path>,
    ) -> Self {
        Self {
            cluster,
            program: process::find(LOADS_PROGRAM, peers).unwrap_or_else(|| LOADS_PROGRAM.into()),
            protocol: match kind.transport() {
                "http" => "rqlite",
                "grpc" => "etcd",
                _ => "dqlite",
            },
            workload,
        }
    }

    /// Returns the last line of its output.
    fn call(&mut self, workload: Workload, arguments: &[&str]) -> Result<String, MeasureError> {
        let leader = self.cluster.leader_address()?.to_string();
        let mut command = Command::new(std::env::current_exe().map_err(MeasureError::Processes)?);
        command.arg(process::ATTACHED).arg(&self.program);
        command.args([self.protocol, &leader, workload.name()]);
        let output = command.args(arguments).output();
        let output = output.map_err(MeasureError::Processes)?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            let first = errors.lines().next().unwrap_or_default();
            return Err(MeasureError::External(format!(
                "{first} ({})",
                output.status
            )));
        }
        let printed = String::from_utf8_lossy(&output.stdout);
        Ok(printed.lines().last().unwrap_or_default().to_owned())
    }
}

impl System for ExternalLoads {
    fn prepare(&mut self, _: &[Workload], _: usize) -> Result<(), MeasureError> {
        self.call(self.workload, &["prepare"]).map(drop)
    }

    fn load(&mut self, load: Load, length: Duration) -> Result<Outcome, MeasureError> {
        if load.pace != Pace::BackToBack {
            let message = format!(
                "{} cannot run with --paces or --rates",
                load.workload.name()
            );
            return Err(MeasureError::Options(message));
        }
        let [warm_up, length] =
            [Window::warm_up(length), length].map(|time| format!("{}us", time.as_micros()));
        let clients = load.connections.to_string();
        let result = self.call(load.workload, &["run", &clients, &warm_up, &length])?;
        let outcome: WireOutcome = serde_json::from_str(&result)
            .map_err(|error| MeasureError::External(format!("its result is invalid: {error}")))?;
        Ok(outcome.into())
    }

    fn check(&mut self) -> Result<(), MeasureError> {
        self.call(self.workload, &["check"]).map(drop)
    }

    fn processes(&self) -> Vec<u32> {
        self.cluster.processes()
    }

    fn leader_process(&mut self) -> Result<Option<u32>, MeasureError> {
        self.cluster.leader_process()
    }

    fn leader_address(&mut self) -> Result<SocketAddr, MeasureError> {
        self.cluster.leader_address()
    }
}
