//! The methods of [`Statements`] on a [`Database`], where each statement is its own transaction.

use ringlite_client::{Params, Row};
use ringlite_types::{Executed, Result};
use serde::de::DeserializeOwned;

use crate::database::Database;
use crate::statements::{Prepared, Statements};

impl Database {
    /// [`Statements::execute_batch`] outside a transaction.
    ///
    /// # Errors
    /// Those of [`Statements::execute_batch`] and [`Database::execute`].
    pub fn execute_batch(&self, sql: &str) -> Result<()> {
        self.execute(sql, ()).map(drop)
    }

    /// Async version of [`Database::execute_batch`].
    ///
    /// # Errors
    /// See [`Database::execute_batch`].
    pub async fn execute_batch_async(&self, sql: &str) -> Result<()> {
        self.execute_async(sql, ()).await.map(drop)
    }

    /// [`Statements::query_row`] outside a transaction.
    ///
    /// # Errors
    /// Those of [`Statements::query_row`] and [`Database::execute`].
    pub fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.query(sql, parameters)?.map_first(read)
    }

    /// Async version of [`Database::query_row`].
    ///
    /// # Errors
    /// See [`Database::query_row`].
    pub async fn query_row_async<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.query_async(sql, parameters).await?.map_first(read)
    }

    /// [`Statements::query_map`] outside a transaction.
    ///
    /// # Errors
    /// Those of [`Statements::query_map`] and [`Database::execute`].
    pub fn query_map<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.query(sql, parameters)?.map_all(read)
    }

    /// Async version of [`Database::query_map`].
    ///
    /// # Errors
    /// See [`Database::query_map`].
    pub async fn query_map_async<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.query_async(sql, parameters).await?.map_all(read)
    }

    /// [`Statements::query_as`] outside a transaction.
    ///
    /// # Errors
    /// Those of [`Statements::query_as`] and [`Database::execute`].
    pub fn query_as<T: DeserializeOwned>(
        &self,
        sql: &str,
        parameters: impl Params,
    ) -> Result<Vec<T>> {
        self.query_map(sql, parameters, |row| row.to())
    }

    /// Async version of [`Database::query_as`].
    ///
    /// # Errors
    /// See [`Database::query_as`].
    pub async fn query_as_async<T: DeserializeOwned>(
        &self,
        sql: &str,
        parameters: impl Params,
    ) -> Result<Vec<T>> {
        self.query_map_async(sql, parameters, |row| row.to()).await
    }
}

impl Statements for Database {
    fn execute(&self, sql: &str, parameters: impl Params) -> Result<Executed> {
        Self::execute(self, sql, parameters)
    }

    fn execute_batch(&self, sql: &str) -> Result<()> {
        Self::execute_batch(self, sql)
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
        Self::query_map(self, sql, parameters, each).map(drop)
    }

    fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        Self::query_row(self, sql, parameters, read)
    }
}
