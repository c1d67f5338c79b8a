//! The options that decide how a file is read.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;

use clap::ValueEnum;
use encoding_rs::Encoding;

use super::date::Order;
use super::number::Mark;
use super::target::is_same_name;
use crate::shell::words::unescaped;

/// Options that are omitted are detected from the file.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Options {
    /// Read the file as CSV or TSV
    #[arg(long, conflicts_with_all = ["json", "ascii"])]
    pub(super) csv: bool,
    /// Read the file as JSON Lines
    #[arg(long, conflicts_with = "ascii")]
    pub(super) json: bool,
    /// Read fields separated by 0x1F and rows by 0x1E, as sqlite3 does
    #[arg(long)]
    pub(super) ascii: bool,
    /// The field separator: one character, or tab
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    pub(super) separator: Option<u8>,
    /// The encoding of a file without a byte-order mark, such as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Skip this many lines at the start of the file
    #[arg(long, value_name = "LINES", default_value_t, hide_default_value = true)]
    pub(super) skip: u64,
    /// Skip the rows that start on these lines, such as 2,90-95
    #[arg(long, value_name = "LINES", value_delimiter = ',', value_parser = lines)]
    pub(super) omit: Vec<RangeInclusive<u64>>,
    /// Treat the first row as column names, and all others as data
    #[arg(long, conflicts_with = "no_header")]
    pub(super) header: bool,
    /// Treat all rows as data
    #[arg(long)]
    pub(super) no_header: bool,
    /// Treat quotes as ordinary characters
    #[arg(long)]
    pub(super) no_quotes: bool,
    /// Allow short rows, and fill the missing columns with NULL
    #[arg(long)]
    pub(super) ragged: bool,
    /// Import cells with this text as NULL, like empty cells; may be repeated
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(super) null: Vec<String>,
    /// The decimal mark; the other character is the thousands separator
    #[arg(long, value_enum, value_name = "MARK")]
    pub(super) decimal: Option<Mark>,
    /// The field order of dates that do not start with a four-digit year
    #[arg(long, value_enum, value_name = "ORDER")]
    pub(super) dates: Option<Order>,
    /// A column's type: text, integer, real, date, blob, or skip to omit it; may be repeated
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = column_type)]
    pub(super) types: Vec<(String, Type)>,
    /// Import every cell unchanged as TEXT, as sqlite3 does
    #[arg(long, conflicts_with_all = ["json", "decimal", "dates"])]
    pub(super) text: bool,
    /// Commit after every ROWS rows, so that other writers are not blocked
    #[arg(long, value_name = "ROWS")]
    pub(super) batch: Option<NonZeroU64>,
    /// Resume after the row that starts on this line, following a failure with --batch
    #[arg(long, value_name = "LINE", default_value_t, hide_default_value = true)]
    pub(super) after: u64,
}

/// What a column is said to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Type {
    Text,
    Integer,
    Real,
    Date,
    Blob,
    /// Only a table declares it.
    #[value(skip)]
    Boolean,
    Skip,
}

impl Options {
    pub(super) fn omits(&self, line: u64) -> bool {
        self.omit.iter().any(|lines| lines.contains(&line))
    }

    /// Whether it is said which rows are data.
    pub(super) fn has_layout(&self) -> bool {
        self.header || self.no_header
    }

    pub(super) fn type_of(&self, column: &str) -> Option<Type> {
        let last = self
            .types
            .iter()
            .rfind(|(name, _)| is_same_name(name, column));
        last.map(|(_, kind)| *kind)
    }
}

pub(super) fn separator(text: &str) -> Result<u8, String> {
    match unescaped(text).as_bytes() {
        b"tab" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("a separator is tab, or one ASCII character other than a quote".into()),
    }
}

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let known = |name: &str| Encoding::for_label_no_replacement(name.as_bytes());
    let found = known(name).or_else(|| known(&name.replace(['-', '_'], "")));
    found.ok_or_else(|| "unknown encoding: convert the file with iconv".into())
}

fn lines(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected a line such as 2, or a range such as 90-95".into()),
    }
}

fn column_type(text: &str) -> Result<(String, Type), String> {
    let parts = text.rsplit_once('=');
    let read = parts.and_then(|(name, kind)| Some((name.into(), Type::from_str(kind, true).ok()?)));
    read.ok_or_else(|| "expected COLUMN=text, integer, real, date, blob or skip".into())
}
