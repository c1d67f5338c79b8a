//! The databases of a shard: their catalogue, commits, checkpoints, restores and snapshots.
//!
//! Other modules only read the catalogue.

mod catalogue;
mod checkpoint;
mod commit;
mod digests;
mod file;
mod large;
mod lifecycle;
mod prune;
mod restores;
mod snapshot;
mod staged_pages;

use std::collections::BTreeSet;

use ringlite_raft::LogIndex;
use ringlite_vfs::{CommitPoint, PageSize};

use crate::error::BusyReason;
use crate::payload::DatabaseChange;
use crate::{DatabaseEffect, DatabaseId, Effect, Error, Replica, Result};
pub(crate) use catalogue::{Catalogue, DatabaseState, SnapshotContent};
use checkpoint::Checkpoints;
pub use digests::DIGESTS_WAITING_MAX;
use digests::WaitingDigest;
use large::Large;
pub(crate) use lifecycle::no_database;
pub use restores::RESTORE_CHUNK_BYTES_MAX;
use restores::Restores;
use snapshot::Snapshots;
use staged_pages::StagedPages;

/// What a replica knows of its databases.
#[derive(Debug)]
pub(crate) struct Databases {
    catalogue: Catalogue,
    /// The parts of a large transaction whose last part is not yet applied.
    parts: Vec<DatabaseChange>,
    /// The first entry of that transaction.
    parts_first: Option<LogIndex>,
    ahead: StagedPages,
    pub(crate) large: Large,
    /// Applying waits while the runtime writes earlier pieces of a transaction or a restore.
    are_writers_busy: bool,
    checkpoints: Checkpoints,
    restores: Restores,
    snapshots: Snapshots,
    digests: Vec<WaitingDigest>,
    /// Databases whose pages are not applied: what is replayed ends them.
    ended: BTreeSet<DatabaseId>,
}

impl Databases {
    /// Those of a node whose log begins behind `base`.
    pub(crate) fn new(base: LogIndex) -> Self {
        Self {
            catalogue: Catalogue::default(),
            parts: Vec::new(),
            parts_first: None,
            ahead: StagedPages::default(),
            large: Large::default(),
            are_writers_busy: false,
            checkpoints: Checkpoints::new(base),
            restores: Restores::default(),
            snapshots: Snapshots::default(),
            digests: Vec::new(),
            ended: BTreeSet::new(),
        }
    }

    /// All of them, to look at.
    pub(crate) fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// The entries that are about to be replayed end these.
    pub(crate) fn skip(&mut self, ended: BTreeSet<DatabaseId>) {
        self.ended = ended;
    }

    /// Whether no client sends a file.
    pub(crate) fn no_uploads(&self) -> bool {
        self.restores.no_uploads()
    }

    /// The first entry that is needed for large transactions which no file has yet.
    fn oldest_large(&self) -> Option<LogIndex> {
        let files = self.catalogue.iter().map(|(_, state)| &state.file);
        let lacking = files.filter(|file| file.lacks_large().is_some());
        let lacking = lacking.map(|file| file.applied.next());
        lacking.chain(self.ahead.oldest()).min()
    }

    /// Its file is open.
    pub(crate) fn opened(&mut self, id: DatabaseId, page_size: PageSize, at: CommitPoint) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.page_size = page_size;
            state.committed = Some(at);
        }
    }

    /// What did not commit is undone.
    pub(crate) fn rolled_back(&mut self, id: DatabaseId, to: CommitPoint) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.committed = Some(to);
        }
    }

    /// An entry of this leader that ends at `last` leaves it at `end`.
    pub(crate) fn proposed(&mut self, id: DatabaseId, last: LogIndex, end: CommitPoint) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.proposed(last, end);
        }
    }
}

/// A database at the commit index of this node.
#[derive(Clone, Debug)]
pub struct DatabaseStatus {
    /// Its id.
    pub id: DatabaseId,
    /// The name clients open it by.
    pub name: String,
    /// Its state.
    pub commit_point: CommitPoint,
}

/// What there is to read.
impl Replica {
    /// The databases of this node at its applied index, by name. Not to be asked within a turn.
    pub fn databases(&self) -> Vec<DatabaseStatus> {
        let names = self.databases.catalogue.names();
        names.filter_map(|name| self.database(name)).collect()
    }

    /// The term of a log entry, unless it was compacted or does not exist yet.
    pub fn term_at(&self, index: LogIndex) -> Option<u64> {
        self.raft.entry_id(index).map(|entry| entry.term.0)
    }

    /// As [`Replica::databases`], but `None` if any of them cannot be read yet.
    pub fn all_databases(&self) -> Option<Vec<DatabaseStatus>> {
        if self.databases.snapshots.is_switching() {
            return None;
        }
        let names = self.databases.catalogue.names();
        names.map(|name| self.database(name)).collect()
    }

    /// The database of this name at the applied index of this node, if there is one. Not to be
    /// asked within a turn.
    pub fn database(&self, name: &str) -> Option<DatabaseStatus> {
        self.database_of(self.databases.catalogue.find(name)?)
    }

    /// The same for the database of this id.
    pub fn database_of(&self, id: DatabaseId) -> Option<DatabaseStatus> {
        let state = self.databases.catalogue.get(id)?;
        self.is_whole(state).then_some(DatabaseStatus {
            id,
            name: state.name.clone(),
            commit_point: state.committed?,
        })
    }

    /// Whether there is a database of this id, whether it may be read yet or not.
    pub fn has_database(&self, id: DatabaseId) -> bool {
        self.databases.catalogue.get(id).is_some()
    }

    /// The database of this name, as committed, if it may be shown.
    pub fn find_database(&self, name: &str) -> Option<DatabaseId> {
        let id = self.databases.catalogue.find(name)?;
        let state = self.databases.catalogue.get(id)?;
        self.is_whole(state).then_some(id)
    }

    /// Whether a database may be read at the applied index.
    ///
    /// # Errors
    /// Its file may hold something of entries that are not applied yet: it came with a snapshot, or
    /// the log was damaged below them; they come from the leader.
    pub fn check_whole(&self, name: &str) -> Result<()> {
        let found = self.databases.catalogue.find(name);
        match found.and_then(|id| self.databases.catalogue.get(id)) {
            Some(state) if !self.is_whole(state) || self.databases.snapshots.is_switching() => {
                Err(Error::busy(BusyReason::DatabaseIncomplete))
            }
            _ => Ok(()),
        }
    }
}

impl Replica {
    /// A committed entry of another leader has changed a database.
    pub(crate) fn entry_applied(&mut self, id: DatabaseId, index: LogIndex, end: CommitPoint) {
        if let Some(state) = self.databases.catalogue.get_mut(id) {
            state.entry_committed(index, end, self.now, self.config.large_bytes);
        }
        // No tick arrives during log replay, which must not use more memory either.
        self.prune_wal(id);
    }

    /// A leader has applied everything that its log tells of: a database whose file was gone at the
    /// start, and that no entry has ended since, is lost here.
    pub(crate) fn require_files(&mut self) {
        let mut databases = self.databases.catalogue.iter();
        let lost = databases.find(|(_, state)| self.serving && state.committed.is_none());
        let reason = lost.map(|(_, state)| {
            format!(
                "the file of database {:?} is gone from this node's directory, and cannot be \
                 rebuilt from the log: put the file back, or run `ringlite recover` to drop the \
                 database if no other member has it",
                state.name
            )
        });
        if let Some(reason) = reason {
            self.effects.push_back(Effect::Halt { reason });
        }
    }

    /// Leadership is lost: what did not commit is undone, in the databases `changed` and in those
    /// with entries in flight.
    pub(crate) fn undo_speculation(&mut self, mut changed: BTreeSet<DatabaseId>) {
        let databases = &mut self.databases;
        databases.restores.forget_uploads();
        databases.large = Large::default();
        databases.snapshots.stop_sending();
        // Their connections have ended with the proposal; whatever those left goes too.
        changed.extend(databases.catalogue.abandon_pending());
        for (id, state) in databases.catalogue.iter_mut() {
            if state.abandon_in_flight() {
                changed.insert(id);
            }
        }
        for database in changed {
            let state = databases.catalogue.get(database);
            if let Some(to) = state.and_then(|state| state.committed)
                && !mutation!(NoRollBack)
            {
                self.effects
                    .push_back(DatabaseEffect::RollBack { database, to }.into());
            }
        }
    }
}
