//! Finds the parts of new pages that can be copied from their bases.
//!
//! Most changes add or remove a cell, which moves the cell pointers after it by two bytes. A first
//! pass finds that by direct comparison. Only pages that it cannot describe briefly, which SQLite
//! has split or defragmented, pay for a hash index of the bases. The knowledge of b-tree pages here
//! affects speed and size, never correctness.

use super::operations::{Dictionary, Match};

/// The first pass gives up on a page that needs more literal bytes than this.
const DIRECT_LITERAL_BYTES_MAX: usize = 256;
const CELL_POINTER_BYTES: isize = 2;
/// Moved cell pointers begin within this many bytes of the previous match.
const POINTER_SEARCH_BYTES: usize = 16;
/// The big-endian number of cells in the header of a b-tree page.
const CELL_COUNT: std::ops::Range<usize> = 3..5;
/// Shorter matches take more bytes than the literals that they replace.
const MATCH_BYTES_MIN: usize = 4;
const MOVED_BYTES_MIN: usize = 6;
/// The index hashes 8 bytes at every fourth offset, and so finds most cells of 11 bytes or more.
const INDEX_STRIDE: usize = 4;

/// The matches of each page, in order.
pub(super) fn find(pages: &[&[u8]], dictionary: Dictionary<'_>) -> Vec<Vec<Match>> {
    let search = |place: usize, index| {
        let search = Search {
            page: pages[place],
            place,
            dictionary,
            index,
        };
        search.run()
    };
    let direct: Vec<_> = (0..pages.len()).map(|place| search(place, None)).collect();
    if direct.iter().all(Option::is_some) {
        return direct.into_iter().flatten().collect();
    }
    // Cells come from pages that were rearranged, or that now have fewer of them.
    let is_source = |place: &usize| {
        dictionary.base(*place).is_some_and(|base| {
            direct[*place].is_none() || base[CELL_COUNT] > pages[*place][CELL_COUNT]
        })
    };
    let sources: Vec<_> = (0..pages.len()).filter(is_source).collect();
    let index = Index::new(dictionary, &sources);
    let all = direct.into_iter().enumerate();
    all.map(|(place, found)| found.or_else(|| search(place, Some(&index))))
        .map(Option::unwrap_or_default)
        .collect()
}

/// Positions in the dictionary, by the hash of the 8 bytes there.
struct Index {
    positions: Vec<u32>,
}

impl Index {
    fn new(dictionary: Dictionary<'_>, sources: &[usize]) -> Self {
        let words = sources.len() * dictionary.page_bytes / INDEX_STRIDE;
        let mut index = Self {
            positions: vec![0; (2 * words).next_power_of_two()],
        };
        for &place in sources {
            let base = dictionary.base(place).unwrap_or_default();
            for (at, word) in base.windows(8).enumerate().step_by(INDEX_STRIDE) {
                let slot = index.slot(word).unwrap_or_default();
                index.positions[slot] = (place * dictionary.page_bytes + at) as u32;
            }
        }
        index
    }

    fn slot(&self, bytes: &[u8]) -> Option<usize> {
        let word = u64::from_le_bytes(*bytes.first_chunk()?);
        let hash = (word ^ word >> 29).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        Some(hash as usize & (self.positions.len() - 1))
    }

    /// A position that may begin like `bytes`.
    fn find(&self, bytes: &[u8]) -> Option<usize> {
        Some(self.positions[self.slot(bytes)?] as usize)
    }
}

/// A greedy search for the matches of one page.
struct Search<'a> {
    page: &'a [u8],
    place: usize,
    dictionary: Dictionary<'a>,
    index: Option<&'a Index>,
}

impl Search<'_> {
    /// `None` if there is no index, and the page needs one.
    fn run(&self) -> Option<Vec<Match>> {
        let mut matches: Vec<Match> = Vec::with_capacity(8);
        let (mut at, mut literal_start, mut literal_bytes, mut last_shift) = (0, 0, 0, 0);
        while at + MATCH_BYTES_MIN <= self.page.len() {
            let unmatched = at - literal_start;
            if self.index.is_none() && literal_bytes + unmatched > DIRECT_LITERAL_BYTES_MAX {
                return None;
            }
            let near_shift = (unmatched < POINTER_SEARCH_BYTES).then_some(last_shift);
            let Some(mut found) = self.longest_at(at, near_shift) else {
                // New data is skipped in growing steps. Odd ones meet every indexed alignment.
                let bytes_per_step = if self.index.is_some() { 32 } else { 8 };
                at += (unmatched / bytes_per_step) | 1;
                continue;
            };
            found.start = self.earliest_start(found);
            // Similar cells begin alike, so an earlier match may have been the wrong cell.
            while let Some(covered) = matches.pop_if(|earlier| earlier.start >= found.start) {
                literal_start = covered.start;
            }
            found.start = found.start.max(matches.last().map_or(0, |last| last.end));
            literal_bytes += found.start.saturating_sub(literal_start);
            last_shift = found.shift.unwrap_or(last_shift);
            (at, literal_start) = (found.end, found.end);
            matches.push(found);
        }
        Some(matches)
    }

    /// The longest match that starts at `at`. Of equal ones, that with the shortest encoding.
    fn longest_at(&self, at: usize, near_shift: Option<isize>) -> Option<Match> {
        let rest = &self.page[at..];
        let (mut best_bytes, mut best_shift) = (0, None);
        if rest.starts_with(&[0; MATCH_BYTES_MIN]) {
            best_bytes = common_prefix(rest, &ZERO_PAGE);
        }
        let mut consider = |shift: isize, bytes_min: usize| {
            let (source, offset) = self.dictionary.locate(self.place, at, shift);
            let base = self.dictionary.base(source);
            let Some(base) = base.map(|base| &base[offset..]) else {
                return;
            };
            if base.first_chunk::<MATCH_BYTES_MIN>() == rest.first_chunk() {
                let bytes = common_prefix(rest, base);
                if bytes >= bytes_min && bytes > best_bytes {
                    (best_bytes, best_shift) = (bytes, Some(shift));
                }
            }
        };
        consider(0, MATCH_BYTES_MIN);
        if let Some(near) = near_shift {
            let shifts = [near - CELL_POINTER_BYTES, near + CELL_POINTER_BYTES, near];
            for shift in shifts.into_iter().filter(|shift| *shift != 0) {
                consider(shift, MOVED_BYTES_MIN);
            }
        }
        if let Some(position) = self.index.and_then(|index| index.find(rest)) {
            let own = self.place * self.dictionary.page_bytes + at;
            consider(position as isize - own as isize, MOVED_BYTES_MIN);
        }
        (best_bytes > 0).then_some(Match {
            start: at,
            end: at + best_bytes,
            shift: best_shift,
        })
    }

    /// How far a match extends backwards.
    fn earliest_start(&self, found: Match) -> usize {
        let before = match found.shift {
            None => &ZERO_PAGE[..],
            Some(shift) => {
                let (source, offset) = self.dictionary.locate(self.place, found.start, shift);
                &self.dictionary.base(source).unwrap_or_default()[..offset]
            }
        };
        let pairs = self.page[..found.start]
            .iter()
            .rev()
            .zip(before.iter().rev());
        found.start - pairs.take_while(|(new, old)| new == old).count()
    }
}

static ZERO_PAGE: [u8; ringlite_vfs::PageSize::MAX.as_usize()] = [0; _];

fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    fn equal_chunks<const BYTES: usize>(left: &[u8], right: &[u8]) -> usize {
        let (left, right) = (left.as_chunks::<BYTES>().0, right.as_chunks::<BYTES>().0);
        BYTES * left.iter().zip(right).take_while(|(a, b)| a == b).count()
    }
    let mut bytes = equal_chunks::<32>(left, right);
    bytes += equal_chunks::<8>(&left[bytes..], &right[bytes..]);
    bytes + equal_chunks::<1>(&left[bytes..], &right[bytes..])
}
