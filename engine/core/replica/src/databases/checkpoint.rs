//! Schedules checkpoints, which move committed pages from the WALs to the database files, and the
//! log compaction that follows.
//!
//! One database at a time passes three stages. *Announce*: the manifest records how far its file
//! may be written (`target`). *Write*: another thread writes the pages. *Record*: the manifest
//! records how far the file is complete (`applied`), and the log is compacted.
//!
//! Small checkpoints that are due at the same time form a *round*. They are written one after
//! another, but announced and recorded together.
//!
//! Commits continue throughout. [Pacing](super::pacing) keeps checkpoints and writers in step.
//!
//! A large transaction takes long to write. Once announced, it is written in the background, and
//! blocks neither writers nor the checkpoints of other databases.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringlite_entries::DatabaseFile;
use ringlite_entries::writes::WriteTable;
use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;

use super::pacing::Start;
use super::{DatabaseState, Databases};
use crate::context::Context;
use crate::log_window::LogWindow;
use crate::speculation::Speculation;
use crate::{DatabaseEffect, Effect, Obstacle};

/// The delay before a checkpoint that readers have blocked is retried, in ticks.
pub(super) const RETRY_TICKS: u64 = 10;
/// The same for a checkpoint whose file is lost.
const LOST_FILE_RETRY_TICKS: u64 = 100;
/// The most checkpoints in a round.
const ROUND_MAX: usize = 64;
/// The log is compacted once this many terms are no longer needed, however small they are.
const TERMS_MAX: u64 = 4;

/// The progress of checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    stage: Stage,
    /// The log starts after this index, according to the last manifest.
    base: LogIndex,
    /// The databases of the current round whose writes have not begun.
    round: VecDeque<DatabaseId>,
    /// The last database that had its own round. The others go first next time.
    last: Option<DatabaseId>,
    /// Whether the last round had small checkpoints.
    were_small: bool,
    /// The databases that are being written in the background, each up to this entry if readers
    /// allow.
    background: BTreeMap<DatabaseId, Option<LogIndex>>,
    /// Whether the last manifest lacks a change of the files, such as a repair or a removal.
    pub(super) is_unrecorded: bool,
    /// Whether another database was due for a checkpoint at the last tick.
    pub(super) has_backlog: bool,
    /// How many checkpoints have run out of space while the disk seemed [free](super::quota).
    pub(super) full_disk_failures: u64,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The manifest is being saved with the targets of the round.
    Announcing,
    /// The pages are being written and synced, up to the entry `newest` if readers allow.
    Writing {
        database: DatabaseId,
        newest: Option<LogIndex>,
        start: Start,
    },
    /// The manifest is being saved with the file's new state.
    Recording,
}

impl Checkpoints {
    pub(super) fn new(base: LogIndex) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    /// Records that a snapshot has replaced all files.
    pub(super) fn installed(&mut self, base: LogIndex) {
        assert!(self.is_idle(), "files are being written");
        self.base = base;
        self.last = None;
    }

    /// Whether no file is being written, or about to be.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle) && self.background.is_empty()
    }

    /// Whether this database has a target, up to which it is about to be written.
    pub(super) fn is_announcing(&self, id: DatabaseId) -> bool {
        self.round.contains(&id)
    }

    /// How the checkpoint of this database has begun, unless there is none or it is a large one.
    pub(super) fn start_of(&self, id: DatabaseId) -> Option<Start> {
        match self.stage {
            Stage::Writing {
                database, start, ..
            } if database == id => Some(start),
            _ => None,
        }
    }

    /// Whether the file of this database is being written.
    pub(super) fn is_writing(&self, database: DatabaseId) -> bool {
        self.start_of(database).is_some() || self.is_checkpointing_large(database)
    }

    /// Whether a checkpoint is in progress that this database's next one has to wait for.
    pub(super) fn delays(&self, database: DatabaseId) -> bool {
        !matches!(self.stage, Stage::Idle) || self.is_checkpointing_large(database)
    }

    /// Whether a large transaction of a database is being checkpointed in the background.
    pub(crate) fn is_checkpointing_large(&self, database: DatabaseId) -> bool {
        self.background.contains_key(&database)
    }
}

/// The facts that a checkpoint needs from other parts of the replica.
pub(crate) struct CheckpointInputs<'a> {
    /// The table that is saved with the manifest.
    pub(crate) writes: &'a mut WriteTable,
    /// Whether this node has led long enough to know the progress of its followers.
    pub(crate) has_settled: bool,
}

/// The caller's next action after a step of a checkpoint.
#[must_use]
pub(crate) enum Next {
    /// None.
    Wait,
    /// Call [`Databases::advance_checkpoint`].
    Advance,
}

impl Databases {
    pub(crate) fn is_flushed(&self, context: &Context, speculation: &Speculation) -> bool {
        let mut states = self.catalogue.active().map(|(_, state)| state);
        context.is_flushing
            && self.checkpoints.is_idle()
            && !self.checkpoints.is_unrecorded
            && speculation.batch().is_empty()
            && self.catalogue.queued().next().is_none()
            && states.all(|it| (it.file.is_clean() || it.is_wrong()) && !it.has_in_flight())
    }

    /// Starts the next step of a checkpoint, if one is due.
    pub(crate) fn advance_checkpoint(
        &mut self,
        context: &mut Context,
        inputs: &mut CheckpointInputs<'_>,
    ) -> Next {
        match self.checkpoints.stage {
            // A snapshot is about to replace the files.
            Stage::Idle if self.snapshots.is_installing() => Next::Wait,
            Stage::Idle => match self.next_round(context) {
                round if !round.is_empty() => self.announce(context, inputs, round),
                // Checkpoints go first, since each of them also saves a manifest.
                _ if self.checkpoints.is_unrecorded => self.record(context, inputs),
                _ if self.is_log_too_long(context, inputs) => self.record(context, inputs),
                _ => Next::Wait,
            },
            Stage::Writing { database, .. } => {
                let has_backlog = self.due(context).any(|(id, _)| id != database);
                self.checkpoints.has_backlog = has_backlog;
                Next::Wait
            }
            Stage::Announcing | Stage::Recording => Next::Wait,
        }
    }

    /// The last entry that may be checkpointed. Entries up to it are committed, applied and durable
    /// in this node's own log, and none belongs to an unfinished run.
    pub(super) fn checkpoint_bound(&self, context: &Context) -> LogIndex {
        let whole = self.parts_first.map_or(context.applied, LogIndex::prev);
        if mutation!(FilesAheadOfTheLog) {
            return context.applied;
        }
        context.applied.min(context.raft.durable()).min(whole)
    }

    /// Whether a database is due for a checkpoint.
    pub(super) fn is_due(&self, context: &Context, state: &DatabaseState) -> bool {
        let bound = self.checkpoint_bound(context);
        is_due(context, state, bound, self.pacing.is_crowded)
    }

    /// The databases that are due for a checkpoint.
    fn due(&self, context: &Context) -> impl Iterator<Item = (DatabaseId, &DatabaseState)> {
        let (bound, is_crowded) = (self.checkpoint_bound(context), self.pacing.is_crowded);
        let next_queued = self.catalogue.queued().take(ROUND_MAX);
        next_queued
            .chain(self.catalogue.active())
            .filter(move |(id, state)| {
                !self.checkpoints.is_checkpointing_large(*id)
                    && is_due(context, state, bound, is_crowded)
            })
    }

    /// A database with many frames has its own round, since it is not pruned while it waits. Those
    /// are served round-robin, and alternate with the small ones, of which the oldest go first.
    /// Otherwise busy databases would starve the others and so block log compaction.
    fn next_round(&mut self, context: &Context) -> VecDeque<DatabaseId> {
        let (mut small, others): (Vec<_>, Vec<_>) = self.due(context).partition(|(_, state)| {
            state.pending_bytes() <= context.config.prune_bytes_max
                && state.file.lacks_large().is_none()
        });
        let last = self.checkpoints.last;
        let other = (others.iter().map(|(id, _)| *id)).min_by_key(|id| (Some(*id) <= last, *id));
        small.sort_unstable_by_key(|(_, state)| state.file.oldest_end());
        let small = VecDeque::from_iter(small.iter().take(ROUND_MAX).map(|(id, _)| *id));
        let other = other.filter(|_| small.is_empty() || self.checkpoints.were_small);
        self.checkpoints.were_small = other.is_none();
        self.checkpoints.last = other.or(last);
        other.map_or(small, |id| [id].into())
    }

    fn announce(
        &mut self,
        context: &mut Context,
        inputs: &mut CheckpointInputs<'_>,
        round: VecDeque<DatabaseId>,
    ) -> Next {
        let (bound, mut has_new_target) = (self.checkpoint_bound(context), false);
        for database in &round {
            if let Some(state) = self.catalogue.get_mut(*database)
                && let Some(target) = state.file.ends_up_to(bound).last().map(|(index, _)| *index)
                && target > state.file.target
                && !mutation!(NoTarget)
            {
                (state.file.target, has_new_target) = (target, true);
            }
        }
        self.checkpoints.round = round;
        if has_new_target {
            self.checkpoints.stage = Stage::Announcing;
            self.save_manifest(context, inputs);
        } else {
            // An earlier checkpoint, which readers blocked, has announced these targets.
            self.write_next(context);
        }
        Next::Wait
    }

    /// Continues once the manifest is durable.
    pub(crate) fn manifest_saved(&mut self, context: &mut Context) -> Next {
        match self.checkpoints.stage {
            Stage::Announcing => {
                self.write_next(context);
                Next::Wait
            }
            Stage::Recording => {
                let base = self.checkpoints.base;
                if base > context.raft.status().base {
                    context.raft.step(ringlite_raft::Input::Cut { up_to: base });
                    context
                        .effects
                        .push_back(Effect::CompactLog { up_to: base });
                    context.log_window.compacted(base);
                }
                self.checkpoints.stage = Stage::Idle;
                Next::Advance
            }
            ref stage => unreachable!("no manifest was to be saved in {stage:?}"),
        }
    }

    /// Starts the next write of the round. Returns false if the round is over.
    fn write_next(&mut self, context: &mut Context) -> bool {
        self.checkpoints.stage = Stage::Idle;
        while let Some(database) = self.checkpoints.round.pop_front() {
            self.write(context, database);
            if !matches!(self.checkpoints.stage, Stage::Idle) {
                return true;
            }
        }
        false
    }

    fn write(&mut self, context: &mut Context, database: DatabaseId) {
        let checkpoint_bound = self.checkpoint_bound(context);
        let Some(state) = self.catalogue.get(database) else {
            return;
        };
        // More may have committed while the manifest was being saved.
        let bound = match (mutation!(NoTarget), mutation!(MoreThanAnnounced)) {
            (false, false) => checkpoint_bound.min(state.file.target),
            _ => checkpoint_bound,
        };
        // It cannot end below the horizon.
        let ends = state.file.ends_between(state.file.retention.horizon, bound);
        let ends: Vec<_> = ends.copied().collect();
        let newest = ends.last().map(|(index, _)| *index);
        (context.effects).push_back(Effect::Checkpoint { database, ends });
        if state.file.lacks_large().is_some() {
            self.checkpoints.background.insert(database, newest);
        } else {
            self.checkpoints.stage = Stage::Writing {
                database,
                newest,
                start: Start::new(context, state),
            };
        }
    }

    /// Continues once the file of `database` durably holds everything up to the entry `end`, which
    /// is `None` if the write was blocked.
    pub(crate) fn checkpointed(
        &mut self,
        context: &mut Context,
        inputs: &mut CheckpointInputs<'_>,
        database: DatabaseId,
        end: Option<LogIndex>,
        obstacle: Obstacle,
    ) -> Next {
        let background = self.checkpoints.background.remove(&database);
        let newest = match (background, &self.checkpoints.stage) {
            (Some(newest), _) => newest,
            (None, Stage::Writing { newest, start, .. }) => {
                self.pacing.checkpoint_ended(context, *start);
                *newest
            }
            (None, stage) => unreachable!("no checkpoint was requested in {stage:?}"),
        };
        if let Some(state) = self.catalogue.get_mut(database) {
            if let Some(end) = end {
                state.file.written(end);
            }
            state.file.checkpoint_ended(context.now);
            state.file.held_by = (end < newest).then_some(obstacle);
            match state.file.held_by {
                Some(Obstacle::LostFile) => {
                    state.file.not_before = context.now + LOST_FILE_RETRY_TICKS;
                }
                Some(_) => state.file.not_before = context.now + RETRY_TICKS,
                None => {}
            }
        }
        let lacks_space = obstacle == Obstacle::FullDisk && end.is_none();
        self.checkpoints.full_disk_failures += u64::from(lacks_space);
        self.request_prune(context, database);
        self.schedule_restart(context, database);
        if background.is_none() {
            // On a full disk the others would fail too, and delay the compaction of the log.
            if lacks_space {
                self.checkpoints.round.clear();
            }
            return if self.write_next(context) {
                Next::Wait
            } else {
                self.record(context, inputs)
            };
        }
        self.checkpoints.is_unrecorded = true;
        Next::Advance
    }

    fn record(&mut self, context: &mut Context, inputs: &mut CheckpointInputs<'_>) -> Next {
        self.checkpoints.is_unrecorded = false;
        self.checkpoints.stage = Stage::Recording;
        self.save_manifest(context, inputs);
        Next::Wait
    }

    /// Whether much of the log is no longer needed. A checkpoint compacts it too, but there may be
    /// none for a long time, for example after a large restore, and a restart would read the whole
    /// log.
    fn is_log_too_long(&mut self, context: &Context, inputs: &CheckpointInputs<'_>) -> bool {
        let current = self.checkpoints.base;
        let log_bytes = context.log_window.bytes_after(current);
        let gain_bytes_min = if context.disk_space.is_free() {
            context
                .config
                .checkpoint_bytes
                .min(context.log_budget_bytes() / 2)
        } else {
            0
        };
        // Each restart begins a segment, so a few bytes can hold several of them. A node that
        // restarts without any write adds only the entry of a new term.
        let term_at = |index| context.raft.entry_id(index).map_or(0, |id| id.term.0);
        let is_worth_it = |base, window: &LogWindow| {
            let gain_bytes = log_bytes.saturating_sub(window.bytes_after(base));
            let gain_terms = term_at(base).saturating_sub(term_at(current));
            base > current && (gain_bytes >= gain_bytes_min || gain_terms >= TERMS_MAX)
        };
        let needed = self.needed_by_others(context, inputs);
        is_worth_it(needed, &context.log_window) && {
            let base = self.base_of_files(context);
            is_worth_it(base.min(needed), &context.log_window)
        }
    }

    /// The entry after which lagging members and snapshots in flight need the log.
    fn needed_by_others(&self, context: &Context, inputs: &CheckpointInputs<'_>) -> LogIndex {
        // Members that lag by more than the window get a snapshot instead.
        let matched = context.raft.status().matched_by_all;
        let members = matched.max(self.end_of_retention(context));
        let members = members.max(context.compactable_for_space(inputs.has_settled));
        // While its files are incomplete, only its log has what this node has acknowledged.
        let is_incomplete = self.catalogue.has_incomplete_file();
        let acknowledged = is_incomplete.then(|| matched.max(context.raft.committed_by_others()));
        let held = [self.snapshots.hold(), acknowledged];
        held.into_iter().flatten().fold(members, LogIndex::min)
    }

    fn save_manifest(&mut self, context: &mut Context, inputs: &mut CheckpointInputs<'_>) {
        let (base, databases) = self.files(context);
        let base = base.min(self.needed_by_others(context, inputs));
        self.checkpoints.base = self.checkpoints.base.max(base);
        let base = self.checkpoints.base;
        if mutation!(CutBeforeTheManifest) && base > context.raft.status().base {
            context.raft.step(ringlite_raft::Input::Cut { up_to: base });
            context
                .effects
                .push_back(Effect::CompactLog { up_to: base });
        }
        let bound = self.checkpoint_bound(context);
        let targets = databases.iter().map(|file| file.target);
        let owed = if databases.is_empty() {
            // No file shows how far the log was applied, which `ringlite recover` needs to know.
            Some(bound)
        } else {
            targets.filter(|target| *target > bound).max()
        };
        let Some(configuration) = context.raft.configuration_at(base).cloned() else {
            unreachable!("the log does not reach from {base} on");
        };
        context.effects.push_back(Effect::SaveManifest {
            base,
            owed: owed.unwrap_or(LogIndex::ZERO),
            configuration,
            databases,
            writes: inputs.writes.save(base),
        });
    }

    /// The entry after which a restart from the database files needs the log, and the state of each
    /// file.
    pub(super) fn files(&mut self, context: &Context) -> (LogIndex, Arc<Vec<DatabaseFile>>) {
        (self.base_of_files(context), self.catalogue.listing.files())
    }

    fn base_of_files(&mut self, context: &Context) -> LogIndex {
        debug_assert!(
            !context
                .effects
                .iter()
                .any(|effect| matches!(effect, Effect::Database(DatabaseEffect::Apply { .. }))),
            "the catalogue does not reflect an applied entry yet"
        );
        let bound = self.checkpoint_bound(context);
        let base = self.catalogue.update_listing(bound, &self.staged);
        // The received part of a restored file is durable only in the log.
        let restore = self.restores.oldest_restore();
        restore.map_or(base, |restore| base.min(restore.prev()))
    }
}

/// The length of the log that cannot be compacted before a checkpoint of this database.
pub(super) fn pending_log_bytes(context: &Context, state: &DatabaseState) -> u64 {
    let oldest = state.file.oldest_end();
    oldest.map_or(0, |oldest| context.log_window.bytes_after(oldest.prev()))
}

fn is_due(context: &Context, state: &DatabaseState, bound: LogIndex, is_crowded: bool) -> bool {
    let (file, config) = (&state.file, &context.config);
    if context.now < file.not_before {
        return false;
    }
    if state.is_wrong() && !needs_checkpoint_while_wrong(context, state) {
        return false;
    }
    // Until then patches may not match their bases. Without a leader to send the missing entries,
    // the node may have been recovered, and then needs those bases.
    if bound < file.first_target && !follows_another(context) && !context.is_flushing {
        return false;
    }
    if let Some(large) = file.lacks_large() {
        return large <= bound;
    }
    let waiting_bytes = state.bytes_of(file.waiting_frames(bound));
    let is_due = || {
        (waiting_bytes >= config.checkpoint_bytes && !state.postpones_checkpoint(config))
            || state.retained_bytes() >= state.wal_bytes_due(config)
            || (file.due_at(config.checkpoint_ticks_max)).is_some_and(|tick| tick <= context.now)
            || is_crowded
            || is_urgent(context, state)
    };
    waiting_bytes > 0 && is_due()
}

fn follows_another(context: &Context) -> bool {
    (context.raft.leader()).is_some_and(|leader| leader != context.raft.id())
}

/// After a checkpoint into a wrong file, the right one would lack those entries if it were put
/// back. So it waits until another leader's writes fill the memory or the log.
pub(super) fn needs_checkpoint_while_wrong(context: &Context, state: &DatabaseState) -> bool {
    follows_another(context)
        && (state.pending_bytes() >= context.config.checkpoint_bytes
            || state.retained_bytes() >= state.wal_bytes_due(&context.config)
            || state.file.lacks_large().is_some()
            || pending_log_bytes(context, state) >= context.log_budget_bytes() / 2)
}

/// Whether the node is stopping, or needs the checkpoint to make space on its disk.
pub(super) fn is_urgent(context: &Context, state: &DatabaseState) -> bool {
    let needs_space = pending_log_bytes(context, state) >= context.log_budget_bytes() / 2;
    // Another process may soon take the rest of the disk.
    let may_lose_space = state.file.may_grow() && !context.disk_space.is_free();
    needs_space || may_lose_space || context.is_flushing
}
