//! The delta of an entry: its payload, with each page described by literals and copies from bases.

mod fields;
mod matching;
mod operations;
#[cfg(test)]
mod tests;

use bytes::Bytes;
pub use fields::{DeltaError, require, take_bytes, take_number};
use operations::{Dictionary, put_page, take_page};
use ringlite_raft::LogIndex;
use ringlite_types::DatabaseId;
use ringlite_types::varint::put_number;
use ringlite_vfs::{Page, PageNumber, PageSize, Patch};
use xxhash_rust::xxh3::xxh3_64;

use crate::payload::{self, DatabaseChange, DigestStep, PageChange, Section};

/// An entry with more bytes of pages has no delta, which bounds the work of one step.
pub const PAGE_BYTES_MAX: usize = 2 << 20;
/// Added to the logarithm of a section's page size if its digests follow.
const HAS_DIGESTS: u32 = 32;
/// Added to it as well if each of its pages has a flag that says whether it is a patch.
const HAS_PATCHES: u32 = 64;

/// Encodes a payload against the images that `base` returns. `sections` must be the decoded
/// payload. `None` unless it holds only pages and write records, each patch has its base, and a
/// page shares bytes with a base.
pub fn encode<'a>(
    payload: &[u8],
    sections: &[Section],
    base: impl Fn(DatabaseId, PageNumber) -> Option<&'a Page>,
) -> Option<Bytes> {
    let (records, sections) = match sections {
        [pages @ .., Section::Writes(records)] => (&records[..], pages),
        pages => (&[][..], pages),
    };
    let mut out = Vec::with_capacity(512);
    put_number(&mut out, payload.len() as u64);
    out.extend_from_slice(&xxh3_64(payload).to_le_bytes());
    put_number(&mut out, sections.len() as u64);
    let mut operations = Vec::with_capacity(512);
    let mut uses_any = false;
    for section in sections {
        let change = section.change()?;
        let images = images_of(change, &base)?;
        let pages: Vec<&[u8]> = images.iter().map(|it| &it.page[..]).collect();
        let page_bytes = pages
            .first()
            .map_or(PageSize::MIN.as_usize(), |at| at.len());
        let numbers = images.iter().map(|it| it.number);
        let bases = sized(numbers.map(|at| base(change.database, at)), page_bytes);
        let dictionary = Dictionary {
            bases: &bases,
            page_bytes,
        };
        let mut is_used: Vec<_> = images.iter().map(|it| it.is_patch).collect();
        for (place, matches) in matching::find(&pages, dictionary).iter().enumerate() {
            put_page(&mut operations, pages[place], matches);
            for found in matches {
                if let Some(shift) = found.shift {
                    is_used[dictionary.locate(place, found.start, shift).0] = true;
                    uses_any = true;
                }
            }
        }
        let is_ahead = matches!(section, Section::PagesAhead(_));
        put_number(&mut out, change.database.0.0);
        put_number(&mut out, change.page_count.into());
        let has_patches = !change.patches.is_empty();
        let size_bits = page_bytes.ilog2()
            + change.digests.map_or(0, |_| HAS_DIGESTS)
            + u32::from(has_patches) * HAS_PATCHES;
        put_number(&mut out, flagged(size_bits.into(), is_ahead));
        if let Some(digests) = change.digests {
            digests.put(&mut out);
        }
        put_number(&mut out, pages.len() as u64);
        let mut previous = 0;
        for (image, is_used) in images.iter().zip(is_used) {
            let gap = image.number.0.wrapping_sub(previous).into();
            let gap = if has_patches {
                flagged(gap, image.is_patch)
            } else {
                gap
            };
            put_number(&mut out, flagged(gap, is_used));
            previous = image.number.0;
        }
    }
    uses_any.then(|| [&out, &operations, records].concat().into())
}

/// The new image of a page.
struct NewImage {
    number: PageNumber,
    page: Page,
    /// Whether the payload has it as a patch, which the receiver then computes again.
    is_patch: bool,
}

/// The new images of a change's pages; `None` if a patch cannot be reproduced from its base.
fn images_of<'a>(
    change: &DatabaseChange,
    base: impl Fn(DatabaseId, PageNumber) -> Option<&'a Page>,
) -> Option<Vec<NewImage>> {
    let image = |(number, changed)| {
        let (page, is_patch) = match changed {
            PageChange::Whole(page) => (page, false),
            PageChange::Patch(patch) => {
                let base = base(change.database, number)?;
                let page = patch.apply(base);
                (page.filter(|it| Patch::between(base, it) == patch)?, true)
            }
        };
        Some(NewImage {
            number,
            page,
            is_patch,
        })
    };
    change.page_changes().map(image).collect()
}

/// The images of the right size. Any other is of no use as a base.
fn sized<'a>(
    images: impl Iterator<Item = Option<&'a Page>>,
    page_bytes: usize,
) -> Vec<Option<&'a [u8]>> {
    let fitting = images.map(|image| image.filter(|image| image.len() == page_bytes));
    fitting.map(|image| Some(&image?[..])).collect()
}

fn flagged(number: u64, flag: bool) -> u64 {
    number << 1 | u64::from(flag)
}

fn unflagged(both: u64) -> (u64, bool) {
    (both >> 1, both & 1 == 1)
}

fn narrow(number: u64) -> Result<u32, DeltaError> {
    u32::try_from(number).map_err(|_| DeltaError::Malformed)
}

/// The length of the payload that a delta expands to.
///
/// # Errors
/// It does not begin with a length.
pub fn payload_bytes(mut delta: &[u8]) -> Result<usize, DeltaError> {
    take_number::<u32>(&mut delta).map(|bytes| bytes as usize)
}

/// A delta that is parsed up to its operations.
#[derive(Debug)]
pub struct Delta<'a> {
    payload_bytes: usize,
    checksum: &'a [u8],
    sections: Vec<SectionHeader>,
    operations: &'a [u8],
}

#[derive(Debug)]
struct SectionHeader {
    database: DatabaseId,
    page_count: u32,
    page_size: PageSize,
    is_ahead: bool,
    digests: Option<DigestStep>,
    pages: Vec<PageHeader>,
}

#[derive(Debug)]
struct PageHeader {
    number: PageNumber,
    /// Whether its base is needed.
    is_used: bool,
    is_patch: bool,
}

impl<'a> Delta<'a> {
    /// # Errors
    /// It is malformed, or would expand beyond the bound.
    pub fn parse(mut delta: &'a [u8]) -> Result<Self, DeltaError> {
        let from = &mut delta;
        let payload_bytes = take_number(from)?;
        let checksum = take_bytes(from, size_of::<u64>())?;
        let mut bytes_left = PAGE_BYTES_MAX;
        let mut sections = Vec::with_capacity(1);
        for _ in 0..take_number::<u16>(from)? {
            let database = DatabaseId(LogIndex(take_number(from)?));
            let page_count = take_number(from)?;
            let (size_bits, is_ahead) = unflagged(take_number(from)?);
            let size_bits = narrow(size_bits)?;
            let digests = match size_bits & HAS_DIGESTS {
                0 => None,
                _ => Some(DigestStep::of(take_bytes(from, DigestStep::BYTES)?)),
            };
            let has_patches = size_bits & HAS_PATCHES != 0;
            let size_bits = size_bits & !(HAS_DIGESTS | HAS_PATCHES);
            let page_size = PageSize::new(1_u32.checked_shl(size_bits).unwrap_or(0));
            let page_size = page_size.map_err(|_| DeltaError::Malformed)?;
            let count: usize = take_number(from)?;
            require(count <= bytes_left / page_size.as_usize())?;
            bytes_left -= count * page_size.as_usize();
            let mut pages = Vec::with_capacity(count);
            let mut number = 0_u32;
            for _ in 0..count {
                let (gap, is_used) = unflagged(take_number(from)?);
                let (gap, is_patch) = if has_patches {
                    unflagged(gap)
                } else {
                    (gap, false)
                };
                number = number.wrapping_add(narrow(gap)?);
                pages.push(PageHeader {
                    number: PageNumber(number),
                    is_used,
                    is_patch,
                });
            }
            sections.push(SectionHeader {
                database,
                page_count,
                page_size,
                is_ahead,
                digests,
                pages,
            });
        }
        Ok(Self {
            payload_bytes,
            checksum,
            sections,
            operations: delta,
        })
    }

    /// The total length of its pages.
    pub fn page_bytes(&self) -> usize {
        let sections = self.sections.iter();
        sections
            .map(|it| it.pages.len() * it.page_size.as_usize())
            .sum()
    }

    /// The bases that [`Delta::expand`] needs.
    pub fn bases(&self) -> impl Iterator<Item = (DatabaseId, PageNumber)> {
        self.sections.iter().flat_map(|section| {
            let used = section.pages.iter().filter(|page| page.is_used);
            used.map(|page| (section.database, page.number))
        })
    }

    /// Rebuilds the payload, and returns it with its sections.
    ///
    /// # Errors
    /// The result would differ from the payload that was encoded.
    pub fn expand<'b>(
        &self,
        base: impl Fn(DatabaseId, PageNumber) -> Option<&'b Page>,
    ) -> Result<(Bytes, Vec<Section>), DeltaError> {
        let mut operations = self.operations;
        let sections = self.sections.iter();
        let sections = sections.map(|section| section.expand(&mut operations, &base));
        let mut sections = sections.collect::<Result<Vec<_>, _>>()?;
        if !operations.is_empty() {
            sections.push(Section::Writes(Bytes::copy_from_slice(operations)));
        }
        let payload = payload::encode_pages(&sections);
        let is_right =
            payload.len() == self.payload_bytes && xxh3_64(&payload).to_le_bytes() == self.checksum;
        if is_right || mutation!(DeltaNotVerified) {
            Ok((payload, sections))
        } else {
            Err(DeltaError::WrongBase)
        }
    }
}

impl SectionHeader {
    fn expand<'b>(
        &self,
        operations: &mut &[u8],
        base: impl Fn(DatabaseId, PageNumber) -> Option<&'b Page>,
    ) -> Result<Section, DeltaError> {
        let page_bytes = self.page_size.as_usize();
        let wanted = self.pages.iter().map(|it| it.is_used.then_some(it.number));
        let bases = sized(wanted.map(|at| base(self.database, at?)), page_bytes);
        let dictionary = Dictionary {
            bases: &bases,
            page_bytes,
        };
        let mut change = DatabaseChange {
            database: self.database,
            page_count: self.page_count,
            pages: Vec::new(),
            patches: Vec::new(),
            digests: self.digests,
        };
        for (place, header) in self.pages.iter().enumerate() {
            let mut built = Ok(());
            let page = Page::build(self.page_size, |page| {
                built = take_page(operations, dictionary, place, page);
            });
            built?;
            let changed = if header.is_patch {
                let own = bases[place].and_then(|_| base(self.database, header.number));
                PageChange::Patch(Patch::between(own.ok_or(DeltaError::MissingBase)?, &page))
            } else {
                PageChange::Whole(page)
            };
            change.push(header.number, changed);
        }
        Ok(if self.is_ahead {
            Section::PagesAhead(change)
        } else {
            Section::Pages(change)
        })
    }
}
