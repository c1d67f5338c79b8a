//! A running query, whose rows the client fetches in batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringlite_types::{Column, Error, RowBatch, RowLimit, Value};

use super::connection::SessionConnection;
use super::read_validation::{ReadValidation, RecordedRead};
use super::statement_cache::{Home, Ready, Statements};
use super::{PAUSE_BYTES, PAUSE_ROWS};
use crate::memory::{Consumer, Reservation, budget_bytes, is_heap_nearly_full};
use crate::statement::{Statement, Step};

const SMALL_BATCH_BYTES: usize = 4 << 10;
/// So many streams are admitted however full SQLite's heap is.
const STREAMS_MIN: usize = 16;

static STREAMS: AtomicUsize = AtomicUsize::new(0);

/// A query that has started.
pub(super) struct Cursor {
    statement: Statement,
    home: Home,
    columns: Arc<[Column]>,
    limit: RowLimit,
    /// The rows so far, if the query may have to be repeated for read validation.
    read: Option<RecordedRead>,
    /// Set once it waits for its client.
    stream: Option<Stream>,
}

/// Counts a query that holds SQLite's memory between two batches.
struct Stream;

impl Drop for Stream {
    fn drop(&mut self) {
        STREAMS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The result of [`Cursor::fetch`].
pub(super) struct Fetched {
    pub(super) rows: Result<RowBatch, Error>,
    /// Whether the cursor has to be closed now.
    pub(super) is_last: bool,
    /// Whether closing it may commit a write, so that an error from that replaces `rows`.
    pub(super) commits: bool,
}

impl Cursor {
    /// The statement has made its first step.
    pub(super) fn new(
        ready: Ready,
        limit: RowLimit,
        read: Option<RecordedRead>,
        declares_types: bool,
    ) -> Self {
        let mut columns = ready.statement.columns();
        if declares_types {
            let typed = |(column, declared): (&Column, String)| Column {
                declared_type: Some(declared),
                ..column.clone()
            };
            let types = ready.statement.declared_types();
            columns = columns.iter().zip(types).map(typed).collect();
        }
        Self {
            columns,
            statement: ready.statement,
            home: ready.home,
            limit,
            read,
            stream: None,
        }
    }

    /// Whether it may stay open after a batch. Clients that read slowly must leave a quarter of
    /// SQLite's heap to other work, so further reads are rejected before their first rows.
    pub(super) fn admit_as_stream(&mut self, has_write_lock: bool) -> bool {
        if self.stream.is_some() || has_write_lock || !self.statement.is_readonly() {
            return true;
        }
        let others = STREAMS.fetch_add(1, Ordering::Relaxed);
        self.stream = Some(Stream);
        others < STREAMS_MIN || !is_heap_nearly_full()
    }

    pub(super) fn statement(&self) -> &Statement {
        &self.statement
    }

    /// Makes the first step of the next batch.
    pub(super) fn step(&mut self, connection: &SessionConnection) -> Result<Step, Error> {
        connection.step_only(&mut self.statement)
    }

    /// Reads a batch of rows. `step` is the result of its first step. The rows count in `memory`,
    /// if there is one, except those of a write. A write is undone if its rows cannot be returned.
    pub(super) fn fetch(
        &mut self,
        connection: &SessionConnection,
        mut step: Step,
        memory: Option<&mut Reservation>,
    ) -> Fetched {
        // A write makes all its changes before its first row, and keeps them if it is reset between
        // two rows. So it is not abandoned here: if SQLite sees the interrupt, it rolls it back.
        let writes = !self.statement.is_readonly();
        (connection.watch().stop_signal).set_returning(self.statement.is_write_of_rows());
        let mut memory = memory.filter(|_| !writes);
        let (mut rows, mut bytes, mut checked_at) = (Vec::new(), 0, 0);
        let mut failed = None;
        while step == Step::Row {
            let (row, row_bytes) = match self.row(bytes, memory.as_deref_mut()) {
                Ok(row) => row,
                Err(error) => {
                    connection.undo_returning(&mut self.statement);
                    failed = Some(error);
                    break;
                }
            };
            self.read.iter_mut().for_each(|read| read.add(&row));
            rows.push(row);
            bytes += row_bytes;
            let is_full = self.is_batch_full(bytes, memory.as_deref());
            // A stopped write continues until it fails, since a reset would commit it.
            if is_full && !(writes && connection.watch().is_stopped()) {
                // Before the pause below, during which the run would hold a huge row.
                break;
            }
            if rows.len() % PAUSE_ROWS == 0 || bytes >= checked_at + PAUSE_BYTES {
                checked_at = bytes;
                if connection.watch().must_stop() && !writes {
                    failed = Some(Error::interrupted());
                    break;
                }
            }
            if matches!(self.limit, RowLimit::Whole { bytes_max } if bytes > bytes_max) {
                failed = Some(if connection.undo_returning(&mut self.statement) {
                    Error::returned_too_much()
                } else {
                    Error::result_too_large()
                });
                break;
            }
            match self.step(connection) {
                Ok(next) => step = next,
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        // Validation cannot repeat an error.
        self.read.take_if(|_| failed.is_some());
        if let (Step::Done, Some(read)) = (step, &mut self.read) {
            read.finish();
        }
        let batch = RowBatch {
            columns: Arc::clone(&self.columns),
            rows,
            complete: step == Step::Done || self.limit == RowLimit::FIRST_ROW && !writes,
        };
        Fetched {
            is_last: batch.complete || failed.is_some(),
            commits: writes && batch.complete,
            rows: failed.map_or(Ok(batch), Err),
        }
    }

    /// Copies the current row of a batch that has `bytes` so far.
    fn row(
        &self,
        bytes: usize,
        memory: Option<&mut Reservation>,
    ) -> Result<(Vec<Value>, usize), Error> {
        let Some(memory) = memory else {
            return self.statement.row();
        };
        let is_batch = matches!(self.limit, RowLimit::Batches { .. });
        let (row, row_bytes) =
            self.statement
                .row_within(|copied| match memory.resize(bytes + copied) {
                    // A row that fits alone is delivered.
                    Err(_) if is_batch => Ok(memory.resize(copied)?),
                    resized => Ok(resized?),
                })?;
        match memory.resize(bytes + row_bytes) {
            Err(exhausted) if !is_batch => Err(exhausted.into()),
            _ => Ok((row, row_bytes)),
        }
    }

    /// Batches that count in the budget become small once half of it is used, and end with the
    /// first row that does not fit.
    fn is_batch_full(&self, bytes: usize, memory: Option<&Reservation>) -> bool {
        let is_short = |memory: &Reservation| {
            memory.bytes() < bytes
                || bytes >= SMALL_BATCH_BYTES && Consumer::Requests.bytes() > budget_bytes() / 2
        };
        matches!(self.limit, RowLimit::Batches { bytes: max }
            if bytes >= max || memory.is_some_and(is_short))
    }

    /// Ends the query, and returns its statement to the cache.
    ///
    /// # Errors
    /// Those of [`Statement::reset`].
    pub(super) fn close(
        mut self,
        connection: &SessionConnection,
        reads: &mut ReadValidation,
        statements: &mut Statements,
    ) -> Result<(), Error> {
        reads.end_read(self.read, &self.statement);
        let ended = connection.reset(&mut self.statement);
        connection.watch().stop_signal.set_returning(false);
        statements.keep(self.statement, self.home);
        ended
    }
}
