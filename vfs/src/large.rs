//! Replication of transactions that are too large to capture in memory.
//!
//! SQLite writes all pages of a transaction before the commit becomes visible. Between these steps,
//! the connection's [`Companion`] receives the pages and sends them. The transaction is still open:
//! readers see the previous state, and it can fail. Another replica collects the pages in a
//! [`Staged`], and applies them with the capture that follows.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;

use crate::commit_note::CommitNote;
use crate::database::Database;
use crate::error::{VfsError, is_disk_full};
use crate::options::VfsOptions;
use crate::page::{Page, PageNumber, PageSize};
use crate::spill::Spill;
use crate::unnamed_file::Owner;

/// Callbacks for a connection's page reads and writes: see [`accompany`](crate::accompany).
///
/// They are called during SQLite's reads and writes, and may return on another thread. Apart from
/// this connection's own lock slots, no lock is held that another connection could need.
pub trait Companion: Send + Sync {
    /// Reports that a few hundred more pages were read or written. Returning false rejects the
    /// transaction's next write. This is needed because SQLite calls none of its own hooks while it
    /// drops a table or copies the result of a VACUUM.
    fn goes_on(&self, progress: Progress) -> bool;

    /// A frame is about to be written to a spill file, which may block on the disk.
    fn before_spill(&self);

    /// A transaction whose frames exceed the memory limit is about to commit.
    fn before_commit(&self, large: LargeCommit) -> Verdict;

    /// The connection has just committed. Returns a note to capture with that commit. Unlike the
    /// other methods, this is called under a lock and must not wait.
    fn note_commit(&self) -> Option<CommitNote> {
        None
    }

    /// Whether the open transaction only removes data: see
    /// [`Vfs::limit_growth`](crate::Vfs::limit_growth).
    fn frees_space(&self) -> bool {
        false
    }
}

/// A connection's work in one database since the last report to its companion.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// How many pages it has read that were not in its own cache.
    pub pages_read: u32,
    /// How many it has written into the WAL.
    pub pages_written: u32,
    /// Whether the transaction wrote any of these pages for the first time.
    pub has_grown: bool,
    /// How many pages the database and its WAL have.
    pub pages_in_all: u64,
}

/// How a large transaction proceeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Its pages were sent ahead, after the captures of all earlier commits. It commits, and the
    /// next capture omits them.
    Sent,
    /// Its pages cannot be sent ahead. If it fits in
    /// [`VfsOptions::whole_bytes_max`](crate::VfsOptions), it is read into memory, commits, and is
    /// captured like any other. Otherwise it fails with this reason.
    Whole(Refusal),
    /// It fails with this reason.
    Refused(Refusal),
}

/// Why a write by SQLite got `SQLITE_FULL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The transaction is larger than [`VfsOptions::transaction_bytes_max`](crate::VfsOptions).
    TooLarge,
    /// The disk is full, except for its reserve.
    NoRoom,
    /// The companion stopped the transaction.
    Stopped,
    /// The transaction was rejected with this message.
    Because(String),
}

/// The frames of a transaction that is about to commit. If a page has two images, the later one
/// applies.
pub struct LargeCommit {
    pub(crate) spill: Spill,
    pub(crate) page_count: u32,
    pub(crate) database: Database,
}

impl LargeCommit {
    /// Its database.
    pub fn database(&self) -> &Database {
        &self.database
    }

    /// How many frames it has.
    pub fn frames(&self) -> usize {
        self.spill.frames.len()
    }

    /// The size of the database after it, in pages.
    pub fn page_count(&self) -> u32 {
        self.page_count
    }

    /// Reads frames, counted from 0, and omits pages beyond the end of the database. It may block
    /// on the disk.
    pub fn read(&self, frames: Range<usize>) -> Result<Vec<(PageNumber, Page)>, VfsError> {
        let read = self.spill.pages(frames);
        let mut pages = read.map_err(|error| self.database.inner.unreadable_spill(error))?;
        pages.retain(|(number, _)| number.0 <= self.page_count);
        Ok(pages)
    }

    /// The pages as another replica has them once all have arrived. If this replica rolls the
    /// commit back and later learns that it was committed after all, it applies these. Nothing is
    /// copied.
    pub fn staged(&self) -> Staged {
        Staged {
            spill: Some(self.spill.clone()),
            ..self.database.stage()
        }
    }
}

/// Pages that have arrived ahead of their commit, and are not visible yet. If a page has two
/// images, the later one applies.
pub struct Staged {
    pub(crate) spill: Option<Spill>,
    /// The pages that arrived after those in the spill file.
    pub(crate) in_memory: Vec<(PageNumber, Page)>,
    name: String,
    page_size: PageSize,
    memory_bytes_max: usize,
    directory: PathBuf,
}

impl Database {
    /// Creates a buffer for the pages of one transaction, to be passed to
    /// [`Database::apply_staged`].
    pub fn stage(&self) -> Staged {
        let options = &self.inner.vfs.options;
        Staged {
            spill: None,
            in_memory: Vec::new(),
            name: self.name().to_owned(),
            page_size: self.page_size(),
            memory_bytes_max: options.transaction_memory_bytes,
            directory: options.temporary_directory.clone(),
        }
    }
}

impl Staged {
    /// Whether this many more pages would be kept in memory, so that [`Staged::add`] does not
    /// block.
    pub fn has_memory_for(&self, pages: usize) -> bool {
        let bytes = (self.in_memory.len() + pages) * self.page_size.as_usize();
        self.spill.is_none() && bytes <= self.memory_bytes_max
    }

    /// Adds pages. After an error, this value must be discarded.
    pub fn add(&mut self, pages: Vec<(PageNumber, Page)>) -> Result<(), VfsError> {
        let page_bytes = self.page_size.as_usize();
        let is_wrong =
            |(number, page): &&(PageNumber, Page)| number.0 == 0 || page.len() != page_bytes;
        if let Some((number, _)) = pages.iter().find(is_wrong) {
            return Err(VfsError::InvalidPages {
                name: self.name.clone(),
                page: number.0,
                reason: "is not a page of the database",
            });
        }
        let has_memory = self.has_memory_for(pages.len());
        self.in_memory.extend(pages);
        if has_memory {
            return Ok(());
        }
        let Err(error) = self.spill_memory() else {
            return Ok(());
        };
        // A lower limit than the default must not stop a node that could otherwise continue.
        let bytes = self.in_memory.len() * page_bytes;
        if is_disk_full(&error) && bytes <= VfsOptions::TRANSACTION_MEMORY_BYTES_DEFAULT {
            return Ok(());
        }
        let operation = "write a large transaction in";
        Err(VfsError::io(operation, &self.directory, error))
    }

    /// Moves the pages from memory to the spill file. Those that it cannot write stay.
    fn spill_memory(&mut self) -> std::io::Result<()> {
        let spill = match &mut self.spill {
            Some(spill) => spill,
            none => none.insert(Spill::create(&self.directory, self.page_size, Owner::Node)?),
        };
        let before = spill.frames.len();
        let written = spill.extend(&self.in_memory);
        self.in_memory.drain(..spill.frames.len() - before);
        written
    }

    /// How many frames it has.
    pub(crate) fn frames(&self) -> usize {
        self.spill.as_ref().map_or(0, |spill| spill.frames.len()) + self.in_memory.len()
    }
}

impl fmt::Debug for LargeCommit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, frames) = (self.database.name(), self.frames());
        write!(formatter, "LargeCommit({name}, {frames} frames)")
    }
}

impl fmt::Debug for Staged {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Staged({}, {} frames)", self.name, self.frames())
    }
}
