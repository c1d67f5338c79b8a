//! What the repetitions of one measure say together: their median, and how far they are apart.

use std::collections::BTreeMap;

use crate::measure::{Figure, Measure, Subject};
use crate::outcome::UNSENT;

/// If more than this part of the requests failed, the other figures are only those of the rest.
const FAILED_PART_MAX: f64 = 0.01;

/// A figure over repetitions.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// That of some figures; `None` if there are none.
    pub(crate) fn of(figures: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut figures: Vec<f64> = figures
            .into_iter()
            .filter(|figure| !figure.is_nan())
            .collect();
        figures.sort_by(f64::total_cmp);
        let middle = figures.len() / 2;
        let median = match figures.len() % 2 {
            1 => *figures.get(middle)?,
            _ => f64::midpoint(*figures.get(middle.checked_sub(1)?)?, *figures.get(middle)?),
        };
        Some(Self {
            median,
            min: *figures.first()?,
            max: *figures.last()?,
        })
    }

    /// How far the furthest figure is from the median, in per cent of it.
    pub(crate) fn percent(&self) -> f64 {
        let furthest = (self.max - self.median).max(self.median - self.min);
        100.0 * furthest / self.median
    }
}

/// A figure by the number of its repetition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series(pub(crate) BTreeMap<usize, f64>);

impl Series {
    pub(crate) fn spread(&self) -> Option<Spread> {
        Spread::of(self.0.values().copied())
    }

    /// Divides each figure by that of the same repetition in `other`.
    pub(crate) fn ratio_to(&self, other: &Self) -> Option<Spread> {
        let figures = self.0.iter();
        Spread::of(figures.filter_map(|(number, own)| Some(own / other.0.get(number)?)))
    }
}

/// A figure with as many digits as tell something.
pub(crate) fn said(figure: f64) -> String {
    match figure.abs() {
        size if size >= 100.0 => format!("{figure:.0}"),
        size if size >= 10.0 => format!("{figure:.1}"),
        size if size >= 0.1 || size == 0.0 => format!("{figure:.2}"),
        _ => format!("{figure:.4}"),
    }
}

/// All repetitions of a measure.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub(crate) subject: Subject,
    pub(crate) measures: Vec<Measure>,
}

impl Summary {
    /// Those of all measures, in the order in which their subjects came first.
    pub(crate) fn of_all(measures: &[Measure]) -> Vec<Self> {
        let mut summaries: Vec<Self> = Vec::new();
        for measure in measures {
            let known = summaries
                .iter_mut()
                .find(|summary| summary.subject == measure.subject);
            match known {
                Some(summary) => summary.measures.push(measure.clone()),
                None => summaries.push(Self {
                    subject: measure.subject.clone(),
                    measures: vec![measure.clone()],
                }),
            }
        }
        summaries
    }

    /// Finds a measurement by its [`Subject::name`].
    pub(crate) fn named<'all>(summaries: &'all [Self], name: &str) -> Option<&'all Self> {
        summaries.iter().find(|it| it.subject.name() == name)
    }

    /// A figure in each repetition.
    pub(crate) fn series(&self, figure: Figure) -> Series {
        let measures = self.measures.iter();
        Series(measures.map(|it| (it.repetition, figure(it))).collect())
    }

    /// A figure over the repetitions.
    pub(crate) fn spread(&self, figure: impl Fn(&Measure) -> f64) -> Option<Spread> {
        Spread::of(self.measures.iter().map(figure))
    }

    /// The median of a figure; 0 if there is none.
    pub(crate) fn median(&self, figure: impl Fn(&Measure) -> f64) -> f64 {
        self.spread(figure).map_or(0.0, |spread| spread.median)
    }

    /// The latency at a quantile, if it can be told.
    pub(crate) fn latency(&self, quantile: f64, figure: Figure) -> Option<Spread> {
        self.tells(quantile).then(|| self.spread(figure))?
    }

    /// Whether each repetition has so many requests that one of them is beyond `quantile`: the
    /// latency there would else be nothing but the longest one.
    pub(crate) fn tells(&self, quantile: f64) -> bool {
        let enough = |measure: &Measure| measure.commits as f64 * (1.0 - quantile) > 1.0 - 1e-6;
        self.measures.iter().all(enough)
    }

    /// The largest of the nodes' figures, over the repetitions.
    pub(crate) fn of_nodes(&self, figures: impl Fn(&Measure) -> &[f64]) -> Option<Spread> {
        let largest = |measure| figures(measure).iter().copied().reduce(f64::max);
        Spread::of(self.measures.iter().filter_map(largest))
    }

    /// From the kill or freeze of the leader until the next write was acknowledged.
    pub(crate) fn failover_ms(&self) -> Option<Spread> {
        Spread::of(
            self.measures
                .iter()
                .filter_map(|measure| measure.failover_ms),
        )
    }

    /// How many requests failed in all repetitions.
    pub(crate) fn errors(&self) -> u64 {
        self.measures.iter().map(|measure| measure.errors).sum()
    }

    /// Whether too many requests failed, apart from those that an open loop did not get to: these
    /// tell no more than that its rate is too high.
    pub(crate) fn is_failing(&self) -> bool {
        let unsent = |measure: &Measure| measure.failures.get(UNSENT).copied().unwrap_or(0);
        let unsent: u64 = self.measures.iter().map(unsent).sum();
        self.part(self.errors().saturating_sub(unsent)) > FAILED_PART_MAX
    }

    /// `failed` requests as a part of all.
    fn part(&self, failed: u64) -> f64 {
        let done: u64 = self.measures.iter().map(|measure| measure.commits).sum();
        failed as f64 / (failed + done).max(1) as f64
    }

    /// What whoever reads the figures has to know, in brackets: that there are fewer repetitions
    /// than the `repetitions` of the run, or that many requests failed.
    pub(crate) fn caveats(&self, repetitions: usize) -> Option<String> {
        let taken = self.measures.len();
        let fewer = (taken < repetitions).then(|| format!("{taken} of {repetitions}"));
        let failed = self.part(self.errors());
        let failed = (failed > FAILED_PART_MAX).then(|| format!("{:.0} % failed", 100.0 * failed));
        let caveats: Vec<String> = fewer.into_iter().chain(failed).collect();
        (!caveats.is_empty()).then(|| format!("({})", caveats.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measure::Limits;
    use crate::measure::tests::subject;
    use crate::outcome::{Failure, Outcome};

    #[test]
    fn a_spread_is_of_the_figures_there_are() {
        let spread = Spread::of([4.0, 1.0, f64::NAN, 2.0]).unwrap();
        assert_eq!((spread.median, spread.min, spread.max), (2.0, 1.0, 4.0));
        assert_eq!(spread.percent(), 100.0);
        assert_eq!(Spread::of([1.0, 3.0]).unwrap().median, 2.0);
        assert_eq!(Spread::of([]), None);
    }

    #[test]
    fn a_ratio_divides_figures_of_the_same_repetition() {
        let own = Series([(1, 100.0), (2, 200.0), (3, 900.0), (4, 5.0)].into());
        let other = Series([(1, 100.0), (2, 400.0), (3, 300.0)].into());
        let ratio = own.ratio_to(&other).unwrap();
        assert_eq!((ratio.min, ratio.median, ratio.max), (0.5, 1.0, 3.0));
    }

    /// Two repetitions with so many answers each, and failures of a kind in the first one.
    fn summary(answered: u64, (kind, failed): (&str, u64)) -> Summary {
        let measures = [failed, 0].map(|failed| {
            let mut outcome = Outcome::new();
            outcome.answered = answered;
            let failure = Failure {
                kind: kind.to_owned(),
                words: String::new(),
            };
            outcome.fail(failure, failed);
            let length = Duration::from_secs(1);
            Measure::new(subject(), 1, length, &outcome, &Limits::default())
        });
        Summary::of_all(&measures).remove(0)
    }

    #[test]
    fn what_makes_figures_doubtful_is_said() {
        let failing = summary(50, ("busy", 300));
        assert!(failing.is_failing());
        assert_eq!(failing.caveats(2).unwrap(), "(75 % failed)");
        assert_eq!(failing.caveats(5).unwrap(), "(2 of 5, 75 % failed)");
        let good = summary(500, ("busy", 10));
        assert!(!good.is_failing());
        assert_eq!(good.caveats(2), None);
        // An open loop at too high a rate is no failure of the system.
        let late = summary(50, (UNSENT, 300));
        assert!(!late.is_failing());
        assert_eq!(late.caveats(2).unwrap(), "(75 % failed)");
    }

    #[test]
    fn a_quantile_is_told_if_a_request_is_beyond_it() {
        let told = |answered, quantile| {
            let summary = summary(answered, ("busy", 0));
            summary.latency(quantile, |_| 1.0).is_some()
        };
        assert!(told(1_000, 0.999) && !told(999, 0.999));
        assert!(told(100, 0.99) && !told(99, 0.99));
        assert!(told(10_000, 0.9999) && !told(9_999, 0.9999));
    }

    #[test]
    fn repetitions_come_together() {
        let measure = |connections, repetition, latency: u64| {
            let mut outcome = Outcome::new();
            outcome.latencies.saturating_record(latency);
            outcome.answered = 10_000;
            let subject = Subject {
                connections,
                ..subject()
            };
            let length = Duration::from_secs(1);
            Measure::new(subject, repetition, length, &outcome, &Limits::default())
        };
        let measures = [
            measure(1, 1, 1_000),
            measure(64, 1, 9_000),
            measure(1, 2, 3_000),
        ];
        let summaries = Summary::of_all(&measures);
        assert_eq!(summaries.len(), 2);
        assert_eq!(summaries[0].measures.len(), 2);
        assert_eq!(summaries[0].median(|measure| measure.p50_us), 2.0);
    }
}
