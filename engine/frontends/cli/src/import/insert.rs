//! Inserts imported rows with multi-row statements.

use std::sync::Arc;

use ringlite_sql::CACHED_TEXT_BYTES_MAX;
use ringlite_syntax::literal::quoted;
use ringlite_types::Value;

use super::options::Options;
use super::source::Source;
use super::target::Target;
use super::{ImportError, Result, Rows};
use crate::shell::{Session, StatementError, unless_rolled_back};

/// A statement has so many values, or so many bytes of them. More would hold a node's core for
/// longer, and be no faster.
const VALUES: usize = 4096;
const BYTES: usize = 512 << 10;
/// Fewer rows of a very wide table would cost more in round trips than a cached statement saves.
const ROWS_MIN: usize = 16;

const SAVEPOINT: &str = "ringlite_import";
const ROWS_SAVEPOINT: &str = "ringlite_rows";

/// How far an import has got for good.
#[derive(Default)]
pub(super) struct Committed {
    pub(super) rows: u64,
    /// Rows that the table has skipped without an error.
    ignored: u64,
    /// Where the last of them begins.
    last_line: u64,
}

impl Committed {
    pub(super) fn note(&self) -> Option<String> {
        let rows = crate::rows(self.ignored);
        let cause = "an ON CONFLICT IGNORE constraint or a trigger of the table";
        (self.ignored > 0).then(|| format!("{rows} skipped by {cause}"))
    }

    /// What an error leaves in the table.
    pub(super) fn left_after(&self, error: &ImportError) -> String {
        let is_unknown = matches!(
            error,
            ImportError::Statement(StatementError::OutcomeUnknown(_))
        );
        let (rows, last) = (crate::rows(self.rows), self.last_line);
        match (last, is_unknown) {
            (0, true) => "Its first transaction is imported completely or not at all.".into(),
            (0, false) => "Nothing was imported.".into(),
            (_, true) => format!(
                "Imported: {rows}, up to line {last}, and perhaps the next batch. To continue, \
                 check the table, and pass --after with the line of its last imported row."
            ),
            (_, false) => format!("Imported: {rows}. To continue, pass --after {last}."),
        }
    }
}

/// Writes all rows: in a transaction of its own, in one for each batch, or as a part of the one
/// that is open.
pub(super) fn all(
    session: &mut Session,
    (source, rows): (&Source, &dyn Rows),
    target: &Target,
    options: &Options,
    committed: &mut Committed,
) -> Result<()> {
    let columns = rows.columns();
    let names: Vec<_> = columns.iter().map(|(name, _)| quoted(name)).collect();
    let mut writer = Writer {
        is_nested: session.in_transaction(),
        defers_keys: target.refers_to_itself,
        session,
        insert: format!("INSERT INTO {}({}) VALUES ", target.name, names.join(",")),
        width: columns.len(),
        values: Vec::new(),
        lines: Vec::new(),
        bytes: 0,
        inserted: 0,
        statement: None,
    };
    writer.begin()?;
    let mut write = || {
        if target.is_new() {
            writer.session.execute(&creation(&target.name, &columns))?;
        }
        let mut count = 0;
        let counts = |sent: u64, inserted: u64| {
            if target.is_view {
                (sent, 0)
            } else {
                (inserted, sent.saturating_sub(inserted))
            }
        };
        rows.each(source, &mut |line, row| {
            if line <= options.after {
                return Ok(());
            }
            writer.add(line, row)?;
            count += 1;
            if options.batch.is_some_and(|rows| count % rows == 0) {
                source.check_is_unchanged()?;
                writer.commit()?;
                (committed.rows, committed.ignored) = counts(count, writer.inserted);
                committed.last_line = line;
                writer.begin()?;
            }
            Ok(())
        })?;
        source.check_is_unchanged()?;
        writer.commit()?;
        (committed.rows, committed.ignored) = counts(count, writer.inserted);
        Ok(())
    };
    let written = write();
    if written.is_err() {
        writer.roll_back()?;
    }
    written
}

fn creation(table: &str, columns: &[(String, &str)]) -> String {
    let column = |(name, kind): &(String, &str)| format!("{} {kind}", quoted(name));
    let columns: Vec<_> = columns
        .iter()
        .map(|at| column(at).trim_end().to_owned())
        .collect();
    format!("CREATE TABLE {table} ({})", columns.join(", "))
}

struct Writer<'a> {
    session: &'a mut Session,
    /// Whether a transaction was open before.
    is_nested: bool,
    /// Whether a row may point to one that comes in a later statement.
    defers_keys: bool,
    /// A statement, up to its values.
    insert: String,
    width: usize,
    /// The rows that wait, and the line of each.
    values: Vec<Value>,
    lines: Vec<u64>,
    bytes: usize,
    /// How many rows SQLite has counted as inserted.
    inserted: u64,
    /// The last statement, with its number of rows.
    statement: Option<(usize, Arc<str>)>,
}

impl Writer<'_> {
    fn begin(&mut self) -> Result<()> {
        self.session.execute(&if self.is_nested {
            format!("SAVEPOINT {SAVEPOINT}")
        } else {
            "BEGIN IMMEDIATE".to_owned()
        })?;
        if self.defers_keys {
            self.session.execute("PRAGMA defer_foreign_keys = ON")?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        self.send()?;
        self.session.stop.check()?;
        if self.is_nested {
            self.session.execute(&format!("RELEASE {SAVEPOINT}"))?;
        } else {
            self.session.execute("COMMIT")?;
        }
        Ok(())
    }

    fn roll_back(&mut self) -> std::result::Result<(), StatementError> {
        let session = &mut *self.session;
        let mut undo = |verb| unless_rolled_back(session.execute(&format!("{verb} {SAVEPOINT}")));
        if !(self.is_nested && undo("ROLLBACK TO")?.is_some() && undo("RELEASE")?.is_some()) {
            session.roll_back();
        }
        Ok(())
    }

    fn add(&mut self, line: u64, row: &mut Vec<Value>) -> Result<()> {
        let bytes = |value: &Value| match value {
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => bytes.len(),
            _ => 0,
        };
        self.bytes += row.iter().map(bytes).sum::<usize>();
        self.values.append(row);
        self.lines.push(line);
        // With another row, the leader would no longer cache the statement.
        let sql_bytes = self.insert.len() + (self.lines.len() + 1) * (2 * self.width + 2);
        let is_long = self.lines.len() >= ROWS_MIN && sql_bytes > CACHED_TEXT_BYTES_MAX;
        if is_long || self.values.len() >= VALUES || self.bytes >= BYTES {
            self.send()
        } else {
            Ok(())
        }
    }

    /// If the table refuses the rows that wait, they go one by one, to find which it is.
    fn send(&mut self) -> Result<()> {
        let (values, lines) = (
            std::mem::take(&mut self.values),
            std::mem::take(&mut self.lines),
        );
        self.bytes = 0;
        if values.is_empty() {
            return Ok(());
        }
        // With ON CONFLICT FAIL, a statement that fails keeps the rows before the rejected one.
        self.session
            .execute(&format!("SAVEPOINT {ROWS_SAVEPOINT}"))?;
        match self.execute(&values) {
            Err(error) if error.is_of_statement() => {
                self.session
                    .execute(&format!("ROLLBACK TO {ROWS_SAVEPOINT}"))?;
                for (line, row) in lines.into_iter().zip(values.chunks(self.width)) {
                    self.execute(row)
                        .map_err(|source| ImportError::Row { line, source })?;
                }
            }
            sent => sent?,
        }
        Ok(self.session.execute(&format!("RELEASE {ROWS_SAVEPOINT}"))?)
    }

    fn execute(&mut self, values: &[Value]) -> std::result::Result<(), StatementError> {
        let row_count = values.len() / self.width;
        self.statement.take_if(|(known, _)| *known != row_count);
        let (_, sql) = self.statement.get_or_insert_with(|| {
            let row = format!("({})", vec!["?"; self.width].join(","));
            let sql = format!("{}{}", self.insert, vec![row; row_count].join(","));
            (row_count, sql.into())
        });
        let done = self
            .session
            .write_until_stopped(Arc::clone(sql), values.to_vec());
        self.inserted += done?.changes;
        Ok(())
    }
}
