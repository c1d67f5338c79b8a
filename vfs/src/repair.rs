//! Repairs corrupt pages of a database file with the images of another replica.
//!
//! Which bytes are correct? The file has each page as of the last checkpoint, and a byte that no
//! later frame overwrites is the same in every later state. Another replica's state at some entry
//! therefore has the correct value, provided that this state is not older than that of the check,
//! that the entry has been applied here by the time of the repair, and that still no frame
//! overwrites the byte. Checkpoints stop at a pin, so they do not pass that state.
//!
//! A repair writes only those bytes: all of a page without frames, none if a frame has a whole
//! image, and otherwise those that no patch covers. The file thus gets nothing of later entries.
//!
//! The same holds for an intact page of a wrong file, such as an older copy.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use crate::database::Database;
use crate::error::VfsError;
use crate::frames::{FrameFault, Image};
use crate::header::CommitPoint;
use crate::lock;
use crate::main_file;
use crate::open_files::ReopenedFile;
use crate::page::{Page, PageNumber};
use crate::patch::Patch;
use crate::pin::Pin;

/// The corrupt pages in a part of a database file, and the means to repair them: see
/// [`Pin::check_file`]. While it exists, the WAL is not restarted.
#[must_use]
pub struct FileCheck {
    /// Keeps checkpoints from writing pages that have no frame yet.
    pin: Pin,
    damaged: Vec<PageNumber>,
    next: u32,
}

impl Pin {
    /// Reads the pages `numbers` of the file, up to the size of the database at the pinned commit,
    /// and finds up to `damaged_max` that are corrupt or unreadable. Pages with a whole image in
    /// the WAL are skipped, and those with patches are verified with them. This blocks.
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
            damaged: Vec::new(),
            next: numbers.start.max(1),
        };
        let pending = database.pending(|number| numbers.contains(&number.0))?;
        let mut page = vec![0; database.page_size().as_usize()];
        while check.next < numbers.end.min(page_count.saturating_add(1))
            && check.damaged.len() < damaged_max
        {
            let number = PageNumber(check.next);
            check.next += 1;
            let is_intact = match pending.get(&number) {
                Some(pending) => database.is_intact_with(number, pending)?,
                None => match database.inner.file.read_page(number, &mut page) {
                    Err(error) if main_file::is_corruption(&error) => false,
                    read => read.map(|_| is_right(number, &page))?,
                },
            };
            if !is_intact {
                check.damaged.push(number);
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

    /// Whether the page at this offset of the file is corrupt or unreadable, and the WAL does not
    /// make up for that. It is then recorded as if a statement had read it. This blocks.
    pub fn is_corrupt_at(&self, offset: u64) -> bool {
        let mut page = vec![0; self.page_size().as_usize()];
        let Ok(number) = u32::try_from(offset / page.len() as u64 + 1).map(PageNumber) else {
            return false;
        };
        if self.inner.file.read_page(number, &mut page).is_ok() {
            return false;
        }
        let pending = self.pending(|it| it == number).unwrap_or_default();
        let is_hidden = |pending| self.is_intact_with(number, pending).unwrap_or(false);
        // The second read succeeds if a checkpoint has rewritten the page meanwhile.
        !pending.get(&number).is_some_and(is_hidden)
            && self.inner.read_file_page(number, &mut page).is_err()
    }

    /// For a file with parts of lost commits: where patches do not match an intact page of the
    /// file, that page replaces them, in a new commit. Returns that commit, if there was one.
    ///
    /// Fails like [`Database::apply`], or with an IO error.
    pub fn prefer_file_to_patches(&self) -> Result<Option<CommitPoint>, VfsError> {
        let (page_count, mut pages) = (self.commit_point().page_count(), Vec::new());
        let mut page = vec![0; self.page_size().as_usize()];
        for (number, pending) in self.pending(|number| number.0 <= page_count)? {
            if !self.is_intact_with(number, &pending)?
                && self.inner.file.read_page(number, &mut page).is_ok()
            {
                pages.push((number, Page::from(&page[..])));
            }
        }
        let commit = (!pages.is_empty()).then(|| self.apply(&pages, page_count));
        commit.transpose()
    }

    /// Whether the file was deleted, moved or replaced while the database is open. This blocks.
    pub fn has_lost_its_file(&self) -> bool {
        self.inner.file.file().has_lost_its_name() && self.inner.require_present().is_ok()
    }

    /// Whether the file with one of the [`DATABASE_FILE_SUFFIXES`](crate::DATABASE_FILE_SUFFIXES)
    /// was deleted, moved or replaced while it was closed. This blocks.
    pub fn is_file_gone(&self, suffix: &str) -> bool {
        self.file_with(suffix).is_gone()
    }

    /// Creates an empty file in the place of one that [is gone](Database::is_file_gone), and
    /// reports corruption. It is then as if the file had been overwritten: each page is rejected
    /// until it is repaired. If both files are gone, replace that of the checksums first.
    ///
    /// Fails if another file has its name, or with an IO error.
    pub fn replace_gone_file(&self, suffix: &str) -> Result<(), VfsError> {
        if suffix.is_empty() {
            // With them, an incomplete file would have the right digest after a restart.
            self.inner.file.discard_checksums()?;
        }
        self.file_with(suffix).start_anew()?;
        let (inner, first) = (&*self.inner, PageNumber(1));
        inner.record_corruption(first, &inner.file.corruption(first));
        Ok(())
    }

    fn file_with(&self, suffix: &str) -> &ReopenedFile {
        if suffix.is_empty() {
            self.inner.file.file()
        } else {
            self.inner.file.sums().file()
        }
    }

    /// Another handle of the open file with one of the
    /// [`DATABASE_FILE_SUFFIXES`](crate::DATABASE_FILE_SUFFIXES), which may have lost its name.
    /// Use it only to read at an offset.
    ///
    /// Fails if the process has no file descriptor left.
    pub fn duplicate_file(&self, suffix: &str) -> std::io::Result<std::fs::File> {
        let file = self.file_with(suffix).get();
        file.map_err(std::io::Error::other)?.try_clone()
    }

    /// Whether the file is open, but has no name any more.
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
        self.inner.note_awake();
        epoch.live.advance(&header);
        epoch.committed.advance(&header);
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

    /// Records the corruption as a statement would that reads these pages.
    pub fn report(&self) {
        let inner = &*self.pin.database.inner;
        for number in &self.damaged {
            inner.record_corruption(*number, &inner.file.corruption(*number));
        }
    }

    /// The first page that was not checked; `None` if the check reached the end.
    pub fn next(&self) -> Option<u32> {
        (self.next != u32::MAX).then_some(self.next)
    }

    /// Durably rewrites corrupt pages, and returns how many. It skips those of `pages` that were
    /// not found corrupt, or that have a whole image in the WAL by now. This blocks.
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
        let written = self.write_and_sync(pages, |number, page, patches| {
            let mut page = page.to_vec();
            if !patches.is_empty() {
                let mut stored = vec![0; page.len()];
                inner.file.read_base(number, &mut stored)?;
                for range in patches.iter().flat_map(Patch::covered) {
                    page[range.clone()].copy_from_slice(&stored[range]);
                }
            }
            inner.file.write_unconfirmed(number, &page)
        })?;
        // A page with patches gets its checksum from the next checkpoint.
        let written = self.write_and_sync(&written, |number, page, patches| match patches {
            [] => inner.file.confirm(number, page),
            _ => Ok(()),
        })?;
        let mut unverified = lock(&inner.unverified);
        (written.iter()).for_each(|(number, _)| unverified.note(*number, true));
        Ok(written.len())
    }

    /// Calls `write` for the pages that still need a repair, with their pending patches, and
    /// returns those pages.
    fn write_and_sync<'a>(
        &self,
        pages: &[(PageNumber, &'a [u8])],
        write: impl Fn(PageNumber, &[u8], &[Patch]) -> Result<(), VfsError>,
    ) -> Result<Vec<(PageNumber, &'a [u8])>, VfsError> {
        let (database, mut written) = (&self.pin.database, Vec::new());
        let rewriting = lock(&database.inner.rewriting);
        // Once the database is closed, another handle may own its file.
        let maintenance = lock(&database.inner.maintenance);
        let is_damaged = |number| self.damaged.binary_search(&number).is_ok();
        let pending = database.pending(is_damaged)?;
        for &(number, page) in pages.iter().filter(|(number, _)| is_damaged(*number)) {
            match pending.get(&number) {
                Some(Pending::Whole) => continue,
                Some(Pending::Patches(patches)) => write(number, page, patches)?,
                None => write(number, page, &[])?,
            }
            written.push((number, page));
        }
        drop((maintenance, rewriting));
        database.inner.file.sync()?;
        Ok(written)
    }
}

/// What the WAL has for a page that the file lacks.
enum Pending {
    /// An image, and possibly patches after it.
    Whole,
    /// Patches for the page in the file, oldest first.
    Patches(Vec<Patch>),
}

impl Database {
    /// The changes to the wanted pages that are not checkpointed.
    fn pending(
        &self,
        is_wanted: impl Fn(PageNumber) -> bool,
    ) -> Result<BTreeMap<PageNumber, Pending>, VfsError> {
        let inner = &*self.inner;
        loop {
            let history = lock(&inner.history);
            inner.require_present()?;
            let (epoch, last) = (inner.epoch(), history.committed.max_frame());
            let first = epoch.live.index.backfilled().min(last) + 1;
            drop(history);
            let found = epoch.frames.newest(first, last).and_then(|newest| {
                let mut found = BTreeMap::new();
                for frame in newest.into_iter().filter(|frame| is_wanted(frame.number)) {
                    match epoch.frames.patches_on_file(frame)? {
                        // It has been checkpointed meanwhile.
                        Some(patches) if patches.is_empty() => None,
                        Some(patches) => found.insert(frame.number, Pending::Patches(patches)),
                        None => found.insert(frame.number, Pending::Whole),
                    };
                }
                Ok(found)
            });
            match found {
                Ok(found) => return Ok(found),
                // A rollback has moved the frames to the next epoch, a joint commit was undone, or
                // the WAL was pruned or restarted. Retry.
                Err(FrameFault::Poisoned | FrameFault::Missing | FrameFault::Dropped) => {}
                Err(fault) => unreachable!("committed frames are in the current epoch ({fault:?})"),
            }
        }
    }

    fn is_intact_with(&self, number: PageNumber, pending: &Pending) -> Result<bool, VfsError> {
        let Pending::Patches(patches) = pending else {
            return Ok(true);
        };
        let rebuilt = self.inner.rebuild(number, &Image::Checkpointed, patches)?;
        Ok(rebuilt.is_verified)
    }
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
