//! The index of log records, for reading entries from disk and for log compaction.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;

use ringlite_raft::{Entry, EntryId, LogIndex, Term, decode_entry, record_bytes};

use super::StorageError;
use super::direct_file::DirectFile;
use super::manifest::LogStart;
use super::segment;
use super::segment_supply::SegmentSupply;

/// What is read at once, if records are short.
const READ_BYTES: usize = 256 << 10;

/// The place of one record.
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

    /// Where the record ends.
    fn end(&self) -> u32 {
        self.offset + record_bytes(self.payload_bytes as usize) as u32
    }
}

/// The index of the log: the place of each record.
pub struct Log {
    directory: PathBuf,
    supply: Rc<SegmentSupply>,
    state: RefCell<State>,
}

struct State {
    start: LogStart,
    /// From the index behind the base on.
    places: VecDeque<StoredRecord>,
    /// The numbers of all segments of the log, ascending; the last one is being written.
    segments: VecDeque<u64>,
    /// Segments that are being read, and by how many.
    readers: BTreeMap<u64, usize>,
    /// Segments that the log was cut behind while they were being read.
    awaiting_readers: BTreeSet<u64>,
    /// Segments with a payload that could pass for records in another life of the file.
    hiding: BTreeSet<u64>,
}

impl State {
    fn last(&self) -> LogIndex {
        LogIndex(self.start.base.index.0 + self.places.len() as u64)
    }

    /// Where an index above the base is in `places`.
    fn position(&self, index: LogIndex) -> Option<usize> {
        let behind = index.0.checked_sub(self.start.base.index.0)?;
        usize::try_from(behind).ok()?.checked_sub(1)
    }
}

impl Log {
    pub(super) fn new(
        directory: PathBuf,
        supply: Rc<SegmentSupply>,
        start: LogStart,
        places: VecDeque<StoredRecord>,
        segments: VecDeque<u64>,
        hiding: BTreeSet<u64>,
    ) -> Self {
        Self {
            directory,
            supply,
            state: RefCell::new(State {
                start,
                places,
                segments,
                readers: BTreeMap::new(),
                awaiting_readers: BTreeSet::new(),
                hiding,
            }),
        }
    }

    pub fn directory(&self) -> &std::path::Path {
        &self.directory
    }

    /// Whether the log is about to run out of segments because the disk is full.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.supply.is_exhausted()
    }

    /// Sets how much disk space may be taken by segments that are not in use.
    pub(crate) fn set_budget(&self, bytes: u64) {
        self.supply.set_budget(bytes);
    }

    /// Frees a little reserved space in the background, for a file that the disk has rejected.
    pub(crate) fn release_ballast(&self) {
        self.supply.release_ballast();
    }

    /// The segment is not to be used again: see [`ringlite_raft::hides_record`].
    pub(super) fn note_hiding(&self, segment: u64) {
        self.state.borrow_mut().hiding.insert(segment);
    }

    /// Nobody needs the segment any more.
    fn give_up(&self, state: &mut State, segment: u64) {
        if state.readers.contains_key(&segment) {
            state.awaiting_readers.insert(segment);
        } else if state.hiding.remove(&segment) {
            self.supply.remove(segment);
        } else {
            self.supply.recycle(segment);
        }
    }

    /// The log goes on in this segment.
    pub(super) fn begin_segment(&self, number: u64) {
        self.state.borrow_mut().segments.push_back(number);
    }

    /// The entry before `index`, which is the base or behind it.
    pub(super) fn before(&self, index: LogIndex) -> EntryId {
        let state = self.state.borrow();
        let base = state.start.base;
        let index = index.prev();
        if index == base.index {
            return base;
        }
        let place = state.position(index);
        let Some(place) = place.and_then(|at| state.places.get(at)) else {
            unreachable!(
                "{index} is not in the log, which begins behind {}",
                base.index
            );
        };
        EntryId {
            term: place.term,
            index,
        }
    }

    /// Entries from here on are void.
    pub(super) fn truncate(&self, from: LogIndex) {
        let mut state = self.state.borrow_mut();
        let Some(position) = state.position(from) else {
            unreachable!("{from} was cut off and cannot be truncated");
        };
        state.places.truncate(position);
    }

    /// The record of the next index is there.
    pub(super) fn push(&self, place: StoredRecord) {
        self.state.borrow_mut().places.push_back(place);
    }

    /// Where the log begins.
    pub fn start(&self) -> LogStart {
        self.state.borrow().start
    }

    /// Where the log would begin if it were cut behind `up_to`, for the manifest. `None` if it has
    /// no such entry, or none any more.
    pub(crate) fn start_behind(&self, up_to: LogIndex) -> Option<LogStart> {
        let state = self.state.borrow();
        let place = state.places.get(state.position(up_to)?)?;
        Some(LogStart {
            base: EntryId {
                index: up_to,
                term: place.term,
            },
            segment: place.segment,
        })
    }

    /// Cuts the log: the segments before `start` are used again or removed, in the background.
    ///
    /// The manifest must say `start` durably before this is called, and whoever was shown the
    /// entries before it must need them no longer.
    pub(crate) fn cut(&self, start: LogStart) {
        let mut state = self.state.borrow_mut();
        if start.base.index <= state.start.base.index {
            return;
        }
        assert!(
            start.base.index <= state.last(),
            "the log is cut at {}, but ends at {}",
            start.base.index,
            state.last()
        );
        let gone = (start.base.index.0 - state.start.base.index.0) as usize;
        state.places.drain(..gone);
        state.start = start;
        while let Some(&oldest) = state.segments.front()
            && oldest < start.segment
        {
            state.segments.pop_front();
            self.give_up(&mut state, oldest);
        }
        // A long log leaves a long list behind.
        if state.places.capacity() / 4 > state.places.len() {
            let wanted = state.places.len() * 2;
            state.places.shrink_to(wanted);
        }
    }

    /// A new log takes the place of this one: it begins at `start`, has nothing behind it, and goes
    /// on in the segment of `start`. The old segments are used again or removed, in the background.
    ///
    /// The manifest must say `start` durably before this is called.
    pub(super) fn replace(&self, start: LogStart) {
        let mut state = self.state.borrow_mut();
        state.start = start;
        state.places = VecDeque::new();
        for segment in std::mem::take(&mut state.segments) {
            self.give_up(&mut state, segment);
        }
        state.segments.push_back(start.segment);
    }

    /// Reads the entries from `from` to `up_to`, or the first of them if they exceed `bytes_max`.
    /// None if the log was cut behind `from`, and fewer if it is cut while they are read.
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
            let places = self.adjacent(next, up_to, READ_BYTES.min(bytes_max - bytes));
            let Some(first) = places.first() else {
                break;
            };
            let segment = match open.take() {
                Some(segment) if segment.number() == first.segment => segment,
                _ => OpenSegment::open(self.start_reading(first.segment))?,
            };
            let read = segment.read(next, &places).await?;
            bytes += read.iter().map(|entry| entry.payload.len()).sum::<usize>();
            next = LogIndex(next.0 + read.len() as u64);
            entries.extend(read);
            open = Some(segment);
        }
        Ok(entries)
    }

    /// The places of the records from `from` to `up_to` that lie back to back, as many as have
    /// `bytes_max` bytes together when decompressed, but the first one in any case. None if it is
    /// not in the log.
    fn adjacent(&self, from: LogIndex, up_to: LogIndex, bytes_max: usize) -> Vec<StoredRecord> {
        let state = self.state.borrow();
        let Some(first) = state.position(from) else {
            return Vec::new();
        };
        let mut adjacent: Vec<StoredRecord> = Vec::new();
        let asked_for = (up_to.0 + 1 - from.0) as usize;
        let mut bytes = 0;
        for place in state.places.range(first..).take(asked_for) {
            bytes += record_bytes(place.entry_bytes as usize);
            if let Some(last) = adjacent.last() {
                let is_behind = (place.segment, place.offset) == (last.segment, last.end());
                if !is_behind || bytes > bytes_max {
                    break;
                }
            }
            adjacent.push(*place);
        }
        adjacent
    }

    /// From now on the segment is not used again before the reader is dropped.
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
            self.give_up(&mut state, segment);
        }
    }
}

/// Keeps a segment from being used again.
///
/// A reader may be far behind, waiting for the disk, when the log is cut.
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

    /// Reads records that lie back to back, of which the first has the index `from`.
    async fn read(
        &self,
        from: LogIndex,
        places: &[StoredRecord],
    ) -> Result<Vec<Entry>, StorageError> {
        let (Some(first), Some(last)) = (places.first(), places.last()) else {
            return Ok(Vec::new());
        };
        let bytes = (last.end() - first.offset) as usize;
        let records = self.file.read(bytes, first.offset.into()).await?;
        let entries = (from.0..).zip(places).map(|(index, place)| {
            let at = (place.offset - first.offset) as usize..(place.end() - first.offset) as usize;
            self.decode(LogIndex(index), *place, &records.as_bytes()[at])
        });
        entries.collect()
    }

    fn decode(
        &self,
        index: LogIndex,
        place: StoredRecord,
        record: &[u8],
    ) -> Result<Entry, StorageError> {
        let damaged = |what: String| {
            let source = std::io::Error::new(std::io::ErrorKind::InvalidData, what);
            StorageError::io("read a record in", &self.path, source)
        };
        let entry = decode_entry(record).map_err(|error| damaged(error.to_string()))?;
        if (entry.index, entry.term) != (index, place.term) {
            let (found, term) = (entry.index, entry.term);
            return Err(damaged(format!(
                "found {found} of {term} where {index} of {} was written",
                place.term
            )));
        }
        Ok(entry)
    }
}
