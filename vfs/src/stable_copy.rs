//! Keeps one state of a database readable for a long time, without blocking checkpoints.
//!
//! It holds a pin, and moves that to a later commit on request. Before it moves, it saves each page
//! that the commits in between change or remove in a temporary file. Any other page is the same in
//! both states, since a page that returns after a truncation has a frame.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use crate::database::Database;
use crate::error::VfsError;
use crate::header::CommitPoint;
use crate::page::PageNumber;
use crate::past_state::PastState;
use crate::unnamed_file::ScratchFile;

/// The pages of a database as of one commit: see [`Database::stable_copy`].
pub struct StableCopy {
    database: Database,
    page_count: u32,
    /// That commit or a later one.
    pinned: PastState,
    /// The pages before this one will not be read any more.
    first_needed: u32,
    /// The pages that differ in `pinned`, with their positions in `file`.
    saved: BTreeMap<u32, u32>,
    file: Option<ScratchFile>,
}

impl Database {
    /// Keeps the commit `at` readable. Fails like [`Database::pin`].
    pub fn stable_copy(&self, at: &CommitPoint) -> Result<StableCopy, VfsError> {
        Ok(StableCopy {
            database: self.clone(),
            page_count: at.page_count(),
            pinned: self.past_state(at)?,
            first_needed: 1,
            saved: BTreeMap::new(),
            file: None,
        })
    }
}

impl StableCopy {
    /// Passes the pages `numbers` to `each`, in order, omitting those beyond the size. This blocks.
    ///
    /// Fails like [`Database::read_pages_at`].
    ///
    /// # Panics
    ///
    /// If one of them was [discarded](StableCopy::discard_before).
    pub fn read(
        &self,
        numbers: Range<u32>,
        each: &mut dyn FnMut(PageNumber, &[u8]),
    ) -> Result<(), VfsError> {
        let (mut next, end) = (numbers.start.max(1), numbers.end.min(self.page_count + 1));
        if next >= end {
            return Ok(());
        }
        assert!(next >= self.first_needed, "a discarded page was requested");
        if let Some(file) = &self.file {
            let mut page = vec![0; self.database.page_size().as_usize()];
            for (&number, &position) in self.saved.range(next..end) {
                (self.database).read_page_range_at(&self.pinned, next..number, each)?;
                let read = file.read(self.offset_of(position), &mut page);
                (read.and_then(|()| file.check())).map_err(|error| self.failed("read", error))?;
                each(PageNumber(number), &page);
                next = number + 1;
            }
        }
        (self.database).read_page_range_at(&self.pinned, next..end, each)
    }

    /// Declares that the pages before this one will not be read, so that they need not be saved.
    pub fn discard_before(&mut self, number: u32) {
        self.first_needed = self.first_needed.max(number);
    }

    /// Lets checkpoints proceed up to the final commit `to`. This blocks.
    ///
    /// Fails like [`Database::read_pages_at`], or if the disk is nearly full. The copy then stays
    /// readable, and keeps blocking checkpoints.
    pub fn unblock_up_to(&mut self, to: &CommitPoint) -> Result<(), VfsError> {
        let later = self.database.past_state(to)?;
        // The pins keep a restart from renumbering the frames.
        let (first, last) = (self.pinned.frame() + 1, later.frame());
        if last < first {
            return Ok(());
        }
        let written = self.pinned.epoch().frames.newest(first, last);
        let written = written.map_err(|fault| self.database.inner.ended(fault))?;
        let removed = later.page_count() + 1..=self.pinned.page_count();
        for number in written.iter().map(|frame| frame.number.0).chain(removed) {
            let is_needed = (self.first_needed..=self.page_count).contains(&number);
            if is_needed && !self.saved.contains_key(&number) {
                self.save(number)?;
            }
        }
        self.pinned = later;
        Ok(())
    }

    fn save(&mut self, number: u32) -> Result<(), VfsError> {
        let mut page = Vec::new();
        self.read(number..number + 1, &mut |_, it| page.extend_from_slice(it))?;
        if self.file.is_none() {
            let created = ScratchFile::create(&self.database.inner.vfs.options.temporary_directory);
            self.file = Some(created.map_err(|error| self.failed("create", error))?);
        }
        let position = self.saved.len() as u32;
        let written =
            (self.file.iter()).try_for_each(|it| it.write(self.offset_of(position), &page));
        written.map_err(|error| self.failed("write", error))?;
        self.saved.insert(number, position);
        Ok(())
    }

    fn offset_of(&self, position: u32) -> u64 {
        u64::from(position) * u64::from(self.database.page_size().bytes())
    }

    fn failed(&self, operation: &'static str, source: io::Error) -> VfsError {
        let directory = &self.database.inner.vfs.options.temporary_directory;
        VfsError::io(operation, directory, source)
    }
}
