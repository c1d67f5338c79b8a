//! The page checksums of a database file, which are stored next to it in `NAME.sum`.
//!
//! Page N has four little-endian bytes at offset 4 (N - 1): the CRC-32 of the page, XORed with that
//! of a page of zeros. A page that was never written, and is zeros in both files, is therefore
//! valid. There is no header: its information is available elsewhere, and it would be one more
//! thing that can be corrupted.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crc32fast::Hasher;

use crate::disk_wait;
use crate::error::VfsError;
use crate::page::{Page, PageNumber, PageSize};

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
const FILE_BLOCK_BYTES: u64 = 4 << 10;
/// The size of one checksum.
const SUM_BYTES: usize = 4;
/// The size of each read when the checksums of a database file are computed.
const READ_BYTES: usize = 1 << 20;

/// The path of the checksums of a database.
pub(crate) fn path_of(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}{SUFFIX}"))
}

/// The open file of the checksums of one database. It goes through the page cache, as the database
/// file does.
pub(crate) struct PageSums {
    file: File,
    path: PathBuf,
    zeros: u32,
}

impl PageSums {
    /// Opens the checksums of a database. If they are missing, they are durably rebuilt from the
    /// file, with a warning. That is how a file that an operator has put there is adopted.
    pub(crate) fn open(
        directory: &Path,
        name: &str,
        page_size: PageSize,
    ) -> Result<PageSums, VfsError> {
        let path = path_of(directory, name);
        let open = || File::options().read(true).write(true).open(&path);
        let file = match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::warn!(
                    "{} is missing: rebuilding it from {name}, so earlier corruption of {name} \
                     cannot be detected",
                    path.display()
                );
                sums_of_file(&directory.join(name), page_size)?.install(directory, name)?;
                open()
            }
            opened => opened,
        };
        Ok(PageSums {
            file: file.map_err(|source| VfsError::io("open", &path, source))?,
            path,
            zeros: crc_of_zeros(page_size),
        })
    }

    /// The number of pages that have a checksum.
    pub(crate) fn page_count(&self) -> Result<u64, VfsError> {
        let metadata = self.file.metadata();
        let metadata = metadata.map_err(|source| VfsError::io("examine", &self.path, source))?;
        Ok(metadata.len() / SUM_BYTES as u64)
    }

    /// Whether `page` matches the checksum stored for this page number. With `is_blocking`, it
    /// blocks on this thread without calling the [`disk_wait`] callback.
    pub(crate) fn matches(
        &self,
        number: PageNumber,
        page: &[u8],
        is_blocking: bool,
    ) -> Result<bool, VfsError> {
        let mut expected = [0; SUM_BYTES];
        let offset = offset_of(number);
        match is_blocking {
            true => disk_wait::read_blocking(&self.file, offset, &mut expected),
            false => disk_wait::read(&self.file, offset, &mut expected, BLOCK_BYTES),
        }
        .map_err(|source| VfsError::io("read", &self.path, source))?;
        Ok(crc32fast::hash(page) ^ self.zeros == u32::from_le_bytes(expected))
    }

    /// Writes the checksums of ascending pages into the page cache. One write covers them and the
    /// checksums between them, so the caller must exclude other writers.
    pub(crate) fn write(&self, pages: &[(PageNumber, Page)]) -> Result<(), VfsError> {
        let (Some((first, _)), Some((last, _))) = (pages.first(), pages.last()) else {
            return Ok(());
        };
        let mut sums = vec![[0; SUM_BYTES]; (last.0 - first.0) as usize + 1];
        if sums.len() > pages.len() {
            disk_wait::read_blocking(&self.file, offset_of(*first), sums.as_flattened_mut())
                .map_err(|source| VfsError::io("read", &self.path, source))?;
        }
        for (number, page) in pages {
            let sum = crc32fast::hash(page) ^ self.zeros;
            sums[(number.0 - first.0) as usize] = sum.to_le_bytes();
        }
        self.file
            .write_all_at(sums.as_flattened(), offset_of(*first))
            .map_err(|source| VfsError::io("write", &self.path, source))
    }

    /// Resizes the file for `page_count` pages.
    pub(crate) fn resize(&self, page_count: u32) -> Result<(), VfsError> {
        self.file
            .set_len(u64::from(page_count) * SUM_BYTES as u64)
            .map_err(|source| VfsError::io("resize", &self.path, source))
    }

    /// Makes the written checksums and the size durable.
    pub(crate) fn sync(&self) -> Result<(), VfsError> {
        self.file
            .sync_data()
            .map_err(|source| VfsError::io("sync", &self.path, source))
    }
}

/// Whether the checksums of two pages are in the same block of the file system.
pub(crate) fn are_near(a: PageNumber, b: PageNumber) -> bool {
    offset_of(a) / FILE_BLOCK_BYTES == offset_of(b) / FILE_BLOCK_BYTES
}

fn offset_of(number: PageNumber) -> u64 {
    u64::from(number.0 - 1) * SUM_BYTES as u64
}

fn crc_of_zeros(page_size: PageSize) -> u32 {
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
