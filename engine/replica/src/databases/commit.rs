//! Handles committed entries. This leader's own pages are already in its WAL; those of other
//! leaders, and of log replay, are applied.

use ringlite_raft::{EntryKind, LogIndex};

use super::DatabaseState;
use crate::payload::{self, DatabaseChange, Section};
use crate::speculation::LargeStep;
use crate::{DatabaseEffect, DatabaseId, Effect, Replica};

/// A follower with this many bytes of unapplied entries, which stay in memory, waits for its
/// background writers on the core instead. That also slows down what it receives.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

/// With such a backlog a slice is this many times larger, to outpace the log.
const BACKLOG_SLICE_FACTOR: usize = 4;

impl Replica {
    /// The commit index has reached `up_to`.
    pub(crate) fn commit(&mut self, up_to: LogIndex) {
        if self.serving {
            self.commit_own(up_to);
        } else {
            let waits = self.is_any_parked()
                || self.is_flushing()
                || self.databases.snapshots.is_switching();
            if !waits {
                self.apply_slice(up_to);
            }
            if self.leading && self.raft.status().serving && self.applied >= up_to {
                self.start_serving();
            }
        }
        self.start_write_table();
        self.raft.applied(self.applied);
        self.drive_members();
    }

    /// Commits entries that this node has proposed: their pages are in its WAL already.
    fn commit_own(&mut self, up_to: LogIndex) {
        let (now, large_bytes) = (self.now, self.config.large_bytes);
        for (id, state) in self.databases.catalogue.iter_mut() {
            if let Some(to) = state.commit(up_to, now, large_bytes) {
                let database = id;
                let shown = DatabaseEffect::ShowCommitted { database, to };
                self.effects.push_back(shown.into());
            }
        }
        self.applied = self.speculation.commit(up_to);
        while let Some((index, records)) = self.speculation.next_records(self.applied) {
            self.apply_records(index, &records);
        }
        while let Some((index, step)) = self.speculation.next_large_step(self.applied) {
            match step {
                // Should leadership be lost, the next leader may commit the rest.
                LargeStep::Ahead(change) => self.pages_ahead(index, change),
                LargeStep::Sent(database) => self.databases.ahead.note(index, database),
                LargeStep::Over(database) => self.discard_ahead(database),
            }
        }
        while let Some((index, act)) = self.databases.catalogue.next_committed(up_to) {
            self.perform_act(index, act);
        }
        self.release_committed(up_to);
    }

    /// Applies entries up to `up_to`, and leaves those beyond one slice to the next turn. Much may
    /// have accumulated, and the leader must not wait for its acknowledgements meanwhile.
    fn apply_slice(&mut self, up_to: LogIndex) {
        let has_backlog = self.log_window.bytes_behind(self.applied) > BACKLOG_BYTES_MAX;
        let mut bytes_left = match (has_backlog, self.databases.are_writers_busy) {
            (true, _) => BACKLOG_SLICE_FACTOR * self.config.part_bytes,
            (false, true) => return,
            (false, false) => self.config.part_bytes,
        };
        while self.applied < up_to {
            if bytes_left == 0 {
                self.applies_later = true;
                return;
            }
            let Some(bytes) = self.apply_next() else {
                return;
            };
            bytes_left = bytes_left.saturating_sub(bytes);
        }
    }

    /// Whether threads are still writing what was applied earlier into temporary files.
    pub(crate) fn set_writers_busy(&mut self, are_busy: bool) {
        self.databases.are_writers_busy = are_busy;
        self.applies_later |= !are_busy && !self.serving;
    }

    /// Returns the size of the entry and its pages.
    fn apply_next(&mut self) -> Option<usize> {
        let index = self.applied.next();
        let Some(entry) = self.raft.entry(index) else {
            self.effects.push_back(Effect::Halt {
                reason: format!("entry {index} is committed but not available: this is a bug"),
            });
            return None;
        };
        let (kind, payload) = (entry.kind, entry.payload.clone());
        let page_bytes = self.apply_entry(index, kind, &payload);
        self.applied = index;
        Some(payload.len().max(page_bytes))
    }

    /// Applies a committed entry of another leader, or of an earlier life of this node. Returns the
    /// size of its pages, which may be much larger than their encoding.
    pub(crate) fn apply_entry(
        &mut self,
        index: LogIndex,
        kind: EntryKind,
        payload: &[u8],
    ) -> usize {
        if kind == EntryKind::Noop {
            // A new leader: a run that its predecessor left unfinished will never be finished.
            if !mutation!(UnfinishedRunSurvives) {
                self.databases.parts.clear();
            }
            self.databases.parts_first = None;
            if !mutation!(PagesAheadSurvive) {
                self.discard_all_ahead();
            }
            self.discard_restores();
            return 0;
        }
        if kind == EntryKind::Configuration {
            // It counts since it was appended, and the core has read it.
            return 0;
        }
        let sections = match payload::decode(payload) {
            Ok(sections) => sections,
            Err(error) => {
                self.effects.push_back(Effect::Halt {
                    reason: format!("entry {index} cannot be applied: {error}"),
                });
                return 0;
            }
        };
        let mut page_bytes = 0;
        for section in sections {
            if let Section::Pages(change) | Section::PagesAhead(change) = &section {
                page_bytes += change
                    .pages
                    .iter()
                    .map(|(_, page)| page.len())
                    .sum::<usize>();
            }
            match section {
                Section::Act(act) => self.perform_act(index, act),
                Section::Pages(change) => self.add_part(change),
                Section::PagesAhead(change) => self.pages_ahead(index, change),
                Section::DiscardAhead(database) => self.discard_ahead(database),
                Section::Writes(records) => self.apply_records(index, &records),
            }
        }
        if kind == EntryKind::Data || mutation!(PartsAppliedSingly) {
            self.databases.parts_first = None;
            for change in std::mem::take(&mut self.databases.parts) {
                if !self.lacks(change.database, index) {
                    self.discard_ahead(change.database);
                    continue;
                }
                self.databases.ahead.forget(change.database);
                self.effects
                    .push_back(DatabaseEffect::Apply { index, change }.into());
            }
        } else {
            self.databases.parts_first.get_or_insert(index);
        }
        page_bytes
    }

    fn apply_records(&mut self, index: LogIndex, records: &[u8]) {
        if self.writes.apply(index, records).is_none() {
            self.effects.push_back(Effect::Halt {
                reason: format!("entry {index} cannot be applied: its write records are malformed"),
            });
        }
    }

    /// Whether a database needs the pages of an entry. Its file may have them from an earlier life.
    pub(super) fn lacks(&self, database: DatabaseId, index: LogIndex) -> bool {
        let is_in_file = |state: &DatabaseState| match mutation!(TargetTakenForApplied) {
            true => state.file.target >= index,
            false => state.file.applied >= index,
        };
        let state = self.databases.catalogue.get(database);
        state.is_some_and(|state| !is_in_file(state)) && !self.databases.ended.contains(&database)
    }

    /// The first applied entry of a transaction whose end is not applied yet.
    pub(crate) fn first_unfinished(&self) -> Option<LogIndex> {
        let ahead = self.databases.ahead.oldest();
        ahead.into_iter().chain(self.databases.parts_first).min()
    }

    /// Joins a part of a large transaction to the parts before it.
    fn add_part(&mut self, change: DatabaseChange) {
        match self.databases.parts.last_mut() {
            Some(last) if last.database == change.database => {
                last.page_count = change.page_count;
                last.pages.extend(change.pages);
            }
            _ => self.databases.parts.push(change),
        }
    }
}
