//! Keeps checkpoints and writers in step.
//!
//! A checkpoint shares the disk with the log, so it is spread out: it is due to end when its WAL
//! has grown by a certain fraction. If the disk cannot keep up even at full speed, the writers are
//! slowed down, the more the closer the WAL is to its limit. A follower delays the appends of its
//! leader instead. At the limit it also stops applying the entries that it has, since their pages
//! may be hundreds of times larger than their encoding.

use ringlite_raft::Role;
use ringlite_types::DatabaseId;
use ringlite_vfs::WAL_INDEX_BYTES_MIN;

use super::checkpoint::{is_urgent, pending_log_bytes};
use super::{DatabaseState, Databases};
use crate::context::Context;
use crate::disk_space::RESERVED_TRANSACTION_BYTES;
use crate::{DiskSpace, Obstacle};

/// When a full disk keeps this many times the WALs' shared memory in use, a node reports that.
const FULL_DISK_REPORT_FACTOR: u64 = 3;
/// It accepts no more entries once this many times that memory is in use in addition.
const FULL_DISK_MARGIN_FACTOR: u64 = 5;
/// The margin exceeds the largest transaction that a leader admits for a full disk, so that a later
/// drop is not held up.
const FULL_DISK_MARGIN_BYTES_MIN: u64 = RESERVED_TRANSACTION_BYTES + (1 << 20);
/// A leader has acted on the report of a full disk after this many ticks.
const FULL_DISK_REPORT_TICKS: u64 = 3;
/// How long a follower with a full WAL waits for readers. The node ends them after half of this,
/// but an application's code may keep its snapshot.
const READERS_WAIT_TICKS_MAX: u64 = 200;

/// A checkpoint may last until the WAL has grown by this fraction. A longer one would lengthen the
/// log that is replayed after a crash.
const GROWTH_DIVISOR: u64 = 3;
/// The same for a patched WAL, which grows more slowly.
const PATCHED_GROWTH_DIVISOR: u64 = 8;
/// A checkpoint does not pause once its database has had no commit for this many ticks.
const IDLE_TICKS: u64 = 10;

/// The least size of a WAL that shares its memory with others.
const SHARED_WAL_BYTES_MIN: u64 = 32 << 10;
/// Each WAL may use all of the shared memory, until together they exceed this many times its size.
/// It is then divided equally among them.
const SHARED_DIVISION_FACTOR: u64 = 2;
/// Writers wait once checkpoints could free this many times the shared memory.
const SHARED_THROTTLE_FACTOR: u64 = 4;

/// How fast a running checkpoint should write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPace {
    /// How many of its pages should be written by now, in percent.
    pub due_percent: u64,
    /// Whether it should pause while it is ahead of that.
    pub pauses: bool,
}

/// The moment at which a checkpoint has begun to write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    tick: u64,
    retained_bytes: u64,
}

impl Start {
    pub(super) fn new(context: &Context, state: &DatabaseState) -> Self {
        Self {
            tick: context.now,
            retained_bytes: state.retained_bytes(),
        }
    }
}

/// The state of pacing that the databases of a shard share.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// How long the last checkpoint took.
    checkpoint_ticks: u64,
    /// The ticks for which some database has been throttled without interruption.
    throttled_ticks: u64,
    /// The last database in which applying has reached the limit.
    throttled_apply: Option<DatabaseId>,
    /// The number of pins that wait for entries or for disk space.
    waiting_pins: u32,
    /// Whether WALs that share their memory have together reached the limit for one.
    is_shared_memory_full: bool,
    /// The memory of the WALs, while a full disk keeps them there.
    bytes_held_by_disk: Option<u64>,
    /// The tick since which this node's replies to heartbeats say that it is exhausted.
    exhaustion_reported_at: Option<u64>,
    /// Whether too many entries are unapplied, and the next iteration continues with them.
    has_apply_backlog: bool,
    /// Whether the indexes of the WALs in use exceed the shared memory. Checkpoints then do not
    /// wait.
    pub(super) is_crowded: bool,
}

impl Pacing {
    /// Whether waiting for a checkpoint is futile. While one lacks space, those of the other
    /// databases may not get their turns.
    fn is_stalled(&self) -> bool {
        self.bytes_held_by_disk.is_some()
    }

    pub(super) fn checkpoint_ended(&mut self, context: &Context, start: Start) {
        self.checkpoint_ticks = context.now - start.tick;
        self.throttled_ticks = 0;
    }
}

impl Databases {
    pub(crate) fn is_checkpoint_behind(&self, context: &Context, id: DatabaseId) -> bool {
        (self.catalogue.get(id)).is_some_and(|state| is_behind(context, state))
    }

    /// The pace for the running checkpoint of a database.
    pub(crate) fn checkpoint_pace(&self, context: &Context, id: DatabaseId) -> CheckpointPace {
        let unpaced = |due_percent| CheckpointPace {
            due_percent,
            pauses: false,
        };
        let Some(state) = self.catalogue.get(id) else {
            return unpaced(100);
        };
        if is_behind(context, state) || is_urgent(context, state) || self.snapshots.is_installing()
        {
            return unpaced(100);
        }
        let Some(start) = self.checkpoints.start_of(id) else {
            return unpaced(0);
        };
        let grown_bytes = state.retained_bytes().saturating_sub(start.retained_bytes);
        let divisor = if state.is_patched(&context.config) {
            PATCHED_GROWTH_DIVISOR
        } else {
            GROWTH_DIVISOR
        };
        let due_percent = 100 * divisor * grown_bytes / start.retained_bytes.max(1);
        let is_idle = context.now - state.file.committed_at >= IDLE_TICKS;
        CheckpointPace {
            due_percent: due_percent.min(100),
            pauses: !is_idle && !self.checkpoints.has_backlog,
        }
    }

    /// On each tick: divides the memory among the WALs that are in use, if it is shared and short.
    pub(crate) fn share_wal_memory(&mut self, context: &mut Context) {
        let Some(shared_bytes) = context.config.shared_wal_bytes else {
            return;
        };
        let with_wals = || self.catalogue.active().chain(self.catalogue.queued());
        let sizes = with_wals().map(|(_, state)| state.excess_bytes());
        let in_use = sizes.filter(|bytes| *bytes > 0);
        let (count, total) =
            in_use.fold((0, 0), |(count, total), bytes| (count + 1, total + bytes));
        let bytes = if total > SHARED_DIVISION_FACTOR * shared_bytes {
            (shared_bytes / count).max(SHARED_WAL_BYTES_MIN)
        } else {
            shared_bytes
        };
        context.config.set_wal_bytes(bytes.min(shared_bytes));
        // One write to each of many databases can outpace the checkpoints, which run one at a time.
        let unblocked = with_wals().filter(|(_, state)| state.file.held_by.is_none());
        let dirty = unblocked.filter(|(_, state)| !state.file.is_clean());
        let freeable = dirty.map(|(_, state)| state.excess_bytes() + WAL_INDEX_BYTES_MIN);
        self.pacing.is_shared_memory_full =
            freeable.sum::<u64>() >= SHARED_THROTTLE_FACTOR * shared_bytes;
        self.pacing.is_crowded = count * WAL_INDEX_BYTES_MIN > shared_bytes;
    }

    /// Gives the writers of each database that is behind their allowance for one tick. At that
    /// rate, the rest of its memory would last as long as a checkpoint takes.
    pub(crate) fn renew_throttles(&mut self, context: &Context) {
        let pacing = &mut self.pacing;
        let ticks = pacing.checkpoint_ticks.max(pacing.throttled_ticks).max(1);
        let mut is_any_behind = false;
        self.catalogue.change_active(|id, state| {
            // A blocked checkpoint ends immediately, so readers do not block this one.
            let start = self.checkpoints.start_of(id);
            if state.is_blocked() && start.is_some_and(|start| context.now - start.tick > 1) {
                state.file.held_by = None;
            }
            state.file.readers_wait_ticks +=
                u64::from(state.is_blocked() && is_full(context, state));
            state.file.frames_max = is_behind(context, state).then(|| {
                let free_bytes =
                    (context.config.wal_bytes_hard).saturating_sub(state.excess_bytes());
                let allowance = free_bytes.div_ceil(state.bytes_of(ticks));
                // An unused allowance expires, and an exceeded one is paid back.
                let used = state.file.frames_max.unwrap_or(u64::MAX);
                used.min(state.total_frames()) + allowance
            });
            is_any_behind |= state.file.frames_max.is_some();
        });
        if is_any_behind {
            pacing.throttled_ticks += 1;
        } else {
            pacing.throttled_ticks = 0;
        }
    }

    /// Whether new writers of a database have to wait for a checkpoint, or for a WAL restart.
    pub(crate) fn is_parked(&self, context: &Context, id: DatabaseId) -> bool {
        let state = self.catalogue.get(id);
        state.is_some_and(|state| self.awaits_restart(context, id, state))
            || self.waits_for_checkpoint(context, id)
    }

    pub(crate) fn waits_for_checkpoint(&self, context: &Context, id: DatabaseId) -> bool {
        let state = self.catalogue.get(id);
        let state = state.filter(|_| !self.pacing.is_stalled());
        state.is_some_and(|state| {
            self.is_throttled(context, id, state) || outgrows_space(context, state)
        })
    }

    /// Whether writers have to wait for a checkpoint that frees memory.
    pub(crate) fn is_throttling(&self, context: &Context, id: DatabaseId) -> bool {
        let state = self.catalogue.get(id).filter(|_| !self.pacing.is_stalled());
        state.is_some_and(|state| self.is_throttled(context, id, state))
    }

    /// Records that a pin begins or ends to wait.
    pub(crate) fn pin_waits(&mut self, begins: bool) {
        if begins {
            self.pacing.waiting_pins += 1;
        } else {
            self.pacing.waiting_pins -= 1;
        }
    }

    /// Waiting helps while a checkpoint is in progress, or while a pin blocks it. A pin soon ends
    /// or moves, unless it needs disk space or entries for that. Readers are ended instead.
    fn is_throttled(&self, context: &Context, id: DatabaseId, state: &DatabaseState) -> bool {
        let is_used_up = |frames_max| state.total_frames() >= frames_max;
        let is_full = is_full(context, state);
        if let Some(obstacle) = state.file.held_by {
            let ends_soon = match obstacle {
                Obstacle::Pin => self.pacing.waiting_pins == 0,
                Obstacle::FullDisk => self.checkpoints.delays(id),
                Obstacle::Readers | Obstacle::LostFile => false,
            };
            return is_full && context.disk_space.is_free() && ends_soon;
        }
        let is_over_limit =
            is_behind(context, state) && (is_full || state.file.frames_max.is_some_and(is_used_up));
        (is_over_limit || self.pacing.is_shared_memory_full) && self.checkpoints.delays(id)
    }

    /// Checks the limit of a database after an entry was applied to it.
    pub(super) fn throttle_appends(&mut self, context: &Context, id: DatabaseId) {
        if self.is_throttling(context, id) || self.stops_applying(context, id) {
            self.pacing.throttled_apply = Some(id);
        }
    }

    /// Records whether applying has to catch up before this node accepts more entries.
    pub(crate) fn note_apply_backlog(&mut self, has_backlog: bool) {
        self.pacing.has_apply_backlog = has_backlog;
    }

    /// Whether a follower has to wait before it accepts more entries.
    pub(crate) fn are_appends_throttled(&self, context: &Context) -> bool {
        self.pacing.has_apply_backlog
            || (self.pacing.throttled_apply).is_some_and(|id| self.is_throttling(context, id))
            || self.is_exhaustion_unreported(context)
            || self.does_full_disk_hold(context, full_disk_stop_bytes)
    }

    /// Whether the leader may not know yet that this node is exhausted. If the node acknowledged
    /// entries until then, a fast writer could use up the margin that is meant for a drop.
    fn is_exhaustion_unreported(&self, context: &Context) -> bool {
        let is_recent = |tick| context.now < tick + FULL_DISK_REPORT_TICKS;
        self.is_memory_exhausted(context)
            && self.pacing.exhaustion_reported_at.is_none_or(is_recent)
    }

    /// Records a heartbeat. The reply to it has the state of the disk.
    pub(crate) fn note_heartbeat(&mut self, context: &Context) {
        let since = self.pacing.exhaustion_reported_at.unwrap_or(context.now);
        let is_exhausted = context.disk_space == DiskSpace::Exhausted;
        self.pacing.exhaustion_reported_at = is_exhausted.then_some(since);
    }

    /// Whether the WALs are at their limit, so that the entries of other leaders have to wait for a
    /// checkpoint before they are applied.
    pub(crate) fn is_apply_throttled(&self, context: &Context) -> bool {
        // Unapplied entries do not count, since applying them may free memory. A new leader cannot
        // wait for space, since it accepts no drop until it has applied them.
        let is_disk_at_limit = context.raft.role() != Role::Leader
            && (self.pacing.bytes_held_by_disk)
                .is_some_and(|wal_bytes| exceeds(context, wal_bytes, full_disk_stop_bytes));
        is_disk_at_limit
            || (self.pacing.throttled_apply).is_some_and(|id| self.stops_applying(context, id))
    }

    /// Whether a database is at its limit, and a checkpoint is in progress or is about to start.
    fn stops_applying(&self, context: &Context, id: DatabaseId) -> bool {
        let Some(state) = self.catalogue.get(id).filter(|_| !self.pacing.is_stalled()) else {
            return false;
        };
        // A checkpoint waits for the log, which on a full disk may in turn wait for a drop.
        let waits_for_log = || {
            context.raft.durable() < context.applied
                && (context.disk_space.is_free()
                    || exceeds(context, state.excess_bytes(), full_disk_stop_bytes))
        };
        let waiting_helps = || match state.file.held_by {
            None => {
                self.is_throttled(context, id, state)
                    || self.is_due(context, state)
                    || waits_for_log()
            }
            // It would not serve for as long as the obstacle lasts.
            Some(_) if context.raft.role() == Role::Leader => false,
            Some(Obstacle::Readers) => {
                is_full(context, state) && state.file.readers_wait_ticks < READERS_WAIT_TICKS_MAX
            }
            // It is not stalled, so the disk seems free. The retry succeeds, or reveals a quota.
            Some(Obstacle::FullDisk) => is_full(context, state),
            Some(Obstacle::Pin | Obstacle::LostFile) => self.is_throttled(context, id, state),
        };
        (is_full(context, state) || self.pacing.is_shared_memory_full) && waiting_helps()
    }

    /// Whether this node should report its log as exhausted, because it has little memory left for
    /// entries. A leader that needs it then sends only drops, which still fit.
    pub(crate) fn is_memory_exhausted(&self, context: &Context) -> bool {
        self.does_full_disk_hold(context, full_disk_report_bytes)
    }

    /// Whether the WALs and the unapplied entries exceed a limit because of a full disk.
    fn does_full_disk_hold(&self, context: &Context, limit: fn(u64) -> u64) -> bool {
        (self.pacing.bytes_held_by_disk).is_some_and(|wal_bytes| {
            let unapplied_bytes = context.log_window.bytes_after(context.applied);
            exceeds(context, wal_bytes + unapplied_bytes, limit)
        })
    }

    /// Measures what has to stay in memory until there is free space.
    pub(crate) fn watch_full_disk(&mut self, context: &Context) {
        let states = || {
            let with_wals = self.catalogue.active().chain(self.catalogue.queued());
            with_wals.map(|(_, state)| state)
        };
        // A disk with free space may lack the inodes for a database.
        let is_blocked = context.waits_for_space()
            || !context.disk_space.is_free()
                && states().any(|state| state.file.held_by == Some(Obstacle::FullDisk));
        self.pacing.bytes_held_by_disk = is_blocked.then(|| {
            let dirty = states().filter(|state| !state.file.is_clean());
            let sizes = dirty.map(|state| state.excess_bytes() + WAL_INDEX_BYTES_MIN);
            sizes.sum()
        });
    }
}

/// Whether the WALs share their memory, and `bytes` is more than `limit` gives for its size.
fn exceeds(context: &Context, bytes: u64, limit: fn(u64) -> u64) -> bool {
    (context.config.shared_wal_bytes).is_some_and(|shared| bytes > limit(shared))
}

fn full_disk_report_bytes(shared_bytes: u64) -> u64 {
    FULL_DISK_REPORT_FACTOR * shared_bytes
}

fn full_disk_stop_bytes(shared_bytes: u64) -> u64 {
    let margin_bytes = (FULL_DISK_MARGIN_FACTOR * shared_bytes).max(FULL_DISK_MARGIN_BYTES_MIN);
    full_disk_report_bytes(shared_bytes) + margin_bytes
}

/// Whether checkpoints have not kept up with the writers.
fn is_behind(context: &Context, state: &DatabaseState) -> bool {
    state.excess_bytes() >= context.config.wal_bytes_hard / 2
}

/// Whether the WAL of a database has reached its limit.
fn is_full(context: &Context, state: &DatabaseState) -> bool {
    state.excess_bytes() >= context.config.wal_bytes_hard
}

/// Whether writers have to wait for a checkpoint, because more pending pages might not fit the
/// free space. Waiting would not help while the checkpoint is blocked.
fn outgrows_space(context: &Context, state: &DatabaseState) -> bool {
    pending_log_bytes(context, state) / 2 >= context.log_budget_bytes()
        && state.file.held_by.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DiskSpace;

    #[test]
    fn an_admitted_transaction_fits_between_the_report_of_a_full_disk_and_the_stop() {
        for shared_bytes in [64 << 10, 1 << 20, 32 << 20] {
            let margin = full_disk_stop_bytes(shared_bytes) - full_disk_report_bytes(shared_bytes);
            assert!(margin > DiskSpace::Reserve(0).transaction_bytes_max());
        }
    }
}
