//! The transaction that a closure receives, whether it runs locally or on the leader.

use std::fmt;

use futures_lite::future::block_on;
use ringlite_client::{Given, Params, Row, Rows};
use ringlite_router::{Connection, Mode};
use ringlite_sql::direct::{Direct, DirectRows};
use ringlite_sql::{ExpectedParameters, managed_transaction_error};
use ringlite_syntax::statement_text::ends_transaction;
use ringlite_types::{Error, Executed, Reply, Result, Source, Value, Work};

use crate::statements::{Prepared, Statements};

/// The transaction that [`Database::write`](crate::Database::write) and
/// [`Database::read`](crate::Database::read) pass to their closure. Its methods are those of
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
pub struct Tx<'a> {
    connection: Connection<'a>,
    is_on_leader: bool,
}

impl<'a> Tx<'a> {
    /// A write runs on the calling thread only on the leader.
    pub(crate) fn for_write(connection: Connection<'a>) -> Self {
        Self::for_read(connection, true)
    }

    pub(crate) fn for_read(connection: Connection<'a>, is_on_leader: bool) -> Self {
        Self {
            connection,
            is_on_leader,
        }
    }

    /// Calls `work` with the transaction's SQLite connection, for code that is written for
    /// rusqlite. This works only on the leader.
    ///
    /// ```no_run
    /// use ringlite::rusqlite::{self, Connection};
    ///
    /// fn add_pet(connection: &Connection, name: &str) -> rusqlite::Result<i64> {
    ///     connection.prepare_cached("INSERT INTO pets (name) VALUES (?)")?.insert([name])
    /// }
    /// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
    /// let id = database.write(|tx| tx.with_connection(|connection| add_pet(connection, "Rex")))?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// `work` may use savepoints, but cannot end the transaction, attach databases, switch foreign
    /// keys, or drop a table whose children would lose rows. The statement timeout applies to the
    /// whole call, and the idle transaction timeout does not.
    ///
    /// `work` runs on the calling thread, but on a stack of Ringlite's, where SQLite's depth is
    /// limited.
    ///
    /// The connection is closed after the transaction, with any functions and temporary tables that
    /// `work` has added. So each such transaction pays for opening a new one.
    ///
    /// # Errors
    /// - Those of `work`, with their SQLite codes.
    /// - [`Error::LeaderRequired`] on a follower, or with attached databases. `work` is not called.
    pub fn with_connection<T>(
        &self,
        work: impl FnOnce(&rusqlite::Connection) -> rusqlite::Result<T>,
    ) -> Result<T> {
        match self.connection {
            Connection::Direct(direct) if self.is_on_leader => direct.with_connection(work),
            _ => Err(Error::LeaderRequired),
        }
    }

    /// Sends statements to the transaction's shard, unless they would end the transaction.
    fn send(&self, sql: &str, work: Work) -> Result<Reply> {
        check_keeps_transaction(sql)?;
        match self.connection {
            Connection::Write(transaction) => block_on(transaction.run(work, Mode::Blocking)),
            Connection::Read(transaction) => transaction.run(work),
            Connection::Direct(_) => unreachable!("a direct connection runs its statements itself"),
        }
    }

    fn send_query(&self, sql: &str, parameters: impl Params) -> Result<Rows> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        self.send(sql, Work::query(sql, values)).map(Rows::of_reply)
    }
}

impl fmt::Debug for Tx<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Tx").finish_non_exhaustive()
    }
}

fn check_keeps_transaction(sql: &str) -> Result<()> {
    if ends_transaction(sql) {
        return Err(managed_transaction_error());
    }
    Ok(())
}

/// Runs a statement on this thread to its first row.
fn begin<'a>(direct: &'a Direct, sql: &str, parameters: impl Params) -> Result<DirectRows<'a>> {
    let given = parameters.into_given()?;
    direct.query(sql, |wanted| values_for(given, &wanted))
}

fn values_for(given: Given, wanted: &ExpectedParameters<'_>) -> Result<Vec<Value>> {
    given.values_for(wanted.parameters(), |number| wanted.name(number))
}

impl Statements for Tx<'_> {
    fn execute(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let given = parameters.into_given()?;
        match self.connection {
            Connection::Direct(direct) => direct.execute(sql, |wanted| values_for(given, &wanted)),
            _ => (self.send(sql, Work::execute(sql, given.in_order_of(sql)?)))
                .map(Reply::into_executed),
        }
    }

    fn execute_batch(&self, sql: &str) -> Result<()> {
        match self.connection {
            Connection::Direct(direct) => direct.execute_batch(sql),
            _ => self.send(sql, Work::execute(sql, Vec::new())).map(drop),
        }
    }

    fn prepare(&self, sql: &str) -> Result<Prepared<'_, Self>> {
        if let Connection::Direct(direct) = self.connection {
            direct.prepare(sql)?;
        }
        Ok(Prepared::new(self, sql))
    }

    fn query_each(
        &self,
        sql: &str,
        parameters: impl Params,
        mut each: impl FnMut(&Row<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut each_of = |rows: Rows| rows.iter().try_for_each(|row| each(&row));
        match self.connection {
            Connection::Write(_) => each_of(self.send_query(sql, parameters)?),
            Connection::Read(transaction) => {
                let values = parameters.into_given()?.in_order_of(sql)?;
                check_keeps_transaction(sql)?;
                transaction.query_each(Source::text(sql, values), |rows| each_of(Rows::new(rows)))
            }
            Connection::Direct(direct) => {
                let mut rows = begin(direct, sql, parameters)?;
                while let Some(values) = rows.next_row()? {
                    each(&Row::new(&rows.columns, &values))?;
                }
                rows.end().map(drop)
            }
        }
    }

    fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let Connection::Direct(direct) = self.connection else {
            return self.send_query(sql, parameters)?.map_first(read);
        };
        let mut rows = begin(direct, sql, parameters)?;
        let first = rows.next_row()?;
        let columns = std::sync::Arc::clone(&rows.columns);
        // A statement that writes must run to completion.
        rows.end()?;
        first
            .map(|values| read(&Row::new(&columns, &values)))
            .transpose()
    }
}
