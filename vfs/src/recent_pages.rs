//! Recognises an older or foreign database file beside the current checksums, without reading all
//! of it.
//!
//! An extended attribute of `NAME.sum` lists the pages that were changed last. Every older copy has
//! other versions of those. The list is only a hint, and may be missing or outdated.

use std::collections::BTreeSet;

use crate::content_digest::ContentDigest;
use crate::database::Database;
use crate::error::VfsError;
use crate::frames::{Image, NewestFrame};
use crate::header::CommitPoint;
use crate::page::PageNumber;
use crate::page_sums::{PageSums, block_of};
use crate::past_state::PastState;
use crate::unverified::WRONG_PAGE_CHECKSUM;

const ATTRIBUTE: &str = "user.ringlite.recent";
/// So many fit into an inode of ext4, and need no block of their own.
const PAGES_MAX: usize = 12;
/// One bad page is more likely to be corrupt, which fails only the statements that read it.
const OTHER_VERSIONS_MIN: usize = 2;
/// The most pages that are read to confirm a suspicion.
const SAMPLE_PAGES_MAX: u32 = 1_024;
/// The most patched pages that are rebuilt in every check, which blocks the event loop.
const PATCHED_PAGES_MAX: usize = 64;
/// Fewer patched pages with bad bases may just be corrupt, even if they are all that there are.
const OTHER_BASES_MIN: usize = 8;
/// That of CRC-32, with its bits reversed.
const CRC_POLYNOMIAL: u32 = 0xedb8_8320;
/// The first byte of each kind of B-tree page (fileformat2.html, section 1.6), and that of page 1.
const PAGE_TYPES: [u8; 5] = [2, 5, 10, 13, b'S'];

impl Database {
    /// Like [`Database::content_digest`], but it also fails with [`VfsError::DamagedPage`] if the
    /// file has other versions of the pages that were changed last, or of those with patches.
    pub fn checked_digest(&self, at: &CommitPoint) -> Result<ContentDigest, VfsError> {
        let past = self.past_state(at)?;
        let (file, page_count) = (&self.inner.file, past.page_count());
        let mut page = vec![0; self.page_size().as_usize()];
        let mut other_version = |number| match file.read_page(PageNumber(number), &mut page) {
            Err(error @ VfsError::DamagedPage { .. }) => {
                let block = file.sums().read_verified(block_of(PageNumber(number)))?;
                let is_flipped = has_one_wrong_bit(&page, block.checksum(PageNumber(number)));
                (looks_like_page(&page, page_count) && !is_flipped).then_some(error)
            }
            _ => None,
        };
        let mut recent = file.sums().recent_pages();
        recent.retain(|number| (1..=page_count).contains(number));
        // An older copy has other versions of the pages up to some point of the list. An intact
        // page before that point has returned to its earlier content, which is rare.
        let mut stored = vec![0; self.page_size().as_usize()];
        let (mut others, mut intact, mut is_suspect) = (Vec::new(), 0, false);
        for number in recent {
            intact += usize::from(file.read_page(PageNumber(number), &mut stored).is_ok());
            others.extend(other_version(number).map(|_| number));
            is_suspect |= others.len() >= intact + OTHER_VERSIONS_MIN;
        }
        if is_suspect {
            // Pages in the WAL may be torn in the file, which does no harm.
            let sample = (1..=page_count).step_by(page_count.div_ceil(SAMPLE_PAGES_MAX) as usize);
            let mut numbers = BTreeSet::from_iter(sample.chain(others));
            numbers.retain(|number| past.in_wal(*number..number + 1).is_empty());
            let mut errors = numbers.into_iter().filter_map(other_version);
            errors.nth(OTHER_VERSIONS_MIN - 1).map_or(Ok(()), Err)?;
        }
        self.check_bases(&past)?;
        self.content_digest(at)
    }

    /// The digest has the checksums that patched pages should have, whatever their bases are. So
    /// this rebuilds a sample of them.
    fn check_bases(&self, past: &PastState) -> Result<(), VfsError> {
        let (inner, mut patched) = (&*self.inner, Vec::new());
        for frame in past.in_wal(1..u32::MAX) {
            let patches = past.epoch().frames.patches_on_file(*frame);
            let patches = patches.map_err(|fault| inner.ended(fault))?;
            patched.extend(patches.map(|patches| (frame.number, patches)));
        }
        let step = patched.len().div_ceil(PATCHED_PAGES_MAX).max(1);
        let (mut stored, mut other_versions) = (vec![0; self.page_size().as_usize()], 0);
        for (number, patches) in patched.iter().step_by(step) {
            let rebuilt = inner.rebuild(*number, &Image::Checkpointed, patches)?;
            if rebuilt.is_verified {
                continue;
            }
            let block = inner.file.sums().read_verified(block_of(*number));
            let is_marked = block.is_some_and(|it| it.checksum(*number) == WRONG_PAGE_CHECKSUM);
            // A base that has its own checksum is certainly not corrupt.
            let is_intact = inner.file.read_page(*number, &mut stored).is_ok();
            let is_flipped = has_one_wrong_bit(&rebuilt.page, rebuilt.checksum);
            other_versions +=
                usize::from(looks_like_page(&stored, past.page_count()) && !is_flipped);
            let are_most = 2 * other_versions > patched.len().div_ceil(step);
            if is_marked || is_intact || other_versions >= OTHER_BASES_MIN && are_most {
                return Err(inner.file.corruption(*number));
            }
        }
        Ok(())
    }
}

/// False for zeros and for most garbage. Pages outside the B-trees begin with a page number.
fn looks_like_page(page: &[u8], page_count: u32) -> bool {
    let next = u32::from_be_bytes([page[0], page[1], page[2], page[3]]);
    (PAGE_TYPES.contains(&page[0]) || next <= page_count) && page.iter().any(|byte| *byte != 0)
}

/// Whether flipping one bit would give the page this CRC-32. A CRC is linear, so running its
/// register backwards from the difference arrives at the error in that bit's byte.
fn has_one_wrong_bit(page: &[u8], checksum: u32) -> bool {
    let back = |state: u32, _| match state >> 31 {
        0 => state << 1,
        _ => (state ^ CRC_POLYNOMIAL) << 1 | 1,
    };
    let mut state = crc32fast::hash(page) ^ checksum;
    (0..page.len()).any(|_| {
        state = (0..u8::BITS).fold(state, back);
        state <= u32::from(u8::MAX) && state.is_power_of_two()
    })
}

impl PageSums {
    /// Records the verified pages of a checkpoint that has written them all.
    pub(crate) fn note_recent_pages(&self, mut written: Vec<NewestFrame>) {
        written.sort_unstable_by_key(|it| std::cmp::Reverse(it.frame));
        let mut numbers = Vec::from_iter(written.iter().take(PAGES_MAX).map(|it| it.number.0));
        for earlier in self.recent_pages() {
            if numbers.len() < PAGES_MAX && !numbers.contains(&earlier) {
                numbers.push(earlier);
            }
        }
        let value = Vec::from_iter(numbers.into_iter().flat_map(u32::to_le_bytes));
        // It fails on a file system without extended attributes.
        if let Ok(file) = self.file().get() {
            let _ = rustix::fs::fsetxattr(file, ATTRIBUTE, &value, rustix::fs::XattrFlags::empty());
        }
    }

    /// The newest first.
    fn recent_pages(&self) -> Vec<u32> {
        let mut value = [0; PAGES_MAX * size_of::<u32>()];
        let get = |file| rustix::fs::fgetxattr(file, ATTRIBUTE, &mut value).ok();
        let bytes = self.file().get().ok().and_then(get).unwrap_or(0);
        let (numbers, _) = value[..bytes].as_chunks();
        numbers.iter().copied().map(u32::from_le_bytes).collect()
    }
}
