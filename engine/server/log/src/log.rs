//! The index of log records, for reading entries from disk and for log compaction.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;

use ringlite_raft::{Entry, EntryId, LogIndex, Term, decode_entry, record_bytes};

use super::StorageError;
use super::direct_file::DirectFile;
use super::manifest::LogStart;
use super::segment_supply::SegmentSupply;
use super::{reserved_space, segment};

/// The size of one read of short records.
const READ_BYTES: usize = 256 << 10;

/// The location of one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredRecord {
    pub(super) segment: u64,
    pub(super) term: Term,
    pub(super) offset: u32,
    /// The length of the payload as it is stored.
    pub(super) payload_bytes: u32,
    /// Its length after decompression.
    pub(super) entry_bytes: u32,
}

impl StoredRecord {
    pub(super) fn new(
        segment: u64,
        offset: u64,
        term: Term,
        payload_bytes: u32,
        entry_bytes: u32,
    ) -> Self {
        Self {
            segment,
            term,
            // A segment is far below 4 GiB.
            offset: u32::try_from(offset).unwrap_or(u32::MAX),
            payload_bytes,
            entry_bytes,
        }
    }

    /// The offset at which the record ends.
    fn end(&self) -> u32 {
        self.offset + record_bytes(self.payload_bytes as usize) as u32
    }
}

/// The index of the log, with the location of each record.
pub struct Log {
    directory: PathBuf,
    supply: Rc<SegmentSupply>,
    state: RefCell<State>,
}

struct State {
    start: LogStart,
    /// The records after the base.
    records: VecDeque<StoredRecord>,
    /// The numbers of all segments of the log, ascending; the last one is being written.
    segments: VecDeque<u64>,
    /// The number of readers of each segment that is being read.
    readers: BTreeMap<u64, usize>,
    /// Compacted segments that are still being read.
    awaiting_readers: BTreeSet<u64>,
    /// Segments with a payload that could be mistaken for records if the file were reused.
    unreusable: BTreeSet<u64>,
}

impl State {
    fn last(&self) -> LogIndex {
        LogIndex(self.start.base.index.0 + self.records.len() as u64)
    }

    /// The position in `records` of an index above the base.
    fn position(&self, index: LogIndex) -> Option<usize> {
        let distance = index.0.checked_sub(self.start.base.index.0)?;
        usize::try_from(distance).ok()?.checked_sub(1)
    }
}

impl Log {
    pub(super) fn new(
        directory: PathBuf,
        supply: Rc<SegmentSupply>,
        start: LogStart,
        records: VecDeque<StoredRecord>,
        segments: VecDeque<u64>,
        unreusable: BTreeSet<u64>,
    ) -> Self {
        Self {
            directory,
            supply,
            state: RefCell::new(State {
                start,
                records,
                segments,
                readers: BTreeMap::new(),
                awaiting_readers: BTreeSet::new(),
                unreusable,
            }),
        }
    }

    /// The directory of the segments.
    pub fn directory(&self) -> &std::path::Path {
        &self.directory
    }

    /// Whether the log is about to run out of segments because the disk is full.
    pub fn is_exhausted(&self) -> bool {
        self.supply.is_exhausted()
    }

    /// Sets how much disk space may be taken by segments that are not in use.
    pub fn set_budget(&self, bytes: u64) {
        self.supply.set_budget(bytes);
    }

    /// Frees a little reserved space in the background, for a file that the disk has rejected.
    pub fn release_ballast(&self) {
        self.supply.release_ballast();
    }

    /// Whether the file system refuses to allocate this much, as under a used-up quota. It blocks.
    pub fn refuses(&self, bytes: u64) -> bool {
        let path = self.directory.with_file_name("reserve-probe");
        let allocated = reserved_space::allocate(&path, bytes);
        drop(std::fs::remove_file(path));
        allocated.is_err_and(|error| ringlite_vfs::is_disk_full(&error))
    }

    /// Marks a segment that must not be reused: see [`ringlite_raft::hides_record`].
    pub(super) fn forbid_reuse(&self, segment: u64) {
        self.state.borrow_mut().unreusable.insert(segment);
    }

    /// Recycles or removes a segment that has left the log, once it has no readers.
    fn release_segment(&self, state: &mut State, segment: u64) {
        if state.readers.contains_key(&segment) {
            state.awaiting_readers.insert(segment);
        } else if state.unreusable.remove(&segment) {
            self.supply.remove(segment);
        } else {
            self.supply.recycle(segment);
        }
    }

    /// Records that the log continues in this segment.
    pub(super) fn begin_segment(&self, number: u64) {
        self.state.borrow_mut().segments.push_back(number);
    }

    /// The entry before `index`. It must be the base or a later entry.
    pub(super) fn before(&self, index: LogIndex) -> EntryId {
        let state = self.state.borrow();
        let base = state.start.base;
        let index = index.prev();
        if index == base.index {
            return base;
        }
        let stored = state.position(index);
        let Some(stored) = stored.and_then(|at| state.records.get(at)) else {
            unreachable!(
                "{index} is not in the log, which starts after {}",
                base.index
            );
        };
        EntryId {
            term: stored.term,
            index,
        }
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&self, from: LogIndex) {
        let mut state = self.state.borrow_mut();
        let Some(position) = state.position(from) else {
            unreachable!("{from} was compacted and cannot be truncated");
        };
        state.records.truncate(position);
    }

    /// Adds the record of the next index.
    pub(super) fn push(&self, stored: StoredRecord) {
        self.state.borrow_mut().records.push_back(stored);
    }

    /// Where the log begins.
    pub fn start(&self) -> LogStart {
        self.state.borrow().start
    }

    /// The start that the log would have after compaction up to `up_to`, for the manifest. Returns
    /// `None` if that entry is not in the log.
    pub fn start_after(&self, up_to: LogIndex) -> Option<LogStart> {
        let state = self.state.borrow();
        let stored = state.records.get(state.position(up_to)?)?;
        Some(LogStart {
            base: EntryId {
                index: up_to,
                term: stored.term,
            },
            segment: stored.segment,
        })
    }

    /// Compacts the log. The segments before `start` are reused or removed in the background.
    ///
    /// The manifest must durably record `start` before this is called, and the earlier entries must
    /// no longer be needed by any code that has received them.
    pub fn compact(&self, start: LogStart) {
        let mut state = self.state.borrow_mut();
        if start.base.index <= state.start.base.index {
            return;
        }
        assert!(
            start.base.index <= state.last(),
            "the log is compacted up to {}, but ends at {}",
            start.base.index,
            state.last()
        );
        let compacted = (start.base.index.0 - state.start.base.index.0) as usize;
        state.records.drain(..compacted);
        state.start = start;
        while let Some(&oldest) = state.segments.front()
            && oldest < start.segment
        {
            state.segments.pop_front();
            self.release_segment(&mut state, oldest);
        }
        // Return the memory of a log that was much longer.
        if state.records.capacity() / 4 > state.records.len() {
            let wanted = state.records.len() * 2;
            state.records.shrink_to(wanted);
        }
    }

    /// Replaces the log with an empty one that begins at `start`, and continues in that segment.
    /// The old segments are reused or removed in the background, unless they are kept.
    ///
    /// The manifest must durably record `start` before this is called.
    pub(super) fn replace(&self, start: LogStart, keeps_segments: bool) {
        let mut state = self.state.borrow_mut();
        state.start = start;
        state.records = VecDeque::new();
        for segment in std::mem::take(&mut state.segments) {
            if keeps_segments {
                _ = state.unreusable.remove(&segment);
            } else {
                self.release_segment(&mut state, segment);
            }
        }
        state.segments.push_back(start.segment);
    }

    /// Reads the entries from `from` to `up_to`, but stops early at about `bytes_max`. Returns no
    /// entries if `from` has been compacted, and fewer if a compaction overtakes the read.
    pub async fn read(
        &self,
        from: LogIndex,
        up_to: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut open: Option<OpenSegment<'_>> = None;
        let mut next = from;
        while next <= up_to && (entries.is_empty() || bytes < bytes_max) {
            let records = self.adjacent(next, up_to, READ_BYTES.min(bytes_max - bytes));
            let Some(first) = records.first() else {
                break;
            };
            let segment = match open.take() {
                Some(segment) if segment.number() == first.segment => segment,
                _ => OpenSegment::open(self.start_reading(first.segment))?,
            };
            let read = segment.read(next, &records).await?;
            bytes += read.iter().map(|entry| entry.payload.len()).sum::<usize>();
            next = LogIndex(next.0 + read.len() as u64);
            entries.extend(read);
            open = Some(segment);
        }
        Ok(entries)
    }

    /// The contiguous records from `from` to `up_to`, limited to `bytes_max` decompressed bytes but
    /// including at least the first. The result is empty if `from` is not in the log.
    fn adjacent(&self, from: LogIndex, up_to: LogIndex, bytes_max: usize) -> Vec<StoredRecord> {
        let state = self.state.borrow();
        let Some(first) = state.position(from) else {
            return Vec::new();
        };
        let mut adjacent: Vec<StoredRecord> = Vec::new();
        let requested = usize::try_from(up_to.0 + 1 - from.0).unwrap_or(usize::MAX);
        let mut bytes = 0;
        for stored in state.records.range(first..).take(requested) {
            bytes += record_bytes(stored.entry_bytes as usize);
            if let Some(last) = adjacent.last() {
                let is_contiguous = (stored.segment, stored.offset) == (last.segment, last.end());
                if !is_contiguous || bytes > bytes_max {
                    break;
                }
            }
            adjacent.push(*stored);
        }
        adjacent
    }

    /// Prevents reuse of the segment until the returned reader is dropped.
    fn start_reading(&self, segment: u64) -> SegmentReader<'_> {
        *self.state.borrow_mut().readers.entry(segment).or_default() += 1;
        SegmentReader { log: self, segment }
    }

    fn stop_reading(&self, segment: u64) {
        let mut state = self.state.borrow_mut();
        if let Some(readers) = state.readers.get_mut(&segment) {
            *readers -= 1;
            if *readers > 0 {
                return;
            }
        }
        state.readers.remove(&segment);
        if state.awaiting_readers.remove(&segment) {
            self.release_segment(&mut state, segment);
        }
    }
}

/// Prevents reuse of a segment.
///
/// A reader may be far behind, and waiting for the disk, when the log is compacted.
struct SegmentReader<'a> {
    log: &'a Log,
    segment: u64,
}

impl Drop for SegmentReader<'_> {
    fn drop(&mut self) {
        self.log.stop_reading(self.segment);
    }
}

/// A segment that is being read.
struct OpenSegment<'a> {
    file: DirectFile,
    path: PathBuf,
    /// Dropped last.
    reader: SegmentReader<'a>,
}

impl<'a> OpenSegment<'a> {
    fn open(reader: SegmentReader<'a>) -> Result<Self, StorageError> {
        let path = segment::path_in(&reader.log.directory, reader.segment);
        let file = DirectFile::open_to_read(&path)?;
        Ok(Self { reader, path, file })
    }

    fn number(&self) -> u64 {
        self.reader.segment
    }

    /// Reads contiguous records, the first of which has the index `from`.
    async fn read(
        &self,
        from: LogIndex,
        records: &[StoredRecord],
    ) -> Result<Vec<Entry>, StorageError> {
        let (Some(first), Some(last)) = (records.first(), records.last()) else {
            return Ok(Vec::new());
        };
        let bytes = (last.end() - first.offset) as usize;
        let buffer = self.file.read(bytes, first.offset.into()).await?;
        let entries = (from.0..).zip(records).map(|(index, stored)| {
            let at =
                (stored.offset - first.offset) as usize..(stored.end() - first.offset) as usize;
            self.decode(LogIndex(index), *stored, &buffer.as_bytes()[at])
        });
        entries.collect()
    }

    fn decode(
        &self,
        index: LogIndex,
        stored: StoredRecord,
        record: &[u8],
    ) -> Result<Entry, StorageError> {
        let corrupt = |what: String| {
            let source = std::io::Error::new(std::io::ErrorKind::InvalidData, what);
            StorageError::io("read a record in", &self.path, source)
        };
        let entry = decode_entry(record).map_err(|error| corrupt(error.to_string()))?;
        if (entry.index, entry.term) != (index, stored.term) {
            let (found, term) = (entry.index, entry.term);
            return Err(corrupt(format!(
                "found {found} of {term} where {index} of {} was written",
                stored.term
            )));
        }
        Ok(entry)
    }
}
