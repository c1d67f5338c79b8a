//! The rows of CSV, TSV and their relatives.

use std::collections::HashSet;

use ringlite_types::Value;

use super::layout::Layout;
use super::options::{Options, Type};
use super::records::{Field, Record};
use super::source::{self, Source};
use super::target::{self, Target, is_same_name};
use super::type_inference::{Reading, Surroundings, Survey};
use super::{ImportError, Result, Rows, TakeRow, check_column_count, shown};

/// A last row that begins with one of these may be no data.
const TOTALS: [&str; 8] = [
    "total",
    "totals",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "totale",
    "合计",
];

/// So many rows may stand below it.
const FOOTERS_MAX: u64 = 3;

/// A message has so many doubts.
const DOUBTS_MAX: usize = 10;

pub(super) struct Delimited<'a> {
    options: &'a Options,
    layout: Layout,
    /// The fields that a row has to have.
    width: usize,
    /// One for each field of the first row; `None` for those that are left out.
    columns: Vec<Option<Column>>,
    notes: Vec<String>,
}

struct Column {
    name: String,
    reading: Reading,
    majority: Reading,
    /// An empty cell is an empty text in it.
    is_never_null: bool,
}

impl<'a> Delimited<'a> {
    /// Reads all of the file, and decides what its columns are.
    pub(super) fn read(source: &Source, options: &'a Options, target: &Target) -> Result<Self> {
        let layout = Layout::of(source, options, target)?;
        let (names, width) = names(&layout, target)?;
        let is_unknown = |name: &&String| !names.iter().any(|known| is_same_name(known, name));
        if let Some(name) = options.types.iter().map(|(name, _)| name).find(is_unknown) {
            let names: Vec<_> = names.iter().map(|name| shown(name)).collect();
            let (name, names) = (shown(name), names.join(", "));
            return Err(ImportError::File(format!(
                "it has no column {name}; its columns are {names}"
            )));
        }
        let survey = |name: String| {
            let column = target.column(&name);
            Survey::new(name, options, column)
        };
        let mut surveys: Vec<_> = names.into_iter().map(survey).collect();
        let notes = layout.note(options).into_iter().collect();
        let mut file = Self {
            options,
            layout,
            width,
            columns: Vec::new(),
            notes,
        };
        let (mut total, mut rows_behind) = (None, 0);
        let empty_rows = file.each_record(source, |record| {
            for (survey, field) in surveys.iter_mut().zip(record.fields()) {
                if !file.is_null(field) && !field.text.trim().is_empty() {
                    survey.add(record.line, field.text.trim());
                }
            }
            rows_behind += 1;
            if is_total(record) {
                (total, rows_behind) = (Some((record.line, record.shown())), 0);
            }
            Ok(())
        })?;
        if let Some((line, row)) =
            total.filter(|_| rows_behind <= FOOTERS_MAX && !options.has_layout())
        {
            return Err(ImportError::File(format!(
                "line {line} ({row}) looks like a total: --omit {line} skips it, and --header or \
                 --no-header imports it as data"
            )));
        }
        if empty_rows > 0 {
            file.notes.push(format!(
                "{} without any value left out",
                crate::rows(empty_rows)
            ));
        }
        file.judge(&surveys, target)?;
        file.check_header(target)?;
        Ok(file)
    }

    fn judge(&mut self, surveys: &[Survey<'_>], target: &Target) -> Result<()> {
        let mut marks = surveys.iter().filter_map(Survey::sure_mark);
        let around = Surroundings {
            separator: self.layout.dialect.separator,
            is_alone: surveys.len() == 1,
            mark: marks
                .next()
                .filter(|first| marks.all(|mark| mark == *first)),
        };
        let (mut doubts, mut taken) = (Vec::new(), HashSet::new());
        for (place, survey) in surveys.iter().enumerate() {
            self.columns.push(None);
            if survey.is_skipped() || (place >= self.width && survey.is_empty()) {
                continue;
            }
            let known = target.column(&survey.name);
            let name = known.map_or(&survey.name, |column| &column.name).clone();
            if !target.is_new() && (known.is_none() || !taken.insert(name.clone())) {
                doubts.push(target.lacks(&survey.name));
                continue;
            }
            match survey.judge(around) {
                Ok(verdict) => {
                    self.notes.extend(verdict.note);
                    let has_texts = |at: &target::Column| at.kind() == Some(Type::Text);
                    self.columns[place] = Some(Column {
                        name,
                        reading: verdict.reading,
                        majority: verdict.majority,
                        is_never_null: known.is_some_and(|at| !at.takes_null && has_texts(at)),
                    });
                }
                Err(doubt) => doubts.push(doubt),
            }
        }
        if doubts.len() > DOUBTS_MAX {
            let more = doubts.drain(DOUBTS_MAX..).count();
            doubts.push(format!(
                "likewise in {more} more columns; --text keeps all values unchanged"
            ));
        }
        if doubts.is_empty() {
            Ok(())
        } else {
            Err(ImportError::File(doubts.join("\n")))
        }
    }

    /// A first row that is of the kind of the others may be one of them. Years are usual names.
    fn check_header(&self, target: &Target) -> Result<()> {
        let first = &self.layout.first;
        let columns = self.columns.iter().zip(first.cells());
        let readings = columns.filter_map(|(column, cell)| Some((column.as_ref()?.majority, cell)));
        let mut typed =
            readings.filter(|(reading, _)| !matches!(reading, Reading::Text | Reading::Blob));
        let is_year = |cell: &str| {
            cell.parse()
                .is_ok_and(|year: u16| (1800..2200).contains(&year))
        };
        let fits = typed
            .clone()
            .all(|(reading, cell)| cell.is_empty() || reading.value(cell).is_some())
            && typed.any(|(_, cell)| !cell.is_empty() && !is_year(cell));
        if fits && target.is_new() && !self.options.has_layout() {
            Err(ImportError::File(format!(
                "line {} ({}) looks like data, not column names: pass --no-header or --header",
                first.line,
                first.shown()
            )))
        } else {
            Ok(())
        }
    }

    /// Gives each record that is a row to `take`. Returns how many others had separators.
    fn each_record(
        &self,
        source: &Source,
        mut take: impl FnMut(&Record) -> Result<()>,
    ) -> Result<u64> {
        let (mut records, mut record) = (self.layout.rows(source)?, Record::default());
        let takes_all = self.options.text || self.options.has_layout();
        let mut empty = 0;
        while records.read(&mut record)? {
            if self.options.omits(record.line) {
                continue;
            }
            if record.is_empty() && !(takes_all && record.len() > 1) {
                empty += u64::from(record.len() > 1);
                continue;
            }
            self.check_width(&record)?;
            take(&record)?;
        }
        Ok(empty)
    }

    fn check_width(&self, record: &Record) -> Result<()> {
        let first = &self.layout.first;
        let way = match record.len() {
            fields if fields < self.width && !self.options.ragged => "--ragged fills it with NULL",
            _ if record
                .cells()
                .skip(first.len().max(self.width))
                .any(|cell| !cell.is_empty()) =>
            {
                "quote values that contain the separator, or choose another one with --separator"
            }
            _ => return Ok(()),
        };
        Err(ImportError::File(format!(
            "line {line} ({}) has {} of {} fields: {way}; --omit {line} skips it",
            record.shown(),
            record.len(),
            self.width,
            line = record.line
        )))
    }

    fn is_null(&self, field: Field<'_>) -> bool {
        let cell = field.text.trim_ascii();
        let is_empty = match field.is_quoted {
            _ if self.options.text => false,
            true => field.text.is_empty() && self.layout.quotes_all,
            false => cell.is_empty(),
        };
        is_empty || self.options.null.iter().any(|null| null == cell)
    }

    fn value(&self, column: &Column, field: Option<Field<'_>>) -> Result<Value> {
        let cell = match field.filter(|field| !self.is_null(*field)) {
            Some(field) if field.is_quoted || self.options.text => field.text,
            Some(field) => field.text.trim_ascii(),
            None if column.is_never_null => return Ok(Value::Text(String::new())),
            None => return Ok(Value::Null),
        };
        match column.reading {
            Reading::Number(..) | Reading::Date(..) | Reading::Boolean
                if cell.trim().is_empty() =>
            {
                Ok(Value::Null)
            }
            reading => reading.value(cell).ok_or_else(source::changed),
        }
    }
}

impl Rows for Delimited<'_> {
    fn columns(&self) -> Vec<(String, &'static str)> {
        let columns = self.columns.iter().flatten();
        columns
            .map(|column| (column.name.clone(), column.reading.declared()))
            .collect()
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }

    fn each(&self, source: &Source, take: &mut TakeRow<'_>) -> Result<()> {
        let mut row = Vec::new();
        let given = self.each_record(source, |record| {
            row.clear();
            let fields = record.fields().map(Some).chain(std::iter::repeat(None));
            for (column, field) in self.columns.iter().zip(fields) {
                if let Some(column) = column {
                    row.push(self.value(column, field)?);
                }
            }
            take(record.line, &mut row)
        });
        given.map(drop)
    }
}

/// A name for each field of the first row, and how many of them every row has to have. Those
/// behind may come of a separator at the end of each line.
fn names(layout: &Layout, target: &Target) -> Result<(Vec<String>, usize)> {
    let cells: Vec<_> = layout.first.cells().collect();
    let used = cells
        .iter()
        .rposition(|cell| !cell.is_empty())
        .map_or(1, |last| last + 1);
    check_column_count(used)?;
    let (given, width): (Vec<_>, _) = match target.columns.len() {
        _ if layout.has_header => (cells.clone(), used),
        0 => (Vec::new(), cells.len()),
        count if used > count => {
            return Err(ImportError::File(format!(
                "line {} has {used} fields and no header, but the table has {count} columns: if it \
                 is a header, pass --header",
                layout.first.line
            )));
        }
        count => (
            target.columns.iter().map(|at| at.name.as_str()).collect(),
            count,
        ),
    };
    let (mut names, mut taken) = (Vec::new(), HashSet::new());
    for place in 0..cells.len().max(width) {
        let name = match given.get(place) {
            Some(name) if !name.is_empty() => name.replace('\0', ""),
            _ => format!("column_{}", place + 1),
        };
        let numbered = (2..).map(|number| format!("{name}_{number}"));
        let mut all = std::iter::once(name.clone()).chain(numbered);
        names.extend(all.find(|name| taken.insert(name.to_ascii_lowercase())));
    }
    Ok((names, width))
}

fn is_total(record: &Record) -> bool {
    let first = record
        .cells()
        .find(|cell| !cell.is_empty())
        .unwrap_or_default();
    TOTALS
        .iter()
        .any(|word| word.eq_ignore_ascii_case(first.trim_end_matches(':')))
}
