//! Applies committed pages to the databases. The pages of a transaction that spans several entries
//! are collected until its last entry.

use ringlite_entries::payload::DatabaseChange;
use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;

use super::{DatabaseState, Databases};
use crate::DatabaseEffect;
use crate::context::Context;

impl Databases {
    /// Discards the transactions and restores that an earlier leader has left unfinished.
    pub(crate) fn discard_unfinished(&mut self, context: &mut Context) {
        if !mutation!(UnfinishedRunSurvives) {
            self.parts.clear();
        }
        self.parts_first = None;
        if !mutation!(PagesAheadSurvive) {
            self.discard_all_staged(context);
        }
        self.restores.discard_restores(context);
    }

    /// Applies the collected parts of the transaction that ends with the entry `index`.
    pub(crate) fn apply_parts(&mut self, context: &mut Context, index: LogIndex) {
        self.parts_first = None;
        for change in std::mem::take(&mut self.parts) {
            (self.catalogue).digest_stepped(change.database, index, change.digests);
            if !self.lacks(change.database, index) {
                self.discard_staged(context, change.database);
                continue;
            }
            self.staged.forget(change.database);
            context
                .effects
                .push_back(DatabaseEffect::Apply { index, change }.into());
        }
    }

    /// Records that the transaction in the entry `index` continues in the next entry.
    pub(crate) fn expect_more_parts(&mut self, index: LogIndex) {
        self.parts_first.get_or_insert(index);
    }

    pub(crate) fn are_writers_busy(&self) -> bool {
        self.are_writers_busy
    }

    pub(crate) fn note_writers_busy(&mut self, are_busy: bool) {
        self.are_writers_busy = are_busy;
    }

    /// Joins a part of a large transaction to the parts before it.
    pub(crate) fn add_part(&mut self, change: DatabaseChange) {
        match self.parts.last_mut() {
            Some(last) if last.database == change.database => {
                last.page_count = change.page_count;
                last.pages.extend(change.pages);
                last.patches.extend(change.patches);
            }
            _ => self.parts.push(change),
        }
    }

    /// Whether a database needs the pages of an entry. Its file may have them from before a
    /// restart.
    pub(super) fn lacks(&self, database: DatabaseId, index: LogIndex) -> bool {
        let is_in_file = |state: &DatabaseState| {
            if mutation!(TargetTakenForApplied) {
                state.file.target >= index
            } else {
                state.file.applied >= index
            }
        };
        let state = self.catalogue.get(database);
        state.is_some_and(|state| !is_in_file(state)) && !self.ended.contains(&database)
    }

    /// Handles a committed entry that accepts the file of a database as it is. The file may then
    /// hold parts of entries that a recovery has lost.
    pub(crate) fn accept_file(&self, context: &mut Context, database: DatabaseId, index: LogIndex) {
        let state = self.catalogue.get(database);
        let is_torn = state.is_some_and(|it| it.file.applied < it.file.first_target);
        if is_torn && self.lacks(database, index) {
            (context.effects).push_back(DatabaseEffect::PreferFile { database, index }.into());
        }
    }

    /// The first applied entry of a transaction whose last entry is not applied yet.
    pub(crate) fn first_unfinished(&self) -> Option<LogIndex> {
        let staged = self.staged.oldest();
        staged.into_iter().chain(self.parts_first).min()
    }
}
