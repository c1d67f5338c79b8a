//! The results: a table for people, one JSON object per line for programs, a page.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use comfy_table::{CellAlignment, LineStyle, Table, presets};
use serde::{Deserialize, Serialize};

use crate::about::About;
use crate::html;
use crate::measure::Measure;
use crate::options::Output;
use crate::outcome::Outcome;
use crate::summary::Summary;
use crate::tables;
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
    pub(crate) fn new(output: &Output, about: About) -> io::Result<Self> {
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
            for table in tables::of_run(&self.about, &summaries) {
                writeln!(
                    io::stdout(),
                    "{}",
                    sectioned_table(&table.header, table.rows)
                )?;
            }
        }
        let verdicts = if self.has_aims {
            targets::judge(&summaries)
        } else {
            Vec::new()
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
    table.load_style(presets::UTF8_HORIZONTAL_ONLY.row_separator(LineStyle::none()));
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
