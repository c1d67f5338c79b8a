//! Checkpoints: copying committed frames from the WAL to the database file. The public API calls a
//! checkpoint a *backfill*, as SQLite's WAL code does.
//!
//! Readers can run concurrently. A checkpoint up to frame M begins only when no read transaction of
//! either view has a snapshot below M (except those whose mark bounds M), and none reads only the
//! file, since READ(0) is locked. Both views then end at M or later. A later reader therefore finds
//! every page that is being written in the WAL, and reads only untouched pages from the file. Once
//! all are written, their frames leave the index, so readers use the file.
//!
//! The images up to M are then freed. An earlier reader that finds one of these frames is given the
//! file's page instead, which is the same: the frame is the page's newest in that reader's
//! snapshot, and no checkpoint passes that snapshot.
//!
//! A reader of a patched frame does read the page that is being written, as its base. But the
//! checkpoint changes only bytes that the reader's patches overwrite.

use std::fmt;
use std::sync::Arc;

use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::frames::{FrameFault, FrameStore, Image, NewestFrame};
use crate::header::CommitPoint;
use crate::lock;
use crate::locks::{CHECKPOINT, READ_FIRST};
use crate::main_file::PageWrite;
use crate::page::PageNumber;
use crate::unverified::WRONG_PAGE_CHECKSUM;

/// A slice frees this many times as many pages as it would write. Freeing a GiB in one step would
/// stall log writes on the same disk.
const FREED_PER_WRITTEN: u64 = 4;

/// A checkpoint in progress, started by [`Database::begin_backfill`]. Call
/// [`write_slice`](Backfill::write_slice) until all pages are written, and then
/// [`publish`](Backfill::publish) and [`sync`](Backfill::sync).
///
/// Writing and syncing block, so it should be moved to another thread for them. Dropping it before
/// it is published has no effect on readers. The file then holds some newer pages, which the WAL
/// still has.
#[must_use]
pub struct Backfill {
    database: Arc<DatabaseInner>,
    end: CommitPoint,
    /// The last frame of `end`, which a restart of the WAL may have renumbered.
    last: u32,
    /// The last frame that an earlier checkpoint has copied.
    backfilled: u32,
    stage: Stage,
}

enum Stage {
    /// The frames have not been looked up yet.
    Begun,
    /// The first `written` of these frames are in the file.
    Writing {
        newest: Vec<NewestFrame>,
        written: usize,
    },
    /// The file holds the database as of `end`.
    Written,
    /// Readers use the file, and all lock slots are released.
    Published,
}

impl Database {
    /// Starts a checkpoint, which copies committed frames into the file, up to the newest of `ends`
    /// that no reader and no [`Pin`](crate::Pin) blocks. Returns `None` if there are no new frames,
    /// a reader blocks them, or another checkpoint of this database is in progress.
    ///
    /// `ends` are ascending commit points at which log entries end. The caller guarantees that each
    /// is committed and durable in this node's log, and that the newest is already durably recorded
    /// as the file's `target`. Ends before the last restart of the WAL are ignored. One that was
    /// rolled back gives [`VfsError::UnknownCommitPoint`].
    pub fn begin_backfill(&self, ends: &[CommitPoint]) -> Result<Option<Backfill>, VfsError> {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        let history = lock(&inner.history);
        let ends = inner.require_ends(&history, ends)?;
        let epoch = inner.epoch();
        let backfilled = epoch.live.index.backfilled();
        let newest = ends.last().map(|(newest, _)| newest);
        let Some(newest) = newest.filter(|newest| newest.position.frame > backfilled) else {
            return Ok(None);
        };
        if !epoch.live.locks.take_for_checkpoint(CHECKPOINT) {
            return Ok(None);
        }
        // Read transactions that begin from now on need none of the file's pages that will be
        // overwritten.
        epoch.show_committed(&newest.header);
        let safe = epoch.safe_frame(newest.position.frame);
        let safe = history.oldest_pin().unwrap_or(safe).min(safe);
        let least = (backfilled + 1).max(epoch.oldest_readable_frame());
        let mut frames = ends.iter().map(|(end, given)| (end.position.frame, *given));
        let end = frames.rfind(|(frame, _)| *frame <= safe);
        let end = end.filter(|(frame, _)| *frame >= least);
        match end {
            Some((frame, end)) if epoch.lock_file_for_checkpoint() => {
                epoch.live.index.set_backfill_attempted(frame);
                Ok(Some(Backfill {
                    database: self.inner.clone(),
                    end: *end,
                    last: frame,
                    backfilled,
                    stage: Stage::Begun,
                }))
            }
            _ => {
                epoch.live.locks.release_exclusive(CHECKPOINT);
                Ok(None)
            }
        }
    }

    /// Makes the pages that checkpoints have written durable. This blocks. See [`Backfill::sync`].
    pub fn sync_file(&self) -> Result<(), VfsError> {
        self.inner.file.sync()
    }

    /// How many of the [`wal_frames`](Database::wal_frames) have been checkpointed (`nBackfill` in
    /// walformat.html).
    pub fn backfilled_frames(&self) -> u32 {
        self.inner.epoch().live.index.backfilled()
    }
}

impl Backfill {
    /// The commit that the file will hold: one of the ends that were given.
    pub fn end(&self) -> &CommitPoint {
        &self.end
    }

    /// See [`Database::has_unverified_pages`].
    pub fn has_unverified_pages(&self) -> bool {
        !lock(&self.database.unverified).is_empty()
    }

    /// How many frames it covers. Only the newest frame of each page is written.
    pub fn frames(&self) -> usize {
        (self.last - self.backfilled) as usize
    }

    /// How many pages it has written, and how many it writes in all. Both are 0 before the first
    /// slice and after the last.
    pub fn progress(&self) -> (usize, usize) {
        match &self.stage {
            Stage::Writing { newest, written } => (*written, newest.len()),
            _ => (0, 0),
        }
    }

    /// Writes up to `pages_max` more pages into the file, but at least one if any is left, each as
    /// of [`end`](Backfill::end). Returns true while there is more to do. The last slices resize
    /// the file to the size of the database as of that commit.
    ///
    /// Fails with an IO error or with [`VfsError::Removed`]. The WAL and the log still have every
    /// page, so the slice may be retried, for example after a disk was full.
    pub fn write_slice(&mut self, pages_max: usize) -> Result<bool, VfsError> {
        let page_count = self.end.page_count();
        if let Stage::Begun = self.stage {
            let (first, mut last) = (self.backfilled + 1, self.last);
            if mutation!(NewestFrameBackfilled) {
                last = lock(&self.database.history).committed.max_frame().max(last);
            }
            let mut newest = self.look_up(|frames| frames.newest(first, last))?;
            newest.retain(|entry| entry.number.0 <= page_count);
            self.stage = Stage::Writing { newest, written: 0 };
        }
        let Stage::Writing { newest, written } = &self.stage else {
            return Ok(false);
        };
        let slice = written + pages_max.max(1).min(newest.len() - written);
        let images = self.look_up(|frames| frames.images(&newest[*written..slice]))?;
        self.write_images(images)?;
        let more = slice < newest.len() || self.resize_step(pages_max)?;
        if !more {
            let mut verified = newest.clone();
            let unverified = lock(&self.database.unverified);
            verified.retain(|it| !unverified.contains(it.number));
            drop(unverified);
            self.database.file.sums().note_recent_pages(verified);
            self.stage = Stage::Written;
        } else if let Stage::Writing { written, .. } = &mut self.stage {
            *written = slice;
        }
        Ok(more)
    }

    /// A page that fails its checksum is written too, with the checksum that it should have. Later
    /// patches may still complete it, and otherwise it stays recognisable as corrupt.
    fn write_images(&self, images: Vec<(PageNumber, Image)>) -> Result<(), VfsError> {
        let database = &*self.database;
        let _rewriting = lock(&database.rewriting);
        let load = |(number, image)| match image {
            Image::InMemory(page) => Ok(PageWrite::new(number, page)),
            Image::Patched(base, patches) => database.rebuild(number, &base, &patches),
            image => database.rebuild(number, &image, &[]),
        };
        let mut pages: Vec<_> = images.into_iter().map(load).collect::<Result<_, _>>()?;
        if lock(&database.unverified).is_file_wrong {
            let unverified = pages.iter_mut().filter(|page| !page.is_verified);
            unverified.for_each(|page| page.checksum = WRONG_PAGE_CHECKSUM);
        }
        database.file.write_pages(&pages)?;
        let mut unverified = lock(&database.unverified);
        (pages.iter()).for_each(|page| unverified.note(page.number, page.is_verified));
        Ok(())
    }

    /// Moves the file's size towards that of the database. Returns true if it is still too long.
    fn resize_step(&self, pages_max: usize) -> Result<bool, VfsError> {
        let (file, page_count) = (&self.database.file, self.end.page_count());
        let pages = file.bytes() / u64::from(self.database.page_size.bytes());
        let freed = (pages_max.max(1) as u64).saturating_mul(FREED_PER_WRITTEN);
        let left = u32::try_from(pages.saturating_sub(freed)).unwrap_or(u32::MAX);
        file.resize(left.max(page_count))?;
        lock(&self.database.unverified).truncate(page_count);
        Ok(left > page_count)
    }

    /// Publishes that the file has the frames, frees their images, and releases the lock slots.
    /// Later readers use the file, and the WAL can be restarted. It does no IO, and a second call
    /// does nothing.
    ///
    /// It may be called before or after [`sync`](Backfill::sync), because readers see the page
    /// cache. Before is better, since the WAL then does not grow during the sync. However, the log
    /// may be compacted only after the sync.
    ///
    /// # Panics
    ///
    /// If some pages are not written yet, because readers would find stale ones in the file.
    pub fn publish(&mut self) {
        match self.stage {
            Stage::Published => return,
            Stage::Written => {}
            _ => panic!("a checkpoint was published before it was written"),
        }
        let maintenance = lock(&self.database.maintenance);
        let epoch = self.database.epoch();
        epoch.set_backfilled(self.last);
        // This fails only if the database was removed, and its frames with it.
        let released = epoch.frames.release(self.last);
        epoch.release_checkpoint_locks();
        self.stage = Stage::Published;
        drop(maintenance);
        drop(released);
    }

    /// Passes the written pages to the disk and waits for that, so that a later
    /// [`sync`](Backfill::sync) has little left to do. It is cheaper, because it writes neither
    /// checksums nor metadata, and does not flush the disk's cache. A failure counts as one of a
    /// sync.
    pub fn write_back(&self) -> Result<(), VfsError> {
        self.database.file.write_back()
    }

    /// Makes the written pages durable. This blocks. Only afterwards may the end be durably
    /// recorded as `applied`. A failed sync must not be retried: the kernel may have dropped the
    /// pages that it could not write.
    pub fn sync(&self) -> Result<(), VfsError> {
        self.database.file.sync()
    }

    /// Looks frames up in the current epoch. A rollback moves them to the next epoch with the same
    /// numbers.
    fn look_up<T>(
        &self,
        frames: impl Fn(&FrameStore) -> Result<T, FrameFault>,
    ) -> Result<T, VfsError> {
        loop {
            let epoch = self.database.epoch();
            match frames(&epoch.frames) {
                Ok(found) => return Ok(found),
                Err(FrameFault::Poisoned) => self.database.require_present()?,
                Err(fault) => {
                    unreachable!("committed frames are in the current epoch ({fault:?})")
                }
            }
        }
    }
}

impl Epoch {
    /// No earlier commit can be reconstructed: a checkpoint, even an abandoned one, may have
    /// written newer pages to the file, or pruning may have dropped its images.
    pub(crate) fn oldest_readable_frame(&self) -> u32 {
        let attempted = self.live.index.backfill_attempted();
        attempted.max(self.frames.pruned().horizon)
    }

    /// Locks READ(0) in both views. Returns false if a reader is reading only from the file.
    fn lock_file_for_checkpoint(&self) -> bool {
        if !self.live.locks.take_for_checkpoint(READ_FIRST) {
            return false;
        }
        let taken = self.committed.locks.take_for_checkpoint(READ_FIRST);
        if !taken {
            self.live.locks.release_exclusive(READ_FIRST);
        }
        taken
    }

    fn set_backfilled(&self, frame: u32) {
        self.live.index.set_backfilled(frame);
        self.committed.index.set_backfilled(frame);
    }

    fn release_checkpoint_locks(&self) {
        self.committed.locks.release_exclusive(READ_FIRST);
        self.live.locks.release_exclusive(READ_FIRST);
        self.live.locks.release_exclusive(CHECKPOINT);
    }
}

impl Drop for Backfill {
    fn drop(&mut self) {
        if !matches!(self.stage, Stage::Published) {
            let _maintenance = lock(&self.database.maintenance);
            self.database.epoch().release_checkpoint_locks();
            self.database.file.file().abandon_writes();
            self.database.file.sums().file().abandon_writes();
        }
    }
}

impl fmt::Debug for Backfill {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Backfill")
            .field("database", &self.database.name)
            .field("backfilled", &self.backfilled)
            .field("end", &self.end.position)
            .finish_non_exhaustive()
    }
}
