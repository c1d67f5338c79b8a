//! Identifies the first SELECT of a transaction by a hash of its text.

/// Longer texts that agree so far count as one.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// The text of a SELECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SelectText(u32);

impl SelectText {
    /// None for other statements. One that hides behind a comment counts as another one too.
    pub(super) fn of(sql: &str) -> Option<Self> {
        let sql = sql.trim_ascii_start().as_bytes();
        let begins = |word: &[u8]| {
            let start = sql.get(..word.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        let is_select = begins(b"SELECT") || begins(b"WITH");
        is_select.then(|| Self(crc32fast::hash(&sql[..sql.len().min(TEXT_BYTES_MAX)])))
    }
}
