//! One connection's handle of a WAL file.

use std::cell::Cell;
use std::ffi::c_int;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use rusqlite::ffi;

use crate::activity::Activity;
use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::error::{VfsError, is_disk_full};
use crate::frames::{FrameFault, Part};
use crate::large::{LargeCommit, Refusal, Verdict};
use crate::main_handle::MainHandle;
use crate::schema_version::Cookie;
use crate::spill::Spill;
use crate::unnamed_file::Owner;

/// Why a write has failed.
enum Failure {
    Rejected(Refusal),
    /// The checksum of a page that the transaction replaces is corrupt.
    Corrupt,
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
            return Self::Rejected(Refusal::NoRoom);
        }
        tracing::error!("cannot use the file of a large transaction: {error}");
        Self::Broken
    }
}

/// The handle of a WAL file.
pub(crate) struct WalHandle {
    database: Arc<DatabaseInner>,
    epoch: Arc<Epoch>,
    activity: Rc<Activity>,
    /// The size of the database, set between the writes of the header and the image of a commit's
    /// last frame.
    commits: Cell<Option<u32>>,
    /// Set between the writes of the header and the image of a frame of page 1.
    writes_page_one: Cell<bool>,
}

impl WalHandle {
    /// The handle for the connection of `main`. The two files are opened at different times, but
    /// must belong to the same epoch.
    pub(crate) fn new(main: &MainHandle) -> WalHandle {
        WalHandle {
            database: Arc::clone(&main.database),
            epoch: Arc::clone(&main.epoch),
            activity: Rc::clone(&main.activity),
            commits: Cell::new(None),
            writes_page_one: Cell::new(false),
        }
    }

    /// `xRead`.
    pub(crate) fn read(&self, offset: u64, into: &mut [u8]) -> c_int {
        if !self.activity.reads(&self.epoch) {
            return ffi::SQLITE_IOERR_READ;
        }
        let frames = &self.epoch.frames;
        let visible = self.activity.visible_frames.get();
        let offset = match frames.part(offset, into.len()) {
            // SQLite's index was being cleared, and may have led to an earlier frame of the page.
            Ok(Part::Page(index)) if index < visible as usize => {
                let frame = index as u32 + 1;
                let newest = frames.number(frame).ok();
                let newest = newest.and_then(|number| frames.find(number, visible));
                frames.offset_of(newest.unwrap_or(frame).max(frame))
            }
            _ => offset,
        };
        self.database.read_wal(&self.epoch, offset, into)
    }

    /// `xWrite`.
    pub(crate) fn write(&self, offset: u64, from: &[u8]) -> c_int {
        match self.write_part(offset, from) {
            Ok(()) => ffi::SQLITE_OK,
            Err(Failure::Rejected(refusal)) => {
                self.activity.refusal.replace(Some(refusal));
                ffi::SQLITE_FULL
            }
            Err(Failure::Corrupt) => ffi::SQLITE_IOERR_DATA,
            Err(Failure::Broken) => ffi::SQLITE_IOERR_WRITE,
        }
    }

    fn write_part(&self, offset: u64, from: &[u8]) -> Result<(), Failure> {
        if self.activity.scout_reads.get().is_some() {
            return Err(Failure::Broken);
        }
        let frames = &self.epoch.frames;
        match frames.part(offset, from.len())? {
            Part::WalHeader => Ok(frames.write_wal_header(from)?),
            Part::FrameHeader(index) => {
                let frame = u32::try_from(index + 1).map_err(|_| Failure::Broken)?;
                let (first, last) = self.activity.written_frames.get().unwrap_or((frame, frame));
                (self.activity.written_frames).set(Some((first, last.max(frame))));
                self.spill_if_too_large(index)?;
                let page_count = frames.write_header(self.committed(), index, from)?;
                self.commits.set(page_count);
                (self.writes_page_one).set(from.starts_with(&1_u32.to_be_bytes()));
                Ok(())
            }
            Part::Page(index) => {
                let commits = self.commits.take();
                if !self.activity.writes(&self.epoch) {
                    return Err(Failure::Rejected(Refusal::Stopped));
                }
                commits.map_or(Ok(()), |page_count| self.admit_size(index, page_count))?;
                if self.writes_page_one.take() {
                    self.announce_page_one(index, from)?;
                }
                let slot = frames.write_page(index, from)?;
                if let Some(slot) = &slot {
                    self.before_spill();
                    frames.note_written(index, slot.write(from)?)?;
                }
                let Some(page_count) = commits else {
                    return Ok(());
                };
                self.note_digest_change(index, page_count)?;
                slot.map_or(Ok(()), |_| self.commit(index, page_count))
            }
        }
    }

    /// SQLite holds page 1 in memory throughout a transaction, and so writes it only to commit.
    fn announce_page_one(&self, index: usize, page: &[u8]) -> Result<(), Failure> {
        let frame = u32::try_from(index + 1).map_err(|_| Failure::Broken)?;
        let cookie = Cookie::of_page_one(page);
        (self.epoch.schema).announce(cookie, self.epoch.position(frame));
        self.activity.cookie.set(Some(cookie));
        Ok(())
    }

    /// This is the last moment at which the transaction can wait for the disk, or fail.
    fn note_digest_change(&self, index: usize, page_count: u32) -> Result<(), Failure> {
        let last = u32::try_from(index + 1).map_err(|_| Failure::Broken)?;
        match self.database.digest_change(&self.epoch, last, page_count) {
            Ok(change) => self.activity.digest_change.set(change),
            Err(VfsError::DamagedPage { .. }) => return Err(Failure::Corrupt),
            Err(_) => return Err(Failure::Broken),
        }
        Ok(())
    }

    /// Checks that the open transaction may end with the frame at `index`, and leave the database
    /// with this many pages.
    fn admit_size(&self, index: usize, page_count: u32) -> Result<(), Failure> {
        let new_pages = page_count.saturating_sub(self.epoch.live.index.live_header().page_count());
        let growth_bytes = u64::from(new_pages) * u64::from(self.database.page_size.bytes());
        let companion = self.activity.companion.get();
        let frees_space = || companion.is_some_and(|companion| companion.frees_space());
        let bytes = self.bytes_up_to(index);
        let admitted = (self.database.vfs).admit_commit(bytes, growth_bytes, frees_space);
        admitted.map_err(Failure::Rejected)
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
        if let Some(companion) = self.activity.companion.get() {
            companion.before_spill();
        }
    }

    /// Spills the open transaction to a file if the frame at `index` exceeds the memory limit.
    fn spill_if_too_large(&self, index: usize) -> Result<(), Failure> {
        let (options, page_size) = (&self.database.vfs.options, self.database.page_size);
        let bytes = self.bytes_up_to(index);
        if bytes > options.transaction_bytes_max.max(page_size.bytes().into()) {
            return Err(Failure::Rejected(Refusal::TooLarge));
        }
        // The first frame always stays in memory, so that a spill is never empty.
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
        let mut spill = Spill::create(&options.temporary_directory, page_size, owner)?;
        spill.extend(&in_memory)?;
        Ok(frames.replace_after(committed, Some(spill), [])?)
    }

    /// Commits a spilled transaction whose pages are all written, the last one in the frame at
    /// `index`.
    fn commit(&self, index: usize, page_count: u32) -> Result<(), Failure> {
        let (frames, options) = (&self.epoch.frames, &self.database.vfs.options);
        let (committed, bytes) = (self.committed(), self.bytes_up_to(index));
        let spill = frames.spill_up_to(index)?;
        // It may have shrunk by rolling back to a savepoint.
        let is_large = bytes > options.transaction_memory_bytes as u64;
        let companion = self.activity.companion.get().filter(|_| is_large);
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
                self.activity.sent_up_to.set(Some(last));
                Ok(())
            }
            Verdict::Whole(refusal) if is_large && bytes > options.whole_bytes_max => {
                Err(Failure::Rejected(refusal))
            }
            Verdict::Whole(_) => {
                let pages = frames.spill_up_to(index)?.pages(0..usize::MAX)?;
                Ok(frames.replace_after(committed, None, &pages)?)
            }
            Verdict::Refused(refusal) => Err(Failure::Rejected(refusal)),
        }
    }
}
