//! Ringlite's nodes as processes of their own, as in production. They are this same program.

use std::path::Path;
use std::time::Duration;

use ringlite::{ClientOptions, StageTimes};

use crate::error::MeasureError;
use crate::load::{Client, Load};
use crate::operation::Operation;
use crate::outcome::Outcome;
use crate::systems::System;
use crate::systems::dqlite_wire::Connection;
use crate::systems::remote::{Remote, free_addresses};
use crate::workload::Workload;

/// The first argument that makes this program a node. The others are those of `ringlite serve`.
pub(crate) const SERVE: &str = "serve";
pub(super) const SETTINGS: &str = "the defaults";
pub(super) const LEASE: &str = "--lease";
pub(super) const SETTINGS_LEASED: &str =
    "--lease: its leader answers reads without asking the others";
pub(super) const SETTINGS_BACKED_UP: &str = "--backup-to a directory on the nodes' disk";
pub(super) const CAPTURE: &str = "PRAGMA capture_changes = '*'";

/// The nodes, which end when it is dropped, and how clients speak to them.
pub(super) struct Served<C>(Remote<C>);

/// Starts `nodes` nodes, with `more` arguments than they need.
pub(super) fn start<C: Client>(
    directory: &Path,
    nodes: usize,
    more: &[&str],
) -> Result<Served<C>, MeasureError> {
    let addresses = free_addresses(nodes, 1)?.concat();
    let more = more.iter().map(|&word| word.to_owned());
    let arguments = (1..=nodes)
        .map(|id| {
            let needed = arguments(directory, &addresses, id).into_iter();
            needed.chain(more.clone()).collect()
        })
        .collect();
    let program = std::env::current_exe().map_err(MeasureError::Processes)?;
    Remote::start(&program, directory, arguments, &addresses).map(Served)
}

/// Starts three nodes with the continuous backup.
pub(super) fn start_backed_up(directory: &Path) -> Result<Served<Connection>, MeasureError> {
    let backup = directory.join("backup");
    start(directory, 3, &["--backup-to", &backup.to_string_lossy()])
}

/// Starts three nodes that capture the changes of all tables, also of those created later.
pub(super) fn start_captured(directory: &Path) -> Result<Served<Connection>, MeasureError> {
    let mut served = start(directory, 3, &[])?;
    served.0.execute(vec![Operation::Define(CAPTURE)])?;
    Ok(served)
}

impl<C: Client> System for Served<C> {
    fn prepare(&mut self, workloads: &[Workload]) -> Result<(), MeasureError> {
        self.0.prepare(workloads)
    }

    fn load(&mut self, load: Load, length: Duration) -> Result<Outcome, MeasureError> {
        self.0.load(load, length)
    }

    fn processes(&self) -> Vec<u32> {
        self.0.processes()
    }

    fn leader_process(&mut self) -> Result<Option<u32>, MeasureError> {
        self.0.leader_process()
    }

    fn fail_over(&mut self) -> Result<Option<Duration>, MeasureError> {
        self.0.fail_over()
    }

    fn stages(&self) -> Result<Vec<StageTimes>, MeasureError> {
        let addresses: Vec<String> = self.0.addresses().map(|at| at.to_string()).collect();
        let mut leader = ringlite::Client::connect(&addresses, ClientOptions::default())?;
        Ok(leader.node_status()?.first.stages.unwrap_or_default())
    }
}

/// What makes this program node `id` of those at `addresses`.
pub(super) fn arguments(directory: &Path, addresses: &[String], id: usize) -> Vec<String> {
    let members: Vec<String> = (1..)
        .zip(addresses)
        .map(|(id, address)| format!("{id}={address}"))
        .collect();
    let data = directory.join(format!("node-{id}"));
    let words = [
        SERVE,
        "--id",
        &id.to_string(),
        "--cluster",
        &members.join(","),
        &data.to_string_lossy(),
    ];
    words.map(str::to_owned).into()
}
