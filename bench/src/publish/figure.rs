//! A measured figure with its unit, and how figures and ratios are printed.

use crate::html::grouped;
use crate::summary::{Series, Spread};

/// The cell for a figure that the run does not have.
pub(super) const DASH: &str = "\u{2013}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    PerSecond,
    Milliseconds,
    Bytes,
    Mebibytes,
}

/// A figure in each repetition, of which there is at least one.
#[derive(Clone, Debug)]
pub(super) struct Figure {
    series: Series,
    spread: Spread,
    unit: Unit,
}

impl Figure {
    pub(super) fn new(series: Series, unit: Unit) -> Option<Self> {
        let spread = series.spread()?;
        Some(Self {
            series,
            spread,
            unit,
        })
    }

    pub(super) fn median(&self) -> f64 {
        self.spread.median
    }

    /// The median, with its unit.
    pub(super) fn text(&self) -> String {
        number(self.spread.median) + self.suffix()
    }

    /// The median with its unit, and the range.
    pub(super) fn text_with_range(&self) -> String {
        format!("{} ({})", self.text(), range(self.spread))
    }

    fn suffix(&self) -> &'static str {
        match self.unit {
            Unit::PerSecond => "/s",
            Unit::Milliseconds => " ms",
            Unit::Bytes => " bytes",
            Unit::Mebibytes => " MiB",
        }
    }

    /// The ratio of the medians, which a reader can check against the tables, and the range of the
    /// ratios within each repetition.
    pub(super) fn ratio_to(&self, other: &Self) -> Result<Spread, String> {
        let median = self.median() / other.median();
        let ratios = self.series.ratio_to(&other.series);
        let ratio = ratios.map(|ratios| Spread { median, ..ratios });
        ratio.ok_or_else(|| "two measurements have no repetition in common".to_owned())
    }

    /// How many times better this figure is than the other one. Below 1, it is worse.
    pub(super) fn advantage_over(&self, other: &Self) -> Result<Spread, String> {
        match self.unit {
            Unit::PerSecond => self.ratio_to(other),
            _ => other.ratio_to(self),
        }
    }
}

/// Rounds to two significant digits, or three from 100 on. More would only be noise.
pub(super) fn number(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return value.to_string();
    }
    let digits = if value >= 100.0 { 3 } else { 2 };
    let rounded: f64 = format!("{value:.*e}", digits - 1).parse().unwrap_or(value);
    match rounded {
        10.0.. => grouped(rounded),
        _ => format!("{rounded:.*}", (1.0 - rounded.log10().floor()) as usize),
    }
}

pub(super) fn range(spread: Spread) -> String {
    format!("{}\u{2013}{}", number(spread.min), number(spread.max))
}

/// A Markdown table.
pub(super) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let line = |cells: String| format!("| {cells} |\n");
    let rule = "|---".repeat(header.len()) + "|\n";
    let rows: String = rows.iter().map(|row| line(row.join(" | "))).collect();
    line(header.join(" | ")) + &rule + &rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_two_or_three_significant_digits() {
        let numbers = [0.001_234, 0.0996, 0.375_1, 1.0, 9.96, 24.4, 562.4, 33_034.0].map(number);
        assert_eq!(
            numbers,
            ["0.0012", "0.10", "0.38", "1.0", "10", "24", "562", "33,000"]
        );
    }

    #[test]
    fn a_higher_rate_and_a_lower_latency_are_advantages() {
        let advantage = |unit| {
            let [own, other] = [4.0, 1.0].map(|it| Figure::new(Series([(1, it)].into()), unit));
            own.unwrap().advantage_over(&other.unwrap()).unwrap().median
        };
        assert_eq!(advantage(Unit::PerSecond), 4.0);
        assert_eq!(advantage(Unit::Milliseconds), 0.25);
    }
}
