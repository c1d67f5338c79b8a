//! Rows and columns of results.

use std::fmt;
use std::sync::Arc;

use ringlite_types::{RowBatch, Value};
use sqlx_core::Error;
use sqlx_core::column::{Column, ColumnIndex};
use sqlx_core::row::Row;

use crate::{Ringlite, RingliteTypeInfo, RingliteValueRef};

/// A column of a result.
#[derive(Clone, Debug)]
pub struct RingliteColumn {
    ordinal: usize,
    name: String,
    type_info: RingliteTypeInfo,
}

impl RingliteColumn {
    pub(crate) fn all_of(batch: &RowBatch) -> Arc<[Self]> {
        let columns = batch.columns.iter().enumerate().map(|(ordinal, column)| {
            let mut values = batch.rows.iter().map(|row| &row[ordinal]);
            let type_info = match &column.declared_type {
                Some(declared) => RingliteTypeInfo::of_declared(declared),
                None => RingliteTypeInfo::of(
                    (values.find(|value| **value != Value::Null)).unwrap_or(&Value::Null),
                ),
            };
            Self {
                ordinal,
                name: column.name.clone(),
                type_info,
            }
        });
        columns.collect()
    }

    /// Restores the names of a `SELECT` that has run as a subquery, where SQLite renames the
    /// second `id` to `id:1`.
    pub(crate) fn with_repeated_names(columns: &[Self], select: &str) -> Arc<[Self]> {
        let restored = columns.iter().cloned().map(|mut column| {
            let earlier = &columns[..column.ordinal];
            if let Some((name, number)) = column.name.rsplit_once(':')
                && number.parse::<u32>().is_ok()
                && earlier.iter().any(|it| it.name.eq_ignore_ascii_case(name))
                && !select.contains(&column.name)
            {
                column.name.truncate(name.len());
            }
            column
        });
        restored.collect()
    }

    /// Of several columns with this name, the last one counts, as in the SQLite driver.
    pub(crate) fn position(columns: &[Self], name: &str) -> Result<usize, Error> {
        let position = columns.iter().rposition(|column| column.name == name);
        position.ok_or_else(|| Error::ColumnNotFound(name.to_owned()))
    }
}

impl Column for RingliteColumn {
    type Database = Ringlite;

    fn ordinal(&self) -> usize {
        self.ordinal
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn type_info(&self) -> &RingliteTypeInfo {
        &self.type_info
    }
}

/// A row of a result.
pub struct RingliteRow {
    pub(crate) columns: Arc<[RingliteColumn]>,
    pub(crate) values: Vec<Value>,
}

impl Row for RingliteRow {
    type Database = Ringlite;

    fn columns(&self) -> &[RingliteColumn] {
        &self.columns
    }

    fn try_get_raw<I: ColumnIndex<Self>>(&self, index: I) -> Result<RingliteValueRef<'_>, Error> {
        let place = index.index(self)?;
        Ok(RingliteValueRef::new(
            &self.values[place],
            self.columns[place].type_info,
        ))
    }
}

impl ColumnIndex<RingliteRow> for str {
    fn index(&self, row: &RingliteRow) -> Result<usize, Error> {
        RingliteColumn::position(&row.columns, self)
    }
}

sqlx_core::impl_column_index_for_row!(RingliteRow);

impl fmt::Debug for RingliteRow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.columns.iter().map(|column| &column.name);
        out.debug_map().entries(names.zip(&self.values)).finish()
    }
}
