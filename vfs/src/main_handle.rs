//! One connection's handle of a main database file: its reads, its shared memory, its locks.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::rc::Rc;
use std::sync::Arc;

use rusqlite::ffi;

use crate::activity::Activity;
use crate::database::DatabaseInner;
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::locks::{CHECKPOINT, READ_FIRST, RECOVER, SLOTS, WRITE, WritePurpose};
use crate::page::{Page, PageNumber};
use crate::page_pool::PooledPage;
use crate::sync::atomic::Ordering;
use crate::view::{View, ViewKind};
use crate::wal_index::{REGION_BYTES, empty_region_address};
use crate::wal_position::WalPosition;

/// The maximum number of regions of an index: enough for 2^32 frames.
const REGIONS_MAX: usize = 1 << 20;

/// A handle belongs to one connection, which one thread uses at a time. It stays in the epoch that
/// it was opened in.
pub(crate) struct MainHandle {
    pub(crate) database: Arc<DatabaseInner>,
    pub(crate) epoch: Arc<Epoch>,
    kind: Cell<ViewKind>,
    /// Whether SQLite has mapped the index of that view.
    is_mapped: Cell<bool>,
    /// Whether it is a [scout](crate::scout) that is running, and so may take WRITE.
    pub(crate) is_scouting: Cell<bool>,
    /// The slots that this handle holds shared, and those that it holds exclusively; one bit per
    /// slot.
    shared: Cell<u8>,
    exclusive: Cell<u8>,
    snapshot: Cell<Option<WalPosition>>,
    /// The snapshot in which the connection has last checked its cached schema.
    pub(crate) schema_checked_at: Cell<Option<WalPosition>>,
    /// Whether the open read transaction must not become a write transaction.
    pub(crate) is_outdated: Cell<bool>,
    /// Shared with the WAL handle of the same connection.
    pub(crate) activity: Rc<Activity>,
}

impl MainHandle {
    /// A handle in the current epoch.
    pub(crate) fn new(database: Arc<DatabaseInner>, kind: ViewKind) -> MainHandle {
        let epoch = database.epoch();
        database.note_awake();
        MainHandle {
            database,
            epoch,
            kind: Cell::new(kind),
            is_mapped: Cell::new(false),
            is_scouting: Cell::new(false),
            shared: Cell::new(0),
            exclusive: Cell::new(0),
            snapshot: Cell::new(None),
            schema_checked_at: Cell::new(None),
            is_outdated: Cell::new(false),
            activity: Rc::default(),
        }
    }

    fn view(&self) -> &View {
        self.epoch.view(self.kind.get())
    }

    /// Makes it a [scout](crate::scout). Returns false if it has already used its view.
    pub(crate) fn make_scout(&self) -> bool {
        let is_unused = !self.is_mapped.get();
        if is_unused {
            self.kind.set(ViewKind::Committed);
            self.activity.scout_reads.set(Some(u32::MAX));
        }
        is_unused
    }

    /// The last snapshot that was granted, if any.
    pub(crate) fn snapshot(&self) -> Option<WalPosition> {
        self.snapshot.get()
    }

    /// The snapshot of the read transaction that is open now.
    pub(crate) fn held_snapshot(&self) -> Option<WalPosition> {
        match self.shared.get() >> READ_FIRST {
            0 => None,
            _ => self.snapshot.get(),
        }
    }

    /// The last commit in its view.
    fn newest_position(&self) -> WalPosition {
        self.epoch.position(self.view().index.live_max_frame())
    }

    /// The snapshot that a read would have now.
    pub(crate) fn visible_position(&self) -> WalPosition {
        (self.held_snapshot()).unwrap_or_else(|| self.newest_position())
    }

    /// Sets its last snapshot back to that of its schema.
    pub(crate) fn forget_reads(&self) {
        if self.held_snapshot().is_none() {
            self.snapshot.set(self.schema_checked_at.get());
        }
    }

    /// Whether this handle holds WRITE.
    pub(crate) fn holds_write_lock(&self) -> bool {
        self.exclusive.get() & 1 << WRITE != 0
    }

    /// The page, if a read covers exactly one.
    fn page_at(&self, offset: u64, bytes: usize) -> Option<PageNumber> {
        let page_bytes = self.database.page_size.as_usize();
        let is_page = bytes == page_bytes && offset.is_multiple_of(page_bytes as u64);
        let number = u32::try_from(offset / page_bytes as u64 + 1).ok();
        number.filter(|_| is_page).map(PageNumber)
    }

    /// The frame that has a page in the snapshot of the open read transaction.
    fn frame_of(&self, number: PageNumber) -> Option<u32> {
        self.held_snapshot()?;
        (self.epoch.frames).find(number, self.activity.visible_frames.get())
    }

    /// `xRead`. SQLite's index has no committed frames, so it requests their pages here too.
    pub(crate) fn read(&self, offset: u64, into: &mut [u8]) -> c_int {
        if !self.activity.reads(&self.epoch) {
            return ffi::SQLITE_IOERR_READ;
        }
        if let Some(code) = self.read_frame(offset, into) {
            return code;
        }
        let found = self.read_file(offset, into);
        // Checked after the read, because the file may change as soon as the epoch has ended.
        if self.epoch.is_dead() {
            return ffi::SQLITE_IOERR_READ;
        }
        match found {
            Ok(count) if count == into.len() => ffi::SQLITE_OK,
            Ok(_) => ffi::SQLITE_IOERR_SHORT_READ,
            Err(VfsError::DamagedPage { .. }) => ffi::SQLITE_IOERR_DATA,
            Err(_) => ffi::SQLITE_IOERR_READ,
        }
    }

    /// Reads from the start of a page, if the snapshot has a frame of it. Older versions of SQLite
    /// read only the used part of an overflow page.
    fn read_frame(&self, offset: u64, into: &mut [u8]) -> Option<c_int> {
        let page_bytes = self.database.page_size.as_usize();
        let frame = self.frame_of(self.page_at(offset, page_bytes.max(into.len()))?)?;
        let offset = self.epoch.frames.offset_of(frame);
        if into.len() == page_bytes {
            return Some(self.database.read_wal(&self.epoch, offset, into));
        }
        let mut page = vec![0; page_bytes];
        let code = self.database.read_wal(&self.epoch, offset, &mut page);
        into.copy_from_slice(&page[..into.len()]);
        Some(code)
    }

    /// `xFetch`: a cached page of the file, which read-only connections use in place. `None` makes
    /// SQLite read the page instead, which also reports any error.
    pub(crate) fn fetch(&self, offset: u64, bytes: usize) -> Option<PooledPage> {
        let number = self.page_at(offset, bytes)?;
        // SQLite asks before each use of a page, so this must not search for an earlier frame.
        let has_frame = || self.epoch.frames.find(number, u32::MAX).is_some();
        if self.kind.get() != ViewKind::Committed || has_frame() {
            return None;
        }
        let (page, count) = self.database.pooled_page(number).ok()?;
        // The epoch is checked afterwards, as in `read`.
        (count == bytes && !self.epoch.is_dead()).then_some(page)
    }

    /// Reads from the file, verifying whole pages. Returns how many bytes the file had.
    fn read_file(&self, offset: u64, into: &mut [u8]) -> Result<usize, VfsError> {
        let database = &*self.database;
        let page_bytes = database.page_size.as_usize();
        let within = offset % page_bytes as u64;
        let number = u32::try_from(offset / page_bytes as u64 + 1).unwrap_or(u32::MAX);
        if within == 0 && into.len() == page_bytes {
            let (page, count) = database.pooled_page(PageNumber(number))?;
            into.copy_from_slice(page.content());
            return Ok(count);
        }
        // A part of a page, such as the header when SQLite opens the file.
        let mut page = vec![0; page_bytes];
        let found = match database.file.read_page(PageNumber(number), &mut page) {
            // It reads the file even if the WAL has a newer page 1, as it has after a power loss
            // has torn that page in the file.
            Err(error @ VfsError::DamagedPage { .. }) => {
                let newest = (number == 1).then(|| self.newest_page_one()).flatten();
                let Some(newest) = newest else {
                    database.record_corruption(PageNumber(number), &error);
                    return Err(error);
                };
                page.copy_from_slice(&newest);
                page_bytes
            }
            Err(error) => {
                database.record_corruption(PageNumber(number), &error);
                return Err(error);
            }
            Ok(found) => found,
        };
        let within = within as usize;
        let count = into.len().min(page_bytes - within);
        into[..count].copy_from_slice(&page[within..within + count]);
        into[count..].fill(0);
        Ok(found.saturating_sub(within).min(count))
    }

    /// Page 1 as of the last commit, if it is intact.
    fn newest_page_one(&self) -> Option<Page> {
        let max_frame = self.view().index.live_max_frame();
        self.database.page_one(&self.epoch, max_frame).ok()
    }

    /// `xShmMap`. Every region exists, since SQLite expects one for each committed frame.
    pub(crate) fn map(&self, region: c_int, bytes: c_int) -> Result<*mut c_void, c_int> {
        let region = usize::try_from(region).unwrap_or(REGIONS_MAX);
        if self.epoch.is_dead() || region >= REGIONS_MAX || bytes != REGION_BYTES as c_int {
            return Err(ffi::SQLITE_IOERR_SHMMAP);
        }
        self.is_mapped.set(true);
        Ok(match self.kind.get() {
            ViewKind::Committed if region > 0 => empty_region_address(),
            _ => self.view().index.region_address(region),
        })
    }

    /// `xShmLock`. Unlocking always succeeds, even in an epoch that has ended.
    pub(crate) fn lock(&self, offset: c_int, count: c_int, flags: c_int) -> c_int {
        let (Ok(first), Ok(count)) = (usize::try_from(offset), usize::try_from(count)) else {
            return ffi::SQLITE_IOERR_SHMLOCK;
        };
        if count == 0 || first >= SLOTS || count > SLOTS - first {
            return ffi::SQLITE_IOERR_SHMLOCK;
        }
        let shared = flags & ffi::SQLITE_SHM_SHARED != 0;
        if flags & ffi::SQLITE_SHM_UNLOCK != 0 {
            let mask = (((1u32 << count) - 1) << first) as u8;
            if shared {
                self.release_shared(mask);
            } else {
                self.release_exclusive(mask);
            }
            return ffi::SQLITE_OK;
        }
        if self.epoch.is_dead() {
            return ffi::SQLITE_IOERR_SHMLOCK;
        }
        if shared {
            self.lock_shared(first)
        } else {
            self.lock_exclusive(first, count)
        }
    }

    fn lock_shared(&self, slot: usize) -> c_int {
        let (bit, frames_before) = (1 << slot, self.view().index.live_max_frame());
        if self.shared.get() & bit == 0 {
            if slot >= READ_FIRST && !self.holds_write_lock() {
                // A read transaction begins. (A writer also takes a read slot, when its first frame
                // makes it leave READ(0), but it must not wait while it holds WRITE.)
                self.activity.begin();
                self.is_outdated.set(false);
                self.database.wait_while_parked();
                let is_live = self.kind.get() == ViewKind::Live;
                if is_live && self.database.jointly_committed.load(Ordering::SeqCst) {
                    // SQLite rereads the header and retries after a short delay.
                    return ffi::SQLITE_BUSY;
                }
            }
            if !self.view().locks.take_shared(slot) {
                return ffi::SQLITE_BUSY;
            }
            self.shared.set(self.shared.get() | bit);
        }
        if slot >= READ_FIRST {
            // SQLite next compares the live header with the one that it read earlier. If they are
            // equal, the header was live throughout, so this is its snapshot. If not, SQLite
            // retries. The WAL cannot restart between reading the two numbers, because a restart
            // needs this slot.
            let position = self.newest_position();
            self.snapshot.set(Some(position));
            // Either number may be that of a joint commit that is undone before SQLite compares.
            (self.activity.visible_frames).set(position.frame.min(frames_before));
        }
        ffi::SQLITE_OK
    }

    fn lock_exclusive(&self, first: usize, count: usize) -> c_int {
        if (first..first + count).contains(&RECOVER) {
            // There is nothing to recover from. The request can only mean that a header is corrupt.
            self.database
                .recovery_requests
                .fetch_add(1, Ordering::Relaxed);
            return ffi::SQLITE_IOERR_SHMLOCK;
        }
        // SQLite's own checkpoint would count frames as checkpointed that it never wrote. It locks
        // several slots together only to restart the WAL, which the VFS must do itself.
        if count > 1 || first == CHECKPOINT {
            return ffi::SQLITE_BUSY;
        }
        let taken = match first {
            WRITE => {
                // SQLite begins every write transaction from within a read transaction.
                let purpose = match self.shared.get() >> READ_FIRST {
                    0 => WritePurpose::Header,
                    _ if self.is_outdated.get() => return ffi::SQLITE_BUSY_SNAPSHOT,
                    _ => WritePurpose::Transaction,
                };
                let may_write = || match self.kind.get() {
                    ViewKind::Live => self.database.writable.load(Ordering::Acquire),
                    ViewKind::Committed => self.is_scouting.get(),
                };
                self.view().locks.take_write_for_sql(may_write, purpose)
            }
            _ => self.view().locks.take_exclusive(first),
        };
        if !taken {
            return ffi::SQLITE_BUSY;
        }
        self.exclusive.set(self.exclusive.get() | 1 << first);
        if first == WRITE {
            self.activity.refusal.take();
        }
        ffi::SQLITE_OK
    }

    fn release_shared(&self, mask: u8) {
        let held = self.shared.get() & mask;
        self.shared.set(self.shared.get() & !held);
        for slot in (0..SLOTS).filter(|slot| held & 1 << slot != 0) {
            self.view().locks.release_shared(slot);
        }
    }

    fn release_exclusive(&self, mask: u8) {
        let held = self.exclusive.get() & mask;
        self.exclusive.set(self.exclusive.get() & !held);
        if held & 1 << WRITE != 0 && self.kind.get() == ViewKind::Live {
            self.database
                .note_write_released(&self.epoch, &self.activity);
        }
        for slot in (0..SLOTS).filter(|slot| held & 1 << slot != 0) {
            self.view().locks.release_exclusive(slot);
        }
    }

    /// `xShmUnmap`, and a close without it: no slot outlives its handle.
    pub(crate) fn release_all(&self) {
        self.release_exclusive(u8::MAX);
        self.release_shared(u8::MAX);
    }
}

impl Drop for MainHandle {
    fn drop(&mut self) {
        self.release_all();
    }
}
