//! Commit latency, with a histogram for each stage.
//!
//! It is always recorded, at the cost of a few clock readings per commit and a fixed amount of
//! memory.

use std::cell::RefCell;
use std::time::Duration;

use hdrhistogram::Histogram;
use ringlite_types::statistics::{Stage, StageTimes};

/// The lower bound of the histograms, in nanoseconds.
const TIME_MIN: u64 = 100;
/// The upper bound: one minute.
const TIME_MAX: u64 = 60_000_000_000;
/// Significant decimal digits.
const DIGITS: u8 = 2;

/// The histograms of a node.
pub struct Stages {
    times: RefCell<Vec<Histogram<u32>>>,
}

impl Default for Stages {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(TIME_MIN, TIME_MAX, DIGITS);
        let histogram = histogram.expect("the bounds are valid");
        Self {
            times: RefCell::new(vec![histogram; Stage::ALL.len()]),
        }
    }
}

impl Stages {
    /// Records one sample.
    pub fn count(&self, stage: Stage, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.times.borrow_mut()[stage as usize].saturating_record(nanos.max(TIME_MIN));
    }

    /// Summarises all stages, in order.
    pub fn read(&self) -> Vec<StageTimes> {
        let times = self.times.borrow();
        let micros = |nanos: u64| nanos as f64 / 1e3;
        let read = Stage::ALL.iter().zip(times.iter());
        read.map(|(stage, times)| StageTimes {
            stage: *stage,
            count: times.len(),
            mean_us: times.mean() / 1e3,
            p50_us: micros(times.value_at_quantile(0.5)),
            p99_us: micros(times.value_at_quantile(0.99)),
            max_us: micros(times.max()),
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stage_has_its_own_histogram() {
        let stages = Stages::default();
        for (position, stage) in Stage::ALL.iter().enumerate() {
            assert_eq!(*stage as usize, position);
            for _ in 0..=position {
                stages.count(*stage, Duration::from_micros(10 * position as u64));
            }
        }
        for (position, times) in stages.read().iter().enumerate() {
            assert_eq!(times.stage, Stage::ALL[position]);
            assert_eq!(times.count, position as u64 + 1);
            let expected = 10.0 * position as f64;
            assert!(
                (times.p50_us - expected).abs() <= expected / 50.0 + 0.2,
                "{times:?}"
            );
        }
    }

    #[test]
    fn times_out_of_range_are_still_counted() {
        let stages = Stages::default();
        stages.count(Stage::Total, Duration::ZERO);
        stages.count(Stage::Total, Duration::MAX);
        assert_eq!(stages.read()[Stage::Total as usize].count, 2);
    }
}
