//! Repairs corrupt pages of a database file with the images of another replica.
//!
//! Which image is correct? The file has each page as of the last checkpoint, and as long as no
//! later frame holds that page, it is the same in every later state. Another replica's state at
//! some entry therefore has the correct image, provided that the entry is not older than the check,
//! that it has been applied here by the time of the repair, and that still no frame holds the page.
//! A page that a frame does hold is rewritten by the next checkpoint. The page cannot be written in
//! between, because checkpoints stop at a pin.
//!
//! The same holds for an intact page of a wrong file, such as an older copy.

use std::fmt;
use std::ops::Range;

use crate::database::Database;
use crate::error::VfsError;
use crate::frames::{FrameFault, NewestFrame};
use crate::lock;
use crate::main_file::{self, MainFile};
use crate::page::PageNumber;
use crate::pin::Pin;

/// The corrupt pages in a part of a database file, and the means to repair them: see
/// [`Pin::check_file`]. While it exists, the WAL is not restarted.
#[must_use]
pub struct FileCheck {
    /// Keeps checkpoints from writing pages that have no frame yet.
    pin: Pin,
    /// The last frame that was checkpointed at the time of the check.
    backfilled: u32,
    damaged: Vec<PageNumber>,
    next: u32,
}

impl Pin {
    /// Reads the pages `numbers` of the file, up to the size of the database at the pinned commit,
    /// and finds up to `damaged_max` that are corrupt or unreadable. Pages with a newer image in
    /// the WAL are skipped. This blocks.
    ///
    /// Fails with [`VfsError::Removed`] or an IO error.
    pub fn check_file(
        self,
        numbers: Range<u32>,
        damaged_max: usize,
    ) -> Result<FileCheck, VfsError> {
        self.find_pages(numbers, damaged_max, |_, _| true)
    }

    /// Like [`Pin::check_file`], but also finds the pages whose CRC-32 differs from that on another
    /// replica. `checksums` are those of the pages from `first` on.
    pub fn compare_file(
        self,
        first: u32,
        checksums: &[u32],
        damaged_max: usize,
    ) -> Result<FileCheck, VfsError> {
        let numbers = first..first.saturating_add(checksums.len() as u32);
        self.find_pages(numbers, damaged_max, |number, page| {
            crc32fast::hash(page) == checksums[(number.0 - first) as usize]
        })
    }

    fn find_pages(
        self,
        numbers: Range<u32>,
        damaged_max: usize,
        is_right: impl Fn(PageNumber, &[u8]) -> bool,
    ) -> Result<FileCheck, VfsError> {
        let page_count = self.at().page_count();
        let database = self.database.clone();
        let mut check = FileCheck {
            pin: self,
            backfilled: database.backfilled_frames(),
            damaged: Vec::new(),
            next: numbers.start.max(1),
        };
        let changed = check.changed_since()?;
        let mut page = vec![0; database.page_size().as_usize()];
        while check.next < numbers.end.min(page_count.saturating_add(1))
            && check.damaged.len() < damaged_max
        {
            let number = PageNumber(check.next);
            check.next += 1;
            if has(&changed, number) {
                continue;
            }
            match database.inner.file.read_page(number, &mut page) {
                Err(error) if main_file::is_corruption(&error) => check.damaged.push(number),
                Ok(_) if !is_right(number, &page) => check.damaged.push(number),
                read => drop(read?),
            }
        }
        if check.next > page_count {
            check.next = u32::MAX;
        }
        Ok(check)
    }
}

impl Database {
    /// Declares that the whole file was checked and is intact. [`Database::damage`] then reports
    /// only corruption that is found later.
    pub fn forget_damage(&self) {
        self.inner.clear_corruption();
    }

    /// Whether the page at this offset of the file is corrupt or unreadable. Unless it has an image
    /// in the WAL, that is recorded as if a statement had read it. This blocks.
    pub fn is_corrupt_at(&self, offset: u64) -> bool {
        let mut page = vec![0; self.page_size().as_usize()];
        let Ok(number) = u32::try_from(offset / page.len() as u64 + 1).map(PageNumber) else {
            return false;
        };
        let is_corrupt = self.inner.file.read_page(number, &mut page).is_err();
        if is_corrupt
            && (self.changed_since(self.backfilled_frames())).is_ok_and(|it| !has(&it, number))
        {
            drop(self.inner.read_file_page(number, &mut page));
        }
        is_corrupt
    }

    /// Whether the file was deleted, moved or replaced while the database is open. This blocks.
    pub fn has_lost_its_file(&self) -> bool {
        self.inner.file.has_lost_its_name() && self.inner.require_present().is_ok()
    }

    /// Another handle of the open file with one of the
    /// [`DATABASE_FILE_SUFFIXES`](crate::DATABASE_FILE_SUFFIXES), which may have lost its name.
    /// Use it only to read at an offset.
    ///
    /// Fails if the process has no file descriptor left.
    pub fn duplicate_file(&self, suffix: &str) -> std::io::Result<std::fs::File> {
        match suffix.is_empty() {
            true => self.inner.file.file().try_clone(),
            false => self.inner.file.sums().file().try_clone(),
        }
    }

    /// Whether the file has no name any more.
    pub fn is_deleted(&self) -> bool {
        self.inner.file.is_deleted()
    }

    /// The size that the file has, unless it was truncated.
    pub fn expected_file_bytes(&self) -> u64 {
        self.inner.file.bytes()
    }

    /// Allocates the disk space of `page_count` pages for a repair. This blocks.
    ///
    /// Fails if the disk is full, or if its file system cannot do that.
    pub fn reserve_space(&self, page_count: u32) -> std::io::Result<()> {
        self.inner.file.reserve(page_count)
    }

    /// Gives a wrong file the size that it has on another replica. It does nothing if a commit has
    /// been applied since the database was opened, because each commit sets the size.
    ///
    /// Fails with [`VfsError::Removed`] or an IO error.
    pub fn correct_size(&self, page_count: u32) -> Result<(), VfsError> {
        let inner = &*self.inner;
        let _maintenance = lock(&inner.maintenance);
        inner.require_present()?;
        let last = self.commit_point();
        if last.total_frames() > 0 || last.page_count() == page_count {
            return Ok(());
        }
        inner.file.resize(page_count)?;
        let (epoch, header) = (inner.epoch(), last.header.next_commit(0, page_count));
        epoch.live.advance(&header, &[]);
        epoch.committed.advance(&header, &[]);
        let mut history = lock(&inner.history);
        history.committed = header;
        history.forget_uncaptured();
        Ok(())
    }
}

impl FileCheck {
    /// The corrupt pages, in order.
    pub fn damaged(&self) -> &[PageNumber] {
        &self.damaged
    }

    /// Records the corruption as a statement would that reads these pages. This blocks.
    pub fn report(&self) {
        let inner = &*self.pin.database.inner;
        let mut page = vec![0; inner.page_size.as_usize()];
        for number in &self.damaged {
            drop(inner.read_file_page(*number, &mut page));
        }
    }

    /// The first page that was not checked; `None` if the check reached the end.
    pub fn next(&self) -> Option<u32> {
        (self.next != u32::MAX).then_some(self.next)
    }

    /// Durably rewrites corrupt pages, and returns how many. It skips those of `pages` that were
    /// not found corrupt, or that have an image in the WAL by now. This blocks.
    ///
    /// The caller guarantees that the images are from the database's state at one entry, that this
    /// state includes the pinned commit, and that the entry has been applied here.
    ///
    /// Fails with [`VfsError::InvalidPages`] if an image does not have the page size, with
    /// [`VfsError::Removed`], or with an IO error.
    pub fn repair(&self, pages: &[(PageNumber, &[u8])]) -> Result<usize, VfsError> {
        let inner = &*self.pin.database.inner;
        let has_other_size = |(_, page): &&(_, &[u8])| page.len() != inner.page_size.as_usize();
        if let Some((number, _)) = pages.iter().find(has_other_size) {
            return Err(VfsError::InvalidPages {
                name: inner.name.clone(),
                page: number.0,
                reason: "does not have the size of a page",
            });
        }
        // The content digest is computed from the checksums. One that became durable before its
        // page could make a wrong file pass its check after a power loss.
        let written = self.write_and_sync(pages, MainFile::write_unconfirmed)?;
        Ok(self.write_and_sync(&written, MainFile::confirm)?.len())
    }

    /// Calls `write` for the pages that still need a repair, and returns those.
    fn write_and_sync<'a>(
        &self,
        pages: &[(PageNumber, &'a [u8])],
        write: fn(&MainFile, PageNumber, &[u8]) -> Result<(), VfsError>,
    ) -> Result<Vec<(PageNumber, &'a [u8])>, VfsError> {
        let inner = &*self.pin.database.inner;
        // Once the database is closed, another handle may own its file.
        let maintenance = lock(&inner.maintenance);
        let changed = self.changed_since()?;
        let mut pages = pages.to_vec();
        pages.retain(|(number, _)| self.damaged.contains(number) && !has(&changed, *number));
        for (number, page) in &pages {
            write(&inner.file, *number, page)?;
        }
        drop(maintenance);
        inner.file.sync()?;
        Ok(pages)
    }

    /// The pages that have an image that was not yet checkpointed at the time of the check.
    fn changed_since(&self) -> Result<Vec<NewestFrame>, VfsError> {
        self.pin.database.changed_since(self.backfilled)
    }
}

impl Database {
    /// The pages that have an image in a frame after `frame`.
    fn changed_since(&self, frame: u32) -> Result<Vec<NewestFrame>, VfsError> {
        let inner = &*self.inner;
        loop {
            let history = lock(&inner.history);
            inner.require_present()?;
            let (epoch, last) = (inner.epoch(), history.committed.max_frame());
            drop(history);
            match epoch.frames.newest(frame.min(last) + 1, last) {
                Ok(found) => return Ok(found),
                // A rollback has moved the frames to the next epoch, or a joint commit was undone.
                // Retry.
                Err(FrameFault::Poisoned | FrameFault::Missing) => {}
                Err(fault) => unreachable!("committed frames are in the current epoch ({fault:?})"),
            }
        }
    }
}

fn has(frames: &[NewestFrame], number: PageNumber) -> bool {
    let found = frames.binary_search_by_key(&number.0, |entry| entry.number.0);
    found.is_ok()
}

impl fmt::Debug for FileCheck {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("FileCheck")
            .field("database", &self.pin.database.name())
            .field("damaged", &self.damaged)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}
