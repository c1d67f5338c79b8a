//! The result of a query.

use std::ffi::{CString, c_char, c_int};
use std::mem::MaybeUninit;

use ringlite_bindings::{Error, Value as Stored};
use rusqlite::types::ValueRef;

use crate::boundary::{call, free, non_null};
use crate::codes::c_string;
use crate::value::{Value, ringlite_null};

/// All rows of a query. They are immutable, and may outlive their connection and node.
#[derive(Debug, Default)]
pub struct Rows {
    names: Vec<CString>,
    /// Each TEXT value is NUL-terminated.
    values: Vec<Vec<Stored>>,
}

impl From<ringlite_bindings::Rows> for Rows {
    fn from(rows: ringlite_bindings::Rows) -> Self {
        let columns = rows.columns().iter();
        let names = columns.map(|column| c_string(&column.name)).collect();
        let mut values = rows.into_values();
        for value in values.iter_mut().flatten() {
            if let Stored::Text(text) = value {
                text.reserve_exact(1);
                text.push('\0');
            }
        }
        Self { names, values }
    }
}

/// Returns the number of rows; 0 for NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_rows_count(rows: Option<&Rows>) -> usize {
    rows.map_or(0, |rows| rows.values.len())
}

/// Returns the number of columns; 0 for NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_rows_column_count(rows: Option<&Rows>) -> usize {
    rows.map_or(0, |rows| rows.names.len())
}

/// Returns the name of a column, counted from 0, or NULL if it does not exist. The string is valid
/// until the rows are freed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_rows_column_name(rows: Option<&Rows>, column: usize) -> *const c_char {
    let name = rows.and_then(|rows| rows.names.get(column));
    name.map_or(std::ptr::null(), |name| name.as_ptr())
}

/// Stores the value at a row and column, both counted from 0, in `value`. On failure it stores a
/// SQL NULL. The value's bytes are valid until the rows are freed.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_rows_get(
    rows: Option<&Rows>,
    row: usize,
    column: usize,
    value: Option<&mut MaybeUninit<Value>>,
) -> c_int {
    call(|| {
        let value = non_null(value, "value")?.write(ringlite_null());
        let Rows { names, values } = non_null(rows, "rows")?;
        let Some(stored) = values.get(row).and_then(|values| values.get(column)) else {
            return Err(Error::misuse(format!(
                "row {row}, column {column} is out of range: there are {} rows of {} columns, \
                 counted from 0",
                values.len(),
                names.len()
            )));
        };
        *value = Value::from(match stored {
            Stored::Text(text) => ValueRef::Text(&text.as_bytes()[..text.len() - 1]),
            stored => stored.into(),
        });
        Ok(())
    })
}

/// Frees rows, including their column names and the bytes of their values.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_rows_free(rows: Option<Box<Rows>>) {
    free(rows);
}
