//! Statements that travel to the leader together, and commit as one transaction.

use std::fmt;

use ringlite_types::{BatchStatement, Error, Executed, Reply, Work};

use crate::params::Params;
use crate::rows::Rows;

/// A transaction that takes one round trip. Its statements commit together, exactly once, or not at
/// all.
///
/// ```no_run
/// # async fn example(client: &mut ringlite::AsyncClient) -> Result<(), ringlite::BatchError> {
/// let take = "UPDATE stock SET count = count - 1 WHERE item = ? AND count > 0";
/// let mut batch = ringlite::Batch::new();
/// batch
///     .push_changing(1, take, ["tea"])
///     .push("INSERT INTO orders (item) VALUES (?) RETURNING id", ["tea"]);
/// let results = client.batch(&batch).await?;
/// # Ok(())
/// # }
/// ```
///
/// It runs with the PRAGMAs of its handle, but in another session. So `last_insert_rowid()` refers
/// to its own statements, and a handle that has temporary objects or has run `ATTACH` rejects it.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    statements: Vec<BatchStatement>,
    /// The first statement whose parameters do not match.
    error: Option<BatchError>,
}

/// The result of one statement of a [`Batch`].
#[derive(Clone, Debug, PartialEq)]
pub enum BatchResult {
    /// The statement has no columns.
    Executed(Executed),
    /// It is a query, or has a `RETURNING` clause.
    Rows(Rows),
}

/// The error of a [`Batch`]. Nothing was committed, unless it is [`Error::OutcomeUnknown`] or
/// [`Error::ResultLost`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchError {
    /// The position of the statement that has failed, from 0. `None` if the batch has failed as a
    /// whole, or at its commit.
    pub index: Option<usize>,
    /// The cause.
    pub error: Error,
}

impl Batch {
    /// A batch without statements.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds one statement. If its parameters do not match, running the batch fails.
    pub fn push(&mut self, sql: &str, parameters: impl Params) -> &mut Self {
        self.add(None, sql, parameters)
    }

    /// Adds one statement that must insert, update or delete exactly `rows` rows. Otherwise the
    /// batch fails with the code [`CODE_CHANGES_DIFFER`](crate::CODE_CHANGES_DIFFER).
    pub fn push_changing(&mut self, rows: u64, sql: &str, parameters: impl Params) -> &mut Self {
        self.add(Some(rows), sql, parameters)
    }

    fn add(&mut self, rows: Option<u64>, sql: &str, parameters: impl Params) -> &mut Self {
        match parameters.into_given().and_then(|it| it.in_order_of(sql)) {
            Ok(parameters) => self.statements.push(BatchStatement {
                sql: sql.into(),
                parameters,
                named: Vec::new(),
                required_changes: rows,
            }),
            Err(error) => {
                let index = Some(self.statements.len());
                self.error.get_or_insert(BatchError { index, error });
            }
        }
        self
    }

    /// Runs it with `send`, for Ringlite's own front ends.
    #[doc(hidden)]
    pub async fn run<Sent: Future<Output = Result<Reply, Error>>>(
        &self,
        send: impl FnOnce(Work) -> Sent,
    ) -> Result<Vec<BatchResult>, BatchError> {
        self.error.clone().map_or(Ok(()), Err)?;
        if self.statements.is_empty() {
            return Ok(Vec::new());
        }
        let batch = ringlite_types::Batch::atomic(self.statements.as_slice().into());
        BatchResult::all_of(send(Work::Batch(batch)).await?)
    }
}

impl BatchResult {
    /// The results in the reply to a batch, for Ringlite's own front ends.
    #[doc(hidden)]
    pub fn all_of(reply: Reply) -> Result<Vec<Self>, BatchError> {
        let mut results = reply.into_results();
        // The last one is the cause of a rollback. Only a commit can have lost earlier results.
        let failed = results.iter().rposition(Result::is_err);
        if let Some(Err(error)) = failed.map(|index| results.swap_remove(index)) {
            return Err(BatchError {
                index: failed,
                error,
            });
        }
        let convert = |reply| match reply {
            Reply::Executed(executed) => Self::Executed(executed),
            rows => Self::Rows(Rows::of_reply(rows)),
        };
        Ok(results.into_iter().flatten().map(convert).collect())
    }

    /// Its rows, if the statement has columns.
    pub fn rows(&self) -> Option<&Rows> {
        match self {
            Self::Rows(rows) => Some(rows),
            Self::Executed(_) => None,
        }
    }

    /// Its counts, if the statement has no columns.
    pub fn executed(&self) -> Option<Executed> {
        match self {
            Self::Executed(executed) => Some(*executed),
            Self::Rows(_) => None,
        }
    }
}

impl From<Error> for BatchError {
    fn from(error: Error) -> Self {
        Self { index: None, error }
    }
}

impl From<BatchError> for Error {
    fn from(failed: BatchError) -> Self {
        failed.error
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(
                out,
                "the statement at index {index} of the batch: {}",
                self.error
            ),
            None => self.error.fmt(out),
        }
    }
}

impl std::error::Error for BatchError {}
