//! Takes the measurements. One system runs at a time, each time on a new cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use crate::case::{Case, Condition};
use crate::generator::{Load, Outcome};
use crate::measurement::{Figures, Measurement, Metric, figures_of};
use crate::network::{self, Network};
use crate::systems::{Kind, NODES, Site, System};
use crate::tables::Tables;
use crate::workload::Workload;
use crate::{machine, plan, suite};

const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// rqlite looks every 5 s whether it needs a snapshot, as it does once the tables are filled.
const RQLITE_SNAPSHOT_DELAY: Duration = Duration::from_secs(6);

pub(crate) struct Runner<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) baseline: Option<PathBuf>,
    /// Replaces [`plan::length_of`].
    pub(crate) length: Option<Duration>,
    pub(crate) unused_tables: usize,
}

/// A started system. Dropping it removes its nodes, network and data, in this order.
struct Cluster {
    system: Box<dyn System>,
    network: Option<Network>,
    _directory: tempfile::TempDir,
}

impl Runner<'_> {
    /// Measures each case once. Systems that are compared with each other are neighbours in
    /// `cases`, and so in time. Every second repetition reverses the order of the clusters.
    pub(crate) fn repeat(
        &self,
        cases: &[Case],
        repetition: u32,
        mut report: impl FnMut(Measurement) -> Result<()>,
    ) -> Result<()> {
        let mut groups: Vec<Vec<Case>> = Vec::new();
        for case in cases {
            match (groups.iter_mut()).find(|group| group[0].shares_cluster_with(case)) {
                Some(group) => group.push(*case),
                None => groups.push(vec![*case]),
            }
        }
        if repetition.is_multiple_of(2) {
            groups.reverse();
        }
        for group in groups {
            let mut results = self.measure_group(&group);
            // A rare failure of another system should not waste a long run.
            if let (Err(error), false) = (&results, group[0].system.is_ringlite()) {
                eprintln!("{}: starting again after this error: {error:#}", group[0]);
                results = self.measure_group(&group);
            }
            let results = results.unwrap_or_else(|error| {
                vec![(Figures::new(), Some(format!("{error:#}"))); group.len()]
            });
            for (case, (figures, error)) in group.into_iter().zip(results) {
                report(Measurement {
                    case,
                    repetition,
                    figures,
                    error,
                })?;
            }
        }
        Ok(())
    }

    /// The figures of each case, and the first error of its operations.
    fn measure_group(&self, cases: &[Case]) -> Result<Vec<(Figures, Option<String>)>> {
        let first = cases[0];
        let tables = first.scenario.workload.tables();
        let mut cluster = self.start(first)?;
        if tables.are_external() {
            suite::call(first, cluster.system.leader()?.address, &["prepare"])?;
        } else {
            cluster
                .system
                .prepare(tables.preparation(self.unused_tables))?;
        }
        if first.system == Kind::Rqlite && tables != Tables::Empty {
            std::thread::sleep(RQLITE_SNAPSHOT_DELAY);
        }
        let results = cases.iter().map(|case| {
            let length = self.length.unwrap_or(plan::length_of(case.scenario));
            machine::settle(SETTLE_TIMEOUT.min(2 * length))?;
            // The kernel would otherwise write earlier data back during the window.
            rustix::fs::syncfs(std::fs::File::open(self.directory)?)?;
            cluster.measure(*case, length)
        });
        let results = results.collect::<Result<_>>()?;
        if tables.are_external() {
            suite::call(first, cluster.system.leader()?.address, &["check"])?;
        }
        let checked = cluster.system.execute(tables.checks());
        checked.context("the tables are inconsistent")?;
        Ok(results)
    }

    fn start(&self, case: Case) -> Result<Cluster> {
        let directory = tempfile::tempdir_in(self.directory)?;
        let network = match case.scenario.condition {
            Some(Condition::DelayUs(us)) => Some(Network::new(NODES, Some(micros(us)))?),
            Some(Condition::LinkMbit(_)) => Some(Network::new(NODES, None)?),
            _ => None,
        };
        let program = match self.baseline.clone().filter(|_| case.is_baseline) {
            Some(baseline) => baseline,
            None => case.system.program()?,
        };
        let site = Site::new(program, directory.path(), network.as_ref())?;
        Ok(Cluster {
            system: case.system.start(&site)?,
            network,
            _directory: directory,
        })
    }
}

impl Cluster {
    fn measure(&mut self, case: Case, length: Duration) -> Result<(Figures, Option<String>)> {
        let mut failover = |signal| {
            let time: Duration = self.system.fail_over(signal)?;
            anyhow::Ok((Metric::FailoverMs, time.as_secs_f64() * 1e3))
        };
        let figure = match case.scenario.workload {
            Workload::KillLeader => failover(Signal::KILL)?,
            Workload::FreezeLeader => failover(Signal::STOP)?,
            Workload::Idle => {
                std::thread::sleep(length);
                let resident = self.of_each_node(machine::resident_kib)?.into_iter().max();
                (Metric::MemoryMib, resident.unwrap_or(0) as f64 / 1024.0)
            }
            _ => return self.measure_load(case, length),
        };
        Ok((Figures::from([figure]), None))
    }

    fn measure_load(&mut self, case: Case, length: Duration) -> Result<(Figures, Option<String>)> {
        let mut load = Load {
            workload: case.scenario.workload,
            clients: case.scenario.clients,
            rate: None,
            length,
        };
        let (mut distance, mut link) = (Duration::ZERO, None);
        match (case.scenario.condition, &self.network) {
            (Some(Condition::Rate(rate)), _) => load.rate = Some(rate),
            (Some(Condition::DistanceUs(us)), _) => distance = micros(us),
            (Some(Condition::LinkMbit(mbit)), Some(network)) => {
                network.limit(mbit)?;
                // Ringlite chooses its encoding by the speed that it measures under load.
                let length = length.min(Duration::from_secs(2));
                self.system.load(Load { length, ..load }, distance)?;
                let leader = self.system.leader()?.process;
                link = Some((leader, network::sent_bytes_when_drained(leader)?));
            }
            _ => {}
        }
        let written_before = self.of_each_node(machine::written_bytes)?;
        let outcome: Outcome = if load.workload.tables().are_external() {
            suite::load(case, self.system.leader()?.address, load)?
        } else {
            self.system.load(load, distance)?
        };
        let mut figures = figures_of(&outcome, length);
        let per_operation = |bytes: u64| bytes as f64 / outcome.total.max(1) as f64;
        let written = self.of_each_node(machine::written_bytes)?.into_iter();
        let written = written
            .zip(written_before)
            .map(|(now, before)| now - before);
        figures.extend(
            written
                .max()
                .map(|bytes| (Metric::DiskBytes, per_operation(bytes))),
        );
        if let Some((leader, before)) = link {
            ensure!(
                self.system.leader()?.process == leader,
                "the leader has changed"
            );
            let sent = network::sent_bytes_when_drained(leader)? - before;
            figures.insert(
                Metric::NetworkBytes,
                per_operation(sent) / (NODES - 1) as f64,
            );
        }
        Ok((figures, outcome.first_error))
    }

    fn of_each_node(&self, read: fn(u32) -> Result<u64>) -> Result<Vec<u64>> {
        self.system.processes().into_iter().map(read).collect()
    }
}

fn micros(count: u32) -> Duration {
    Duration::from_micros(count.into())
}
