//! The tables of a run, which the terminal and the HTML page both show.

use crate::about::About;
use crate::links;
use crate::measure::{Figure, Measure};
use crate::summary::{Spread, Summary, said};

/// A row with a single cell is a heading.
pub(crate) struct Table {
    pub(crate) title: &'static str,
    pub(crate) header: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Table {
    /// Omits the columns that are empty in every row.
    fn new(title: &'static str, header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Self {
        let mut header = Vec::from_iter(header.iter().map(|&name| name.to_owned()));
        let mut rows = Vec::from_iter(rows);
        for column in (0..header.len()).rev() {
            if rows.iter().all(|row| row[column].is_empty()) {
                header.remove(column);
                rows.iter_mut().for_each(|row| drop(row.remove(column)));
            }
        }
        Self {
            title,
            header,
            rows,
        }
    }
}

/// The tables that have any rows. Their figures are medians over the repetitions.
pub(crate) fn of_run(about: &About, summaries: &[Summary]) -> Vec<Table> {
    let loads = links::comparison(about, summaries);
    let loads = loads.unwrap_or_else(|| self::loads(summaries, about.repetitions));
    let mut tables = vec![loads, failovers(summaries), idle_nodes(summaries)];
    tables.retain(|table| !table.rows.is_empty());
    tables
}

fn loads(summaries: &[Summary], repetitions: usize) -> Table {
    let header = [
        "measure",
        "rate/s",
        "\u{b1} %",
        "\u{d7} SQLite",
        "p50 \u{b5}s",
        "\u{b1} %",
        "p90",
        "p99",
        "p99.9",
        "max",
        "p50 / limit",
        "disk B/op",
        "errors",
    ];
    let loaded = (summaries.iter()).filter(|summary| summary.subject.connections > 0);
    let rows = loaded.map(|summary| {
        let median = |figure: Figure| median_of(summary.spread(figure));
        let deviation = |figure: Figure| {
            let spread = summary
                .spread(figure)
                .filter(|spread| spread.min < spread.max);
            spread.map_or_else(String::new, |spread| format!("{:.0}", spread.percent()))
        };
        let name = [Some(summary.subject.name()), summary.caveats(repetitions)];
        vec![
            Vec::from_iter(name.into_iter().flatten()).join(" "),
            median(|measure| measure.rate),
            deviation(|measure| measure.rate),
            median(|measure| measure.sqlite_ratio.unwrap_or(f64::NAN)),
            median(|measure| measure.p50_us),
            deviation(|measure| measure.p50_us),
            median(|measure| measure.p90_us),
            median_of(summary.latency(0.99, |measure| measure.p99_us)),
            median_of(summary.latency(0.999, |measure| measure.p999_us)),
            median(|measure| measure.max_us),
            median(Measure::limits),
            median_of(summary.of_nodes(|measure| &measure.disk_bytes_per_commit)),
            summary.errors().to_string(),
        ]
    });
    Table::new("Loads", &header, rows)
}

fn failovers(summaries: &[Summary]) -> Table {
    let header = [
        "from the leader's outage to the next commit",
        "ms",
        "min",
        "max",
    ];
    let rows = summaries.iter().filter_map(|summary| {
        let time = summary.failover_ms()?;
        let times = [time.median, time.min, time.max].map(said);
        Some([vec![summary.subject.name()], times.into()].concat())
    });
    Table::new("Failover", &header, rows)
}

fn idle_nodes(summaries: &[Summary]) -> Table {
    let header = [
        "idle, the busiest and the largest node",
        "% of a core",
        "MiB",
    ];
    let rows = summaries.iter().filter_map(|summary| {
        let cpu = summary.of_nodes(|measure| &measure.cpu_percent)?;
        let memory = summary.of_nodes(|measure| &measure.resident_mib)?;
        Some(vec![
            summary.subject.name(),
            said(cpu.median),
            said(memory.median),
        ])
    });
    Table::new("Idle nodes", &header, rows)
}

fn median_of(spread: Option<Spread>) -> String {
    spread.map_or_else(String::new, |spread| said(spread.median))
}
