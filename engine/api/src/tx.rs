//! The transaction that a closure receives, whether it runs locally or on the leader.

use std::fmt;

use ringlite_node::sql::direct::{Direct, DirectRows, only_reads};
use ringlite_node::sql::{Wanted, ends_with_its_call};
use ringlite_replica::{Result, request::Executed, rows::Value};
use ringlite_syntax::statement_text::ends_transaction;

use super::params::{Given, Params};
use super::rows::Row;
use super::statements::{Prepared, Statements};
use super::transaction::Transaction;

/// The transaction that [`Database::write`](super::Database::write) and
/// [`Database::read`](super::Database::read) pass to their closure. Its methods are those of
/// [`Statements`].
///
/// ```no_run
/// use ringlite::Statements;
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// database.write(|tx| {
///     tx.execute("UPDATE accounts SET balance = balance - ? WHERE id = ?", (10, 1))?;
///     tx.execute("UPDATE accounts SET balance = balance + ? WHERE id = ?", (10, 2))?;
///     Ok(())
/// })?;
/// # Ok(())
/// # }
/// ```
pub struct Tx<'a>(Place<'a>);

/// Where its statements run.
enum Place<'a> {
    /// On this thread.
    Here(&'a Direct),
    /// At the leader.
    There(&'a Transaction),
    /// There too, and without a write.
    ReadingThere(&'a Transaction),
}

impl<'a> Tx<'a> {
    pub(super) fn here(direct: &'a Direct) -> Self {
        Self(Place::Here(direct))
    }

    pub(super) fn there(transaction: &'a Transaction) -> Self {
        Self(Place::There(transaction))
    }

    pub(super) fn reading_there(transaction: &'a Transaction) -> Self {
        Self(Place::ReadingThere(transaction))
    }

    /// Asks the leader, unless the statements end the transaction.
    fn ask<T>(&self, sql: &str, ask: impl FnOnce() -> Result<T>) -> Result<T> {
        if ends_transaction(sql) {
            return Err(ends_with_its_call());
        }
        let is_read = matches!(self.0, Place::ReadingThere(_));
        ask().map_err(|error| match error.code() {
            rusqlite::ffi::SQLITE_READONLY if is_read => only_reads(),
            _ => error,
        })
    }
}

impl fmt::Debug for Tx<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Tx").finish_non_exhaustive()
    }
}

/// Runs a statement on this thread to its first row.
fn begin<'a>(direct: &'a Direct, sql: &str, parameters: impl Params) -> Result<DirectRows<'a>> {
    let given = parameters.into_given()?;
    direct.query(sql, |wanted| values_for(given, &wanted))
}

fn values_for(given: Given, wanted: &Wanted<'_>) -> Result<Vec<Value>> {
    given.values_for(wanted.parameters(), |number| wanted.name(number))
}

impl Statements for Tx<'_> {
    fn execute(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let direct = match self.0 {
            Place::Here(direct) => direct,
            Place::There(transaction) | Place::ReadingThere(transaction) => {
                let values = parameters.into_given()?.in_order_of(sql)?;
                return self.ask(sql, || transaction.execute(sql, values));
            }
        };
        let given = parameters.into_given()?;
        direct.execute(sql, |wanted| values_for(given, &wanted))
    }

    fn execute_batch(&self, sql: &str) -> Result<()> {
        match self.0 {
            Place::Here(direct) => direct.execute_batch(sql),
            Place::There(transaction) | Place::ReadingThere(transaction) => {
                self.ask(sql, || transaction.execute(sql, ())).map(drop)
            }
        }
    }

    fn prepare(&self, sql: &str) -> Result<Prepared<'_, Self>> {
        if let Place::Here(direct) = self.0 {
            direct.prepare(sql)?;
        }
        Ok(Prepared {
            within: self,
            sql: sql.into(),
        })
    }

    fn query_each(
        &self,
        sql: &str,
        parameters: impl Params,
        mut each: impl FnMut(&Row<'_>) -> Result<()>,
    ) -> Result<()> {
        let direct = match self.0 {
            Place::Here(direct) => direct,
            Place::There(transaction) | Place::ReadingThere(transaction) => {
                let values = parameters.into_given()?.in_order_of(sql)?;
                let rows = self.ask(sql, || transaction.query(sql, values))?;
                return rows.iter().try_for_each(|row| each(&row));
            }
        };
        let mut rows = begin(direct, sql, parameters)?;
        while let Some(values) = rows.next_row()? {
            each(&Row::new(&rows.columns, &values))?;
        }
        rows.end().map(drop)
    }

    fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let direct = match self.0 {
            Place::Here(direct) => direct,
            Place::There(transaction) | Place::ReadingThere(transaction) => {
                let values = parameters.into_given()?.in_order_of(sql)?;
                let rows = self.ask(sql, || transaction.query(sql, values))?;
                return rows.first().map(|row| read(&row)).transpose();
            }
        };
        let mut rows = begin(direct, sql, parameters)?;
        let first = rows.next_row()?;
        let columns = std::sync::Arc::clone(&rows.columns);
        // One that writes has to come to its end.
        rows.end()?;
        first
            .map(|values| read(&Row::new(&columns, &values)))
            .transpose()
    }
}
