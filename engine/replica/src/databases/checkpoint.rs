//! Schedules checkpoints (`backfill` in the code), which move committed pages from the WALs to the
//! database files, and the log compaction that follows.
//!
//! One database at a time passes three stages. *Announce*: the manifest records how far its file
//! may be written (`target`). *Write*: another thread writes the pages. *Record*: the manifest
//! records how far the file is complete (`applied`), and the log is compacted.
//!
//! A WAL that reaches its limit is restarted. Its writers (on a follower: all applying) pause for
//! the few milliseconds in which the last frames are committed and written. If there are many,
//! another thread writes them first, while the writers wait.
//!
//! A large transaction takes long to write. Once announced, it is written in the background
//! (*aside*), and blocks neither writers nor the checkpoints of other databases.

use std::collections::BTreeMap;

use ringlite_raft::{LogIndex, Role};

use super::DatabaseState;
use crate::log_window::LogWindow;
use crate::{DatabaseEffect, DatabaseFile, DatabaseId, Effect, Replica};

/// For how long writers wait for a restart of the WAL, in ticks, before it is given up.
const DRAIN_TICKS_MAX: u64 = 2;
/// How long a database whose readers stand in the way is left alone, in ticks.
const RETRY_TICKS: u64 = 10;

/// Where backfill stands.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    stage: Stage,
    /// The log begins after this index, by the last manifest.
    base: LogIndex,
    /// Everything goes into the files, however little it is: the node stops.
    flushes: bool,
    /// The database that was looked after last: the others come first.
    last: Option<DatabaseId>,
    /// The databases that are being written aside, each up to this entry if readers let it.
    aside: BTreeMap<DatabaseId, Option<LogIndex>>,
    /// Whether a file has more than the last manifest says.
    is_unrecorded: bool,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// Writers wait until what is in flight has committed.
    Draining { database: DatabaseId, deadline: u64 },
    /// The manifest is being saved with the target.
    Announcing {
        database: DatabaseId,
        restarts: bool,
    },
    /// The pages are being written, up to the entry `newest` if readers let it, or the file is
    /// being synced.
    Writing {
        newest: Option<LogIndex>,
        /// The database whose WAL is begun anew then.
        restarts: Option<DatabaseId>,
    },
    /// The manifest is being saved with what the file holds now.
    Recording,
}

impl Checkpoints {
    pub(super) fn new(base: LogIndex) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    /// The files of a snapshot have taken the place of all others.
    pub(super) fn installed(&mut self, base: LogIndex) {
        assert!(self.is_idle(), "files are being written");
        self.base = base;
        self.last = None;
    }

    /// Whether no file is being written, or about to be.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle) && self.aside.is_empty()
    }

    /// Whether a checkpoint or a WAL restart of this database may be in progress.
    pub(super) fn is_serving(&self, database: DatabaseId) -> bool {
        let has_turn = !matches!(self.stage, Stage::Idle) && self.last == Some(database);
        has_turn || self.aside.contains_key(&database)
    }

    /// The database whose WAL is about to be restarted, so that nothing may be added to it.
    pub(super) fn parked(&self) -> Option<DatabaseId> {
        match self.stage {
            Stage::Draining { database, .. }
            | Stage::Announcing {
                database,
                restarts: true,
            } => Some(database),
            Stage::Writing { restarts, .. } => restarts,
            _ => None,
        }
    }
}

impl Replica {
    /// Whether no session may begin to write in `database` for a moment.
    pub(crate) fn is_parked(&self, database: DatabaseId) -> bool {
        let state = self.databases.catalogue.get(database);
        self.databases.checkpoints.parked() == Some(database)
            || state.is_some_and(|it| self.outgrows_disk(database, it) || self.outgrows_space(it))
    }

    /// Whether the WAL of some database is parked: nothing may be added to it.
    pub fn is_any_parked(&self) -> bool {
        self.databases.checkpoints.parked().is_some()
    }

    /// Whether a WAL is as long as it may get, and the disk is still busy with a file: until that
    /// is done, none can begin anew. It would else grow for as long as the disk takes the log
    /// faster than the files.
    ///
    /// That holds back clients only. What others have committed is applied all the same, as a node
    /// that is to lead must not wait for its disk. And where somebody reads an old state, to wait
    /// for the disk would not help.
    fn outgrows_disk(&self, database: DatabaseId, state: &DatabaseState) -> bool {
        let is_full = state.excess_bytes() >= self.config.wal_bytes_hard && !state.file.is_held;
        let is_idle = matches!(self.databases.checkpoints.stage, Stage::Idle);
        is_full && (!is_idle || self.is_filing_large(database))
    }

    /// Whether writers have to wait for a checkpoint, because more pending pages might not fit the
    /// free space. Waiting would not help while the checkpoint is blocked.
    fn outgrows_space(&self, state: &DatabaseState) -> bool {
        self.pending_log_bytes(state) / 2 >= self.log_budget_bytes() && !state.file.is_held
    }

    /// The length of the log that cannot be compacted before a checkpoint of this database.
    fn pending_log_bytes(&self, state: &DatabaseState) -> u64 {
        let oldest = state.file.oldest_end();
        oldest.map_or(0, |oldest| self.log_window.bytes_behind(oldest.prev()))
    }

    /// Whether a large transaction is being written into the file of a database.
    pub fn is_filing_large(&self, database: DatabaseId) -> bool {
        self.databases.checkpoints.aside.contains_key(&database)
    }

    /// Takes nothing new any more, so that the files can catch up.
    pub(crate) fn flush(&mut self) {
        self.databases.checkpoints.flushes = true;
        self.raft.step(ringlite_raft::Input::Retire);
        self.drive_backfill();
    }

    /// Whether the node is about to stop.
    pub(crate) fn is_flushing(&self) -> bool {
        self.databases.checkpoints.flushes
    }

    /// Whether the database files hold everything that has been applied here, after
    /// [`crate::Input::Flush`].
    pub fn is_flushed(&self) -> bool {
        let mut states = self.databases.catalogue.iter().map(|(_, state)| state);
        self.databases.checkpoints.flushes
            && self.databases.checkpoints.is_idle()
            && self.speculation.batch().is_empty()
            && states.all(|state| state.file.is_clean() && !state.has_in_flight())
    }

    /// Begins the next step, if it is time for one.
    pub(crate) fn drive_backfill(&mut self) {
        match self.databases.checkpoints.stage {
            // The files are about to be others.
            Stage::Idle if self.databases.snapshots.is_installing() => {}
            Stage::Draining { .. } if self.databases.snapshots.is_installing() => self.end_stage(),
            Stage::Idle if self.databases.checkpoints.is_unrecorded => self.record(),
            Stage::Idle => {
                let next = self.next_wish();
                self.databases.checkpoints.last = next
                    .as_ref()
                    .map(|(id, _)| *id)
                    .or(self.databases.checkpoints.last);
                match next {
                    Some((database, Wish::Backfill)) => self.announce(database, false),
                    Some((database, Wish::Restart)) => {
                        self.databases.checkpoints.stage = Stage::Draining {
                            database,
                            deadline: self.now + self.drain_ticks(database),
                        };
                        self.drive_backfill();
                    }
                    None if self.is_log_too_long() => self.record(),
                    None => {}
                }
            }
            Stage::Draining { database, deadline } => {
                if self.is_drained(database) {
                    self.announce(database, true);
                } else if self.now > deadline {
                    self.postpone(database);
                    self.end_stage();
                }
            }
            Stage::Announcing { .. } | Stage::Writing { .. } | Stage::Recording => {}
        }
        self.prune_wals();
    }

    /// Entries up to here may go into the files: they are committed, applied here, and durable in
    /// this node's own log, and none of them is a part of an unfinished run.
    pub(super) fn fileable(&self) -> LogIndex {
        let whole = self
            .databases
            .parts_first
            .map_or(self.applied, LogIndex::prev);
        if mutation!(FilesAheadOfTheLog) {
            return self.applied;
        }
        self.applied.min(self.raft.durable()).min(whole)
    }

    /// What is to be done next. The databases take turns, or a busy one would hold the log for all.
    fn next_wish(&self) -> Option<(DatabaseId, Wish)> {
        let bound = self.fileable();
        let wish = |(id, state)| Some((id, self.wants(state, bound)?));
        let last = self.databases.checkpoints.last;
        let all = self.databases.catalogue.iter();
        let free = all.filter(|(id, _)| !self.is_filing_large(*id));
        let mut wishes: Vec<_> = free.filter_map(wish).collect();
        wishes.sort_by_key(|(id, _)| (Some(*id) <= last, *id));
        wishes.into_iter().next()
    }

    /// For how long the writers of a database may be kept waiting. The further its WAL is above its
    /// limit, the longer: those that have the lock may need some time to come to their end.
    fn drain_ticks(&self, database: DatabaseId) -> u64 {
        let wal = self
            .databases
            .catalogue
            .get(database)
            .map_or(0, DatabaseState::excess_bytes);
        match wal {
            wal if wal >= self.config.wal_bytes_hard => self.config.write_idle_ticks,
            wal if wal >= 2 * self.config.wal_bytes_max => 50 * DRAIN_TICKS_MAX,
            _ => DRAIN_TICKS_MAX,
        }
    }

    fn wants(&self, state: &DatabaseState, bound: LogIndex) -> Option<Wish> {
        let file = &state.file;
        if self.now < file.not_before {
            return None;
        }
        let waiting = state.bytes_of(file.waiting_frames(bound));
        if let Some(large) = file.lacks_large() {
            return (large <= bound).then_some(Wish::Backfill);
        }
        // Where backfill cannot keep up, only waiting writers let it.
        let is_behind = state.excess_bytes() >= 2 * self.config.wal_bytes_max;
        if waiting >= self.config.backfill_bytes && !is_behind {
            if !state.postpones_checkpoint(&self.config) {
                return Some(Wish::Backfill);
            }
        } else if state.wal_bytes() >= self.config.wal_bytes_max {
            return Some(Wish::Restart);
        }
        let is_old = file.is_overdue(self.now, self.config.backfill_ticks_max);
        let has_any = waiting > 0 || file.unsynced.is_some();
        let needs_space = self.pending_log_bytes(state) >= self.log_budget_bytes() / 2;
        // Another program may soon take the rest of the disk.
        let must_hurry = file.may_grow() && !self.own_space().is_free();
        let is_due = is_old || needs_space || must_hurry || self.databases.checkpoints.flushes;
        (has_any && is_due).then_some(Wish::Backfill)
    }

    /// Whether everything that was written into the WAL can go into the file.
    fn is_drained(&self, database: DatabaseId) -> bool {
        let Some(state) = self.databases.catalogue.get(database) else {
            return true;
        };
        let is_locked = self.clients.is_writing_in(database);
        let newest = state.file.newest_end();
        !is_locked
            && !self.speculation.batch().changes(database)
            && !state.has_in_flight()
            && newest.is_none_or(|index| index <= self.fileable())
    }

    fn postpone(&mut self, database: DatabaseId) {
        let not_before = self.now + RETRY_TICKS;
        if let Some(state) = self.databases.catalogue.get_mut(database) {
            state.file.not_before = not_before;
        }
    }

    fn announce(&mut self, database: DatabaseId, restarts: bool) {
        let bound = self.fileable();
        let Some(state) = self.databases.catalogue.get_mut(database) else {
            self.end_stage();
            return;
        };
        let target = state.file.ends_up_to(bound).last().map(|(index, _)| *index);
        self.databases.checkpoints.stage = Stage::Announcing { database, restarts };
        match target {
            Some(target) if target > state.file.target && !mutation!(NoTarget) => {
                state.file.target = target;
                self.save_manifest();
            }
            // Announced before, by a backfill that readers stood in the way of.
            _ => self.write(database, restarts),
        }
    }

    /// The manifest is on stable storage.
    pub(crate) fn manifest_saved(&mut self) {
        match self.databases.checkpoints.stage {
            Stage::Announcing { database, restarts } => self.write(database, restarts),
            Stage::Recording => {
                let base = self.databases.checkpoints.base;
                if base > self.raft.status().base {
                    self.raft.step(ringlite_raft::Input::Cut { up_to: base });
                    self.effects.push_back(Effect::CutLog { up_to: base });
                    self.log_window.cut(base);
                }
                self.end_stage();
                self.drive_backfill();
            }
            ref stage => unreachable!("no manifest was to be saved in {stage:?}"),
        }
    }

    fn write(&mut self, database: DatabaseId, restarts: bool) {
        let fileable = self.fileable();
        let Some(state) = self.databases.catalogue.get(database) else {
            self.end_stage();
            return;
        };
        // More may have committed while the manifest was being saved.
        let bound = match (mutation!(NoTarget), mutation!(MoreThanAnnounced)) {
            (false, false) => fileable.min(state.file.target),
            _ => fileable,
        };
        // A new leader may have come meanwhile, or a writer that was let in before.
        let is_all = state.file.newest_end() <= Some(bound);
        let is_large = state.file.lacks_large().is_some();
        let restarts = restarts && is_all && !is_large && self.is_drained(database);
        let ends: Vec<_> = state.file.ends_up_to(bound).copied().collect();
        let is_parked = self.databases.checkpoints.parked().is_some();
        let newest = ends.last().map(|(index, _)| *index);
        let waiting_bytes = state.bytes_of(state.file.waiting_frames(bound));
        self.databases.checkpoints.stage = Stage::Writing {
            newest,
            restarts: restarts.then_some(database),
        };
        self.effects.push_back(
            if restarts && waiting_bytes <= self.config.restart_bytes_max {
                Effect::RestartWal { database, ends }
            } else {
                let syncs = !restarts;
                Effect::Backfill {
                    database,
                    ends,
                    syncs,
                }
            },
        );
        if is_large {
            self.databases.checkpoints.aside.insert(database, newest);
            self.databases.checkpoints.stage = Stage::Idle;
        }
        if is_parked && !restarts {
            self.unpark();
        }
    }

    /// The file of `database` holds everything up to the entry `end`, durably unless its WAL is
    /// about to be begun anew; `None`: something stood in the way.
    pub(crate) fn backfilled(
        &mut self,
        database: DatabaseId,
        end: Option<LogIndex>,
        is_hindered: bool,
    ) {
        let aside = self.databases.checkpoints.aside.remove(&database);
        let (newest, restarts) = match (aside, &self.databases.checkpoints.stage) {
            (Some(newest), _) => (newest, None),
            (None, Stage::Writing { newest, restarts }) => (*newest, *restarts),
            (None, stage) => unreachable!("no backfill was asked for in {stage:?}"),
        };
        let now = self.now;
        if let Some(state) = self.databases.catalogue.get_mut(database) {
            if let Some(end) = end {
                state.file.written(end);
            }
            if restarts.is_none() {
                state.file.synced(now);
            }
            if newest.is_some() {
                state.file.is_held = end < newest;
                state.file.is_blocked = state.file.is_held && !is_hindered;
            }
            if end < newest {
                state.file.not_before = now + RETRY_TICKS;
            }
        }
        match restarts {
            Some(_) => self.write(database, end == newest),
            None if aside.is_some() => {
                self.databases.checkpoints.is_unrecorded = true;
                self.drive_backfill();
            }
            None => self.record(),
        }
    }

    /// A restart of the WAL was tried: the file holds everything up to the entry `end`, but not yet
    /// durably, and `commit_point` is the state of the new WAL.
    pub(crate) fn wal_restarted(
        &mut self,
        database: DatabaseId,
        end: Option<LogIndex>,
        commit_point: Option<ringlite_vfs::CommitPoint>,
        is_hindered: bool,
    ) {
        if commit_point.is_none() {
            self.postpone(database);
        }
        if let Some(state) = self.databases.catalogue.get_mut(database) {
            state.file.is_held = commit_point.is_none();
            state.file.is_blocked = state.file.is_held && !is_hindered;
            if let Some(end) = end {
                state.file.written(end);
            }
            if let Some(commit_point) = commit_point {
                state.committed = Some(commit_point);
                state.file.wal_restarted();
            }
        }
        self.databases.checkpoints.stage = Stage::Writing {
            newest: None,
            restarts: None,
        };
        self.effects.push_back(Effect::Backfill {
            database,
            ends: Vec::new(),
            syncs: true,
        });
        self.unpark();
    }

    fn record(&mut self) {
        self.databases.checkpoints.is_unrecorded = false;
        self.databases.checkpoints.stage = Stage::Recording;
        self.save_manifest();
    }

    /// What waited for a restart of a WAL goes on.
    fn unpark(&mut self) {
        // Between two inputs of a turn the core may have stepped down already, and know of commits
        // of the next leader that are not what waits here. Then its effects tell of both, one after
        // the other.
        if !self.serving || self.raft.role() == Role::Leader {
            self.commit(self.raft.commit());
        }
    }

    fn end_stage(&mut self) {
        let was_parked = self.databases.checkpoints.parked().is_some();
        self.databases.checkpoints.stage = Stage::Idle;
        if was_parked {
            self.unpark();
        }
    }

    /// Whether much of the log is needed by nobody. A backfill cuts it too, but when a large file
    /// has been restored, say, there may be none for long, and a restart would read all of it.
    fn is_log_too_long(&mut self) -> bool {
        let current = self.databases.checkpoints.base;
        let behind = self.log_window.bytes_behind(current);
        let gain_bytes_min = match self.own_space().is_free() {
            true => self.config.backfill_bytes.min(self.log_budget_bytes() / 2),
            // Each restart begins a segment, so a few bytes can hold several of them.
            false => 0,
        };
        let is_worth_it = |base, window: &LogWindow| {
            base > current && behind.saturating_sub(window.bytes_behind(base)) >= gain_bytes_min
        };
        let needed = self.needed_by_others();
        is_worth_it(needed, &self.log_window) && {
            let (base, _) = self.files();
            is_worth_it(base.min(needed), &self.log_window)
        }
    }

    /// The entry behind which others need the log: members, and copies under way.
    fn needed_by_others(&self) -> LogIndex {
        // Members that lack more than the window holds are left to a snapshot.
        let matched = self.raft.status().matched_by_all;
        let members = matched.max(self.log_window.start());
        let members = members.max(self.given_up_for_space());
        let held = self.databases.snapshots.hold();
        held.map_or(members, |held| held.min(members))
    }

    fn save_manifest(&mut self) {
        let (base, databases) = self.files();
        let base = base.min(self.needed_by_others());
        self.databases.checkpoints.base = self.databases.checkpoints.base.max(base);
        let base = self.databases.checkpoints.base;
        if mutation!(CutBeforeTheManifest) && base > self.raft.status().base {
            self.raft.step(ringlite_raft::Input::Cut { up_to: base });
            self.effects.push_back(Effect::CutLog { up_to: base });
        }
        let bound = self.fileable();
        let targets = databases.iter().map(|file| file.target);
        let owed = match databases.is_empty() {
            // No file shows how far the log was applied, which `ringlite recover` needs to know.
            true => Some(bound),
            false => targets.filter(|target| *target > bound).max(),
        };
        let Some(configuration) = self.raft.configuration_at(base).cloned() else {
            unreachable!("the log does not reach from {base} on");
        };
        self.effects.push_back(Effect::SaveManifest {
            base,
            owed: owed.unwrap_or(LogIndex::ZERO),
            configuration,
            databases,
            writes: self.writes.save(base),
        });
    }

    /// What the files of all databases hold, and the entry behind which a restart from them needs
    /// the log.
    pub(super) fn files(&mut self) -> (LogIndex, Vec<DatabaseFile>) {
        let bound = self.fileable();
        let mut base = bound;
        // What has arrived of a restored file is in the log alone.
        if let Some(restore) = self.oldest_restore() {
            base = base.min(restore.prev());
        }
        let mut databases = Vec::new();
        debug_assert!(
            !self
                .effects
                .iter()
                .any(|effect| matches!(effect, Effect::Database(DatabaseEffect::Apply { .. }))),
            "something is applied of which the files know nothing yet"
        );
        for (id, state) in self.databases.catalogue.iter_mut() {
            if let Some(made_from) = state.made_from
                && id.0 > bound
            {
                // Its creation is not durable in this node's log yet. A restart makes it again,
                // from the log alone.
                base = base.min(made_from.prev());
                continue;
            }
            // Of one whose file is gone the log has to tell the end.
            if state.committed.is_some() {
                let before = match self.databases.ahead.first(id) {
                    Some(first) if !mutation!(PagesAheadCutOff) => first.prev(),
                    _ => bound,
                };
                state.file.follow(bound.min(before));
            }
            base = base.min(state.file.applied);
            databases.push(DatabaseFile {
                id,
                name: state.name.clone(),
                page_size: state.page_size,
                applied: state.file.applied,
                target: state.file.target,
            });
        }
        (base, databases)
    }
}

enum Wish {
    Backfill,
    Restart,
}
