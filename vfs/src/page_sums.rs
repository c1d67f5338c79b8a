//! The page checksums of a database file, which are stored next to it in `NAME.sum`.
//!
//! Page N has four little-endian bytes at offset 4 (N - 1): the CRC-32 of the page, XORed with that
//! of a page of zeros. A page that was never written, and is zeros in both files, is therefore
//! valid. There is no header: its information is available elsewhere, and it would be one more
//! thing that can be corrupted.
//!
//! For each block of the file, memory holds a summary, which takes 6 KiB per GiB of 4 KiB pages.
//! It verifies the block at each read, and has its part of the content digest.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32fast::Hasher;

use crate::content_digest::ContentDigest;
use crate::error::VfsError;
use crate::open_files::{OpenFiles, ReopenedFile};
use crate::page::{PageNumber, PageSize};
use crate::sync::Mutex;
use crate::{disk_wait, lock};

/// The suffix that is appended to the database's name.
pub(crate) const SUFFIX: &str = ".sum";
/// The suffixes of a database's two files: its pages, and their checksums. A copy of both that is
/// taken during a checkpoint is repaired in the same way as after a power loss, by replaying the
/// commits that the checkpoint was writing.
pub const DATABASE_FILE_SUFFIXES: [&str; 2] = ["", SUFFIX];
/// Checksums that are not in the page cache are read in blocks of this size. One block covers 64
/// MiB of 4 KiB pages, and costs little more than a single checksum.
const BLOCK_BYTES: u64 = 64 << 10;
/// The usual unit in which the kernel writes a file.
pub(crate) const SUM_BLOCK_BYTES: usize = 4 << 10;
/// The size of one checksum.
const SUM_BYTES: usize = 4;
const SUMS_IN_BLOCK: u32 = (SUM_BLOCK_BYTES / SUM_BYTES) as u32;
/// The size of each read when the checksums of a database file are computed.
const READ_BYTES: usize = 1 << 20;

/// The path of the checksums of a database.
pub(crate) fn path_of(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}{SUFFIX}"))
}

/// The open file of the checksums of one database. It goes through the page cache, as the database
/// file does.
pub(crate) struct PageSums {
    file: ReopenedFile,
    page_size: PageSize,
    zeros: u32,
    is_rebuilt: bool,
    /// One for each block. `None` if the block is lost: it was unreadable, or has been changed from
    /// outside.
    summaries: Mutex<Vec<Option<Summary>>>,
    /// The checksums that were written to lost blocks. Their other pages count as corrupt.
    rewritten: Mutex<BTreeMap<PageNumber, u32>>,
}

/// One block of the file, with zeros beyond its end.
pub(crate) struct SumBlock {
    sums: [[u8; SUM_BYTES]; SUMS_IN_BLOCK as usize],
    zeros: u32,
}

impl SumBlock {
    /// `bytes` is a whole block, and `zeros` the CRC-32 of a page of zeros.
    pub(crate) fn new(bytes: &[u8], zeros: u32) -> SumBlock {
        let mut sums = [[0; SUM_BYTES]; SUMS_IN_BLOCK as usize];
        sums.as_flattened_mut()[..bytes.len()].copy_from_slice(bytes);
        SumBlock { sums, zeros }
    }

    /// The CRC-32 of one of its pages.
    pub(crate) fn checksum(&self, number: PageNumber) -> u32 {
        u32::from_le_bytes(self.sums[slot_of(number)]) ^ self.zeros
    }

    /// Sets the CRC-32 of one of its pages.
    pub(crate) fn set(&mut self, number: PageNumber, checksum: u32) {
        self.sums[slot_of(number)] = (checksum ^ self.zeros).to_le_bytes();
    }

    fn crc(&self) -> u32 {
        crc32fast::hash(self.sums.as_flattened())
    }
}

#[derive(Clone, Copy)]
struct Summary {
    crc: u32,
    /// Of all its pages, including those beyond the end of the database.
    digest: ContentDigest,
}

impl PageSums {
    /// Opens the checksums of a database. If they are missing, they are durably rebuilt from the
    /// file, with a warning. That is how a file that an operator has put there is adopted.
    pub(crate) fn open(
        directory: &Path,
        name: &str,
        page_size: PageSize,
        files: &Arc<OpenFiles>,
    ) -> Result<PageSums, VfsError> {
        let path = path_of(directory, name);
        let open = || files.open(path.clone());
        let mut is_rebuilt = false;
        let file = match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::warn!(
                    "{} is missing: rebuilding it from {name}, so earlier corruption of {name} \
                     cannot be detected",
                    path.display()
                );
                sums_of_file(&directory.join(name), page_size)?.install(directory, name)?;
                is_rebuilt = true;
                open()
            }
            opened => opened,
        };
        let sums = PageSums {
            file: file.map_err(|source| VfsError::io("open", &path, source))?,
            page_size,
            zeros: crc_of_zeros(page_size),
            is_rebuilt,
            summaries: Mutex::new(Vec::new()),
            rewritten: Mutex::new(BTreeMap::new()),
        };
        let blocks = sums.page_count()?.div_ceil(SUMS_IN_BLOCK.into());
        let blocks = 0..blocks.min(u64::from(u32::MAX / SUMS_IN_BLOCK)) as u32;
        let summarise = |index| Some(sums.summarise(index, &sums.read_block(index).ok()?));
        let summaries = blocks.map(summarise).collect();
        *lock(&sums.summaries) = summaries;
        Ok(sums)
    }

    pub(crate) fn file(&self) -> &ReopenedFile {
        &self.file
    }

    pub(crate) fn is_rebuilt(&self) -> bool {
        self.is_rebuilt
    }

    /// The CRC-32 of a page of zeros.
    pub(crate) fn zeros(&self) -> u32 {
        self.zeros
    }

    /// The digest of the pages of a block, if it is known.
    pub(crate) fn digest_of(&self, index: u32) -> Option<ContentDigest> {
        Some(self.summary(index)?.digest)
    }

    /// Reads a block; `None` if it is corrupt, or is being written.
    pub(crate) fn read_verified(&self, index: u32) -> Option<SumBlock> {
        let mut block = SumBlock::new(&[], self.zeros);
        let into = block.sums.as_flattened_mut();
        let file = self.file.get().ok()?;
        disk_wait::read(&file, offset_of_block(index), into, BLOCK_BYTES).ok()?;
        (self.summary(index)?.crc == block.crc()).then_some(block)
    }

    /// Whether a block that is not lost yet differs from its summary.
    pub(crate) fn has_changed(&self, index: u32, block: &SumBlock) -> bool {
        self.summary(index).is_some_and(|it| it.crc != block.crc())
    }

    /// Makes each page of a block count as corrupt until it is written again.
    pub(crate) fn lose(&self, index: u32) {
        self.set_summary(index, None);
    }

    /// Durably loses all blocks. The caller must exclude other writers.
    pub(crate) fn discard(&self) -> Result<(), VfsError> {
        lock(&self.summaries).fill(None);
        lock(&self.rewritten).clear();
        self.file.write("resize", |file| file.set_len(0))?;
        self.file.sync()
    }

    /// The CRC-32 that a page must have, if it is known. `block` is unchanged or lost.
    pub(crate) fn trusted(&self, block: &SumBlock, number: PageNumber) -> Option<u32> {
        match self.summary(block_of(number)) {
            Some(_) => Some(block.checksum(number)),
            None => lock(&self.rewritten).get(&number).copied(),
        }
    }

    /// Reads a block without verifying it. This blocks.
    pub(crate) fn read_block(&self, index: u32) -> Result<SumBlock, VfsError> {
        let mut block = SumBlock::new(&[], self.zeros);
        let into = block.sums.as_flattened_mut();
        let offset = offset_of_block(index);
        (self.file).read("read", |file| disk_wait::read_blocking(file, offset, into))?;
        Ok(block)
    }

    fn summary(&self, index: u32) -> Option<Summary> {
        let known = lock(&self.summaries).get(index as usize).copied();
        known.unwrap_or_else(|| Some(self.summarise_empty(index)))
    }

    fn summarise_empty(&self, index: u32) -> Summary {
        self.summarise(index, &SumBlock::new(&[], self.zeros))
    }

    fn summarise(&self, index: u32, block: &SumBlock) -> Summary {
        let numbers = pages_of_block(index).map(PageNumber);
        let term = |number| ContentDigest::of_page(self.page_size, number, block.checksum(number));
        Summary {
            crc: block.crc(),
            digest: numbers.map(term).sum(),
        }
    }

    /// Changes checksums in a block that is unchanged or lost, and returns its new summary.
    fn change(
        &self,
        index: u32,
        block: &mut SumBlock,
        checksums: impl Iterator<Item = (PageNumber, u32)>,
    ) -> Option<Summary> {
        let (before, mut change) = (self.summary(index), ContentDigest::default());
        for (number, checksum) in checksums {
            change += ContentDigest::of_page(self.page_size, number, checksum)
                - ContentDigest::of_page(self.page_size, number, block.checksum(number));
            block.set(number, checksum);
            if before.is_none() {
                lock(&self.rewritten).insert(number, checksum);
            }
        }
        before.map(|before| Summary {
            crc: block.crc(),
            digest: before.digest + change,
        })
    }

    fn set_summary(&self, index: u32, summary: Option<Summary>) {
        let mut summaries = lock(&self.summaries);
        for skipped in summaries.len() as u32..=index {
            summaries.push(Some(self.summarise_empty(skipped)));
        }
        summaries[index as usize] = summary;
    }

    /// The number of pages that have a checksum.
    pub(crate) fn page_count(&self) -> Result<u64, VfsError> {
        Ok(self.file.read("examine", File::metadata)?.len() / SUM_BYTES as u64)
    }

    /// Writes the checksums of ascending pages into the page cache. `block` has just been read,
    /// and holds them all. One write covers them and the checksums between them, so the caller must
    /// exclude other writers. The database file had `page_count` pages before.
    pub(crate) fn write(
        &self,
        mut block: SumBlock,
        checksums: &[(PageNumber, u32)],
        page_count: u32,
    ) -> Result<(), VfsError> {
        let (Some((first, _)), Some((last, _))) = (checksums.first(), checksums.last()) else {
            return Ok(());
        };
        let index = block_of(*first);
        let summary = self.change(index, &mut block, checksums.iter().copied());
        self.store(&block, *first..=*last)?;
        // A checkpoint appends pages in order, and records the new size only at its end.
        let page_count = page_count.max(last.0);
        self.set_summary(
            index,
            summary.or_else(|| self.regain(index, &block, page_count)),
        );
        Ok(())
    }

    /// The new summary of a lost block, once all its pages have been rewritten.
    fn regain(&self, index: u32, block: &SumBlock, page_count: u32) -> Option<Summary> {
        let mut rewritten = lock(&self.rewritten);
        let mut numbers = pages_of_block(index).rev().map(PageNumber);
        let is_known = numbers.all(|number| {
            let beyond_the_end = (number.0 > page_count).then_some(self.zeros);
            rewritten.get(&number).copied().or(beyond_the_end) == Some(block.checksum(number))
        });
        is_known.then(|| {
            rewritten.retain(|number, _| block_of(*number) != index);
            self.summarise(index, block)
        })
    }

    /// Writes the checksums of some pages of a block, and leaves its summary as it is.
    pub(crate) fn store(
        &self,
        block: &SumBlock,
        numbers: RangeInclusive<PageNumber>,
    ) -> Result<(), VfsError> {
        let (first, last) = numbers.into_inner();
        let changed = &block.sums[slot_of(first)..=slot_of(last)];
        let write = |file: &File| file.write_all_at(changed.as_flattened(), offset_of(first));
        self.file.write("write", write)
    }

    /// Resizes the file for `page_count` pages. If it shrinks, `block` has just been read, and
    /// holds the first page that goes. The caller must exclude other writers.
    pub(crate) fn resize(&self, page_count: u32, block: Option<SumBlock>) -> Result<(), VfsError> {
        let bytes = u64::from(page_count) * SUM_BYTES as u64;
        self.file.write("resize", |file| file.set_len(bytes))?;
        if let Some(mut block) = block {
            let index = page_count / SUMS_IN_BLOCK;
            let removed = (page_count + 1..pages_of_block(index).end).map(PageNumber);
            let removed = removed.map(|number| (number, self.zeros));
            self.set_summary(index, self.change(index, &mut block, removed));
            lock(&self.summaries).truncate(index as usize + 1);
            lock(&self.rewritten).split_off(&PageNumber(pages_of_block(index).end));
        }
        Ok(())
    }
}

/// The block of the file that has the checksum of a page.
pub(crate) fn block_of(number: PageNumber) -> u32 {
    (number.0 - 1) / SUMS_IN_BLOCK
}

pub(crate) fn pages_of_block(index: u32) -> Range<u32> {
    let first = index * SUMS_IN_BLOCK + 1;
    first..first.saturating_add(SUMS_IN_BLOCK)
}

pub(crate) fn offset_of_block(index: u32) -> u64 {
    u64::from(index) * SUM_BLOCK_BYTES as u64
}

fn slot_of(number: PageNumber) -> usize {
    ((number.0 - 1) % SUMS_IN_BLOCK) as usize
}

fn offset_of(number: PageNumber) -> u64 {
    u64::from(number.0 - 1) * SUM_BYTES as u64
}

pub(crate) fn crc_of_zeros(page_size: PageSize) -> u32 {
    crc32fast::hash(&vec![0; page_size.as_usize()])
}

fn sums_of_file(path: &Path, page_size: PageSize) -> Result<PageSumsBuilder, VfsError> {
    let mut builder = PageSumsBuilder::new(page_size);
    let failed = |source| VfsError::io("read", path, source);
    let mut file = File::open(path).map_err(failed)?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(builder),
            Ok(count) => builder.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(failed(error)),
        }
    }
}

/// Computes the checksums of a database file while it is streamed in. With 4096-byte pages, they
/// take a thousandth of its size in memory.
#[derive(Debug)]
pub struct PageSumsBuilder {
    page_size: PageSize,
    zeros: u32,
    sums: Vec<u8>,
    page: Hasher,
    /// How many bytes of the current page have been hashed.
    page_bytes: usize,
}

impl PageSumsBuilder {
    /// A builder that expects the first bytes of the file.
    pub fn new(page_size: PageSize) -> PageSumsBuilder {
        PageSumsBuilder {
            page_size,
            zeros: crc_of_zeros(page_size),
            sums: Vec::new(),
            page: Hasher::new(),
            page_bytes: 0,
        }
    }

    /// Adds the next bytes of the file.
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let rest = self.page_size.as_usize() - self.page_bytes;
            let (now, later) = bytes.split_at(rest.min(bytes.len()));
            self.page.update(now);
            self.page_bytes += now.len();
            bytes = later;
            if self.page_bytes == self.page_size.as_usize() {
                self.end_page();
            }
        }
    }

    /// The content digest of the whole pages so far.
    pub fn content_digest(&self) -> ContentDigest {
        let (sums, _) = self.sums.as_chunks();
        let checksums = sums.iter().map(|sum| u32::from_le_bytes(*sum) ^ self.zeros);
        let term = |(number, sum)| ContentDigest::of_page(self.page_size, PageNumber(number), sum);
        (1..).zip(checksums).map(term).sum()
    }

    fn end_page(&mut self) {
        let page = std::mem::take(&mut self.page);
        let sum = page.finalize() ^ self.zeros;
        self.sums.extend_from_slice(&sum.to_le_bytes());
        self.page_bytes = 0;
    }

    /// Stores them as the checksums of the database `name` in `directory`, replacing any existing
    /// ones. Call it before the database file is renamed into place. They are durable on return.
    ///
    /// Fails on an IO error.
    pub fn install(self, directory: &Path, name: &str) -> Result<(), VfsError> {
        self.write(directory, name, File::sync_all)?;
        crate::creation::sync_file(directory)
    }

    /// As [`PageSumsBuilder::install`], but nothing is synced.
    pub fn install_unsynced(self, directory: &Path, name: &str) -> Result<(), VfsError> {
        self.write(directory, name, |_| Ok(()))
    }

    /// Whether the database `name` has exactly these checksums.
    pub fn is_installed(&self, directory: &Path, name: &str) -> bool {
        fs::read(path_of(directory, name)).is_ok_and(|stored| stored == self.sums)
    }

    fn write(
        mut self,
        directory: &Path,
        name: &str,
        finish: fn(&File) -> io::Result<()>,
    ) -> Result<(), VfsError> {
        if self.page_bytes > 0 {
            // A partial page is padded with zeros, as it is when it is read.
            self.update(&vec![0; self.page_size.as_usize() - self.page_bytes]);
        }
        crate::creation::write_whole(&path_of(directory, name), &self.sums, finish)
    }
}

/// Removes the checksums of a database, if there are any.
pub(crate) fn remove(directory: &Path, name: &str) -> Result<(), VfsError> {
    let path = path_of(directory, name);
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(VfsError::io("remove", &path, source))
        }
        _ => Ok(()),
    }
}
