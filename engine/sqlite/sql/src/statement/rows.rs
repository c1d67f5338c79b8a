//! The columns and the current row of a statement.

use std::sync::Arc;

use ringlite_types::{Column, ColumnKind, Error, Value};
use rusqlite::ffi;
use rusqlite::types::ValueRef;

use super::{Statement, text_at};
use crate::last_error::last_error;
use crate::limits::LENGTH_MAX;

const LARGE_ROW_BYTES: usize = 64 << 10;

impl Statement {
    /// The columns of its rows. Call this after the first step, which may recompile the statement.
    pub(crate) fn columns(&self) -> Arc<[Column]> {
        let renewed = self.recompilations();
        let known = self.columns.take().filter(|(at, _)| *at == renewed);
        let columns = known.map_or_else(|| self.read_columns(), |(_, columns)| columns);
        self.columns.set(Some((renewed, Arc::clone(&columns))));
        columns
    }

    fn read_columns(&self) -> Arc<[Column]> {
        // SAFETY: the statement is live; names and declared types are NUL-terminated strings that
        // stay valid until the next call on the statement, and are copied here.
        unsafe {
            (0..ffi::sqlite3_column_count(self.raw))
                .map(|column| Column {
                    name: text_at(ffi::sqlite3_column_name(self.raw, column)).unwrap_or_default(),
                    kind: ColumnKind::of_declared_type(
                        text_at(ffi::sqlite3_column_decltype(self.raw, column)).as_deref(),
                    ),
                    declared_type: None,
                })
                .collect()
        }
    }

    /// The columns, with names of the form `table.column`.
    pub(crate) fn columns_of_tables(&self) -> Arc<[Column]> {
        let columns = self.columns();
        let named = (0..).zip(&*columns).map(|(number, column)| {
            // SAFETY: as in `columns`.
            let table = unsafe { text_at(ffi::sqlite3_column_table_name(self.raw, number)) };
            let name = match table {
                Some(table) => format!("{table}.{}", column.name),
                None => column.name.clone(),
            };
            Column {
                name,
                kind: column.kind,
                declared_type: None,
            }
        });
        named.collect()
    }

    /// The values of the current row, borrowed from SQLite. A TEXT may be invalid UTF-8.
    ///
    /// # Errors
    /// SQLite has no memory for a value that it materializes only now.
    pub(crate) fn values(&self) -> impl Iterator<Item = Result<ValueRef<'_>, Error>> {
        // SAFETY: the statement is live.
        let columns = unsafe { ffi::sqlite3_data_count(self.raw) };
        // SAFETY: the statement is on a row. Each value is read in its own type, so its pointer is
        // valid until the next step or reset, and those need `&mut self`.
        (0..columns).map(|column| unsafe {
            let bytes = |start: *const u8| {
                if start.is_null() {
                    // It is empty, or could not be allocated.
                    return match ffi::sqlite3_errcode(self.connection.handle()) {
                        code @ ffi::SQLITE_NOMEM => Err(last_error(&self.connection, code)),
                        _ => Ok(&[][..]),
                    };
                }
                let length = ffi::sqlite3_column_bytes(self.raw, column);
                Ok(std::slice::from_raw_parts(
                    start,
                    usize::try_from(length).unwrap_or(0),
                ))
            };
            Ok(match ffi::sqlite3_column_type(self.raw, column) {
                ffi::SQLITE_INTEGER => {
                    let value = ffi::sqlite3_column_int64(self.raw, column);
                    ValueRef::Integer(value + i64::from(self.integer_base))
                }
                ffi::SQLITE_FLOAT => ValueRef::Real(ffi::sqlite3_column_double(self.raw, column)),
                ffi::SQLITE_TEXT => {
                    ValueRef::Text(bytes(ffi::sqlite3_column_text(self.raw, column))?)
                }
                ffi::SQLITE_BLOB => {
                    ValueRef::Blob(bytes(ffi::sqlite3_column_blob(self.raw, column).cast())?)
                }
                _ => ValueRef::Null,
            })
        })
    }

    /// A copy of the current row, and its approximate size in bytes.
    ///
    /// # Errors
    /// Those of [`Statement::values`], and if the values have more bytes than a row may have:
    /// SQLite can return one value in many columns.
    pub(crate) fn row(&self) -> Result<(Vec<Value>, usize), Error> {
        self.row_within(|_| Ok(()))
    }

    /// The same. Before it copies a value of a large row, `admit` gets the size up to there.
    pub(crate) fn row_within(
        &self,
        mut admit: impl FnMut(usize) -> Result<(), Error>,
    ) -> Result<(Vec<Value>, usize), Error> {
        let values = self.values();
        let (mut row, mut copied) = (Vec::with_capacity(values.size_hint().0), 0);
        for value in values {
            let value = value?;
            if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = value {
                copied += bytes.len();
            }
            if copied > LENGTH_MAX as usize {
                return Err(Error::Sqlite {
                    code: ffi::SQLITE_TOOBIG,
                    message: format!("a row of the result has more than {LENGTH_MAX} bytes"),
                });
            }
            if copied > LARGE_ROW_BYTES {
                admit(copied)?;
            }
            row.push(match value {
                ValueRef::Null => Value::Null,
                ValueRef::Integer(value) => Value::Integer(value),
                ValueRef::Real(value) => Value::Real(value),
                // Invalid UTF-8 becomes a BLOB, which loses nothing.
                ValueRef::Text(text) => String::from_utf8(text.to_vec())
                    .map_or_else(|error| Value::Blob(error.into_bytes()), Value::Text),
                ValueRef::Blob(blob) => Value::Blob(blob.to_vec()),
            });
        }
        let own = size_of::<Vec<Value>>() + row.len() * size_of::<Value>();
        Ok((row, own + copied))
    }
}
