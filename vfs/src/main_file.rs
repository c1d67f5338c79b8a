//! The database file. All connections read it, and checkpoints write it.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, fallocate, fstatfs};

use crate::creation::page_size_of;
use crate::disk_wait;
use crate::error::VfsError;
use crate::lock;
use crate::open_files::{OpenFiles, ReopenedFile};
use crate::page::{Page, PageNumber, PageSize};
use crate::page_pool::{PagePool, PooledPage};
use crate::page_sums::{PageSums, SumBlock, block_of, pages_of_block};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::unnamed_file::{FREED_BYTES, shrink_file, sync_range};

/// The length of the header of a database file.
const HEADER_BYTES: usize = 100;
/// The most pages that are replaced at once. A reader of one of them waits for all.
const GROUP_PAGES_MAX: usize = 32;

/// Gives each opened file a unique number.
static FILES_OPENED: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// How far to search for a page that is not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// In the kernel's page cache, if SQLite has read it recently. This never starts a disk read.
    RecentlyRead,
    /// In the kernel's page cache. A miss does not wait, but may start a read in the background.
    Cached,
    /// On the disk. This blocks.
    Disk,
}

/// A page that is to be written, with the checksum that it should have.
pub(crate) struct PageWrite {
    pub(crate) number: PageNumber,
    pub(crate) page: Page,
    pub(crate) checksum: u32,
    /// Whether it has that checksum.
    pub(crate) is_verified: bool,
}

impl PageWrite {
    pub(crate) fn new(number: PageNumber, page: Page) -> PageWrite {
        PageWrite {
            number,
            checksum: crc32fast::hash(&page),
            page,
            is_verified: true,
        }
    }
}

/// The open file of one database, with its page checksums. Reads and writes go through the page
/// cache, so that a reader sees a checkpoint's pages before they are durable.
///
/// A page that fails its checksum is never returned. After a power loss during a checkpoint, some
/// of its pages may fail theirs. Replay puts their images or patches into the WAL, which hide the
/// torn bytes, and the next checkpoint rewrites them with their checksums.
pub(crate) struct MainFile {
    file: ReopenedFile,
    page_size: PageSize,
    sums: PageSums,
    /// The shared page cache. `number` identifies this file in it.
    pool: Arc<PagePool>,
    number: u64,
    /// Its size.
    bytes: AtomicU64,
    /// Held while pages and their checksums, which are in different files, are replaced.
    replacing: Mutex<()>,
    /// Whether a sync has failed. Locked for the duration of each sync.
    sync_failed: Mutex<bool>,
}

impl MainFile {
    /// Opens an existing file for reading and writing. If the page size is known, the contents are
    /// not checked. Otherwise it is read from the header.
    pub(crate) fn open(
        directory: &Path,
        name: &str,
        known_page_size: Option<PageSize>,
        files: &Arc<OpenFiles>,
        pool: &Arc<PagePool>,
    ) -> Result<MainFile, VfsError> {
        let path = directory.join(name);
        let file = files.open(path.clone());
        let file = file.map_err(|source| VfsError::io("open", &path, source))?;
        let metadata = file.read("examine", File::metadata)?;
        let page_size = match known_page_size {
            Some(page_size) => page_size,
            None => {
                let mut header = [0; HEADER_BYTES];
                let found = file.read("read", |it| disk_wait::read_blocking(it, 0, &mut header))?;
                let page_size = page_size_of(&header[..found]);
                page_size.map_err(|reason| VfsError::NotADatabase {
                    path: path.clone(),
                    reason,
                })?
            }
        };
        let sums = PageSums::open(directory, name, page_size, files)?;
        // A truncated file keeps the size that its checksums record. The missing pages then fail
        // their checks.
        let checksummed_bytes = sums.page_count()? * u64::from(page_size.bytes());
        Ok(MainFile {
            sums,
            file,
            page_size,
            pool: Arc::clone(pool),
            number: FILES_OPENED.fetch_add(1, Ordering::Relaxed),
            bytes: AtomicU64::new(metadata.len().max(checksummed_bytes)),
            replacing: Mutex::new(()),
            sync_failed: Mutex::new(false),
        })
    }

    /// The size of its pages.
    pub(crate) fn page_size(&self) -> PageSize {
        self.page_size
    }

    pub(crate) fn file(&self) -> &ReopenedFile {
        &self.file
    }

    /// The checksums of its pages.
    pub(crate) fn sums(&self) -> &PageSums {
        &self.sums
    }

    /// Its size in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    fn page_count(&self) -> u32 {
        let pages = self.bytes().div_ceil(self.page_size.bytes().into());
        u32::try_from(pages).unwrap_or(u32::MAX)
    }

    /// The number of whole pages that it really has, which is lower after a truncation.
    pub(crate) fn stored_pages(&self) -> Result<u32, VfsError> {
        let metadata = self.file.read("examine", File::metadata)?;
        let pages = metadata.len() / u64::from(self.page_size.bytes());
        Ok(u32::try_from(pages).unwrap_or(u32::MAX))
    }

    /// Whether it has a database header, and all the pages that this counts.
    pub(crate) fn is_as_long_as_its_header_says(&self) -> bool {
        let mut header = [0; HEADER_BYTES];
        let is_read = (self
            .file
            .read("read", |it| it.read_exact_at(&mut header, 0)))
        .is_ok();
        let page_count = u32::from_be_bytes([28, 29, 30, 31].map(|at| header[at]));
        is_read
            && page_size_of(&header) == Ok(self.page_size)
            && self.stored_pages().is_ok_and(|stored| page_count <= stored)
    }

    /// Like [`MainFile::read_page`], but from the shared page cache if it was read recently.
    pub(crate) fn pooled_page(&self, number: PageNumber) -> Result<(PooledPage, usize), VfsError> {
        let read = |into: &mut [u8]| self.read_page(number, into);
        self.pool.page((self.number, number), self.page_size, read)
    }

    /// Reads one page; zeros if the file ends before it. Returns the number of bytes that came from
    /// the file. Fails with [`VfsError::DamagedPage`] if its checksum does not match.
    pub(crate) fn read_page(&self, number: PageNumber, into: &mut [u8]) -> Result<usize, VfsError> {
        let offset = self.offset_of(number);
        let (file, failed) = (self.file.get()?, |source| self.file.failed("read", source));
        let count = disk_wait::read(&file, offset, into, into.len() as u64).map_err(failed)?;
        let block = self.sums.read_verified(block_of(number));
        if block.is_some_and(|block| block.checksum(number) == crc32fast::hash(into)) {
            return Ok(count);
        }
        disk_wait::check_patience().map_err(failed)?;
        // A checkpoint may have replaced the page but not yet its checksum, or both between the two
        // reads: SQLite reads the header even while page 1 is being written.
        let _replacing = lock(&self.replacing);
        let count = disk_wait::read_blocking(&file, offset, into).map_err(failed)?;
        let block = self.read_checksums(block_of(number))?;
        if self.sums.trusted(&block, number) == Some(crc32fast::hash(into)) {
            Ok(count)
        } else {
            Err(self.corruption(number))
        }
    }

    /// The error for a page that fails its checksum.
    pub(crate) fn corruption(&self, number: PageNumber) -> VfsError {
        VfsError::DamagedPage {
            path: self.file.path().to_owned(),
            page: number,
            offset: self.offset_of(number),
        }
    }

    /// Reads a page without verifying it, as the base of patches. One that the disk cannot read is
    /// zeros, so that the result counts as corrupt and can be rewritten.
    pub(crate) fn read_base(&self, number: PageNumber, into: &mut [u8]) -> Result<(), VfsError> {
        let (offset, bytes) = (self.offset_of(number), into.len() as u64);
        let read = (self.file).read("read", |file| disk_wait::read(file, offset, into, bytes));
        self.pool.note_recent((self.number, number));
        match read {
            Err(error) if is_corruption(&error) => into.fill(0),
            read => drop(read?),
        }
        Ok(())
    }

    /// A verified page, if it is within reach. Its checksum must have been read recently.
    pub(crate) fn checked_page(&self, number: PageNumber, reach: Reach) -> Option<Page> {
        if let Some(pooled) = self.pool.find((self.number, number), self.page_size) {
            return Some(Page::from(pooled.content()));
        }
        let page = self.unchecked_page(number, reach)?;
        let block = self.sums.read_block(block_of(number)).ok()?;
        let is_intact = !self.sums.has_changed(block_of(number), &block)
            && self.sums.trusted(&block, number) == Some(crc32fast::hash(&page));
        (is_intact || mutation!(BaseNotChecked)).then_some(page)
    }

    /// Reads a block of checksums. If it has been changed from outside, it is rebuilt from
    /// its pages. If those have changed too, they may be an older copy that matches its own
    /// checksums, so the block is lost. The caller holds `replacing`. This blocks.
    fn read_checksums(&self, index: u32) -> Result<SumBlock, VfsError> {
        let stored = self.sums.read_block(index)?;
        if !self.sums.has_changed(index, &stored) {
            return Ok(stored);
        }
        let path = self.file.path().display();
        let rebuilt = self.compute_checksums(&*self.file.get()?, index).ok();
        let Some(rebuilt) = rebuilt.filter(|it| !self.sums.has_changed(index, it)) else {
            let first = pages_of_block(index).start;
            tracing::error!(
                "both {path} and its checksums were overwritten or corrupted while in use, in the \
                 block that begins with page {first}. If you put the right files back, restart the \
                 node"
            );
            self.sums.lose(index);
            return Ok(stored);
        };
        let numbers = pages_of_block(index).map(PageNumber);
        let mut corrupt = numbers.filter(|it| stored.checksum(*it) != rebuilt.checksum(*it));
        if let Some(first) = corrupt.next() {
            self.sums
                .store(&rebuilt, first..=corrupt.next_back().unwrap_or(first))?;
            tracing::warn!("the checksum of page {first} of {path} is corrupt, and was rebuilt");
        }
        Ok(rebuilt)
    }

    fn compute_checksums(&self, file: &File, index: u32) -> io::Result<SumBlock> {
        let mut block = SumBlock::new(&[], self.sums.zeros());
        let mut page = vec![0; self.page_size.as_usize()];
        for number in pages_of_block(index).map(PageNumber) {
            disk_wait::read_blocking(file, self.offset_of(number), &mut page)?;
            block.set(number, crc32fast::hash(&page));
        }
        Ok(block)
    }

    /// A page that may be corrupt, if it is within reach.
    pub(crate) fn unchecked_page(&self, number: PageNumber, reach: Reach) -> Option<Page> {
        let key = (self.number, number);
        if let Some(pooled) = self.pool.find(key, self.page_size) {
            return Some(Page::from(pooled.content()));
        }
        if reach == Reach::RecentlyRead && !self.pool.was_read_recently(key) {
            return None;
        }
        let file = match reach {
            Reach::Disk => self.file.get().ok()?,
            _ => self.file.if_open()?,
        };
        let (offset, mut is_read) = (self.offset_of(number), false);
        let page = Page::build(self.page_size, |into| {
            let cached = match reach {
                Reach::Disk => None,
                _ => disk_wait::read_if_cached(&file, offset, into),
            };
            // If the file system has no non-blocking reads, a recently read page is assumed to be
            // cached.
            is_read = cached.unwrap_or_else(|| {
                reach != Reach::Cached && disk_wait::read_blocking(&file, offset, into).is_ok()
            });
        });
        is_read.then_some(page)
    }

    /// Reads bytes only to have them cached. A later read of these pages reports any error.
    pub(crate) fn prefetch(&self, offset: u64, bytes: usize) {
        let read = |file: &File| disk_wait::read_blocking(file, offset, &mut vec![0; bytes]);
        drop(self.file.read("read", read));
    }

    /// Writes pages and their checksums into the page cache. Ascending page numbers are fastest.
    pub(crate) fn write_pages(&self, pages: &[PageWrite]) -> Result<(), VfsError> {
        self.allocate_growth_on_xfs(pages);
        let groups =
            pages.chunk_by(|a, b| a.number < b.number && block_of(a.number) == block_of(b.number));
        let mut groups = groups.flat_map(|group| group.chunks(GROUP_PAGES_MAX));
        groups.try_for_each(|group| self.write_group(group))
    }

    /// For a write beyond a file's end, XFS reserves up to as much again as the file has, and the
    /// disk would seem full too early. It does not if the blocks are already allocated.
    fn allocate_growth_on_xfs(&self, pages: &[PageWrite]) {
        const XFS_MAGIC: i128 = 0x5846_5342;
        let is_new = |page: &PageWrite| self.offset_of(page.number) >= self.bytes();
        if !pages.iter().any(is_new) {
            return;
        }
        // The writes work without this, so its errors are ignored.
        let _ = self.file.write("allocate", |file| {
            if fstatfs(file).is_ok_and(|file_system| i128::from(file_system.f_type) == XFS_MAGIC) {
                let runs = pages.chunk_by(|a, b| a.number.0 + 1 == b.number.0);
                for run in runs.filter(|run| run.last().is_some_and(is_new)) {
                    let offset = self.offset_of(run[0].number);
                    let bytes = (run.len() * self.page_size.as_usize()) as u64;
                    let _ = fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes);
                }
            }
            Ok(())
        });
    }

    /// Writes pages whose checksums are near each other.
    fn write_group(&self, pages: &[PageWrite]) -> Result<(), VfsError> {
        let _replacing = lock(&self.replacing);
        let block = self.read_checksums(block_of(pages[0].number))?;
        let mut written = Vec::with_capacity(pages.len());
        let mut runs = pages.chunk_by(|a, b| a.number.0 + 1 == b.number.0);
        let result = runs.try_for_each(|run| {
            // If the write fails, a later read from the file reports the bad page.
            let (count, result) = self.write_run(run);
            for it in run {
                let key = (self.number, it.number);
                self.pool.note_recent(key);
                if it.is_verified && result.is_ok() {
                    self.pool.update(key, self.page_size, &it.page);
                } else {
                    self.pool.forget(key, self.page_size);
                }
            }
            written.extend(run[..count].iter().map(|it| (it.number, it.checksum)));
            result
        });
        // The pages before a failed one must be valid too.
        let sums_result = self.sums.write(block, &written, self.page_count());
        result.and(sums_result)
    }

    /// Writes adjacent pages together. Also returns how many of them are complete.
    fn write_run(&self, run: &[PageWrite]) -> (usize, Result<(), VfsError>) {
        let bytes = Vec::from_iter(run.iter().map(|it| &it.page[..])).concat();
        let (offset, mut done) = (self.offset_of(run[0].number), 0);
        let written = self.file.write("write", |file| {
            while done < bytes.len() {
                match file.write_at(&bytes[done..], offset + done as u64) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(count) => done += count,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
        (done / self.page_size.as_usize(), written)
    }

    /// Writes a page without its checksum, so it counts as corrupt until [`MainFile::confirm`].
    pub(crate) fn write_unconfirmed(
        &self,
        number: PageNumber,
        page: &[u8],
    ) -> Result<(), VfsError> {
        let offset = self.offset_of(number);
        let written = self.file.write("write", |it| it.write_all_at(page, offset));
        self.pool.forget((self.number, number), self.page_size);
        written
    }

    /// Writes the checksum of such a page.
    pub(crate) fn confirm(&self, number: PageNumber, page: &[u8]) -> Result<(), VfsError> {
        let _replacing = lock(&self.replacing);
        let block = self.read_checksums(block_of(number))?;
        self.pool
            .update((self.number, number), self.page_size, page);
        let end = self.offset_of(number) + page.len() as u64;
        self.bytes.fetch_max(end, Ordering::AcqRel);
        self.sums
            .write(block, &[(number, crc32fast::hash(page))], self.page_count())
    }

    /// Makes all pages count as corrupt, also after a restart.
    pub(crate) fn discard_checksums(&self) -> Result<(), VfsError> {
        let _replacing = lock(&self.replacing);
        self.sums.discard()
    }

    pub(crate) fn is_deleted(&self) -> bool {
        (self.file.if_open()).is_some_and(|file| file.metadata().is_ok_and(|it| it.nlink() == 0))
    }

    /// Prepares the removal of its files. A large one is opened, for [`MainFile::free`].
    pub(crate) fn end(&self) {
        if self.bytes() > FREED_BYTES {
            drop(self.file.get());
        }
        self.file.end();
        self.sums.file().end();
    }

    /// Makes it `page_count` pages long.
    pub(crate) fn resize(&self, page_count: u32) -> Result<(), VfsError> {
        let bytes = u64::from(page_count) * u64::from(self.page_size.bytes());
        let _replacing = lock(&self.replacing);
        let first_gone = PageNumber(page_count.saturating_add(1));
        let shrinks = self.sums.page_count()? > u64::from(page_count) || self.bytes() > bytes;
        let block = shrinks
            .then(|| self.read_checksums(block_of(first_gone)))
            .transpose()?;
        self.file.write("resize", |file| file.set_len(bytes))?;
        self.sums.resize(page_count, block)?;
        if self.bytes.swap(bytes, Ordering::AcqRel) > bytes {
            self.pool.forget_from((self.number, first_gone));
        }
        Ok(())
    }

    /// Gradually frees the blocks of a removed file. The last ones are freed when it is closed.
    /// This blocks for a few seconds per GiB. A file that still has a name stays as it is.
    pub(crate) fn free(&self) -> io::Result<()> {
        match self.file.if_open() {
            Some(file) if file.metadata()?.nlink() == 0 => shrink_file(&file),
            _ => Ok(()),
        }
    }

    /// Allocates the blocks of `page_count` pages, without changing its size.
    pub(crate) fn reserve(&self, page_count: u32) -> io::Result<()> {
        let bytes = u64::from(page_count) * u64::from(self.page_size.bytes());
        let file = self.file.get().map_err(io::Error::other)?;
        Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)?)
    }

    /// Makes the written pages and the size durable. After one failure it always fails, because the
    /// kernel reports a failed write-back only once, to the first caller.
    pub(crate) fn sync(&self) -> Result<(), VfsError> {
        self.unless_sync_failed(|| {
            self.file.sync()?;
            self.sums.file().sync()
        })
    }

    /// Writes the dirty pages to the disk, but not durably. This consumes the report of a failed
    /// write-back, so it fails like [`MainFile::sync`].
    pub(crate) fn write_back(&self) -> Result<(), VfsError> {
        let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // A closed file has no dirty pages.
        let Some(file) = self.file.if_open() else {
            return Ok(());
        };
        self.unless_sync_failed(|| {
            sync_range(&file, 0, 0, flags).map_err(|source| self.file.failed("sync", source))
        })
    }

    fn unless_sync_failed(
        &self,
        sync: impl FnOnce() -> Result<(), VfsError>,
    ) -> Result<(), VfsError> {
        let mut failed = lock(&self.sync_failed);
        if *failed {
            let source = io::Error::other("an earlier sync failed");
            return Err(self.file.failed("sync", source));
        }
        let synced = sync();
        *failed = synced.is_err();
        synced
    }

    fn offset_of(&self, number: PageNumber) -> u64 {
        u64::from(number.0 - 1) * u64::from(self.page_size.bytes())
    }
}

/// Whether a page read failed because of corruption: the page has changed, or the disk cannot read
/// it at all.
pub(crate) fn is_corruption(error: &VfsError) -> bool {
    match error {
        VfsError::DamagedPage { .. } => true,
        VfsError::Io {
            operation: "read",
            source,
            ..
        } => source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn file_of(directory: &Path, pages: usize) -> MainFile {
        std::fs::write(directory.join("app"), vec![0; 4096 * pages]).unwrap();
        let page_size = PageSize::new(4096).unwrap();
        let pool = Arc::new(PagePool::new(1 << 20));
        MainFile::open(directory, "app", Some(page_size), &OpenFiles::new(2), &pool).unwrap()
    }

    fn filled(number: u32) -> PageWrite {
        let page = Page::from(&[number as u8 | 1; 4096][..]);
        PageWrite::new(PageNumber(number), page)
    }

    #[test]
    fn written_pages_and_those_between_them_are_valid() {
        let directory = tempfile::tempdir().unwrap();
        let file = file_of(directory.path(), 1);
        // With gaps, across blocks of checksums, beyond the end, and out of order.
        let rounds: [&[u32]; 3] = [&[3, 4, 9, 1_024, 1_025, 1_100], &[2, 7, 1_030], &[8, 5]];
        for numbers in rounds {
            let pages = Vec::from_iter(numbers.iter().copied().map(filled));
            file.write_pages(&pages).unwrap();
        }
        let mut page = [0; 4096];
        for number in 1..=1_100 {
            file.read_page(PageNumber(number), &mut page).unwrap();
            assert_eq!(page[0] != 0, rounds.concat().contains(&number));
        }
    }

    #[test]
    fn a_page_that_is_truncated_during_a_read_is_not_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        let file = file_of(directory.path(), 2);
        let is_over = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..20_000 {
                    file.resize(2).unwrap();
                    file.write_pages(&[filled(2)]).unwrap();
                    file.resize(1).unwrap();
                }
                is_over.store(true, Ordering::Relaxed);
            });
            let mut page = [0; 4096];
            while !is_over.load(Ordering::Relaxed) {
                file.read_page(PageNumber(2), &mut page).unwrap();
            }
        });
    }

    #[test]
    fn only_a_removed_file_frees_its_blocks() {
        let directory = tempfile::tempdir().unwrap();
        let file = file_of(directory.path(), 1);
        let open = file.file.get().unwrap();
        open.set_len(3 * FREED_BYTES + 1).unwrap();
        file.free().unwrap();
        assert!(open.metadata().unwrap().len() > FREED_BYTES);
        std::fs::remove_file(file.file.path()).unwrap();
        file.free().unwrap();
        assert_eq!(open.metadata().unwrap().len(), 1);
    }

    #[test]
    fn a_file_whose_sync_has_failed_is_never_synced_again() {
        let directory = tempfile::tempdir().unwrap();
        let file = file_of(directory.path(), 1);
        file.sync().unwrap();
        // A socket cannot be synced, so it simulates a disk that fails once.
        let (socket, _other) = UnixStream::pair().unwrap();
        let whole = file.file.swap(Arc::new(OwnedFd::from(socket).into()));
        assert!(file.sync().is_err());
        file.file.swap(whole);
        let error = file.sync().unwrap_err().to_string();
        assert!(error.contains("an earlier sync failed"), "{error}");
    }
}
