//! Query results.

use std::sync::Arc;

use ringlite_types::{Column, Error, Reply, Result, RowBatch, Value};

/// The complete result of a query, held in memory.
///
/// ```no_run
/// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
/// let rows = database.query("SELECT id, name FROM pets", ())?;
/// for row in rows.iter() {
///     let id: i64 = row.get(0)?;
///     let name: Option<String> = row.get("name")?;
///     println!("{id}: {name:?}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Rows {
    columns: Arc<[Column]>,
    rows: Vec<Vec<Value>>,
}

#[doc(hidden)]
impl From<RowBatch> for Rows {
    fn from(batch: RowBatch) -> Self {
        Self::new(batch)
    }
}

impl Rows {
    #[doc(hidden)]
    pub fn new(RowBatch { columns, rows, .. }: RowBatch) -> Self {
        Self { columns, rows }
    }

    #[doc(hidden)]
    pub fn of_reply(reply: Reply) -> Self {
        Self::new(reply.into_rows())
    }

    #[doc(hidden)]
    pub fn map_first<T>(&self, read: impl FnOnce(&Row<'_>) -> Result<T>) -> Result<Option<T>> {
        self.first().map(|row| read(&row)).transpose()
    }

    #[doc(hidden)]
    pub fn map_all<T>(&self, mut read: impl FnMut(&Row<'_>) -> Result<T>) -> Result<Vec<T>> {
        self.iter().map(|row| read(&row)).collect()
    }

    /// The columns.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether the result has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The rows, in order.
    pub fn iter(&self) -> impl Iterator<Item = Row<'_>> {
        self.rows.iter().map(|values| Row {
            columns: &self.columns,
            values,
        })
    }

    /// The first row, if there is one.
    pub fn first(&self) -> Option<Row<'_>> {
        self.iter().next()
    }

    /// Converts the result into its values, row by row.
    pub fn into_values(self) -> Vec<Vec<Value>> {
        self.rows
    }
}

/// One row of a result.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    columns: &'a [Column],
    values: &'a [Value],
}

impl<'a> Row<'a> {
    #[doc(hidden)]
    pub fn new(columns: &'a [Column], values: &'a [Value]) -> Self {
        Self { columns, values }
    }

    /// Returns a column's value, by position (from 0) or by name, converted with rusqlite's
    /// `FromSql`.
    ///
    /// # Errors
    /// Fails if the column does not exist, or its value cannot be converted.
    pub fn get<T: rusqlite::types::FromSql>(&self, column: impl ColumnIndex) -> Result<T> {
        let bad = |what: String| Error::misuse(rusqlite::ffi::SQLITE_MISMATCH, what);
        let position = column
            .position(self.columns)
            .filter(|position| *position < self.values.len())
            .ok_or_else(|| bad(format!("there is no column {column:?} in the result")))?;
        T::column_result((&self.values[position]).into())
            .map_err(|error| bad(format!("column {column:?}: {error}")))
    }

    /// The values, one per column.
    pub fn values(&self) -> &'a [Value] {
        self.values
    }

    /// The columns.
    pub fn columns(&self) -> &'a [Column] {
        self.columns
    }
}

/// Identifies a column, by position or by name.
pub trait ColumnIndex: std::fmt::Debug + Copy {
    /// Returns the column's position in `columns`, if it exists.
    fn position(&self, columns: &[Column]) -> Option<usize>;
}

impl ColumnIndex for usize {
    fn position(&self, _: &[Column]) -> Option<usize> {
        Some(*self)
    }
}

impl ColumnIndex for &str {
    fn position(&self, columns: &[Column]) -> Option<usize> {
        columns
            .iter()
            .position(|column| column.name.eq_ignore_ascii_case(self))
    }
}
