//! A page as a sequence of operations: literals, zeros, and copies from base pages.
//!
//! The bases of a section's pages form one dictionary, in the order of the pages. A copy names its
//! source by its *shift*: the distance from the same offset in the page's own base.

use ringlite_types::varint::put_number;

use super::fields::{DeltaError, require, take_bytes, take_number};

const LITERAL: u64 = 0;
/// A copy with shift 0.
const UNCHANGED: u64 = 1;
/// A copy whose shift follows, relative to that of the page's previous such copy.
const MOVED: u64 = 2;
const ZEROS: u64 = 3;
const KIND_BITS: u32 = 2;
/// As a length: the rest of the page.
const REST: usize = 0;

/// The base of each page of a section, where there is one.
#[derive(Clone, Copy)]
pub(super) struct Dictionary<'a> {
    pub(super) bases: &'a [Option<&'a [u8]>],
    /// A power of two, and the length of every base.
    pub(super) page_bytes: usize,
}

impl<'a> Dictionary<'a> {
    /// The place in `bases` and the offset that `shift` leads to from offset `at` of page `place`.
    pub(super) fn locate(self, place: usize, at: usize, shift: isize) -> (usize, usize) {
        let position = (place * self.page_bytes + at).wrapping_add_signed(shift);
        (
            position >> self.page_bytes.trailing_zeros(),
            position & (self.page_bytes - 1),
        )
    }

    pub(super) fn base(self, place: usize) -> Option<&'a [u8]> {
        *self.bases.get(place)?
    }
}

/// A part of a page that needs no literal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Match {
    pub(super) start: usize,
    pub(super) end: usize,
    /// `None` for zeros.
    pub(super) shift: Option<isize>,
}

/// Writes a page as `matches`, which are in order, with literals between them.
pub(super) fn put_page(out: &mut Vec<u8>, page: &[u8], matches: &[Match]) {
    let put_operation = |out: &mut Vec<u8>, kind, start, end| {
        let length = if end == page.len() { REST } else { end - start };
        put_number(out, (length as u64) << KIND_BITS | kind);
    };
    let put_literal = |out: &mut Vec<u8>, start, end| {
        if start < end {
            put_operation(out, LITERAL, start, end);
            out.extend_from_slice(&page[start..end]);
        }
    };
    let (mut done, mut last_shift) = (0, 0);
    for &Match { start, end, shift } in matches {
        put_literal(out, done, start);
        match shift {
            None => put_operation(out, ZEROS, start, end),
            Some(0) => put_operation(out, UNCHANGED, start, end),
            Some(shift) => {
                put_operation(out, MOVED, start, end);
                put_number(out, zigzag(shift - last_shift));
                last_shift = shift;
            }
        }
        done = end;
    }
    put_literal(out, done, page.len());
}

/// Builds the page at `place` of a section in `page`, which must be all zeros.
pub(super) fn take_page(
    from: &mut &[u8],
    dictionary: Dictionary<'_>,
    place: usize,
    page: &mut [u8],
) -> Result<(), DeltaError> {
    let (mut done, mut last_shift) = (0, 0_isize);
    while done < page.len() {
        let operation: u64 = take_number::<u32>(from)?.into();
        let length = match (operation >> KIND_BITS) as usize {
            REST => page.len() - done,
            length => length,
        };
        require(length <= page.len() - done)?;
        let base_bytes = |shift| {
            let (source, offset) = dictionary.locate(place, done, shift);
            let base = dictionary.base(source).ok_or(DeltaError::MissingBase)?;
            take_bytes(&mut base.get(offset..).unwrap_or_default(), length)
        };
        let into = &mut page[done..done + length];
        match operation & ((1 << KIND_BITS) - 1) {
            LITERAL => into.copy_from_slice(take_bytes(from, length)?),
            UNCHANGED => into.copy_from_slice(base_bytes(0)?),
            MOVED => {
                last_shift = last_shift.wrapping_add(unzigzag(take_number(from)?));
                into.copy_from_slice(base_bytes(last_shift)?);
            }
            _ => {}
        }
        done += length;
    }
    Ok(())
}

/// Maps numbers of small magnitude to small numbers: 0, -1, 1, -2 to 0, 1, 2, 3.
fn zigzag(number: isize) -> u64 {
    ((number << 1) ^ (number >> (isize::BITS - 1))) as u64
}

fn unzigzag(number: u64) -> isize {
    (number >> 1) as isize ^ -((number & 1) as isize)
}
