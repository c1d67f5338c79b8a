//! An open database: its file, its current epoch, and its committed and captured positions.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use crate::changed_pages::ChangedPages;
use crate::epoch::Epoch;
use crate::error::VfsError;
use crate::frames::{FrameFault, Image};
use crate::header::{CommitPoint, IndexHeader};
use crate::history::History;
use crate::main_file::{self, MainFile};
use crate::page::{Page, PageNumber, PageSize};
use crate::page_pool::PooledPage;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, RwLock};
use crate::unverified::Unverified;
use crate::vfs_state::VfsInner;
use crate::wal_position::WalPosition;
use crate::{lock, read_lock};

/// A database file with an in-memory WAL on top. This is a clonable handle, usable from any thread.
///
/// The name stays in use until the last handle is dropped and the last connection is closed.
#[derive(Clone)]
pub struct Database {
    pub(crate) inner: Arc<DatabaseInner>,
}

/// The state that a database's handles and connections share.
pub(crate) struct DatabaseInner {
    /// Keeps the VFS registered.
    pub(crate) vfs: Arc<VfsInner>,
    pub(crate) name: String,
    pub(crate) page_size: PageSize,
    pub(crate) file: MainFile,
    /// Whether SQL may take WRITE.
    pub(crate) writable: AtomicBool,
    /// Whether something has committed since the last capture; a hint that is read without a lock.
    pub(crate) changed: AtomicBool,
    /// Whether the database was removed, which invalidates all handles. Set while holding
    /// `maintenance` and `history`.
    pub(crate) removed: AtomicBool,
    /// The time until which new read transactions wait. Read without holding any other lock.
    pub(crate) parked_until: Mutex<Option<Instant>>,
    /// Whether `parked_until` is set; a hint that is read without a lock.
    pub(crate) parked: AtomicBool,
    /// Whether a connection is committing to this and other databases. No read transaction begins
    /// meanwhile.
    pub(crate) jointly_committed: AtomicBool,
    /// See [`Database::label`].
    pub(crate) label: AtomicU64,
    /// See [`Database::mark`].
    pub(crate) marked: AtomicBool,
    /// Whether it is among the databases that are [awake](crate::rest).
    pub(crate) is_awake: AtomicBool,
    /// Held during an apply, a rollback, a restart, and the start and end of a checkpoint. Lock
    /// tables are per epoch, so their slots alone would not serialise these operations. The lock
    /// order is this lock, WRITE, `history`, `current`, and then any lock inside an epoch.
    pub(crate) maintenance: Mutex<()>,
    pub(crate) history: Mutex<History>,
    pub(crate) current: RwLock<Arc<Epoch>>,
    /// For the continuous backup. Taken after `history`.
    pub(crate) changed_pages: Mutex<ChangedPages>,
    /// How often SQLite has requested recovery, which should never happen.
    pub(crate) recovery_requests: AtomicU64,
    /// Held while a checkpoint or a repair reads pages of the file and writes them back. Taken
    /// before `maintenance`.
    pub(crate) rewriting: Mutex<()>,
    pub(crate) unverified: Mutex<Unverified>,
    /// The first corrupt page that was read from the file since it was last known to be intact.
    corrupt_page: Mutex<Option<PageNumber>>,
}

impl DatabaseInner {
    /// Opens the file with an empty WAL. Its header is checked unless the page size is given.
    pub(crate) fn open(
        vfs: Arc<VfsInner>,
        directory: &Path,
        name: &str,
        known_page_size: Option<PageSize>,
    ) -> Result<DatabaseInner, VfsError> {
        let file = MainFile::open(directory, name, known_page_size, &vfs.files, &vfs.pages)?;
        let page_size = file.page_size();
        // A power loss during a checkpoint may leave a partial last page. Log replay restores it,
        // like any other page of that checkpoint.
        let page_count = u32::try_from(file.bytes().div_ceil(u64::from(page_size.bytes())))
            .map_err(|_| VfsError::NotADatabase {
                path: directory.join(name),
                reason: "it has more pages than SQLite supports",
            })?
            .max(1);
        let header = IndexHeader::empty(page_size, page_count);
        Ok(DatabaseInner {
            vfs,
            name: name.to_owned(),
            page_size,
            file,
            writable: AtomicBool::new(false),
            changed: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            parked_until: Mutex::new(None),
            parked: AtomicBool::new(false),
            jointly_committed: AtomicBool::new(false),
            label: AtomicU64::new(0),
            marked: AtomicBool::new(false),
            is_awake: AtomicBool::new(false),
            maintenance: Mutex::new(()),
            history: Mutex::new(History::new(header)),
            current: RwLock::new(Arc::new(Epoch::empty(page_size, &header, 1))),
            changed_pages: Mutex::new(ChangedPages::default()),
            recovery_requests: AtomicU64::new(0),
            rewriting: Mutex::new(()),
            unverified: Mutex::default(),
            corrupt_page: Mutex::new(None),
        })
    }

    /// The current epoch.
    pub(crate) fn epoch(&self) -> Arc<Epoch> {
        read_lock(&self.current).clone()
    }

    /// Reads one page of the file like [`MainFile::read_page`], and records any corruption.
    pub(crate) fn read_file_page(
        &self,
        number: PageNumber,
        into: &mut [u8],
    ) -> Result<usize, VfsError> {
        self.file
            .read_page(number, into)
            .inspect_err(|error| self.record_corruption(number, error))
    }

    /// The same, through the shared page cache.
    pub(crate) fn pooled_page(&self, number: PageNumber) -> Result<(PooledPage, usize), VfsError> {
        self.file
            .pooled_page(number)
            .inspect_err(|error| self.record_corruption(number, error))
    }

    /// Records a page if the error shows that it is corrupt. The first such page is logged and
    /// reported.
    pub(crate) fn record_corruption(&self, number: PageNumber, error: &VfsError) {
        if !main_file::is_corruption(error) {
            return;
        }
        let mut corrupt_page = lock(&self.corrupt_page);
        if corrupt_page.is_none() {
            *corrupt_page = Some(number);
            drop(corrupt_page);
            tracing::error!("the database {} has failed: {error}", self.name);
            lock(&self.vfs.corrupt).push(self.label.load(Ordering::Relaxed));
        }
    }

    /// Clears the recorded corruption, so that the next corrupt page is reported again.
    pub(crate) fn clear_corruption(&self) {
        *lock(&self.corrupt_page) = None;
    }

    /// Fails if the database was removed. The caller holds `maintenance` or `history`.
    pub(crate) fn require_present(&self) -> Result<(), VfsError> {
        if self.removed.load(Ordering::Acquire) {
            Err(VfsError::Removed {
                name: self.name.clone(),
            })
        } else {
            Ok(())
        }
    }

    /// Resolves `point` to its current position. Fails unless it is part of the history.
    pub(crate) fn require(
        &self,
        history: &History,
        point: &CommitPoint,
    ) -> Result<CommitPoint, VfsError> {
        self.require_present()?;
        history
            .resolve(point)
            .ok_or_else(|| VfsError::UnknownCommitPoint {
                name: self.name.clone(),
                position: point.position,
            })
    }

    /// Each of `ends` as it is resolved, and as it was given, except for those that a restart of
    /// the WAL has removed. Fails if one was rolled back.
    pub(crate) fn require_ends<'a>(
        &self,
        history: &History,
        ends: &'a [CommitPoint],
    ) -> Result<Vec<(CommitPoint, &'a CommitPoint)>, VfsError> {
        self.require_present()?;
        ends.iter()
            .filter(|end| !history.is_before_restart(end))
            .map(|end| Ok((self.require(history, end)?, end)))
            .collect()
    }

    /// Fails if the file may already hold pages that are newer than the commit `point`, or pruning
    /// has passed it.
    pub(crate) fn require_readable(
        &self,
        epoch: &Epoch,
        point: &CommitPoint,
    ) -> Result<(), VfsError> {
        let backfilled = epoch.oldest_readable_frame();
        if point.position.frame < backfilled {
            Err(VfsError::SnapshotTooOld {
                name: self.name.clone(),
                position: point.position,
                backfilled,
            })
        } else {
            Ok(())
        }
    }

    /// Wraps an error from reading the spill file of a large transaction.
    pub(crate) fn unreadable_spill(&self, error: std::io::Error) -> VfsError {
        let directory = &self.vfs.options.temporary_directory;
        VfsError::io("read a large transaction in", directory, error)
    }

    /// Loads the images of frames, some of which may have to be read from disk.
    pub(crate) fn load(
        &self,
        epoch: &Epoch,
        images: Vec<(PageNumber, Image)>,
    ) -> Result<Vec<(PageNumber, Page)>, VfsError> {
        let load = |(number, image)| Ok((number, self.load_one(epoch, number, image)?));
        images.into_iter().map(load).collect()
    }

    /// The same for one frame.
    pub(crate) fn load_one(
        &self,
        epoch: &Epoch,
        number: PageNumber,
        image: Image,
    ) -> Result<Page, VfsError> {
        match image {
            Image::InMemory(page) => Ok(page),
            Image::Spilled(slot) => {
                (slot.page(self.page_size)).map_err(|error| self.unreadable_spill(error))
            }
            Image::Checkpointed => {
                let mut read = Ok(0);
                let page = Page::build(self.page_size, |into| {
                    read = self.read_file_page(number, into);
                });
                read.map(|_| page)
            }
            Image::Patched(base, patches) => self.read_patched(epoch, number, (&base, &patches)),
        }
    }

    /// Page 1 as of frame `max_frame`, or of the horizon if that is later.
    pub(crate) fn page_one(&self, epoch: &Epoch, max_frame: u32) -> Result<Page, VfsError> {
        let image = epoch.frames.newest_image(PageNumber(1), max_frame);
        self.load_one(
            epoch,
            PageNumber(1),
            image.map_err(|fault| self.ended(fault))?,
        )
    }

    /// The error for a frame store that could not return frames of its own history.
    pub(crate) fn ended(&self, _fault: FrameFault) -> VfsError {
        match self.require_present() {
            Err(removed) => removed,
            Ok(()) => VfsError::RolledBack {
                name: self.name.clone(),
            },
        }
    }
}

impl Database {
    /// The name under which it was opened.
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// The size of its pages.
    pub fn page_size(&self) -> PageSize {
        self.inner.page_size
    }

    /// Sets whether SQL may take the write lock, as on a leader. The default is false, and SQLite's
    /// writers then get `SQLITE_BUSY`. (`SQLITE_READONLY` would also be returned to a reader that
    /// finds a header in the middle of a change.) A transaction that already has the lock keeps it.
    pub fn set_writable(&self, writable: bool) {
        self.inner.writable.store(writable, Ordering::Release);
    }

    /// Another open database of the same [`crate::Vfs`], by its name.
    pub fn sibling(&self, name: &str) -> Option<Database> {
        let inner = self.inner.vfs.find(name)?;
        Some(Database { inner })
    }

    /// A number of the caller's choice, by which it identifies the database of a connection
    /// ([`crate::schema_database`]). Initially 0.
    pub fn label(&self) -> u64 {
        self.inner.label.load(Ordering::Relaxed)
    }

    /// Sets the number that [`Database::label`] returns, for all handles.
    pub fn set_label(&self, label: u64) {
        self.inner.label.store(label, Ordering::Relaxed);
    }

    /// Sets a flag for the caller's own use, for all handles and for as long as the database is
    /// open.
    pub fn mark(&self) {
        self.inner.marked.store(true, Ordering::Release);
    }

    /// Whether [`Database::mark`] was called.
    pub fn is_marked(&self) -> bool {
        self.inner.marked.load(Ordering::Acquire)
    }

    /// The last commit, made by SQL or applied, whether captured or not.
    pub fn commit_point(&self) -> CommitPoint {
        lock(&self.inner.history).commit_point()
    }

    /// The position of the last commit that was captured, applied or rolled back to.
    pub fn captured_position(&self) -> WalPosition {
        lock(&self.inner.history).captured_position()
    }

    /// Whether a past state is pinned. Checkpoints do not pass it meanwhile.
    pub fn is_pinned(&self) -> bool {
        lock(&self.inner.history).oldest_pin().is_some()
    }

    /// The number of committed frames in the WAL.
    pub fn wal_frames(&self) -> u32 {
        lock(&self.inner.history).committed.max_frame()
    }

    /// The memory that the images and patches of the WAL take, in bytes, uncommitted ones included.
    /// Images that were captured are shared and so counted once.
    pub fn wal_bytes(&self) -> u64 {
        self.inner.epoch().frames.resident_bytes()
    }

    /// The bytes that an open write transaction has put into the WAL; `None` if there is none.
    pub fn uncommitted_bytes(&self) -> Option<u64> {
        let epoch = self.inner.epoch();
        let committed = epoch.live.index.live_max_frame() as usize;
        let frames = epoch.frames.length().saturating_sub(committed) as u64;
        let is_open = epoch.live.locks.is_written();
        is_open.then(|| frames * u64::from(self.page_size().bytes()))
    }

    /// How often SQLite has requested WAL recovery, which is always rejected. Any value above 0
    /// indicates a bug in this crate: please report it.
    pub fn recovery_requests(&self) -> u64 {
        self.inner.recovery_requests.load(Ordering::Relaxed)
    }

    /// The first corrupt page that was read from the file since it was opened or last repaired
    /// ([`Database::forget_damage`]); `None` if all pages read were intact. Reading a corrupt page
    /// fails with [`VfsError::DamagedPage`], or with `SQLITE_IOERR_DATA` in SQL. Other operations
    /// continue.
    pub fn damage(&self) -> Option<PageNumber> {
        *lock(&self.inner.corrupt_page)
    }

    /// Records that a caller that reads the file directly, bypassing SQLite, failed at `offset`.
    /// Only a disk error (`EIO`) counts as corruption.
    pub fn note_unreadable(&self, offset: u64, error: std::io::Error) {
        let before = offset / u64::from(self.page_size().bytes());
        let number = PageNumber(u32::try_from(before).unwrap_or(u32::MAX - 1) + 1);
        let error = VfsError::io("read", Path::new(self.name()), error);
        self.inner.record_corruption(number, &error);
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let point = self.commit_point();
        formatter
            .debug_struct("Database")
            .field("name", &self.inner.name)
            .field("page_size", &self.inner.page_size.bytes())
            .field("position", &point.position)
            .field("page_count", &point.page_count())
            .finish()
    }
}
