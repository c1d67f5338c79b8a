//! Identifies the first SELECT of a transaction by a hash of its text.

use ringlite_syntax::statement_text::first_keyword;
use ringlite_syntax::tokens::is_one_of;

/// Only this many bytes of a text are hashed.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// The hash of the text of a SELECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SelectText(u32);

impl SelectText {
    /// `None` if the statement is not a query.
    pub(super) fn of(sql: &str) -> Option<Self> {
        let is_select = is_one_of(first_keyword(sql), &["SELECT", "WITH"]);
        let sql = sql.trim_ascii_start().as_bytes();
        is_select.then(|| Self(crc32fast::hash(&sql[..sql.len().min(TEXT_BYTES_MAX)])))
    }
}
