//! The pages of a database as of one commit, for backups, digests and repairs on other threads.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use ringlite_os::lock;
use ringlite_types::{Digest, Error, LogIndex};
use ringlite_vfs::{CommitPoint, Database, PageNumber, PageSize, StableCopy, VfsError};
use xxhash_rust::xxh3::Xxh3;

/// The number of pages that are hashed between two checks for a cancelled digest.
const HASHED_PAGES: u32 = 2 << 10;

/// A digest that is being computed.
pub struct Hashing {
    pages: Arc<PinnedPages>,
    hash: Xxh3,
    page_count: u32,
    next: u32,
}

impl Hashing {
    /// Starts a digest of these pages.
    pub fn of(pages: PinnedPages) -> Self {
        Self {
            pages: Arc::new(pages),
            hash: Xxh3::new(),
            page_count: 0,
            next: 1,
        }
    }

    /// The pages that it reads.
    pub fn pages(&self) -> &Arc<PinnedPages> {
        &self.pages
    }

    /// Hashes the next pages. Returns false if none are left.
    pub fn hash_next(&mut self) -> Result<bool, Error> {
        let end = self.next.saturating_add(HASHED_PAGES);
        let before = self.page_count;
        let mut copy = self.pages.copy();
        let read = copy.read(self.next..end, &mut |_, page| {
            self.page_count += 1;
            self.hash.update(page);
        });
        read.map_err(|error| cannot_read(&error))?;
        copy.discard_before(end);
        self.next = end;
        Ok(self.page_count > before)
    }

    /// The digest of the pages hashed so far.
    pub fn digest(&self) -> Digest {
        Digest {
            applied: self.pages.applied,
            page_count: self.page_count,
            page_size: self.pages.page_size.bytes(),
            digest: format!("{:032x}", self.hash.digest128()),
        }
    }
}

/// The pages of a database as of one commit.
pub struct PinnedPages {
    copy: Mutex<StableCopy>,
    page_size: PageSize,
    applied: LogIndex,
}

impl PinnedPages {
    /// Pins the pages of a database as of `at`, which is its state at the index `applied`.
    pub fn new(database: &Database, at: &CommitPoint, applied: LogIndex) -> Result<Self, Error> {
        let copy = database.stable_copy(at);
        Ok(Self {
            copy: Mutex::new(copy.map_err(|error| cannot_read(&error))?),
            page_size: database.page_size(),
            applied,
        })
    }

    fn copy(&self) -> MutexGuard<'_, StableCopy> {
        lock(&self.copy)
    }

    /// The applied index that the pages correspond to.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// See [`StableCopy::unblock_up_to`].
    pub fn unblock_up_to(&self, to: &CommitPoint) -> Result<(), VfsError> {
        self.copy().unblock_up_to(to)
    }

    /// Declares that the pages before this one will not be read any more.
    pub fn discard_before(&self, number: u32) {
        self.copy().discard_before(number);
    }

    /// Reads and hashes all pages, which is slow.
    pub fn digest(self) -> Result<Digest, Error> {
        let mut hashing = Hashing::of(self);
        while hashing.hash_next()? {}
        Ok(hashing.digest())
    }

    /// Consecutive pages from `first`: about `bytes_max` bytes, but at least one page. Empty after
    /// the last page.
    pub fn slice(&self, first: u32, bytes_max: usize) -> Result<Vec<u8>, Error> {
        let pages = (bytes_max as u32 / self.page_size.bytes()).max(1);
        let mut slice = Vec::with_capacity(bytes_max);
        let numbers = first..first.saturating_add(pages);
        let read = (self.copy()).read(numbers, &mut |_, page| slice.extend_from_slice(page));
        read.map_err(|error| cannot_read(&error))?;
        Ok(slice)
    }

    /// Reads the given pages, omitting those that do not exist or are corrupt on this node.
    pub fn read(&self, numbers: &[PageNumber]) -> Result<Vec<(PageNumber, Bytes)>, Error> {
        let (copy, mut pages) = (self.copy(), Vec::with_capacity(numbers.len()));
        for number in numbers {
            let only = number.0..number.0.saturating_add(1);
            let read = copy.read(only, &mut |number, page| {
                pages.push((number, Bytes::copy_from_slice(page)));
            });
            match read {
                Ok(()) | Err(VfsError::DamagedPage { .. }) => {}
                Err(error) => return Err(cannot_read(&error)),
            }
        }
        Ok(pages)
    }
}

fn cannot_read(error: &VfsError) -> Error {
    Error::misuse(rusqlite::ffi::SQLITE_IOERR, error.to_string())
}
