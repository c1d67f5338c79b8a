//! Tracks the chunks of large transactions that are committed in the log, but have no effect until
//! the final entry is. The runtime stores the pages; this module records the first entry of each
//! transaction.
//!
//! They are discarded by the leader if the transaction fails, and by the no-op entry of a new
//! leader. A restart, and a member that receives a snapshot, need the log from the first chunk on.

use std::collections::BTreeMap;

use ringlite_raft::LogIndex;

use crate::payload::DatabaseChange;
use crate::{DatabaseEffect, DatabaseId, Replica};

/// The first entry that has brought any, by the database that they are of. The same on every node
/// at the same applied index.
#[derive(Debug, Default)]
pub(super) struct StagedPages(BTreeMap<DatabaseId, LogIndex>);

impl StagedPages {
    /// The entry `index` has brought some.
    pub(super) fn note(&mut self, index: LogIndex, database: DatabaseId) {
        self.0.entry(database).or_insert(index);
    }

    /// The first entry that has brought any of a database.
    pub(super) fn first(&self, database: DatabaseId) -> Option<LogIndex> {
        self.0.get(&database).copied()
    }

    /// The same of all databases.
    pub(super) fn oldest(&self) -> Option<LogIndex> {
        self.0.values().min().copied()
    }

    /// The runtime has none of a database any more, or is about to apply them. Returns whether
    /// there were any.
    pub(super) fn forget(&mut self, database: DatabaseId) -> bool {
        self.0.remove(&database).is_some()
    }
}

impl Replica {
    /// The committed entry `index` has brought these.
    pub(super) fn pages_ahead(&mut self, index: LogIndex, change: DatabaseChange) {
        self.databases.ahead.note(index, change.database);
        if self.lacks(change.database, index) {
            self.effects
                .push_back(DatabaseEffect::Stage { change }.into());
        }
    }

    /// What has come ahead for a database is not going to be applied.
    pub(super) fn discard_ahead(&mut self, database: DatabaseId) {
        if self.databases.ahead.forget(database) {
            self.effects
                .push_back(DatabaseEffect::DiscardStaged { database }.into());
        }
    }

    /// The same for all.
    pub(super) fn discard_all_ahead(&mut self) {
        while let Some((database, _)) = self.databases.ahead.0.first_key_value() {
            self.discard_ahead(*database);
        }
    }
}
