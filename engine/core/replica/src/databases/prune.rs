//! When superseded frames are dropped from a WAL, and when that makes it worth postponing a
//! checkpoint.
//!
//! A workload that updates scattered pages, such as inserts into indexes, writes far fewer bytes if
//! checkpoints are rare. Pruning makes that possible without more memory.

use ringlite_types::DatabaseId;
use ringlite_vfs::Retention;

use super::{Catalogue, DatabaseState, Databases};
use crate::context::Context;
use crate::{Config, DatabaseEffect};

/// A checkpoint is postponed until its frames, dropped or not, are at most this many times the
/// memory for them. This bounds the log that is replayed after a crash.
const FRAMES_PER_MEMORY: u64 = 8;
/// The same for patches, which take a sixth of the log.
const PATCHED_FRAMES_PER_MEMORY: u64 = 16;
/// A checkpoint is cheap if it writes at most this fraction of its frames.
const CHEAP_DIVISOR: u64 = 8;
/// The same for patches, next to whose small log a checkpoint weighs more.
const PATCHED_CHEAP_DIVISOR: u64 = 32;
/// A WAL counts as patched if patches save this fraction of `checkpoint_bytes`.
const PATCHED_SAVING_DIVISOR: u64 = 32;
/// A WAL is pruned this many times for each `checkpoint_bytes` of frames.
const PRUNES_PER_CHECKPOINT: u64 = 4;

fn prune_bytes(config: &Config) -> u64 {
    (config.checkpoint_bytes / PRUNES_PER_CHECKPOINT).min(config.prune_bytes_max)
}

impl DatabaseState {
    /// Whether checkpoints are made rarer, because they would write more than the patches in the
    /// log. That takes memory, of which about 100 bytes per frame are not counted. So it does not
    /// apply to WALs that share their memory.
    pub(super) fn is_patched(&self, config: &Config) -> bool {
        config.shared_wal_bytes.is_none()
            && self.file.retention.saved_bytes > config.checkpoint_bytes / PATCHED_SAVING_DIVISOR
    }

    /// Whether its pending frames are too few to be pruned.
    pub(super) fn has_small_wal(&self, config: &Config) -> bool {
        self.pending_bytes() <= prune_bytes(config)
    }

    /// The memory for its WAL.
    fn wal_bytes_max(&self, config: &Config) -> u64 {
        config.wal_bytes_max + u64::from(self.is_patched(config)) * (config.wal_bytes_max / 2)
    }

    /// The memory in its WAL at which a checkpoint starts at the latest. The rest is for the
    /// commits that arrive meanwhile.
    pub(super) fn wal_bytes_due(&self, config: &Config) -> u64 {
        self.wal_bytes_max(config) - self.wal_bytes_max(config) / 8
    }

    /// Whether a checkpoint that is due by the number of frames should wait until the WAL's memory
    /// is full.
    ///
    /// It should not if nearly all frames are superseded: it is cheap, and keeps recovery short.
    /// Nor if nearly all are whole pages that are still needed: waiting would save nothing.
    pub(super) fn postpones_checkpoint(&self, config: &Config) -> bool {
        let (written, retention) = (self.file.written_frames, self.file.retention);
        let examined = retention.horizon.saturating_sub(written);
        let dropped = retention.released_frames.saturating_sub(written);
        let saved = retention.saved_bytes / self.bytes_of(1);
        let (frames_per_memory, cheap_divisor) = if self.is_patched(config) {
            (PATCHED_FRAMES_PER_MEMORY, PATCHED_CHEAP_DIVISOR)
        } else {
            (FRAMES_PER_MEMORY, CHEAP_DIVISOR)
        };
        self.pending_bytes() / frames_per_memory < self.wal_bytes_due(config)
            && examined / 8 < dropped + saved
            && dropped < examined - examined / cheap_divisor
    }
}

impl Catalogue {
    /// Records the result of [`DatabaseEffect::PruneWal`].
    pub(crate) fn wal_pruned(&mut self, database: DatabaseId, retention: Retention) {
        if let Some(state) = self.get_mut(database) {
            state.file.pruned(retention);
        }
    }
}

impl Databases {
    /// Prunes every WAL that has enough new frames.
    pub(crate) fn prune_wals(&mut self, context: &mut Context) {
        let states = self.catalogue.active();
        let due = states.filter(|(id, state)| self.is_prune_due(context, *id, state));
        for id in due.map(|(id, _)| id).collect::<Vec<_>>() {
            self.request_prune(context, id);
        }
    }

    /// Prunes the WAL of one database if it has enough new frames.
    pub(super) fn prune_wal(&mut self, context: &mut Context, database: DatabaseId) {
        let state = self.catalogue.get(database);
        if state.is_some_and(|state| self.is_prune_due(context, database, state)) {
            self.request_prune(context, database);
        }
    }

    /// Prunes a WAL, which also updates its [`Retention`].
    pub(super) fn request_prune(&mut self, context: &mut Context, database: DatabaseId) {
        let bound = self.checkpoint_bound(context);
        if let Some(state) = self.catalogue.get_mut(database) {
            let ends = state.file.begin_prune(bound);
            // Memory that the WALs share is not spent on caches.
            let config = &context.config;
            let cache_limit_bytes =
                (config.shared_wal_bytes).map_or(state.wal_bytes_max(config), |_| 0);
            let effect = DatabaseEffect::PruneWal {
                database,
                ends,
                cache_limit_bytes,
            };
            context.effects.push_back(effect.into());
        }
    }

    /// A checkpoint cannot begin with an end below the horizon. So the horizon stays among the
    /// entries that may be written to the file, and does not move while a target is announced.
    fn is_prune_due(&self, context: &Context, id: DatabaseId, state: &DatabaseState) -> bool {
        let config = &context.config;
        let new_bytes = state.bytes_of(
            state
                .file
                .frames_since_prune(self.checkpoint_bound(context)),
        );
        new_bytes > prune_bytes(config)
            && state.file.lacks_large().is_none()
            && !self.checkpoints.is_announcing(id)
            && !self.snapshots.is_installing()
    }
}
