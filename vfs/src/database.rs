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
use crate::vfs_state::VfsInner;
use crate::wal_position::WalPosition;
use crate::{lock, read_lock};

/// A database file with an in-memory WAL above it. A clonable handle, usable from any thread.
///
/// The name stays taken until the last handle and the last connection are gone.
#[derive(Clone)]
pub struct Database {
    pub(crate) inner: Arc<DatabaseInner>,
}

/// What the handles of a database and its connections share.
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
    /// Whether the name was given away. Every handle is dead then. Set under `acts` and `history`.
    pub(crate) removed: AtomicBool,
    /// Until when new read transactions wait. Read under no other lock.
    pub(crate) parked_until: Mutex<Option<Instant>>,
    /// Whether there is something to read in `parked_until`; a hint that is read without a lock.
    pub(crate) parked: AtomicBool,
    /// Whether a connection is committing here and in other databases: no read transaction begins.
    pub(crate) jointly_committed: AtomicBool,
    /// What its user calls it: see [`Database::label`].
    pub(crate) label: AtomicU64,
    /// See [`Database::mark`].
    pub(crate) marked: AtomicBool,
    /// Held through an apply, a roll-back, a restart, and the begin and the end of a backfill. Lock
    /// tables are per epoch, so their slots alone would not keep two of them apart. It is taken
    /// before WRITE, that before `history`, that before `current`, that before any lock inside an
    /// epoch.
    pub(crate) acts: Mutex<()>,
    pub(crate) history: Mutex<History>,
    pub(crate) current: RwLock<Arc<Epoch>>,
    /// For the continuous backup. Taken after `history`.
    pub(crate) changed_pages: Mutex<ChangedPages>,
    /// How often SQLite asked for recovery, which it never should.
    pub(crate) recovery_requests: AtomicU64,
    /// The first damaged page that was read from the file since it was last known to be right.
    damage: Mutex<Option<PageNumber>>,
}

impl DatabaseInner {
    /// Opens the file and puts an empty WAL above it. The file is looked at unless its page size is
    /// given.
    pub(crate) fn open(
        vfs: Arc<VfsInner>,
        directory: &Path,
        name: &str,
        known_page_size: Option<PageSize>,
    ) -> Result<DatabaseInner, VfsError> {
        let file = MainFile::open(directory, name, known_page_size, Arc::clone(&vfs.pages))?;
        let page_size = file.page_size();
        // A power loss in the middle of a backfill may leave a part of the last page, which the
        // replay of the log completes, as it does any other page of that backfill.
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
            acts: Mutex::new(()),
            history: Mutex::new(History::new(header)),
            current: RwLock::new(Arc::new(Epoch::first(page_size, &header))),
            changed_pages: Mutex::new(ChangedPages::default()),
            recovery_requests: AtomicU64::new(0),
            damage: Mutex::new(None),
        })
    }

    /// The epoch that lives now.
    pub(crate) fn epoch(&self) -> Arc<Epoch> {
        read_lock(&self.current).clone()
    }

    /// Reads one page of the file, as [`MainFile::read_page`] does, and takes note of damage.
    pub(crate) fn read_file_page(
        &self,
        number: PageNumber,
        into: &mut [u8],
    ) -> Result<usize, VfsError> {
        self.file
            .read_page(number, into)
            .inspect_err(|error| self.note_damage(number, error))
    }

    /// The same for one that others may have read lately.
    pub(crate) fn pooled_page(&self, number: PageNumber) -> Result<(PooledPage, usize), VfsError> {
        self.file
            .pooled_page(number)
            .inspect_err(|error| self.note_damage(number, error))
    }

    /// Takes note of a page that could not be read because it is damaged, and says so loudly if it
    /// is the first one.
    pub(crate) fn note_damage(&self, number: PageNumber, error: &VfsError) {
        if !main_file::is_damage(error) {
            return;
        }
        let mut damage = lock(&self.damage);
        if damage.is_none() {
            *damage = Some(number);
            drop(damage);
            tracing::error!("the database {} has failed: {error}", self.name);
            lock(&self.vfs.damaged).push(self.label.load(Ordering::Relaxed));
        }
    }

    /// Damage is told anew from now on.
    pub(crate) fn forget_damage(&self) {
        *lock(&self.damage) = None;
    }

    /// Fails if the name was given away. To be asked under `acts` or `history`.
    pub(crate) fn require_present(&self) -> Result<(), VfsError> {
        match self.removed.load(Ordering::Acquire) {
            true => Err(VfsError::Removed {
                name: self.name.clone(),
            }),
            false => Ok(()),
        }
    }

    /// What `point` is called today; fails unless it is part of the history.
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

    /// The last frame of each of `ends`, except for those before the last restart of the WAL. Fails
    /// if one was rolled back.
    pub(crate) fn require_ends<'a>(
        &self,
        history: &History,
        ends: &'a [CommitPoint],
    ) -> Result<Vec<(u32, &'a CommitPoint)>, VfsError> {
        self.require_present()?;
        ends.iter()
            .filter(|end| !history.is_before_restart(end.position))
            .map(|end| Ok((self.require(history, end)?.position.frame, end)))
            .collect()
    }

    /// Fails if the file may already hold pages that are newer than the commit `point`, or pruning
    /// has passed it.
    pub(crate) fn require_above_backfill(
        &self,
        epoch: &Epoch,
        point: &CommitPoint,
    ) -> Result<(), VfsError> {
        let backfilled = epoch.oldest_readable_frame();
        match point.position.frame < backfilled {
            true => Err(VfsError::SnapshotTooOld {
                name: self.name.clone(),
                position: point.position,
                backfilled,
            }),
            false => Ok(()),
        }
    }

    /// What the system has said of the file of a large transaction.
    pub(crate) fn unreadable_spill(&self, error: std::io::Error) -> VfsError {
        let directory = &self.vfs.options.temporary_directory;
        VfsError::io("read a large transaction in", directory, error)
    }

    /// Images of frames, of which some may have to come from the disk.
    pub(crate) fn load(
        &self,
        images: Vec<(PageNumber, Image)>,
    ) -> Result<Vec<(PageNumber, Page)>, VfsError> {
        let load = |(number, image): (_, Image)| Ok((number, image.load(self.page_size)?));
        let pages = images.into_iter().map(load).collect::<Result<_, _>>();
        pages.map_err(|error| self.unreadable_spill(error))
    }

    /// Page 1 as of frame `max_frame` (or of the horizon, if that is later), if it is in the WAL.
    pub(crate) fn page_one_in(
        &self,
        epoch: &Epoch,
        max_frame: u32,
    ) -> Result<Option<Page>, VfsError> {
        let image = epoch.frames.newest_image(PageNumber(1), max_frame);
        let image = image.map_err(|fault| self.ended(fault))?;
        let page = image.map(|image| image.load(self.page_size)).transpose();
        page.map_err(|error| self.unreadable_spill(error))
    }

    /// The fault of a frame store that was asked for frames of its own history.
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
    /// The name that it was opened by.
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// The size of its pages.
    pub fn page_size(&self) -> PageSize {
        self.inner.page_size
    }

    /// Says whether SQL may take the write lock, as on a leader. It may not at first. When it may
    /// not, SQLite's writers get `SQLITE_BUSY` (never `SQLITE_READONLY`, which a reader that meets
    /// a header in the middle of a change would get too). A transaction that has the lock keeps it.
    pub fn set_writable(&self, writable: bool) {
        self.inner.writable.store(writable, Ordering::Release);
    }

    /// Another open database of the same [`crate::Vfs`], by its name.
    pub fn sibling(&self, name: &str) -> Option<Database> {
        let inner = self.inner.vfs.find(name)?;
        Some(Database { inner })
    }

    /// A number of the user's own, by which it knows the database that it finds behind a connection
    /// ([`crate::schema_database`]); 0 at first.
    pub fn label(&self) -> u64 {
        self.inner.label.load(Ordering::Relaxed)
    }

    /// Sets the number that [`Database::label`] gives, for all handles.
    pub fn set_label(&self, label: u64) {
        self.inner.label.store(label, Ordering::Relaxed);
    }

    /// Sets a flag of the user's own, for all handles and for as long as the database is open.
    pub fn mark(&self) {
        self.inner.marked.store(true, Ordering::Release);
    }

    /// Whether [`Database::mark`] was called.
    pub fn is_marked(&self) -> bool {
        self.inner.marked.load(Ordering::Acquire)
    }

    /// The last commit, of SQL or applied, whether captured or not.
    pub fn commit_point(&self) -> CommitPoint {
        lock(&self.inner.history).commit_point()
    }

    /// Where the last commit ends that was captured, applied or rolled back to.
    pub fn captured_position(&self) -> WalPosition {
        lock(&self.inner.history).captured_position()
    }

    /// Whether somebody reads a past state, at or below which backfills stay meanwhile.
    pub fn is_pinned(&self) -> bool {
        lock(&self.inner.history).oldest_pin().is_some()
    }

    /// The number of committed frames in the WAL.
    pub fn wal_frames(&self) -> u32 {
        lock(&self.inner.history).committed.max_frame()
    }

    /// The memory that the page images of the WAL take, in bytes, uncommitted ones included. Images
    /// that were captured are shared and so counted once.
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

    /// How often SQLite asked to run recovery. It was refused; more than 0 is a defect of this
    /// crate, to be reported.
    pub fn recovery_requests(&self) -> u64 {
        self.inner.recovery_requests.load(Ordering::Relaxed)
    }

    /// The first damaged page that was read from the file since it was opened, or last repaired
    /// ([`Database::forget_damage`]); None as long as every page was what had been written. What
    /// reads a damaged page fails with [`VfsError::DamagedPage`], in SQL with `SQLITE_IOERR_DATA`;
    /// everything else goes on.
    pub fn damage(&self) -> Option<PageNumber> {
        *lock(&self.inner.damage)
    }

    /// Takes note that the file could not be read from `offset` on by somebody who reads it past
    /// SQLite. Only an error of the disk counts as damage.
    pub fn note_unreadable(&self, offset: u64, error: std::io::Error) {
        let before = offset / u64::from(self.page_size().bytes());
        let number = PageNumber(u32::try_from(before).unwrap_or(u32::MAX - 1) + 1);
        let error = VfsError::io("read", Path::new(self.name()), error);
        self.inner.note_damage(number, &error);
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
