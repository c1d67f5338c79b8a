//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand, value_parser};

use crate::case::{Case, Condition, named};
use crate::plan;
use crate::systems::Kind;
use crate::workload::Workload;

/// Measures every possible combination of the given systems, workloads and clients.
/// bench/README.md describes them
#[derive(Debug, Parser)]
#[command(name = "ringlite-bench", version, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,
    /// The systems; an unknown name lists all
    #[arg(long, value_delimiter = ',', value_parser = named::<Kind>,
          default_value = "ringlite-tcp,ringlite-http,ringlite-single,sqlite")]
    systems: Vec<Kind>,
    /// The workloads; an unknown name lists all
    #[arg(long, value_delimiter = ',', value_parser = named::<Workload>,
          default_value = "indexed,read,append")]
    workloads: Vec<Workload>,
    /// The numbers of clients
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..=10_000),
          default_value = "1,64")]
    clients: Vec<u32>,
    /// Send so many operations per second in an open loop, instead of back to back
    #[arg(long, group = "condition", value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Add this time to each round trip between a client and a server
    #[arg(long, group = "condition", value_name = "MICROSECONDS")]
    distance: Option<u32>,
    /// Delay each packet between two nodes by this time (needs root and iproute2)
    #[arg(long, group = "condition", value_name = "MICROSECONDS")]
    delay: Option<u32>,
    /// Limit each node's traffic to its peers (needs root and iproute2)
    #[arg(long, group = "condition", value_name = "MBIT_PER_SECOND",
          value_parser = value_parser!(u32).range(1..=100_000))]
    link: Option<u32>,
    /// Measure the cases of the stored run instead
    #[arg(long, conflicts_with_all = ["systems", "workloads", "clients", "condition"])]
    full: bool,
    /// Only the cases whose names contain this text, such as `postgres/pgbench`
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    only: String,
    /// Repeat each case that has Ringlite servers with this `ringlite` binary
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// Add so many unused tables, each with an index
    #[arg(long, default_value_t = 0)]
    pub(crate) tables: usize,
    /// The length of each measurement, after a warm-up [default: 2 to 10, by the case]
    #[arg(long, value_parser = seconds)]
    pub(crate) seconds: Option<Duration>,
    /// How often each case is measured
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    pub(crate) repetitions: u32,
    /// Store the results in this file
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Keep the nodes' data below this directory, which must support direct IO
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Print the results that `--json` has stored
    Show { run: PathBuf },
    /// Regenerate the manual's figures from the stored run, in the root of a checkout
    Publish,
}

impl Options {
    pub(crate) fn cases(&self) -> Result<Vec<Case>> {
        let condition = (self.rate.map(Condition::Rate))
            .or(self.distance.map(Condition::DistanceUs))
            .or(self.delay.map(Condition::DelayUs))
            .or(self.link.map(Condition::LinkMbit));
        let chosen = if self.full {
            plan::full()
        } else {
            plan::combine(&self.systems, &self.workloads, &self.clients, &[condition])
        };
        let mut cases = Vec::new();
        for case in chosen {
            if case.to_string().contains(&self.only) {
                cases.push(case);
                let is_baseline = self.baseline.is_some() && case.system.is_ringlite_server();
                cases.extend(is_baseline.then_some(Case {
                    is_baseline,
                    ..case
                }));
            }
        }
        ensure!(
            !cases.is_empty(),
            "no system supports a case with these options"
        );
        Ok(cases)
    }
}

fn seconds(text: &str) -> Result<Duration> {
    let seconds = text.parse()?;
    ensure!(
        (0.05..=3600.0).contains(&seconds),
        "it must be from 0.05 to 3600"
    );
    Ok(Duration::from_secs_f64(seconds))
}
