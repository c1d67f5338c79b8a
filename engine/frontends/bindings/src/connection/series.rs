//! Series: many runs of one write, as in Python's `executemany`.

use ringlite_router::BorrowedTransaction;
use ringlite_syntax::statement_kind::StatementText;
use ringlite_types::{Batch, BatchStatement, Executed, Value, Work};

use super::{Connection, check_count};
use crate::backend::Waited;
use crate::{Result, Waiting};

/// Borrowing the connection costs as much as two statements on the shard.
const RUNS_BEFORE_BORROWING: u32 = 2;
/// A request repeats the SQL for each of its rows.
const REPEATED_SQL_BYTES_MAX: usize = 64 << 10;

impl Connection {
    /// Runs an INSERT, UPDATE or DELETE for each of `rows` until one fails, and returns the number
    /// of changes. This continues a series, which [`Connection::end_series`] ends. In a transaction,
    /// the runs use the calling thread on the leader, and share a round trip elsewhere.
    ///
    /// # Errors
    /// Those of [`Connection::execute`].
    pub fn execute_rows(
        &mut self,
        text: &StatementText,
        rows: Vec<Vec<Value>>,
        waiting: &mut Waiting,
    ) -> Result<u64> {
        let is_valid = rows.iter().all(|values| check_count(text, values).is_ok());
        let (mut rows, mut changes) = (rows.into_iter(), 0);
        while rows.len() > 0 {
            self.interrupter.check()?;
            let executed = if is_valid && rows.len() > 1 && self.sends_together() {
                let count = REPEATED_SQL_BYTES_MAX.div_ceil(text.sql().len());
                self.execute_together(text, rows.by_ref().take(count), waiting)
            } else {
                self.execute_next(text, rows.next().unwrap_or_default(), waiting)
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
