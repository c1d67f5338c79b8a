//! How far a batch of statements has run.

use crate::request::{Executed, Nanoseconds, SessionCounts, StatementResult};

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

impl BatchPosition {
    /// Whether it is behind the first statement of its text.
    pub fn is_within_text(&self) -> bool {
        self.from > 0
    }
}

impl BatchProgress {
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
