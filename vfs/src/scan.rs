//! Looks for corrupt pages that no statement reads.
//!
//! It reads the disk instead of the kernel's page cache, which would hide corruption and lose more
//! useful pages. It takes no locks, so a concurrent checkpoint can make a page look corrupt.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::Advice;

use crate::database::Database;
use crate::page::PageNumber;
use crate::page_sums::{self, SUM_BLOCK_BYTES, SumBlock, block_of};

/// The size of one read. Each slice has its checksums in one block.
const SLICE_BYTES: u32 = 128 << 10;
/// Direct IO needs this alignment at most, except on unusual devices.
const ALIGNMENT: usize = 4096;

impl Database {
    /// Whether both are handles from the same opening of a file.
    pub fn is_same(&self, other: &Database) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// The pages of each slice of the file, in order.
    pub fn scan_slices(&self) -> impl Iterator<Item = Range<u32>> + use<> {
        let page_bytes = self.page_size().bytes();
        let page_count = self.inner.file.bytes().div_ceil(page_bytes.into()) as u32;
        let pages = SLICE_BYTES / page_bytes;
        let firsts = (1..=page_count).step_by(pages as usize);
        firsts.map(move |first| first..first.saturating_add(pages))
    }

    /// Whether one of the [`scan_slices`](Database::scan_slices) may be corrupt on the disk. If so,
    /// it is dropped from the page cache, so that [`Pin::check_file`](crate::Pin::check_file) can
    /// confirm that. This blocks, and writes nothing.
    pub fn looks_corrupt(&self, slice: Range<u32>) -> bool {
        let (directory, size) = (&self.inner.vfs.options.directory, self.page_size());
        let block = block_of(PageNumber(slice.start));
        let parts = [
            (
                directory.join(self.name()),
                u64::from(slice.start - 1) * u64::from(size.bytes()),
                SLICE_BYTES as usize,
            ),
            (
                page_sums::path_of(directory, self.name()),
                page_sums::offset_of_block(block),
                SUM_BLOCK_BYTES,
            ),
        ];
        let read = parts
            .each_ref()
            .map(|(path, offset, bytes)| read_uncached(path, *offset, *bytes));
        // Otherwise both files may have been replaced by an older pair.
        let is_known = self.inner.file.sums().read_verified(block).is_some();
        if is_known && let [Ok(pages), Ok(sums)] = read {
            let sums = SumBlock::new(&sums, self.inner.file.sums().zeros());
            let mut pages = slice.map(PageNumber).zip(pages.chunks(size.as_usize()));
            if pages.all(|(number, page)| crc32fast::hash(page) == sums.checksum(number)) {
                return false;
            }
        }
        for (path, offset, bytes) in parts {
            // If this fails, the check reads the cached pages, as statements do.
            if let Ok(file) = File::open(path) {
                let bytes = NonZeroU64::new(bytes as u64);
                let _ = rustix::fs::fadvise(file, offset, bytes, Advice::DontNeed);
            }
        }
        true
    }
}

/// Reads `bytes`, with zeros beyond the end of the file. It falls back to the page cache on a file
/// system without direct IO, and to updating the access time if another user owns the file.
fn read_uncached(path: &Path, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; bytes + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let mut read = |flags| {
        let file = File::options().read(true).custom_flags(flags).open(path)?;
        file.read_at(&mut buffer[start..start + bytes], offset)
    };
    let is_unsupported =
        |error: &io::Error| matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EPERM));
    let mut result = read(libc::O_DIRECT | libc::O_NOATIME);
    for flags in [libc::O_DIRECT, libc::O_NOATIME, 0] {
        if result.as_ref().is_err_and(is_unsupported) {
            result = read(flags);
        }
    }
    result.map(|_| buffer[start..start + bytes].to_vec())
}
