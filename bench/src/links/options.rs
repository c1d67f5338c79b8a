//! The options of `ringlite-bench links`, and the cases that they select.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::load::Load;
use crate::measure::Subject;
use crate::options::{parse_connections, parse_count, parse_seconds};
use crate::pace::Pace;
use crate::servers::ServerOptions;
use crate::workload::{FILLED_ROWS, Workload};

const LINKS_MBIT: [u32; 4] = [0, 1000, 100, 10];
const MANY_CLIENTS: usize = 32;
const DISK_SECONDS: f64 = 60.0;
/// Below this speed, concurrent commits complete in few large batches, so they are measured twice
/// as long.
const SLOW_LINK_MBIT: u32 = 100;

/// The options of `ringlite-bench links`.
#[derive(Debug, Args)]
pub(crate) struct LinkOptions {
    #[command(flatten)]
    pub(super) servers: ServerOptions,
    /// Measure all combinations of --workloads, --connections and --mbit instead of the default
    /// cases
    #[arg(long, value_name = "NAME,...", value_delimiter = ',',
          value_parser = Workload::application(0).map(Workload::name))]
    workloads: Option<Vec<String>>,
    /// Numbers of clients [default: 1,32]
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = parse_connections)]
    connections: Option<Vec<usize>>,
    /// Link speeds in Mbit/s; 0 is unlimited [default: 0,1000,100,10]
    #[arg(long, value_name = "N,...", value_delimiter = ',',
          value_parser = clap::value_parser!(u32).range(..=100_000))]
    mbit: Option<Vec<u32>>,
    /// Only the cases whose names contain one of these, such as indexed/32@100Mbit or disk
    #[arg(long, value_name = "PATTERN,...", value_delimiter = ',')]
    only: Option<Vec<String>>,
    /// Rows that the indexed and the updated table start with
    #[arg(long, value_name = "N", default_value_t = FILLED_ROWS,
          value_parser = clap::value_parser!(i64).range(1..=1_000_000_000))]
    pub(super) rows: i64,
    /// Repetitions of each case
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = parse_count)]
    pub(super) repetitions: usize,
    /// Duration of each measurement after its warm-up; doubled for several clients below
    /// 100 Mbit/s
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0, value_parser = parse_seconds)]
    pub(super) seconds: f64,
    /// Duration of the load whose disk bytes are counted [default: 60 with the default cases,
    /// otherwise omitted]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    disk_seconds: Option<f64>,
    /// How many of the repetitions count disk bytes; 0 for none
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) disk_repetitions: usize,
    /// Write one JSON object per measurement; to standard output without FILE or a terminal
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    pub(super) json: Option<PathBuf>,
    /// Write a self-contained report
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
    /// Write a chart of the throughput by link speed
    #[arg(long, value_name = "FILE")]
    pub(super) svg: Option<PathBuf>,
    /// Where to create the temporary data directory; it must support direct IO
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(super) dir: PathBuf,
    /// Print the names of the selected cases, and exit
    #[arg(long)]
    pub(super) list: bool,
}

/// A load at a link speed, which is measured for every system.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Case {
    pub(super) load: Load,
    pub(super) mbit: u32,
    pub(super) length: Duration,
    /// Whether it ends with a clean stop, and `length` includes the warm-up.
    pub(super) counts_disk: bool,
}

impl Case {
    pub(super) fn subject(&self, system: &str) -> Subject {
        let suffix = if self.counts_disk { "-disk" } else { "" };
        Subject {
            system: system.to_owned(),
            nodes: 3,
            transport: "http".to_owned(),
            workload: format!("{}{suffix}", self.load.workload.name()),
            connections: self.load.connections,
            pace_us: 0.0,
            open_loop: false,
            link_mbit: Some(self.mbit),
            delay_us: None,
        }
    }

    /// For example, `indexed/32@100Mbit`.
    pub(super) fn name(&self) -> String {
        let name = self.subject("").name();
        name.splitn(4, '/').last().unwrap_or_default().to_owned()
    }
}

impl LinkOptions {
    /// The selected cases, in the order of measurement.
    pub(super) fn cases(&self) -> Vec<Case> {
        let is_default =
            self.workloads.is_none() && self.connections.is_none() && self.mbit.is_none();
        let mut workloads = Workload::application(self.rows).to_vec();
        if let Some(names) = &self.workloads {
            workloads.retain(|workload| names.iter().any(|name| name == workload.name()));
        }
        let mut cases = Vec::new();
        for &mbit in self.mbit.as_deref().unwrap_or(&LINKS_MBIT) {
            for &workload in &workloads {
                for &connections in self.connections.as_deref().unwrap_or(&[1, MANY_CLIENTS]) {
                    let case = self.case(workload, connections, mbit);
                    if (!is_default || is_default_case(&case)) && !cases.contains(&case) {
                        cases.push(case);
                    }
                }
            }
        }
        let disk_seconds = self.disk_seconds.or(is_default.then_some(DISK_SECONDS));
        if let Some(seconds) = disk_seconds.filter(|_| self.disk_repetitions > 0) {
            cases.push(Case {
                length: Duration::from_secs_f64(seconds),
                counts_disk: true,
                ..self.case(Workload::Indexed, MANY_CLIENTS, 0)
            });
        }
        if let Some(patterns) = &self.only {
            cases.retain(|case| patterns.iter().any(|pattern| case.name().contains(pattern)));
        }
        cases
    }

    fn case(&self, workload: Workload, connections: usize, mbit: u32) -> Case {
        let is_slow = connections > 1 && (1..SLOW_LINK_MBIT).contains(&mbit);
        Case {
            load: Load {
                workload,
                connections,
                pace: Pace::BackToBack,
            },
            mbit,
            length: Duration::from_secs_f64(self.seconds) * if is_slow { 2 } else { 1 },
            counts_disk: false,
        }
    }
}

/// A single client's updates and appends are measured for their network bytes. They run with and
/// without a limit, because the encoding may depend on the link speed.
fn is_default_case(case: &Case) -> bool {
    match (case.load.workload, case.load.connections) {
        (Workload::Indexed, _) | (Workload::Append, MANY_CLIENTS) => true,
        (_, connections) => connections == 1 && [0, 100].contains(&case.mbit),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::options::{Arguments, Subcommands};

    fn names(options: &str) -> Vec<String> {
        let words = format!("ringlite-bench links {options}");
        let arguments = Arguments::try_parse_from(words.split_whitespace()).unwrap();
        let Some(Subcommands::Links(options)) = arguments.command else {
            panic!("not the links command");
        };
        options.cases().iter().map(Case::name).collect()
    }

    #[test]
    fn options_select_cases() {
        assert_eq!(names("").len(), 19);
        assert_eq!(names("--disk-repetitions 0").len(), 18);
        assert_eq!(
            names("--only update/,disk"),
            [
                "update/1@unlimited",
                "update/1@100Mbit",
                "indexed-disk/32@unlimited"
            ]
        );
        assert_eq!(
            names("--workloads update --connections 8,8 --mbit 5"),
            ["update/8@5Mbit"]
        );
    }
}
