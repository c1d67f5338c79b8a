//! Tracks which pages change between two pins, for incremental backups.
//!
//! Commits do no extra work. The page numbers are read from the WAL's frames when they are
//! requested, and before a restart drops the frames.

use crate::epoch::Epoch;
use crate::frames::FrameFault;
use crate::page_set::PageSet;

/// The number of frames that are read per lock acquisition, during which writers wait.
const FRAMES_PER_LOCK: u32 = 4096;

/// The pages that have changed since they were last taken.
#[derive(Default)]
pub(crate) struct ChangedPages {
    pages: PageSet,
    /// The last frame of the current WAL that is accounted for; `None` while nothing is tracked.
    frame: Option<u32>,
}

impl ChangedPages {
    /// The pages up to a frame; `None` at the first call, which starts the tracking.
    pub(crate) fn take(&mut self, epoch: &Epoch, to: u32) -> Result<Option<PageSet>, FrameFault> {
        let was_tracking = self.frame.is_some();
        self.advance(epoch, to)?;
        self.frame = Some(to);
        let pages = std::mem::take(&mut self.pages);
        Ok(was_tracking.then_some(pages))
    }

    /// Records the pages of the first `frames` frames, which a restart is about to remove.
    pub(crate) fn before_restart(&mut self, epoch: &Epoch, frames: u32) {
        let is_complete = self.advance(epoch, frames).is_ok();
        let frame = self.frame.filter(|_| is_complete);
        self.frame = frame.map(|frame| frame - frames);
    }

    fn advance(&mut self, epoch: &Epoch, to: u32) -> Result<(), FrameFault> {
        while let Some(frame) = self.frame.filter(|frame| *frame < to) {
            let last = to.min(frame.saturating_add(FRAMES_PER_LOCK));
            for number in epoch.frames.numbers(frame + 1, last)? {
                self.pages.insert(number);
            }
            self.frame = Some(last);
        }
        Ok(())
    }
}
