//! Keeps a second node or command out of a data directory.

use std::fs::File;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::StorageError;

const FILE: &str = "lock";
/// How long to wait for a lock. It belongs to an open file, which a child of the application
/// shares between its fork and its exec, even if the node has stopped by then.
const WAIT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(5);

/// The locks on a directory and on its file `lock`. They end when the last clone is dropped.
#[derive(Clone)]
pub struct DirectoryLock {
    /// Earlier releases lock only this file.
    file: Arc<File>,
    /// An operator may delete the file as a stale lock, but not the directory.
    directory: Arc<File>,
}

impl DirectoryLock {
    pub(super) fn acquire(root: &Path) -> Result<Self, StorageError> {
        let directory =
            File::open(root).map_err(|source| StorageError::io("open", root, source))?;
        // Some network file systems cannot lock a directory.
        if let Err(error @ StorageError::Locked { .. }) = wait_for(&directory, root, root) {
            return Err(error);
        }
        let path = root.join(FILE);
        let mut options = File::options();
        let file = options.create(true).write(true).truncate(false).open(&path);
        let file = file.map_err(|source| StorageError::io("open", &path, source))?;
        wait_for(&file, &path, root)?;
        Ok(Self {
            file: Arc::new(file),
            directory: Arc::new(directory),
        })
    }

    /// The locked descriptors. A lock lasts while any copy of its descriptor is open.
    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.file.as_fd(), self.directory.as_fd()]
    }
}

fn wait_for(file: &File, path: &Path, root: &Path) -> Result<(), StorageError> {
    let deadline = Instant::now() + WAIT;
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(()),
            Err(Errno::WOULDBLOCK) if Instant::now() < deadline => std::thread::sleep(POLL),
            Err(Errno::WOULDBLOCK) => {
                return Err(StorageError::Locked {
                    path: root.to_owned(),
                });
            }
            Err(error) => return Err(StorageError::io("lock", path, error.into())),
        }
    }
}

/// Whether a node still uses the directory after a wait. The lock of a killed node lasts until the
/// kernel has finished its IO.
pub fn stays_in_use(root: &Path) -> bool {
    let deadline = Instant::now() + WAIT;
    while is_in_use(root) && Instant::now() < deadline {
        std::thread::sleep(POLL);
    }
    is_in_use(root)
}

/// Whether a node uses the directory. Nothing is written.
pub(crate) fn is_in_use(root: &Path) -> bool {
    let is_locked =
        |file| flock(file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK);
    [&root.join(FILE), root]
        .into_iter()
        .any(|path| File::open(path).is_ok_and(is_locked))
}
