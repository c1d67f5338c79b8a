//! The frame store: the contents of the WAL, in the layout of SQLite's WAL file.
//!
//! A frame is a 24-byte header and one page image. Images in memory are immutable and shared:
//! rewriting a frame replaces its image, so a capture keeps the old one. The frames of a large
//! transaction are in a [`Spill`], which is read and written without a lock. A checkpointed
//! frame has no image: it is read from the database file. A [patched] frame is rebuilt from an
//! earlier one or from the file.
//!
//! Of the headers of spilled and checkpointed frames, only page numbers are kept. The other fields
//! serve recovery, which never runs. SQLite reads whole frames only to recompute their checksums
//! before a commit (`walRewriteChecksums`). It then gets zeros for spilled images, to avoid reading
//! them all back from disk.

mod page_index;
mod patched;

use foldhash::HashMap;

use crate::page::{Page, PageNumber, PageSize};
use crate::patch::Patch;
use crate::spill::{Slot, Spill, SpilledFrame};
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use crate::{read_lock, write_lock};
use page_index::PageIndex;
use patched::{PatchMemory, Patched};

/// The bytes before the first frame (walformat.html, section 3.1).
const WAL_HEADER_BYTES: usize = 32;

/// The bytes before each page image.
const FRAME_HEADER_BYTES: usize = 24;

/// Frames per in-memory extent. A store grows by whole extents, so that appending never moves
/// frames.
const CHUNK_FRAMES: usize = 1024;

type FrameHeader = [u8; FRAME_HEADER_BYTES];

/// Why the store could not serve a request from SQLite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameFault {
    /// A rollback has ended this epoch.
    Poisoned,
    /// The bytes were never written.
    Missing,
    /// The image was superseded and has been [pruned](crate::prune).
    Dropped,
    /// An offset or a length that SQLite's WAL code never uses.
    Shape,
}

/// The unit of one write by SQLite. Frames are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    WalHeader,
    FrameHeader(usize),
    Page(usize),
}

/// The image of a frame or its location, as looked up under the lock.
pub(crate) enum Image {
    InMemory(Page),
    Spilled(Slot),
    /// The page is in the database file.
    Checkpointed,
    /// An image of one of the other kinds, and the patches after it, oldest first.
    Patched(Box<Image>, Vec<Patch>),
}

/// Where SQLite has to read an image that is not in memory.
pub(crate) enum Elsewhere {
    Spill(Slot),
    File(PageNumber),
    Patched(NewestFrame, Image, Vec<Patch>),
}

struct Frame {
    header: FrameHeader,
    /// None between the two writes that make a frame, after pruning, and while a patched frame has
    /// no cached image.
    page: Option<Page>,
    /// The CRC-32 of the image, if SQLite has written it or a patch has brought it.
    checksum: Option<u32>,
    patched: Option<Patched>,
}

fn number_in(header: &FrameHeader) -> PageNumber {
    let [a, b, c, d, ..] = *header;
    PageNumber(u32::from_be_bytes([a, b, c, d]))
}

fn header_of(number: PageNumber) -> FrameHeader {
    let mut header = [0; FRAME_HEADER_BYTES];
    header[..4].copy_from_slice(&number.0.to_be_bytes());
    header
}

/// Consecutive frames.
enum Extent {
    InMemory(Vec<Frame>),
    /// All frames of one transaction.
    Spilled(Spill),
    /// Frames whose pages are in the database file. They precede all others.
    Checkpointed(Vec<PageNumber>),
}

impl Extent {
    /// Appends the page numbers of up to `count` frames, starting with the one at `first`.
    fn numbers(&self, first: usize, count: usize, into: &mut Vec<PageNumber>) {
        match self {
            Self::InMemory(frames) => {
                let wanted = frames[first..].iter().take(count);
                into.extend(wanted.map(|frame| number_in(&frame.header)));
            }
            Self::Spilled(spill) => {
                let wanted = spill.frames[first..].iter().take(count);
                into.extend(wanted.map(|frame| frame.number));
            }
            Self::Checkpointed(numbers) => into.extend(numbers[first..].iter().take(count)),
        }
    }
}

/// The images that a checkpoint has made redundant. Dropping this frees them, which takes a
/// millisecond for a full WAL.
#[must_use]
pub(crate) struct Released {
    _extents: Vec<(usize, Extent)>,
}

/// How far a WAL has been pruned since its last restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The last frame of the oldest commit that can still be read.
    pub horizon: u32,
    /// The number of frames whose image was dropped, and which are not checkpointed yet.
    pub dropped: u32,
}

/// The contents of a store. A rollback moves them to the next epoch.
pub(crate) struct Frames {
    wal_header: [u8; WAL_HEADER_BYTES],
    /// Each with the index of its first frame. No extent is empty.
    extents: Vec<(usize, Extent)>,
    length: usize,
    /// The number of frames in [`Extent::Checkpointed`].
    checkpointed: usize,
    index: PageIndex,
    pruned: Pruned,
    /// The index of each page's newest frame in memory at or below the horizon.
    newest_at_horizon: HashMap<PageNumber, usize>,
    patches: PatchMemory,
}

impl Frames {
    /// No frames.
    pub(crate) fn empty() -> Frames {
        Frames {
            wal_header: [0; WAL_HEADER_BYTES],
            extents: Vec::new(),
            length: 0,
            checkpointed: 0,
            index: PageIndex::default(),
            pruned: Pruned::default(),
            newest_at_horizon: HashMap::default(),
            patches: PatchMemory::default(),
        }
    }

    /// Keeps the first `length` frames.
    pub(crate) fn truncate(&mut self, length: usize) {
        if length >= self.length {
            return;
        }
        assert!(
            length >= self.pruned.horizon as usize,
            "the WAL is truncated below its horizon"
        );
        self.index.truncate(length as u32);
        for (first, extent) in &self.extents {
            if let Extent::InMemory(frames) = extent {
                let removed = frames.iter().skip(length.saturating_sub(*first));
                removed.for_each(|frame| self.patches.remove(frame));
            }
        }
        let kept = self.extents.partition_point(|(first, _)| *first < length);
        self.extents.truncate(kept);
        match self.extents.last_mut() {
            Some((first, Extent::InMemory(frames))) => frames.truncate(length - *first),
            Some((first, Extent::Spilled(spill))) => spill.frames.truncate(length - *first),
            // The horizon is never below these.
            Some((_, Extent::Checkpointed(_))) | None => {}
        }
        self.length = length;
    }

    /// The extent that has a frame, and the frame's index in it.
    fn place(&self, index: usize) -> Result<(usize, usize), FrameFault> {
        if index >= self.length {
            return Err(FrameFault::Missing);
        }
        let extent = self.extents.partition_point(|(first, _)| *first <= index) - 1;
        Ok((extent, index - self.extents[extent].0))
    }

    fn get(&self, index: usize) -> Result<(&Extent, usize), FrameFault> {
        let (extent, within) = self.place(index)?;
        Ok((&self.extents[extent].1, within))
    }

    fn get_mut(&mut self, index: usize) -> Result<(&mut Extent, usize), FrameFault> {
        let (extent, within) = self.place(index)?;
        Ok((&mut self.extents[extent].1, within))
    }

    fn header(&self, index: usize) -> Result<FrameHeader, FrameFault> {
        Ok(match self.get(index)? {
            (Extent::InMemory(frames), at) => frames[at].header,
            (Extent::Spilled(spill), at) => header_of(spill.frames[at].number),
            (Extent::Checkpointed(numbers), at) => header_of(numbers[at]),
        })
    }

    fn image(&self, index: usize) -> Result<Image, FrameFault> {
        let image = match self.get(index)? {
            (Extent::InMemory(frames), at) => match &frames[at] {
                Frame {
                    page: None,
                    patched: Some(_),
                    ..
                } => {
                    let (base, patches) = self.chain(index, true)?;
                    Some(Image::Patched(Box::new(base), patches))
                }
                frame => frame.page.clone().map(Image::InMemory),
            },
            (Extent::Spilled(spill), at) => spill.slot(at).map(Image::Spilled),
            (Extent::Checkpointed(_), _) => Some(Image::Checkpointed),
        };
        image.ok_or_else(|| self.absence(index))
    }

    /// Why a frame has no image.
    fn absence(&self, index: usize) -> FrameFault {
        if index < self.pruned.horizon as usize {
            FrameFault::Dropped
        } else {
            FrameFault::Missing
        }
    }

    /// Moves the horizon up to `horizon`, and returns the images that are superseded there, except
    /// those of the first `kept` frames. Spilled frames take no memory and are skipped.
    fn prune(&mut self, horizon: u32, kept: usize) -> Vec<Page> {
        let mut superseded = Vec::new();
        let mut next = self.pruned.horizon as usize;
        while next < horizon as usize {
            let index = next;
            next += 1;
            let number = match self.get(index) {
                Ok((Extent::InMemory(frames), at)) => number_in(&frames[at].header),
                Ok((Extent::Spilled(spill), at)) => {
                    next = index + spill.frames.len() - at;
                    continue;
                }
                _ => unreachable!("frame {index} is committed, and not checkpointed"),
            };
            if let Some(older) = self.newest_at_horizon.insert(number, index)
                && older >= kept
            {
                self.supersede(older, index, &mut superseded);
                self.pruned.dropped += 1;
            }
        }
        self.pruned.horizon = self.pruned.horizon.max(horizon);
        superseded
    }

    /// Takes out the images of the first `count` frames, which end with a commit.
    fn release(&mut self, count: usize) -> Released {
        if let Ok((extent, at @ 1..)) = self.place(count) {
            let Extent::InMemory(frames) = &mut self.extents[extent].1 else {
                unreachable!("a checkpoint ends within a transaction, at frame {count}");
            };
            let rest = Extent::InMemory(frames.split_off(at));
            self.extents.insert(extent + 1, (count, rest));
        }
        let before = |end| self.extents.partition_point(|(first, _)| *first < end);
        let range = before(self.checkpointed)..before(count);
        let mut numbers = Vec::with_capacity(count - self.checkpointed);
        for (_, extent) in &self.extents[range.clone()] {
            extent.numbers(0, usize::MAX, &mut numbers);
            if let Extent::InMemory(frames) = extent {
                for frame in frames {
                    let is_dropped = frame.page.is_none() && frame.patched.is_none();
                    self.pruned.dropped -= u32::from(is_dropped);
                    self.patches.remove(frame);
                }
            }
        }
        let checkpointed = (self.checkpointed, Extent::Checkpointed(numbers));
        let _extents = self.extents.splice(range, [checkpointed]).collect();
        self.checkpointed = count;
        self.index.release(count as u32);
        self.pruned.horizon = self.pruned.horizon.max(count as u32);
        self.newest_at_horizon.retain(|_, index| *index >= count);
        self.patches.forget_first(count, 0);
        Released { _extents }
    }

    /// Removes the checkpointed frames, and renumbers the others.
    fn restart(&mut self) {
        let count = std::mem::take(&mut self.checkpointed);
        self.extents.retain(|(first, _)| *first >= count);
        let firsts = self.extents.iter_mut().map(|(first, _)| first);
        for index in firsts.chain(self.newest_at_horizon.values_mut()) {
            *index -= count;
        }
        self.index.restart();
        self.length -= count;
        self.pruned.horizon -= count as u32;
        self.patches.forget_first(count, count);
    }

    /// Adds all frames to the index.
    fn commit(&mut self) {
        for index in self.index.last() as usize..self.length {
            let header = self.header(index).expect("it is below the length");
            self.index.push(number_in(&header));
        }
    }

    /// The number of frames that have an image or a patch in memory.
    fn resident_frames(&self) -> usize {
        let in_memory = self.extents.iter().map(|(_, extent)| match extent {
            Extent::InMemory(frames) => frames.len(),
            Extent::Spilled(_) | Extent::Checkpointed(_) => 0,
        });
        in_memory.sum::<usize>() - self.pruned.dropped as usize
    }

    fn push(&mut self, frame: Frame) {
        match self.extents.last_mut() {
            Some((_, Extent::InMemory(frames))) if frames.len() < CHUNK_FRAMES => {
                frames.push(frame);
            }
            _ => {
                let mut frames = Vec::with_capacity(CHUNK_FRAMES);
                frames.push(frame);
                self.extents.push((self.length, Extent::InMemory(frames)));
            }
        }
        self.length += 1;
    }
}

/// The frames of one epoch, shared by its connections.
pub(crate) struct FrameStore {
    page_bytes: usize,
    poisoned: AtomicBool,
    frames: RwLock<Frames>,
}

impl FrameStore {
    /// A store that begins with `frames`.
    pub(crate) fn new(page_size: PageSize, frames: Frames) -> FrameStore {
        FrameStore {
            page_bytes: page_size.as_usize(),
            poisoned: AtomicBool::new(false),
            frames: RwLock::new(frames),
        }
    }

    /// Whether a rollback has ended this epoch.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }

    /// Ends this epoch and takes its frames. Reads and writes that do not hold the lock yet will
    /// not see them.
    pub(crate) fn poison_and_take(&self) -> Frames {
        let mut frames = write_lock(&self.frames);
        self.poisoned.store(true, Ordering::Release);
        std::mem::replace(&mut frames, Frames::empty())
    }

    /// Takes out the images of the frames up to `last`, which a checkpoint has just written.
    pub(crate) fn release(&self, last: u32) -> Result<Released, FrameFault> {
        Ok(self.write_frames()?.release(last as usize))
    }

    /// Removes the checkpointed frames, and renumbers the others. There must be no concurrent
    /// reader or writer.
    pub(crate) fn restart(&self) {
        write_lock(&self.frames).restart();
    }

    /// Locks the frames for reading. The poison flag is checked under the lock, so a rollback that
    /// takes the frames has either not begun, or is detected.
    fn read_frames(&self) -> Result<RwLockReadGuard<'_, Frames>, FrameFault> {
        let frames = read_lock(&self.frames);
        if self.is_poisoned() {
            Err(FrameFault::Poisoned)
        } else {
            Ok(frames)
        }
    }

    /// The same for writing.
    fn write_frames(&self) -> Result<RwLockWriteGuard<'_, Frames>, FrameFault> {
        let frames = write_lock(&self.frames);
        if self.is_poisoned() {
            Err(FrameFault::Poisoned)
        } else {
            Ok(frames)
        }
    }

    /// Serves a read of `into.len()` bytes at `offset` of the WAL file: part of the WAL header, or
    /// part of one frame. The caller must read an image that is not in memory.
    pub(crate) fn read(
        &self,
        offset: u64,
        into: &mut [u8],
    ) -> Result<Option<Elsewhere>, FrameFault> {
        let frames = self.read_frames()?;
        let (index, at) = match self.locate(offset)? {
            Location::WalHeader(at) => {
                let bytes = frames.wal_header.get(at..at + into.len());
                into.copy_from_slice(bytes.ok_or(FrameFault::Shape)?);
                return Ok(None);
            }
            Location::Frame(index, at) => (index, at),
        };
        let in_header = FRAME_HEADER_BYTES.saturating_sub(at).min(into.len());
        let (head, tail) = into.split_at_mut(in_header);
        if in_header > 0 {
            head.copy_from_slice(&frames.header(index)?[at..at + in_header]);
        }
        if tail.is_empty() {
            return Ok(None);
        }
        let at = (at + in_header) - FRAME_HEADER_BYTES;
        match frames.get(index)? {
            (Extent::InMemory(extent), within)
                if extent[within].page.is_some() || extent[within].patched.is_none() =>
            {
                let page = extent[within].page.as_ref();
                let page = page.ok_or_else(|| frames.absence(index))?;
                tail.copy_from_slice(page.get(at..at + tail.len()).ok_or(FrameFault::Shape)?);
            }
            _ if (at, tail.len()) != (0, self.page_bytes) => return Err(FrameFault::Shape),
            _ if in_header > 0 => tail.fill(0),
            (Extent::InMemory(extent), at) => {
                let (number, frame) = (number_in(&extent[at].header), index as u32 + 1);
                let (base, patches) = frames.chain(index, true)?;
                let frame = NewestFrame { number, frame };
                return Ok(Some(Elsewhere::Patched(frame, base, patches)));
            }
            (Extent::Spilled(spill), at) => return Ok(spill.slot(at).map(Elsewhere::Spill)),
            (Extent::Checkpointed(numbers), at) => return Ok(Some(Elsewhere::File(numbers[at]))),
        }
        Ok(None)
    }

    /// Identifies the part of the WAL file that a write of this many bytes at `offset` covers.
    pub(crate) fn part(&self, offset: u64, bytes: usize) -> Result<Part, FrameFault> {
        match (self.locate(offset)?, bytes) {
            (Location::WalHeader(0), WAL_HEADER_BYTES) => Ok(Part::WalHeader),
            (Location::Frame(index, 0), FRAME_HEADER_BYTES) => Ok(Part::FrameHeader(index)),
            (Location::Frame(index, FRAME_HEADER_BYTES), _) if bytes == self.page_bytes => {
                Ok(Part::Page(index))
            }
            _ => Err(FrameFault::Shape),
        }
    }

    /// Stores the header of the WAL.
    pub(crate) fn write_wal_header(&self, bytes: &[u8]) -> Result<(), FrameFault> {
        self.write_frames()?.wal_header = bytes.try_into().map_err(|_| FrameFault::Shape)?;
        Ok(())
    }

    /// Stores the header of a frame, in a transaction that began after `committed` frames. Returns
    /// the size of the database if it is the last frame of a commit.
    pub(crate) fn write_header(
        &self,
        committed: usize,
        index: usize,
        bytes: &[u8],
    ) -> Result<Option<u32>, FrameFault> {
        let header: FrameHeader = bytes.try_into().map_err(|_| FrameFault::Shape)?;
        let number = number_in(&header);
        let frames = &mut *self.write_frames()?;
        if index > frames.length {
            return Err(FrameFault::Shape);
        } else if index < frames.length {
            match frames.get_mut(index)? {
                (Extent::InMemory(frames), at) => frames[at].header = header,
                (Extent::Spilled(spill), at) => spill.frames[at].number = number,
                (Extent::Checkpointed(_), _) => return Err(FrameFault::Shape),
            }
        } else if let Some((first, Extent::Spilled(spill))) = frames.extents.last_mut()
            && *first == committed
        {
            spill.frames.push(SpilledFrame { number, sum: 0 });
            frames.length += 1;
        } else {
            frames.push(Frame {
                header,
                page: None,
                checksum: None,
                patched: None,
            });
        }
        let [_, _, _, _, a, b, c, d, ..] = header;
        Ok(Some(u32::from_be_bytes([a, b, c, d])).filter(|pages| *pages > 0))
    }

    /// Stores the image of a frame. For a spilled frame it returns the slot: the caller must write
    /// the image there, and call [`FrameStore::note_written`].
    pub(crate) fn write_page(
        &self,
        index: usize,
        bytes: &[u8],
    ) -> Result<Option<Slot>, FrameFault> {
        // The allocation and the copy are made before the lock is taken.
        let (page, checksum) = (Page::from(bytes), crc32fast::hash(bytes));
        match self.write_frames()?.get_mut(index)? {
            (Extent::InMemory(frames), at) => {
                (frames[at].page, frames[at].checksum) = (Some(page), Some(checksum));
            }
            (Extent::Spilled(spill), at) => return Ok(spill.slot(at)),
            (Extent::Checkpointed(_), _) => return Err(FrameFault::Shape),
        }
        Ok(None)
    }

    /// Records the checksum of an image that was written to the spill file.
    pub(crate) fn note_written(&self, index: usize, sum: u32) -> Result<(), FrameFault> {
        if let (Extent::Spilled(spill), at) = self.write_frames()?.get_mut(index)? {
            spill.frames[at].sum = sum;
        }
        Ok(())
    }

    /// The frames after the first `committed`, if they are in memory and `index` is the next frame.
    pub(crate) fn in_memory_before(
        &self,
        committed: usize,
        index: usize,
    ) -> Result<Option<Vec<(PageNumber, Page)>>, FrameFault> {
        let frames = self.read_frames()?;
        if index != frames.length {
            return Ok(None);
        }
        let mut pages = Vec::new();
        for index in committed..index {
            let Image::InMemory(page) = frames.image(index)? else {
                return Ok(None);
            };
            pages.push((number_in(&frames.header(index)?), page));
        }
        Ok(Some(pages))
    }

    /// The spilled transaction that has the frame at `index`, up to that frame.
    pub(crate) fn spill_up_to(&self, index: usize) -> Result<Spill, FrameFault> {
        let frames = self.read_frames()?;
        let (Extent::Spilled(spill), at) = frames.get(index)? else {
            return Err(FrameFault::Missing);
        };
        let mut spill = spill.clone();
        spill.frames.truncate(at + 1);
        Ok(spill)
    }

    /// Makes the frames up to `max_frame` the committed ones, and drops the others, which belong to
    /// a transaction that rolled back. The caller holds WRITE.
    pub(crate) fn end_at(&self, max_frame: u32) {
        let mut frames = write_lock(&self.frames);
        frames.truncate(max_frame as usize);
        frames.commit();
    }

    /// The newest committed frame of a page up to `last`, unless that is checkpointed.
    pub(crate) fn find(&self, number: PageNumber, last: u32) -> Option<u32> {
        read_lock(&self.frames).index.find(number, last)
    }

    /// The page of a frame.
    pub(crate) fn number(&self, frame: u32) -> Result<PageNumber, FrameFault> {
        Ok(number_in(&self.read_frames()?.header(frame as usize - 1)?))
    }

    /// The offset of a frame's image in the WAL file.
    pub(crate) fn offset_of(&self, frame: u32) -> u64 {
        let frames_bytes = u64::from(frame) * (FRAME_HEADER_BYTES + self.page_bytes) as u64;
        WAL_HEADER_BYTES as u64 + frames_bytes - self.page_bytes as u64
    }

    /// Replaces all frames after the first `kept` with those of `spill`, followed by `pages`. The
    /// caller holds WRITE.
    pub(crate) fn replace_after<'a>(
        &self,
        kept: usize,
        spill: Option<Spill>,
        pages: impl IntoIterator<Item = &'a (PageNumber, Page)>,
    ) -> Result<(), FrameFault> {
        let mut frames = self.write_frames()?;
        frames.truncate(kept);
        if let Some(spill) = spill.filter(|spill| !spill.frames.is_empty()) {
            frames.length += spill.frames.len();
            frames.extents.push((kept, Extent::Spilled(spill)));
        }
        for (number, page) in pages {
            frames.push(Frame {
                header: header_of(*number),
                page: Some(page.clone()),
                checksum: None,
                patched: None,
            });
        }
        Ok(())
    }

    /// The page numbers of the frames `first..=last`.
    pub(crate) fn numbers(&self, first: u32, last: u32) -> Result<Vec<PageNumber>, FrameFault> {
        let frames = self.read_frames()?;
        let (mut next, end) = (first as usize - 1, last as usize);
        let mut numbers = Vec::with_capacity(end.saturating_sub(next));
        while next < end {
            let (extent, at) = frames.get(next)?;
            extent.numbers(at, end - next, &mut numbers);
            next = first as usize - 1 + numbers.len();
        }
        Ok(numbers)
    }

    /// The newest frame in `first..=last` of each page that has one, sorted by page number.
    pub(crate) fn newest(&self, first: u32, last: u32) -> Result<Vec<NewestFrame>, FrameFault> {
        let frames = self.numbers(first, last)?.into_iter().zip(first..);
        let frames = frames.map(|(number, frame)| NewestFrame { number, frame });
        let mut newest: Vec<_> = frames.collect();
        newest.sort_unstable_by_key(|entry| (entry.number, std::cmp::Reverse(entry.frame)));
        newest.dedup_by_key(|entry| entry.number);
        Ok(newest)
    }

    /// The images of these frames, in the same order.
    pub(crate) fn images(
        &self,
        of: &[NewestFrame],
    ) -> Result<Vec<(PageNumber, Image)>, FrameFault> {
        let frames = self.read_frames()?;
        let mut images = Vec::with_capacity(of.len());
        for entry in of {
            images.push((entry.number, frames.image(entry.frame as usize - 1)?));
        }
        Ok(images)
    }

    /// The image of one frame.
    pub(crate) fn image(&self, frame: u32) -> Result<Image, FrameFault> {
        self.read_frames()?.image(frame as usize - 1)
    }

    /// The CRC-32 of a frame's image; `None` if it has been checkpointed.
    pub(crate) fn checksum(&self, frame: u32) -> Result<Option<u32>, FrameFault> {
        let (frames, index) = (self.read_frames()?, frame as usize - 1);
        match frames.get(index)? {
            (Extent::InMemory(extent), at) => {
                let Frame { page, checksum, .. } = &extent[at];
                let checksum = checksum.or_else(|| page.as_deref().map(crc32fast::hash));
                checksum.map(Some).ok_or_else(|| frames.absence(index))
            }
            (Extent::Spilled(spill), at) => Ok(Some(spill.frames[at].sum)),
            (Extent::Checkpointed(_), _) => Ok(None),
        }
    }

    /// The newest image of a page as of the frame `last`, or of the horizon if that is later.
    pub(crate) fn newest_image(&self, number: PageNumber, last: u32) -> Result<Image, FrameFault> {
        let frames = self.read_frames()?;
        match frames.index.find(number, last.max(frames.pruned.horizon)) {
            Some(frame) => frames.image(frame as usize - 1),
            None => Ok(Image::Checkpointed),
        }
    }

    /// Drops the images after the frame `kept` that are superseded as of the committed frame
    /// `horizon`.
    pub(crate) fn prune(&self, horizon: u32, kept: u32) {
        let superseded = write_lock(&self.frames).prune(horizon, kept as usize);
        // Readers do not wait while the memory is released.
        drop(superseded);
    }

    /// How far the frames have been pruned.
    pub(crate) fn pruned(&self) -> Pruned {
        read_lock(&self.frames).pruned
    }

    /// The number of frames, including those of an open transaction.
    pub(crate) fn length(&self) -> usize {
        read_lock(&self.frames).length
    }

    /// The page images and patches that this store holds in memory, in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        let frames = read_lock(&self.frames);
        (frames.patches).bytes_of(frames.resident_frames(), self.page_bytes)
    }

    /// Splits an offset in the WAL file into a frame (from 0) and an offset within it.
    fn locate(&self, offset: u64) -> Result<Location, FrameFault> {
        let Some(in_frames) = offset.checked_sub(WAL_HEADER_BYTES as u64) else {
            return Ok(Location::WalHeader(offset as usize));
        };
        let frame_bytes = (FRAME_HEADER_BYTES + self.page_bytes) as u64;
        let frame = usize::try_from(in_frames / frame_bytes).map_err(|_| FrameFault::Shape)?;
        Ok(Location::Frame(frame, (in_frames % frame_bytes) as usize))
    }
}

/// A page and the number of its newest frame in some range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewestFrame {
    /// The page.
    pub(crate) number: PageNumber,
    /// The frame, from 1.
    pub(crate) frame: u32,
}

enum Location {
    WalHeader(usize),
    Frame(usize, usize),
}

#[cfg(test)]
mod tests;
