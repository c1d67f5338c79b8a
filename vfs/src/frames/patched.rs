//! Frames that hold a [`Patch`] instead of an image.
//!
//! Such a frame links to the previous frame of its page. The links form a chain that ends at a
//! whole image or at the database file. Pruning merges a superseded frame into the next one, so
//! chains stay short. A patched frame may also cache its image.
//!
//! A whole image is merged by overwriting it in place. The result is verified only when it is read,
//! like any rebuilt page, since most are superseded before that.

use std::collections::VecDeque;

use super::{Extent, Frame, FrameFault, FrameStore, Frames, Image, NewestFrame, header_of};
use crate::page::{Page, PageNumber};
use crate::patch::Patch;
use crate::{read_lock, write_lock};

/// So many images stay cached even beyond the limit, for the pages that every statement reads.
const CACHED_IMAGES_MIN: usize = 16;
/// The memory that an allocation of ranges takes besides their bytes.
const PATCH_OVERHEAD_BYTES: usize = 32;

pub(super) struct Patched {
    patch: Patch,
    base: Base,
}

enum Base {
    File,
    /// How many frames back it is. A restart of the WAL does not change this, and removes only
    /// frames whose pages are in the file.
    Frame(u32),
    /// An image into which the ranges have been written. The patch has only its checksum left.
    Merged(Page),
}

impl Base {
    /// The base of `frame`, which is in the frame `base` or else in the file.
    fn of(frame: u32, base: Option<u32>) -> Base {
        base.map_or(Base::File, |base| Base::Frame(frame - base))
    }
}

impl Patched {
    fn bytes(&self) -> usize {
        let image_bytes = match &self.base {
            Base::Merged(image) => image.len(),
            Base::File | Base::Frame(_) => 0,
        };
        self.patch.encoded().len() + PATCH_OVERHEAD_BYTES + image_bytes
    }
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
            self.patch_bytes += patched.bytes();
            self.cached_images += usize::from(frame.page.is_some());
        }
    }

    pub(super) fn remove(&mut self, frame: &Frame) {
        if let Some(patched) = &frame.patched {
            self.frames -= 1;
            self.patch_bytes -= patched.bytes();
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
    /// Takes out its patch, and its image unless that is only cached, which goes to `freed`.
    fn take_content(&mut self, freed: &mut Vec<Page>) -> Option<Content> {
        let Some(Patched { patch, base }) = self.patched.take() else {
            return self.page.take().map(Content::Image);
        };
        freed.extend(self.page.take());
        Some(match base {
            Base::File => Content::Patch(patch, None),
            Base::Frame(distance) => Content::Patch(patch, Some(distance)),
            Base::Merged(image) => Content::Image(image),
        })
    }

    /// Takes over the content of the frame `distance` frames back, if that is its base. Returns an
    /// image that it does not need.
    fn absorb(&mut self, distance: u32, content: Content) -> Option<Page> {
        let is_linked = |own: &mut Patched| matches!(own.base, Base::Frame(to) if to == distance);
        match (self.patched.take_if(is_linked), content) {
            (Some(own), Content::Patch(earlier, further)) => {
                let patch = if mutation!(RangeDropped) {
                    own.patch
                } else {
                    earlier.then(&own.patch)
                };
                let base = further.map_or(Base::File, |further| Base::Frame(distance + further));
                let is_whole = (self.page.as_ref()).is_some_and(|it| !patch.is_small(it.len()));
                self.patched = (!is_whole).then_some(Patched { patch, base });
            }
            (Some(own), Content::Image(image)) if self.page.is_none() => {
                self.patched = Some(Patched {
                    patch: Patch::empty(own.patch.checksum()),
                    base: Base::Merged(image.edited(|page| own.patch.overwrite(page))),
                });
            }
            (_, Content::Image(image)) => return Some(image),
            (None, Content::Patch(..)) => {}
        }
        None
    }
}

/// What a superseded frame passes on to the next frame of its page.
enum Content {
    Image(Page),
    /// With the distance to the frame that has its base, unless that is in the file.
    Patch(Patch, Option<u32>),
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

    /// Drops the content of the frame `older`, given that `newer` holds the same page. Images that
    /// are no longer needed go to `freed`.
    pub(super) fn supersede(&mut self, older: usize, newer: usize, freed: &mut Vec<Page>) {
        let content = self.change(older, |frame| frame.take_content(freed));
        let Some(content) = content.flatten() else {
            unreachable!("frame {older} is committed, in memory, and not superseded yet");
        };
        let unneeded = self.change(newer, |frame| frame.absorb((newer - older) as u32, content));
        freed.extend(unneeded.flatten());
    }

    /// Follows the chain of a frame. Returns its end, and the patches after that, oldest first.
    /// With `uses_cache`, it ends at the first cached image.
    pub(super) fn chain(
        &self,
        index: usize,
        uses_cache: bool,
    ) -> Result<(Image, Vec<Patch>), FrameFault> {
        let (mut next, mut base, mut patches) = (Some(index), Image::Checkpointed, Vec::new());
        while let Some(index) = next
            && let Some(frame) = self.in_memory(index)
            && let Some(patched) = &frame.patched
            && !(uses_cache && frame.page.is_some())
        {
            patches.push(patched.patch.clone());
            (next, base) = match &patched.base {
                Base::File => (None, base),
                Base::Frame(distance) => (index.checked_sub(*distance as usize), base),
                Base::Merged(image) => (None, Image::InMemory(image.clone())),
            };
        }
        patches.reverse();
        Ok((next.map_or(Ok(base), |index| self.image(index))?, patches))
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
    /// Appends patched frames, and commits them with all earlier ones. The caller holds WRITE.
    pub(crate) fn commit_patches(&self, patches: &[(PageNumber, Patch)]) -> Result<(), FrameFault> {
        let mut frames = self.write_frames()?;
        frames.commit();
        for (number, patch) in patches {
            let base = frames.index.find(*number, u32::MAX);
            let frame = Frame {
                header: header_of(*number),
                page: None,
                checksum: Some(patch.checksum()),
                patched: Some(Patched {
                    patch: patch.clone(),
                    base: Base::of(frames.length as u32 + 1, base),
                }),
            };
            frames.patches.add(&frame);
            frames.push(frame);
            frames.index.push(*number);
        }
        Ok(())
    }

    /// Gives committed frames their patches, each with the frame that has its base. Their images
    /// then only count as cached.
    pub(crate) fn attach_patches(&self, patches: Vec<(u32, Patch, Option<u32>)>) {
        let mut frames = write_lock(&self.frames);
        for (frame, patch, base) in patches {
            let (index, base) = (frame as usize - 1, Base::of(frame, base));
            frames.change(index, |it| {
                it.checksum = Some(patch.checksum());
                it.patched = Some(Patched { patch, base });
            });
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
            frames.change(index, |frame| {
                frame.page = Some(page.clone());
                // The verified image replaces the merged one.
                (frame.patched).take_if(|own| matches!(own.base, Base::Merged(_)));
            });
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
        (patches.frames as u64 * self.page_bytes as u64).saturating_sub(patches.patch_bytes as u64)
    }
}
