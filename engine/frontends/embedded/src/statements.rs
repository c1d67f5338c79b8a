//! The methods that databases and transactions share.

use ringlite_client::{Params, Row};
use ringlite_types::{Executed, Result};
use serde::de::DeserializeOwned;

/// Runs statements: on a [`Database`](crate::Database), or in one of its transactions.
///
/// ```no_run
/// use ringlite::{ReadLevel, Statements};
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// let pets: Vec<(i64, String)> = database.read(ReadLevel::Linearizable, |tx| {
///     tx.query_as("SELECT id, name FROM pets WHERE age > ?", (3,))
/// })?;
/// # Ok(())
/// # }
/// ```
///
/// The number of values must match the number of parameters. Compiled statements are cached by
/// their SQL, so pass values as parameters instead of formatting them into the text.
pub trait Statements {
    /// Runs one statement that returns no rows.
    ///
    /// # Errors
    /// SQLite's errors.
    fn execute(&self, sql: &str, parameters: impl Params) -> Result<Executed>;

    /// Runs any number of statements that return no rows and take no parameters.
    ///
    /// # Errors
    /// The error of the first statement that fails.
    fn execute_batch(&self, sql: &str) -> Result<()>;

    /// Prepares a statement for repeated use. It is compiled immediately if the transaction runs on
    /// this node, and otherwise on first use.
    ///
    /// # Errors
    /// SQLite's errors.
    fn prepare(&self, sql: &str) -> Result<Prepared<'_, Self>>
    where
        Self: Sized;

    /// Runs one statement and calls `each` for every row, stopping at the first error.
    ///
    /// In [`Database::read`](crate::Database::read) the rows are streamed, on any node, so the
    /// result may be larger than memory. On a follower, a statement within `each` buffers all
    /// remaining rows. A slow `each` can exceed the [read
    /// timeout](crate::NodeBuilder::read_timeout).
    ///
    /// # Errors
    /// Those of SQLite and of `each`.
    fn query_each(
        &self,
        sql: &str,
        parameters: impl Params,
        each: impl FnMut(&Row<'_>) -> Result<()>,
    ) -> Result<()>;

    /// Runs one statement and maps its first row with `read`. Returns `None` if there are no rows.
    ///
    /// # Errors
    /// Those of SQLite and of `read`.
    fn query_row<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>>;

    /// Runs one statement and maps every row with `read`.
    ///
    /// # Errors
    /// Those of SQLite and of `read`.
    fn query_map<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        mut read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut all = Vec::new();
        self.query_each(sql, parameters, |row| {
            all.push(read(row)?);
            Ok(())
        })?;
        Ok(all)
    }

    /// Runs one statement and deserializes every row, as [`Row::to`] does.
    ///
    /// # Errors
    /// SQLite's errors. Also fails if a row does not match the type.
    fn query_as<T: DeserializeOwned>(&self, sql: &str, parameters: impl Params) -> Result<Vec<T>> {
        self.query_map(sql, parameters, |row| row.to())
    }
}

/// A prepared statement within one transaction, from [`Statements::prepare`].
///
/// ```no_run
/// use ringlite::Statements;
///
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// database.write(|tx| {
///     let insert = tx.prepare("INSERT INTO pets (name) VALUES (?)")?;
///     for name in ["Rex", "Tom"] {
///         insert.execute((name,))?;
///     }
///     Ok(())
/// })?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Prepared<'a, S> {
    within: &'a S,
    sql: Box<str>,
}

impl<'a, S: Statements> Prepared<'a, S> {
    pub(crate) fn new(within: &'a S, sql: &str) -> Self {
        let sql = sql.into();
        Self { within, sql }
    }

    /// Runs the statement like [`Statements::execute`].
    ///
    /// # Errors
    /// See [`Statements::execute`].
    pub fn execute(&self, parameters: impl Params) -> Result<Executed> {
        self.within.execute(&self.sql, parameters)
    }

    /// Runs the statement like [`Statements::query_row`].
    ///
    /// # Errors
    /// See [`Statements::query_row`].
    pub fn query_row<T>(
        &self,
        parameters: impl Params,
        read: impl FnOnce(&Row<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        self.within.query_row(&self.sql, parameters, read)
    }

    /// Runs the statement like [`Statements::query_map`].
    ///
    /// # Errors
    /// See [`Statements::query_map`].
    pub fn query_map<T>(
        &self,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.within.query_map(&self.sql, parameters, read)
    }

    /// Runs the statement like [`Statements::query_as`].
    ///
    /// # Errors
    /// See [`Statements::query_as`].
    pub fn query_as<T: DeserializeOwned>(&self, parameters: impl Params) -> Result<Vec<T>> {
        self.within.query_as(&self.sql, parameters)
    }
}
