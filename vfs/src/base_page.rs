//! Single page images as of a commit, as bases for deltas.
//!
//! The caller verifies the rebuilt entry, so this takes no locks against checkpoints and checks no
//! page checksums. A base that is not readily available is simply missing.

use crate::database::Database;
use crate::frames::{Image, NewestFrame};
use crate::header::CommitPoint;
use crate::lock;
use crate::main_file::Reach;
use crate::page::{Page, PageNumber};

impl Database {
    /// The image of a page as of the commit `at`, if it is within reach. It may be wrong if the
    /// file is corrupt, or already holds later commits.
    pub fn base_page(&self, at: &CommitPoint, number: PageNumber, reach: Reach) -> Option<Page> {
        if !(1..=at.page_count()).contains(&number.0) {
            return None;
        }
        let inner = &*self.inner;
        // A commit from before a restart of the WAL is entirely in the file.
        let resolved = lock(&inner.history).resolve(at);
        let max_frame = resolved.map_or(0, |at| at.position.frame);
        let epoch = inner.epoch();
        if let Some(frame) = epoch.live.index.find(number, max_frame) {
            let images = epoch.frames.images(&[NewestFrame { number, frame }]);
            match images.ok().and_then(|mut images| images.pop()) {
                Some((_, Image::InMemory(page))) => return Some(page),
                Some((_, Image::Checkpointed)) => {}
                Some((_, Image::Spilled(slot))) if reach == Reach::Disk => {
                    return slot.page(inner.page_size).ok();
                }
                _ => return None,
            }
        }
        inner.file.unchecked_page(number, reach)
    }

    /// Brings a part of the file into the kernel's page cache. This blocks.
    pub fn prefetch(&self, offset: u64, bytes: usize) {
        self.inner.file.prefetch(offset, bytes);
    }
}
