//! Frames that hold a [`Patch`] instead of an image.
//!
//! Such a frame links to the previous frame of its page. The links form a chain that ends at a
//! whole image or at the database file. Pruning merges a superseded frame into the next one, so
//! chains stay short. A patched frame may also cache its image.

use std::collections::VecDeque;

use super::{Extent, Frame, FrameFault, FrameStore, Frames, Image, NewestFrame, header_of};
use crate::page::{Page, PageNumber};
use crate::patch::Patch;
use crate::{read_lock, write_lock};

/// So many images stay cached even beyond the limit, for the pages that every statement reads.
const CACHED_IMAGES_MIN: usize = 16;
/// The memory that an allocation of ranges takes besides their bytes.
const PATCH_OVERHEAD_BYTES: usize = 32;

#[derive(Clone)]
pub(super) struct Patched {
    patch: Patch,
    /// How many frames back the base is; `None` if it is in the file. A restart of the WAL does not
    /// change this, and removes only frames whose pages are in the file.
    distance: Option<u32>,
}

/// The memory of the patched frames of a store.
#[derive(Default)]
pub(super) struct PatchMemory {
    frames: usize,
    patch_bytes: usize,
    cached_images: usize,
    /// The indexes of the frames that were given a cached image, oldest first.
    cached: VecDeque<usize>,
    /// Cached images are dropped while the whole store takes more than this.
    store_bytes_max: Option<u64>,
}

impl PatchMemory {
    fn add(&mut self, frame: &Frame) {
        if let Some(patched) = &frame.patched {
            self.frames += 1;
            self.patch_bytes += patched.patch.encoded().len() + PATCH_OVERHEAD_BYTES;
            self.cached_images += usize::from(frame.page.is_some());
        }
    }

    pub(super) fn remove(&mut self, frame: &Frame) {
        if let Some(patched) = &frame.patched {
            self.frames -= 1;
            self.patch_bytes -= patched.patch.encoded().len() + PATCH_OVERHEAD_BYTES;
            self.cached_images -= usize::from(frame.page.is_some());
        }
    }

    /// Follows a checkpoint of the first `count` frames, and the removal of `removed` of those.
    pub(super) fn forget_first(&mut self, count: usize, removed: usize) {
        self.cached.retain(|index| *index >= count);
        self.cached.iter_mut().for_each(|index| *index -= removed);
    }

    /// The memory of `frames` frames that include the patched ones.
    pub(super) fn bytes_of(&self, frames: usize, page_bytes: usize) -> u64 {
        ((frames - self.frames + self.cached_images) * page_bytes + self.patch_bytes) as u64
    }
}

impl Frame {
    /// Makes this frame independent of `base`, which its patch applies to. Returns false if the
    /// patch does not match that image, which reading the frame then reports.
    fn absorb(&mut self, base: (Option<Patched>, Option<Page>)) -> bool {
        let Some(own) = &self.patched else {
            return true;
        };
        self.patched = match base {
            (Some(earlier), _) => {
                let patch = match mutation!(RangeDropped) {
                    true => own.patch.clone(),
                    false => earlier.patch.then(&own.patch),
                };
                let distance = own.distance.zip(earlier.distance).map(|(a, b)| a + b);
                let is_whole = (self.page.as_ref()).is_some_and(|it| !patch.is_small(it.len()));
                (!is_whole).then_some(Patched { patch, distance })
            }
            (None, image) => {
                let page = self.page.take().or_else(|| own.patch.apply(&image?));
                let Some(page) = page else {
                    return false;
                };
                self.page = Some(page);
                None
            }
        };
        true
    }
}

impl Frames {
    fn in_memory(&self, index: usize) -> Option<&Frame> {
        match self.get(index).ok()? {
            (Extent::InMemory(frames), at) => Some(&frames[at]),
            _ => None,
        }
    }

    /// Changes a frame, if it is in memory, and accounts for its memory.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Frame) -> T) -> Option<T> {
        let (extent, at) = self.place(index).ok()?;
        let Extent::InMemory(frames) = &mut self.extents[extent].1 else {
            return None;
        };
        self.patches.remove(&frames[at]);
        let result = change(&mut frames[at]);
        self.patches.add(&frames[at]);
        Some(result)
    }

    /// Drops the content of the frame `older`, given that `newer` holds the same page. Its image
    /// goes to `freed`. Returns false if it is still needed.
    pub(super) fn supersede(&mut self, older: usize, newer: usize, freed: &mut Vec<Page>) -> bool {
        let link = self.in_memory(newer).and_then(|it| it.patched.as_ref());
        if link.and_then(|it| it.distance) == Some((newer - older) as u32) {
            let base = self.in_memory(older);
            let base = base.map(|it| (it.patched.clone(), it.page.clone()));
            if base.and_then(|base| self.change(newer, |frame| frame.absorb(base))) != Some(true) {
                return false;
            }
        }
        let dropped = self.change(older, |frame| {
            frame.patched = None;
            freed.extend(frame.page.take());
        });
        dropped.is_some()
    }

    /// Follows the chain of a frame. Returns its end, and the patches after that, oldest first.
    /// With `uses_cache`, it ends at the first cached image.
    pub(super) fn chain(
        &self,
        index: usize,
        uses_cache: bool,
    ) -> Result<(Image, Vec<Patch>), FrameFault> {
        let (mut next, mut patches) = (Some(index), Vec::new());
        while let Some(index) = next
            && let Some(frame) = self.in_memory(index)
            && let Some(patched) = &frame.patched
            && !(uses_cache && frame.page.is_some())
        {
            patches.push(patched.patch.clone());
            next = (patched.distance).and_then(|distance| index.checked_sub(distance as usize));
        }
        patches.reverse();
        let base = next.map_or(Ok(Image::Checkpointed), |index| self.image(index))?;
        Ok((base, patches))
    }

    fn evict(&mut self, page_bytes: usize) {
        let Some(bytes_max) = self.patches.store_bytes_max else {
            return;
        };
        let frames = self.resident_frames();
        while self.patches.cached_images > CACHED_IMAGES_MIN
            && self.patches.bytes_of(frames, page_bytes) > bytes_max
            && let Some(index) = self.patches.cached.pop_front()
        {
            self.change(index, |it| it.page.take_if(|_| it.patched.is_some()));
        }
    }
}

impl FrameStore {
    /// Appends patched frames, each with the frame that has its base. The caller holds WRITE.
    pub(crate) fn append_patches<'a>(
        &self,
        patches: impl Iterator<Item = (PageNumber, &'a Patch, Option<u32>)>,
    ) -> Result<(), FrameFault> {
        let mut frames = self.write_frames()?;
        for (number, patch, base) in patches {
            let frame = Frame {
                header: header_of(number),
                page: None,
                checksum: Some(patch.checksum()),
                patched: Some(Patched {
                    patch: patch.clone(),
                    distance: base.map(|base| frames.length as u32 + 1 - base),
                }),
            };
            frames.patches.add(&frame);
            frames.push(frame);
        }
        Ok(())
    }

    /// Gives committed frames their patches, each with the frame that has its base. Their images
    /// then only count as cached.
    pub(crate) fn attach_patches(&self, patches: Vec<(u32, Patch, Option<u32>)>) {
        let mut frames = write_lock(&self.frames);
        for (frame, patch, base) in patches {
            let (index, distance) = (frame as usize - 1, base.map(|base| frame - base));
            frames.change(index, |it| it.patched = Some(Patched { patch, distance }));
            frames.patches.cached.push_back(index);
        }
        frames.evict(self.page_bytes);
    }

    /// Caches the image of a frame that was built with `patch`. It does nothing if the frame has
    /// been merged or renumbered since.
    pub(crate) fn cache(&self, frame: u32, patch: &Patch, page: &Page) {
        let (mut frames, index) = (write_lock(&self.frames), frame as usize - 1);
        let is_same = |own: &Patched| std::ptr::eq(own.patch.encoded(), patch.encoded());
        let lacks_it = |it: &Frame| it.page.is_none() && it.patched.as_ref().is_some_and(is_same);
        if frames.in_memory(index).is_some_and(lacks_it) {
            frames.change(index, |frame| frame.page = Some(page.clone()));
            frames.patches.cached.push_back(index);
            frames.evict(self.page_bytes);
        }
    }

    /// The patches that lead from a page in the file to this frame, oldest first. `None` if the
    /// frame does not depend on the file, because it follows a whole image.
    pub(crate) fn patches_on_file(
        &self,
        of: NewestFrame,
    ) -> Result<Option<Vec<Patch>>, FrameFault> {
        let (frames, index) = (self.read_frames()?, of.frame as usize - 1);
        if super::number_in(&frames.header(index)?) != of.number {
            return Err(FrameFault::Missing);
        }
        let (base, patches) = frames.chain(index, false)?;
        Ok(matches!(base, Image::Checkpointed).then_some(patches))
    }

    /// Drops cached images whenever the store takes more than `bytes`.
    pub(crate) fn limit_cache(&self, bytes: u64) {
        let mut frames = write_lock(&self.frames);
        frames.patches.store_bytes_max = Some(bytes);
        frames.evict(self.page_bytes);
    }

    /// How much less memory the patched frames take than whole pages, without cached images.
    pub(crate) fn saved_bytes(&self) -> u64 {
        let patches = &read_lock(&self.frames).patches;
        (patches.frames * self.page_bytes).saturating_sub(patches.patch_bytes) as u64
    }
}
