//! The results: a table for people, one JSON object per line for programs, a page with plots.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use comfy_table::{CellAlignment, Table, TableComponent, presets};
use serde::{Deserialize, Serialize};

use crate::about::About;
use crate::beside_sqlite;
use crate::html;
use crate::links;
use crate::measure::{Figure, Measure};
use crate::options::Output;
use crate::outcome::Outcome;
use crate::summary::{Summary, said};
use crate::targets;

/// A system that could not be measured, or a measure that could not be taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    /// What was to be measured.
    pub(crate) failed: String,
    /// Why it was not.
    pub(crate) words: String,
}

/// Where the results go.
pub(crate) struct Report {
    /// One JSON object per line.
    json: Option<Box<dyn Write>>,
    /// Whether the table goes to standard output, which the JSON leaves free.
    has_table: bool,
    /// Whether it is the one for programs.
    is_embedded: bool,
    html: Option<PathBuf>,
    /// Whether it tells how far the aims are reached.
    has_aims: bool,
    about: About,
    measures: Vec<Measure>,
    failed: Vec<Failed>,
}

/// What the run is, as the first object of the JSON.
#[derive(Serialize)]
struct Opening<'about> {
    about: &'about About,
}

impl Report {
    /// JSON if it is asked for or standard output is no terminal.
    pub(crate) fn new(output: &Output, about: About, is_embedded: bool) -> io::Result<Self> {
        let to_standard_output = match &output.json {
            Some(path) => path == Path::new("-"),
            None => !io::stdout().is_terminal(),
        };
        let json: Option<Box<dyn Write>> = match &output.json {
            _ if to_standard_output => Some(Box::new(io::stdout())),
            Some(path) => Some(Box::new(BufWriter::new(File::create(path)?))),
            None => None,
        };
        // Whether it can be written is known before the run.
        if let Some(path) = &output.html {
            File::create(path)?;
        }
        let mut report = Self {
            json,
            has_table: !to_standard_output,
            is_embedded,
            html: output.html.clone(),
            has_aims: output.aims,
            about,
            measures: Vec::new(),
            failed: Vec::new(),
        };
        let Self { json, about, .. } = &mut report;
        write_json(json.as_deref_mut(), &Opening { about })?;
        Ok(report)
    }

    /// Takes a result. As JSON it is out at once, so that a run that breaks off has told what it
    /// knew.
    pub(crate) fn add(&mut self, measure: Measure, outcome: &Outcome) -> io::Result<()> {
        for (kind, failures) in &outcome.failures {
            let (name, count) = (measure.subject.name(), failures.count);
            let words = &failures.words;
            eprintln!("{name}: {count} failed with {kind}, such as: {words}");
        }
        write_json(self.json.as_deref_mut(), &measure)?;
        self.measures.push(measure);
        Ok(())
    }

    /// Takes what could not be measured.
    pub(crate) fn fail(&mut self, what: String, error: &dyn std::error::Error) -> io::Result<()> {
        eprintln!("{what}: not measured: {error}");
        let failed = Failed {
            failed: what,
            words: error.to_string(),
        };
        write_json(self.json.as_deref_mut(), &failed)?;
        self.failed.push(failed);
        Ok(())
    }

    /// The description of the run, and the results so far.
    pub(crate) fn results(&self) -> (About, Vec<Summary>) {
        (self.about.clone(), Summary::of_all(&self.measures))
    }

    /// Ends with the table, the verdicts if they are wanted, and the page. Whether everything was
    /// measured, and Ringlite has done what it was asked for.
    pub(crate) fn finish(self) -> io::Result<bool> {
        let summaries = Summary::of_all(&self.measures);
        if self.has_table {
            let repetitions = self.about.repetitions;
            let table = match links::Comparison::of(&self.about, &summaries) {
                Some(comparison) => sectioned_table(&comparison.header, comparison.rows),
                None if self.is_embedded => beside_sqlite::table(&summaries, repetitions),
                None => table(&summaries, repetitions),
            };
            writeln!(io::stdout(), "{table}")?;
            let tables = [idle_table(&summaries), failover_table(&summaries)];
            for table in tables.into_iter().flatten() {
                writeln!(io::stdout(), "{table}")?;
            }
        }
        let verdicts = match self.has_aims {
            true => targets::judge(&summaries),
            false => Vec::new(),
        };
        for verdict in &verdicts {
            eprintln!("{verdict}");
        }
        if let Some(warning) = &self.about.warning {
            eprintln!("These figures prove nothing: when the run began, {warning}");
        }
        for missing in &self.about.missing {
            eprintln!("not measured: {}: {}", missing.system, missing.why);
        }
        if let Some(path) = &self.html {
            let page = html::page(&self.about, &summaries, &verdicts, &self.failed);
            std::fs::write(path, page)?;
        }
        let own = summaries.iter().filter(|summary| summary.subject.is_own());
        let failing: Vec<&Summary> = own.filter(|summary| summary.is_failing()).collect();
        for summary in &failing {
            eprintln!("{}: too many requests failed", summary.subject.name());
        }
        Ok(self.failed.is_empty() && failing.is_empty())
    }
}

/// Writes one line of JSON, if there is an output.
pub(crate) fn write_json(
    output: Option<&mut (dyn Write + 'static)>,
    object: &impl Serialize,
) -> io::Result<()> {
    let Some(output) = output else {
        return Ok(());
    };
    serde_json::to_writer(&mut *output, object)?;
    output.write_all(b"\n")?;
    output.flush()
}

/// A table without rules between its rows, and with numbers in all columns but the first.
pub(crate) fn plain_table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::UTF8_HORIZONTAL_ONLY);
    table.remove_style(TableComponent::HorizontalLines);
    table.remove_style(TableComponent::MiddleIntersections);
    table.set_header(header);
    table.add_rows(rows);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// A plain table in which a row with a single cell is a heading.
pub(crate) fn sectioned_table(header: &[impl AsRef<str>], rows: Vec<Vec<String>>) -> Table {
    let header: Vec<&str> = header.iter().map(AsRef::as_ref).collect();
    let rows = rows.into_iter().map(|mut row| {
        if row.len() > 1 {
            row[0].insert_str(0, "  ");
        }
        row
    });
    plain_table(&header, rows)
}

/// What idle nodes use, if any were watched.
fn idle_table(summaries: &[Summary]) -> Option<Table> {
    let rows: Vec<Vec<String>> = summaries
        .iter()
        .filter_map(|summary| {
            let cpu = summary.of_nodes(|measure| &measure.cpu_percent)?;
            let memory = summary.of_nodes(|measure| &measure.resident_mib)?;
            Some(vec![
                summary.subject.name(),
                format!("{:.2}", cpu.median),
                format!("{:.0}", memory.median),
            ])
        })
        .collect();
    let header = [
        "idle, the busiest and the largest node",
        "% of a core",
        "MiB",
    ];
    (!rows.is_empty()).then(|| plain_table(&header, rows.into_iter()))
}

/// How soon systems went on without their leader, if one was killed.
fn failover_table(summaries: &[Summary]) -> Option<Table> {
    let rows: Vec<Vec<String>> = summaries
        .iter()
        .filter_map(|summary| {
            let time = summary.failover_ms()?;
            let times = [time.median, time.min, time.max].map(said);
            Some([vec![summary.subject.name()], times.into()].concat())
        })
        .collect();
    let header = [
        "from kill -9 of the leader to the next commit",
        "ms",
        "min",
        "max",
    ];
    (!rows.is_empty()).then(|| plain_table(&header, rows.into_iter()))
}

/// The measures, with their medians.
fn table(summaries: &[Summary], repetitions: usize) -> Table {
    let header = [
        "measure",
        "rate/s",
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
    let loaded = summaries
        .iter()
        .filter(|summary| summary.subject.connections > 0);
    let rows = loaded.map(|summary| {
        let median = |figure: Figure| summary.median(figure);
        let spread = summary.spread(|measure| measure.p50_us);
        let spread = spread.filter(|_| summary.measures.len() > 1);
        let disk = summary.of_nodes(|measure| &measure.disk_bytes_per_commit);
        let latency = |quantile, figure| {
            let latency = summary.latency(quantile, figure);
            latency.map_or_else(String::new, |latency| format!("{:.0}", latency.median))
        };
        let caveats = summary.caveats(repetitions);
        let name = [Some(summary.subject.name()), caveats]
            .into_iter()
            .flatten();
        vec![
            name.collect::<Vec<_>>().join(" "),
            format!("{:.0}", median(|measure| measure.rate)),
            format!("{:.1}", median(|measure| measure.p50_us)),
            spread.map_or_else(String::new, |spread| format!("{:.0}", spread.percent())),
            format!("{:.1}", median(|measure| measure.p90_us)),
            latency(0.99, |measure| measure.p99_us),
            latency(0.999, |measure| measure.p999_us),
            format!("{:.0}", median(|measure| measure.max_us)),
            format!("{:.2}", median(Measure::limits)),
            disk.map_or_else(String::new, |disk| format!("{:.0}", disk.median)),
            summary.errors().to_string(),
        ]
    });
    plain_table(&header, rows)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measure::tests::subject;
    use crate::measure::{Limits, Subject};
    use crate::outcome::Failure;

    /// Whether all is well with a run in which `failed` of 100 requests to `system` failed.
    fn is_well(system: &str, failed: u64) -> bool {
        let mut report = Report {
            json: None,
            has_table: false,
            is_embedded: false,
            html: None,
            has_aims: false,
            about: About::default(),
            measures: Vec::new(),
            failed: Vec::new(),
        };
        let mut outcome = Outcome::new();
        outcome.answered = 100 - failed;
        outcome.fail(Failure::of_code(1, "an error".to_owned()), failed);
        let subject = Subject {
            system: system.to_owned(),
            ..subject()
        };
        let length = Duration::from_secs(1);
        let measure = Measure::new(subject, 1, length, &outcome, &Limits::default());
        report.add(measure, &outcome).unwrap();
        report.finish().unwrap()
    }

    #[test]
    fn all_is_well_only_if_ringlite_does_what_it_is_asked_for() {
        assert!(is_well("ringlite", 1));
        assert!(!is_well("ringlite", 100));
        assert!(!is_well("ringlite-lease", 2));
        assert!(is_well("dqlite", 100));
    }
}
