//! The temporary file that holds the frames of one large transaction.
//!
//! It is never synced, since the log provides durability. Each frame takes 8 bytes of memory: its
//! page number, and a checksum that detects corruption of the file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::disk_wait;
use crate::page::{Page, PageNumber, PageSize};
use crate::unnamed_file::{Owner, UnnamedFile};

/// The part of a spilled frame that stays in memory.
#[derive(Clone, Copy)]
pub(crate) struct SpilledFrame {
    pub(crate) number: PageNumber,
    pub(crate) sum: u32,
}

/// Consecutive page images in a file. A clone shares the file, and must not change the images that
/// both have.
#[derive(Clone)]
pub(crate) struct Spill {
    file: Arc<UnnamedFile>,
    pub(crate) page_size: PageSize,
    pub(crate) frames: Vec<SpilledFrame>,
}

/// The location of one image, which is read and written without a lock.
pub(crate) struct Slot {
    file: Arc<UnnamedFile>,
    offset: u64,
    frame: SpilledFrame,
}

impl Spill {
    /// Creates an empty spill file in `directory`.
    pub(crate) fn create(directory: &Path, page_size: PageSize, owner: Owner) -> io::Result<Spill> {
        Ok(Spill {
            file: Arc::new(UnnamedFile::create(directory, owner)?),
            page_size,
            frames: Vec::new(),
        })
    }

    /// The location of a frame's image. Frames are counted from 0.
    pub(crate) fn slot(&self, index: usize) -> Option<Slot> {
        Some(Slot {
            frame: *self.frames.get(index)?,
            file: Arc::clone(&self.file),
            offset: self.offset_of(index),
        })
    }

    /// Appends frames.
    pub(crate) fn extend(&mut self, pages: &[(PageNumber, Page)]) -> io::Result<()> {
        for (number, page) in pages {
            let sum = write(&self.file, self.offset_of(self.frames.len()), page)?;
            let number = *number;
            self.frames.push(SpilledFrame { number, sum });
        }
        Ok(())
    }

    /// Reads the frames of a range, up to the last one that exists.
    pub(crate) fn pages(
        &self,
        range: std::ops::Range<usize>,
    ) -> io::Result<Vec<(PageNumber, Page)>> {
        let slots = range.map_while(|index| self.slot(index));
        let page = |slot: Slot| Ok((slot.frame.number, slot.page(self.page_size)?));
        slots.map(page).collect()
    }

    fn offset_of(&self, index: usize) -> u64 {
        index as u64 * u64::from(self.page_size.bytes())
    }
}

impl Slot {
    /// Reads the image for SQLite, calling the thread's [`disk_wait`] callback before it blocks.
    pub(crate) fn read(&self, into: &mut [u8]) -> io::Result<()> {
        let (file, bytes) = (&self.file.file, into.len() as u64);
        match self.frame.number {
            // A snapshot begins with page 1, and the snapshots of several databases must be taken
            // at the same moment, so this read does not pause.
            PageNumber(1) => disk_wait::read_blocking(file, self.offset, into)?,
            _ => disk_wait::read(file, self.offset, into, bytes)?,
        };
        self.check(into)
    }

    /// Reads the image, blocking on the disk if necessary.
    pub(crate) fn page(&self, size: PageSize) -> io::Result<Page> {
        let mut read = Ok(0);
        let page = Page::build(size, |into| {
            read = disk_wait::read_blocking(&self.file.file, self.offset, into);
        });
        read.and_then(|_| self.check(&page)).map(|()| page)
    }

    /// Writes an image here, and returns its checksum.
    pub(crate) fn write(&self, page: &[u8]) -> io::Result<u32> {
        write(&self.file, self.offset, page)
    }

    fn check(&self, page: &[u8]) -> io::Result<()> {
        if crc32fast::hash(page) == self.frame.sum {
            return Ok(());
        }
        let number = self.frame.number;
        let what = format!("page {number} of a large transaction is corrupt");
        Err(io::Error::new(io::ErrorKind::InvalidData, what))
    }
}

fn write(file: &UnnamedFile, offset: u64, page: &[u8]) -> io::Result<u32> {
    file.write(offset, page)?;
    Ok(crc32fast::hash(page))
}
