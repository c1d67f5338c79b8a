//! Patches: the byte ranges in which a page differs from its previous image, its *base*.
//!
//! Ranges only overwrite. A byte that no patch of a sequence covers is the same in all the images
//! that they produce, so the sequence also gives its last image from any mixture of those. That is
//! how log replay repairs a torn page.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::page::{Page, PageSize};

/// Ranges consist of whole blocks of this size.
const BLOCK_BYTES: usize = 16;
/// The first block and the number of blocks, each as a little-endian `u16`.
const RANGE_HEADER_BYTES: usize = 4;

/// Byte ranges that turn a page's base into its next image, and the CRC-32 of that image. A clone
/// shares the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Patch {
    checksum: u32,
    /// Ascending ranges that do not overlap, each with its header.
    encoded: Arc<[u8]>,
}

impl Patch {
    /// The blocks in which `page` differs from `base`, with adjacent ones joined. Followers repeat
    /// this for a delta, so the result is part of the format.
    ///
    /// # Panics
    /// If their lengths differ.
    pub fn between(base: &Page, page: &Page) -> Patch {
        Patch::with_checksum(base, page, crc32fast::hash(page))
    }

    /// The same, if the CRC-32 of `page` is known.
    pub(crate) fn with_checksum(base: &Page, page: &Page, checksum: u32) -> Patch {
        assert_eq!(base.len(), page.len(), "a base has the size of its page");
        let (old, _) = base.as_chunks::<BLOCK_BYTES>();
        let (new, _) = page.as_chunks::<BLOCK_BYTES>();
        let mut encoder = Encoder::with_capacity(page.len() / 4);
        let next = |from: usize, differs: bool| {
            let mut blocks = old[from..].iter().zip(&new[from..]);
            Some(from + blocks.position(|(old, new)| (old != new) == differs)?)
        };
        let mut end = 0;
        while let Some(start) = next(end, true) {
            end = next(start, false).unwrap_or(new.len());
            encoder.push(start * BLOCK_BYTES, new[start..end].as_flattened());
        }
        encoder.finish(checksum)
    }

    /// A patch without ranges, which only verifies an image.
    pub(crate) fn empty(checksum: u32) -> Patch {
        // An allocation of its own, because the address identifies a frame's patch.
        Encoder::with_capacity(0).finish(checksum)
    }

    /// A patch from its [`checksum`](Patch::checksum) and its [`encoded`](Patch::encoded) ranges.
    /// `None` if a range is empty, truncated, out of order or beyond the largest page.
    pub fn decode(checksum: u32, encoded: &[u8]) -> Option<Patch> {
        let (mut rest, mut end) = (encoded, 0);
        while !rest.is_empty() {
            let (offset, bytes) = take_range(&mut rest)?;
            if bytes.is_empty() || offset < end {
                return None;
            }
            end = offset + bytes.len();
        }
        let encoded = encoded.into();
        (end <= PageSize::MAX.as_usize()).then_some(Patch { checksum, encoded })
    }

    /// The CRC-32 of the image that it produces.
    pub fn checksum(&self) -> u32 {
        self.checksum
    }

    /// Its ranges, as the log stores them.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Whether it is worth using instead of a whole page of this length, which needs no base.
    pub fn is_small(&self, page_bytes: usize) -> bool {
        self.encoded.len() <= page_bytes / 2
    }

    /// The image that it produces from `base`; `None` if that fails the checksum.
    pub fn apply(&self, base: &Page) -> Option<Page> {
        let page = self.fits(base.len()).then(|| {
            let overwrite = |page: &mut [u8]| self.overwrite(page);
            base.clone().edited(overwrite)
        })?;
        (crc32fast::hash(&page) == self.checksum).then_some(page)
    }

    /// One patch with the effect of this one followed by `later`.
    #[must_use]
    pub fn then(&self, later: &Patch) -> Patch {
        let mut encoder = Encoder::with_capacity(self.encoded.len() + later.encoded.len());
        let mut earlier = self.ranges().peekable();
        let end_of_page = (PageSize::MAX.as_usize(), &[][..]);
        for (next, bytes) in later.ranges().chain([end_of_page]) {
            while let Some(&(offset, old)) = earlier.peek().filter(|(offset, _)| *offset < next) {
                let visible = offset.max(encoder.end)..next.min(offset + old.len());
                if !visible.is_empty() {
                    encoder.push(
                        visible.start,
                        &old[visible.start - offset..visible.end - offset],
                    );
                }
                if offset + old.len() > next {
                    // Its end may show again after the later range.
                    break;
                }
                earlier.next();
            }
            encoder.push(next, bytes);
        }
        encoder.finish(later.checksum)
    }

    /// Whether all its ranges are within a page of this length.
    pub(crate) fn fits(&self, page_bytes: usize) -> bool {
        self.covered().all(|range| range.end <= page_bytes)
    }

    /// Writes its ranges into a page that it [fits](Patch::fits).
    pub(crate) fn overwrite(&self, page: &mut [u8]) {
        for (offset, bytes) in self.ranges() {
            page[offset..offset + bytes.len()].copy_from_slice(bytes);
        }
    }

    /// The parts of the page that it overwrites.
    pub(crate) fn covered(&self) -> impl Iterator<Item = Range<usize>> {
        self.ranges()
            .map(|(offset, bytes)| offset..offset + bytes.len())
    }

    /// Its ranges: the offset of each in the page, and its bytes.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || take_range(&mut rest))
    }
}

impl fmt::Debug for Patch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Patch({:?})", Vec::from_iter(self.covered()))
    }
}

/// Splits off the next range: its offset in the page, and its bytes.
fn take_range<'a>(from: &mut &'a [u8]) -> Option<(usize, &'a [u8])> {
    let (&[a, b, c, d], rest) = from.split_first_chunk::<RANGE_HEADER_BYTES>()?;
    let in_bytes = |blocks| usize::from(u16::from_le_bytes(blocks)) * BLOCK_BYTES;
    let (bytes, rest) = rest.split_at_checked(in_bytes([c, d]))?;
    *from = rest;
    Some((in_bytes([a, b]), bytes))
}

/// Encodes ascending ranges, and joins adjacent ones.
struct Encoder {
    encoded: Vec<u8>,
    /// The place of the last range's header in `encoded`.
    header: Option<usize>,
    /// Where that range ends in the page.
    end: usize,
}

impl Encoder {
    fn with_capacity(bytes: usize) -> Encoder {
        Encoder {
            encoded: Vec::with_capacity(bytes),
            header: None,
            end: 0,
        }
    }

    fn push(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let in_blocks = |bytes: usize| ((bytes / BLOCK_BYTES) as u16).to_le_bytes();
        let header = self.header.filter(|_| offset == self.end);
        let header = header.unwrap_or_else(|| {
            let header = [in_blocks(offset), in_blocks(0)];
            self.encoded.extend_from_slice(header.as_flattened());
            self.encoded.len() - RANGE_HEADER_BYTES
        });
        self.encoded.extend_from_slice(bytes);
        let start = header + RANGE_HEADER_BYTES;
        let length = in_blocks(self.encoded.len() - start);
        self.encoded[start - length.len()..start].copy_from_slice(&length);
        (self.header, self.end) = (Some(header), offset + bytes.len());
    }

    fn finish(self, checksum: u32) -> Patch {
        let encoded = self.encoded.into();
        Patch { checksum, encoded }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Successive images of a page of any size.
    fn images() -> impl Strategy<Value = Vec<Page>> {
        let edits = prop::collection::vec(any::<(u16, u16, u8)>(), 0..6);
        (9..=16_u32, prop::collection::vec(edits, 1..6)).prop_map(|(size_bits, versions)| {
            let mut page = vec![0; 1 << size_bits];
            let mut images = vec![Page::from(&page[..])];
            for edits in versions {
                for (start, length, byte) in edits {
                    let start = usize::from(start) % page.len();
                    let end = start + (usize::from(length) >> (length % 16));
                    page[start..end.min(1 << size_bits)].fill(byte);
                }
                images.push(Page::from(&page[..]));
            }
            images
        })
    }

    fn merged(images: &[Page]) -> Patch {
        let patches = images.windows(2).map(|it| Patch::between(&it[0], &it[1]));
        patches.reduce(|all, next| all.then(&next)).unwrap()
    }

    #[test]
    fn a_patch_has_the_documented_bytes() {
        let base = Page::from(&[0; 512][..]);
        let page = base
            .clone()
            .edited(|page| (page[31], page[32], page[511]) = (1, 2, 3));
        let mut expected = vec![0; 4 + 32 + 4 + 16];
        expected[..4].copy_from_slice(&[1, 0, 2, 0]);
        expected[36..40].copy_from_slice(&[31, 0, 1, 0]);
        (expected[19], expected[20], expected[55]) = (1, 2, 3);
        assert_eq!(Patch::between(&base, &page).encoded(), expected);
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        let range = |first: u16, count: u8| {
            let bytes = vec![7; usize::from(count) * BLOCK_BYTES];
            [&first.to_le_bytes()[..], &[count, 0], &bytes].concat()
        };
        assert!(Patch::decode(0, &[range(1, 2), range(4_095, 1)].concat()).is_some());
        let overlapping = [range(1, 2), range(2, 1)].concat();
        for invalid in [
            &range(1, 0),
            &range(4_095, 2),
            &overlapping,
            &range(1, 1)[..19],
        ] {
            assert_eq!(Patch::decode(0, invalid), None);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn merged_patches_repair_any_mixture_of_their_images(images in images(), mixture: u64) {
            let torn = images[0].clone().edited(|page| {
                for (sector, bytes) in page.chunks_mut(128).enumerate() {
                    let version = mixture.rotate_left(3 * sector as u32) as usize % images.len();
                    bytes.copy_from_slice(&images[version][sector * 128..][..128]);
                }
            });
            let patch = merged(&images);
            prop_assert_eq!(patch.apply(&torn), images.last().cloned());
            prop_assert_eq!(Patch::decode(patch.checksum(), patch.encoded()), Some(patch));
        }

        #[test]
        fn a_corrupt_base_is_detected_or_overwritten(images in images(), at: prop::sample::Index) {
            let (patch, at) = (merged(&images), at.index(images[0].len()));
            let is_overwritten = patch.covered().any(|range| range.contains(&at));
            let result = patch.apply(&images[0].clone().edited(|page| page[at] ^= 1));
            prop_assert_eq!(result.as_ref(), images.last().filter(|_| is_overwritten));
        }
    }
}
