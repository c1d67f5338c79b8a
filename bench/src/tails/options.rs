//! The options of `ringlite-bench tails`.

use std::path::PathBuf;

use clap::{Args, ValueEnum as _};

use super::situation::Situation;
use crate::options::{parse_count, parse_seconds};
use crate::servers::ServerOptions;

/// The options of `ringlite-bench tails`.
#[derive(Debug, Args)]
pub(crate) struct TailOptions {
    #[command(flatten)]
    pub(super) servers: ServerOptions,
    /// Omit etcd even if it is installed
    #[arg(long)]
    pub(super) no_etcd: bool,
    /// Only these situations
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    only: Vec<Situation>,
    /// Duration of each run after its warm-up; doubled with a slow disk
    #[arg(long, value_name = "SECONDS", default_value_t = 30.0, value_parser = parse_seconds)]
    pub(super) seconds: f64,
    /// Runs per situation and system
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = parse_count)]
    pub(super) repetitions: usize,
    /// Inserts per second
    #[arg(long, value_name = "N", default_value_t = 500,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) rate: u64,
    /// Rows that the table starts with
    #[arg(long, value_name = "N", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(i64).range(1..=1_000_000_000))]
    pub(super) rows: i64,
    /// Discard runs in which the hypervisor withheld more than this share of the demanded CPU time
    #[arg(long, value_name = "PERCENT", default_value_t = 5.0, value_parser = parse_percent)]
    pub(super) steal_max: f64,
    /// Write one JSON object per run; to standard output without FILE
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-")]
    pub(super) json: Option<PathBuf>,
    /// Where to create the temporary data directory; it must support direct IO
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(super) dir: PathBuf,
}

impl TailOptions {
    /// The selected situations, in the order of measurement.
    pub(super) fn situations(&self) -> Vec<Situation> {
        let mut situations = Situation::value_variants().to_vec();
        situations.retain(|situation| self.only.is_empty() || self.only.contains(situation));
        situations
    }
}

fn parse_percent(text: &str) -> Result<f64, String> {
    let parsed = text.parse().ok();
    parsed
        .filter(|percent| (0.0..=100.0).contains(percent))
        .ok_or_else(|| "expected a number from 0 to 100".to_owned())
}
