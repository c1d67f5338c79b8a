//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::links::LinkOptions;
use crate::pace::Pace;
use crate::systems::Kind;
use crate::tails::TailOptions;
use crate::workload::Workload;

/// Measures the latency and the throughput of Ringlite's commits, and beside them what the disk and
/// the network can do, SQLite alone, and other replicated databases.
#[derive(Debug, Parser)]
#[command(name = "ringlite-bench", version, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Subcommands>,
    #[command(flatten)]
    pub(crate) selection: Selection,
    #[command(flatten)]
    pub(crate) output: Output,
    /// Where the nodes keep their data while it runs; it must be on a disk with direct writes
    /// [default: a new directory here]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Where to look for the peers' programs before PATH
    #[arg(long, value_name = "DIR")]
    pub(crate) peers: Option<PathBuf>,
    /// Print how long each stage of Ringlite's commits takes under a few loads, and end
    #[arg(long)]
    pub(crate) stages: bool,
    /// Print the names of all measures and how long they take, and end
    #[arg(long)]
    pub(crate) list: bool,
}

/// What else it can do.
#[derive(Debug, Subcommand)]
pub(crate) enum Subcommands {
    /// Compare two runs by their ratios to the limits of each, and print what got slower
    Compare(Compare),
    /// Write the page of a run from its JSON
    Page(Page),
    /// Regenerate the figures and charts of the manual from the stored run, in a checkout's root
    Publish,
    /// Benchmark a schema with indexes over links of limited speed (needs root and iproute2)
    Links(Box<LinkOptions>),
    /// Benchmark tail latency during reports, backups, failures and other disturbances
    Tails(Box<TailOptions>),
}

/// What a page is made of.
#[derive(Debug, Args)]
pub(crate) struct Page {
    /// The JSON of the run
    pub(crate) run: PathBuf,
    /// Where the page goes
    pub(crate) html: PathBuf,
    /// Also write the chart of a `links` run
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Also tell how far the project's own aims are reached
    #[arg(long)]
    pub(crate) aims: bool,
}

/// What is compared.
#[derive(Debug, Args)]
pub(crate) struct Compare {
    /// The JSON of the run before
    pub(crate) before: PathBuf,
    /// The JSON of the run after
    pub(crate) after: PathBuf,
    /// How much slower a measure has to be to be told, in per cent
    #[arg(long, value_name = "PERCENT", default_value_t = 10.0)]
    pub(crate) tolerance: f64,
}

/// Where the results go.
#[derive(Debug, Default, Args)]
pub(crate) struct Output {
    /// Write one JSON object per measure, to standard output without a FILE, as without a terminal
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    pub(crate) json: Option<PathBuf>,
    /// Write the tables as one page that opens without a network
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Also tell how far the project's own aims are reached
    #[arg(long)]
    pub(crate) aims: bool,
}

/// What is measured.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Selection {
    /// Measure what the manual publishes, with all other systems, in about 90 minutes
    #[arg(long)]
    pub(crate) full: bool,
    /// Measure what a program gets from a node of its own, beside SQLite and hiqlite in turns with
    /// it, in about 6 minutes
    #[arg(long, conflicts_with_all = [
        "full", "systems", "workloads", "connections", "rates", "paces",
    ])]
    pub(crate) embedded: bool,
    /// Measure what the performance targets need, with the peers, five times, in about 7 minutes
    #[arg(long, conflicts_with_all = [
        "full", "embedded", "workloads", "connections", "rates", "paces",
    ])]
    pub(crate) targets: bool,
    /// These systems: sqlite-full, sqlite-normal, ringlite, ringlite-lease, ringlite-tls,
    /// ringlite-http, ringlite-hrana, ringlite-shared, ringlite-follower, ringlite-backup,
    /// ringlite-capture, dqlite, rqlite, etcd, hiqlite
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = parse_system)]
    pub(crate) systems: Option<Vec<String>>,
    /// These workloads: indexed, insert-100, insert-returning, insert-follower, upsert-1k, read,
    /// read-100-rows, read-leader, read-local, read-follower, mix-95-5, mix-50-50, ten-rows,
    /// ten-reads-writes, new-order, bulk-250, tpcc, ycsb-a, ycsb-b, ycsb-c, ycsb-f
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = parse_workload)]
    pub(crate) workloads: Option<Vec<Workload>>,
    /// Add so many unused tables to the schema, except in etcd, hiqlite, TPC-C and YCSB
    #[arg(long, value_name = "N", value_parser = parse_count,
          conflicts_with_all = ["full", "embedded", "targets", "stages"])]
    pub(crate) tables: Option<usize>,
    /// These numbers of connections
    #[arg(long, value_name = "N,...", value_delimiter = ',',
          value_parser = parse_connections)]
    pub(crate) connections: Option<Vec<usize>>,
    /// In open loops with so many requests a second in all, instead of back to back
    #[arg(long, value_name = "N,...", value_delimiter = ',',
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) rates: Option<Vec<u64>>,
    /// In closed loops with one request of each connection in so many microseconds, instead of back
    /// to back
    #[arg(long, value_name = "MICROS,...", value_delimiter = ',',
          value_parser = clap::value_parser!(u64).range(1..=60_000_000))]
    pub(crate) paces: Option<Vec<u64>>,
    /// Delay the packets between nodes by so many microseconds in each direction, and omit the
    /// systems that run in this process, alone or with TLS (needs root and iproute2)
    #[arg(long, value_name = "MICROS",
          conflicts_with_all = ["full", "embedded", "targets", "stages"],
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) delay: Option<u32>,
    /// How often each is measured, the systems in turn [default: 1; 3 with --embedded, 5 with
    /// --full or --targets]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) repetitions: Option<usize>,
    /// How long each is measured, after a warm-up [default: 2.5; 1 with --embedded,
    /// up to 15 with --full]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub(crate) seconds: Option<f64>,
    /// Only the measures whose name contains this, such as `3/tcp`
    #[arg(long, value_name = "PATTERN")]
    pub(crate) only: Option<String>,
}

impl Selection {
    /// Whether a system is wanted: unless told, the peers only in a full run.
    pub(crate) fn wants_system(&self, kind: Kind) -> bool {
        match &self.systems {
            _ if self.delay.is_some() && !kind.can_be_delayed() => false,
            Some(systems) => systems.iter().any(|system| system == kind.system()),
            None if self.targets => true,
            None if self.full && !self.has_loads() => true,
            None => !kind.is_variant() && (self.full || !kind.is_peer()),
        }
    }

    /// Whether a measure is wanted.
    pub(crate) fn wants_measure(&self, name: &str) -> bool {
        let only = self.only.as_ref();
        only.is_none_or(|only| name.contains(only))
    }

    /// The paces that are chosen, back to back unless told.
    pub(crate) fn chosen_paces(&self) -> Vec<Pace> {
        if self.rates.is_none() && self.paces.is_none() {
            return vec![Pace::BackToBack];
        }
        let closed = self.paces.iter().flatten();
        let mut paces: Vec<_> = closed
            .map(|every| Pace::Closed(Duration::from_micros(*every)))
            .collect();
        let mut rates = self.rates.clone().unwrap_or_default();
        rates.sort_unstable();
        paces.extend(rates.into_iter().map(Pace::open_at));
        paces
    }

    /// Whether loads are chosen instead of those of a profile.
    pub(crate) fn has_loads(&self) -> bool {
        self.workloads.is_some()
            || self.connections.is_some()
            || self.rates.is_some()
            || self.paces.is_some()
    }
}

fn parse_system(name: &str) -> Result<String, String> {
    if Kind::ALL.iter().any(|kind| kind.system() == name) {
        Ok(name.to_owned())
    } else {
        Err("there is no such system".to_owned())
    }
}

fn parse_workload(name: &str) -> Result<Workload, String> {
    Workload::named(name).ok_or_else(|| "there is no such workload".to_owned())
}

pub(crate) fn parse_connections(count: &str) -> Result<usize, String> {
    in_range(count, 1..=10_000)
}

pub(crate) fn parse_count(count: &str) -> Result<usize, String> {
    in_range(count, 1..=1_000)
}

fn in_range(count: &str, range: std::ops::RangeInclusive<usize>) -> Result<usize, String> {
    let parsed = count.parse().ok().filter(|count| range.contains(count));
    parsed.ok_or_else(|| format!("it is no number from {} to {}", range.start(), range.end()))
}

pub(crate) fn parse_seconds(seconds: &str) -> Result<f64, String> {
    let parsed = seconds.parse().ok();
    parsed
        .filter(|seconds| (0.05..=3600.0).contains(seconds))
        .ok_or_else(|| "it is no number from 0.05 to 3600".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(std::iter::once("ringlite-bench").chain(words.split_whitespace()))
    }

    #[test]
    fn choices_are_lists() {
        let arguments = parse(
            "--systems ringlite,etcd --workloads insert-100,read --connections 1,64 \
             --rates 500,1000 --paces 5000 --repetitions 7 --seconds 0.5",
        );
        let selection = arguments.unwrap().selection;
        assert_eq!(selection.systems.unwrap(), ["ringlite", "etcd"]);
        assert_eq!(
            selection.workloads.unwrap(),
            [Workload::Insert, Workload::Read]
        );
        assert_eq!(selection.connections.unwrap(), [1, 64]);
        assert_eq!(selection.rates.unwrap(), [500, 1000]);
        assert_eq!(selection.paces.unwrap(), [5000]);
        assert_eq!(selection.repetitions, Some(7));
        assert_eq!(selection.seconds, Some(0.5));
    }

    #[test]
    fn what_does_not_exist_is_refused() {
        for words in [
            "--systems postgres",
            "--workloads insert",
            "--connections 0",
            "--rates 0",
            "--seconds 0",
            "--repetitions 0",
            "compare one.json",
        ] {
            assert!(parse(words).is_err(), "{words}");
        }
    }

    #[test]
    fn json_goes_to_a_file_or_to_standard_output() {
        let json = |words| parse(words).unwrap().output.json;
        assert_eq!(json(""), None);
        assert_eq!(json("--json"), Some(PathBuf::from("-")));
        assert_eq!(
            json("--json out.json --full"),
            Some(PathBuf::from("out.json"))
        );
    }

    #[test]
    fn two_runs_are_compared() {
        let arguments = parse("compare one.json two.json --tolerance 5").unwrap();
        let Some(Subcommands::Compare(compare)) = arguments.command else {
            panic!("no subcommand");
        };
        assert_eq!(compare.after, PathBuf::from("two.json"));
        assert_eq!(compare.tolerance, 5.0);
    }
}
