//! The combined change to each page by the entries that a follower has logged but not yet applied.
//! Bases include these changes.

use std::collections::{BTreeMap, VecDeque};

use ringlite_entries::payload;
use ringlite_entries::payload::{PageChange, Section};
use ringlite_raft::{EntryId, EntryKind, LogIndex};
use ringlite_types::DatabaseId;
use ringlite_vfs::{PageNumber, PageSize};

use crate::Config;
use crate::context::Context;

/// Beyond this many bytes the older images are dropped, and their deltas fail.
const BYTES_MAX: usize = 32 << 20;
/// The same on a node with little memory for unapplied entries.
const SMALL_BYTES_MAX: usize = 8 << 20;
/// Of a longer backlog, only the newest entries are decoded. This bounds the time of one step.
const DECODED_BYTES_MAX: usize = 8 << 20;
/// How many entries keep their sections. Unless a follower lags, at most two are unapplied.
const DECODED_ENTRIES_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Unapplied {
    /// Each with the last entry that it includes.
    pages: BTreeMap<(DatabaseId, PageNumber), (LogIndex, PageChange)>,
    bytes: usize,
    /// The last entry that was added.
    last: Option<EntryId>,
    /// The sections of the newest entries, oldest first, so that applying need not decode them.
    decoded: VecDeque<(EntryId, Vec<Section>)>,
}

impl Unapplied {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn change(&self, database: DatabaseId, number: PageNumber) -> Option<&PageChange> {
        self.pages.get(&(database, number)).map(|(_, page)| page)
    }

    /// Brings the images to the state after the entry `up_to`, given that the databases hold
    /// everything up to `visible`. Entries that arrived without a delta are decoded only now.
    pub(super) fn advance(&mut self, context: &Context, visible: LogIndex, up_to: LogIndex) {
        let raft = &context.raft;
        let is_valid = |last: &EntryId| {
            (visible..=up_to).contains(&last.index) && raft.entry_id(last.index) == Some(*last)
        };
        let done = match self.last.filter(is_valid) {
            Some(last) => last.index,
            // The log was truncated, or replaced by a snapshot, or all of this is applied.
            None => {
                *self = Self::default();
                visible
            }
        };
        let newest_first = (done.0 + 1..=up_to.0).rev().map(LogIndex);
        let mut bytes = 0;
        let entries = newest_first.map_while(|index| raft.entry(index));
        let entries = entries.take_while(|entry| {
            bytes += entry.payload.len().max(PageSize::DEFAULT.as_usize());
            bytes <= DECODED_BYTES_MAX
        });
        for entry in entries.collect::<Vec<_>>().into_iter().rev() {
            let sections = match entry.kind {
                EntryKind::Data | EntryKind::DataPart => payload::decode(&entry.payload),
                EntryKind::Noop | EntryKind::Configuration => Ok(Vec::new()),
            };
            self.add(&context.config, entry.id(), sections.unwrap_or_default());
        }
    }

    /// Adds the entry that follows the last one.
    pub(super) fn add(&mut self, config: &Config, entry: EntryId, sections: Vec<Section>) {
        if self.bytes > config.unapplied_bytes_max.clamp(SMALL_BYTES_MAX, BYTES_MAX) {
            *self = Self::default();
        }
        self.last = Some(entry);
        for change in sections.iter().filter_map(Section::change) {
            for (number, later) in change.page_changes() {
                let key = (change.database, number);
                let combined = match self.pages.remove(&key) {
                    Some((_, earlier)) => {
                        self.bytes -= earlier.bytes();
                        earlier.then(later)
                    }
                    None => Some(later),
                };
                if let Some(combined) = combined {
                    self.bytes += combined.bytes();
                    self.pages.insert(key, (entry.index, combined));
                }
            }
        }
        if self.decoded.len() == DECODED_ENTRIES_MAX {
            self.decoded.pop_front();
        }
        // An entry that could not be decoded has none, and must fail when it is applied.
        if !sections.is_empty() {
            self.decoded.push_back((entry, sections));
        }
    }

    /// Removes the sections of an entry, if they are known.
    pub(super) fn take_sections(&mut self, entry: EntryId) -> Option<Vec<Section>> {
        let place = self.decoded.iter().position(|(id, _)| *id == entry)?;
        self.decoded.remove(place).map(|(_, sections)| sections)
    }

    /// Drops the images that the databases now hold.
    pub(super) fn forget_up_to(&mut self, visible: LogIndex) {
        let applied = self.pages.extract_if(.., |_, (index, _)| *index <= visible);
        self.bytes -= applied.map(|(_, (_, page))| page.bytes()).sum::<usize>();
        self.decoded.retain(|(id, _)| id.index > visible);
    }
}
