//! The measurements of one run, or of several pooled runs.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::attribution::Attribution;
use crate::error::LoadError;
use crate::outcome::Outcome;

const MIB: f64 = (1 << 20) as f64;

/// Histograms are in nanoseconds.
#[derive(Clone)]
pub(super) struct Samples {
    pub(super) outcome: Outcome,
    /// The measured time, without the warm-up.
    pub(super) length: Duration,
    /// How late the generator woke up.
    lateness: Histogram<u64>,
    /// The latencies in the first and in the last third of a run.
    thirds: [Histogram<u64>; 2],
    /// The longest time between two commits.
    pub(super) pause: Duration,
    pub(super) retries: u64,
    /// The error that caused the first retry.
    pub(super) retry_cause: Option<String>,
    /// By how much the Raft term has risen.
    pub(super) elections: u64,
    /// The CPU time of all nodes, from the warm-up until they are idle. `None` if one restarted.
    pub(super) cpu: Option<Duration>,
    /// The resident memory of all nodes, before and after the load.
    pub(super) resident_bytes: Option<[u64; 2]>,
    pub(super) attribution: Attribution,
}

/// The figures of [`Samples`]. A figure is `None` if it does not apply or has too few samples.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) seconds: f64,
    pub(crate) commits: u64,
    pub(crate) errors: u64,
    pub(crate) retries: u64,
    pub(crate) elections: u64,
    pub(crate) rate: f64,
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    pub(crate) p999_ms: Option<f64>,
    pub(crate) max_ms: Option<f64>,
    pub(crate) pause_ms: Option<f64>,
    pub(crate) late_p50_ms: Option<f64>,
    pub(crate) late_p99_ms: Option<f64>,
    pub(crate) late_max_ms: Option<f64>,
    pub(crate) first_third_p99_ms: Option<f64>,
    pub(crate) last_third_p99_ms: Option<f64>,
    pub(crate) cpu_us_per_commit: Option<f64>,
    pub(crate) resident_start_mib: Option<f64>,
    pub(crate) resident_end_mib: Option<f64>,
    /// The mean time of the slowest 1 % of the commits at the leader, by cause.
    pub(crate) slow_commit_ms: BTreeMap<String, f64>,
}

impl Samples {
    pub(super) fn new() -> Self {
        let outcome = Outcome::new();
        let empty = || outcome.latencies.clone();
        Self {
            length: Duration::ZERO,
            lateness: empty(),
            thirds: [empty(), empty()],
            pause: Duration::ZERO,
            retries: 0,
            retry_cause: None,
            elections: 0,
            cpu: None,
            resident_bytes: None,
            attribution: Attribution::default(),
            outcome,
        }
    }

    pub(super) fn record_lateness(&mut self, lateness: Duration) {
        record(&mut self.lateness, lateness);
    }

    /// Records the latency of a request that was due at `progress`, from 0 to 1, of the run.
    pub(super) fn record_drift(&mut self, progress: f64, latency: Duration) {
        if progress < 1.0 / 3.0 {
            record(&mut self.thirds[0], latency);
        } else if progress >= 2.0 / 3.0 {
            record(&mut self.thirds[1], latency);
        }
    }

    pub(super) fn record_retry(&mut self, cause: &LoadError) {
        self.retries += 1;
        self.retry_cause.get_or_insert_with(|| cause.to_string());
    }

    /// Adds a later run.
    pub(super) fn pool(&mut self, later: Self) {
        self.outcome.merge(later.outcome);
        self.length += later.length;
        self.lateness += later.lateness;
        for (third, other) in self.thirds.iter_mut().zip(later.thirds) {
            *third += other;
        }
        self.pause = self.pause.max(later.pause);
        self.retries += later.retries;
        self.attribution.add(later.attribution);
        self.elections += later.elections;
        self.cpu = self.cpu.zip(later.cpu).map(|(own, other)| own + other);
        let resident = self.resident_bytes.zip(later.resident_bytes);
        self.resident_bytes = resident.map(|([start, _], [_, end])| [start, end]);
    }

    pub(super) fn figures(&self) -> Figures {
        let Self {
            outcome,
            lateness,
            thirds,
            ..
        } = self;
        let cpu = self.cpu.filter(|_| outcome.answered_in_all > 0);
        let resident = |index: usize| self.resident_bytes.map(|bytes| bytes[index] as f64 / MIB);
        Figures {
            seconds: self.length.as_secs_f64(),
            commits: outcome.answered,
            errors: outcome.errors(),
            retries: self.retries,
            elections: self.elections,
            rate: outcome.answered as f64 / self.length.as_secs_f64(),
            p50_ms: quantile_ms(&outcome.latencies, 0.5),
            p99_ms: quantile_ms(&outcome.latencies, 0.99),
            p999_ms: quantile_ms(&outcome.latencies, 0.999),
            max_ms: max_ms(&outcome.latencies),
            pause_ms: (!self.pause.is_zero()).then_some(self.pause.as_micros() as f64 / 1e3),
            late_p50_ms: quantile_ms(lateness, 0.5),
            late_p99_ms: quantile_ms(lateness, 0.99),
            late_max_ms: max_ms(lateness),
            first_third_p99_ms: quantile_ms(&thirds[0], 0.99),
            last_third_p99_ms: quantile_ms(&thirds[1], 0.99),
            cpu_us_per_commit: cpu
                .map(|cpu| cpu.as_micros() as f64 / outcome.answered_in_all as f64),
            resident_start_mib: resident(0),
            resident_end_mib: resident(1),
            slow_commit_ms: self.attribution.means_ms(),
        }
    }
}

fn record(histogram: &mut Histogram<u64>, time: Duration) {
    histogram.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
}

/// `None` unless a sample lies beyond the quantile, which would otherwise be the maximum.
fn quantile_ms(histogram: &Histogram<u64>, quantile: f64) -> Option<f64> {
    let has_enough = histogram.len() as f64 * (1.0 - quantile) > 1.0 - 1e-6;
    has_enough.then(|| milliseconds(histogram.value_at_quantile(quantile)))
}

fn max_ms(histogram: &Histogram<u64>) -> Option<f64> {
    (!histogram.is_empty()).then(|| milliseconds(histogram.max()))
}

fn milliseconds(nanoseconds: u64) -> f64 {
    (nanoseconds / 1000) as f64 / 1e3
}

/// `None` unless both are known and the divisor is positive.
pub(super) fn ratio(figure: Option<f64>, divisor: Option<f64>) -> Option<f64> {
    Some(figure? / divisor.filter(|divisor| *divisor > 0.0)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run of one second with 500 commits of 1 ms, except for `slow` ones of 100 ms at its end.
    fn run(slow: u64, resident_mib: [u64; 2]) -> Samples {
        let mut samples = Samples::new();
        for index in 0..500 {
            let latency = Duration::from_millis(if index < 500 - slow { 1 } else { 100 });
            record(&mut samples.outcome.latencies, latency);
            samples.record_drift(index as f64 / 500.0, latency);
        }
        samples.outcome.answered = 500;
        samples.outcome.answered_in_all = 1000;
        samples.length = Duration::from_secs(1);
        samples.pause = Duration::from_millis(slow);
        samples.cpu = Some(Duration::from_millis(100 + slow * 10));
        samples.resident_bytes = Some(resident_mib.map(|mib| mib << 20));
        samples
    }

    #[test]
    fn quantiles_are_computed_over_the_pooled_samples() {
        let rounded = |figure: Option<f64>| figure.map(f64::round);
        let mut samples = run(8, [10, 20]);
        assert_eq!(rounded(samples.figures().p99_ms), Some(100.0));
        assert_eq!(samples.figures().p999_ms, None);
        samples.pool(run(0, [30, 40]));
        let pooled = samples.figures();
        assert_eq!(rounded(pooled.p99_ms), Some(1.0));
        assert_eq!(rounded(pooled.p999_ms), Some(100.0));
        assert_eq!(rounded(pooled.first_third_p99_ms), Some(1.0));
        assert_eq!(rounded(pooled.last_third_p99_ms), Some(100.0));
        assert_eq!((pooled.rate, pooled.pause_ms), (500.0, Some(8.0)));
        assert_eq!(pooled.cpu_us_per_commit, Some(140.0));
        assert_eq!(
            (pooled.resident_start_mib, pooled.resident_end_mib),
            (Some(10.0), Some(40.0))
        );
    }
}
