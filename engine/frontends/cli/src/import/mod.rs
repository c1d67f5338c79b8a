//! `ringlite import` and `.import`: CSV, TSV and JSON Lines into a table.
//!
//! A file is read twice. The first reading decides what each column is, and refuses what can be
//! meant in two ways; the second one writes. So no fault of a file is met half-way.
//!
//! ```text
//! source ─► records ─► layout ─► survey (number, date) ─► delimited ─┐
//!        └───────────────────────────────────────────────► json_lines ─┴─► insert
//! ```

mod date;
mod delimited;
mod insert;
mod json_lines;
mod layout;
mod number;
mod options;
mod records;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod type_inference;

use std::io;
use std::path::PathBuf;

use clap::{CommandFactory, Parser};
use options::Options;
use ringlite_types::Value;
use source::Source;
use target::Target;

use super::output::{Format, report};
use super::shell::{self, Session, StatementError};
use super::{Nodes, tell};

/// A message quotes so many characters of a cell.
const QUOTED_CHARACTERS_MAX: usize = 40;

/// As many as a table may have.
const COLUMNS_MAX: usize = 2000;

/// The longest row of a file: twice the largest row of a table, as a BLOB has two digits for each
/// byte, and a margin.
const ROW_BYTES_MAX: usize = 130 << 20;

/// Import CSV, TSV or JSON Lines into a table, in one transaction by default
///
/// The separator, header and column types are detected automatically. If the file
/// is ambiguous, nothing is written, and the error names the option that resolves it. The table is
/// created if it does not exist.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// The input file; - for standard input, which is buffered in TMPDIR
    file: PathBuf,
    /// The table [default: the file name without its extension]
    table: Option<String>,
    /// The database; created on first use
    #[arg(long, value_name = "NAME", default_value = shell::DEFAULT_DATABASE)]
    db: String,
    #[command(flatten)]
    options: Options,
}

/// Read CSV, TSV or JSON Lines into a table, all of it or nothing
#[derive(Debug, Parser)]
#[command(name = ".import", no_binary_name = true, disable_help_flag = true)]
struct CommandArgs {
    /// The file
    file: PathBuf,
    /// The table; it is created if there is none
    table: String,
    /// The schema that has the table, as temp
    #[arg(long)]
    schema: Option<String>,
    /// Tell what was imported, also in a script
    #[arg(short)]
    verbose: bool,
    #[command(flatten)]
    options: Options,
}

/// Why a file is not imported, or not all of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    /// The arguments are wrong.
    #[error("{0}")]
    Usage(String),
    /// Something is wrong with the file, or unclear.
    #[error("{0}")]
    File(String),
    /// The table does not take a row.
    #[error("line {line}: {source}")]
    Row {
        /// Where the row begins.
        line: u64,
        /// What SQLite says.
        source: StatementError,
    },
    /// The cluster has not done what it was asked.
    #[error(transparent)]
    Statement(#[from] StatementError),
    /// One of these, with the file and with what is left of it in the table.
    #[error("{path}: {source}\n{left}")]
    Ended {
        /// The file.
        path: String,
        /// What happened.
        source: Box<ImportError>,
        /// What that means for the table.
        left: String,
    },
}

impl From<io::Error> for ImportError {
    fn from(error: io::Error) -> Self {
        Self::File(error.to_string())
    }
}

type Result<T> = std::result::Result<T, ImportError>;

/// Takes a row, and the line in which it begins.
type TakeRow<'a> = dyn FnMut(u64, &mut Vec<Value>) -> Result<()> + 'a;

/// A file that was read once, and can give its rows.
trait Rows {
    /// The name of each column, and the type that it has in a new table.
    fn columns(&self) -> Vec<(String, &'static str)>;

    /// What is left out or changed, though nobody has asked for it.
    fn notes(&self) -> Vec<String>;

    fn each(&self, source: &Source, take: &mut TakeRow<'_>) -> Result<()>;
}

/// Runs `ringlite import`.
pub(crate) fn run(args: &ImportArgs) -> std::result::Result<(), Box<dyn std::error::Error>> {
    let named = args
        .file
        .file_stem()
        .filter(|_| args.file.as_os_str() != "-");
    let named = named.map(|name| name.to_string_lossy().into_owned());
    let table = args
        .table
        .clone()
        .or(named)
        .ok_or("name a table after the file")?;
    let mut session = shell::open(&args.nodes, &args.db, Format::Json)?;
    session.stop_on_interrupt()?;
    let done = import(&mut session, &args.file, (None, &table), &args.options)?;
    tell(format_args!("{done}"));
    Ok(())
}

/// Runs `.import`. `separator` is that of `.separator`.
pub(super) fn command(
    session: &mut Session,
    arguments: &[&str],
    separator: Option<String>,
    is_typed: bool,
) -> Result<()> {
    let mut args = CommandArgs::try_parse_from(arguments).map_err(|error| {
        let text = error.to_string();
        let what = text.trim_start_matches("error: ").split("\n\n").next();
        ImportError::Usage(format!("{}\nsee .help import", what.unwrap_or_default()))
    })?;
    if args.file.as_os_str() == "-" || args.file.to_string_lossy().starts_with('|') {
        let way = "the shell does not run programs: pipe into `ringlite import ADDR - TABLE`";
        return Err(ImportError::Usage(way.into()));
    }
    if let Some(separator) = separator.filter(|_| !args.options.csv) {
        let separator = options::separator(&separator).map_err(ImportError::Usage)?;
        args.options.separator.get_or_insert(separator);
    }
    let table = (args.schema.as_deref(), args.table.as_str());
    let done = import(session, &args.file, table, &args.options)?;
    if is_typed || args.verbose {
        tell(format_args!("{done}"));
    }
    Ok(())
}

/// What `.help import` prints.
pub(super) fn help() -> String {
    CommandArgs::command()
        .max_term_width(100)
        .render_help()
        .to_string()
}

/// Returns what is to be told of it.
fn import(
    session: &mut Session,
    path: &std::path::Path,
    (schema, table): (Option<&str>, &str),
    options: &Options,
) -> Result<String> {
    if options.batch.is_some() && session.in_transaction() {
        let why = "--batch commits, so end the open transaction first";
        return Err(ImportError::Usage(why.into()));
    }
    let mut committed = insert::Committed::default();
    let mut all = || {
        let source = Source::open(path, options.encoding, session.stop.clone())?;
        let target = Target::find(session, schema, table)?;
        let rows = read(&source, options, &target)?;
        source.begin("importing");
        insert::all(session, (&source, &*rows), &target, options, &mut committed)?;
        drop(source);
        for note in rows.notes().into_iter().chain(committed.note()) {
            report(format_args!("{}: {note}", path.display()));
        }
        let count = super::rows(committed.rows);
        let column = |(name, kind): (String, &str)| format!("{name} {kind}").trim().to_owned();
        let columns: Vec<_> = rows.columns().into_iter().map(column).collect();
        Ok(if target.is_new() {
            format!(
                "{count} imported into the new table {table} ({})",
                columns.join(", ")
            )
        } else {
            format!("{count} imported into {table}")
        })
    };
    all().map_err(|error| ImportError::Ended {
        path: path.display().to_string(),
        left: committed.left_after(&error),
        source: Box::new(error),
    })
}

/// The first reading.
fn read<'a>(source: &Source, options: &'a Options, target: &Target) -> Result<Box<dyn Rows + 'a>> {
    source.begin("reading");
    let rows: Box<dyn Rows> = if json_lines::is_json(source, options)? {
        Box::new(json_lines::JsonLines::read(source, options, target)?)
    } else {
        Box::new(delimited::Delimited::read(source, options, target)?)
    };
    check_column_count(rows.columns().len())?;
    Ok(rows)
}

fn check_column_count(count: usize) -> Result<()> {
    match count {
        0 => Err(ImportError::File("it has no columns".into())),
        1..=COLUMNS_MAX => Ok(()),
        _ => Err(ImportError::File(format!(
            "it has {count} columns, but a table may have at most {COLUMNS_MAX}"
        ))),
    }
}

/// A cell or a name, as a message quotes it.
fn shown(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARACTERS_MAX) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// An argument, as it has to be typed in a shell of the system, and in ours.
fn typed(argument: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_=/.,:+-".contains(c);
    match argument {
        _ if argument.chars().all(is_plain) => argument.to_owned(),
        _ if !argument.contains(|c: char| c == '\'' || c.is_control()) => format!("'{argument}'"),
        _ => format!("{argument:?}"),
    }
}

/// All that a file gives for a new table, or why it is refused.
#[cfg(any(test, feature = "fuzzing"))]
fn read_all(bytes: &[u8], options: &Options) -> Result<(Vec<String>, Vec<Vec<Value>>)> {
    let source = Source::of_bytes(bytes, options.encoding)?;
    let rows = read(&source, options, &Target::default())?;
    let mut all = Vec::new();
    let taken = rows.each(&source, &mut |_, row| {
        all.push(std::mem::take(row));
        Ok(())
    });
    taken.expect("what the first reading has taken, the second one does");
    let columns = rows.columns().into_iter();
    Ok((
        columns
            .map(|(name, kind)| format!("{name} {kind}"))
            .collect(),
        all,
    ))
}

/// Asserts that any file is refused as a whole, or gives whole rows.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn assert_all_or_nothing(bytes: &[u8]) {
    if let Ok((columns, rows)) = read_all(bytes, &Options::default()) {
        assert!(rows.iter().all(|row| row.len() == columns.len()));
    }
}
