//! The catalogue of a shard's databases, with the commit position of each.
//!
//! Periodic work visits only the *active* databases. Any change of a database's state makes it
//! active, until a tick finds it *quiet*: at most a small checkpoint is then left to do, for which
//! it waits in a queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringlite_entries::DatabaseFile;
use ringlite_entries::payload::DatabaseAct;
use ringlite_raft::LogIndex;
use ringlite_types::{DROPPED, DatabaseId, Error};
use ringlite_vfs::{CommitPoint, ContentDigest, PageSize, WalPosition};

use super::content::{FileStatus, LoggedDigests};
use super::file::FileState;
use super::listing::Listing;
use super::staged_pages::StagedPages;
use crate::context::Context;
use crate::{DatabaseEffect, Obstacle};

/// One database as the replica sees it.
#[derive(Debug)]
pub(crate) struct DatabaseState {
    pub(super) name: String,
    /// Known once the runtime has opened the file.
    pub(super) page_size: PageSize,
    /// The first entry that is needed to recreate it. `None` if it came from a manifest or a
    /// snapshot, in which case this node's log may not reach that far back.
    pub(super) made_from: Option<LogIndex>,
    /// The checkpoint progress of its file.
    pub(super) file: FileState,
    pub(super) status: FileStatus,
    /// See [`DatabaseFile::is_incomplete`](ringlite_entries::DatabaseFile::is_incomplete).
    pub(super) is_incomplete: bool,
    /// Whether its file is from before its digest, and has not matched one yet.
    pub(super) is_unverified: bool,
    /// Whether this process has computed its checksums, or has compared its pages with them.
    pub(super) is_scanned: bool,
    /// The applied index at which its file has ceased to be wrong. The file may match the log only
    /// together with the entries up to there.
    pub(super) repaired_at: LogIndex,
    pub(super) digests: LoggedDigests,
    /// The state at the commit index; unknown until the runtime has opened the file.
    pub(super) committed: Option<CommitPoint>,
    /// The state after each uncommitted entry of this leader that changes the database, by index.
    in_flight: VecDeque<(LogIndex, CommitPoint)>,
    /// The applied index at which it was found quiet. `None` while it is active.
    quiet_since: Option<LogIndex>,
    /// While it is quiet: the tick at which its checkpoint is due, if it needs one.
    checkpoint_at: Option<u64>,
}

/// The uncommitted data in a read snapshot. A greater value contains more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SnapshotContent {
    /// Only committed entries.
    Committed,
    /// Entries up to this one.
    UpTo(LogIndex),
    /// Also transactions that are not in an entry yet.
    Batch,
}

impl DatabaseState {
    /// The entries that a snapshot at `position` contains. `is_in_batch` says whether the batch
    /// changes the database.
    ///
    /// A rollback or a WAL restart gives the live state a position in a new generation, above all
    /// known ones but with the same contents. So such a position does not imply that it is in the
    /// batch.
    pub(crate) fn content_of(&self, position: WalPosition, is_in_batch: bool) -> SnapshotContent {
        let committed = self.committed.as_ref().map(|point| point.position);
        if committed.is_some_and(|committed| position <= committed) {
            return SnapshotContent::Committed;
        }
        let mut ends = self.in_flight.iter();
        match ends.find(|(_, end)| position <= end.position) {
            Some((index, _)) => SnapshotContent::UpTo(*index),
            None if is_in_batch => SnapshotContent::Batch,
            None => match self.in_flight.back() {
                Some((index, _)) => SnapshotContent::UpTo(*index),
                None => SnapshotContent::Committed,
            },
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn digest_at(&self, index: LogIndex) -> Option<ContentDigest> {
        self.digests.at(index)
    }

    pub(super) fn is_wrong(&self) -> bool {
        matches!(self.status, FileStatus::Wrong { .. })
    }

    /// Whether the log has a digest for the state of its file.
    pub(super) fn has_digest_in_file(&self) -> bool {
        self.digests.at(self.file.applied).is_some()
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Its state after the applied entries.
    pub(crate) fn applied(&self) -> Option<CommitPoint> {
        self.committed
    }

    /// On a leader: its state after all entries of the log.
    pub(crate) fn logged(&self) -> Option<CommitPoint> {
        self.in_flight
            .back()
            .map(|(_, end)| *end)
            .or(self.committed)
    }

    /// Advances to the commit index `up_to`. Returns the state after the newest entry that this
    /// commits, if there is one.
    fn commit(&mut self, up_to: LogIndex, now: u64, large_bytes: u64) -> Option<CommitPoint> {
        let mut newest = None;
        while let Some((index, end)) = self.in_flight.front().copied()
            && index <= up_to
        {
            self.in_flight.pop_front();
            self.entry_committed(index, end, now, large_bytes);
            newest = Some(end);
        }
        newest
    }

    /// Records that the committed entry `index` leaves the database at `end`. The entry is large if
    /// it makes the file write or free at least `large_bytes`.
    pub(super) fn entry_committed(
        &mut self,
        index: LogIndex,
        end: CommitPoint,
        now: u64,
        large_bytes: u64,
    ) {
        let before = self.committed.replace(end).unwrap_or(end);
        let frames = end.total_frames().saturating_sub(before.total_frames());
        let freed_pages = before.page_count().saturating_sub(end.page_count());
        if self.bytes_of(frames.max(freed_pages.into())) >= large_bytes {
            self.file.large_committed(index, frames);
        }
        self.file.committed(index, end, now);
    }

    /// The size of this many of its pages.
    pub(super) fn bytes_of(&self, pages: u64) -> u64 {
        pages * u64::from(self.page_size.bytes())
    }

    pub(super) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Its size at the commit index.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes_of(self.committed.map_or(0, |end| end.page_count().into()))
    }

    /// The last frame of the entries in the log, as counted by [`CommitPoint::total_frames`].
    pub(super) fn total_frames(&self) -> u64 {
        self.logged().map_or(0, |end| end.total_frames())
    }

    /// The memory of its frames that are neither checkpointed nor pruned, without those of the
    /// batch.
    pub(super) fn retained_bytes(&self) -> u64 {
        let retention = self.file.retention;
        let frames = self
            .total_frames()
            .saturating_sub(retention.released_frames);
        self.bytes_of(frames).saturating_sub(retention.saved_bytes)
    }

    /// The same without the first large transaction, since a single one is no reason to block
    /// writers.
    pub(super) fn excess_bytes(&self) -> u64 {
        let large_bytes = self.bytes_of(self.file.first_large_frames());
        self.retained_bytes().saturating_sub(large_bytes)
    }

    /// The bytes of its frames that are not checkpointed, pruned or not.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.bytes_of(self.total_frames().saturating_sub(self.file.written_frames))
    }

    /// The memory that its readers keep in use, by blocking a checkpoint or a WAL restart.
    pub(crate) fn bytes_held_by_readers(&self) -> u64 {
        u64::from(self.is_blocked()) * self.excess_bytes() + self.index_bytes_held_by_readers()
    }

    /// The bytes of frames that its readers keep from being checkpointed, and so in the log.
    pub(crate) fn bytes_blocked_by_readers(&self) -> u64 {
        u64::from(self.is_blocked()) * self.pending_bytes()
    }

    /// Whether readers have blocked its last checkpoint.
    pub(crate) fn is_blocked(&self) -> bool {
        self.file.held_by == Some(Obstacle::Readers)
    }

    fn record(&self, id: DatabaseId, name: String) -> DatabaseFile {
        DatabaseFile {
            id,
            name,
            page_size: self.page_size,
            applied: self.file.applied,
            target: self.file.target,
            digest: self.digests.at(self.file.applied),
            is_incomplete: self.is_incomplete,
        }
    }

    /// Whether nothing but a checkpoint concerns it, however much time passes.
    fn is_settled(&self) -> bool {
        self.status == FileStatus::Right
            && !self.is_incomplete
            && self.has_digest_in_file()
            && self.digests.newest().is_some()
            && self.in_flight.is_empty()
            && self.file.is_settled()
    }

    /// Forgets the entries in flight; true if there were any.
    pub(super) fn abandon_in_flight(&mut self) -> bool {
        let any = !self.in_flight.is_empty();
        self.in_flight.clear();
        any
    }
}

/// All databases of the shard.
#[derive(Debug, Default)]
pub(crate) struct Catalogue {
    by_id: BTreeMap<DatabaseId, DatabaseState>,
    by_name: BTreeMap<String, DatabaseId>,
    active: BTreeSet<DatabaseId>,
    pub(super) listing: Listing,
    /// The others, each with the applied index at which it was found quiet.
    quiet: BTreeSet<(LogIndex, DatabaseId)>,
    /// Those of them that need a checkpoint, each with the tick at which it is due.
    queued: BTreeSet<(u64, DatabaseId)>,
    /// The databases that this leader's uncommitted entries change.
    in_flight: Vec<DatabaseId>,
    /// This leader's uncommitted acts, in log order.
    pending: VecDeque<(LogIndex, DatabaseAct)>,
    /// The databases whose files are to be checked, each once this entry is applied.
    pub(super) to_check: BTreeSet<(LogIndex, DatabaseId)>,
}

impl Catalogue {
    /// The database of this name, as committed.
    pub(crate) fn find(&self, name: &str) -> Option<DatabaseId> {
        self.by_name.get(name).copied()
    }

    /// The database of this name, unless an entry in the log drops or replaces it.
    pub(crate) fn find_live(&self, name: &str) -> Option<DatabaseId> {
        self.find(name).filter(|id| !self.is_ending(*id))
    }

    pub(crate) fn get(&self, id: DatabaseId) -> Option<&DatabaseState> {
        self.by_id.get(&id)
    }

    /// Makes the database active.
    pub(super) fn get_mut(&mut self, id: DatabaseId) -> Option<&mut DatabaseState> {
        let state = self.by_id.get_mut(&id)?;
        if let Some(since) = state.quiet_since.take() {
            self.quiet.remove(&(since, id));
            if let Some(tick) = state.checkpoint_at.take() {
                self.queued.remove(&(tick, id));
            }
            if self.listing.separate.insert(id) {
                state.file.follow(self.listing.shared_index);
            }
            self.active.insert(id);
        }
        Some(state)
    }

    /// All databases, of which there may be thousands.
    pub(crate) fn all(&self) -> impl Iterator<Item = (DatabaseId, &DatabaseState)> {
        self.by_id.iter().map(|(id, state)| (*id, state))
    }

    /// The active databases. Each other one has a right file with a digest, and a small WAL.
    pub(crate) fn active(&self) -> impl Iterator<Item = (DatabaseId, &DatabaseState)> {
        self.active.iter().map(|id| (*id, &self.by_id[id]))
    }

    /// The quiet databases that need a checkpoint, the next one first.
    pub(super) fn queued(&self) -> impl Iterator<Item = (DatabaseId, &DatabaseState)> {
        self.queued.iter().map(|(_, id)| (*id, &self.by_id[id]))
    }

    pub(super) fn change_active(&mut self, mut change: impl FnMut(DatabaseId, &mut DatabaseState)) {
        for id in &self.active {
            if let Some(state) = self.by_id.get_mut(id) {
                change(*id, state);
            }
        }
    }

    /// On each tick: finds the databases that have become quiet.
    pub(crate) fn deactivate_quiet(&mut self, context: &Context) {
        let config = &context.config;
        self.active.retain(|id| {
            let is_quiet = |it: &&mut DatabaseState| it.is_settled() && it.has_small_wal(config);
            let Some(state) = self.by_id.get_mut(id).filter(is_quiet) else {
                return true;
            };
            state.quiet_since = Some(context.applied);
            self.quiet.insert((context.applied, *id));
            state.checkpoint_at = state.file.due_at(config.checkpoint_ticks_max);
            match state.checkpoint_at {
                Some(tick) => _ = self.queued.insert((tick, *id)),
                None => {
                    state.in_flight.shrink_to_fit();
                    state.file.free_memory();
                }
            }
            false
        });
    }

    /// The databases that entries after `index` may have created or changed.
    pub(super) fn changed_since(&self, index: LogIndex) -> impl Iterator<Item = DatabaseId> {
        let quiet = self.quiet.iter().rev();
        let recent = quiet.take_while(move |(since, _)| *since > index);
        self.active.iter().copied().chain(recent.map(|(_, id)| *id))
    }

    /// Advances the clean files to `bound`, and updates the listing. Returns the entry after which
    /// a restart from the files needs the log.
    pub(super) fn update_listing(&mut self, bound: LogIndex, staged: &StagedPages) -> LogIndex {
        staged.databases().for_each(|id| _ = self.get_mut(id));
        let (mut base, mut separate) = (bound, std::mem::take(&mut self.listing.separate));
        separate.retain(|id| {
            let Some(state) = self.by_id.get_mut(id) else {
                return false;
            };
            if let Some(made_from) = state.made_from
                && id.0 > bound
            {
                // Its creation is not durable in this node's log yet. A restart recreates it from
                // the log alone.
                base = base.min(made_from.prev());
                return true;
            }
            // If its file is missing, the log must keep the entry that drops it.
            if state.committed.is_some() {
                let first = staged.first(*id).filter(|_| !mutation!(PagesAheadCutOff));
                state
                    .file
                    .follow(first.map_or(bound, |first| bound.min(first.prev())));
            }
            base = base.min(state.file.applied);
            state.digests.forget_before(state.file.applied);
            let new = || state.record(*id, state.name.clone());
            let record = self.listing.record(*id, new);
            *record = state.record(*id, std::mem::take(&mut record.name));
            let is_at_bound = (record.applied, record.target) == (bound, bound)
                && record.digest == state.digests.newest();
            !(is_at_bound && state.file.is_clean() && state.quiet_since.is_some())
        });
        (self.listing.separate, self.listing.shared_index) = (separate, bound);
        base
    }

    /// The number of databases, as committed.
    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// # Panics
    /// If periodic work would miss a database, which is a bug.
    pub(crate) fn check_invariants(&self) {
        for (id, state) in self.all() {
            let is_listed = match state.quiet_since {
                Some(since) => {
                    let is_queued = |tick| self.queued.contains(&(tick, id));
                    state.is_settled()
                        && self.quiet.contains(&(since, id))
                        && state.checkpoint_at.map_or(state.file.is_clean(), is_queued)
                }
                None => self.active.contains(&id),
            };
            let may_follow = state.quiet_since.is_some()
                && state.file.is_clean()
                && (self.listing.get(id)).is_some_and(|it| it.digest == state.digests.newest());
            assert!(may_follow || self.listing.separate.contains(&id));
            assert!(is_listed, "{state:?} would be overlooked");
            assert!(!state.has_in_flight() || self.in_flight.contains(&id));
        }
    }

    /// Records that this leader's entry `index` leaves a database at `end`.
    pub(super) fn proposed(
        &mut self,
        id: DatabaseId,
        index: LogIndex,
        end: CommitPoint,
    ) -> Option<&mut DatabaseState> {
        if !self.in_flight.contains(&id) {
            self.in_flight.push(id);
        }
        let state = self.get_mut(id)?;
        state.in_flight.push_back((index, end));
        Some(state)
    }

    /// Makes this leader's own entries up to `up_to` visible to readers on other threads.
    pub(crate) fn show_committed(&mut self, context: &mut Context, up_to: LogIndex) {
        self.in_flight.retain(|&database| {
            let Some(state) = self.by_id.get_mut(&database) else {
                return false;
            };
            if let Some(to) = state.commit(up_to, context.now, context.config.large_bytes) {
                (context.effects).push_back(DatabaseEffect::ShowCommitted { database, to }.into());
            }
            state.has_in_flight()
        });
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// Whether an uncommitted act creates a database of this name.
    pub(crate) fn is_creating(&self, name: &str) -> bool {
        self.pending.iter().any(|(_, act)| match act {
            DatabaseAct::Create { name: made, .. }
            | DatabaseAct::FinishRestore { name: made, .. } => made == name,
            _ => false,
        })
    }

    /// The number of databases, including those that uncommitted acts create.
    pub(super) fn len(&self) -> usize {
        self.by_id.len() + self.pending_creations()
    }

    /// The number of databases that uncommitted acts add.
    pub(crate) fn pending_creations(&self) -> usize {
        let makes = |(_, act): &&(_, DatabaseAct)| {
            matches!(
                act,
                DatabaseAct::Create { .. } | DatabaseAct::FinishRestore { replaces: None, .. }
            )
        };
        self.pending.iter().filter(makes).count()
    }

    /// Whether the database exists, and no entry in the log drops or replaces it.
    pub(crate) fn is_live(&self, id: DatabaseId) -> bool {
        self.by_id.contains_key(&id) && !self.is_ending(id)
    }

    /// The error for a database that is not live.
    pub(crate) fn gone(&self, id: DatabaseId) -> Error {
        let name = self.get(id).map(|state| state.name.clone());
        Error::DatabaseGone {
            name: name.unwrap_or_else(|| format!("number {id}")),
            how: DROPPED,
        }
    }

    fn is_ending(&self, id: DatabaseId) -> bool {
        self.pending.iter().any(|(_, act)| ends(act) == Some(id))
    }

    pub(super) fn act_proposed(&mut self, index: LogIndex, act: DatabaseAct) {
        self.pending.push_back((index, act));
    }

    /// Removes the next of this leader's acts at or below `up_to`, in log order.
    pub(crate) fn next_committed(&mut self, up_to: LogIndex) -> Option<(LogIndex, DatabaseAct)> {
        let (index, _) = self.pending.front()?;
        if *index > up_to {
            return None;
        }
        self.pending.pop_front()
    }

    /// Forgets the uncommitted acts after a loss of leadership. Returns the databases that they
    /// would have dropped or replaced, whose sessions have already ended.
    pub(super) fn abandon_pending(&mut self) -> Vec<DatabaseId> {
        let pending = std::mem::take(&mut self.pending);
        pending.iter().filter_map(|(_, act)| ends(act)).collect()
    }

    /// Adds a database whose creation is committed. Returns false if the name exists, because two
    /// clients requested it from two leaders. The older database then stays. `digest` is as of the
    /// file's `applied`.
    pub(super) fn insert(
        &mut self,
        id: DatabaseId,
        name: &str,
        page_size: PageSize,
        made_from: Option<LogIndex>,
        file: FileState,
        digest: Option<ContentDigest>,
    ) -> bool {
        if self.by_name.contains_key(name) {
            return false;
        }
        self.by_name.insert(name.to_owned(), id);
        // A file that the log has just made needs no check.
        let status = made_from.map_or(FileStatus::Unchecked, |_| FileStatus::Right);
        if status == FileStatus::Unchecked {
            self.to_check.insert((file.target, id));
        }
        self.by_id.insert(
            id,
            DatabaseState {
                name: name.to_owned(),
                page_size,
                made_from,
                status,
                is_incomplete: false,
                is_unverified: digest.is_none(),
                is_scanned: made_from.is_some(),
                repaired_at: LogIndex::ZERO,
                digests: LoggedDigests::new(file.applied, digest),
                file,
                committed: None,
                in_flight: VecDeque::new(),
                quiet_since: None,
                checkpoint_at: None,
            },
        );
        self.active.insert(id);
        self.listing.separate.insert(id);
        true
    }

    /// Removes a database whose drop is committed. Returns its name, unless it was removed before.
    pub(super) fn remove(&mut self, id: DatabaseId) -> Option<String> {
        self.get_mut(id)?;
        let name = self.by_id.remove(&id)?.name;
        self.by_name.remove(&name);
        self.active.remove(&id);
        self.listing.remove(id);
        self.to_check.retain(|(_, of)| *of != id);
        Some(name)
    }
}

/// The database that an act drops or replaces.
fn ends(act: &DatabaseAct) -> Option<DatabaseId> {
    match act {
        DatabaseAct::Drop { database } => Some(*database),
        DatabaseAct::FinishRestore { replaces, .. } => *replaces,
        _ => None,
    }
}
