//! The tokens of a SQL text, and the end of its last statement.

use std::ffi::CString;

use pyo3::prelude::*;
use ringlite_syntax::tokens::{all_tokens, is_blank};
use rusqlite::ffi;

/// The offset in characters and the text of each token, without whitespace and comments.
#[pyfunction]
pub(crate) fn tokens(sql: &str) -> Vec<(usize, &str)> {
    let located = all_tokens(sql).scan(0, |next, token| {
        let offset = std::mem::replace(next, *next + token.chars().count());
        Some((offset, token))
    });
    located.filter(|(_, token)| !is_blank(token)).collect()
}

/// Whether the text ends with the semicolon of a complete statement, valid or not.
#[pyfunction]
pub(crate) fn complete_statement(statement: &str) -> PyResult<bool> {
    // A `--` comment may end with the text.
    let text = CString::new(format!("{statement}\n"))?;
    // SAFETY: the text is NUL-terminated, and SQLite only reads it.
    Ok(unsafe { ffi::sqlite3_complete(text.as_ptr()) } != 0)
}
