//! Records the reads of a transaction before its first write, and validates them on a newer
//! snapshot.
//!
//! SQLite rejects a write from an outdated snapshot, which most clients that send a plain `BEGIN`
//! do not expect. If others have written in the meantime, the reads are repeated on the newest
//! snapshot. If the results are equal, the transaction continues from there, as if it had begun
//! later. The session holds the write lock during the validation.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringlite_types::pragmas::Setting;
use ringlite_types::{Column, Error, PackedRows, Value, ValueRef};
use rusqlite::{Connection, ffi};
use xxhash_rust::xxh3::Xxh3;

use super::configuration::defers_foreign_keys;
use super::connection::SessionConnection;
use crate::statement::{Control, Statement, Step};

/// The limits for validation: the number of reads, the bytes of their results, texts and
/// parameters, and their VM steps. Together they allow a few milliseconds.
const READS_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;
const STEPS_MAX: u64 = 200_000;
/// The time limit for repeating the reads, which may take much longer on the newest snapshot.
pub(super) const TIME_MAX: Duration = Duration::from_millis(30);

/// A digest of the rows that a query has returned.
#[derive(Default)]
struct Rows {
    count: u64,
    bytes: usize,
    hash: Xxh3,
}

impl Rows {
    fn add<'a>(&mut self, row: impl IntoIterator<Item = impl Into<ValueRef<'a>>>) {
        self.count += 1;
        for value in row {
            let (kind, bytes): (u8, &[u8]) = match value.into() {
                ValueRef::Null => (0, &[]),
                ValueRef::Integer(number) => (1, &number.to_le_bytes()),
                ValueRef::Real(number) => (2, &number.to_bits().to_le_bytes()),
                ValueRef::Text(text) => (3, text),
                ValueRef::Blob(bytes) => (4, bytes),
            };
            self.hash.update(&[kind]);
            self.hash.update(&bytes.len().to_le_bytes());
            self.hash.update(bytes);
            self.bytes += bytes.len();
        }
    }
}

/// A query, and its rows so far.
pub(super) struct RecordedRead {
    text: Arc<str>,
    parameters: Vec<Value>,
    /// Set at its end. A caller may use the values by their names.
    columns: Option<Arc<[Column]>>,
    rows: Rows,
    /// Whether these are all of its rows.
    is_whole: bool,
}

impl RecordedRead {
    pub(super) fn add(&mut self, row: &[Value]) {
        // Beyond this size the query is not repeated.
        if self.rows.bytes <= BYTES_MAX {
            self.rows.add(row);
        }
    }

    /// Records the result, which is whole unless it has reached `rows_max`.
    pub(super) fn add_all(&mut self, rows: &PackedRows, rows_max: Option<u32>) {
        let mut values = rows.values().peekable();
        while values.peek().is_some() && self.rows.bytes <= BYTES_MAX {
            self.rows.add(values.by_ref().take(rows.columns.len()));
        }
        self.is_whole = rows_max.is_none_or(|max| rows.row_count() < u64::from(max));
    }

    pub(super) fn finish(&mut self) {
        self.is_whole = true;
    }

    /// Whether the query returns the same rows on another connection.
    fn is_same_on(&self, connection: &Rc<Connection>) -> Result<bool, Error> {
        let (statement, _) = Statement::prepare(connection, &self.text)?;
        let Some(mut statement) = statement.filter(Statement::is_readonly) else {
            return Ok(false);
        };
        statement.bind(&self.parameters)?;
        let mut again = Rows::default();
        while again.count < self.rows.count && statement.step()? == Step::Row {
            again.add(&statement.row()?.0);
        }
        let is_same = again.count == self.rows.count
            && again.hash.digest128() == self.rows.hash.digest128()
            && (!self.is_whole || statement.step()? == Step::Done)
            && self.columns == Some(statement.columns());
        Ok(is_same)
    }
}

/// The reads of the open transaction.
#[derive(Default)]
struct ReadSet {
    /// The number of statements of any kind that have run in it.
    begun: usize,
    done: Vec<RecordedRead>,
    has_compile_error: bool,
    bytes: usize,
    steps: u64,
}

impl ReadSet {
    fn add(&mut self, read: RecordedRead, steps: u64) {
        let parameters = read.parameters.iter().map(|value| match value {
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => bytes.len(),
            _ => size_of::<Value>(),
        });
        self.bytes += read.rows.bytes + read.text.len() + parameters.sum::<usize>();
        self.steps += steps;
        if self.done.len() < READS_MAX && self.bytes <= BYTES_MAX && self.steps <= STEPS_MAX {
            self.done.push(read);
        }
    }
}

/// The read validation of a session.
pub(super) struct ReadValidation {
    is_enabled: bool,
    reads: ReadSet,
    /// Whether the transaction has moved to the newest snapshot in this run.
    is_renewed: bool,
}

impl ReadValidation {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self {
            is_enabled,
            reads: ReadSet::default(),
            is_renewed: false,
        }
    }

    pub(super) fn begin_run(&mut self) {
        self.is_renewed = false;
    }

    pub(super) fn is_renewed(&self) -> bool {
        self.is_renewed
    }

    /// Records that a statement has run, and its effect on the transaction.
    pub(super) fn note_statement(&mut self, control: Option<Control>) {
        match control {
            Some(Control::Begin | Control::Commit | Control::RollBack) => {
                self.reads = ReadSet::default();
            }
            // A savepoint would be lost on the newer snapshot, so it prevents validation.
            Some(Control::Savepoint) | None => self.reads.begun += 1,
        }
    }

    /// Prevents validation: an error such as "no such table" is a read that is not repeated.
    pub(super) fn note_compile_error(&mut self) {
        self.reads.has_compile_error = true;
    }

    /// Whether any statement has run in the transaction.
    pub(super) fn has_statements(&self) -> bool {
        self.reads.begun > 0
    }

    /// Begins the record of a query that has started, if it may have to be repeated.
    pub(super) fn begin_read(
        &self,
        connection: &SessionConnection,
        statement: &Statement,
        parameters: &[Value],
    ) -> Option<RecordedRead> {
        let may_repeat = self.is_enabled
            && connection.in_transaction()
            && statement.is_readonly()
            && statement.control().is_none()
            && connection.transaction_state(c"main") != ffi::SQLITE_TXN_WRITE;
        let text = may_repeat.then(|| statement.text()).flatten()?;
        Some(RecordedRead {
            text,
            parameters: parameters.to_vec(),
            columns: None,
            rows: Rows::default(),
            is_whole: false,
        })
    }

    /// Stores the record of a query that has ended or was abandoned.
    pub(super) fn end_read(&mut self, read: Option<RecordedRead>, statement: &Statement) {
        if let Some(mut read) = read {
            read.columns = Some(statement.columns());
            self.reads.add(read, statement.take_steps());
        }
    }

    /// Whether the transaction has run only reads, in one database and within the limits.
    pub(super) fn can_validate(&self, connection: &SessionConnection) -> bool {
        let is_recorded =
            self.reads.begun == self.reads.done.len() && !self.reads.has_compile_error;
        self.is_enabled && !connection.has_attached() && is_recorded
    }

    /// Repeats the reads on `newest`. If all results are equal, it replaces the transaction with a
    /// write transaction on the newest snapshot, and returns true.
    pub(super) fn renew(
        &mut self,
        connection: &SessionConnection,
        newest: &SessionConnection,
    ) -> Result<bool, Error> {
        let is_checked = !mutation!(ReadsNotRepeated);
        // The original read has succeeded, so an error counts as a different result.
        let is_same = |read: &RecordedRead| {
            read.is_same_on(newest.sqlite()).unwrap_or(false)
                && !newest.watch().has_failed_comparison()
        };
        if is_checked && !self.reads.done.iter().all(is_same) {
            return Ok(false);
        }
        let (internal, defers) = (connection.internal(), defers_foreign_keys(connection)?);
        internal.run("COMMIT")?;
        internal.run("BEGIN IMMEDIATE")?;
        if defers {
            internal.run(&Setting::defer_foreign_keys(true).statement())?;
        }
        self.is_renewed = true;
        Ok(true)
    }
}
