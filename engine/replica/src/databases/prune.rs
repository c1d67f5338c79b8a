//! When superseded frames are dropped from a WAL, and when that makes it worth postponing a
//! checkpoint.
//!
//! A workload that updates scattered pages, such as inserts into indexes, writes far fewer bytes if
//! checkpoints are rare. Pruning makes that possible without more memory.

use ringlite_vfs::Pruned;

use super::DatabaseState;
use crate::{Config, DatabaseEffect, DatabaseId, Replica};

/// A WAL is pruned until its frames, dropped or not, are this many times `wal_bytes_max`. This
/// bounds the wal-index and the log that is replayed after a crash.
const FRAMES_PER_MEMORY: u64 = 8;
/// A WAL is pruned this many times for each `backfill_bytes` of frames.
const PRUNES_PER_CHECKPOINT: u64 = 4;

impl DatabaseState {
    /// Whether the WAL may still grow by pruning. Otherwise it is due for a restart, and every new
    /// frame counts towards the limits that enforce one.
    fn is_prunable(&self, config: &Config) -> bool {
        self.wal_bytes() < config.wal_bytes_max.saturating_mul(FRAMES_PER_MEMORY)
            && self.bytes_of(self.file.written_frames) < config.wal_bytes_max
            && self.file.lacks_large().is_none()
    }

    /// Whether a checkpoint that is due by the number of frames should wait until the WAL's memory
    /// is full.
    ///
    /// It should not if nearly all frames are superseded: it is cheap, and keeps recovery and
    /// wal-index lookups short. Nor if nearly none are: waiting would save nothing.
    pub(super) fn postpones_checkpoint(&self, config: &Config) -> bool {
        let Pruned { horizon, dropped } = self.file.pruned;
        let margin = horizon / 8;
        self.is_prunable(config)
            && self.retained_bytes() < config.wal_bytes_max
            && margin < dropped
            && dropped < horizon - margin
    }
}

impl Replica {
    /// Prunes every WAL that has enough new frames.
    pub(super) fn prune_wals(&mut self) {
        let states = self.databases.catalogue.iter();
        let due = states.filter(|(id, state)| self.is_prune_due(*id, state));
        for id in due.map(|(id, _)| id).collect::<Vec<_>>() {
            self.prune_wal(id);
        }
    }

    /// Prunes the WAL of one database if it has enough new frames.
    pub(super) fn prune_wal(&mut self, database: DatabaseId) {
        let state = self.databases.catalogue.get(database);
        if !state.is_some_and(|state| self.is_prune_due(database, state)) {
            return;
        }
        let bound = self.fileable();
        if let Some(state) = self.databases.catalogue.get_mut(database) {
            let ends = state.file.begin_prune(bound);
            self.effects
                .push_back(DatabaseEffect::PruneWal { database, ends }.into());
        }
    }

    /// A checkpoint cannot end below the horizon. So the horizon stays among the entries that may
    /// be written to the file, and does not move once a checkpoint has announced its target.
    fn is_prune_due(&self, id: DatabaseId, state: &DatabaseState) -> bool {
        let new_bytes = state.bytes_of(state.file.frames_since_prune(self.fileable()));
        new_bytes > self.config.backfill_bytes / PRUNES_PER_CHECKPOINT
            && state.is_prunable(&self.config)
            && !self.databases.checkpoints.is_serving(id)
            && !self.databases.snapshots.is_installing()
    }

    /// Records the result of [`DatabaseEffect::PruneWal`].
    pub(crate) fn wal_pruned(&mut self, database: DatabaseId, pruned: Pruned) {
        if let Some(state) = self.databases.catalogue.get_mut(database) {
            state.file.pruned = pruned;
        }
    }
}
