//! The databases of a shard: their catalogue, commits, checkpoints, restores and snapshots.

mod catalogue;
mod checkpoint;
mod content;
mod digests;
mod file;
mod large;
mod lifecycle;
mod listing;
mod pacing;
mod parts;
mod prune;
mod quota;
mod restart;
mod restores;
mod snapshot;
mod staged_pages;
mod survey;
mod unverified;

use std::collections::BTreeSet;

pub(crate) use catalogue::{Catalogue, DatabaseState, SnapshotContent};
use checkpoint::Checkpoints;
pub(crate) use checkpoint::{CheckpointInputs, Next};
pub(crate) use content::FileStatus;
pub use content::WrongFile;
pub use digests::DIGESTS_WAITING_MAX;
use digests::Digests;
use large::Large;
pub(crate) use lifecycle::{check_name, gone, no_database};
pub use pacing::CheckpointPace;
use pacing::Pacing;
pub use restores::RESTORE_CHUNK_BYTES_MAX;
use restores::Restores;
use ringlite_entries::payload::DatabaseChange;
use ringlite_raft::LogIndex;
use ringlite_types::{BusyReason, DatabaseId, Error};
use ringlite_vfs::{CommitPoint, ContentDigest, PageSize};
use snapshot::Snapshots;
use staged_pages::StagedPages;
pub use survey::DigestReport;
use survey::Surveys;
pub(crate) use survey::{Dispute, propose_acts};

use crate::DatabaseEffect;
use crate::context::Context;

/// The state of a replica's databases.
#[derive(Debug)]
pub(crate) struct Databases {
    pub(crate) catalogue: Catalogue,
    /// The parts of a large transaction whose last part is not yet applied.
    parts: Vec<DatabaseChange>,
    /// The first entry of that transaction.
    parts_first: Option<LogIndex>,
    staged: StagedPages,
    pub(crate) large: Large,
    /// Applying waits while the runtime writes earlier chunks of a transaction or a restore.
    are_writers_busy: bool,
    pub(crate) checkpoints: Checkpoints,
    pacing: Pacing,
    /// The databases whose WAL needs a restart.
    restarts: BTreeSet<DatabaseId>,
    pub(crate) restores: Restores,
    pub(crate) snapshots: Snapshots,
    pub(crate) digests: Digests,
    pub(crate) surveys: Surveys,
    /// Databases whose pages are not applied, because the replayed log drops or replaces them.
    ended: BTreeSet<DatabaseId>,
}

impl Databases {
    /// The initial state of a node whose log starts after `base`.
    pub(crate) fn new(base: LogIndex) -> Self {
        Self {
            catalogue: Catalogue::default(),
            parts: Vec::new(),
            parts_first: None,
            staged: StagedPages::default(),
            large: Large::default(),
            are_writers_busy: false,
            checkpoints: Checkpoints::new(base),
            pacing: Pacing::default(),
            restarts: BTreeSet::new(),
            restores: Restores::default(),
            snapshots: Snapshots::default(),
            digests: Digests::default(),
            surveys: Surveys::default(),
            ended: BTreeSet::new(),
        }
    }

    /// Skips the pages of these databases, which the entries about to be replayed drop or replace.
    pub(crate) fn skip(&mut self, ended: BTreeSet<DatabaseId>) {
        self.ended = ended;
    }

    /// Whether no client is uploading a file.
    pub(crate) fn no_uploads(&self) -> bool {
        self.restores.no_uploads()
    }

    /// The first entry that is needed for large transactions which are not checkpointed yet.
    fn oldest_large(&self) -> Option<LogIndex> {
        let files = self.catalogue.active().map(|(_, state)| &state.file);
        let lacking = files.filter(|file| file.lacks_large().is_some());
        let lacking = lacking.map(|file| file.applied.next());
        lacking.chain(self.staged.oldest()).min()
    }

    /// Records that the file of a database is open.
    pub(crate) fn opened(&mut self, id: DatabaseId, page_size: PageSize, at: CommitPoint) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.page_size = page_size;
            state.committed = Some(at);
        }
    }

    /// Records that the uncommitted changes of a database are rolled back.
    pub(crate) fn rolled_back(&mut self, id: DatabaseId, to: CommitPoint) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.committed = Some(to);
        }
    }

    /// Records that this leader's entries up to `last` leave a database at `end`.
    pub(crate) fn proposed(
        &mut self,
        id: DatabaseId,
        last: LogIndex,
        end: CommitPoint,
        digest_change: ContentDigest,
    ) {
        if let Some(state) = self.catalogue.proposed(id, last, end) {
            let digest = state.digests.newest().map(|before| before + digest_change);
            state.digests.note(last, digest);
        }
        self.surveys.note_change(id, digest_change);
    }

    pub(crate) fn databases(&self) -> Vec<DatabaseStatus> {
        let names = self.catalogue.names();
        names.filter_map(|name| self.database(name)).collect()
    }

    pub(crate) fn changed_since(&self, index: LogIndex) -> Option<Vec<DatabaseStatus>> {
        if self.snapshots.is_switching() || !self.catalogue.active().all(|(_, it)| is_whole(it)) {
            return None;
        }
        let changed = self.catalogue.changed_since(index);
        changed.map(|id| self.database_of(id)).collect()
    }

    /// The database of this name at this node's applied index, if there is one. Call it only
    /// between iterations.
    pub(crate) fn database(&self, name: &str) -> Option<DatabaseStatus> {
        self.database_of(self.catalogue.find(name)?)
    }

    /// The same for the database of this id.
    pub(crate) fn database_of(&self, id: DatabaseId) -> Option<DatabaseStatus> {
        let state = self.catalogue.get(id)?;
        is_whole(state).then_some(DatabaseStatus {
            id,
            name: state.name.clone(),
            commit_point: state.committed?,
        })
    }

    pub(crate) fn find_database(&self, name: &str) -> Option<DatabaseId> {
        let id = self.catalogue.find(name)?;
        let state = self.catalogue.get(id)?;
        is_whole(state).then_some(id)
    }

    /// Checks that a database can be read at the applied index.
    ///
    /// # Errors
    /// Its file may hold parts of entries that are not applied yet, because it came with a snapshot
    /// or the log was corrupt below them. The leader will send those entries. Or the file is wrong,
    /// and awaits its repair.
    pub(crate) fn check_whole(&self, name: &str) -> Result<(), Error> {
        let found = self.catalogue.find(name);
        match found.and_then(|id| self.catalogue.get(id)) {
            Some(state) if !is_whole(state) || self.snapshots.is_switching() => {
                Err(Error::busy(BusyReason::DatabaseIncomplete))
            }
            _ => Ok(()),
        }
    }

    /// Records that a committed entry of another leader has changed a database.
    pub(crate) fn entry_applied(
        &mut self,
        context: &mut Context,
        id: DatabaseId,
        index: LogIndex,
        end: CommitPoint,
    ) {
        if let Some(state) = self.catalogue.get_mut(id) {
            state.entry_committed(index, end, context.now, context.config.large_bytes);
        }
        // No tick arrives during log replay, which must not use more memory either.
        self.prune_wal(context, id);
        self.throttle_appends(context, id);
    }

    /// After a loss of leadership: rolls back the databases in `changed`, and those with entries in
    /// flight.
    pub(crate) fn undo_speculation(
        &mut self,
        context: &mut Context,
        mut changed: BTreeSet<DatabaseId>,
    ) {
        self.restores.forget_uploads();
        self.large = Large::default();
        self.surveys = Surveys::default();
        self.snapshots.stop_sending();
        // Their connections were closed at the proposal, which may have left commits to roll back.
        changed.extend(self.catalogue.abandon_pending());
        self.catalogue.change_active(|id, state| {
            state.digests.forget_after(context.applied);
            if state.abandon_in_flight() {
                changed.insert(id);
            }
        });
        for database in changed {
            let state = self.catalogue.get(database);
            if let Some(to) = state.and_then(|state| state.committed)
                && !mutation!(NoRollBack)
            {
                context
                    .effects
                    .push_back(DatabaseEffect::RollBack { database, to }.into());
            }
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

/// Whether a database may be read. Until it is checked, its file may hold pages of entries up to
/// its target, which a snapshot can deliver before the entries themselves.
fn is_whole(state: &DatabaseState) -> bool {
    state.status == FileStatus::Right || mutation!(ShownBeforeItsTarget)
}
