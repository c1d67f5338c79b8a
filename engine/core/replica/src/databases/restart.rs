//! Schedules WAL restarts, which remove checkpointed frames from a wal-index.
//!
//! A restart does no IO and waits for no commit. It only needs a moment without a transaction, so
//! it takes the write lock's next turn. Until it succeeds, only the wal-index grows.

use ringlite_types::DatabaseId;

use super::checkpoint::RETRY_TICKS;
use super::{DatabaseState, Databases};
use crate::Effect;
use crate::context::Context;

/// The memory that a checkpointed frame takes until a restart: its place in the wal-index, and its
/// page number.
const INDEX_BYTES_PER_FRAME: u64 = 12;
/// Waiting for readers blocks the event loop, so a restart does that only once it is overdue by
/// this factor.
const OVERDUE_FACTOR: u64 = 8;

impl DatabaseState {
    /// The number of frames that a restart would remove.
    fn removable_frames(&self) -> u64 {
        self.file.written_frames - self.file.restart.removed_frames
    }

    /// The memory that a restart would free, if readers block it.
    pub(super) fn index_bytes_held_by_readers(&self) -> u64 {
        u64::from(self.file.restart.is_blocked) * self.removable_frames() * INDEX_BYTES_PER_FRAME
    }
}

impl Databases {
    /// Makes a restart due if checkpoints have written enough frames since the last one.
    pub(super) fn schedule_restart(&mut self, context: &Context, id: DatabaseId) {
        if let Some(state) = self.catalogue.get_mut(id)
            && state.bytes_of(state.removable_frames()) >= context.config.wal_bytes_max
        {
            state.file.restart.due_at = Some(context.now);
            self.restarts.insert(id);
        }
    }

    /// Whether a restart is attempted as soon as the write lock is free.
    pub(super) fn awaits_restart(
        &self,
        context: &Context,
        id: DatabaseId,
        state: &DatabaseState,
    ) -> bool {
        state
            .file
            .restart
            .due_at
            .is_some_and(|tick| tick <= context.now)
            && !self.checkpoints.is_writing(id)
            && !self.snapshots.is_installing()
    }

    /// Attempts the restarts that are due, in the databases whose write lock is free.
    pub(crate) fn restart_wals(
        &mut self,
        context: &mut Context,
        is_locked: impl Fn(DatabaseId) -> bool,
    ) {
        let is_due = |state: &DatabaseState| state.file.restart.due_at.is_some();
        (self.restarts).retain(|id| self.catalogue.get(*id).is_some_and(is_due));
        for &database in &self.restarts {
            let state = self.catalogue.get(database);
            if state.is_some_and(|state| self.awaits_restart(context, database, state))
                && !is_locked(database)
                && let Some(state) = self.catalogue.get_mut(database)
            {
                state.file.restart.due_at = Some(context.now + RETRY_TICKS);
                let bytes = state.bytes_of(state.removable_frames());
                context.effects.push_back(Effect::RestartWal {
                    database,
                    waits_for_readers: bytes / OVERDUE_FACTOR >= context.config.wal_bytes_max,
                });
            }
        }
    }

    /// Records the result of an attempt.
    pub(crate) fn wal_restarted(&mut self, id: DatabaseId, is_restarted: bool, is_hindered: bool) {
        let Some(state) = self.catalogue.get_mut(id) else {
            return;
        };
        state.file.restart.is_blocked = !is_restarted && !is_hindered;
        if is_restarted {
            state.file.restart.removed_frames = state.file.written_frames;
            state.file.restart.due_at = None;
        }
    }
}
