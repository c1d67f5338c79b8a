//! Per-connection state that the handles of a database file and of its WAL share: page counters for
//! progress reports, and the state of a large transaction.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;

use crate::epoch::Epoch;
use crate::large::{Companion, Progress, Refusal};

/// After so many pages a companion hears of them: about a millisecond's work.
const LOOK_PAGES: u32 = 256;

/// What a connection does in one database.
#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) companion: OnceCell<Arc<dyn Companion>>,
    /// Since the transaction has begun, or the companion was told.
    pages_read: Cell<u32>,
    pages_written: Cell<u32>,
    /// How many frames the WAL had when the companion was told.
    frames: Cell<usize>,
    /// Why the last write transaction was refused a frame.
    pub(crate) refusal: RefCell<Option<Refusal>>,
    /// The last frame of the open transaction, if all of them were sent ahead.
    pub(crate) sent_up_to: Cell<Option<u32>>,
}

impl Activity {
    /// A transaction begins: a short one is never interrupted by a companion.
    pub(crate) fn begin(&self) {
        self.pages_read.set(0);
        self.pages_written.set(0);
    }

    /// A page is about to be read. That is never refused: a roll-back reads too.
    pub(crate) fn reads(&self, epoch: &Epoch) {
        self.pages_read.update(|pages| pages + 1);
        self.goes_on(epoch);
    }

    /// A page is about to be written; false if it must not be.
    pub(crate) fn writes(&self, epoch: &Epoch) -> bool {
        self.pages_written.update(|pages| pages + 1);
        self.goes_on(epoch)
    }

    fn goes_on(&self, epoch: &Epoch) -> bool {
        if self.pages_read.get() + self.pages_written.get() < LOOK_PAGES {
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
