//! How far a batch of statements has run.

use rusqlite::ffi;

use crate::{Error, Executed, Nanoseconds, SessionCounts, StatementResult};

/// The progress of a batch that waits for the write lock.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BatchProgress {
    /// The result and duration of each statement that has run.
    pub answers: Vec<(StatementResult, Nanoseconds)>,
    /// Whether the transaction has begun.
    pub has_begun: bool,
    /// The byte offset at which to start in the next statement's text. The text before it has run.
    pub from: usize,
    /// The number of parameters that this part of the text has used.
    pub parameters_used: usize,
    /// The counts of the last write in that part of the text.
    pub executed: Executed,
    /// The memory of the rows and error messages in `answers`.
    pub answer_bytes: usize,
    /// Where the batch last began a transaction.
    pub transaction_start: Option<Box<BatchPosition>>,
}

/// A [`BatchProgress`] to which a batch can return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPosition {
    /// The number of texts that have run.
    pub answer_count: usize,
    /// Those of the session.
    pub counts: SessionCounts,
    has_begun: bool,
    from: usize,
    parameters_used: usize,
    executed: Executed,
    answer_bytes: usize,
}

/// The errors of a transaction that a batch has left open.
const UNFINISHED: &str = "a transaction must end in the request that begins it, and was rolled \
                          back: send all of it in one request, or use `transaction`";
const PARTLY_UNFINISHED: &str = "the statements before the last BEGIN were committed, but its \
                                 transaction has not ended in this request, and was rolled back";
const NOT_COMMITTED: &str = "the transaction has not committed in this request, and was rolled \
                             back: see the error of another of its statements";

impl BatchProgress {
    /// Whether any statement has run.
    pub fn has_started(&self) -> bool {
        !self.answers.is_empty() || self.from > 0
    }

    /// Fails the statements of a transaction that the batch has left open. Those before it have
    /// committed, and keep their results. Returns the bytes of the new errors.
    ///
    /// # Errors
    /// No statement precedes the transaction, so the batch fails as a whole.
    pub fn fail_unfinished_transaction(&mut self) -> Result<usize, Error> {
        let start = self.transaction_start.as_deref();
        let Some(start) = start.filter(|it| it.answer_count > 0 || it.from > 0) else {
            // The first error is why the batch did not reach its COMMIT.
            let first = self.answers.iter().find_map(|(answer, _)| match answer {
                StatementResult::Failed(error) => Some(error.clone()),
                _ => None,
            });
            return Err(first.unwrap_or_else(|| Error::misuse(ffi::SQLITE_ERROR, UNFINISHED)));
        };
        let mut bytes = 0;
        let answers = (self.answers.get_mut(start.answer_count..)).unwrap_or_default();
        let has_error = (answers.iter()).any(|(it, _)| matches!(it, StatementResult::Failed(_)));
        for (number, (answer, _)) in answers.iter_mut().enumerate() {
            let what = match answer {
                StatementResult::Failed(_) => continue,
                _ if number == 0 && start.from > 0 => PARTLY_UNFINISHED,
                _ if has_error => NOT_COMMITTED,
                _ => UNFINISHED,
            };
            *answer = StatementResult::Failed(Error::misuse(ffi::SQLITE_ERROR, what));
            bytes += what.len();
        }
        Ok(bytes)
    }

    /// The position before the next statement.
    pub fn position(&self, counts: SessionCounts) -> BatchPosition {
        BatchPosition {
            answer_count: self.answers.len(),
            counts,
            has_begun: self.has_begun,
            from: self.from,
            parameters_used: self.parameters_used,
            executed: self.executed,
            answer_bytes: self.answer_bytes,
        }
    }

    /// Discards the results of its last transaction, so that this runs again.
    pub fn rewind_transaction(&mut self) {
        if let Some(start) = self.transaction_start.take() {
            self.answers.truncate(start.answer_count);
            (self.has_begun, self.executed) = (start.has_begun, start.executed);
            (self.from, self.parameters_used) = (start.from, start.parameters_used);
            self.answer_bytes = start.answer_bytes;
        }
    }
}
