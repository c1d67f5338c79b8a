//! `percentile(value, percentage)`, with linear interpolation, as in SQLite's optional extension.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::Accumulator;
use crate::value::{Argument, Error, Output, Result, exactly};

/// SQLite's heap limit does not cover these values, so all groups of the process share this limit.
const VALUES_MAX: usize = 10_000_000;

static VALUES_LEFT: AtomicUsize = AtomicUsize::new(VALUES_MAX);

/// The memory of the values of all groups.
pub(crate) fn value_bytes() -> usize {
    (VALUES_MAX - VALUES_LEFT.load(Ordering::Relaxed)) * size_of::<f64>()
}

struct Percentile {
    values: Vec<f64>,
    percentage: Option<f64>,
    values_left: &'static AtomicUsize,
}

pub(super) fn start() -> Box<dyn Accumulator> {
    Percentile::start(&VALUES_LEFT)
}

impl Percentile {
    fn start(values_left: &'static AtomicUsize) -> Box<Self> {
        Box::new(Self {
            values: Vec::new(),
            percentage: None,
            values_left,
        })
    }
}

impl Accumulator for Percentile {
    fn step(&mut self, arguments: &[Argument<'_>]) -> Result<()> {
        let [value, given] = exactly(arguments)?;
        let percentage = given.to_real()?;
        if !(0.0..=100.0).contains(&percentage) {
            return Err(given.unexpected("a percentage from 0 to 100"));
        }
        if *self.percentage.get_or_insert(percentage) != percentage {
            return Err(given.unexpected("the same percentage for all rows"));
        }
        if value == Argument::Null {
            return Ok(());
        }
        let number = value.to_real()?;
        if !number.is_finite() {
            return Err(value.unexpected("a finite number"));
        }
        let take = |left: usize| left.checked_sub(1);
        if self
            .values_left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_err()
        {
            let message = "too many values are held in memory: use fewer rows, or retry later";
            return Err(Error::Invalid(message.to_owned()));
        }
        self.values.push(number);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<Output> {
        let Some((last, percentage)) = self.values.len().checked_sub(1).zip(self.percentage) else {
            return Ok(Output::Null);
        };
        let rank = percentage / 100.0 * last as f64;
        let (_, lower, above) = self
            .values
            .select_nth_unstable_by(rank as usize, f64::total_cmp);
        let upper = above.iter().copied().reduce(f64::min).unwrap_or(*lower);
        // Halved, because the difference of two finite numbers can overflow.
        let half_step = rank.fract() * (upper / 2.0 - *lower / 2.0);
        Ok(Output::Real(*lower + half_step + half_step))
    }
}

impl Drop for Percentile {
    fn drop(&mut self) {
        self.values_left
            .fetch_add(self.values.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_share_the_limit_until_they_end() {
        static TWO: AtomicUsize = AtomicUsize::new(2);
        let row = [Argument::Integer(1), Argument::Integer(50)];
        let (mut first, mut second) = (Percentile::start(&TWO), Percentile::start(&TWO));
        first.step(&row).unwrap();
        second.step(&row).unwrap();
        let error = second.step(&row).unwrap_err();
        assert!(error.to_string().contains("too many values"), "{error}");
        assert_eq!(first.finish(), Ok(Output::Real(1.0)));
        second.step(&row).unwrap();
    }
}
