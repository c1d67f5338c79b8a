//! Prepares the log's next segment, and disposes of compacted ones.
//!
//! The next segment is a compacted one if there is any. Otherwise it is a new file, which is filled
//! with zeros as the current segment is used: commits have priority on the disk, and an idle node
//! writes nothing. On a full disk it is a [reserved](super::reserved_space) file. Without any of
//! these, the log waits until compaction or another process frees space.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::StorageError;
use super::direct_file::DirectFile;
use super::reserved_space::{self, ReservedSpace};
use super::segment::{self, path_in, rename_off_thread, sync_names, unfinished_path_in};
use ringlite_runtime::executor::{self, DmaBuffer, Signal};
use ringlite_vfs::is_disk_full;

/// Zeros are written in slices of this size, so that they delay commits only briefly.
const ZERO_SLICE_BYTES: u64 = 256 << 10;
/// How many compacted segments are kept for reuse. Compaction frees several at a time.
const OLD_SEGMENTS_MAX: usize = 16;
/// The limit while the log is busy. A segment that is removed then has to be replaced soon, and
/// zero-filling the new one writes as many bytes as its records.
const BUSY_OLD_SEGMENTS_MAX: usize = 64;
/// The log counts as busy for this long after it has taken a segment.
const BUSY_FOR: Duration = Duration::from_secs(60);
/// The pause between two removals. Discarding many blocks at once, as a file system that is mounted
/// with `discard` does, stalls the log for a tenth of a second.
const REMOVAL_PAUSE: Duration = Duration::from_millis(10);
/// The pause between two attempts to get a segment on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(50);
/// The pause after an attempt to replenish the reserved space.
const REPLENISH_PAUSE: Duration = Duration::from_secs(1);

/// A segment without records of its current number.
pub(super) struct FreshSegment {
    pub(super) number: u64,
    pub(super) file: DirectFile,
}

/// Has the next segment ready when three quarters of the current one are used.
pub(super) struct SegmentSupply(Rc<Supply>);

struct Supply {
    directory: PathBuf,
    segment_bytes: u64,
    reserved: ReservedSpace,
    /// Whether reserved files may be missing: after a start, or a time with little free space.
    needs_replenishing: Cell<bool>,
    /// Raised when they may be missing and there is space for them.
    replenishes: Signal,
    /// The disk space that `old` may take.
    budget_bytes: Cell<u64>,
    /// The numbers of the segments that wait for reuse.
    old: RefCell<VecDeque<u64>>,
    /// The numbers of those that cannot be reused.
    useless: RefCell<VecDeque<u64>>,
    /// Raised when there may be something to remove.
    removes: Signal,
    ready: RefCell<Option<Result<FreshSegment, StorageError>>>,
    /// Whether the last attempt to prepare a segment has found the disk full, and no segment has
    /// been recycled since.
    is_disk_full: Cell<bool>,
    /// Whether a write waits for space.
    is_write_stalled: Cell<bool>,
    /// Raised after each attempt.
    attempted: Signal,
    /// Raised when the ready segment was taken.
    taken: Signal,
    taken_at: Cell<Instant>,
    /// How much of the next segment is zeroed, and how much should be by now.
    zeroed: Cell<u64>,
    due: Cell<u64>,
    /// Raised when more is due than is zeroed, or there is an old segment.
    wanted: Signal,
}

impl SegmentSupply {
    /// Starts to prepare segments, numbered from `first`.
    pub(super) fn start(
        directory: PathBuf,
        reserved: ReservedSpace,
        first: u64,
        segment_bytes: u64,
    ) -> Self {
        let supply = Rc::new(Supply {
            directory,
            segment_bytes,
            reserved,
            needs_replenishing: Cell::new(true),
            replenishes: Signal::default(),
            budget_bytes: Cell::new(u64::MAX),
            old: RefCell::default(),
            useless: RefCell::default(),
            removes: Signal::default(),
            ready: RefCell::default(),
            is_disk_full: Cell::new(false),
            is_write_stalled: Cell::new(false),
            attempted: Signal::default(),
            taken: Signal::default(),
            taken_at: Cell::new(Instant::now()),
            zeroed: Cell::new(0),
            due: Cell::new(0),
            wanted: Signal::default(),
        });
        executor::spawn(Rc::clone(&supply).prepare_segments(first)).detach();
        executor::spawn(Rc::clone(&supply).remove_segments()).detach();
        executor::spawn(Rc::clone(&supply).replenish_reserved_space()).detach();
        Self(supply)
    }

    /// Keeps a compacted segment for reuse.
    pub(super) fn recycle(&self, number: u64) {
        let path = path_in(&self.0.directory, number);
        // Segments of an earlier version may be longer.
        if path.metadata().map_or(0, |file| file.len()) != self.0.segment_bytes {
            return self.remove(number);
        }
        self.0.old.borrow_mut().push_back(number);
        self.0.is_disk_full.set(false);
        self.0.wanted.raise();
        self.0.removes.raise();
    }

    /// Removes a compacted segment.
    pub(super) fn remove(&self, number: u64) {
        self.0.useless.borrow_mut().push_back(number);
        self.0.removes.raise();
    }

    /// Records that the current segment is used up to this offset.
    pub(super) fn record_use(&self, offset: u64) {
        self.0.due.set(4 * offset / 3);
        if self.0.due > self.0.zeroed {
            self.0.wanted.raise();
        }
    }

    /// Whether the next segment should be ready by now, and the disk has no space for it. The rest
    /// of the current one is left for elections and for dropping databases. Also whether a write
    /// waits for space.
    pub(super) fn is_exhausted(&self) -> bool {
        let supply = &self.0;
        let lacks_segment = supply.is_disk_full.get() && supply.due.get() >= supply.segment_bytes;
        lacks_segment || supply.is_write_stalled.get()
    }

    /// Writes to a segment or the hard state, and waits if that needs space.
    pub(super) async fn write(
        &self,
        file: &DirectFile,
        buffer: DmaBuffer,
        at: u64,
    ) -> Result<(), StorageError> {
        let stalls = || {
            self.0.is_write_stalled.set(true);
            self.release_ballast();
        };
        let written = file.write_or_wait(buffer, at, stalls).await;
        self.0.is_write_stalled.set(false);
        written
    }

    /// Sets how much disk space may be taken by segments that are not in use.
    pub(super) fn set_budget(&self, bytes: u64) {
        let supply = &self.0;
        supply.budget_bytes.set(bytes);
        if supply.old.borrow().len() > supply.affordable_segments() {
            supply.removes.raise();
        }
        if bytes < ReservedSpace::bytes(supply.segment_bytes) {
            supply.needs_replenishing.set(true);
        } else if supply.needs_replenishing.get() {
            supply.replenishes.raise();
        }
    }

    /// See [`ReservedSpace::release_ballast_if_full`].
    pub(super) fn release_ballast(&self) {
        release_ballast(&self.0.reserved);
    }

    /// The next segment. It waits while none is ready, also on a full disk. Only one task may wait,
    /// and none may call again after an error.
    pub(super) async fn take(&self) -> Result<FreshSegment, StorageError> {
        loop {
            if let Some(segment) = self.take_unless_full().await? {
                return Ok(segment);
            }
        }
    }

    /// Like [`take`](Self::take), but returns `None` after an attempt has found the disk full.
    pub(super) async fn take_unless_full(&self) -> Result<Option<FreshSegment>, StorageError> {
        let mut is_ahead = true;
        loop {
            match self.0.ready.take() {
                // It has no records yet, and the missing resource may be available by now.
                Some(Err(error)) if is_ahead && error.is_shortage() => self.0.taken.raise(),
                Some(ready) => {
                    self.0.due.set(0);
                    self.0.taken_at.set(Instant::now());
                    self.0.taken.raise();
                    return ready.map(Some);
                }
                None if !is_ahead && self.0.is_disk_full.get() => return Ok(None),
                None => {}
            }
            is_ahead = false;
            self.0.due.set(self.0.segment_bytes);
            self.0.wanted.raise();
            self.0.attempted.wait().await;
        }
    }
}

/// Starts [`ReservedSpace::release_ballast_if_full`] on another thread.
pub(super) fn release_ballast(reserved: &ReservedSpace) {
    let reserved = reserved.clone();
    let release = executor::unblock_write(move || reserved.release_ballast_if_full());
    executor::spawn(release).detach();
}

impl Supply {
    async fn prepare_segments(self: Rc<Self>, first: u64) {
        let mut number = first;
        loop {
            let prepared = self.prepare(number).await;
            let is_disk_full = prepared.as_ref().is_err_and(StorageError::is_disk_full);
            self.is_disk_full.set(is_disk_full);
            self.attempted.raise();
            if is_disk_full {
                executor::sleep(FULL_DISK_PAUSE).await;
                continue;
            }
            number += u64::from(prepared.is_ok());
            self.ready.replace(Some(prepared));
            self.taken.wait().await;
        }
    }

    async fn replenish_reserved_space(self: Rc<Self>) {
        loop {
            self.replenishes.wait().await;
            if !self.needs_replenishing.replace(false) {
                continue;
            }
            let (reserved, bytes) = (self.reserved.clone(), self.segment_bytes);
            if let Err(error) = executor::unblock_write(move || reserved.replenish(bytes)).await {
                debug!("cannot reserve disk space: {error}");
                self.needs_replenishing.set(true);
            }
            executor::sleep(REPLENISH_PAUSE).await;
        }
    }

    async fn remove_segments(self: Rc<Self>) {
        loop {
            let Some(number) = self.next_to_remove() else {
                if self.old.borrow().len() > OLD_SEGMENTS_MAX {
                    // The surplus is removed once the log is no longer busy.
                    executor::sleep(10 * REMOVAL_PAUSE).await;
                } else {
                    self.removes.wait().await;
                }
                continue;
            };
            let path = path_in(&self.directory, number);
            let removed = executor::unblock_write(move || {
                std::fs::remove_file(&path).map_err(|error| (path, error))
            });
            if let Err((path, error)) = removed.await {
                warn!("cannot remove the old segment {}: {error}", path.display());
            }
            executor::sleep(REMOVAL_PAUSE).await;
        }
    }

    /// One is always kept, since another process could take its space.
    fn affordable_segments(&self) -> usize {
        let segments = self.budget_bytes.get() / self.segment_bytes;
        usize::try_from(segments).unwrap_or(usize::MAX).max(1)
    }

    fn next_to_remove(&self) -> Option<u64> {
        let useless = self.useless.borrow_mut().pop_front();
        let useful = if self.taken_at.get().elapsed() < BUSY_FOR {
            BUSY_OLD_SEGMENTS_MAX
        } else {
            OLD_SEGMENTS_MAX
        };
        let mut old = self.old.borrow_mut();
        let has_surplus = old.len() > useful.min(self.affordable_segments());
        useless.or_else(|| has_surplus.then(|| old.pop_back())?)
    }

    async fn prepare(&self, number: u64) -> Result<FreshSegment, StorageError> {
        let path = path_in(&self.directory, number);
        self.zeroed.set(0);
        loop {
            let old = self.old.borrow_mut().pop_front();
            if let Some(old) = old {
                let reused = segment::reuse(path_in(&self.directory, old), path.clone()).await;
                if reused.inspect_err(|_| self.old.borrow_mut().push_front(old))? {
                    break;
                }
                self.useless.borrow_mut().push_back(old);
                self.removes.raise();
                continue;
            }
            if self.due.get() > 0 {
                let unfinished = unfinished_path_in(&self.directory, number);
                let file = self.allocate(unfinished.clone()).await?;
                self.fill_with_zeros(&file).await?;
                rename_off_thread(unfinished, path.clone()).await?;
                break;
            }
            self.wanted.wait().await;
        }
        sync_names(&self.directory).await?;
        let file = DirectFile::open_durable(&path)?;
        Ok(FreshSegment { number, file })
    }

    /// Creates a file with the space for a segment.
    async fn allocate(&self, path: PathBuf) -> Result<DirectFile, StorageError> {
        let (reserved, bytes) = (self.reserved.clone(), self.segment_bytes);
        let file = executor::unblock_write(move || match reserved_space::allocate(&path, bytes) {
            Err(error) if !(is_disk_full(&error) && reserved.take_segment(&path)) => {
                Err(StorageError::io("create", &path, error))
            }
            _ => DirectFile::open_to_write(&path),
        });
        file.await.inspect(|_| self.is_disk_full.set(false))
    }

    async fn fill_with_zeros(&self, file: &DirectFile) -> Result<(), StorageError> {
        while self.zeroed.get() < self.segment_bytes {
            let at = self.zeroed.get();
            if self.due.get() <= at {
                self.wanted.wait().await;
                continue;
            }
            let slice = ZERO_SLICE_BYTES.min(self.segment_bytes - at);
            let mut zeros = executor::allocate(slice as usize);
            zeros.as_bytes_mut().fill(0);
            file.write(zeros, at).await?;
            self.zeroed.set(at + slice);
        }
        file.sync().await
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustix::io::Errno;

    use super::super::SEGMENT_BYTES;
    use super::*;

    fn start(directory: &Path) -> SegmentSupply {
        let reserved = ReservedSpace::in_shard(directory);
        SegmentSupply::start(directory.to_owned(), reserved, 1, SEGMENT_BYTES)
    }

    /// Takes the next segment after its early preparation has failed with this error.
    fn take_after(errno: Errno) -> Result<FreshSegment, StorageError> {
        // Next to the test binary: memory file systems may lack direct IO.
        let test = std::env::current_exe().unwrap();
        let log = tempfile::tempdir_in(test.parent().unwrap()).unwrap();
        executor::run_for_test(async move {
            let supply = start(log.path());
            let error = StorageError::io("make", log.path(), errno.into());
            supply.0.ready.replace(Some(Err(error)));
            supply.take().await
        })
    }

    #[test]
    fn a_brief_lack_of_file_descriptors_does_not_stop_the_log() {
        assert!(take_after(Errno::MFILE).is_ok());
    }

    /// The file's contents are unknown, even if the next write succeeds.
    #[test]
    fn an_io_error_is_not_retried() {
        assert!(take_after(Errno::IO).is_err());
    }

    #[test]
    fn old_segments_are_kept_according_to_load_and_free_space() {
        executor::run_for_test(async {
            let supply = start(Path::new("")).0;
            let now = Instant::now();
            for (taken_at, budget_bytes, kept) in [
                (now, u64::MAX, BUSY_OLD_SEGMENTS_MAX),
                (
                    now.checked_sub(BUSY_FOR).unwrap(),
                    u64::MAX,
                    OLD_SEGMENTS_MAX,
                ),
                (now, 3 * SEGMENT_BYTES, 3),
                (now, 0, 1),
            ] {
                supply.taken_at.set(taken_at);
                supply.budget_bytes.set(budget_bytes);
                supply.old.replace((1..=100).collect());
                while supply.next_to_remove().is_some() {}
                assert_eq!(supply.old.take().len(), kept);
            }
        });
    }
}
