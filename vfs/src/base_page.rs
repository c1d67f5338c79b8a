//! The previous images of pages, as bases for patches and deltas. A base that is not readily
//! available is simply missing.

use crate::capture::Base;
use crate::database::{Database, DatabaseInner};
use crate::epoch::Epoch;
use crate::frames::{Image, NewestFrame};
use crate::header::{CommitPoint, IndexHeader};
use crate::lock;
use crate::main_file::Reach;
use crate::page::{Page, PageNumber};
use crate::patch::Patch;
use crate::registration::Vfs;

/// A page that changes again within this many frames, such as the last leaf of a table, stays whole
/// in the WAL. Its next frame will soon supersede this one, so a patch would save no memory.
const HOT_FRAMES: u32 = 8;

impl Vfs {
    /// Makes captures include the [bases](crate::Capture::bases) that are within `reach`, or none.
    /// The WAL then keeps patches for those pages too, so they depend on their bases in the file.
    pub fn capture_bases(&self, reach: Option<Reach>) {
        *lock(&self.inner.reach_of_bases) = reach;
    }
}

impl Database {
    /// The image of a page as of the commit `at`, if it is within reach. It takes no locks against
    /// checkpoints, so the image may be wrong if the file is corrupt, or holds later commits.
    pub fn base_page(&self, at: &CommitPoint, number: PageNumber, reach: Reach) -> Option<Page> {
        if !(1..=at.page_count()).contains(&number.0) {
            return None;
        }
        let inner = &*self.inner;
        // A commit from before a restart of the WAL is entirely in the file.
        let resolved = lock(&inner.history).resolve(at);
        let max_frame = resolved.map_or(0, |at| at.position.frame);
        let epoch = inner.epoch();
        let frame = epoch.frames.find(number, max_frame);
        let in_file = || inner.file.unchecked_page(number, reach);
        inner.page_within(&epoch, (number, frame), reach, in_file)
    }

    /// Brings a part of the file into the kernel's page cache. This blocks.
    pub fn prefetch(&self, offset: u64, bytes: usize) {
        self.inner.file.prefetch(offset, bytes);
    }
}

impl DatabaseInner {
    /// Gives patches to the frames that follow the commit `before`, and returns their verified
    /// bases. `pages` are the images of `newest`. The caller holds `history`.
    pub(crate) fn patch_captured(
        &self,
        epoch: &Epoch,
        before: &IndexHeader,
        newest: &[NewestFrame],
        pages: &[(PageNumber, Page)],
    ) -> Vec<(PageNumber, Base)> {
        let Some(reach) = *lock(&self.vfs.reach_of_bases) else {
            return Vec::new();
        };
        let mut patches = Vec::new();
        let base_of = |(&NewestFrame { number, frame }, (_, page)): (_, &(_, Page))| {
            // Beyond the previous size, the WAL and the file may have remains of a larger database.
            if number.0 > before.page_count() {
                return None;
            }
            let previous = epoch.frames.find(number, frame - 1);
            if previous > Some(before.max_frame()) {
                return None;
            }
            let in_file = || self.file.checked_page(number, reach);
            let image = self.page_within(epoch, (number, previous), reach, in_file)?;
            if previous.is_some_and(|previous| frame - previous <= HOT_FRAMES) {
                return Some((number, Base { image, patch: None }));
            }
            let patch = Patch::with_checksum(&image, page, epoch.frames.checksum(frame).ok()??);
            let patch = Some(patch).filter(|patch| patch.is_small(page.len()))?;
            patches.push((frame, patch.clone(), previous));
            let patch = Some(patch);
            Some((number, Base { image, patch }))
        };
        let bases = newest.iter().zip(pages).filter_map(base_of).collect();
        epoch.frames.attach_patches(patches);
        bases
    }

    /// The image of a page in a frame, if it is within reach. `in_file` is called if the page has
    /// no frame, or that is checkpointed.
    fn page_within(
        &self,
        epoch: &Epoch,
        (number, frame): (PageNumber, Option<u32>),
        reach: Reach,
        in_file: impl FnOnce() -> Option<Page>,
    ) -> Option<Page> {
        let Some(frame) = frame else {
            return in_file();
        };
        let whole = |image| match image {
            Image::InMemory(page) => Some(page),
            Image::Spilled(slot) if reach == Reach::Disk => slot.page(self.page_size).ok(),
            Image::Checkpointed => self.file.unchecked_page(number, reach),
            Image::Spilled(_) | Image::Patched(..) => None,
        };
        match epoch.frames.image(frame).ok()? {
            Image::Checkpointed => in_file(),
            Image::Patched(base, patches) => {
                let base = Image::InMemory(whole(*base)?);
                let rebuilt = self.rebuild(number, &base, &patches).ok();
                let page = rebuilt.filter(|it| it.is_verified)?.page;
                epoch.frames.cache(frame, patches.last()?, &page);
                Some(page)
            }
            image => whole(image),
        }
    }
}
