//! A transaction that spans several calls and awaits.

use futures_lite::future::block_on;
use ringlite_client::{Params, Row, Rows};
use ringlite_router::{Connection, InterruptHandle, Mode, Transaction};
use ringlite_types::{Executed, Reply, Result, Work};
use serde::de::DeserializeOwned;

use crate::database::Database;
use crate::statements::{Prepared, Statements};
use crate::tx::Tx;

/// A write transaction that can span calls and awaits, from [`Database::begin`]. Dropping it rolls
/// it back.
///
/// ```no_run
/// use ringlite::Statements;
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// let transaction = database.begin()?;
/// transaction.execute("UPDATE accounts SET balance = balance - ? WHERE id = ?", (10, 1))?;
/// transaction.execute("UPDATE accounts SET balance = balance + ? WHERE id = ?", (10, 2))?;
/// transaction.commit()?;
/// # Ok(())
/// # }
/// ```
///
/// It holds the database's write lock, and is rolled back if it stays idle for the [idle
/// transaction timeout](crate::NodeBuilder::idle_transaction_timeout) while other writers wait.
/// Prefer [`Database::write`], which is faster and retries automatically after a leader change.
#[derive(Debug)]
pub struct OpenTransaction(Transaction);

impl Database {
    /// Waits for the write lock and starts a transaction.
    ///
    /// # Errors
    /// See [`Database::execute`].
    pub fn begin(&self) -> Result<OpenTransaction> {
        block_on(self.session.begin(&[], Mode::Blocking)).map(OpenTransaction)
    }

    /// Async version of [`Database::begin`].
    ///
    /// # Errors
    /// See [`Database::begin`].
    pub async fn begin_async(&self) -> Result<OpenTransaction> {
        (self.session.begin(&[], Mode::Async).await).map(OpenTransaction)
    }
}

impl OpenTransaction {
    /// Commits the transaction. On return, it is durable on a quorum.
    ///
    /// # Errors
    /// See [`Database::execute`].
    pub fn commit(self) -> Result<()> {
        block_on(self.0.commit(Mode::Blocking))
    }

    /// Async version of [`OpenTransaction::commit`].
    ///
    /// # Errors
    /// See [`OpenTransaction::commit`].
    pub async fn commit_async(self) -> Result<()> {
        self.0.commit(Mode::Async).await
    }

    /// Rolls the transaction back. Unlike dropping it, this waits for the rollback.
    ///
    /// # Errors
    /// See [`Database::execute`].
    pub fn rollback(self) -> Result<()> {
        block_on(self.0.rollback(Mode::Blocking))
    }

    /// Async version of [`OpenTransaction::rollback`].
    ///
    /// # Errors
    /// See [`OpenTransaction::rollback`].
    pub async fn rollback_async(self) -> Result<()> {
        self.0.rollback(Mode::Async).await
    }

    /// Returns a handle that interrupts the transaction's statements.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.0.session().interrupt_handle()
    }

    /// Async version of [`Statements::execute`].
    ///
    /// # Errors
    /// See [`Statements::execute`].
    pub async fn execute_async(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        let reply = self.0.run(Work::execute(sql, values), Mode::Async);
        reply.await.map(Reply::into_executed)
    }

    /// Async version of [`Statements::execute_batch`].
    ///
    /// # Errors
    /// See [`Statements::execute_batch`].
    pub async fn execute_batch_async(&self, sql: &str) -> Result<()> {
        let reply = self.0.run(Work::execute(sql, Vec::new()), Mode::Async);
        reply.await.map(drop)
    }

    async fn all_rows(&self, sql: &str, parameters: impl Params) -> Result<Rows> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        let reply = self.0.run(Work::query(sql, values), Mode::Async);
        reply.await.map(Rows::of_reply)
    }

    /// Async version of [`Statements::query_map`].
    ///
    /// # Errors
    /// See [`Statements::query_map`].
    pub async fn query_map_async<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.all_rows(sql, parameters).await?.map_all(read)
    }

    /// Async version of [`Statements::query_row`].
    ///
    /// # Errors
    /// See [`Statements::query_row`].
    pub async fn query_row_async<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.all_rows(sql, parameters).await?.map_first(read)
    }

    /// Async version of [`Statements::query_as`].
    ///
    /// # Errors
    /// See [`Statements::query_as`].
    pub async fn query_as_async<T: DeserializeOwned>(
        &self,
        sql: &str,
        parameters: impl Params,
    ) -> Result<Vec<T>> {
        self.query_map_async(sql, parameters, |row| row.to()).await
    }
}

impl Statements for OpenTransaction {
    fn execute(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        Tx::for_write(Connection::Write(&self.0)).execute(sql, parameters)
    }

    fn execute_batch(&self, sql: &str) -> Result<()> {
        Tx::for_write(Connection::Write(&self.0)).execute_batch(sql)
    }

    fn prepare(&self, sql: &str) -> Result<Prepared<'_, Self>> {
        Ok(Prepared::new(self, sql))
    }

    fn query_each(
        &self,
        sql: &str,
        parameters: impl Params,
        each: impl FnMut(&Row<'_>) -> Result<()>,
    ) -> Result<()> {
        Tx::for_write(Connection::Write(&self.0)).query_each(sql, parameters, each)
    }

    fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        Tx::for_write(Connection::Write(&self.0)).query_row(sql, parameters, read)
    }
}
