//! The wal-index. SQLite normally keeps it in shared memory; here it is in heap regions of this
//! process.
//!
//! SQLite reads and writes the regions directly, from C and from several threads. This module uses
//! atomics of the same width, and the same order of stores as SQLite (walformat.html, section 2). A
//! region never moves, and is freed only with its index.

use std::ffi::c_void;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
// SQLite accesses the regions too, so they must use real atomics, even under shuttle.
use std::sync::atomic::{AtomicU16, AtomicU32, AtomicUsize, Ordering};

use crate::header::{HEADER_WORDS, IndexHeader};
use crate::lock;
use crate::page::PageNumber;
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
    fn zeroed() -> Arc<Region> {
        REGIONS.fetch_add(1, Ordering::Relaxed);
        Arc::new(Region {
            words: [const { AtomicU32::new(0) }; REGION_FRAMES as usize],
            slots: [const { AtomicU16::new(0) }; HASH_SLOTS],
        })
    }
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

    /// A copy of this index in fresh regions that ends with the last frame of `header`.
    ///
    /// This is safe while a connection still writes to this index: the entries of committed frames
    /// do not change, and any copied entries of later frames are cleared.
    pub(crate) fn copy_up_to(&self, header: &IndexHeader) -> WalIndex {
        let copy = WalIndex::new(header);
        let max_frame = header.max_frame();
        if max_frame > 0 {
            let last_region = Place::of(max_frame).region;
            for region in 0..=last_region {
                let (Some(from), Some(to)) = (self.region(region), copy.extend(region)) else {
                    break;
                };
                let numbers = page_numbers(region, &to);
                for (from, to) in page_numbers(region, &from).iter().zip(numbers) {
                    to.store(from.load(Ordering::Relaxed), Ordering::Relaxed);
                }
                for (from, to) in from.slots.iter().zip(&to.slots) {
                    to.store(from.load(Ordering::Relaxed), Ordering::Relaxed);
                }
            }
            copy.clean_above(max_frame);
            copy.set_backfill_attempted(self.backfill_attempted());
            copy.set_backfilled(self.backfilled());
        }
        copy
    }

    /// Resets the header and the read marks, like SQLite's `walRestartHdr`. The caller holds every
    /// slot. A reader that read the old header before it got its slot compares the header again
    /// afterwards, but not `nBackfill`. With the new header and an equal old `nBackfill`, it would
    /// ignore the frames that were carried over.
    pub(crate) fn restart(&self, header: &IndexHeader) {
        self.set_backfilled(0);
        fence(Ordering::SeqCst);
        self.publish(header);
        self.set_backfill_attempted(0);
        for (slot, mark) in FRESH_READ_MARKS.iter().enumerate() {
            self.set_read_mark(slot, *mark);
        }
    }

    /// `nBackfill`: the last checkpointed frame. New readers take the pages of frames up to it from
    /// the file.
    pub(crate) fn backfilled(&self) -> u32 {
        self.word(BACKFILL_WORD, Ordering::Acquire)
    }

    /// Directs readers to the file for the pages of frames up to `frame`, which must be written
    /// there.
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

    /// The address of a region, for SQLite. A missing region is created if `extend` is set;
    /// otherwise the result is null. The address stays valid as long as this index.
    pub(crate) fn region_address(&self, region: usize, extend: bool) -> *mut c_void {
        let found = if extend {
            self.extend(region)
        } else {
            self.region(region)
        };
        match found {
            Some(region) => Arc::as_ptr(&region).cast_mut().cast(),
            None => std::ptr::null_mut(),
        }
    }

    fn region(&self, region: usize) -> Option<Arc<Region>> {
        match region.checked_sub(1) {
            None => Some(self.first().clone()),
            Some(after_first) => lock(&self.rest).get(after_first).cloned(),
        }
    }

    fn extend(&self, region: usize) -> Option<Arc<Region>> {
        if region == 0 {
            return Some(self.first().clone());
        }
        let mut rest = lock(&self.rest);
        while rest.len() < region {
            rest.push(Region::zeroed());
        }
        rest.get(region - 1).cloned()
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

    /// Indexes frames `first_frame`, `first_frame + 1`, ... as images of `numbers`. The caller
    /// holds WRITE and has not published these frames yet.
    pub(crate) fn append(&self, first_frame: u32, numbers: impl Iterator<Item = PageNumber>) {
        let mut region = None;
        for (frame, number) in (first_frame..).zip(numbers) {
            let place = Place::of(frame);
            if region.as_ref().is_none_or(|(at, _)| *at != place.region) {
                region = self.extend(place.region).map(|found| (place.region, found));
            }
            if let Some((_, region)) = &region {
                append_one(region, place, frame, number);
            }
        }
    }

    /// The newest frame of a page up to the committed `max_frame`, as `walFindFrame` finds it. It
    /// skips the regions whose frames are all checkpointed.
    pub(crate) fn find(&self, number: PageNumber, max_frame: u32) -> Option<u32> {
        let mut last_frame = max_frame;
        while last_frame > self.backfilled() {
            let last = Place::of(last_frame);
            last_frame -= last.index;
            let region = self.region(last.region)?;
            let numbers = page_numbers(last.region, &region);
            let keys = (first_key(number)..).take(HASH_SLOTS);
            let slots = keys.map(|key| region.slots[key % HASH_SLOTS].load(Ordering::Acquire));
            let newest = slots
                .map(u32::from)
                .take_while(|index| *index != 0)
                .filter(|index| *index <= last.index)
                .filter(|index| numbers[*index as usize - 1].load(Ordering::Relaxed) == number.0)
                .max();
            if let Some(index) = newest {
                return Some(last_frame + index);
            }
        }
        None
    }

    /// Removes the frames above `frame`, whose commit is being undone. The caller holds WRITE, and
    /// has published the header that ends at `frame`.
    pub(crate) fn forget_above(&self, frame: u32) {
        // If no frame remains, indexing the next one zeroes its region.
        if frame > 0 {
            self.clean_above(frame);
        }
    }

    /// Removes every frame above `frame` that shares a region with it. Later regions can be
    /// ignored: each is zeroed when its first frame is indexed.
    fn clean_above(&self, frame: u32) {
        let place = Place::of(frame);
        if let Some(region) = self.region(place.region) {
            clean_region(&region, place);
        }
    }
}

/// The slot at which the search for a page begins.
fn first_key(number: PageNumber) -> usize {
    number.0.wrapping_mul(HASH_FACTOR) as usize % HASH_SLOTS
}

/// `walIndexAppend` of SQLite.
fn append_one(region: &Region, place: Place, frame: u32, number: PageNumber) {
    let numbers = page_numbers(place.region, region);
    let index = place.index as usize;
    if index == 1 {
        zero(numbers);
        region
            .slots
            .iter()
            .for_each(|slot| slot.store(0, Ordering::Relaxed));
    }
    // An entry that is already set was left by a transaction that spilled and rolled back.
    if numbers[index - 1].load(Ordering::Relaxed) != 0 {
        clean_region(
            region,
            Place {
                index: place.index - 1,
                ..place
            },
        );
    }
    let mut key = first_key(number);
    let mut probes = 0;
    while region.slots[key].load(Ordering::Relaxed) != 0 {
        key = (key + 1) % HASH_SLOTS;
        probes += 1;
        // Half of the slots are free by construction; if not, memory was overwritten.
        assert!(
            probes < HASH_SLOTS,
            "the hash table of frame {frame} is full"
        );
    }
    numbers[index - 1].store(number.0, Ordering::Relaxed);
    // Readers that find the slot must find the page number.
    region.slots[key].store(place.index as u16, Ordering::Release);
}

/// `walCleanupHash` of SQLite: only entries up to `place` stay.
fn clean_region(region: &Region, place: Place) {
    for slot in &region.slots {
        if u32::from(slot.load(Ordering::Relaxed)) > place.index {
            slot.store(0, Ordering::Relaxed);
        }
    }
    zero(&page_numbers(place.region, region)[place.index as usize..]);
}

fn zero(numbers: &[AtomicU32]) {
    for number in numbers {
        number.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::PageSize;

    /// A naive implementation of SQLite's `walFindFrame`.
    fn find(index: &WalIndex, number: u32, max_frame: u32) -> u32 {
        for region_number in (0..=Place::of(max_frame).region).rev() {
            let region = index.region(region_number).unwrap();
            let frames_before = match region_number {
                0 => 0,
                _ => FIRST_FRAMES + (region_number as u32 - 1) * REGION_FRAMES,
            };
            let mut key = number.wrapping_mul(HASH_FACTOR) as usize % HASH_SLOTS;
            let mut newest = 0;
            loop {
                let slot = u32::from(region.slots[key].load(Ordering::Acquire));
                if slot == 0 {
                    break;
                }
                let numbers = page_numbers(region_number, &region);
                let found = numbers[slot as usize - 1].load(Ordering::Relaxed);
                if frames_before + slot <= max_frame && found == number {
                    newest = frames_before + slot;
                }
                key = (key + 1) % HASH_SLOTS;
            }
            if newest > 0 {
                return newest;
            }
        }
        0
    }

    fn header(max_frame: u32) -> IndexHeader {
        IndexHeader::empty(PageSize::DEFAULT, 1).next_commit(max_frame, 1)
    }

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

    #[test]
    fn the_newest_frame_of_each_page_is_found_after_copies_and_new_frames() {
        let index = WalIndex::new(&header(0));
        let number_of = |frame: u32| PageNumber(frame * 7 % 997 + 1);
        index.append(1, (1..=9000).map(number_of));
        for length in [1, 2, 4061, 4062, 4063, 8157, 8158, 8159, 9000] {
            let copy = index.copy_up_to(&header(length));
            // No later frame remains, not even where a snapshot would ignore it.
            let region_end = FIRST_FRAMES + Place::of(length).region as u32 * REGION_FRAMES;
            assert!((1..=998).all(|number| find(&copy, number, region_end) <= length));
            copy.append(
                length + 1,
                (length + 1..length + 400).map(|frame| number_of(frame + 3)),
            );
            let mut newest = std::collections::BTreeMap::new();
            for frame in 1..length + 400 {
                let number = if frame <= length {
                    number_of(frame)
                } else {
                    number_of(frame + 3)
                };
                newest.insert(number.0, frame);
            }
            for number in 1..=998 {
                let expected = newest.get(&number).copied().unwrap_or(0);
                assert_eq!(
                    find(&copy, number, length + 399),
                    expected,
                    "page {number}, length {length}"
                );
            }
        }
    }

    #[test]
    fn leftovers_of_a_rolled_back_spill_are_cleaned_before_an_append() {
        let index = WalIndex::new(&header(0));
        index.append(1, (1..=20).map(PageNumber));
        index.append(11, [PageNumber(500)].into_iter());
        assert_eq!(find(&index, 500, 11), 11);
        assert_eq!(find(&index, 10, 11), 10);
        for stale in 11..=20 {
            assert_eq!(find(&index, stale, 4062), 0);
        }
    }
}
