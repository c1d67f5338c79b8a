//! Handles committed entries. This leader's own pages are already in its WAL; those of other
//! leaders, and of log replay, are applied.

use ringlite_entries::payload;
use ringlite_entries::payload::{DatabaseAct, RestoreId, Section};
use ringlite_raft::{Entry, EntryKind, FormatLevel, LogIndex};
use ringlite_types::{DROPPED, DatabaseId, REPLACED};

use crate::databases::gone;
use crate::speculation::LargeStep;
use crate::{DatabaseEffect, Effect, Replica};

impl Replica {
    /// Advances to the commit index `up_to`.
    pub(super) fn commit(&mut self, up_to: LogIndex) {
        self.databases.note_apply_backlog(false);
        if self.context.serving {
            self.commit_own(up_to);
        } else {
            let waits = self.context.is_flushing || self.databases.snapshots.is_switching();
            if !waits {
                self.apply_slice(up_to);
            }
            self.serve_if_ready();
        }
        self.start_write_table();
        self.context.raft.applied(self.context.applied);
        self.drive_members();
    }

    /// Commits entries that this node has proposed: their pages are in its WAL already.
    fn commit_own(&mut self, up_to: LogIndex) {
        self.databases
            .catalogue
            .show_committed(&mut self.context, up_to);
        self.context.applied = self.speculation.commit(up_to);
        while let Some((index, records)) = self.speculation.next_records(self.context.applied) {
            self.apply_records(index, &records);
        }
        while let Some((index, step)) = self.speculation.next_large_step(self.context.applied) {
            match step {
                // If leadership is lost, the next leader may commit the rest.
                LargeStep::Ahead(change) => {
                    self.databases.stage_pages(&mut self.context, index, change);
                }
                LargeStep::Sent(database) => self.databases.note_staged(index, database),
                LargeStep::Over(database) => {
                    self.databases.discard_staged(&mut self.context, database);
                }
            }
        }
        while let Some((index, act)) = self.databases.catalogue.next_committed(up_to) {
            self.perform_act(index, act);
        }
        self.clients.release_committed(&mut self.context, up_to);
    }

    /// Applies entries up to `up_to`, and defers those beyond one slice to the next iteration. They
    /// delay the acknowledgements to the leader only if they take too much memory.
    fn apply_slice(&mut self, up_to: LogIndex) {
        let backlog_bytes = self.context.log_window.bytes_after(self.context.applied);
        let bytes_max = self.context.config.unapplied_bytes_max;
        let has_backlog = backlog_bytes > bytes_max as u64;
        if self.databases.are_writers_busy() && !has_backlog {
            return;
        }
        self.databases.watch_full_disk(&self.context);
        let mut bytes_left = if self.databases.is_apply_throttled(&self.context) {
            0
        } else {
            self.context.config.part_bytes
        };
        while self.context.applied < up_to && !self.context.waits_for_space() {
            if bytes_left == 0 {
                self.applies_later = true;
                let has_backlog = has_backlog || self.deltas.unapplied_page_bytes() > bytes_max;
                self.databases.note_apply_backlog(has_backlog);
                return;
            }
            if self.context.probes_space() {
                self.applies_later = true;
                return;
            }
            let Some(bytes) = self.apply_next() else {
                return;
            };
            bytes_left = bytes_left.saturating_sub(bytes);
        }
    }

    /// Records whether threads are still writing earlier chunks to temporary files.
    pub(crate) fn set_writers_busy(&mut self, are_busy: bool) {
        self.databases.note_writers_busy(are_busy);
        self.applies_later |= !are_busy && !self.context.serving;
    }

    pub(super) fn set_space_for_databases(&mut self, count: u64) {
        self.applies_later |= self.context.waits_for_space() && count > 0;
        self.context.space_for_databases = count;
    }

    /// Returns the size of the entry and its pages.
    fn apply_next(&mut self) -> Option<usize> {
        let index = self.context.applied.next();
        let Some(entry) = self.context.raft.entry(index) else {
            self.context.effects.push_back(Effect::Halt {
                reason: format!("entry {index} is committed but not available: this is a bug"),
            });
            return None;
        };
        let entry = entry.clone();
        let page_bytes = self.apply_entry(&entry);
        self.context.applied = index;
        Some(entry.payload.len().max(page_bytes))
    }

    /// Applies a committed entry of another leader, or one that is replayed. Returns the size of
    /// its pages, which may be much larger than their encoding.
    pub(super) fn apply_entry(&mut self, entry: &Entry) -> usize {
        let Entry { index, kind, .. } = *entry;
        if kind == EntryKind::Noop {
            // A new leader: a run that its predecessor left unfinished will never be finished.
            self.databases.discard_unfinished(&mut self.context);
            return 0;
        }
        if kind == EntryKind::Configuration {
            // Raft has read it, and it took effect when it was appended.
            return 0;
        }
        self.context.last_write = self.context.last_write.max(index);
        let expanded = self.deltas.take_sections(entry.id());
        let sections = match expanded.map_or_else(|| payload::decode(&entry.payload), Ok) {
            Ok(sections) => sections,
            Err(error) => {
                self.context.effects.push_back(Effect::Halt {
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
                Section::Pages(change) => self.databases.add_part(change),
                Section::PagesAhead(change) => {
                    self.databases.stage_pages(&mut self.context, index, change);
                }
                Section::DiscardAhead(database) => {
                    self.databases.discard_staged(&mut self.context, database);
                }
                Section::Writes(records) => self.apply_records(index, &records),
            }
        }
        if kind == EntryKind::Data || mutation!(PartsAppliedSingly) {
            self.databases.apply_parts(&mut self.context, index);
        } else {
            self.databases.expect_more_parts(index);
        }
        page_bytes
    }

    fn apply_records(&mut self, index: LogIndex, records: &[u8]) {
        if self.writes.apply(index, records).is_none() {
            self.context.effects.push_back(Effect::Halt {
                reason: format!("entry {index} cannot be applied: its write records are malformed"),
            });
        }
    }

    /// Starts the table of writes if the entry that raised the format level is applied.
    pub(super) fn start_write_table(&mut self) {
        if self.writes.start_index().is_some() {
            return;
        }
        let is_raised = |index: &LogIndex| {
            let configuration = self.context.raft.configuration_at(*index);
            configuration.is_some_and(|at| at.format_level() >= FormatLevel::WRITE_IDS)
        };
        let newest_first = (0..=self.context.applied.0).rev().map(LogIndex);
        if let Some(index) = newest_first.take_while(is_raised).last() {
            self.writes.start(index);
        }
    }

    /// Applies a committed act.
    fn perform_act(&mut self, index: LogIndex, act: DatabaseAct) {
        match act {
            DatabaseAct::Create { name, page_size } => {
                let space = &mut self.context.space_for_databases;
                *space = space.saturating_sub(1);
                self.databases.create_database(
                    &mut self.context,
                    DatabaseId(index),
                    &name,
                    page_size,
                );
                self.resume_opening(&name);
            }
            DatabaseAct::Drop { database } => self.remove_database(database, DROPPED),
            DatabaseAct::BeginRestore { file_bytes } => {
                self.databases.restores.restore_begun(
                    &mut self.context,
                    RestoreId(index),
                    file_bytes,
                );
            }
            DatabaseAct::RestoreChunk {
                restore,
                offset,
                bytes,
            } => self
                .databases
                .restores
                .chunk_arrived(&mut self.context, restore, offset, bytes),
            DatabaseAct::FinishRestore {
                restore,
                replaces,
                name,
            } => self.file_arrived(DatabaseId(index), restore, replaces, &name),
            DatabaseAct::AbortRestore { restore } => self
                .databases
                .restores
                .restore_aborted(&mut self.context, restore),
            DatabaseAct::RequestDigest { database } => {
                (self.databases.catalogue).digest_requested(&mut self.context, database, index);
            }
            DatabaseAct::SetDigest { database, digest } => {
                if digest.is_none() {
                    self.databases
                        .accept_file(&mut self.context, database, index);
                }
                self.databases.catalogue.digest_set(database, index, digest);
            }
        }
    }

    fn remove_database(&mut self, database: DatabaseId, how: &'static str) {
        // Two leaders may each have proposed to drop it.
        if let Some(name) = self.databases.forget_database(database) {
            self.clients
                .end_sessions_of(&mut self.context, database, &gone(&name, how));
            self.context
                .effects
                .push_back(Effect::RemoveDatabase { database });
        }
    }

    fn file_arrived(
        &mut self,
        id: DatabaseId,
        restore: RestoreId,
        replaces: Option<DatabaseId>,
        name: &str,
    ) {
        let arrival = self.databases.restores.take_arrival(restore);
        if self
            .databases
            .catalogue
            .find(name)
            .is_some_and(|found| found >= id)
        {
            // This was applied before a restart, and the file has advanced or the name was reused
            // since.
            self.context
                .effects
                .push_back(DatabaseEffect::DiscardRestore { restore }.into());
            return;
        }
        // This is needed even if the log starts after the restore began: it may still hold the
        // creation of the replaced database, and no other entry removes that.
        if let Some(database) = replaces {
            self.remove_database(database, REPLACED);
        }
        let Some(arrival) = arrival else {
            // The manifest lists the new database, unless a later entry drops it.
            return;
        };
        let is_optional = self.databases.ends_in_replay(id);
        let (catalogue, context) = (&mut self.databases.catalogue, &mut self.context);
        if catalogue.install_restored(context, id, restore, &arrival, name, is_optional) {
            self.resume_opening(name);
        }
    }
}
