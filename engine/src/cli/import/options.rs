//! The options that decide how a file is read.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;

use clap::ValueEnum;
use encoding_rs::Encoding;

use super::date::Order;
use super::number::Mark;
use super::target::is_same_name;
use crate::cli::shell::words::unescaped;

/// What is not given is found out.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Options {
    /// It is CSV or TSV, whatever it begins with
    #[arg(long, conflicts_with_all = ["json", "ascii"])]
    pub(super) csv: bool,
    /// It is JSON Lines
    #[arg(long, conflicts_with = "ascii")]
    pub(super) json: bool,
    /// Fields end with 0x1F and rows with 0x1E, as for sqlite3
    #[arg(long)]
    pub(super) ascii: bool,
    /// What stands between fields: one character, or tab
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    pub(super) separator: Option<u8>,
    /// The encoding of a file without a byte-order mark, as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Leave out so many lines at the top
    #[arg(long, value_name = "LINES", default_value_t, hide_default_value = true)]
    pub(super) skip: u64,
    /// Leave out the rows that begin in these lines, as 2,90-95
    #[arg(long, value_name = "LINES", value_delimiter = ',', value_parser = lines)]
    pub(super) omit: Vec<RangeInclusive<u64>>,
    /// The first row names the columns, and all others are data
    #[arg(long, conflicts_with = "no_header")]
    pub(super) header: bool,
    /// All rows are data
    #[arg(long)]
    pub(super) no_header: bool,
    /// A quote is a character as any other
    #[arg(long)]
    pub(super) no_quotes: bool,
    /// Rows may end early, and have NULL for the rest
    #[arg(long)]
    pub(super) ragged: bool,
    /// A cell with this text is NULL, as an empty one is; may be repeated
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(super) null: Vec<String>,
    /// The decimal mark; the other one stands between thousands
    #[arg(long, value_enum, value_name = "MARK")]
    pub(super) decimal: Option<Mark>,
    /// The order of dates that do not begin with a whole year
    #[arg(long, value_enum, value_name = "ORDER")]
    pub(super) dates: Option<Order>,
    /// What a column is: text, integer, real, date, blob, or skip to leave it out; may be repeated
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = column_type)]
    pub(super) types: Vec<(String, Type)>,
    /// Every cell is a text just as it stands, as sqlite3 takes it
    #[arg(long, conflicts_with_all = ["json", "decimal", "dates"])]
    pub(super) text: bool,
    /// Commit after so many rows, so that other writers get their turns
    #[arg(long, value_name = "ROWS")]
    pub(super) batch: Option<NonZeroU64>,
    /// Go on behind the row that begins in this line, after a failure with --batch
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
        _ => Err("a separator is tab, or one character of ASCII that is no quote".into()),
    }
}

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let known = |name: &str| Encoding::for_label_no_replacement(name.as_bytes());
    let found = known(name).or_else(|| known(&name.replace(['-', '_'], "")));
    found.ok_or_else(|| "it is none that browsers know: convert the file with iconv".into())
}

fn lines(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("it is a line as 2, or lines as 90-95".into()),
    }
}

fn column_type(text: &str) -> Result<(String, Type), String> {
    let parts = text.rsplit_once('=');
    let read = parts.and_then(|(name, kind)| Some((name.into(), Type::from_str(kind, true).ok()?)));
    read.ok_or_else(|| "it is COLUMN=text, integer, real, date, blob or skip".into())
}
