//! Computes the content digest of a database, and the change of a commit, from page checksums.

use std::ops::Range;

use crate::content_digest::ContentDigest;
use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::page::PageNumber;
use crate::page_sums::{SumBlock, block_of, pages_of_block};
use crate::past_state::PastState;
use crate::unverified::WRONG_PAGE_CHECKSUM;

impl Database {
    /// The digest of the database as of the commit `at`. It reads only the checksums near the pages
    /// that are in the WAL.
    ///
    /// Fails like [`Database::read_pages_at`], and if the file is truncated.
    pub fn content_digest(&self, at: &CommitPoint) -> Result<ContentDigest, VfsError> {
        let (past, page_count) = (self.past_state(at)?, at.page_count());
        self.check_length(&past)?;
        let mut digest = ContentDigest::default();
        for block in 0..=block_of(PageNumber(page_count)) {
            let numbers = pages_of_block(block);
            let is_in_file = numbers.end <= page_count && past.in_wal(numbers.clone()).is_empty();
            match self.inner.file.sums().digest_of(block) {
                Some(of_block) if is_in_file => digest += of_block,
                _ => {
                    let checksums = self.checksums_at(&past, numbers.clone())?;
                    for (number, checksum) in numbers.zip(checksums) {
                        digest += self.inner.term(PageNumber(number), checksum);
                    }
                }
            }
        }
        Ok(digest)
    }

    /// A page beyond the end of the file must be in the WAL, or be zeros.
    fn check_length(&self, past: &PastState) -> Result<(), VfsError> {
        let mut page = vec![0; self.page_size().as_usize()];
        for before in self.inner.file.stored_pages()?..past.page_count() {
            let number = before + 1;
            if past.in_wal(number..number + 1).is_empty() {
                self.inner.file.read_page(PageNumber(number), &mut page)?;
            }
        }
        Ok(())
    }

    /// The CRC-32 of each of the pages `numbers` of a past state, up to its size. `numbers` must
    /// start at 1 or later.
    ///
    /// Fails like [`Database::read_pages_at`].
    pub fn checksums_at(
        &self,
        past: &PastState,
        numbers: Range<u32>,
    ) -> Result<Vec<u32>, VfsError> {
        let numbers = numbers.start..numbers.end.min(past.page_count() + 1);
        let mut frames = past.in_wal(numbers.clone()).iter().peekable();
        let places = numbers.clone().map(PageNumber).map(|number| {
            let newest = frames.next_if(|newest| newest.number == number);
            (number, newest.map(|newest| newest.frame))
        });
        let mut checksums = vec![0; numbers.len()];
        self.inner
            .read_checksums(past.epoch(), places, |number, checksum| {
                checksums[(number.0 - numbers.start) as usize] = checksum;
            })?;
        Ok(checksums)
    }

    /// Whether the checksums were missing when it was opened, and were computed from its pages.
    /// It is false for a file that is truncated or is no database, which no operator can vouch for.
    pub fn has_rebuilt_checksums(&self) -> bool {
        self.inner.file.sums().is_rebuilt() && self.inner.file.is_as_long_as_its_header_says()
    }
}

impl DatabaseInner {
    /// How the open transaction changes the digest, if it commits with the frame `last` and leaves
    /// `page_count` pages. The caller holds WRITE.
    pub(crate) fn digest_change(
        &self,
        epoch: &Epoch,
        last: u32,
        page_count: u32,
    ) -> Result<ContentDigest, VfsError> {
        let before = epoch.live.index.live_header();
        let (committed, pages_before) = (before.max_frame(), before.page_count());
        let written = epoch.frames.newest(committed + 1, last);
        let mut written = written.map_err(|fault| self.ended(fault))?;
        written.retain(|newest| newest.number.0 <= page_count);

        let mut change = ContentDigest::default();
        let new = written.iter().map(|it| (it.number, Some(it.frame)));
        self.read_checksums(epoch, new, |number, checksum| {
            change += self.term(number, checksum);
        })?;
        // A new page that SQLite has not written is zeros.
        for number in (pages_before + 1..=page_count).map(PageNumber) {
            if (written.binary_search_by_key(&number, |it| it.number)).is_err() {
                change += self.term(number, self.file.sums().zeros());
            }
        }
        let replaced = written.iter().map(|newest| newest.number);
        let replaced = replaced.filter(|number| number.0 <= pages_before);
        let removed = (page_count + 1..=pages_before).map(PageNumber);
        let old = replaced.chain(removed);
        let old = old.map(|number| (number, epoch.frames.find(number, committed)));
        self.read_checksums(epoch, old, |number, checksum| {
            change -= self.term(number, checksum);
        })?;
        Ok(change)
    }

    fn term(&self, number: PageNumber, checksum: u32) -> ContentDigest {
        ContentDigest::of_page(self.page_size, number, checksum)
    }

    /// Passes the CRC-32 of each page to `each`, in no particular order. The pages ascend, and come
    /// with their newest frame, if they have one.
    ///
    /// All frames are looked up before the file is read. Otherwise a checkpoint could move a frame
    /// into a part of the file that has been read already.
    fn read_checksums(
        &self,
        epoch: &Epoch,
        pages: impl Iterator<Item = (PageNumber, Option<u32>)>,
        mut each: impl FnMut(PageNumber, u32),
    ) -> Result<(), VfsError> {
        let mut in_file = Vec::new();
        for (number, frame) in pages {
            let checksum = frame.map(|frame| epoch.frames.checksum(frame));
            match checksum.transpose().map_err(|fault| self.ended(fault))? {
                Some(Some(checksum)) => each(number, checksum),
                _ => in_file.push(number),
            }
        }
        for near in in_file.chunk_by(|a, b| block_of(*a) == block_of(*b)) {
            let block = self.file.sums().read_verified(block_of(near[0]));
            for number in near {
                each(*number, self.file_checksum(block.as_ref(), *number)?);
            }
        }
        Ok(())
    }

    /// A corrupt checksum must never enter a digest in the log, which no copy would match. So
    /// without a verified block, the page has to confirm its checksum.
    fn file_checksum(&self, block: Option<&SumBlock>, number: PageNumber) -> Result<u32, VfsError> {
        let stored = block.map(|block| block.checksum(number));
        if let Some(checksum) = stored.filter(|it| *it != WRONG_PAGE_CHECKSUM) {
            return Ok(checksum);
        }
        let mut page = vec![0; self.page_size.as_usize()];
        self.read_file_page(number, &mut page)?;
        Ok(crc32fast::hash(&page))
    }
}
