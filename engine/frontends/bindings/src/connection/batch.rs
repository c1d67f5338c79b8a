//! Batches: transactions that take one round trip.

use ringlite_client::BatchResult;
use ringlite_syntax::statement_kind::StatementText;
use ringlite_types::{Batch, Value, Work};

use super::{Connection, check_count};
use crate::{Error, Waiting};

/// A statement of a batch.
#[derive(Debug)]
pub struct BatchStatement<'a> {
    /// Its text.
    pub text: &'a StatementText,
    /// One value for each parameter.
    pub values: Vec<Value>,
    /// How many rows it must change.
    pub required_changes: Option<u64>,
}

/// The error of a batch.
#[derive(Debug)]
pub struct BatchError {
    /// The position of the statement that has failed, if it was one statement.
    pub index: Option<usize>,
    /// The cause.
    pub error: Error,
}

impl From<Error> for BatchError {
    fn from(error: Error) -> Self {
        Self { index: None, error }
    }
}

impl Connection {
    /// Runs statements as one transaction, and returns the result of each.
    ///
    /// # Errors
    /// Those of [`ringlite_embedded::Database::batch`]. Also fails for a wrong number of values.
    pub fn batch(
        &mut self,
        statements: Vec<BatchStatement<'_>>,
        waiting: &mut Waiting,
    ) -> Result<Vec<BatchResult>, BatchError> {
        let convert = |(index, given): (usize, BatchStatement<'_>)| {
            let index = Some(index);
            check_count(given.text, &given.values).map_err(|error| BatchError { index, error })?;
            Ok(ringlite_types::BatchStatement {
                sql: given.text.sql().into(),
                parameters: given.values,
                named: Vec::new(),
                required_changes: given.required_changes,
            })
        };
        let statements = statements.into_iter().enumerate().map(convert);
        let statements = statements.collect::<Result<Vec<_>, BatchError>>()?;
        if statements.is_empty() {
            return Ok(Vec::new());
        }
        self.end_stream(waiting);
        let work = Work::Batch(Batch::atomic(statements.into()));
        let reply = self.send(false, |backend| backend.run(work, waiting))?;
        BatchResult::all_of(reply).map_err(|failed| BatchError {
            index: failed.index,
            error: failed.error.into(),
        })
    }
}
