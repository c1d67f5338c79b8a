//! Infers the type of a column from all of its cells.
//!
//! It is of numbers, or of dates, if all its cells are. If at least half of them are and others are
//! not, a new column is text with a note, and an existing one needs an option. So do cells that can
//! be read in two ways. Anything else is text.

use data_encoding::HEXLOWER_PERMISSIVE;
use ringlite_types::Value;

use super::date::{self, ORDERS, Order, Written};
use super::number::{self, Form, Mark, Number};
use super::options::{Options, Type};
use super::target::Column;
use super::{shown, typed};

const MARKS: [Mark; 2] = [Mark::Point, Mark::Comma];

/// The numbers that spreadsheets have for the years from 1954 to 2119.
const SERIALS: std::ops::Range<f64> = 20_000.0..80_000.0;

/// A column with such a word in its name is expected to have dates.
const DATE_WORDS: [&str; 8] = [
    "date", "datetime", "day", "datum", "fecha", "birthday", "at", "on",
];

/// A column with such a word in its name is expected to have versions.
const VERSION_WORDS: [&str; 4] = ["version", "ver", "release", "revision"];

/// A real has every integer up to this one.
const EXACT_MAX: u64 = 1 << 53;

/// How the cells of a column become values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Text,
    /// With the type that a new table gives it.
    Number(Mark, &'static str),
    Date(Order, Mark),
    Boolean,
    /// `x'0a0b'` is a BLOB, and anything else a text.
    Blob,
}

impl Reading {
    pub(super) fn declared(self) -> &'static str {
        match self {
            Self::Text | Self::Date(..) => "TEXT",
            Self::Number(_, declared) => declared,
            Self::Boolean => "BOOLEAN",
            Self::Blob => "BLOB",
        }
    }

    /// The value of a cell that is not empty; `None` if it is not of this kind.
    pub(super) fn value(self, cell: &str) -> Option<Value> {
        Some(match self {
            Self::Text => Value::Text(cell.to_owned()),
            Self::Number(mark, _) => number::read(cell.trim(), mark)?.value,
            Self::Date(..) if date::is_iso(cell.trim()) => Value::Text(cell.trim().to_owned()),
            Self::Date(order, mark) => Value::Text(match Written::read(cell.trim()) {
                Some(written) => written.iso(order)?,
                None => date::of_serial(real(&number::read(cell.trim(), mark)?))?,
            }),
            Self::Boolean => Value::Integer(boolean(cell.trim())?.into()),
            Self::Blob => blob(cell).map_or_else(|| Value::Text(cell.to_owned()), Value::Blob),
        })
    }
}

/// The decision about a column.
pub(super) struct Verdict {
    pub(super) reading: Reading,
    /// What most cells are, even if the column is read as text because of the others.
    pub(super) majority: Reading,
    pub(super) note: Option<String>,
}

/// A cell that a message quotes.
struct Example {
    line: u64,
    cell: String,
}

/// How many cells are of some kind, and the first one.
#[derive(Default)]
struct Count {
    cells: u64,
    first: Option<Example>,
}

impl Count {
    fn add(&mut self, line: u64, cell: &str) {
        self.cells += 1;
        let cell = || cell.chars().take(200).collect();
        self.first
            .get_or_insert_with(|| Example { line, cell: cell() });
    }
}

/// The cells as numbers with one decimal mark.
#[derive(Default)]
struct Numbers {
    others: Count,
    dressed: Count,
    unit: Option<String>,
    /// Those whose unit is not the first one.
    other_units: Count,
    has_codes: bool,
    has_reals: bool,
    has_large: bool,
    has_other_than_serials: bool,
    /// Numbers that may be codes, such as `12E3` or `+49`.
    code_like: Count,
    /// Those with several digits before the `E`, which is not how exponents are usually written.
    likely_codes: Count,
    /// Whether a cell is negative or has a fraction, which no code does.
    has_quantities: bool,
    /// Cells such as `1.10`, which as versions differ from their numbers.
    version_like: Count,
    /// Whether a cell has one digit after its point, so that the others are not padded.
    has_short_fraction: bool,
    /// Whether a cell ends with `.10`, the version that follows those.
    has_minor_ten: bool,
    has_other_than_versions: bool,
}

impl Numbers {
    fn add(&mut self, line: u64, cell: &str, number: Option<&Number>) {
        let Some(number) = number else {
            return self.others.add(line, cell);
        };
        match &number.form {
            Form::Plain => {}
            Form::Code => self.has_codes = true,
            Form::TooLong => {
                self.has_codes = true;
                self.others.add(line, cell);
            }
            Form::Dressed(unit) => {
                self.dressed.add(line, cell);
                if !unit.is_empty() && self.unit.get_or_insert_with(|| unit.clone()) != unit {
                    self.other_units.add(line, cell);
                }
            }
        }
        match number.value {
            Value::Integer(integer) => self.has_large |= integer.unsigned_abs() > EXACT_MAX,
            _ => self.has_reals = true,
        }
        self.has_other_than_serials |= !SERIALS.contains(&real(number));
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|at| at.is_ascii_digit());
        let (major, minor) = cell.split_once('.').unwrap_or((cell, ""));
        self.has_minor_ten |= minor == "10";
        match minor.as_bytes() {
            _ if !is_digits(major) || !minor.bytes().all(|at| at.is_ascii_digit()) => {
                self.has_other_than_versions = true;
            }
            [_] => self.has_short_fraction = true,
            [b'1'..=b'9', .., b'0'] => self.version_like.add(line, cell),
            _ => {}
        }
        match cell.split_once(['e', 'E', '+']) {
            Some(("", rest)) if is_digits(rest) => self.code_like.add(line, cell),
            Some((mantissa, rest)) if is_digits(mantissa) && is_digits(rest) => {
                self.code_like.add(line, cell);
                if mantissa.len() > 1 {
                    self.likely_codes.add(line, cell);
                }
            }
            _ => self.has_quantities |= !is_digits(cell),
        }
    }
}

/// The cells as dates.
#[derive(Default)]
struct Dates {
    /// Those that are none, in each order.
    others: [Count; 3],
    /// Those that are not of ISO 8601.
    written: Count,
    /// Those that are two dates.
    two_faced: Count,
    short_years: Count,
}

impl Dates {
    fn add(&mut self, line: u64, cell: &str) {
        if date::is_iso(cell) {
            return;
        }
        let Some(written) = Written::read(cell) else {
            return self
                .others
                .iter_mut()
                .for_each(|others| others.add(line, cell));
        };
        let dates = ORDERS.map(|order| written.iso(order));
        for (others, _) in self
            .others
            .iter_mut()
            .zip(&dates)
            .filter(|(_, date)| date.is_none())
        {
            others.add(line, cell);
        }
        if dates.iter().any(Option::is_some) {
            self.written.add(line, cell);
            if written.has_short_year() {
                self.short_years.add(line, cell);
            }
        }
        // Who writes points writes the day first.
        if matches!(&dates, [Some(one), Some(other), _] if one != other) && !written.has_points {
            self.two_faced.add(line, cell);
        }
    }
}

/// What the rest of the file tells about its numbers.
#[derive(Clone, Copy)]
pub(super) struct Surroundings {
    pub(super) separator: u8,
    /// Whether there is no other column: a comma may be the true separator.
    pub(super) is_alone: bool,
    /// The one that other columns surely have.
    pub(super) mark: Option<Mark>,
}

/// What was seen of a column.
pub(super) struct Survey<'a> {
    /// As the file has it.
    pub(super) name: String,
    options: &'a Options,
    /// What an option says that it is.
    told: Option<Type>,
    /// What its table says.
    declared: Option<Type>,
    is_new: bool,
    /// Whether its type or its name suggests dates.
    may_have_serials: bool,
    is_named_as_version: bool,
    filled: Count,
    numbers: [Numbers; 2],
    /// Cells that are two numbers.
    two_faced: Count,
    has_comma: bool,
    dates: Dates,
    other_than_booleans: Count,
}

type Judged<T> = Result<T, String>;

impl<'a> Survey<'a> {
    pub(super) fn new(name: String, options: &'a Options, column: Option<&Column>) -> Self {
        let declared = column.and_then(Column::kind);
        let words = name
            .replace("Date", " date ")
            .replace("Version", " version ");
        let words = words.to_lowercase();
        let mut words = words.split(|c: char| !c.is_alphabetic());
        Self {
            told: options
                .type_of(&name)
                .or(options.text.then_some(Type::Text)),
            name,
            options,
            declared,
            is_new: column.is_none(),
            is_named_as_version: words.clone().any(|word| VERSION_WORDS.contains(&word)),
            may_have_serials: match declared {
                Some(kind) => kind == Type::Date,
                None => words.any(|word| DATE_WORDS.contains(&word)),
            },
            filled: Count::default(),
            numbers: Default::default(),
            two_faced: Count::default(),
            has_comma: false,
            dates: Dates::default(),
            other_than_booleans: Count::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filled.cells == 0
    }

    pub(super) fn is_skipped(&self) -> bool {
        self.told == Some(Type::Skip)
    }

    /// Takes note of a cell that is not empty, without its blanks.
    pub(super) fn add(&mut self, line: u64, cell: &str) {
        self.filled.add(line, cell);
        if matches!(self.told, Some(Type::Text | Type::Blob | Type::Skip)) {
            return;
        }
        if self.declared == Some(Type::Boolean) && boolean(cell).is_none() {
            self.other_than_booleans.add(line, cell);
        }
        let with_point = number::read(cell, Mark::Point);
        let with_comma = if cell.is_ascii() && !cell.contains(['.', ',']) {
            with_point.clone()
        } else {
            number::read(cell, Mark::Comma)
        };
        let numbers = [with_point, with_comma];
        for (seen, number) in self.numbers.iter_mut().zip(&numbers) {
            seen.add(line, cell, number.as_ref());
        }
        if matches!(&numbers, [Some(one), Some(other)] if one.value != other.value) {
            self.two_faced.add(line, cell);
        }
        self.has_comma |= numbers[1].is_some() && cell.contains(',');
        let serial = numbers[self.options.decimal.unwrap_or(Mark::Point) as usize].as_ref();
        let is_serial = |number| date::of_serial(real(number)).is_some();
        if self.told != Some(Type::Date) || !serial.is_some_and(is_serial) {
            self.dates.add(line, cell);
        }
    }

    /// The decimal mark that it has beyond doubt.
    pub(super) fn sure_mark(&self) -> Option<Mark> {
        match self.numbers.each_ref().map(|numbers| numbers.others.cells) {
            [0, (1..)] => Some(Mark::Point),
            [(1..), 0] if self.has_comma => Some(Mark::Comma),
            _ => None,
        }
    }

    /// How it is to be read, or what has to be decided.
    pub(super) fn judge(&self, around: Surroundings) -> Judged<Verdict> {
        if let Some(verdict) = self.kept_as_text(around) {
            return Ok(verdict);
        }
        let reading = match self.told.or(self.declared) {
            Some(Type::Text | Type::Skip) if self.told.is_some() => Reading::Text,
            Some(Type::Blob) => Reading::Blob,
            Some(Type::Integer | Type::Real) => self.as_numbers(around)?,
            Some(Type::Boolean) => match &self.other_than_booleans.first {
                Some(other) => return Err(self.stranger(other, "boolean")),
                None => Reading::Boolean,
            },
            // Such a column can hold Unix times.
            Some(Type::Date) if self.told.is_none() && self.is_mostly_numbers(around) => {
                self.as_numbers(around)?
            }
            Some(Type::Date) => self.as_dates()?,
            _ if self.is_mostly_dates() => self.as_dates()?,
            None if self.is_mostly_numbers(around) => self.as_numbers(around)?,
            _ => Reading::Text,
        };
        let note = match reading {
            Reading::Number(mark, _) => self.number_note(mark, around),
            _ => self.changed_date(reading),
        };
        Ok(Verdict {
            reading,
            majority: reading,
            note,
        })
    }

    fn is_mostly_dates(&self) -> bool {
        self.dates.written.cells > 0 && self.is_most(&self.dates.others[self.order() as usize])
    }

    fn is_mostly_numbers(&self, around: Surroundings) -> bool {
        let numbers = &self.numbers[self.likely_mark(around) as usize];
        // 12a and 3rd are no numbers with a unit.
        let labels = match numbers.other_units.cells {
            0 => 0,
            _ => numbers.dressed.cells,
        };
        let is_text = 2 * (numbers.others.cells + labels) > self.filled.cells;
        !(self.is_empty() || numbers.has_codes || is_text)
    }

    /// The verdict on a new column that would lose something as numbers or dates.
    fn kept_as_text(&self, around: Surroundings) -> Option<Verdict> {
        if !self.is_new || self.told.is_some() {
            return None;
        }
        let mark = self.likely_mark(around);
        let numbers = &self.numbers[mark as usize];
        let (majority, kind, other) = match () {
            () if self.is_mostly_dates() => {
                let others = &self.dates.others[self.order() as usize];
                (Reading::Date(self.order(), mark), "date", &others.first)
            }
            () if self.is_mostly_numbers(around) => (
                Reading::Number(mark, "REAL"),
                "number",
                &numbers.others.first,
            ),
            () => return None,
        };
        let (Example { line, cell }, reason) = match other {
            Some(other) => {
                let null = typed(&other.cell);
                (
                    other,
                    format!("is not a {kind}; --null {null} would make it NULL"),
                )
            }
            None if matches!(majority, Reading::Date(..)) => return None,
            None => match (&numbers.other_units.first, &numbers.likely_codes.first) {
                (Some(other), _) => (other, "has a different unit".to_owned()),
                (None, Some(code)) if !numbers.has_quantities => {
                    let as_real = self.option("real");
                    (
                        code,
                        format!("looks like a code; {as_real} would make it a number"),
                    )
                }
                _ => return None,
            },
        };
        let (name, cell) = (shown(&self.name), shown(cell));
        Some(Verdict {
            reading: Reading::Text,
            majority,
            note: Some(format!(
                "column {name} is stored as TEXT: {cell} in line {line} {reason}"
            )),
        })
    }

    /// Reports a reading of numbers that is only the most likely one.
    fn number_note(&self, mark: Mark, around: Surroundings) -> Option<String> {
        let numbers = &self.numbers[mark as usize];
        let is_assumed = self
            .options
            .decimal
            .or(self.sure_mark())
            .or(around.mark)
            .is_none();
        let (example, alternative) = match (&self.two_faced.first, &numbers.code_like.first) {
            (Some(cell), _) if is_assumed => (
                cell,
                "if the point separates thousands, use --decimal comma".to_owned(),
            ),
            (_, Some(cell)) if self.told.is_none() && !numbers.has_quantities => (
                cell,
                format!("if it is a code, use {}", self.option("text")),
            ),
            _ => return None,
        };
        let value = match number::read(&example.cell, mark)?.value {
            Value::Real(real) => format!("{real:?}"),
            Value::Integer(integer) => integer.to_string(),
            _ => return None,
        };
        let (name, cell) = (shown(&self.name), shown(&example.cell));
        Some(format!(
            "in column {name}, {cell} is stored as the number {value}; {alternative}"
        ))
    }

    /// Whether at least half of the cells are not among these.
    fn is_most(&self, others: &Count) -> bool {
        2 * others.cells <= self.filled.cells
    }

    fn order(&self) -> Order {
        let others = |order: &Order| self.dates.others[*order as usize].cells;
        let best = ORDERS.into_iter().min_by_key(others);
        self.options.dates.or(best).unwrap_or(Order::Dmy)
    }

    fn as_dates(&self) -> Judged<Reading> {
        let (order, dates) = (self.order(), &self.dates);
        if let Some(other) = &dates.others[order as usize].first {
            return Err(self.stranger(other, "date"));
        }
        let is_either = dates.others[..2].iter().all(|others| others.cells == 0);
        let doubt = match (&dates.short_years.first, &dates.two_faced.first) {
            _ if self.options.dates.is_some() => None,
            (Some(cell), _) => Some((
                cell,
                "has a two-digit year\n  --dates dmy, mdy or ymd sets the order",
            )),
            (_, Some(cell)) if is_either => Some((
                cell,
                "is an ambiguous date\n  --dates dmy or mdy sets the order",
            )),
            _ => None,
        };
        // Its table may have dates just as they are written.
        let is_unasked = self.told.is_none() && self.options.dates.is_none();
        let of_texts = dates
            .written
            .first
            .as_ref()
            .filter(|_| is_unasked && self.declared == Some(Type::Text));
        match (doubt, of_texts) {
            (Some((cell, what)), _) => Err(self.doubt(cell, what)),
            (_, Some(cell)) => {
                let as_date = self.option("date");
                let what =
                    format!("is a date for a TEXT column\n  {as_date} stores it so that it sorts");
                Err(self.doubt(cell, &what))
            }
            _ => Ok(Reading::Date(
                order,
                self.options.decimal.unwrap_or(Mark::Point),
            )),
        }
    }

    fn likely_mark(&self, around: Surroundings) -> Mark {
        let [with_point, with_comma] = MARKS.map(|mark| self.numbers[mark as usize].others.cells);
        // Points alone are also those of an address of IPv4.
        let may_be_comma = self.has_comma || around.mark == Some(Mark::Comma);
        self.options
            .decimal
            .unwrap_or(match with_comma.cmp(&with_point) {
                std::cmp::Ordering::Less if may_be_comma => Mark::Comma,
                std::cmp::Ordering::Equal => around.mark.unwrap_or(Mark::Point),
                _ => Mark::Point,
            })
    }

    fn as_numbers(&self, around: Surroundings) -> Judged<Reading> {
        let mark = self.likely_mark(around);
        let numbers = &self.numbers[mark as usize];
        if let Some(other) = &numbers.others.first {
            return Err(self.stranger(other, "number"));
        }
        if let Some(other) = &numbers.other_units.first {
            return Err(self.doubt(other, "has a different unit than the cells above it"));
        }
        if self.options.decimal.is_none() {
            // Other columns may say that a mark is the decimal one, and never that it is not.
            let own = if self.has_comma {
                Mark::Comma
            } else {
                Mark::Point
            };
            let usual = (!self.has_comma && around.separator != b';').then_some(Mark::Point);
            let is_open = self.sure_mark().is_none() && around.mark.or(usual) != Some(own);
            if let Some(cell) = self.two_faced.first.as_ref().filter(|_| is_open) {
                return Err(self.doubt(
                    cell,
                    "is an ambiguous number\n  --decimal point or comma sets the decimal separator",
                ));
            }
            if let Some(cell) = &self.numbers[Mark::Point as usize].others.first
                && (around.separator == b',' || around.is_alone)
            {
                return Err(self.doubt(cell, "may be a list\n  --decimal comma makes it a number"));
            }
        }
        let declared = match self.told {
            Some(Type::Integer) => return Ok(Reading::Number(mark, "INTEGER")),
            Some(_) => return Ok(Reading::Number(mark, "REAL")),
            None if !numbers.has_reals => "INTEGER",
            None if numbers.has_large => "NUMERIC",
            None => "REAL",
        };
        let as_number = self.option(if numbers.has_reals { "real" } else { "integer" });
        if let Some(cell) = &numbers.dressed.first {
            let what = format!("is more than a number\n  {as_number} imports only the number");
            return Err(self.doubt(cell, &what));
        }
        if let Some(cell) = &numbers.version_like.first
            && self.is_new
            && mark == Mark::Point
            && (self.is_named_as_version
                || numbers.has_short_fraction
                    && numbers.has_minor_ten
                    && !numbers.has_other_than_versions)
        {
            let what = format!("may be a version\n  {as_number} drops its last zero");
            return Err(self.doubt(cell, &what));
        }
        match &self.filled.first {
            Some(cell) if self.may_have_serials && !numbers.has_other_than_serials => {
                let as_date = self.option("date");
                let what =
                    format!("may be a spreadsheet serial date\n  {as_date} or {as_number} decides");
                Err(self.doubt(cell, &what))
            }
            _ => Ok(Reading::Number(mark, declared)),
        }
    }

    /// Whether its reading changes how cells are written.
    fn changed_date(&self, reading: Reading) -> Option<String> {
        let Example { cell, .. } = self.dates.written.first.as_ref()?;
        match (reading, reading.value(cell)?) {
            (Reading::Date(..), Value::Text(date)) => Some(format!(
                "in column {}, dates such as {} are stored as {date}",
                shown(&self.name),
                shown(cell)
            )),
            _ => None,
        }
    }

    fn stranger(&self, example: &Example, kind: &str) -> String {
        let what = format!(
            "is not a valid {kind}\n  --null {} makes it NULL\n  --omit {} skips its row",
            typed(&example.cell),
            example.line
        );
        self.doubt(example, &what)
    }

    fn doubt(&self, Example { line, cell }: &Example, what: &str) -> String {
        let (name, cell, as_text) = (shown(&self.name), shown(cell), self.option("text"));
        let first = format!("line {line}, column {name}: {cell}");
        let effect = if self.is_new {
            "keeps the column as it is"
        } else {
            "passes it to SQLite, which may convert or round it unless the column is TEXT"
        };
        format!("{first} {what}\n  {as_text} {effect}")
    }

    fn option(&self, kind: &str) -> String {
        format!("--type {}", typed(&format!("{}={kind}", self.name)))
    }
}

fn real(number: &Number) -> f64 {
    match number.value {
        Value::Integer(integer) => integer as f64,
        Value::Real(real) => real,
        _ => f64::NAN,
    }
}

fn boolean(cell: &str) -> Option<bool> {
    match cell.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "0" => Some(false),
        _ => None,
    }
}

fn blob(cell: &str) -> Option<Vec<u8>> {
    let digits = cell
        .strip_prefix(['x', 'X'])?
        .strip_prefix('\'')?
        .strip_suffix('\'')?;
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}
