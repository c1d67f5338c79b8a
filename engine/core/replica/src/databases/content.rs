//! Ties each database's file to the log, by its content digest.
//!
//! The committed log is the authority. A file is checked against it once everything up to its
//! `target` has been applied, and again when the log sets a digest or a repair has ended. A right
//! file stays right, because only the log's pages are written to it. See
//! `docs/internals/corruption.md`.
//!
//! If the log has a digest, a wrong file supplies its intact pages for another member's repair only
//! while all its checksums match that digest.

use std::collections::VecDeque;

use ringlite_entries::payload::DigestStep;
use ringlite_raft::{FormatLevel, LogIndex};
use ringlite_types::DatabaseId;
use ringlite_vfs::{CommitPoint, ContentDigest, PageSize};

use super::{Catalogue, Databases};
use crate::context::Context;

/// Whether a database's file matches the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileStatus {
    /// It may hold parts of entries that are not applied yet.
    Unchecked,
    /// It matches, or the log has no digest for it yet.
    Right,
    /// It is missing or differs. It still receives the log's pages, but is not read.
    Wrong {
        /// Whether its checksums were missing, which is how an operator vouches for a file.
        is_vouched_for: bool,
        /// The applied index at the check. Later entries may replace all its wrong pages.
        checked_at: LogIndex,
    },
}

/// A database whose file is missing or differs from the log.
#[derive(Clone, Debug)]
pub struct WrongFile {
    /// The database.
    pub id: DatabaseId,
    /// Its name.
    pub name: String,
    /// The size of its pages.
    pub page_size: PageSize,
    /// Its state at the applied index; `None` if the file is missing.
    pub commit_point: Option<CommitPoint>,
    /// Whether the log has its digest. Otherwise nothing could verify a repair.
    pub has_digest: bool,
    /// Whether its checksums were missing when it was opened.
    pub is_vouched_for: bool,
    /// Whether the log has changes for it that are not in the file.
    pub has_pending_changes: bool,
    /// Whether it differs from the first digest that the voters have agreed on. Their majority may
    /// be the ones who are wrong.
    pub is_outvoted: bool,
}

/// A database's digest according to the log, from each index on at which it changes. It is `None`
/// for older data, until the voters have [agreed](super::survey) on one. The list is never empty.
#[derive(Debug)]
pub(super) struct LoggedDigests {
    list: VecDeque<(LogIndex, Option<ContentDigest>)>,
    /// No later entry has changed the database, not even in a way that keeps its digest.
    last_noted: LogIndex,
}

impl LoggedDigests {
    pub(super) fn new(index: LogIndex, digest: Option<ContentDigest>) -> Self {
        Self {
            list: [(index, digest)].into(),
            last_noted: index,
        }
    }

    /// The digest as of an entry.
    pub(super) fn at(&self, index: LogIndex) -> Option<ContentDigest> {
        self.list[self.place_of(index)].1
    }

    /// The digest after the last entry that was applied or proposed.
    pub(super) fn newest(&self) -> Option<ContentDigest> {
        self.list.back()?.1
    }

    /// Records the digest after an entry. Returns false if the manifest covers that entry.
    pub(super) fn note(&mut self, index: LogIndex, digest: Option<ContentDigest>) -> bool {
        self.last_noted = self.last_noted.max(index);
        let is_new = self.list.back().is_none_or(|(last, _)| *last < index);
        if is_new && digest != self.newest() {
            self.list.push_back((index, digest));
        }
        is_new
    }

    /// Forgets what this node has proposed after the entry `index`.
    pub(super) fn forget_after(&mut self, index: LogIndex) {
        self.list.truncate(self.place_of(index) + 1);
    }

    pub(super) fn forget_before(&mut self, index: LogIndex) {
        self.list.drain(..self.place_of(index));
    }

    fn place_of(&self, index: LogIndex) -> usize {
        let after = self.list.partition_point(|(from, _)| *from <= index);
        after.saturating_sub(1)
    }
}

/// Whether a database that this entry begins has a digest from its start.
pub(super) fn has_digests(context: &Context, index: LogIndex) -> bool {
    let configuration = context.raft.configuration_at(index);
    configuration.is_some_and(|it| it.format_level() >= FormatLevel::CONTENT_DIGESTS)
}

impl Databases {
    /// Records the result of a check at the index `applied`.
    pub(crate) fn set_checked(&mut self, id: DatabaseId, status: FileStatus, applied: LogIndex) {
        let Some(state) = self.catalogue.get_mut(id) else {
            return;
        };
        if status == FileStatus::Right {
            if state.is_wrong() || state.is_incomplete {
                state.repaired_at = applied;
            }
            // A file that was missing has been repaired to a later state than the manifest's.
            self.checkpoints.is_unrecorded |= state.is_wrong() || state.is_incomplete;
            state.is_incomplete = false;
            state.is_unverified = state.digests.newest().is_none();
        }
        state.is_unverified &= state.committed.is_some();
        state.status = status;
    }

    /// A wrong file, if its repair can proceed now. Chunks for a missing file are not staged, so it
    /// must not be created before the end of their transaction.
    pub(crate) fn file_to_repair(&self, id: DatabaseId) -> Option<WrongFile> {
        let file = self.catalogue.wrong_file(id)?;
        let lacks_chunks = file.commit_point.is_none() && self.staged.first(id).is_some();
        (!lacks_chunks && !self.snapshots.is_switching()).then_some(file)
    }
}

impl Catalogue {
    /// Records the digests of a committed entry that changes a database.
    pub(super) fn digest_stepped(
        &mut self,
        id: DatabaseId,
        index: LogIndex,
        step: Option<DigestStep>,
    ) {
        let Some(state) = self.get_mut(id) else {
            return;
        };
        let follows = state.digests.newest() == step.map(|step| step.before);
        if state.digests.note(index, step.map(|step| step.after)) && !follows {
            self.schedule_check(id);
        }
    }

    /// Records a committed entry that sets or removes the digest of a database.
    pub(crate) fn digest_set(
        &mut self,
        id: DatabaseId,
        index: LogIndex,
        digest: Option<ContentDigest>,
    ) {
        if (self.get_mut(id)).is_some_and(|state| state.digests.note(index, digest)) {
            self.schedule_check(id);
        }
    }

    /// The digest of a database after all entries that this leader has proposed.
    pub(crate) fn logged_digest(&self, id: DatabaseId) -> Option<ContentDigest> {
        self.get(id)?.digests.newest()
    }

    /// An entry up to `index` after which a database is known to be the same as after `index`.
    pub(crate) fn unchanged_since(&self, id: DatabaseId, index: LogIndex) -> LogIndex {
        let state = self
            .get(id)
            .filter(|state| state.digest_at(index).is_some());
        state.map_or(index, |state| state.digests.last_noted.min(index))
    }

    pub(crate) fn schedule_check(&mut self, id: DatabaseId) {
        if let Some(target) = self.get(id).map(|state| state.file.target) {
            self.to_check.insert((target, id));
        }
    }

    pub(crate) fn has_scheduled_checks(&self) -> bool {
        !self.to_check.is_empty()
    }

    /// Whether a check will be due once the entry `index` is applied.
    pub(super) fn has_check_up_to(&self, index: LogIndex) -> bool {
        self.to_check.first().is_some_and(|(due, _)| *due <= index)
    }

    /// The next database whose file can be checked at the index `applied`.
    pub(crate) fn take_due_check(&mut self, applied: LogIndex) -> Option<DatabaseId> {
        let is_due = self.has_check_up_to(applied);
        Some(is_due.then(|| self.to_check.pop_first())??.1)
    }

    /// Schedules a check of the wrong files that were last checked before the index `applied`.
    pub(crate) fn recheck_wrong_files(&mut self, applied: LogIndex) {
        let outdated = self.active().filter(|(_, state)| {
            matches!(state.status, FileStatus::Wrong { checked_at, .. } if checked_at < applied)
                && state.digests.newest().is_some()
        });
        for id in Vec::from_iter(outdated.map(|(id, _)| id)) {
            self.schedule_check(id);
        }
    }

    pub(crate) fn has_incomplete_file(&self) -> bool {
        self.active().any(|(_, state)| state.is_incomplete)
    }

    /// Whether a file is known to be wrong, or is incomplete.
    pub(crate) fn has_wrong_file(&self) -> bool {
        self.active()
            .any(|(_, it)| it.is_wrong() || it.is_incomplete)
    }

    fn wrong_file(&self, id: DatabaseId) -> Option<WrongFile> {
        let state = self.get(id)?;
        let FileStatus::Wrong { is_vouched_for, .. } = state.status else {
            return None;
        };
        Some(WrongFile {
            id,
            name: state.name.clone(),
            page_size: state.page_size,
            commit_point: state.committed,
            has_digest: state.digests.newest().is_some(),
            is_vouched_for,
            is_outvoted: state.is_unverified,
            has_pending_changes: !state.file.is_clean(),
        })
    }

    pub(crate) fn wrong_files(&self) -> impl Iterator<Item = WrongFile> {
        let wrong = self.active().filter(|(_, state)| state.is_wrong());
        wrong.filter_map(|(id, _)| self.wrong_file(id))
    }
}
