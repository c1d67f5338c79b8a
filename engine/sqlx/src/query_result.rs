//! The result of statements, apart from their rows.

/// What one or more statements have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingliteQueryResult {
    pub(crate) changes: u64,
    pub(crate) last_insert_rowid: i64,
}

impl RingliteQueryResult {
    /// The number of rows that were inserted, updated or deleted.
    pub fn rows_affected(&self) -> u64 {
        self.changes
    }

    /// The rowid of the connection's last insert.
    pub fn last_insert_rowid(&self) -> i64 {
        self.last_insert_rowid
    }
}

impl Extend<Self> for RingliteQueryResult {
    fn extend<T: IntoIterator<Item = Self>>(&mut self, results: T) {
        for result in results {
            self.changes += result.changes;
            self.last_insert_rowid = result.last_insert_rowid;
        }
    }
}
