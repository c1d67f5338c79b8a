//! Series: many runs of one write, as in Python's `executemany`.

use ringlite_router::BorrowedTransaction;
use ringlite_syntax::statement_kind::StatementText;
use ringlite_types::{Batch, BatchStatement, Executed, Value, Work};

use super::{Connection, check_count};
use crate::backend::Waited;
use crate::{Result, Waiting};

/// Borrowing the connection costs as much as two statements on the shard.
const RUNS_BEFORE_BORROWING: u32 = 2;
/// A larger row has its own request, whose rejection must not affect earlier rows.
const REQUEST_BYTES_MAX: usize = 64 << 10;

impl Connection {
    /// Runs an INSERT, UPDATE or DELETE for each of `rows` until one fails, and returns the number
    /// of changes. This continues a series, which [`Connection::end_series`] ends. In a
    /// transaction, the runs use the calling thread on the leader, and share round trips elsewhere.
    ///
    /// # Errors
    /// Those of [`Connection::execute`].
    pub fn execute_rows(
        &mut self,
        text: &StatementText,
        rows: Vec<Vec<Value>>,
        waiting: &mut Waiting,
    ) -> Result<u64> {
        let (mut rows, mut changes) = (rows.into_iter(), 0);
        while rows.len() > 0 {
            self.interrupter.check()?;
            let count = self
                .sends_together()
                .then(|| fitting(text, rows.as_slice()));
            let executed = match count {
                Some(count @ 2..) => {
                    self.execute_together(text, rows.by_ref().take(count), waiting)
                }
                _ => self.execute_next(text, rows.next().unwrap_or_default(), waiting),
            };
            changes += executed?.changes;
        }
        Ok(changes)
    }

    /// The earlier runs have taken the write lock, and found that the leader is elsewhere.
    fn sends_together(&self) -> bool {
        self.series_runs >= RUNS_BEFORE_BORROWING
            && self.borrowed.is_none()
            && self.in_transaction()
            && self.backend.calls().with(|it| it.accepts_series())
    }

    fn execute_together(
        &mut self,
        text: &StatementText,
        rows: impl Iterator<Item = Vec<Value>>,
        waiting: &mut Waiting,
    ) -> Result<Executed> {
        let statements = rows.map(|parameters| BatchStatement {
            sql: text.sql().into(),
            parameters,
            ..BatchStatement::default()
        });
        let (work, runs) = (
            Work::Batch(Batch::series(statements.collect())),
            self.series_runs,
        );
        let reply = self.run(text, waiting, |backend, waiting| backend.run(work, waiting))?;
        self.series_runs = runs;
        Ok(reply.into_executed())
    }

    fn execute_next(
        &mut self,
        text: &StatementText,
        values: Vec<Value>,
        waiting: &mut Waiting,
    ) -> Result<Executed> {
        if let Some(borrowed) = &self.borrowed {
            check_count(text, &values)?;
            let executed = waiting.on_this_thread(|| borrowed.execute(text.sql(), values));
            if executed.is_err() {
                self.end_series()?;
            }
            return Ok(executed?);
        }
        let runs = self.series_runs.saturating_add(1);
        let executed = self.execute(text, values, waiting)?;
        if runs == RUNS_BEFORE_BORROWING {
            self.borrowed = self.send(false, |backend| {
                Waited::Returned(backend.borrow_transaction())
            })?;
        }
        self.series_runs = runs;
        Ok(executed)
    }

    /// Ends a series. Any other statement does so too.
    ///
    /// # Errors
    /// The transaction was rolled back meanwhile.
    pub fn end_series(&mut self) -> Result<()> {
        self.series_runs = 0;
        Ok((self.borrowed.take()).map_or(Ok(()), BorrowedTransaction::finish)?)
    }
}

/// How many of the first rows are valid, and fit into one request. It repeats the SQL for each.
fn fitting(text: &StatementText, rows: &[Vec<Value>]) -> usize {
    let bytes_of = |value: &Value| match value {
        Value::Text(text) => text.len(),
        Value::Blob(blob) => blob.len(),
        _ => size_of::<u64>(),
    };
    let mut bytes = 0;
    let fits = |values: &&Vec<Value>| {
        bytes += text.sql().len() + values.iter().map(bytes_of).sum::<usize>();
        bytes <= REQUEST_BYTES_MAX && check_count(text, values).is_ok()
    };
    rows.iter().take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_or_invalid_row_shares_no_request() {
        let text = StatementText::new("INSERT INTO t VALUES (?)").unwrap();
        let small = vec![Value::Null];
        for other in [vec![Value::Blob(vec![0; REQUEST_BYTES_MAX])], Vec::new()] {
            let rows = [small.clone(), small.clone(), other, small.clone()];
            assert_eq!((fitting(&text, &rows), fitting(&text, &rows[2..])), (2, 0));
        }
    }
}
