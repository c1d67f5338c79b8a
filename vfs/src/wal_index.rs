//! The wal-index. SQLite normally keeps it in shared memory; here it is in heap regions of this
//! process.
//!
//! Its hash tables hold only the frames of the open write transaction. A page that changes often
//! would fill them with one long chain, which every search and every commit would follow. So SQLite
//! finds no committed frame and reads the database file, whose handle looks the page up in the
//! [frame store](crate::frames).
//!
//! SQLite reads and writes the regions directly, from C and from several threads. This module uses
//! atomics of the same width, and the same order of stores as SQLite (walformat.html, section 2). A
//! region never moves, and is freed only with its index.

use std::ffi::c_void;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};
// SQLite accesses the regions too, so they must use real atomics, even under shuttle.
use std::sync::atomic::{AtomicU16, AtomicU32, AtomicUsize, Ordering};

use crate::header::{HEADER_WORDS, IndexHeader};
use crate::lock;
use crate::sync::Mutex;
use crate::sync::atomic::fence;

/// The size of one region in bytes (`WALINDEX_PGSZ`).
pub(crate) const REGION_BYTES: usize = 32768;
/// Frames indexed by one region (`HASHTABLE_NPAGE`).
const REGION_FRAMES: u32 = 4096;
/// Words at the start of the first region that hold headers, marks and locks.
const FIRST_WORDS: usize = 34;
/// Frames indexed by the first region (`HASHTABLE_NPAGE_ONE`).
const FIRST_FRAMES: u32 = REGION_FRAMES - FIRST_WORDS as u32;
/// Slots of one hash table (`HASHTABLE_NSLOT`).
const HASH_SLOTS: usize = 8192;
/// The factor of the hash function (`HASHTABLE_HASH_1`).
const HASH_FACTOR: u32 = 383;
/// The word of `nBackfill`.
const BACKFILL_WORD: usize = 2 * HEADER_WORDS;
/// The words of the five read marks.
const READ_MARK_WORDS: Range<usize> = BACKFILL_WORD + 1..BACKFILL_WORD + 6;
/// The word of `nBackfillAttempted`, after the eight bytes that SQLite's own VFS uses for locks.
const BACKFILL_ATTEMPTED_WORD: usize = READ_MARK_WORDS.end + 2;
/// The read marks of an index that no reader has used: slot 0 means only the file, slot 1 the empty
/// WAL, and the others are unused.
const FRESH_READ_MARKS: [u32; 5] = [0, 0, READ_MARK_UNUSED, READ_MARK_UNUSED, READ_MARK_UNUSED];
/// `READMARK_NOT_USED` of SQLite.
pub(crate) const READ_MARK_UNUSED: u32 = u32::MAX;

const _: () = assert!(size_of::<Region>() == REGION_BYTES);
const _: () = assert!(FIRST_FRAMES == 4062);
const _: () = assert!(BACKFILL_ATTEMPTED_WORD == FIRST_WORDS - 2);

/// The memory of the two indexes of a database that is in use, with a short WAL.
pub const WAL_INDEX_BYTES_MIN: u64 = 2 * REGION_BYTES as u64;

static REGIONS: AtomicUsize = AtomicUsize::new(0);

/// The memory of all WAL indexes in this process.
pub fn wal_index_bytes() -> usize {
    REGIONS.load(Ordering::Relaxed) * REGION_BYTES
}

/// One region: page numbers of frames, then the hash table from page number to frame.
#[repr(C, align(64))]
struct Region {
    words: [AtomicU32; REGION_FRAMES as usize],
    slots: [AtomicU16; HASH_SLOTS],
}

impl Region {
    const fn empty() -> Region {
        Region {
            words: [const { AtomicU32::new(0) }; REGION_FRAMES as usize],
            slots: [const { AtomicU16::new(0) }; HASH_SLOTS],
        }
    }

    fn zeroed() -> Arc<Region> {
        REGIONS.fetch_add(1, Ordering::Relaxed);
        Arc::new(Region::empty())
    }
}

/// The address of a region without a header, for all connections that write no frames.
pub(crate) fn empty_region_address() -> *mut c_void {
    static EMPTY: Region = Region::empty();
    std::ptr::from_ref(&EMPTY).cast_mut().cast()
}

impl Drop for Region {
    fn drop(&mut self) {
        REGIONS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Where a frame is indexed: its region, and its 1-based position in it.
#[derive(Clone, Copy)]
struct Place {
    region: usize,
    index: u32,
}

impl Place {
    fn of(frame: u32) -> Place {
        let region = (frame + REGION_FRAMES - FIRST_FRAMES - 1) / REGION_FRAMES;
        let frames_before = match region {
            0 => 0,
            _ => FIRST_FRAMES + (region - 1) * REGION_FRAMES,
        };
        Place {
            region: region as usize,
            index: frame - frames_before,
        }
    }
}

/// The page numbers that a region holds; in the first one they begin after the header.
fn page_numbers(region: usize, of: &Region) -> &[AtomicU32] {
    match region {
        0 => &of.words[FIRST_WORDS..],
        _ => &of.words,
    }
}

/// A wal-index of one epoch.
pub(crate) struct WalIndex {
    /// The region with the header. It is kept separately, so that a header can be read without a
    /// lock. It is allocated at the first change, or when SQLite maps it.
    first: OnceLock<Arc<Region>>,
    /// The header until then.
    initial: IndexHeader,
    /// The regions after the first.
    rest: Mutex<Vec<Arc<Region>>>,
}

impl WalIndex {
    /// An index of no frames, with `header` in both copies.
    pub(crate) fn new(header: &IndexHeader) -> WalIndex {
        WalIndex {
            first: OnceLock::new(),
            initial: *header,
            rest: Mutex::new(Vec::new()),
        }
    }

    fn first(&self) -> &Arc<Region> {
        self.first.get_or_init(|| {
            let region = Region::zeroed();
            for (at, word) in region.words[..FIRST_WORDS].iter().enumerate() {
                word.store(self.initial_word(at), Ordering::Relaxed);
            }
            region
        })
    }

    fn initial_word(&self, at: usize) -> u32 {
        match at {
            ..BACKFILL_WORD => self.initial.0[at % HEADER_WORDS],
            _ if READ_MARK_WORDS.contains(&at) => FRESH_READ_MARKS[at - READ_MARK_WORDS.start],
            _ => 0,
        }
    }

    /// Reads one of the words before the page numbers, without allocating the region.
    fn word(&self, at: usize, order: Ordering) -> u32 {
        match self.first.get() {
            Some(region) => region.words[at].load(order),
            None => self.initial_word(at),
        }
    }

    /// The index of the next epoch, which ends with the last frame of `header`.
    pub(crate) fn succeed(&self, header: &IndexHeader) -> WalIndex {
        let next = WalIndex::new(header);
        if header.max_frame() > 0 {
            next.set_backfill_attempted(self.backfill_attempted());
            next.set_backfilled(self.backfilled());
        }
        next
    }

    /// Resets the header and the read marks, like SQLite's `walRestartHdr`. The caller holds every
    /// slot. A reader that read the old header before it got its slot compares the header again
    /// afterwards, but not `nBackfill`. With the new header and an equal old `nBackfill`, it would
    /// read the frames that were carried over without a read mark.
    pub(crate) fn restart(&self, header: &IndexHeader) {
        self.set_backfilled(0);
        fence(Ordering::SeqCst);
        self.publish(header);
        self.set_backfill_attempted(0);
        for (slot, mark) in FRESH_READ_MARKS.iter().enumerate() {
            self.set_read_mark(slot, *mark);
        }
    }

    /// `nBackfill`: the last checkpointed frame. If it is the last of all, a new reader takes no
    /// read mark.
    pub(crate) fn backfilled(&self) -> u32 {
        self.word(BACKFILL_WORD, Ordering::Acquire)
    }

    /// The pages of the frames up to `frame` must be in the file.
    pub(crate) fn set_backfilled(&self, frame: u32) {
        self.first().words[BACKFILL_WORD].store(frame, Ordering::Release);
    }

    /// `nBackfillAttempted`: no newer frame's page can be in the file.
    pub(crate) fn backfill_attempted(&self) -> u32 {
        self.word(BACKFILL_ATTEMPTED_WORD, Ordering::Acquire)
    }

    /// Must be called before the first write to the file.
    pub(crate) fn set_backfill_attempted(&self, frame: u32) {
        self.first().words[BACKFILL_ATTEMPTED_WORD].store(frame, Ordering::Release);
    }

    /// The mark of one of the five read slots: its readers need the frames above it.
    pub(crate) fn read_mark(&self, slot: usize) -> u32 {
        self.word(READ_MARK_WORDS.start + slot, Ordering::Acquire)
    }

    /// The caller holds the slot exclusively.
    pub(crate) fn set_read_mark(&self, slot: usize, mark: u32) {
        self.first().words[READ_MARK_WORDS][slot].store(mark, Ordering::Release);
    }

    /// The address of a region, for SQLite. It stays valid as long as this index.
    pub(crate) fn region_address(&self, region: usize) -> *mut c_void {
        Arc::as_ptr(&self.region(region)).cast_mut().cast()
    }

    fn region(&self, region: usize) -> Arc<Region> {
        let Some(after_first) = region.checked_sub(1) else {
            return Arc::clone(self.first());
        };
        let mut rest = lock(&self.rest);
        while rest.len() < region {
            rest.push(Region::zeroed());
        }
        Arc::clone(&rest[after_first])
    }

    /// The first copy of the live header. It cannot be torn while the caller holds WRITE.
    pub(crate) fn live_header(&self) -> IndexHeader {
        IndexHeader(std::array::from_fn(|at| self.word(at, Ordering::Relaxed)))
    }

    /// The number of committed frames in the first copy of the live header: one atomic load.
    pub(crate) fn live_max_frame(&self) -> u32 {
        self.word(IndexHeader::max_frame_word(), Ordering::Acquire)
    }

    /// Publishes a commit in SQLite's order: the second copy, a fence, the first copy. Readers read
    /// them in the opposite order, and so detect a header that is being changed.
    pub(crate) fn publish(&self, header: &IndexHeader) {
        let (first, second) = self.first().words[..2 * HEADER_WORDS].split_at(HEADER_WORDS);
        for (live, word) in second.iter().zip(header.0) {
            live.store(word, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
        for (live, word) in first.iter().zip(header.0) {
            live.store(word, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
    }

    /// Empties the hash tables, which hold no other frames than these. The caller holds WRITE.
    pub(crate) fn clear(&self, frames: RangeInclusive<u32>) {
        let (first, last) = (Place::of(*frames.start()), Place::of(*frames.end()));
        for at in first.region..=last.region {
            let region = self.region(at);
            let mut numbers = page_numbers(at, &region);
            if at == last.region {
                numbers = &numbers[..last.index as usize];
            }
            if at == first.region {
                numbers = &numbers[first.index as usize - 1..];
            }
            for number in numbers {
                // Its slot is the first that was free from this one on.
                let mut key = number.load(Ordering::Relaxed).wrapping_mul(HASH_FACTOR) as usize;
                number.store(0, Ordering::Release);
                while region.slots[key % HASH_SLOTS].load(Ordering::Relaxed) != 0 {
                    region.slots[key % HASH_SLOTS].store(0, Ordering::Release);
                    key += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_change_region_where_sqlite_changes_it() {
        let places = [
            (1, 0, 1),
            (4062, 0, 4062),
            (4063, 1, 1),
            (8158, 1, 4096),
            (8159, 2, 1),
        ];
        for (frame, region, index) in places {
            let place = Place::of(frame);
            assert_eq!(
                (place.region, place.index),
                (region, index),
                "frame {frame}"
            );
        }
    }
}
