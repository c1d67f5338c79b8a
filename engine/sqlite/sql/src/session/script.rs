//! An SQL text, from which SQLite compiles one statement after the other.

use std::cell::OnceCell;

use ringlite_syntax::statement_text::statement_starts;
use ringlite_types::Error;
use rusqlite::ffi;

/// A text of any number of statements.
pub(super) struct Script<'a> {
    text: &'a str,
    /// SQLite copies a text that does not end with NUL, and would do so for each statement.
    terminated: OnceCell<String>,
}

impl<'a> Script<'a> {
    /// # Errors
    /// It contains a NUL. SQLite would silently ignore the rest, such as a WHERE clause.
    pub(super) fn new(text: &'a str) -> Result<Self, Error> {
        if memchr::memchr(0, text.trim_end_matches('\0').as_bytes()).is_some() {
            return Err(Error::misuse(
                ffi::SQLITE_MISUSE,
                "the SQL text contains a NUL character: pass such a value as a parameter",
            ));
        }
        let terminated = OnceCell::new();
        Ok(Self { text, terminated })
    }

    /// The text from an offset on.
    pub(super) fn rest(&self, from: usize) -> &'a str {
        &self.text[from..]
    }

    /// The same, for a compilation.
    pub(super) fn for_sqlite(&self, from: usize) -> &str {
        match from {
            0 => self.text,
            _ => &self.terminated.get_or_init(|| [self.text, "\0"].concat())[from..],
        }
    }

    /// Whether more than whitespace and comments follows an offset. A compilation could tell too,
    /// but a PRAGMA would take effect in it.
    pub(super) fn continues_after(&self, end: usize) -> bool {
        let rest = self.rest(end).trim_end_matches('\0');
        statement_starts(rest).next().is_some()
    }

    /// Rejects anything after the statement that ends at `end`.
    pub(super) fn reject_tail(&self, end: usize) -> Result<(), Error> {
        if self.continues_after(end) {
            Err(Error::misuse(ffi::SQLITE_ERROR, "nonempty statement tail"))
        } else {
            Ok(())
        }
    }
}
