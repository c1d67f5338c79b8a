//! Tracks the chunks of large transactions that are committed in the log, but have no effect until
//! the final entry is. The runtime stores the pages; this module records the first entry of each
//! transaction.
//!
//! They are discarded by the leader if the transaction fails, and by the no-op entry of a new
//! leader. A restart, and a member that receives a snapshot, need the log from the first chunk on.

use std::collections::BTreeMap;

use ringlite_entries::payload::DatabaseChange;
use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;

use super::Databases;
use crate::DatabaseEffect;
use crate::context::Context;

/// The first entry with staged pages of each database. It is the same on every node at the same
/// applied index.
#[derive(Debug, Default)]
pub(super) struct StagedPages(BTreeMap<DatabaseId, LogIndex>);

impl StagedPages {
    pub(super) fn databases(&self) -> impl Iterator<Item = DatabaseId> {
        self.0.keys().copied()
    }

    /// Records that the entry `index` has a chunk of a database.
    pub(super) fn note(&mut self, index: LogIndex, database: DatabaseId) {
        self.0.entry(database).or_insert(index);
    }

    /// The first entry with staged pages of a database.
    pub(super) fn first(&self, database: DatabaseId) -> Option<LogIndex> {
        self.0.get(&database).copied()
    }

    /// The first entry with staged pages of any database.
    pub(super) fn oldest(&self) -> Option<LogIndex> {
        self.0.values().min().copied()
    }

    /// Forgets the staged pages of a database, which the runtime has dropped or is about to apply.
    /// Returns whether there were any.
    pub(super) fn forget(&mut self, database: DatabaseId) -> bool {
        self.0.remove(&database).is_some()
    }
}

impl Databases {
    /// Stages a chunk from the committed entry `index`.
    pub(crate) fn stage_pages(
        &mut self,
        context: &mut Context,
        index: LogIndex,
        change: DatabaseChange,
    ) {
        self.staged.note(index, change.database);
        if self.lacks(change.database, index) {
            context
                .effects
                .push_back(DatabaseEffect::Stage { change }.into());
        }
    }

    /// Discards the staged pages of a database.
    pub(crate) fn discard_staged(&mut self, context: &mut Context, database: DatabaseId) {
        if self.staged.forget(database) {
            context
                .effects
                .push_back(DatabaseEffect::DiscardStaged { database }.into());
        }
    }

    /// Discards the staged pages of all databases.
    pub(super) fn discard_all_staged(&mut self, context: &mut Context) {
        while let Some((database, _)) = self.staged.0.first_key_value() {
            self.discard_staged(context, *database);
        }
    }

    /// Records that the entry `index` has pages which the runtime already holds in a file.
    pub(crate) fn note_staged(&mut self, index: LogIndex, database: DatabaseId) {
        self.staged.note(index, database);
    }
}
