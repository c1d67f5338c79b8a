//! Batches: transactions that take one round trip.

use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;

use ringlite_bindings::{BatchError, BatchResult as Outcome};

use crate::boundary::{call, items};
use crate::connection::{Changes, Connection, read_statement, session};
use crate::rows::Rows;
use crate::value::Value;

/// A statement of a batch. Fields that are not needed may be zero.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct BatchStatement {
    /// One statement.
    pub sql: *const c_char,
    /// One value for each of its parameters.
    pub values: *const Value,
    /// The number of values.
    pub count: usize,
    /// Whether the batch fails unless the statement changes exactly `changes` rows.
    pub requires_changes: bool,
    /// The number of rows that it must insert, update or delete.
    pub changes: u64,
}

/// The result of a statement of a batch.
#[repr(C)]
#[derive(Debug, Default)]
pub struct BatchResult {
    /// Its rows, or NULL if it has no columns. Free them with ringlite_rows_free.
    pub rows: Option<Box<Rows>>,
    /// Its counts, if it has no columns.
    pub changes: Changes,
}

impl From<Outcome> for BatchResult {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Rows(rows) => Self {
                rows: Some(Box::new(rows.into())),
                changes: Changes::default(),
            },
            Outcome::Executed(executed) => Self {
                rows: None,
                changes: Changes {
                    count: executed.changes,
                    last_insert_rowid: executed.last_insert_rowid,
                },
            },
        }
    }
}

/// Runs `count` statements as one transaction, in one round trip to the leader. They commit
/// together, exactly once, or not at all. No transaction may be open.
///
/// `results` is NULL, or an array of `count` results, which are all zero after an error. `failed`
/// is NULL, or gets the index of the statement that has caused the error, and otherwise `count`. A
/// wrong number of changes is RINGLITE_CONSTRAINT, with RINGLITE_CODE_CHANGES_DIFFER.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_batch(
    connection: Option<&Connection>,
    statements: *const BatchStatement,
    count: usize,
    results: *mut BatchResult,
    failed: Option<&mut MaybeUninit<usize>>,
) -> c_int {
    let mut ignored = count;
    let failed = failed.map_or(&mut ignored, |failed| failed.write(count));
    let store = |index: usize, result: BatchResult| {
        if !results.is_null() && index < count {
            // SAFETY: the header requires an array of `count` results.
            unsafe { results.add(index).write(result) };
        }
    };
    call(|| {
        // SAFETY: the header requires valid pointers.
        let statements = unsafe { items(statements, count, "statements") }?;
        (0..count).for_each(|index| store(index, BatchResult::default()));
        let (mut texts, mut values) = (Vec::new(), Vec::new());
        for (index, it) in statements.iter().enumerate() {
            // SAFETY: as above.
            let read = unsafe { read_statement(it.sql, it.values, it.count) };
            let (text, given) = read.inspect_err(|_| *failed = index)?;
            texts.push(text);
            values.push((given, it.requires_changes.then_some(it.changes)));
        }
        let statement = |(text, (values, required_changes))| ringlite_bindings::BatchStatement {
            text,
            values,
            required_changes,
        };
        let statements = texts.iter().zip(values).map(statement).collect();
        let ran = session(connection)?.run(|it, waiting| Ok(it.batch(statements, waiting)))?;
        let outcomes = ran.map_err(|BatchError { index, error }| {
            *failed = index.unwrap_or(count);
            error
        })?;
        (outcomes.into_iter().enumerate()).for_each(|(index, it)| store(index, it.into()));
        Ok(())
    })
}
