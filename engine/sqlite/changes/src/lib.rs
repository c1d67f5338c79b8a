//! The row changes of change capture: their types, and how a database stores them. The SQL layer
//! records them, and the session layer reads them.
//!
//! Applications use the `ringlite` crate. This one has no stable API.

#![forbid(unsafe_code)]

#[macro_use(warn)]
extern crate ringlite_os;

pub mod codec;
pub mod configuration;
mod cursor;
pub mod epochs;
mod json;
pub mod log;
pub mod restore;
pub mod tables;

use std::sync::Arc;
use std::time::SystemTime;

use ringlite_syntax::tokens::is_one_of;
use ringlite_types::Value;

pub use self::cursor::{ChangeCursor, InvalidCursor};
pub use self::json::put_value;

/// The reserved table of a database whose changes are captured.
pub const TABLE: &str = "_ringlite_changes";
/// The virtual table through which the capture takes part in a transaction.
pub const TRANSACTION_TABLE: &str = "_ringlite_transaction";

/// Whether a name is one of the two reserved table names.
pub fn is_reserved(name: &str) -> bool {
    is_one_of(name, &[TABLE, TRANSACTION_TABLE])
}

/// Changes of one committed transaction, in order. A large transaction has several batches.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// Resumes the stream after this batch. Of an initial copy, only the last batch has one.
    pub cursor: Option<ChangeCursor>,
    /// The same for all batches of a transaction, and higher for a later one. 0 for a copy.
    pub transaction: u64,
    /// When the transaction committed, by the leader's clock.
    pub time: SystemTime,
    /// Whether the transaction ends with this batch.
    pub is_last: bool,
    /// The changes.
    pub changes: Vec<Change>,
    /// The cursor that the batch had when it committed. A restore gives the retained batches new
    /// cursors, and this one identifies those that were received before.
    pub original_cursor: Option<ChangeCursor>,
}

/// A change to a captured table.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// An insert has only `new`, a delete only `old`, and an update both.
    Row {
        /// The table, as it was at the time.
        table: Arc<ChangedTable>,
        /// The row before the change.
        old: Option<ChangedRow>,
        /// The row after the change.
        new: Option<ChangedRow>,
    },
    /// The table, or one of its indexes, was created, altered or dropped.
    Schema {
        /// The table's name before the change.
        table: String,
        /// A statement that does the same to a copy.
        sql: String,
    },
}

/// The layout of a table's changed rows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedTable {
    /// The table's name.
    pub name: String,
    /// The names of its columns, except for generated ones.
    pub columns: Vec<String>,
    /// The primary key, as indexes into `columns`. If it is empty, the rowid is the key.
    pub key: Vec<usize>,
    /// False for a WITHOUT ROWID table.
    pub has_rowid: bool,
}

/// A row before or after a change.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangedRow {
    /// `None` in a WITHOUT ROWID table.
    pub rowid: Option<i64>,
    /// One for each of [`ChangedTable::columns`].
    pub values: Vec<Value>,
}

impl ChangeBatch {
    /// For Ringlite's own crates.
    #[doc(hidden)]
    pub fn new(
        cursor: Option<ChangeCursor>,
        transaction: u64,
        time: SystemTime,
        is_last: bool,
        changes: Vec<Change>,
    ) -> Self {
        Self {
            cursor,
            transaction,
            time,
            is_last,
            changes,
            original_cursor: cursor,
        }
    }

    /// The approximate memory use of its changes.
    #[doc(hidden)]
    pub fn memory_bytes(&self) -> usize {
        let value_bytes = |value: &Value| match value {
            Value::Text(text) => size_of::<Value>() + text.len(),
            Value::Blob(blob) => size_of::<Value>() + blob.len(),
            _ => size_of::<Value>(),
        };
        let content_bytes = self.changes.iter().map(|change| match change {
            Change::Row { old, new, .. } => {
                let values = old.iter().chain(new).flat_map(|row| &row.values);
                values.map(value_bytes).sum()
            }
            Change::Schema { sql, .. } => sql.len(),
        });
        size_of_val(&self.changes[..]) + content_bytes.sum::<usize>()
    }

    /// The time in milliseconds since 1970.
    pub fn time_ms(&self) -> u64 {
        let since = self.time.duration_since(SystemTime::UNIX_EPOCH);
        since.unwrap_or_default().as_millis() as u64
    }
}

impl Change {
    /// `insert`, `update`, `delete` or `schema`.
    pub fn operation(&self) -> &'static str {
        match self {
            Self::Row { old: None, .. } => "insert",
            Self::Row { new: None, .. } => "delete",
            Self::Row { .. } => "update",
            Self::Schema { .. } => "schema",
        }
    }
}
