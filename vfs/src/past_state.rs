//! Reading the pages of a database as of an earlier commit, for backups and digests.

use std::ops::Range;
use std::sync::Arc;

use crate::database::Database;
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::frames::{FrameFault, NewestFrame};
use crate::header::CommitPoint;
use crate::page::PageNumber;
use crate::page_set::PageSet;
use crate::pin::Pin;

/// The number of images that are looked up per batch when a whole database is read, so that writers
/// wait only briefly for the frame lock.
const READ_PAGES_BATCH: usize = 256;

/// The location of each page of a database as of one commit: see [`Database::past_state`].
pub struct PastState {
    /// Holds checkpoints back, so that pages without a frame stay unchanged in the file.
    pin: Pin,
    epoch: Arc<Epoch>,
    /// The pages that are in the WAL, by number.
    newest: Vec<NewestFrame>,
}

impl PastState {
    /// The size of the database in this state, in pages.
    pub fn page_count(&self) -> u32 {
        self.pin.at().page_count()
    }

    /// The last frame of its commit.
    pub(crate) fn frame(&self) -> u32 {
        self.pin.at().position.frame
    }

    pub(crate) fn epoch(&self) -> &Epoch {
        &self.epoch
    }

    /// Those of the pages `numbers` that were in the WAL when it was located.
    pub(crate) fn in_wal(&self, numbers: Range<u32>) -> &[NewestFrame] {
        let place = |number| self.newest.partition_point(|entry| entry.number.0 < number);
        &self.newest[place(numbers.start)..place(numbers.end.max(numbers.start))]
    }

    /// The pages whose image in this state has not been checkpointed yet.
    pub fn pages_only_in_wal(&self) -> PageSet {
        let checkpointed = self.epoch.live.index.backfilled();
        let newer = self.newest.iter().filter(|it| it.frame > checkpointed);
        newer.map(|entry| entry.number).collect()
    }
}

impl Database {
    /// Passes every page `1..=at.page_count()` as of the commit `at` to `each`, in order. A page
    /// that was never written is zeros. Commits may continue meanwhile, and so may checkpoints up
    /// to `at`.
    ///
    /// Fails with [`VfsError::RolledBack`] if a rollback intervenes, with
    /// [`VfsError::UnknownCommitPoint`] if `at` was rolled back or is before the last restart of
    /// the WAL, and with [`VfsError::SnapshotTooOld`] if the file already holds newer pages, which
    /// a [`Pin`] prevents.
    pub fn read_pages_at(
        &self,
        at: &CommitPoint,
        each: &mut dyn FnMut(PageNumber, &[u8]),
    ) -> Result<(), VfsError> {
        let past = self.past_state(at)?;
        self.read_page_range_at(&past, 1..at.page_count() + 1, each)
    }

    /// Locates each page as of the commit `at`, for [`Database::read_page_range_at`]. While the
    /// result exists, checkpoints stay at or below `at` and the WAL is not restarted.
    pub fn past_state(&self, at: &CommitPoint) -> Result<PastState, VfsError> {
        let inner = &*self.inner;
        // The pin ensures that pages without a frame up to `at` are not overwritten while they are
        // read.
        let pin = self.pin(at)?;
        let at = pin.at();
        let epoch = inner.epoch();
        let first = epoch.live.index.backfilled() + 1;
        let newest = epoch.frames.newest(first, at.position.frame);
        let mut newest = newest.map_err(|fault| inner.ended(fault))?;
        newest.retain(|entry| entry.number.0 <= at.page_count());
        Ok(PastState { pin, epoch, newest })
    }

    /// Passes the pages `numbers` of a past state of this database to `each`, in order, omitting
    /// those beyond its size. Otherwise it is like [`Database::read_pages_at`].
    pub fn read_page_range_at(
        &self,
        past: &PastState,
        numbers: Range<u32>,
        each: &mut dyn FnMut(PageNumber, &[u8]),
    ) -> Result<(), VfsError> {
        let inner = &*self.inner;
        let mut next_number = numbers.start.max(1);
        let end = numbers.end.min(past.page_count() + 1);
        let in_wal = past.in_wal(next_number..end);
        let mut from_file = vec![0; inner.page_size.as_usize()];
        for batch in in_wal.chunks(READ_PAGES_BATCH) {
            let images = past.epoch.frames.images(batch);
            let images = images.map_err(|fault| inner.ended(fault))?;
            for (number, page) in inner.load(&past.epoch, images)? {
                self.read_file_pages(next_number..number.0, &mut from_file, each)?;
                each(number, &page);
                next_number = number.0 + 1;
            }
        }
        self.read_file_pages(next_number..end, &mut from_file, each)?;
        if past.epoch.is_dead() {
            Err(inner.ended(FrameFault::Poisoned))
        } else {
            Ok(())
        }
    }

    /// Reads a page from the database file, ignoring the WAL. It needs no pin: the result is an
    /// intact image from some checkpoint, or zeros beyond the end of the file.
    pub fn read_checkpointed_page(
        &self,
        number: PageNumber,
        into: &mut [u8],
    ) -> Result<(), VfsError> {
        self.inner.read_file_page(number, into).map(drop)
    }

    fn read_file_pages(
        &self,
        numbers: Range<u32>,
        buffer: &mut [u8],
        each: &mut dyn FnMut(PageNumber, &[u8]),
    ) -> Result<(), VfsError> {
        for number in numbers {
            self.inner.read_file_page(PageNumber(number), buffer)?;
            each(PageNumber(number), buffer);
        }
        Ok(())
    }
}
