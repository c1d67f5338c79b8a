//! Records what a transaction reads before its first write, and validates it on a newer snapshot.
//!
//! SQLite rejects a write from an outdated snapshot, which most clients that send a plain `BEGIN`
//! do not expect. If others have written in the meantime, the reads are repeated on the newest
//! snapshot. If the results are equal, the transaction continues from there, as if it had begun
//! later. The session holds the write lock during the validation.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringlite_replica::rows::{PackedRows, Value, ValueRef};
use ringlite_replica::{Error, ShardPlace, request::SessionOptions};
use rusqlite::{Connection, ffi};
use xxhash_rust::xxh3::Xxh3;

use super::super::authorizer;
use super::super::statement::{Control, Statement, Step};
use super::super::watch::RunLimits;
use super::SqlSession;

/// How many reads are repeated, how many bytes they may have given, with their texts and
/// parameters, and how many steps of SQLite's machine they may have taken: some milliseconds.
const READS_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;
const STEPS_MAX: u64 = 200_000;
/// For how long they are repeated: on the newest state they may take much longer.
const TIME_MAX: Duration = Duration::from_millis(30);

/// Rows that were read.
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

/// A query, and what it has given so far.
pub(super) struct RecordedRead {
    text: Arc<str>,
    parameters: Vec<Value>,
    rows: Rows,
    /// Whether these are all of its rows.
    is_whole: bool,
}

impl RecordedRead {
    pub(super) fn add(&mut self, row: &[Value]) {
        // Beyond that it is not repeated.
        if self.rows.bytes <= BYTES_MAX {
            self.rows.add(row);
        }
    }

    /// Records the whole result.
    pub(super) fn add_all(&mut self, rows: &PackedRows) {
        let mut values = rows.values().peekable();
        while values.peek().is_some() && self.rows.bytes <= BYTES_MAX {
            self.rows.add(values.by_ref().take(rows.columns.len()));
        }
        self.came_to_its_end();
    }

    pub(super) fn came_to_its_end(&mut self) {
        self.is_whole = true;
    }

    /// Whether it gives the same on another connection.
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
            && (!self.is_whole || statement.step()? == Step::Done);
        Ok(is_same)
    }
}

/// All that the open transaction has read.
#[derive(Default)]
pub(super) struct ReadSet {
    /// Statements that have run in it, whatever they were.
    begun: usize,
    done: Vec<RecordedRead>,
    bytes: usize,
    steps: u64,
}

impl ReadSet {
    /// A statement has run that does this to the transaction, if anything.
    pub(super) fn note(&mut self, control: Option<Control>) {
        match control {
            Some(Control::Begin | Control::Commit | Control::RollBack) => *self = Self::default(),
            // What is noted of a savepoint would not be there on the newer state.
            Some(Control::Savepoint) | None => self.begun += 1,
        }
    }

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

    /// Whether any statement has run in the transaction.
    pub(super) fn has_any(&self) -> bool {
        self.begun > 0
    }

    /// Whether nothing else has run than reads, and few enough.
    fn are_repeatable(&self) -> bool {
        self.begun == self.done.len()
    }
}

impl SqlSession {
    /// A query has begun. It is taken note of where it may have to be repeated.
    pub(super) fn note_read(
        &self,
        statement: &Statement,
        parameters: &[Value],
    ) -> Option<RecordedRead> {
        let may_repeat = self.options.repeats_reads
            && self.in_transaction()
            && statement.is_readonly()
            && statement.control().is_none()
            && self.transaction_state(c"main") != ffi::SQLITE_TXN_WRITE;
        let text = may_repeat.then(|| statement.text()).flatten()?;
        Some(RecordedRead {
            text,
            parameters: parameters.to_vec(),
            rows: Rows::default(),
            is_whole: false,
        })
    }

    /// A query has ended, or nobody wants more of it.
    pub(super) fn keep_read(&self, read: Option<RecordedRead>, statement: &Statement) {
        if let Some(read) = read {
            self.reads.borrow_mut().add(read, statement.take_steps());
        }
    }

    /// Has the open transaction go on from the newest state, if all that it has read is the same
    /// there. Else it stays as it is.
    pub(super) fn moves_on(&self) -> Result<bool, Error> {
        let can_move = self.options.repeats_reads && !self.joint.has_attached();
        if !can_move || !self.reads.borrow().are_repeatable() {
            return Ok(false);
        }
        // A run is not to leave the core in the middle of that.
        self.stopper.watch.set_committing(true);
        let newest = Self::connect(
            self.databases()[0].id,
            &self.database,
            SessionOptions::default(),
            RunLimits::default().look_steps,
            None,
            ShardPlace::LONE,
        );
        self.stopper.watch.set_committing(false);
        let mut newest = newest?;
        newest.follow(&self.configuration.borrow().environment)?;
        // A name that means a temporary table here may mean a forbidden one there.
        newest.run_for(self.access.clone());
        let limits = RunLimits {
            statement_time: TIME_MAX,
            ..RunLimits::default()
        };
        newest.stopper.watch.begin(&limits, false, false);
        // It has no coroutine, so a read that calls a slow function counts as changed.
        newest.stopper.watch.stay();
        let settings = authorizer::settings(&self.connection).for_reads();
        if newest.adopt(&settings).is_err() {
            return Ok(false);
        }
        let reads = self.reads.borrow();
        // What fails there has not failed here.
        let mut are_same = reads.done.iter();
        let is_checked = !mutation!(ReadsNotRepeated);
        let is_same = |read: &RecordedRead| {
            read.is_same_on(&newest.connection).unwrap_or(false)
                && !newest.stopper.watch.has_failed_comparison()
        };
        if is_checked && !are_same.all(is_same) {
            return Ok(false);
        }
        self.run_own("COMMIT")?;
        self.run_own("BEGIN IMMEDIATE")?;
        self.is_renewed.set(true);
        Ok(true)
    }
}
