//! A metric over the repetitions of a case, and its text.

use std::collections::BTreeMap;

use crate::case::{Case, Scenario};
use crate::measurement::{Metric, Run};
use crate::systems::Kind;

/// The cell for a figure that the run does not have.
pub(super) const DASH: &str = "–";

/// A metric in each repetition, of which there is at least one.
#[derive(Clone, Debug)]
pub(super) struct Figure {
    metric: Metric,
    values: BTreeMap<u32, f64>,
}

/// How many times better one figure is than another. Below 1, it is worse.
pub(super) struct Advantage {
    /// The ratio of the medians, which a reader can check against the tables.
    pub(super) ratio: f64,
    /// The ratio within each repetition.
    ratios: Vec<f64>,
}

impl Run {
    pub(super) fn figure(&self, case: Case, metric: Metric) -> Option<Figure> {
        let measurements = self.measurements.iter().filter(|it| it.case == case);
        let values = measurements.filter_map(|it| Some((it.repetition, *it.figures.get(&metric)?)));
        let values = BTreeMap::from_iter(values);
        (!values.is_empty()).then_some(Figure { metric, values })
    }

    /// Each case once, in the order of the first repetition.
    pub(super) fn cases(&self) -> impl Iterator<Item = Case> {
        let first = self.measurements.iter().filter(|it| it.repetition == 1);
        first.map(|measurement| measurement.case)
    }

    /// Ringlite's figure and that of another system or the baseline. Since dqlite rejects
    /// concurrent writers, its throughput is that of its better number of clients.
    pub(super) fn comparison(&self, other: Case, metric: Metric) -> Option<[Figure; 2]> {
        let own = match other.system {
            system if other.is_baseline => system,
            system if system.is_ringlite() => return None,
            system => system.counterpart(other.scenario.workload),
        };
        let own = self.figure(other.scenario.on(own), metric)?;
        let mut figure = self.figure(other, metric)?;
        if (other.system, metric) == (Kind::Dqlite, Metric::Throughput) {
            let with = |clients| {
                Scenario {
                    clients,
                    ..other.scenario
                }
                .on(other.system)
            };
            let all = (1..other.scenario.clients).filter_map(|it| self.figure(with(it), metric));
            figure = all.fold(figure, |a, b| if b.median() > a.median() { b } else { a });
        }
        Some([own, figure])
    }
}

impl Figure {
    pub(super) fn median(&self) -> f64 {
        let mut values = Vec::from_iter(self.values.values().copied());
        values.sort_by(f64::total_cmp);
        f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
    }

    /// The median with its unit.
    pub(super) fn text(&self) -> String {
        let unit = match self.metric {
            Metric::Throughput => "/s",
            Metric::P50Ms | Metric::P99Ms | Metric::P999Ms | Metric::FailoverMs => " ms",
            Metric::FailedPercent => " %",
            Metric::DiskBytes | Metric::NetworkBytes => " bytes",
            Metric::MemoryMib => " MiB",
        };
        number(self.median()) + unit
    }

    pub(super) fn text_with_range(&self) -> String {
        self.text() + &range(self.values.values().copied())
    }

    pub(super) fn advantage_over(&self, other: &Self) -> Advantage {
        let ratio = |own: f64, other: f64| match self.metric {
            Metric::Throughput => own / other,
            _ => other / own,
        };
        let pairs = self.values.iter();
        let ratios = pairs.filter_map(|(at, own)| Some(ratio(*own, *other.values.get(at)?)));
        Advantage {
            ratio: ratio(self.median(), other.median()),
            ratios: ratios.collect(),
        }
    }
}

impl Advantage {
    pub(super) fn text(&self) -> String {
        format!(
            "**{}×**{}",
            number(self.ratio),
            range(self.ratios.iter().copied())
        )
    }
}

/// The smallest and the largest value in parentheses, if there are several.
fn range(values: impl Iterator<Item = f64>) -> String {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    match values[..] {
        [min, .., max] => format!(" ({}–{})", number(min), number(max)),
        _ => String::new(),
    }
}

/// Rounds to two significant digits, or three from 100 on. More would only be noise.
fn number(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return value.to_string();
    }
    let digits = if value >= 100.0 { 3 } else { 2 };
    let rounded: f64 = format!("{value:.*e}", digits - 1).parse().unwrap_or(value);
    let decimals = (1.0 - rounded.log10().floor()).max(0.0) as usize;
    let mut text = format!("{rounded:.decimals$}");
    if decimals == 0 {
        for position in (1..text.len()).rev().skip(2).step_by(3) {
            text.insert(position, ',');
        }
    }
    text
}

/// A Markdown table.
pub(super) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let line = |cells: String| format!("| {cells} |\n");
    let rule = "|---".repeat(header.len()) + "|\n";
    let rows: String = rows.into_iter().map(|row| line(row.join(" | "))).collect();
    line(header.join(" | ")) + &rule + &rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_two_or_three_significant_digits() {
        let numbers = [0.001_234, 0.0996, 1.0, 9.96, 562.4, 33_034.0, 1_234_567.0].map(number);
        let expected = ["0.0012", "0.10", "1.0", "10", "562", "33,000", "1,230,000"];
        assert_eq!(numbers, expected);
    }

    #[test]
    fn a_higher_rate_and_a_lower_latency_are_advantages() {
        let advantage = |metric| {
            let figure = |values: [f64; 3]| Figure {
                metric,
                values: (1..).zip(values).collect(),
            };
            figure([4.0, 8.0, 3.0])
                .advantage_over(&figure([1.0, 1.0, 3.0]))
                .text()
        };
        assert_eq!(advantage(Metric::Throughput), "**4.0×** (1.0–8.0)");
        assert_eq!(advantage(Metric::P50Ms), "**0.25×** (0.12–1.0)");
    }
}
