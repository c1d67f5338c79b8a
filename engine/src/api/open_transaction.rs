//! A transaction over any number of calls and awaits.

use ringlite_replica::{Result, request::Executed};
use serde::de::DeserializeOwned;

use super::Database;
use super::params::Params;
use super::rows::Row;
use super::session::InterruptHandle;
use super::statements::{Prepared, Statements};
use super::transaction::Transaction;
use super::tx::Tx;

/// A transaction over any number of calls and awaits: see [`Database::begin`]. Dropping it rolls it
/// back.
///
/// It holds up all others who want to write in the database. If it does nothing for 10 s while
/// others wait, it is rolled back. [`Database::write`] is faster, and repeats by itself what was
/// lost with leadership.
#[derive(Debug)]
pub struct OpenTransaction(Transaction);

impl Database {
    /// Begins a transaction, waiting for its turn to write.
    ///
    /// # Errors
    /// Those of [`Database::execute`].
    pub fn begin(&self) -> Result<OpenTransaction> {
        self.transaction().map(OpenTransaction)
    }

    /// [`Database::begin`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn begin_async(&self) -> Result<OpenTransaction> {
        self.transaction_async().await.map(OpenTransaction)
    }
}

impl OpenTransaction {
    /// Commits. When it returns, the transaction is on stable storage of a majority.
    ///
    /// # Errors
    /// Those of [`Database::execute`]; after
    /// [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown) it may be committed.
    pub fn commit(self) -> Result<()> {
        self.0.commit()
    }

    /// [`OpenTransaction::commit`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn commit_async(self) -> Result<()> {
        self.0.commit_async().await
    }

    /// Rolls back, as dropping does, and waits for it.
    ///
    /// # Errors
    /// Those of [`Database::execute`].
    pub fn rollback(self) -> Result<()> {
        self.0.rollback()
    }

    /// [`OpenTransaction::rollback`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn rollback_async(self) -> Result<()> {
        self.0.rollback_async().await
    }

    /// Stops what the transaction runs.
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.0.interrupt_handle()
    }

    /// [`Statements::execute`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn execute_async(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        self.0.execute_async(sql, values).await
    }

    /// [`Statements::execute_batch`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn execute_batch_async(&self, sql: &str) -> Result<()> {
        self.0.execute_async(sql, ()).await.map(drop)
    }

    /// [`Statements::query_map`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn query_map_async<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        mut read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        let rows = self.0.query_async(sql, values).await?;
        rows.iter().map(|row| read(&row)).collect()
    }

    /// [`Statements::query_row`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
    pub async fn query_row_async<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let values = parameters.into_given()?.in_order_of(sql)?;
        let rows = self.0.query_async(sql, values).await?;
        rows.first().map(|row| read(&row)).transpose()
    }

    /// [`Statements::query_as`], without blocking the thread.
    ///
    /// # Errors
    /// The same.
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
        Tx::there(&self.0).execute(sql, parameters)
    }

    fn execute_batch(&self, sql: &str) -> Result<()> {
        Tx::there(&self.0).execute_batch(sql)
    }

    fn prepare(&self, sql: &str) -> Result<Prepared<'_, Self>> {
        Ok(Prepared {
            within: self,
            sql: sql.into(),
        })
    }

    fn query_each(
        &self,
        sql: &str,
        parameters: impl Params,
        each: impl FnMut(&Row<'_>) -> Result<()>,
    ) -> Result<()> {
        Tx::there(&self.0).query_each(sql, parameters, each)
    }

    fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        Tx::there(&self.0).query_row(sql, parameters, read)
    }
}
