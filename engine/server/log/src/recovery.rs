//! Crash recovery: reads the hard state, the manifest and the memory-mapped log segments.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::ops::RangeInclusive;

use memmap2::Mmap;
use ringlite_entries::payload::{DatabaseAct, Section};
use ringlite_entries::{DatabaseFile, payload};
use ringlite_raft::{
    Configuration, DurableMark, Entry, EntryId, EntryKind, LogIndex, RECORD_HEADER_BYTES,
    RecordHeader, RecordPosition, RecoveredLog, RestoredLog, SegmentScan, decode_header,
    hides_record, record_bytes,
};
use ringlite_runtime::direct_io::open_durable_contents;
use ringlite_types::DatabaseId;

use super::hard_state::{self, HardStateRecord};
use super::level_tracker::LevelTracker;
use super::log::StoredRecord;
use super::manifest::{Manifest, Stamp};
use super::reserved_space::ReservedSpace;
use super::shard_directory::ShardDirectory;
use super::{StorageError, segment};

struct ScannedSegment {
    number: u64,
    /// Whether it may have payloads that could be mistaken for records.
    hides_records: bool,
    /// The end of its records, if nothing after them indicates corruption.
    intact_end: Option<u64>,
}

/// The state that crash recovery has found in a shard's directory.
pub struct Recovered {
    /// Raft's term and vote, and the node's debt.
    pub hard_state: HardStateRecord,
    /// Where the log begins, and what the databases' files hold.
    pub manifest: Manifest,
    /// The manifest's owner and sequence number.
    pub stamp: Stamp,
    log: RecoveredLog,
    segments: Vec<ScannedSegment>,
    /// The segment that was read last, with its number. Only one is mapped at a time, since a log
    /// with a large transaction can exceed the memory, and a 32-bit address space.
    mapped: RefCell<Option<(u64, Mmap)>>,
    /// Segments that are not part of the log.
    unused: Vec<u64>,
    pub(super) directory: ShardDirectory,
}

impl Recovered {
    pub(super) fn read(
        directory: &ShardDirectory,
        hard_state: HardStateRecord,
        stamp: Stamp,
        manifest: Manifest,
    ) -> Result<Self, StorageError> {
        let log_directory = directory.log();
        let failed = |source| StorageError::Log {
            path: log_directory.clone(),
            source: Box::new(source),
        };
        let mut segments = Vec::new();
        let mut scans = Vec::new();
        let numbers = segment::numbers_in(&log_directory)?;
        let (obsolete, numbers): (Vec<u64>, Vec<u64>) = numbers
            .into_iter()
            .partition(|number| *number < manifest.log.segment);
        for number in numbers {
            let path = segment::path_in(&log_directory, number);
            let mapped = open_durable_contents(&path).and_then(|file| map(&file));
            let bytes = mapped.map_err(|source| StorageError::io("read", &path, source))?;
            let scan = ringlite_raft::scan_segment(&bytes, number, &directory.owner());
            let scan = scan.map_err(failed)?;
            let (end, damage) = scan.end();
            segments.push(ScannedSegment {
                number,
                hides_records: hides_records(&bytes, &scan),
                intact_end: damage.is_none().then_some(end),
            });
            scans.push(scan);
        }
        let mark = DurableMark {
            index: hard_state.durable_mark,
            epoch: hard_state.log_epoch,
        };
        let mut log = ringlite_raft::recover(scans, mark, manifest.log.base).map_err(failed)?;
        // Entries up to a database's target were committed, and were durable in this log unless
        // they came with a snapshot.
        let own = |database: &&DatabaseFile| database.target > manifest.owed;
        for database in manifest.databases.iter().filter(own) {
            log.commit = log.commit.max(database.target.min(log.last));
        }
        if let Some(cut) = &log.cut {
            info!("truncated the incomplete end of the log: {cut}");
        }
        // Unused are the compacted segments, and those that an earlier run prepared but never wrote
        // to. Each run prepares its own, so they would otherwise accumulate.
        let unused = segments
            .extract_if(.., |segment| segment.number > log.highest_segment)
            .map(|segment| segment.number);
        let unused = obsolete.into_iter().chain(unused).collect();
        Ok(Self {
            hard_state,
            manifest,
            stamp,
            log,
            segments,
            mapped: RefCell::default(),
            unused,
            directory: directory.clone(),
        })
    }

    /// Removes the files that are not part of the log.
    pub(super) fn remove_unused(&mut self) -> Result<(), StorageError> {
        let directory = self.directory.log();
        let reserved = ReservedSpace::in_shard(&self.directory.path());
        let mut paths = segment::unfinished_in(&directory)?;
        paths.extend((self.unused.drain(..)).map(|number| segment::path_in(&directory, number)));
        for path in paths {
            let removed = reserved.keep_or_remove(&path);
            removed.map_err(|source| StorageError::io("remove", &path, source))?;
        }
        Ok(())
    }

    /// Frees the space after the records of each segment, which no later start appends to.
    pub(super) fn trim_segments(&self) -> Result<(), StorageError> {
        if self.log.fault.is_some() {
            return Ok(());
        }
        for segment in &self.segments {
            let Some(end) = segment.intact_end else {
                continue;
            };
            let path = self.directory.segment(segment.number);
            let file = File::options().write(true).open(&path);
            let trimmed = file.and_then(|file| file.set_len(end).and_then(|()| file.sync_all()));
            trimmed.map_err(|source| StorageError::io("truncate", &path, source))?;
        }
        Ok(())
    }

    /// The database whose target is furthest beyond the end of the log, and that target.
    pub(super) fn ahead_of_log(&self) -> Option<(&str, LogIndex)> {
        let databases = self.manifest.databases.iter();
        // This node has never acknowledged the entries that came with a snapshot.
        let held = self.log.last.max(self.manifest.owed);
        let ahead = databases.filter(|database| database.target > held);
        ahead
            .map(|database| (database.name.as_str(), database.target))
            .max_by_key(|(_, target)| *target)
    }

    /// Rejects a log that has lost durable entries, for a node with no other member to repair it
    /// from.
    pub(super) fn reject_corruption(&self) -> Result<(), StorageError> {
        let data = self.directory.data();
        if let Some(fault) = self.log.fault {
            return Err(StorageError::LogCorrupt {
                path: self.directory.segment(fault.segment),
                last: self.log.last,
                fault: Box::new(fault),
                data: data.to_owned(),
            });
        }
        if let Some((database, target)) = self.ahead_of_log() {
            return Err(StorageError::LogShort {
                path: self.directory.log(),
                last: self.log.last,
                database: database.to_owned(),
                target,
                data: data.to_owned(),
            });
        }
        Ok(())
    }

    /// Whether the log may have lost a membership change, so that the cluster may have other voters
    /// than the recovered configuration. Once a repair has begun or the segments are gone, the
    /// hard state has the only evidence of that.
    pub(super) fn may_lack_members(&self) -> bool {
        let known = self.configuration().map_or(0, |it| it.voter_count());
        self.log.lacks_members()
            || Some(self.end()) < self.hard_state.debt
            || self.hard_state.voter_count as usize > known.max(1)
    }

    /// Durably records as debt the entries that the node may have acknowledged and lost. This must
    /// precede any write to the log.
    pub(super) fn record_debt(&mut self) -> Result<(), StorageError> {
        let (saved, end) = (self.hard_state, self.end());
        // A crash may have come between the end of a repair and this step.
        self.hard_state.debt.take_if(|debt| *debt <= end);
        if let Some(debt) = self.new_debt()?
            && !mutation!(DebtForgotten)
        {
            if debt.term > self.hard_state.term {
                (self.hard_state.term, self.hard_state.vote) = (debt.term, None);
            }
            self.hard_state.debt = Some(debt);
        }
        if self.hard_state != saved {
            self.hard_state.sequence += 1;
            hard_state::save(&self.directory.path(), &self.hard_state)?;
        }
        Ok(())
    }

    /// The last entry that the node may have acknowledged beyond the end of its log, unless the
    /// hard state already covers it.
    fn new_debt(&self) -> Result<Option<EntryId>, StorageError> {
        let fault = self.log.fault.map(|fault| {
            warn!(
                "the log in {} is corrupt: {fault}; it is kept up to {} and will be repaired from \
                 the leader; until then this node does not campaign, or vote for a node whose log \
                 ends before its own did",
                self.directory.log().display(),
                self.log.last
            );
            fault.debt(self.hard_state.term)
        });
        // The debt from corruption covers a database's target if it reaches that index. An older
        // debt always does: entries that became durable here while it was owed are below it.
        let owed = self.hard_state.debt;
        let is_covered = |target| owed.is_some() || fault.is_some_and(|debt| debt.index >= target);
        let short = self.ahead_of_log();
        let short = short.filter(|(_, target)| !is_covered(*target));
        let short = short.map(|(database, target)| {
            warn!(
                "the log in {} ends at {}, but the file of database {database:?} may hold commits \
                 up to {target}: the rest will be fetched from the leader",
                self.directory.log().display(),
                self.log.last
            );
            EntryId {
                term: self.hard_state.term,
                index: target,
            }
        });
        let lacks_end = short.is_some() || self.log.fault.is_some_and(|it| it.lacks_end());
        // Of two voters, the other has every committed entry, and needs this node's vote.
        if lacks_end && self.voter_count()? != 2 && !mutation!(LostEndGuessed) {
            warn!(
                "the former end of the log is unknown, so this node does not vote until the other \
                 voters have elected a leader without it"
            );
            let (term, index) = (self.hard_state.term.next(), UNKNOWN_END_INDEX);
            // Such a debt is cleared before the node acknowledges any entry beyond it.
            let is_owed = owed.is_some_and(stands_for_unknown_end);
            return Ok((!is_owed).then_some(EntryId { term, index }));
        }
        let Some(debt) = fault.max(short) else {
            return Ok(None);
        };
        // The durable mark, which is the evidence of a lost epoch, may have fallen below the debt.
        let index = owed.map_or(debt.index, |owed| owed.index.max(debt.index));
        let debt = EntryId { index, ..debt };
        Ok((Some(debt) > owed).then_some(debt))
    }

    /// The number of voters before any part of the log was lost.
    fn voter_count(&self) -> Result<usize, StorageError> {
        Ok(match self.hard_state.voter_count {
            0 => self.configuration()?.voter_count(),
            count => count as usize,
        })
    }

    /// The last entry of the log.
    pub(super) fn end(&self) -> EntryId {
        let last = self.log.records.last();
        EntryId {
            term: last.map_or(self.log.base.term, |record| record.term),
            index: self.log.last,
        }
    }

    /// The newest known configuration: the last one in the recovered log, or else that of its base.
    pub(super) fn configuration(&self) -> Result<Configuration, StorageError> {
        let records = self.log.records.iter().rev();
        let mut records = records.filter(|record| record.kind == EntryKind::Configuration);
        let known = match records.next() {
            Some(record) => Configuration::decode(self.entry(record)?.payload).ok(),
            None => None,
        };
        Ok(known.unwrap_or_else(|| self.manifest.configuration.clone()))
    }

    /// Whether the log has all entries from the first on, and none that makes this node a member.
    pub(super) fn ends_before_join(&self, node: u64) -> bool {
        let lists = |record: &_| {
            let entry = self.entry(record).ok();
            let decoded = entry.and_then(|it| Configuration::decode(it.payload).ok());
            decoded.is_none_or(|it| it.members().iter().any(|member| member.id.0 == node))
        };
        let records = self.log.records.iter();
        let mut configurations = records.filter(|record| record.kind == EntryKind::Configuration);
        self.log.base.index == LogIndex::ZERO && !configurations.any(lists)
    }

    /// The log that recovery has built from the segments.
    pub fn log(&self) -> &RecoveredLog {
        &self.log
    }

    /// Whether the record of the base has to be replaced.
    pub fn lacks_base(&self) -> bool {
        self.log.lacks_base() && self.log.base.index > LogIndex::ZERO
    }

    /// The log in the form from which Raft restarts.
    pub fn restored_log(&self) -> Result<RestoredLog, StorageError> {
        let uncommitted = self
            .log
            .records
            .iter()
            .filter(|record| record.index > self.log.commit);
        let configurations = self
            .log
            .records
            .iter()
            .filter(|record| record.kind == EntryKind::Configuration);
        Ok(RestoredLog {
            base: self.log.base,
            configuration: self.manifest.configuration.clone(),
            configurations: configurations
                .map(|record| self.entry(record))
                .collect::<Result<_, _>>()?,
            runs: self.log.runs.clone(),
            last: self.log.last,
            commit: self.log.commit,
            tail: uncommitted
                .map(|record| self.entry(record))
                .collect::<Result<_, _>>()?,
            debt: self.hard_state.debt,
        })
    }

    /// Calls `each` for every entry after the base that is known to be committed.
    pub fn for_each_committed(&self, mut each: impl FnMut(Entry)) -> Result<(), StorageError> {
        for record in &self.log.records {
            if record.index <= self.log.commit {
                each(self.entry(record)?);
            }
        }
        Ok(())
    }

    /// The databases that the committed entries drop or replace.
    pub fn ended_databases(&self) -> Result<BTreeSet<DatabaseId>, StorageError> {
        self.ended_up_to(self.log.commit)
    }

    /// Those that the remaining entries drop or replace, and the last entry. The node may have
    /// applied these entries without recording that they are committed.
    pub fn possibly_ended_databases(
        &self,
    ) -> Result<(BTreeSet<DatabaseId>, LogIndex), StorageError> {
        let ended = self.ended_in(self.log.commit.next()..=self.log.last)?;
        Ok((ended, self.log.last))
    }

    /// The databases that the entries up to `last` drop or replace.
    pub(super) fn ended_up_to(&self, last: LogIndex) -> Result<BTreeSet<DatabaseId>, StorageError> {
        self.ended_in(LogIndex(0)..=last)
    }

    fn ended_in(
        &self,
        entries: RangeInclusive<LogIndex>,
    ) -> Result<BTreeSet<DatabaseId>, StorageError> {
        let mut ended = BTreeSet::new();
        let records = self.log.records.iter();
        for record in records.filter(|record| entries.contains(&record.index)) {
            if record.kind == EntryKind::Data {
                // A payload that cannot be decoded is rejected later, when it is applied.
                let payload = self.payload(record)?;
                ended.extend(payload::ended_databases(&payload).unwrap_or_default());
            }
        }
        Ok(ended)
    }

    /// Calls `each` for every act on a database in the entries up to `last`.
    pub(super) fn for_each_act(
        &self,
        last: LogIndex,
        mut each: impl FnMut(LogIndex, DatabaseAct),
    ) -> Result<(), StorageError> {
        let records = self.log.records.iter();
        for record in records.filter(|it| it.kind == EntryKind::Data && it.index <= last) {
            // A payload that cannot be decoded is rejected later, when it is applied.
            for section in payload::decode(&self.entry(record)?.payload).unwrap_or_default() {
                if let Section::Act(act) = section {
                    each(record.index, act);
                }
            }
        }
        Ok(())
    }

    /// The entry of a record.
    pub(super) fn entry(&self, record: &RecordPosition) -> Result<Entry, StorageError> {
        Ok(Entry {
            term: record.term,
            index: record.index,
            kind: record.kind,
            payload: self.payload(record)?.into(),
        })
    }

    /// The entry's payload, decompressed if necessary. The scan has verified the stored bytes.
    fn payload(&self, record: &RecordPosition) -> Result<Vec<u8>, StorageError> {
        let start = record.offset as usize;
        let end = start + RECORD_HEADER_BYTES + record.payload_bytes as usize;
        let path = || self.directory.segment(record.segment);
        let failed = |source| StorageError::io("read again", &path(), source);
        let mut mapped = self.mapped.borrow_mut();
        mapped.take_if(|(number, _)| *number != record.segment);
        let (_, bytes) = match &mut *mapped {
            Some(mapped) => mapped,
            none => {
                let bytes = File::open(path()).and_then(|file| map(&file));
                none.insert((record.segment, bytes.map_err(failed)?))
            }
        };
        let bytes = bytes.get(start..end);
        let bytes = bytes.ok_or_else(|| failed(std::io::ErrorKind::UnexpectedEof.into()))?;
        decode_header(bytes)
            .and_then(|header| header.entry_payload(&bytes[RECORD_HEADER_BYTES..]))
            .map(|payload| payload.into_owned())
            .map_err(|error| failed(std::io::Error::new(std::io::ErrorKind::InvalidData, error)))
    }

    /// The location of each record after the base.
    pub(super) fn places(&self) -> VecDeque<StoredRecord> {
        let records = self.log.records.iter();
        let place = |record: &RecordPosition| {
            StoredRecord::new(
                record.segment,
                record.offset,
                record.term,
                record.payload_bytes,
                record.entry_bytes,
            )
        };
        records.map(place).collect()
    }

    /// The numbers of the log's segments, ascending.
    pub(super) fn segments(&self) -> VecDeque<u64> {
        self.segments.iter().map(|segment| segment.number).collect()
    }

    /// The segments that must not be reused.
    pub(super) fn unreusable_segments(&self) -> BTreeSet<u64> {
        let unreusable = self.segments.iter().filter(|segment| segment.hides_records);
        unreusable.map(|segment| segment.number).collect()
    }

    pub(super) fn last(&self) -> LogIndex {
        self.log.last
    }

    /// Whether an incomplete write at the end of the log was truncated.
    pub fn is_torn(&self) -> bool {
        self.log.cut.is_some()
    }

    /// The highest epoch that was ever used; the next one must be higher. The durable mark keeps
    /// this epoch until the next one has a durable record, even if its records are lost, because
    /// another restart must detect that loss again.
    pub fn newest_epoch(&self) -> u64 {
        self.log.epoch.max(self.hard_state.log_epoch)
    }

    /// The newest segment that was written to. Segments with higher numbers have been removed.
    pub fn newest_segment(&self) -> u64 {
        self.log.highest_segment.max(self.manifest.log.segment)
    }
}

/// Whether a segment has a payload that could be mistaken for records. For a corrupt segment that
/// is unknown, so it is assumed.
fn hides_records(bytes: &[u8], scan: &SegmentScan) -> bool {
    let (_, damage) = scan.end();
    let hides = |(offset, header): &(u64, RecordHeader)| {
        let record = &bytes[*offset as usize..];
        hides_record(&record[..record_bytes(header.payload_bytes as usize)])
    };
    damage.is_some() || scan.records().iter().any(hides)
}

/// The debt of a log whose former end is unknown is this index in the next term.
const UNKNOWN_END_INDEX: LogIndex = LogIndex(1);

/// Whether a debt means that the former end of the log is unknown.
pub(super) fn stands_for_unknown_end(debt: EntryId) -> bool {
    debt.index == UNKNOWN_END_INDEX
}

impl LevelTracker {
    /// Creates a tracker for a recovered log.
    ///
    /// # Errors
    /// One of its configurations cannot be read.
    pub fn recover(recovered: &Recovered) -> Result<Self, StorageError> {
        let mut tracker = Self::new(&recovered.manifest.configuration);
        let log = recovered.log();
        for record in &log.records {
            if record.kind == EntryKind::Configuration {
                tracker.append(&recovered.entry(record)?, log.commit);
            }
        }
        Ok(tracker)
    }
}

fn map(segment: &File) -> std::io::Result<Mmap> {
    // SAFETY: the directory's lock keeps other nodes from changing the file. This node reuses a
    // segment only after a compaction, which follows the replay that reads it. The replay reads
    // only records, so it never touches what `trim_segments` has removed.
    let bytes = unsafe { Mmap::map(segment)? };
    read_ahead(&bytes)?;
    Ok(bytes)
}

/// Reads a mapped file into the page cache. A read error is then reported here, instead of killing
/// the process later with a silent SIGBUS.
fn read_ahead(bytes: &Mmap) -> std::io::Result<()> {
    /// The kernel's error where an access would raise SIGBUS.
    const UNREADABLE: Option<i32> = Some(rustix::io::Errno::FAULT.raw_os_error());
    match bytes.advise(memmap2::Advice::PopulateRead) {
        Err(error) if error.raw_os_error() == UNREADABLE => Err(rustix::io::Errno::IO.into()),
        // Linux before 5.14 does not support this, and it only improves the diagnosis.
        _ => Ok(()),
    }
}
