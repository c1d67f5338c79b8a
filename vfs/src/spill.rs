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

/// What memory has of a frame.
#[derive(Clone, Copy)]
pub(crate) struct SpilledFrame {
    pub(crate) number: PageNumber,
    pub(crate) sum: u32,
}

/// Page images, one behind the other. A clone has the same file, and must change none of those that
/// both have.
#[derive(Clone)]
pub(crate) struct Spill {
    file: Arc<UnnamedFile>,
    pub(crate) page_size: PageSize,
    pub(crate) frames: Vec<SpilledFrame>,
}

/// The place of one image, which is read and written under no lock.
pub(crate) struct Slot {
    file: Arc<UnnamedFile>,
    offset: u64,
    frame: SpilledFrame,
}

impl Spill {
    /// One without frames, in `directory`.
    pub(crate) fn make(directory: &Path, page_size: PageSize, owner: Owner) -> io::Result<Spill> {
        Ok(Spill {
            file: Arc::new(UnnamedFile::make(directory, owner)?),
            page_size,
            frames: Vec::new(),
        })
    }

    /// Where the image of a frame is, counted from 0.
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

    /// Reads the frames of a range, as far as there are any.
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
    /// Reads the image for SQLite, whose thread may want to be told before it waits for the disk.
    pub(crate) fn read(&self, into: &mut [u8]) -> io::Result<()> {
        let (file, bytes) = (&self.file.file, into.len() as u64);
        match self.frame.number {
            // A snapshot begins with it, and those of several databases are to be of one moment.
            PageNumber(1) => disk_wait::read_here(file, self.offset, into)?,
            _ => disk_wait::read(file, self.offset, into, bytes)?,
        };
        self.check(into)
    }

    /// Reads the image, and waits for the disk if it has to.
    pub(crate) fn page(&self, size: PageSize) -> io::Result<Page> {
        let mut read = Ok(0);
        let page = Page::build(size, |into| {
            read = disk_wait::read_here(&self.file.file, self.offset, into);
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
