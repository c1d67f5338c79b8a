//! One connection's handle of a WAL, and what it shares with the handle of the main file.

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::c_int;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use rusqlite::ffi;

use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::error::is_disk_full;
use crate::frames::{FrameFault, Part};
use crate::large::{Companion, LargeCommit, Progress, Refusal, Verdict};
use crate::main_handle::MainHandle;
use crate::spill::Spill;
use crate::unnamed_file::Owner;

/// After so many pages a companion hears of them: about a millisecond's work.
const LOOK_PAGES: u32 = 256;

/// What a connection does in one database.
#[derive(Default)]
pub(crate) struct Doings {
    pub(crate) companion: OnceCell<Arc<dyn Companion>>,
    /// Since the transaction has begun, or the companion was told.
    pages_read: Cell<u32>,
    pages_written: Cell<u32>,
    /// How many frames the WAL had when the companion was told.
    frames: Cell<usize>,
    /// Why the last write transaction was refused a frame.
    pub(crate) refusal: RefCell<Option<Refusal>>,
    /// The last frame of the open transaction, if all of them were sent ahead.
    pub(crate) sent_up_to: Cell<Option<u32>>,
}

impl Doings {
    /// A transaction begins: a short one is never interrupted by a companion.
    pub(crate) fn begin(&self) {
        self.pages_read.set(0);
        self.pages_written.set(0);
    }

    /// A page is about to be read. That is never refused: a roll-back reads too.
    pub(crate) fn reads(&self, epoch: &Epoch) {
        self.pages_read.update(|pages| pages + 1);
        self.goes_on(epoch);
    }

    /// A page is about to be written; false if it must not be.
    fn writes(&self, epoch: &Epoch) -> bool {
        self.pages_written.update(|pages| pages + 1);
        self.goes_on(epoch)
    }

    fn goes_on(&self, epoch: &Epoch) -> bool {
        if self.pages_read.get() + self.pages_written.get() < LOOK_PAGES {
            return true;
        }
        let frames = epoch.frames.length();
        let progress = Progress {
            pages_read: self.pages_read.take(),
            pages_written: self.pages_written.take(),
            has_grown: self.frames.replace(frames) < frames,
            pages_in_all: frames as u64 + u64::from(epoch.live.index.live_header().page_count()),
        };
        let companion = self.companion.get();
        companion.is_none_or(|companion| companion.goes_on(progress))
    }
}

/// Why a write has failed.
enum Failure {
    Refused(Refusal),
    Broken,
}

impl From<FrameFault> for Failure {
    fn from(_: FrameFault) -> Self {
        Self::Broken
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if is_disk_full(&error) {
            return Self::Refused(Refusal::NoRoom);
        }
        tracing::error!("cannot use the file of a large transaction: {error}");
        Self::Broken
    }
}

/// The handle of a WAL file.
pub(crate) struct WalHandle {
    database: Arc<DatabaseInner>,
    epoch: Arc<Epoch>,
    doings: Rc<Doings>,
    /// The size of the database, between the header of a commit's last frame and its image.
    commits: Cell<Option<u32>>,
}

impl WalHandle {
    /// The handle for the connection of `main`. The two files are opened at different times and
    /// have to be of one epoch nevertheless.
    pub(crate) fn new(main: &MainHandle) -> WalHandle {
        WalHandle {
            database: Arc::clone(&main.database),
            epoch: Arc::clone(&main.epoch),
            doings: Rc::clone(&main.doings),
            commits: Cell::new(None),
        }
    }

    /// `xRead`.
    pub(crate) fn read(&self, offset: u64, into: &mut [u8]) -> c_int {
        self.doings.reads(&self.epoch);
        let slot = match self.epoch.frames.read(offset, into) {
            Ok(None) => return ffi::SQLITE_OK,
            Ok(Some(slot)) => slot,
            Err(FrameFault::Missing) => {
                into.fill(0);
                return ffi::SQLITE_IOERR_SHORT_READ;
            }
            Err(FrameFault::Dropped) => {
                let name = &self.database.name;
                tracing::error!("a pruned WAL frame of database {name} was read: this is a bug");
                return ffi::SQLITE_IOERR_READ;
            }
            Err(_) => return ffi::SQLITE_IOERR_READ,
        };
        match slot.read(into).map_err(Failure::from) {
            Ok(()) if !self.epoch.is_dead() => ffi::SQLITE_OK,
            _ => ffi::SQLITE_IOERR_READ,
        }
    }

    /// `xWrite`.
    pub(crate) fn write(&self, offset: u64, from: &[u8]) -> c_int {
        match self.write_part(offset, from) {
            Ok(()) => ffi::SQLITE_OK,
            Err(Failure::Refused(refusal)) => {
                self.doings.refusal.replace(Some(refusal));
                ffi::SQLITE_FULL
            }
            Err(Failure::Broken) => ffi::SQLITE_IOERR_WRITE,
        }
    }

    fn write_part(&self, offset: u64, from: &[u8]) -> Result<(), Failure> {
        let frames = &self.epoch.frames;
        match frames.part(offset, from.len())? {
            Part::WalHeader => Ok(frames.write_wal_header(from)?),
            Part::FrameHeader(index) => {
                self.make_room(index)?;
                let page_count = frames.write_header(self.committed(), index, from)?;
                self.commits.set(page_count);
                Ok(())
            }
            Part::Page(index) => {
                let commits = self.commits.take();
                if !self.doings.writes(&self.epoch) {
                    return Err(Failure::Refused(Refusal::Stopped));
                }
                let Some(slot) = frames.write_page(index, from)? else {
                    return Ok(());
                };
                self.before_spill();
                frames.note_written(index, slot.write(from)?)?;
                commits.map_or(Ok(()), |page_count| self.commit(index, page_count))
            }
        }
    }

    /// How many frames earlier transactions have in the WAL.
    fn committed(&self) -> usize {
        self.epoch.live.index.live_max_frame() as usize
    }

    /// How large the open transaction is if the frame at `index` is its last one.
    fn bytes_up_to(&self, index: usize) -> u64 {
        let frames = (index + 1).saturating_sub(self.committed());
        frames as u64 * u64::from(self.database.page_size.bytes())
    }

    fn before_spill(&self) {
        if let Some(companion) = self.doings.companion.get() {
            companion.before_spill();
        }
    }

    /// Moves the open transaction into a file if the frame at `index` is too much for memory.
    fn make_room(&self, index: usize) -> Result<(), Failure> {
        let (options, page_size) = (&self.database.vfs.options, self.database.page_size);
        let bytes = self.bytes_up_to(index);
        if bytes > options.transaction_bytes_max.max(page_size.bytes().into()) {
            return Err(Failure::Refused(Refusal::TooLarge));
        }
        // The first frame stays, so that there is something to move.
        if bytes <= (options.transaction_memory_bytes as u64).max(page_size.bytes().into()) {
            return Ok(());
        }
        let (frames, committed) = (&self.epoch.frames, self.committed());
        let Some(in_memory) = frames.in_memory_before(committed, index)? else {
            return Ok(());
        };
        self.before_spill();
        let owner = Owner::Statement {
            modest_bytes: options.whole_bytes_max,
        };
        let mut spill = Spill::make(&options.temporary_directory, page_size, owner)?;
        spill.extend(&in_memory)?;
        Ok(frames.replace_behind(committed, Some(spill), [])?)
    }

    /// A transaction that is in a file has all its pages, the last one in the frame at `index`.
    fn commit(&self, index: usize, page_count: u32) -> Result<(), Failure> {
        let (frames, options) = (&self.epoch.frames, &self.database.vfs.options);
        let (committed, bytes) = (self.committed(), self.bytes_up_to(index));
        let spill = frames.spill_up_to(index)?;
        // It may have gone back to a savepoint.
        let is_large = bytes > options.transaction_memory_bytes as u64;
        let companion = self.doings.companion.get().filter(|_| is_large);
        let verdict = companion.map_or(Verdict::Whole(Refusal::TooLarge), |companion| {
            let inner = Arc::clone(&self.database);
            companion.before_commit(LargeCommit {
                spill,
                page_count,
                database: Database { inner },
            })
        });
        match verdict {
            Verdict::Sent => {
                let last = u32::try_from(index + 1).map_err(|_| Failure::Broken)?;
                self.doings.sent_up_to.set(Some(last));
                Ok(())
            }
            Verdict::Whole(refusal) if is_large && bytes > options.whole_bytes_max => {
                Err(Failure::Refused(refusal))
            }
            Verdict::Whole(_) => {
                let pages = frames.spill_up_to(index)?.pages(0..usize::MAX)?;
                Ok(frames.replace_behind(committed, None, &pages)?)
            }
            Verdict::Refused(refusal) => Err(Failure::Refused(refusal)),
        }
    }
}
