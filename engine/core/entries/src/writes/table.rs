//! The table of writes: the last record of each writer, and of each idempotency key from before
//! format level 11.
//!
//! It is a function of the committed log, and so the same on all nodes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use bytes::Bytes;
use ringlite_raft::LogIndex;
use ringlite_types::varint::{put_number, take_number};
use ringlite_types::{DatabaseId, Owner, WriteId};

use crate::writes::record::{Name, Records, put_record, take_record};

/// The capacities. A record counts as its progress plus [`RECORD_BYTES`]. A member with a smaller
/// table stays correct, because its horizon covers the records that it lacks.
pub(super) const KEYS_BYTES_MAX: usize = 1 << 20;
pub(super) const WRITERS_BYTES_MAX: usize = 8 << 20;
/// Each manifest has the table, so the writers of ended processes must not fill all those bytes.
pub(super) const WRITERS_MAX: usize = 11_000;
const RECORD_BYTES: usize = 24;

/// The entry of a record, and its ordinal in that entry.
type Position = (LogIndex, u32);

#[derive(Debug, Default, PartialEq, Eq)]
struct Stored {
    position: Position,
    sequence: u32,
    progress: Vec<u8>,
}

/// The records of either writers or keys. Neither kind evicts the other.
#[derive(Debug, Default, PartialEq, Eq)]
struct Partition {
    records: BTreeMap<Owner, Stored>,
    by_age: BTreeMap<Position, Owner>,
    bytes: usize,
    /// Records up to this entry may have been evicted.
    horizon: LogIndex,
}

impl Partition {
    fn insert(&mut self, id: WriteId, position: Position, progress: &[u8]) {
        let stored = match self.records.entry(id.owner) {
            Entry::Occupied(previous) if previous.get().sequence > id.sequence => return,
            Entry::Occupied(previous) => {
                let previous = previous.into_mut();
                self.by_age.remove(&previous.position);
                self.bytes -= RECORD_BYTES + previous.progress.len();
                previous
            }
            Entry::Vacant(vacant) => vacant.insert(Stored::default()),
        };
        (stored.position, stored.sequence) = (position, id.sequence);
        progress.clone_into(&mut stored.progress);
        // A long result must not keep its memory, which `bytes` no longer counts.
        stored.progress.shrink_to(RECORD_BYTES);
        self.bytes += RECORD_BYTES + progress.len();
        self.by_age.insert(position, id.owner);
    }

    fn evict(&mut self, bytes_max: usize, count_max: usize) {
        while (self.bytes > bytes_max || self.records.len() > count_max)
            && let Some(((index, _), owner)) = self.by_age.pop_first()
            && let Some(evicted) = self.records.remove(&owner)
        {
            self.bytes -= RECORD_BYTES + evicted.progress.len();
            self.horizon = self.horizon.max(index);
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.horizon.0);
        put_number(out, self.by_age.len() as u64);
        let mut previous = 0;
        for (&(index, ordinal), &owner) in &self.by_age {
            let Stored {
                sequence, progress, ..
            } = &self.records[&owner];
            put_number(out, index.0 - previous);
            put_number(out, ordinal.into());
            let sequence = *sequence;
            put_record(out, Name::Full(WriteId { owner, sequence }), progress);
            previous = index.0;
        }
    }

    fn decode(from: &mut &[u8], applied: LogIndex, has_keys: bool) -> Option<Self> {
        let mut partition = Self {
            horizon: LogIndex(take_number(from)?),
            ..Self::default()
        };
        let mut previous: Option<Position> = None;
        for _ in 0..take_number::<u32>(from)? {
            let before = previous.map_or(0, |(index, _)| index.0);
            let index = LogIndex(before.checked_add(take_number(from)?)?);
            let position = (index, take_number(from)?);
            let (Name::Full(id), progress) = take_record(from)? else {
                return None;
            };
            let is_valid = previous < Some(position)
                && index <= applied
                && matches!(id.owner, Owner::Key(_)) == has_keys
                && !partition.records.contains_key(&id.owner);
            is_valid.then(|| partition.insert(id, position, progress))?;
            previous = Some(position);
        }
        Some(partition)
    }
}

/// The result of looking up a write.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup<'a> {
    /// Its progress at its last commit.
    Found(&'a [u8]),
    /// None of its attempts has committed anything.
    Absent,
    /// It has no record, but one may have been evicted or never written.
    Expired,
}

/// The records of all applied entries.
#[derive(Debug, Default)]
pub struct WriteTable {
    keys: Partition,
    writers: Partition,
    /// Commits are recorded in the entries after this one. `None` below format level 6.
    start: Option<LogIndex>,
    /// The last entry with records. A saved table can be ahead of the log's base.
    applied: LogIndex,
    saved: SavedWrites,
    /// The first entry whose effect `saved` lacks.
    unsaved: Option<LogIndex>,
}

impl WriteTable {
    /// The table that was saved.
    pub fn restore(saved: &SavedWrites) -> Self {
        Self {
            saved: saved.clone(),
            ..Self::decode(&saved.0).unwrap_or_default()
        }
    }

    /// The entry after which commits are recorded, once it is applied.
    pub fn start_index(&self) -> Option<LogIndex> {
        self.start
    }

    /// The entry `index` has raised the format level far enough for records.
    pub fn start(&mut self, index: LogIndex) {
        self.start = Some(index);
        self.unsaved = Some(index);
    }

    fn partition(&self, owner: Owner) -> &Partition {
        match owner {
            Owner::Key(_) => &self.keys,
            Owner::Writer(_) => &self.writers,
        }
    }

    /// Looks up a write that can only be in entries later than `after`.
    pub fn lookup(&self, id: WriteId, after: LogIndex) -> Lookup<'_> {
        let partition = self.partition(id.owner);
        let is_complete = |start: LogIndex| start.max(partition.horizon) <= after;
        match partition.records.get(&id.owner) {
            Some(stored) if stored.sequence == id.sequence => Lookup::Found(&stored.progress),
            Some(stored) if stored.sequence > id.sequence => Lookup::Expired,
            _ if self.start.is_some_and(is_complete) => Lookup::Absent,
            _ => Lookup::Expired,
        }
    }

    /// Whether this key was recorded for an earlier database of the same name.
    pub fn is_key_from_before(&self, id: WriteId, database: DatabaseId) -> bool {
        let stored = self.keys.records.get(&id.owner);
        stored.is_some_and(|stored| stored.position.0 < database.0)
    }

    /// Encodes records as a section of the entry `index`. An owner that `is_in_flight` is named in
    /// full, because its stored record will have been replaced when this entry is applied.
    pub fn encode_section(
        &self,
        index: LogIndex,
        records: &Records,
        is_in_flight: impl Fn(Owner) -> bool,
    ) -> Vec<u8> {
        let mut out = Vec::with_capacity(records.bytes());
        for (id, progress) in records.iter() {
            let previous = self.writers.records.get(&id.owner);
            let previous = previous.filter(|_| !is_in_flight(id.owner));
            let reference = previous.and_then(|previous| {
                Some(Name::Reference {
                    distance: index.0.checked_sub(previous.position.0.0)?,
                    ordinal: previous.position.1,
                    step: id.sequence.checked_sub(previous.sequence)?,
                })
            });
            put_record(&mut out, reference.unwrap_or(Name::Full(id)), progress);
        }
        out
    }

    /// Applies the section of the committed entry `index`. Returns `None` if it is malformed.
    pub fn apply(&mut self, index: LogIndex, mut section: &[u8]) -> Option<()> {
        if index <= self.applied {
            return Some(());
        }
        self.applied = index;
        self.unsaved.get_or_insert(index);
        let mut ordinal = 0;
        while !section.is_empty() {
            let (name, progress) = take_record(&mut section)?;
            match self.resolve(name, index) {
                Some(id) => match id.owner {
                    Owner::Key(_) => self.keys.insert(id, (index, ordinal), progress),
                    Owner::Writer(_) => self.writers.insert(id, (index, ordinal), progress),
                },
                // The writer was evicted while this entry was in flight, and so is its new record.
                None => self.writers.horizon = index,
            }
            ordinal += 1;
        }
        self.keys.evict(KEYS_BYTES_MAX, usize::MAX);
        self.writers.evict(WRITERS_BYTES_MAX, WRITERS_MAX);
        Some(())
    }

    fn resolve(&self, name: Name, index: LogIndex) -> Option<WriteId> {
        match name {
            Name::Full(id) => Some(id),
            Name::Reference {
                distance,
                ordinal,
                step,
            } => {
                let position = (LogIndex(index.0.checked_sub(distance)?), ordinal);
                let owner = *self.writers.by_age.get(&position)?;
                let sequence = self.writers.records[&owner].sequence.checked_add(step)?;
                Some(WriteId { owner, sequence })
            }
        }
    }

    /// A saved table that covers at least the entries up to `base`. The previous one is reused if
    /// it does, so that saving the manifest does not write it again.
    pub fn save(&mut self, base: LogIndex) -> SavedWrites {
        if self.unsaved.take_if(|first| *first <= base).is_some() {
            self.saved = self.encode();
        }
        self.saved.clone()
    }

    fn encode(&self) -> SavedWrites {
        let Some(start) = self.start else {
            return SavedWrites::default();
        };
        let mut out = Vec::with_capacity(self.keys.bytes + self.writers.bytes + 32);
        put_number(&mut out, start.0);
        put_number(&mut out, self.applied.0);
        self.keys.encode(&mut out);
        self.writers.encode(&mut out);
        SavedWrites(out.into())
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let from = &mut bytes;
        let start = Some(LogIndex(take_number(from)?));
        let applied = LogIndex(take_number(from)?);
        let table = Self {
            keys: Partition::decode(from, applied, true)?,
            writers: Partition::decode(from, applied, false)?,
            start,
            applied,
            ..Self::default()
        };
        from.is_empty().then_some(table)
    }
}

/// The encoded table of writes, for a manifest or a snapshot. It is empty below format level 6.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SavedWrites(Bytes);

impl SavedWrites {
    /// Returns `None` unless the bytes are empty or a valid table.
    pub fn parse(bytes: Bytes) -> Option<Self> {
        (bytes.is_empty() || WriteTable::decode(&bytes).is_some()).then_some(Self(bytes))
    }

    /// The encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The table of a log that has lost its entries after `last`, whose indexes will be reused.
    /// The keys of those entries remain with an unknown outcome, since a database file may already
    /// have their pages. The writers belong to the former cluster.
    #[must_use]
    pub fn truncated(&self, last: LogIndex) -> Self {
        let old = WriteTable::restore(self);
        if old.applied <= last && old.start <= Some(last) {
            return self.clone();
        }
        let mut table = WriteTable {
            start: old.start.filter(|start| *start <= last),
            applied: last,
            ..WriteTable::default()
        };
        table.keys.horizon = old.keys.horizon.min(last);
        table.writers.horizon = last;
        for (ordinal, (&(index, _), &owner)) in (0..).zip(&old.keys.by_age) {
            let progress = if index <= last {
                &old.keys.records[&owner].progress[..]
            } else {
                &[]
            };
            let id = WriteId { owner, sequence: 0 };
            table.keys.insert(id, (index.min(last), ordinal), progress);
        }
        table.encode()
    }
}

impl fmt::Debug for SavedWrites {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "SavedWrites({} bytes)", self.0.len())
    }
}

pub(super) fn fuzz(bytes: &[u8]) {
    let mut table = WriteTable::decode(bytes).unwrap_or_default();
    table.start.get_or_insert_default();
    // Twice, so that references find records.
    for _ in 0..2 {
        let _ = table.apply(LogIndex(table.applied.0.saturating_add(1)), bytes);
    }
    let again = WriteTable::restore(&table.encode());
    assert_eq!((table.keys, table.writers), (again.keys, again.writers));
}
