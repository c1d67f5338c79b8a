//! The results of a run, and their file: a line of JSON about the run, and one per measurement.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::case::Case;
use crate::generator::Outcome;
use crate::systems::Kind;

/// With more failed attempts, the other figures need a warning.
pub(crate) const FAILED_PERCENT_MAX: f64 = 1.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    /// Operations per second.
    Throughput,
    P50Ms,
    P99Ms,
    P999Ms,
    /// The share of the attempts that were rejected as busy, or failed.
    FailedPercent,
    /// Per operation, at the node that writes most.
    DiskBytes,
    /// Sent by the leader, per operation and follower.
    NetworkBytes,
    FailoverMs,
    /// The resident memory of the largest node.
    MemoryMib,
}

pub(crate) type Figures = BTreeMap<Metric, f64>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    #[serde(flatten)]
    pub(crate) case: Case,
    pub(crate) repetition: u32,
    pub(crate) figures: Figures,
    /// Why there are no figures, or the first error of an operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

impl Measurement {
    /// Other systems may fail or reject many operations. The tables show their share.
    pub(crate) fn has_failed(&self) -> bool {
        let failed = self.figures.get(&Metric::FailedPercent);
        let is_failing = failed.is_some_and(|percent| *percent > FAILED_PERCENT_MAX);
        self.figures.is_empty() || self.case.system.is_ringlite() && is_failing
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct About {
    pub(crate) date: String,
    /// The version and the commit of the benchmark, and so of the Ringlite in it.
    pub(crate) version: String,
    pub(crate) commit: String,
    pub(crate) machine: Vec<(String, String)>,
    /// Whether other processes used the cores when the run began.
    pub(crate) was_busy: bool,
    /// The versions of the other systems.
    pub(crate) peers: BTreeMap<Kind, String>,
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) about: About,
    pub(crate) measurements: Vec<Measurement>,
}

impl Run {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let read = || {
            let text = std::fs::read_to_string(path)?;
            let (about, rest) = text.split_once('\n').context("it has no complete line")?;
            let measurements = serde_json::Deserializer::from_str(rest).into_iter();
            anyhow::Ok(Self {
                about: serde_json::from_str(about)?,
                measurements: measurements.collect::<Result<_, _>>()?,
            })
        };
        read().with_context(|| format!("cannot read the run in {}", path.display()))
    }
}

/// The figures of a load whose window had this length.
pub(crate) fn figures_of(outcome: &Outcome, length: Duration) -> Figures {
    let mut latencies = Histogram::<u64>::new(3).expect("three digits are valid");
    for &latency in &outcome.latencies_ns {
        latencies.record(latency).expect("the histogram grows");
    }
    let failed = (outcome.busy + outcome.errors) as f64;
    let attempts = failed + latencies.len() as f64;
    let throughput = outcome.completed as f64 / length.as_secs_f64();
    let mut figures = Figures::from([
        (Metric::Throughput, throughput),
        (Metric::FailedPercent, 100.0 * failed / attempts.max(1.0)),
    ]);
    // With fewer operations, a quantile would only be the maximum.
    for (metric, quantile, operations_min) in [
        (Metric::P50Ms, 0.5, 2),
        (Metric::P99Ms, 0.99, 100),
        (Metric::P999Ms, 0.999, 1_000),
    ] {
        if latencies.len() >= operations_min {
            figures.insert(metric, latencies.value_at_quantile(quantile) as f64 / 1e6);
        }
    }
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_needs_an_operation_beyond_it() {
        let outcome = Outcome {
            latencies_ns: Vec::from_iter((1..=100).map(|ms| ms * 1_000_000)),
            completed: 100,
            busy: 300,
            ..Outcome::default()
        };
        let figures = figures_of(&outcome, Duration::from_secs(4));
        let rounded = Vec::from_iter(figures.iter().map(|(key, value)| (*key, value.round())));
        let expected = [
            (Metric::Throughput, 25.0),
            (Metric::P50Ms, 50.0),
            (Metric::P99Ms, 99.0),
            (Metric::FailedPercent, 75.0),
        ];
        assert_eq!(rounded, expected);
    }
}
