//! File reads that notify the calling thread before they block on the disk.
//!
//! Data in the page cache is read immediately. For other data, a thread that must not block can
//! register a callback ([`with_disk_wait`]). The callback can suspend a coroutine until the data is
//! cached or another thread takes over. Without a callback, the read blocks.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rustix::io::{Errno, ReadWriteFlags};

/// A callback for reads that are about to wait for the disk.
pub trait DiskWait: Send + Sync {
    /// Called when the data to be read is not in the page cache. The read continues when this
    /// returns, possibly on another thread. If it returns true, that thread's callback, if any, is
    /// called if the data is still not cached. If it returns false, the read blocks. Apart from the
    /// reading connection's own lock slots, no lock is held that another connection could need.
    fn before_wait(&self, missing: Missing) -> bool;

    /// Whether reads fail from now on, instead of blocking.
    fn has_given_up(&self) -> bool {
        false
    }
}

/// A part of a file that is not in the page cache.
#[derive(Clone, Copy, Debug)]
pub struct Missing {
    /// The file, open until [`DiskWait::before_wait`] returns.
    pub file: RawFd,
    /// Where the part begins, in bytes.
    pub offset: u64,
    /// How many bytes it has.
    pub bytes: usize,
}

thread_local! {
    static CALLBACK: RefCell<Option<Arc<dyn DiskWait>>> = const { RefCell::new(None) };
}

/// Runs `body`, in which every read of a database file on this thread calls `callback` before it
/// waits for the disk. Calls must not be nested.
pub fn with_disk_wait<T>(callback: Arc<dyn DiskWait>, body: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            CALLBACK.set(None);
        }
    }
    CALLBACK.set(Some(callback));
    let _reset = Reset;
    body()
}

/// This thread's callback. It is not inlined, because a caller may resume on another thread after a
/// wait, and must not reuse the address of this thread's variable.
#[inline(never)]
fn callback() -> Option<Arc<dyn DiskWait>> {
    CALLBACK.with_borrow(Clone::clone)
}

/// Whether this thread may block on the disk.
pub(crate) fn may_wait() -> bool {
    callback().is_none()
}

/// Fails if this thread's callback [has given up](DiskWait::has_given_up).
pub(crate) fn check_patience() -> io::Result<()> {
    if callback().is_some_and(|callback| callback.has_given_up()) {
        Err(io::ErrorKind::WouldBlock.into())
    } else {
        Ok(())
    }
}

/// Reads as much as the file has at `offset`, and fills the rest with zeros. Returns the number of
/// bytes that came from the file. The range passed to the callback is rounded to whole blocks of
/// `block_bytes`.
pub(crate) fn read(
    file: &File,
    offset: u64,
    into: &mut [u8],
    block_bytes: u64,
) -> io::Result<usize> {
    let mut done = 0;
    while let Some(callback) = callback() {
        match read_cached(file, offset, into, &mut done)? {
            Cached::Whole => {
                into[done..].fill(0);
                return Ok(done);
            }
            Cached::Unknown => break,
            Cached::Missing => {
                let begin = (offset + done as u64) / block_bytes * block_bytes;
                let end = (offset + into.len() as u64).next_multiple_of(block_bytes);
                let missing = Missing {
                    file: file.as_raw_fd(),
                    offset: begin,
                    bytes: (end - begin) as usize,
                };
                if !callback.before_wait(missing) {
                    check_patience()?;
                    break;
                }
            }
        }
    }
    read_rest_blocking(file, offset, into, done)
}

/// The same, but always blocks on the current thread, as a caller that holds a lock must.
pub(crate) fn read_blocking(file: &File, offset: u64, into: &mut [u8]) -> io::Result<usize> {
    read_rest_blocking(file, offset, into, 0)
}

/// Fills `into` from the page cache, without waiting. `None` if the file system cannot do that.
pub(crate) fn read_if_cached(file: &File, offset: u64, into: &mut [u8]) -> Option<bool> {
    match read_cached(file, offset, into, &mut 0) {
        Ok(Cached::Whole) => Some(true),
        Ok(Cached::Missing) | Err(_) => Some(false),
        Ok(Cached::Unknown) => None,
    }
}

/// The result of a read from the page cache.
enum Cached {
    /// Everything up to the end of the buffer or of the file.
    Whole,
    /// The rest must be read from the disk.
    Missing,
    /// The file system does not support non-blocking reads.
    Unknown,
}

fn read_cached(file: &File, offset: u64, into: &mut [u8], done: &mut usize) -> io::Result<Cached> {
    while *done < into.len() {
        let at = offset + *done as u64;
        let mut rest = [IoSliceMut::new(&mut into[*done..])];
        match rustix::io::preadv2(file, &mut rest, at, ReadWriteFlags::NOWAIT) {
            Ok(0) => break,
            Ok(count) => *done += count,
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => return Ok(Cached::Missing),
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => return Ok(Cached::Unknown),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Cached::Whole)
}

fn read_rest_blocking(
    file: &File,
    offset: u64,
    into: &mut [u8],
    mut done: usize,
) -> io::Result<usize> {
    while done < into.len() {
        match file.read_at(&mut into[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    into[done..].fill(0);
    Ok(done)
}
