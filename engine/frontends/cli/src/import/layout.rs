//! Detects the separator, the first row and the header of a delimited file from its first records.

use std::collections::BTreeMap;
use std::io::BufRead;

use ringlite_os::text_file::TextFile;

use super::options::{self, Options};
use super::records::{Dialect, Fault, Record, Records};
use super::source::{Reading, Source};
use super::target::Target;
use super::{ImportError, Result};

/// Of those that fit a file equally well, the last one is least likely a part of a text.
const SEPARATORS: [u8; 4] = *b",|;\t";

/// The first records are so many, or have so many bytes.
const SAMPLE_RECORDS: usize = 200;
const SAMPLE_BYTES: usize = 4 << 20;

/// Titles are looked for in so many records.
const TITLES_MAX: usize = 30;

pub(super) struct Layout {
    pub(super) dialect: Dialect,
    /// The lines before the first record that counts.
    skipped: u64,
    /// The header, or else the first row.
    pub(super) first: Record,
    pub(super) has_header: bool,
    /// The last line of the titles that stand above the table.
    last_title: Option<u64>,
    /// Whether its writer puts quotes around everything, so that `""` is an empty cell.
    pub(super) quotes_all: bool,
}

impl Layout {
    pub(super) fn of(source: &Source, options: &Options, target: &Target) -> Result<Self> {
        let told = told_separator(source)?;
        let skipped = options.skip.max(told.is_some().into());
        let of_lines = |separator| Dialect::of_lines(separator, !options.no_quotes);
        let dialects = match options.separator.or(told) {
            _ if options.ascii => vec![Dialect::ASCII],
            Some(separator) => vec![of_lines(separator)],
            None => SEPARATORS.map(of_lines).to_vec(),
        };
        let mut best: Option<Sample> = None;
        for dialect in dialects {
            let sample = Sample::read(source, options, dialect, skipped)?;
            let is_better = |best: &Sample| sample.fit() >= best.fit().max((1, 2));
            if best.as_ref().is_none_or(is_better) {
                best = Some(sample);
            }
        }
        let Sample {
            dialect,
            records,
            fault,
        } = best.expect("there is a dialect");
        if let Some(fault) = fault {
            return Err(fault);
        }
        let Some(top) = records.iter().position(|record| !record.is_empty()) else {
            return Err(ImportError::File("it is empty".into()));
        };
        let records = &records[top..];
        let start = if options.has_layout() {
            0
        } else {
            start_of_table(records, target)?
        };
        let first = records[start].clone();
        let rows = records[start..].iter().filter(|record| !record.is_empty());
        Ok(Self {
            dialect,
            skipped: first.line - 1,
            has_header: if options.has_layout() {
                options.header
            } else {
                is_header(&first, target)?
            },
            last_title: (start > 0).then(|| first.line - 1),
            quotes_all: rows.flat_map(Record::fields).all(|field| field.is_quoted),
            first,
        })
    }

    /// What was decided about its first lines, and is not plain.
    pub(super) fn note(&self, options: &Options) -> Option<String> {
        let is_asked = self.has_header || options.has_layout() || options.skip > 0;
        match self.last_title {
            Some(line) => Some(format!("the titles up to line {line} are skipped")),
            None if is_asked => None,
            None => Some(format!(
                "line {} names no column, and is imported as data",
                self.first.line
            )),
        }
    }

    /// The records behind the header.
    pub(super) fn rows<'a>(&self, source: &'a Source) -> Result<Records<TextFile<Reading<'a>>>> {
        let mut records = Records::new(source.text()?, self.dialect, self.skipped)?;
        if self.has_header {
            records.read(&mut Record::default())?;
        }
        Ok(records)
    }
}

/// That of a first line `sep=;`, which Excel reads and some programs write.
fn told_separator(source: &Source) -> Result<Option<u8>> {
    let mut text = source.text()?;
    let start = text.fill_buf()?;
    let line = start
        .split(|byte| b"\r\n".contains(byte))
        .next()
        .unwrap_or_default();
    Ok(match line {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator]
        | [b'"', b's', b'e', b'p', b'=', separator, b'"'] => {
            options::separator(&char::from(*separator).to_string()).ok()
        }
        _ => None,
    })
}

/// The first records as one dialect reads them.
struct Sample {
    dialect: Dialect,
    records: Vec<Record>,
    /// What has ended them early.
    fault: Option<ImportError>,
}

impl Sample {
    fn read(source: &Source, options: &Options, dialect: Dialect, skipped: u64) -> Result<Self> {
        let mut input = Records::new(source.text()?, dialect, skipped)?;
        let (mut records, mut fault, mut bytes) = (Vec::new(), None, 0);
        let mut record = Record::default();
        while records.len() < SAMPLE_RECORDS && bytes < SAMPLE_BYTES {
            match input.read(&mut record) {
                Ok(true) if options.omits(record.line) => {}
                Ok(true) if record.is_empty() && records.is_empty() => {}
                Ok(true) => {
                    bytes += record.bytes();
                    records.push(std::mem::take(&mut record));
                }
                Ok(false) => break,
                Err(Fault::Quotes(error)) => {
                    fault = Some(error);
                    break;
                }
                Err(Fault::Other(error)) => return Err(error),
            }
        }
        Ok(Self {
            dialect,
            records,
            fault,
        })
    }

    /// How many records have the most common number of fields, and that number. Nothing fits that
    /// does not cut most records.
    fn fit(&self) -> (usize, usize) {
        match most_common(&self.records, Record::len) {
            (_, ..=1) => (0, 0),
            fit => fit,
        }
    }
}

/// How many records that are not empty have the most common measure, and that measure.
fn most_common(records: &[Record], measure: impl Fn(&Record) -> usize) -> (usize, usize) {
    let mut counts = BTreeMap::new();
    for record in records.iter().filter(|record| !record.is_empty()) {
        *counts.entry(measure(record)).or_insert(0) += 1;
    }
    let all = counts.into_iter().map(|(measure, count)| (count, measure));
    all.max().unwrap_or_default()
}

/// Which record is the first of the table. Titles are passed over only where an empty row sets
/// them apart.
fn start_of_table(records: &[Record], target: &Target) -> Result<usize> {
    let (_, usual) = most_common(records, Record::filled);
    // A header of pandas has no name for its first column.
    let is_title = |record: &Record| {
        let lacks_only_first = record
            .cells()
            .enumerate()
            .all(|(at, cell)| cell.is_empty() == (at == 0));
        (2 * record.filled() <= usual || record.len() < usual) && !lacks_only_first
    };
    let top = &records[..records.len().min(TITLES_MAX)];
    let is_start = |at: &usize| {
        let (above, record) = (&top[..*at], &top[*at]);
        above.last().is_some_and(Record::is_empty)
            && !is_title(record)
            && above.iter().all(|title| title.filled() < record.filled())
            && (target.is_new() || names_columns(record, target))
    };
    let first = &records[0];
    let set_apart = (1..top.len()).find(is_start);
    if let Some(start) = set_apart.filter(|start| top[..*start].iter().all(is_title)) {
        return Ok(start);
    }
    let could_begin = |record: &&Record| {
        if target.is_new() {
            !is_title(record)
        } else {
            names_columns(record, target)
        }
    };
    // Two cells are a title as `Exported,today`, or the header of a table with a remark beside it.
    let unsure = set_apart
        .filter(|_| first.filled() <= 2)
        .map(|start| &top[start]);
    match unsure.or_else(|| top.iter().find(could_begin)) {
        Some(start) if start.line > first.line && !names_columns(first, target) => {
            Err(ImportError::File(format!(
                "line {} ({}) looks like a title, and the table seems to start in line {}: pass \
                 --skip {}. If the line is part of the table, pass --header or --no-header",
                first.line,
                first.shown(),
                start.line,
                start.line - 1
            )))
        }
        _ => Ok(0),
    }
}

/// Whether most of its cells are names of the table's columns.
fn names_columns(record: &Record, target: &Target) -> bool {
    let known = record.cells().filter(|cell| target.column(cell).is_some());
    2 * known.count() > record.filled()
}

fn is_header(first: &Record, target: &Target) -> Result<bool> {
    if target.is_new() || names_columns(first, target) {
        return Ok(true);
    }
    if first.cells().any(|cell| target.column(cell).is_some()) {
        Err(ImportError::File(format!(
            "line {line} ({}) has some of the table's column names. If it is a header, pass \
             --header to match by name or --skip {line} to match by position; if it is data, pass \
             --no-header",
            first.shown(),
            line = first.line,
        )))
    } else {
        Ok(false)
    }
}
