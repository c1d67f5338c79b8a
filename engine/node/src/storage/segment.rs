//! Log segments. They are preallocated and written, so that an append changes no file metadata: an
//! unwritten extent would cost a journal commit for each durable write.
//!
//! A compacted segment is reused under a new number without being erased, since recovery recognises
//! its old records by their lower number. The exception is a segment whose payloads could be
//! mistaken for records. A new file is filled with zeros.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::StorageError;
use super::direct_file::DirectFile;
use crate::executor;
use crate::executor::Signal;

/// The size of a segment, which holds several records of the largest size that a node makes. Short
/// ones come back soon, so that a new log is soon past its zeros, and a truncation, which needs a
/// fresh one, never waits long for them.
pub(crate) const SEGMENT_BYTES: u64 = 4 << 20;
/// Zeros are written in slices of this size, so that they do not stand long in the way.
const ZERO_SLICE_BYTES: u64 = 256 << 10;
/// Old segments kept for being used again; what exceeds them is removed. The log is cut behind
/// several at a time.
const OLD_SEGMENTS_MAX: usize = 16;
/// The limit while the log is busy. A segment that is removed then has to be replaced soon, and
/// zero-filling the new one writes as many bytes as its records.
const BUSY_OLD_SEGMENTS_MAX: usize = 64;
/// The log counts as busy for this long after it has taken a segment.
const BUSY_FOR: Duration = Duration::from_secs(60);
/// Between the removals of two segments. A disk that is told of many free blocks at once, as by a
/// file system that is mounted with `discard`, lets the log wait for a tenth of a second.
const REMOVAL_PAUSE: Duration = Duration::from_millis(10);

const SUFFIX: &str = ".seg";
const UNFINISHED_SUFFIX: &str = ".new";
/// A segment that a new log begins with, until the manifest says so.
const STAGED_SUFFIX: &str = ".base";

/// The file of a segment.
pub(super) fn path_in(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{SUFFIX}"))
}

/// The file of a segment that is no part of the log unless the manifest names it.
pub(super) fn staged_path_in(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{STAGED_SUFFIX}"))
}

/// Takes a segment out of the log, durably, until [`settle`] puts it back.
pub(super) async fn stage(directory: &Path, number: u64) -> Result<(), StorageError> {
    rename_aside(
        path_in(directory, number),
        staged_path_in(directory, number),
    )
    .await?;
    sync_names(directory).await
}

/// The manifest that says that the log begins with this segment is durable: it is a part of the
/// log.
pub(super) async fn unstage(directory: &Path, number: u64) -> Result<(), StorageError> {
    rename_aside(
        staged_path_in(directory, number),
        path_in(directory, number),
    )
    .await?;
    sync_names(directory).await
}

/// Finishes at a start what a crash has interrupted: a staged segment is the one that the manifest
/// names, `first`, or is removed.
pub(super) fn settle(directory: &Path, first: u64) -> Result<(), StorageError> {
    let failed = |source| StorageError::io("read", directory, source);
    for file in std::fs::read_dir(directory).map_err(failed)? {
        let path = file.map_err(failed)?.path();
        if path.extension() != Some(OsStr::new(&STAGED_SUFFIX[1..])) {
            continue;
        }
        if path == staged_path_in(directory, first) {
            rename(&path, &path_in(directory, first))?;
        } else {
            std::fs::remove_file(&path)
                .map_err(|source| StorageError::io("remove", &path, source))?;
        }
        std::fs::File::open(directory)
            .and_then(|names| names.sync_all())
            .map_err(|source| StorageError::io("sync", directory, source))?;
    }
    Ok(())
}

async fn sync_names(directory: &Path) -> Result<(), StorageError> {
    let sync = async { executor::sync(std::fs::File::open(directory)?.as_fd()).await };
    let synced = sync.await;
    synced.map_err(|source| StorageError::io("sync", directory, source))
}

/// The numbers of all segments, ascending.
pub(super) fn numbers_in(directory: &Path) -> Result<Vec<u64>, StorageError> {
    let names = names_in(directory)?;
    let numbers = names.iter().filter_map(|name| name.strip_suffix(SUFFIX));
    let numbers = numbers.filter_map(|number| u64::from_str_radix(number, 16).ok());
    let mut numbers: Vec<u64> = numbers.collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Removes segments whose zeroing a crash has cut short.
pub(super) fn remove_unfinished(directory: &Path) -> Result<(), StorageError> {
    for name in names_in(directory)? {
        if name.ends_with(UNFINISHED_SUFFIX) {
            let path = directory.join(&name);
            std::fs::remove_file(&path)
                .map_err(|source| StorageError::io("remove", &path, source))?;
        }
    }
    Ok(())
}

fn names_in(directory: &Path) -> Result<Vec<String>, StorageError> {
    let failed = |source| StorageError::io("read", directory, source);
    let mut names = Vec::new();
    for file in std::fs::read_dir(directory).map_err(failed)? {
        let name = file.map_err(failed)?.file_name();
        names.push(name.to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Makes a segment of these bytes, durably.
pub(super) fn make(directory: &Path, number: u64, bytes: &[u8]) -> Result<(), StorageError> {
    let path = path_in(directory, number);
    let unfinished = path.with_extension(&UNFINISHED_SUFFIX[1..]);
    let write = || -> std::io::Result<()> {
        let mut file = std::fs::File::create(&unfinished)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&unfinished, &path)?;
        std::fs::File::open(directory)?.sync_all()
    };
    write().map_err(|source| StorageError::io("write", &path, source))
}

/// A segment that nothing was written to yet in its life.
pub(super) struct FreshSegment {
    pub(super) number: u64,
    pub(super) file: DirectFile,
}

/// Has the next segment ready when three quarters of the current one are used.
///
/// It is one that the log was cut behind, if there is any. Else it is written with zeros, as the
/// current one is used and not at once: commits have the disk, and a node without any writes
/// nothing.
pub(super) struct SegmentReserve(Rc<Reserve>);

struct Reserve {
    directory: PathBuf,
    segment_bytes: u64,
    /// The numbers of segments that wait for being used again.
    old: RefCell<VecDeque<u64>>,
    /// Those of segments that cannot be.
    useless: RefCell<VecDeque<u64>>,
    /// Raised when there is something to remove.
    removes: Signal,
    ready: RefCell<Option<Result<FreshSegment, StorageError>>>,
    /// Raised when there is one.
    made: Signal,
    /// Raised when it was taken.
    taken: Signal,
    /// When the last one was taken.
    taken_at: Cell<Instant>,
    /// How much of the next one is zeroed, and should be by now.
    zeroed: Cell<u64>,
    due: Cell<u64>,
    /// Raised when more are due than are zeroed, or there is an old segment.
    wanted: Signal,
}

impl SegmentReserve {
    /// Starts to make segments from `first` on.
    pub(super) fn start(directory: PathBuf, first: u64, segment_bytes: u64) -> Self {
        let reserve = Rc::new(Reserve {
            directory,
            segment_bytes,
            old: RefCell::default(),
            useless: RefCell::default(),
            removes: Signal::default(),
            ready: RefCell::default(),
            made: Signal::default(),
            taken: Signal::default(),
            taken_at: Cell::new(Instant::now()),
            zeroed: Cell::new(0),
            due: Cell::new(0),
            wanted: Signal::default(),
        });
        executor::spawn(Rc::clone(&reserve).make_for_ever(first)).detach();
        executor::spawn(Rc::clone(&reserve).remove_for_ever()).detach();
        Self(reserve)
    }

    /// Takes a segment that is no part of the log any more, to use it again.
    pub(super) fn recycle(&self, number: u64) {
        let path = path_in(&self.0.directory, number);
        // Those of an earlier version may be longer.
        if path.metadata().map_or(0, |file| file.len()) != self.0.segment_bytes {
            return self.remove(number);
        }
        self.0.old.borrow_mut().push_back(number);
        self.0.wanted.raise();
        self.0.removes.raise();
    }

    /// Removes a segment that is no part of the log any more.
    pub(super) fn remove(&self, number: u64) {
        self.0.useless.borrow_mut().push_back(number);
        self.0.removes.raise();
    }

    /// The current segment is used up to this offset.
    pub(super) fn note_use(&self, offset: u64) {
        self.0.due.set(4 * offset / 3);
        if self.0.due > self.0.zeroed {
            self.0.wanted.raise();
        }
    }

    /// The next segment; waits if none is ready yet. Only one task may wait, and nobody may ask
    /// again after an error.
    pub(super) async fn take(&self) -> Result<FreshSegment, StorageError> {
        let mut is_ahead = true;
        loop {
            match self.0.ready.take() {
                // Nothing of the log is in it yet, and what was lacking may be there by now.
                Some(Err(error)) if is_ahead && error.is_lack() => self.0.taken.raise(),
                Some(ready) => {
                    self.0.due.set(0);
                    self.0.taken_at.set(Instant::now());
                    self.0.taken.raise();
                    return ready;
                }
                None => {}
            }
            is_ahead = false;
            self.0.due.set(self.0.segment_bytes);
            self.0.wanted.raise();
            self.0.made.wait().await;
        }
    }
}

impl Reserve {
    async fn make_for_ever(self: Rc<Self>, first: u64) {
        let mut number = first;
        loop {
            let made = self.make(number).await;
            number += u64::from(made.is_ok());
            self.ready.replace(Some(made));
            self.made.raise();
            self.taken.wait().await;
        }
    }

    /// Removes one segment after the other that is of no use.
    async fn remove_for_ever(self: Rc<Self>) {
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

    fn next_to_remove(&self) -> Option<u64> {
        let useless = self.useless.borrow_mut().pop_front();
        let mut old = self.old.borrow_mut();
        let is_busy = self.taken_at.get().elapsed() < BUSY_FOR;
        let has_many = old.len()
            > if is_busy {
                BUSY_OLD_SEGMENTS_MAX
            } else {
                OLD_SEGMENTS_MAX
            };
        useless.or_else(|| has_many.then(|| old.pop_back())?)
    }

    async fn make(&self, number: u64) -> Result<FreshSegment, StorageError> {
        let path = path_in(&self.directory, number);
        self.zeroed.set(0);
        loop {
            let old = self.old.borrow_mut().pop_front();
            if let Some(old) = old {
                rename_aside(path_in(&self.directory, old), path.clone()).await?;
                break;
            }
            if self.due.get() > 0 {
                self.zero(&path).await?;
                break;
            }
            self.wanted.wait().await;
        }
        sync_names(&self.directory).await?;
        let file = DirectFile::open_durable(&path)?;
        Ok(FreshSegment { number, file })
    }

    /// Makes a segment of zeros, under another name until it is whole.
    async fn zero(&self, path: &Path) -> Result<(), StorageError> {
        let unfinished = path.with_extension(&UNFINISHED_SUFFIX[1..]);
        let made = unfinished.clone();
        let file = executor::unblock_write(move || DirectFile::make(&made)).await?;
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
        file.sync().await?;
        rename_aside(unfinished, path.to_owned()).await
    }
}

/// Renames on another thread: a change of a directory can wait for the file system's journal.
async fn rename_aside(from: PathBuf, to: PathBuf) -> Result<(), StorageError> {
    executor::unblock_write(move || rename(&from, &to)).await
}

fn rename(from: &Path, to: &Path) -> Result<(), StorageError> {
    std::fs::rename(from, to).map_err(|source| StorageError::io("rename", from, source))
}

/// Removes a segment; it is no error if it is gone.
pub(super) fn remove(directory: &Path, number: u64) -> Result<(), StorageError> {
    let path = path_in(directory, number);
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::io("remove", &path, source))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    /// Takes the next segment, of which this error came when it was made ahead of need.
    fn take_after(errno: Errno) -> Result<FreshSegment, StorageError> {
        // Beside the test itself: memory file systems may have no direct IO.
        let test = std::env::current_exe().unwrap();
        let log = tempfile::tempdir_in(test.parent().unwrap()).unwrap();
        executor::run_here(async move {
            let reserve = SegmentReserve::start(log.path().to_owned(), 1, SEGMENT_BYTES);
            let error = StorageError::io("make", log.path(), errno.into());
            reserve.0.ready.replace(Some(Err(error)));
            reserve.take().await
        })
    }

    /// A node halted if it had been out of file descriptors for a moment.
    #[test]
    fn a_segment_for_which_something_was_lacking_is_made_when_it_is_needed() {
        for errno in [Errno::MFILE, Errno::NOSPC] {
            assert!(take_after(errno).is_ok(), "{errno}");
        }
    }

    #[test]
    fn a_busy_log_keeps_more_old_segments() {
        executor::run_here(async {
            let reserve = SegmentReserve::start(PathBuf::new(), 1, SEGMENT_BYTES).0;
            let now = Instant::now();
            for (taken_at, kept) in [
                (now, BUSY_OLD_SEGMENTS_MAX),
                (now.checked_sub(BUSY_FOR).unwrap(), OLD_SEGMENTS_MAX),
            ] {
                reserve.taken_at.set(taken_at);
                reserve.old.replace((1..=100).collect());
                while reserve.next_to_remove().is_some() {}
                assert_eq!(reserve.old.take().len(), kept);
            }
        });
    }

    /// Nobody knows what such a disk has, whatever it says next.
    #[test]
    fn a_disk_that_has_failed_is_not_tried_again() {
        assert!(take_after(Errno::IO).is_err());
    }
}
