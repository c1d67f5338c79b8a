//! Per-connection state that the handles of a database file and of its WAL share: page counters for
//! progress reports, and the state of a large transaction.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;

use crate::content_digest::ContentDigest;
use crate::epoch::Epoch;
use crate::large::{Companion, Progress, Refusal};
use crate::schema_version::Cookie;

/// The number of pages between two progress reports to a companion: about a millisecond of work.
const PROGRESS_PAGES: u32 = 256;

/// A connection's activity in one database.
#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) companion: OnceCell<Arc<dyn Companion>>,
    /// If the connection is a [scout](crate::scout): how many more pages it may read.
    pub(crate) scout_reads: Cell<Option<u32>>,
    /// The committed frames that its read transaction sees, including its own commits.
    pub(crate) visible_frames: Cell<u32>,
    /// The first and the highest frame that its write transaction has written.
    pub(crate) written_frames: Cell<Option<(u32, u32)>>,
    /// Counted since the start of the transaction or the last progress report.
    pages_read: Cell<u32>,
    pages_written: Cell<u32>,
    /// The number of frames in the WAL at the last progress report.
    frames: Cell<usize>,
    /// Why a frame of the last write transaction was rejected.
    pub(crate) refusal: RefCell<Option<Refusal>>,
    /// The last frame of the open transaction, if all of them were sent ahead.
    pub(crate) sent_up_to: Cell<Option<u32>>,
    /// How the commit of the open transaction changes the content digest.
    pub(crate) digest_change: Cell<ContentDigest>,
    /// The schema cookie, if the open transaction has written page 1.
    pub(crate) cookie: Cell<Option<Cookie>>,
}

impl Activity {
    /// Resets the counters when a transaction begins, so that a companion never interrupts a short
    /// one.
    pub(crate) fn begin(&self) {
        self.pages_read.set(0);
        self.pages_written.set(0);
    }

    /// Counts a page that is about to be read. Returns false if the read must be rejected. That
    /// happens only to a scout, because a rollback reads too.
    pub(crate) fn reads(&self, epoch: &Epoch) -> bool {
        self.pages_read.update(|pages| pages + 1);
        self.report_progress(epoch);
        let left = self.scout_reads.get();
        self.scout_reads.set(left.map(|it| it.saturating_sub(1)));
        left != Some(0)
    }

    /// Counts a page that is about to be written. Returns false if the write must be rejected.
    pub(crate) fn writes(&self, epoch: &Epoch) -> bool {
        self.pages_written.update(|pages| pages + 1);
        self.report_progress(epoch)
    }

    fn report_progress(&self, epoch: &Epoch) -> bool {
        if self.pages_read.get() + self.pages_written.get() < PROGRESS_PAGES {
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
