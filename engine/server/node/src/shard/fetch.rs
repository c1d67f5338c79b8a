//! Reads, asynchronously on the event loop, the data that a suspended statement needs from disk.

use std::os::fd::BorrowedFd;

use ringlite_runtime::executor;
use ringlite_sql::Paused;
use ringlite_vfs::Missing;

/// The event loop fetches this many pages for a run before the run moves to a worker. That is
/// enough for a B-tree search, while a scan continues where its waiting delays no other request.
/// The run's client connection is not read during a fetch.
const FETCHES_MAX: u8 = 4;

/// A run that is paused only because a page is not cached. Fetching the page on the event loop
/// saves two thread switches, which would cost about as much as the read.
pub(super) struct Fetch {
    paused: Paused,
    missing: Missing,
}

/// Where a paused run continues.
pub(super) enum Continuation {
    AfterFetch(Fetch),
    OnWorker(Paused),
}

impl Continuation {
    pub(super) fn of(mut paused: Paused) -> Self {
        match paused.missing() {
            Some(missing) if paused.fetches < FETCHES_MAX => {
                paused.fetches += 1;
                Self::AfterFetch(Fetch { paused, missing })
            }
            _ => Self::OnWorker(paused),
        }
    }
}

impl Fetch {
    /// Reads the page into the kernel's page cache, and returns the run.
    pub(super) async fn read(self) -> Paused {
        // SAFETY: the descriptor belongs to the paused run's connection, which is in the middle of
        // reading from it. So it stays open while the run is paused, which outlasts this borrow.
        let file = unsafe { BorrowedFd::borrow_raw(self.missing.file) };
        // If this fails, the run's own read also fails, and reports the error to its client.
        let _ = executor::read_at(file, self.missing.bytes, self.missing.offset).await;
        self.paused
    }
}
