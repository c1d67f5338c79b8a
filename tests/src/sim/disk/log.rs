//! The log writer on a simulated drive: it keeps to the rules of the real one (one write in flight,
//! no offset written twice, a fresh segment per epoch) and writes the real records.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;

use ringlite::internals::shard_directory::{
    HARD_STATE_COPY_BYTES, HardStateRecord, LevelTracker, LogStart, ShardDirectory,
};
use ringlite_raft::{
    Configuration, Entry, EntryId, EntryKind, HardState, IoId, LogIndex, PendingRecord,
    RecordPlace, RecordPosition, RecordVersion, Term, decode_entry, decode_header, record_bytes,
};

use super::lost::Lost;
use super::medium::{Write, get};
use super::recovery::Found;
use super::{Held, Trouble};

/// What gathers goes out in writes of at most about this size.
const WRITE_BYTES_MAX: usize = 64 << 10;
/// After so many ticks without a write the durable mark is saved.
const MARK_AFTER_TICKS: u64 = 5;
/// So many ticks later, the other copy of the hard state gets the mark.
const COPY_MARK_AFTER_TICKS: u64 = 200;
/// How many entries are read at once for a peer.
const READ_ENTRIES_MAX: usize = 3;

enum Job {
    Save(IoId, HardState),
    SaveMark,
    CopyMark,
    /// Saves the hard state without its debt.
    SettleDebt,
    Append {
        io: IoId,
        truncate_from: Option<LogIndex>,
        entries: VecDeque<Entry>,
        commit: LogIndex,
    },
}

/// A job that takes several writes.
enum Begun {
    Save {
        io: Option<IoId>,
        copies_left: usize,
    },
    Append {
        io: IoId,
        entries: VecDeque<Entry>,
        commit: LogIndex,
    },
}

/// What is true once a write is complete.
enum Then {
    HardState(HardStateRecord),
    Records {
        entries: Vec<Entry>,
        evidence: LogIndex,
        epoch: u64,
    },
    /// The record that stands for the base of a new log.
    Base,
}

/// The log writer.
pub(super) struct LogWriter {
    segment_bytes: u64,
    jobs: VecDeque<Job>,
    begun: Option<Begun>,
    then: Option<Then>,
    hard_state: HardStateRecord,
    /// The hard state that is on the medium, in both copies or on its way into the second.
    pub(super) saved: HardStateRecord,
    /// The copy of the hard state that is written next.
    older_copy: u64,
    /// The ticks until the other copy gets the mark; 0 if that is not pending.
    copy_ticks: u64,
    level: LevelTracker,
    segment: Option<u64>,
    segment_version: RecordVersion,
    newest_segment: u64,
    /// What a segment holds that the log was cut behind: the next one begins with it.
    old_segment: Vec<u8>,
    offset: u64,
    previous_header_crc: u32,
    epoch: u64,
    epoch_first: LogIndex,
    epoch_previous_term: Term,
    durable_epoch: u64,
    base: EntryId,
    /// The last index that was given to the disk, and the last that the disk has.
    last: LogIndex,
    /// The end of what is written.
    end: EntryId,
    durable_last: LogIndex,
    idle_ticks: u64,
    /// Where the log's records are.
    pub(super) places: BTreeMap<LogIndex, RecordPosition>,
    /// What is durable of the log, for the checkers; also what was cut off since.
    pub(super) durable: BTreeMap<LogIndex, Held>,
    pub(super) lost: Lost,
    /// What the entries up to here did came with a snapshot.
    pub(super) installed: LogIndex,
    /// Something on the medium tells that everything up to here was durable.
    pub(super) evidence: LogIndex,
}

impl LogWriter {
    pub(super) fn new(segment_bytes: u64) -> LogWriter {
        LogWriter {
            segment_bytes,
            jobs: VecDeque::new(),
            begun: None,
            then: None,
            hard_state: HardStateRecord::default(),
            saved: HardStateRecord::default(),
            older_copy: 0,
            copy_ticks: 0,
            level: LevelTracker::default(),
            segment: None,
            segment_version: RecordVersion::default(),
            newest_segment: 0,
            old_segment: Vec::new(),
            offset: 0,
            previous_header_crc: 0,
            epoch: 0,
            epoch_first: LogIndex(1),
            epoch_previous_term: Term(0),
            durable_epoch: 0,
            base: EntryId::default(),
            last: LogIndex::ZERO,
            end: EntryId::default(),
            durable_last: LogIndex::ZERO,
            idle_ticks: 0,
            places: BTreeMap::new(),
            durable: BTreeMap::new(),
            lost: Lost::default(),
            installed: LogIndex::ZERO,
            evidence: LogIndex::ZERO,
        }
    }

    /// Goes on where recovery has left off: in a fresh segment and a new epoch.
    pub(super) fn restart(&mut self, found: &Found) {
        let durable = std::mem::take(&mut self.durable);
        let lost = std::mem::take(&mut self.lost);
        let evidence = self.evidence.min(found.log.last);
        let installed = self.installed;
        *self = LogWriter::new(self.segment_bytes);
        let recovered = &found.recovered;
        self.hard_state = recovered.hard_state;
        self.saved = recovered.hard_state;
        self.segment_version = recovered.hard_state.version;
        self.level = LevelTracker::recover(recovered).expect("readable configurations");
        self.newest_segment = recovered.newest_segment();
        self.epoch = recovered.newest_epoch() + 1;
        self.durable_epoch = recovered.newest_epoch();
        self.epoch_first = found.log.last.next();
        self.base = found.log.base;
        self.last = found.log.last;
        self.durable_last = found.log.last;
        let records = recovered.log().records.iter();
        self.places = records.map(|record| (record.index, *record)).collect();
        self.durable = durable;
        self.lost = lost;
        self.lost
            .lose(self.durable.split_off(&found.log.last.next()));
        for entry in found.committed.iter().chain(&found.log.tail) {
            self.durable.insert(entry.index, Held::of(entry));
        }
        self.evidence = evidence;
        self.installed = installed;
        let last = found.log.runs.last();
        let term = last.map_or(found.log.base.term, |run| run.term);
        self.epoch_previous_term = term;
        self.ends(EntryId {
            term,
            index: found.log.last,
        });
    }

    /// Whether the node still owes what its log has lost.
    pub(super) fn owes(&self) -> bool {
        self.saved.debt.is_some()
    }

    pub(super) fn save(&mut self, io: IoId, hard_state: HardState) {
        self.idle_ticks = 0;
        self.jobs.push_back(Job::Save(io, hard_state));
    }

    pub(super) fn append(
        &mut self,
        io: IoId,
        truncate_from: Option<LogIndex>,
        entries: Vec<Entry>,
        commit: LogIndex,
    ) {
        self.idle_ticks = 0;
        if let Some(from) = truncate_from {
            // From now on the node does not speak for these any more.
            self.durable.split_off(&from);
        }
        self.jobs.push_back(Job::Append {
            io,
            truncate_from,
            entries: entries.into(),
            commit,
        });
    }

    pub(super) fn tick(&mut self, ticks: u64) {
        if (1..=ticks).contains(&self.copy_ticks) {
            self.jobs.push_back(Job::CopyMark);
        }
        self.copy_ticks = self.copy_ticks.saturating_sub(ticks);
        if self.durable_last == self.saved.durable_mark {
            return;
        }
        let before = self.idle_ticks;
        self.idle_ticks += ticks;
        if before < MARK_AFTER_TICKS && self.idle_ticks >= MARK_AFTER_TICKS {
            self.jobs.push_back(Job::SaveMark);
        }
    }

    /// The next write, if there is something to write; what is complete without one is told.
    pub(super) fn next_write(
        &mut self,
        directory: &ShardDirectory,
        is_full: bool,
        done: &mut Option<IoId>,
    ) -> Result<Option<Write>, Trouble> {
        loop {
            match self.begun.take() {
                Some(Begun::Save { io, copies_left: 0 }) => *done = io.or(*done),
                Some(Begun::Save { io, copies_left }) => {
                    let copy = self.older_copy;
                    self.older_copy = 1 - copy;
                    self.begun = Some(Begun::Save {
                        io,
                        copies_left: copies_left - 1,
                    });
                    let bytes = hard_state_copy(&self.hard_state);
                    self.then = Some(Then::HardState(self.hard_state));
                    return Ok(Some(Write {
                        path: directory.hard_state(),
                        offset: copy * bytes.len() as u64,
                        bytes,
                    }));
                }
                Some(Begun::Append { io, entries, .. }) if entries.is_empty() => {
                    // The log itself has the effect of a debt that it has reached.
                    let repaid = self.hard_state.debt.take_if(|debt| *debt <= self.end);
                    let needed = (self.durable_epoch, self.level.voter_count(&self.hard_state));
                    let saved = (self.hard_state.log_epoch, self.hard_state.voter_count);
                    self.hard_state.voter_count = needed.1;
                    if repaid.is_some() {
                        self.begin_save(Some(io), 2);
                    } else if self.hard_state.version == RecordVersion::V2
                        && self.level.is_reached(self.durable_last)
                    {
                        self.hard_state.version = RecordVersion::V3;
                        self.begin_save(Some(io), 2);
                    } else if saved != needed {
                        self.begin_save(Some(io), 1);
                    } else {
                        *done = Some(io);
                    }
                }
                Some(Begun::Append {
                    io,
                    mut entries,
                    commit,
                }) => {
                    let write = self.write_some(directory, &mut entries, commit, is_full)?;
                    self.begun = Some(Begun::Append {
                        io,
                        entries,
                        commit,
                    });
                    return Ok(Some(write));
                }
                None => match self.jobs.pop_front() {
                    None => return Ok(None),
                    Some(job) => self.begin(directory, job, is_full)?,
                },
            }
        }
    }

    fn begin(
        &mut self,
        directory: &ShardDirectory,
        job: Job,
        is_full: bool,
    ) -> Result<(), Trouble> {
        match job {
            Job::Append {
                mut io,
                truncate_from,
                mut entries,
                mut commit,
            } => {
                if let Some(from) = truncate_from {
                    self.truncate(directory, from, is_full)?;
                }
                let mut bytes: usize = entries.iter().map(bytes_of).sum();
                while bytes < WRITE_BYTES_MAX
                    && let Some(next) = self.take_appendable()
                {
                    bytes += next.1.iter().map(bytes_of).sum::<usize>();
                    io = next.0;
                    entries.extend(next.1);
                    commit = next.2;
                }
                self.begun = Some(Begun::Append {
                    io,
                    entries,
                    commit,
                });
            }
            Job::Save(io, hard_state) => {
                self.hard_state.term = hard_state.term;
                self.hard_state.vote = hard_state.vote;
                self.begin_save(Some(io), 2);
            }
            Job::SettleDebt => self.begin_save(None, 2),
            Job::SaveMark => self.begin_save(None, 1),
            Job::CopyMark => {
                self.begun = Some(Begun::Save {
                    io: None,
                    copies_left: 1,
                });
            }
        }
        Ok(())
    }

    fn begin_save(&mut self, io: Option<IoId>, copies: usize) {
        self.hard_state.sequence += 1;
        self.hard_state.log_epoch = self.durable_epoch;
        self.hard_state.durable_mark = self.durable_last;
        self.copy_ticks = if copies == 1 {
            COPY_MARK_AFTER_TICKS
        } else {
            0
        };
        self.begun = Some(Begun::Save {
            io,
            copies_left: copies,
        });
    }

    /// Compresses three records of four, so that a segment has both kinds. It also compresses
    /// where that saves no block, because most simulated entries are short.
    fn record_of(&self, entry: &Entry) -> PendingRecord {
        let mut record = PendingRecord::from(entry.clone());
        if self.segment_version == RecordVersion::V3 && !entry.index.0.is_multiple_of(4) {
            record.compress_within(usize::MAX);
        }
        record
    }

    /// The next job, if it is an append that cuts nothing off.
    fn take_appendable(&mut self) -> Option<(IoId, VecDeque<Entry>, LogIndex)> {
        match self.jobs.pop_front()? {
            Job::Append {
                io,
                truncate_from: None,
                entries,
                commit,
            } => Some((io, entries, commit)),
            other => {
                self.jobs.push_front(other);
                None
            }
        }
    }

    fn write_some(
        &mut self,
        directory: &ShardDirectory,
        entries: &mut VecDeque<Entry>,
        commit: LogIndex,
        is_full: bool,
    ) -> Result<Write, Trouble> {
        let first_bytes = entries.front().map_or(0, bytes_of) as u64;
        let segment = match self.segment {
            Some(segment) if self.offset + first_bytes <= self.segment_bytes => segment,
            _ => self.next_segment(directory, is_full)?,
        };
        let room = (self.segment_bytes - self.offset) as usize;
        assert!(
            first_bytes as usize <= room,
            "a record outgrows its segment"
        );
        let offset = self.offset;
        let mut bytes = Vec::new();
        let mut places = Vec::new();
        let mut written = Vec::new();
        while let Some(entry) = entries.front() {
            let record = self.record_of(entry);
            let end = bytes.len() + record.bytes();
            if !written.is_empty() && end > room.min(WRITE_BYTES_MAX) {
                break;
            }
            assert_eq!(entry.index, self.last.next(), "the log has no gaps");
            let place = RecordPlace {
                identity: directory.owner(),
                segment,
                epoch: self.epoch,
                epoch_first: self.epoch_first,
                epoch_previous_term: self.epoch_previous_term,
                previous_header_crc: self.previous_header_crc,
                durable_upto: self.durable_last,
                commit,
            };
            let start = bytes.len();
            bytes.resize(end, 0);
            self.previous_header_crc =
                record.encode(self.segment_version, &place, &mut bytes[start..]);
            let header = decode_header(&bytes[start..]).expect("a header");
            places.push(RecordPosition::new(segment, offset + start as u64, &header));
            self.level.append(entry, commit);
            self.last = entry.index;
            written.extend(entries.pop_front());
        }
        self.offset += bytes.len() as u64;
        for place in &places {
            self.places.insert(place.index, *place);
        }
        self.then = Some(Then::Records {
            entries: written,
            evidence: self.durable_last,
            epoch: self.epoch,
        });
        Ok(Write {
            path: directory.segment(segment),
            offset,
            bytes,
        })
    }

    fn truncate(
        &mut self,
        directory: &ShardDirectory,
        from: LogIndex,
        is_full: bool,
    ) -> Result<(), Trouble> {
        self.next_segment(directory, is_full)?;
        self.epoch += 1;
        self.epoch_first = from;
        self.epoch_previous_term = match self.places.get(&from.prev()) {
            Some(place) => place.term,
            None => self.base.term,
        };
        self.places.split_off(&from);
        self.level.truncate(from);
        self.last = from.prev();
        self.durable_last = self.durable_last.min(self.last);
        self.evidence = self.evidence.min(self.last);
        Ok(())
    }

    pub(super) fn next_segment(
        &mut self,
        directory: &ShardDirectory,
        is_full: bool,
    ) -> Result<u64, Trouble> {
        if is_full {
            return Err(Trouble::Full);
        }
        self.newest_segment += 1;
        let number = self.newest_segment;
        self.segment = Some(number);
        self.segment_version = self.hard_state.version;
        (self.offset, self.previous_header_crc) = (0, 0);
        let path = directory.segment(number);
        let made = std::fs::write(&path, std::mem::take(&mut self.old_segment));
        let made = made.and_then(|()| File::options().write(true).open(&path));
        let made = made.and_then(|file| file.set_len(self.segment_bytes));
        made.expect("a segment");
        Ok(number)
    }

    /// The write that was given out last is on the medium.
    pub(super) fn written(&mut self) {
        match self.then.take() {
            None => {}
            Some(Then::Base) => self.base_is_durable(),
            Some(Then::HardState(saved)) => {
                self.saved = saved;
                if saved.log_epoch == self.epoch {
                    self.evidence = self.evidence.max(saved.durable_mark);
                }
            }
            Some(Then::Records {
                entries,
                evidence,
                epoch,
            }) => {
                self.durable_epoch = epoch;
                self.evidence = self.evidence.max(evidence);
                if let Some(last) = entries.last() {
                    self.durable_last = last.index;
                    self.ends(last.id());
                }
                // A truncation that was asked for meanwhile makes some of them void.
                let void_from = self.jobs.iter().find_map(|job| match job {
                    Job::Append { truncate_from, .. } => *truncate_from,
                    Job::Save(..) | Job::SaveMark | Job::CopyMark | Job::SettleDebt => None,
                });
                for entry in entries {
                    if void_from.is_none_or(|from| entry.index < from) {
                        self.durable.insert(entry.index, Held::of(&entry));
                    }
                }
            }
        }
    }

    /// Whether nothing is being written, or about to be.
    pub(super) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.begun.is_none()
    }

    /// A log that begins behind `base`, in a segment that is no part of the old one: the write of
    /// its first record, and the number of the segment.
    pub(super) fn begin_anew(
        &mut self,
        directory: &ShardDirectory,
        base: EntryId,
        is_full: bool,
    ) -> Result<(Write, u64), Trouble> {
        let number = self.next_segment(directory, is_full)?;
        let path = directory.staged_segment(number);
        std::fs::rename(directory.segment(number), &path).expect("a segment");
        self.epoch += 1;
        let bytes = self.base_record(directory, base, number);
        self.then = Some(Then::Base);
        let offset = 0;
        let write = Write {
            path,
            offset,
            bytes,
        };
        Ok((write, number))
    }

    /// The record that stands for the base of a log, and begins a fresh segment.
    pub(super) fn base_record(
        &mut self,
        directory: &ShardDirectory,
        base: EntryId,
        segment: u64,
    ) -> Vec<u8> {
        self.epoch_first = base.index;
        self.epoch_previous_term = Term(0);
        let entry = Entry {
            term: base.term,
            index: base.index,
            kind: EntryKind::Noop,
            payload: bytes::Bytes::new(),
        };
        let place = RecordPlace {
            identity: directory.owner(),
            segment,
            epoch: self.epoch,
            epoch_first: self.epoch_first,
            epoch_previous_term: self.epoch_previous_term,
            previous_header_crc: 0,
            durable_upto: base.index.prev(),
            commit: base.index,
        };
        let mut bytes = vec![0; bytes_of(&entry)];
        self.previous_header_crc =
            PendingRecord::from(entry).encode(self.segment_version, &place, &mut bytes);
        self.offset = bytes.len() as u64;
        bytes
    }

    /// That record is on the medium.
    pub(super) fn base_is_durable(&mut self) {
        self.durable_epoch = self.epoch;
    }

    /// The manifest says that the log begins behind `base` in this segment, with nothing of before.
    pub(super) fn replaced(
        &mut self,
        directory: &ShardDirectory,
        base: EntryId,
        segment: u64,
        configuration: &Configuration,
    ) {
        self.level = LevelTracker::new(configuration);
        let staged = directory.staged_segment(segment);
        std::fs::rename(staged, directory.segment(segment)).expect("a staged segment");
        for place in std::mem::take(&mut self.places).values() {
            drop(std::fs::remove_file(directory.segment(place.segment)));
        }
        self.base = base;
        self.last = base.index;
        self.holds_snapshot(base.index);
        self.ends(base);
        if self.hard_state.debt.is_some_and(|debt| debt <= self.end) {
            self.hard_state.debt = None;
            self.jobs.push_front(Job::SettleDebt);
        }
    }

    /// The log ends here, durably.
    fn ends(&mut self, end: EntryId) {
        self.end = end;
        self.lost.ends(end);
    }

    /// What is durable now is the snapshot alone.
    pub(super) fn holds_snapshot(&mut self, base: LogIndex) {
        self.durable.clear();
        self.durable_last = base;
        self.evidence = base;
        self.installed = base;
    }

    /// Where a log begins that is cut behind a record.
    pub(super) fn start_after(&self, index: LogIndex) -> Option<LogStart> {
        let place = self.places.get(&index)?;
        let term = self.durable.get(&index)?.term;
        Some(LogStart {
            base: EntryId { term, index },
            segment: place.segment,
        })
    }

    /// The segments before this one are no part of the log any more.
    pub(super) fn cut(&mut self, directory: &ShardDirectory, base: LogIndex, segment: u64) {
        if let Some(place) = self.places.get(&base) {
            self.base = EntryId {
                term: place.term,
                index: base,
            };
        }
        let kept = self.places.split_off(&base.next());
        let gone = std::mem::replace(&mut self.places, kept);
        let mut numbers: Vec<u64> = gone.values().map(|place| place.segment).collect();
        numbers.dedup();
        for number in numbers {
            if number < segment {
                // It may be gone already, as a recovery removes what it does not need.
                let path = directory.segment(number);
                if let Ok(bytes) = std::fs::read(&path) {
                    self.old_segment = bytes;
                }
                drop(std::fs::remove_file(path));
            }
        }
    }

    /// Entries for a peer that is far behind; a few at a time.
    pub(super) fn read(
        &self,
        directory: &ShardDirectory,
        from: LogIndex,
        up_to: LogIndex,
    ) -> Vec<Entry> {
        let places = self
            .places
            .range(from..=up_to.max(from))
            .take(READ_ENTRIES_MAX);
        let mut entries = Vec::new();
        for (wanted, (index, place)) in (from.0..).zip(places) {
            if index.0 != wanted || !self.durable.contains_key(index) {
                break;
            }
            let bytes = record_bytes(place.payload_bytes as usize);
            let record = get(&directory.segment(place.segment), place.offset, bytes);
            let entry = decode_entry(&record).expect("a record that was written");
            assert_eq!(entry.index, *index, "another record");
            entries.push(entry);
        }
        entries
    }

    /// Everything that was not written yet is forgotten.
    pub(super) fn forget(&mut self) {
        self.jobs.clear();
        self.begun = None;
        self.then = None;
    }
}

/// The bytes of a copy of the hard state.
pub(super) fn hard_state_copy(record: &HardStateRecord) -> Vec<u8> {
    let mut copy = vec![0; HARD_STATE_COPY_BYTES];
    record.encode(&mut copy);
    copy
}

pub(super) fn bytes_of(entry: &Entry) -> usize {
    record_bytes(entry.payload.len())
}
