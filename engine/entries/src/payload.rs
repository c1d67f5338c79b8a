//! The payload of a log entry: a list of typed sections.
//!
//! A section holds the pages that transactions changed in one database, or a [`DatabaseAct`], which
//! creates, drops or restores one. Its layout is `tag u8, 0 u8, 0 u16, body length u32, body`, and
//! a reader rejects an unknown tag. All integers are little-endian. The byte tables are in
//! `docs/FORMAT.md`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ringlite_raft::{EntryKind, LogIndex};
use ringlite_vfs::{ContentDigest, Page, PageNumber, PageSize};

use crate::DatabaseId;

/// The default size at which a payload is closed and the next part starts. A part can exceed it by
/// one page. It bounds the size of an entry, and of a message between nodes.
pub const PART_BYTES: usize = 1 << 20;

const TAG_CREATE_DATABASE: u8 = 1;
const TAG_PAGES: u8 = 2;
const TAG_DROP_DATABASE: u8 = 3;
const TAG_BEGIN_RESTORE: u8 = 4;
const TAG_RESTORE_CHUNK: u8 = 5;
const TAG_FINISH_RESTORE: u8 = 6;
const TAG_ABORT_RESTORE: u8 = 7;
const TAG_PAGES_AHEAD: u8 = 8;
const TAG_DISCARD_AHEAD: u8 = 9;
const TAG_WRITES: u8 = 10;
const TAG_PAGES_WITH_DIGESTS: u8 = 11;
const TAG_REQUEST_DIGEST: u8 = 12;
const TAG_SET_DIGEST: u8 = 13;
const SECTION_HEADER_BYTES: usize = 8;

const IMAGE_RAW: u8 = 0;
const IMAGE_ZERO_RUN: u8 = 1;
/// A shorter run of zeros is not worth encoding.
const ZERO_RUN_BYTES_MIN: usize = 64;

/// The changes of one entry to one database: whole pages, and its new size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseChange {
    /// The database.
    pub database: DatabaseId,
    /// Its size in pages after the change.
    pub page_count: u32,
    /// The changed pages, by ascending page number.
    pub pages: Vec<(PageNumber, Page)>,
    /// From format level 10, if the database has a digest. A chunk has none.
    pub digests: Option<DigestStep>,
}

/// The content digest of a database before and after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestStep {
    /// Before it.
    pub before: ContentDigest,
    /// After it.
    pub after: ContentDigest,
}

impl DigestStep {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn put(self, out: &mut impl BufMut) {
        out.put_u64_le(self.before.0);
        out.put_u64_le(self.after.0);
    }

    /// `bytes` has [`DigestStep::BYTES`].
    pub(crate) fn of(mut bytes: &[u8]) -> Self {
        Self {
            before: ContentDigest(bytes.get_u64_le()),
            after: ContentDigest(bytes.get_u64_le()),
        }
    }
}

/// A restore's identity: the index of the entry that began it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RestoreId(pub LogIndex);

/// An operation on a whole database. Pages are in the leader's WAL before they are in its log, but
/// an act takes effect at the same point on every node: when its entry is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseAct {
    /// Creates a database, whose id is the index of the entry.
    Create {
        /// The name clients open it by.
        name: String,
        /// The size of its pages.
        page_size: PageSize,
    },
    /// Drops a database, which frees its name.
    Drop {
        /// The database.
        database: DatabaseId,
    },
    /// Starts a restore, whose id is the index of the entry. Nothing of it is visible before
    /// [`DatabaseAct::FinishRestore`], and the no-op entry of a new term discards it.
    BeginRestore {
        /// The length of the file, in bytes.
        file_bytes: u64,
    },
    /// A chunk of the file. Chunks come in order and without gaps.
    RestoreChunk {
        /// The restore.
        restore: RestoreId,
        /// Its offset in the file.
        offset: u64,
        /// The bytes.
        bytes: Bytes,
    },
    /// Turns the complete file into a database, whose id is the index of the entry.
    FinishRestore {
        /// The restore.
        restore: RestoreId,
        /// The database of this name that it atomically replaces, if there is one.
        replaces: Option<DatabaseId>,
        /// The name clients open it by.
        name: String,
    },
    /// Discards the received part of a file.
    AbortRestore {
        /// The restore.
        restore: RestoreId,
    },
    /// Has each member report the digest of its copy to the leader. From format level 10 on.
    RequestDigest {
        /// The database.
        database: DatabaseId,
    },
    /// Sets the digest that every copy of a database must have. From format level 10 on.
    SetDigest {
        /// The database.
        database: DatabaseId,
        /// `None` accepts any copy.
        digest: Option<ContentDigest>,
    },
}

/// One decoded section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Section {
    /// An operation on a whole database.
    Act(DatabaseAct),
    /// Pages of one database changed.
    Pages(DatabaseChange),
    /// A chunk of the pages that the next [`Section::Pages`] of their database will change.
    PagesAhead(DatabaseChange),
    /// Discards the staged chunks of this database.
    DiscardAhead(DatabaseId),
    /// The records of the tagged writes that commit with this entry.
    Writes(Bytes),
}

impl Section {
    /// Its pages, if it has any.
    pub fn change(&self) -> Option<&DatabaseChange> {
        match self {
            Self::Pages(change) | Self::PagesAhead(change) => Some(change),
            Self::Act(_) | Self::DiscardAhead(_) | Self::Writes(_) => None,
        }
    }
}

/// Why a payload cannot be decoded. Its checksum was valid, so the cause is a bug or a newer
/// version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// It ends within a field.
    #[error("the payload is truncated in {0}")]
    Truncated(&'static str),
    /// A tag that this version does not know.
    #[error("the payload has a section of unknown kind {0}; a newer version wrote it")]
    UnknownSection(u8),
    /// A field has an impossible value.
    #[error("the payload has an invalid {0}")]
    BadField(&'static str),
}

/// Encodes an act as the payload of an entry.
pub fn encode_act(act: &DatabaseAct) -> Bytes {
    let mut out = BytesMut::with_capacity(SECTION_HEADER_BYTES + 16 + act_bytes(act));
    put_section_header(&mut out, 0, 0);
    out[0] = match act {
        DatabaseAct::Create { name, page_size } => {
            out.put_u32_le(page_size.bytes());
            out.put_slice(name.as_bytes());
            TAG_CREATE_DATABASE
        }
        DatabaseAct::Drop { database } => {
            out.put_u64_le(database.0.0);
            TAG_DROP_DATABASE
        }
        DatabaseAct::BeginRestore { file_bytes } => {
            out.put_u64_le(*file_bytes);
            TAG_BEGIN_RESTORE
        }
        DatabaseAct::RestoreChunk {
            restore,
            offset,
            bytes,
        } => {
            out.put_u64_le(restore.0.0);
            out.put_u64_le(*offset);
            out.put_slice(bytes);
            TAG_RESTORE_CHUNK
        }
        DatabaseAct::FinishRestore {
            restore,
            replaces,
            name,
        } => {
            out.put_u64_le(restore.0.0);
            // No entry has index 0, so no database has that id.
            out.put_u64_le(replaces.map_or(0, |database| database.0.0));
            out.put_slice(name.as_bytes());
            TAG_FINISH_RESTORE
        }
        DatabaseAct::AbortRestore { restore } => {
            out.put_u64_le(restore.0.0);
            TAG_ABORT_RESTORE
        }
        DatabaseAct::RequestDigest { database } => {
            out.put_u64_le(database.0.0);
            TAG_REQUEST_DIGEST
        }
        DatabaseAct::SetDigest { database, digest } => {
            out.put_u64_le(database.0.0);
            out.extend(digest.iter().flat_map(|digest| digest.0.to_le_bytes()));
            TAG_SET_DIGEST
        }
    };
    let body_bytes = (out.len() - SECTION_HEADER_BYTES) as u32;
    out[4..SECTION_HEADER_BYTES].copy_from_slice(&body_bytes.to_le_bytes());
    out.freeze()
}

/// The length of an act's variable-length field.
fn act_bytes(act: &DatabaseAct) -> usize {
    match act {
        DatabaseAct::Create { name, .. } | DatabaseAct::FinishRestore { name, .. } => name.len(),
        DatabaseAct::RestoreChunk { bytes, .. } => bytes.len(),
        _ => 0,
    }
}

/// Encodes changes as the payload of one entry or, if they are long, of a run of entries.
///
/// All but the last are [`EntryKind::DataPart`], and each part can be decoded on its own. A part is
/// closed once it is `part_bytes` long.
pub fn encode_changes(changes: &[DatabaseChange], part_bytes: usize) -> Vec<(EntryKind, Bytes)> {
    let mut parts = Vec::new();
    let mut out = BytesMut::with_capacity(first_part_capacity(changes, part_bytes));
    for change in changes {
        let mut section = open_pages(&mut out, TAG_PAGES, change);
        for (number, page) in &change.pages {
            if out.len() >= part_bytes {
                close_pages(&mut out, &section);
                parts.push((EntryKind::DataPart, out.split().freeze()));
                section = open_pages(&mut out, TAG_PAGES, change);
            }
            put_page(&mut out, *number, page);
            section.pages += 1;
        }
        close_pages(&mut out, &section);
    }
    parts.push((EntryKind::Data, out.freeze()));
    parts
}

/// Encodes chunks of large transactions as the payload of an entry. From format level 2 on.
pub fn encode_ahead(changes: &[DatabaseChange]) -> Bytes {
    encode_tagged(changes.iter().map(|change| (TAG_PAGES_AHEAD, change)))
}

/// Encodes the pages and write records that [`decode`] returned as the same bytes. Deltas rely on
/// that, so a version that encodes a page differently receives only whole pages from this one.
pub fn encode_pages(sections: &[Section]) -> Bytes {
    let pages = encode_tagged(sections.iter().filter_map(|section| match section {
        Section::Pages(change) => Some((TAG_PAGES, change)),
        Section::PagesAhead(change) => Some((TAG_PAGES_AHEAD, change)),
        Section::Act(_) | Section::DiscardAhead(_) | Section::Writes(_) => None,
    }));
    match sections.last() {
        Some(Section::Writes(records)) => append_writes(pages, records),
        _ => pages,
    }
}

/// Appends a section of write records to a payload. From format level 6 on.
pub fn append_writes(payload: Bytes, records: &[u8]) -> Bytes {
    let mut out = BytesMut::from(payload);
    put_section_header(&mut out, TAG_WRITES, records.len());
    out.put_slice(records);
    out.freeze()
}

fn encode_tagged<'a>(changes: impl Iterator<Item = (u8, &'a DatabaseChange)> + Clone) -> Bytes {
    let capacity = first_part_capacity(changes.clone().map(|(_, change)| change), usize::MAX);
    let mut out = BytesMut::with_capacity(capacity);
    for (tag, change) in changes {
        let mut section = open_pages(&mut out, tag, change);
        for (number, page) in &change.pages {
            put_page(&mut out, *number, page);
            section.pages += 1;
        }
        close_pages(&mut out, &section);
    }
    out.freeze()
}

/// Encodes the payload of an entry that discards the staged chunks of a database. From format level
/// 3 on.
pub fn encode_discard(database: DatabaseId) -> Bytes {
    let mut out = BytesMut::new();
    put_section_header(&mut out, TAG_DISCARD_AHEAD, size_of::<u64>());
    out.put_u64_le(database.0.0);
    out.freeze()
}

fn first_part_capacity<'a>(
    changes: impl IntoIterator<Item = &'a DatabaseChange>,
    part_bytes: usize,
) -> usize {
    let section_bytes = |change: &DatabaseChange| {
        let pages = change.pages.iter().map(|(_, page)| page.len() + 16);
        // With space for a few write records.
        pages.sum::<usize>() + 96 + DigestStep::BYTES
    };
    let bytes: usize = changes.into_iter().map(section_bytes).sum();
    bytes.min(part_bytes.saturating_add(128 << 10))
}

struct OpenSection {
    start: usize,
    pages: u32,
}

fn open_pages(out: &mut BytesMut, tag: u8, change: &DatabaseChange) -> OpenSection {
    let start = out.len();
    let digests = change.digests.filter(|_| tag == TAG_PAGES);
    put_section_header(out, digests.map_or(tag, |_| TAG_PAGES_WITH_DIGESTS), 0);
    out.put_u64_le(change.database.0.0);
    out.put_u32_le(change.page_count);
    out.put_u32_le(0);
    if let Some(digests) = digests {
        digests.put(out);
    }
    OpenSection { start, pages: 0 }
}

fn close_pages(out: &mut BytesMut, section: &OpenSection) {
    let body_bytes = (out.len() - section.start - SECTION_HEADER_BYTES) as u32;
    let count_at = section.start + SECTION_HEADER_BYTES + 12;
    out[section.start + 4..section.start + 8].copy_from_slice(&body_bytes.to_le_bytes());
    out[count_at..count_at + 4].copy_from_slice(&section.pages.to_le_bytes());
}

fn put_section_header(out: &mut BytesMut, tag: u8, body_bytes: usize) {
    out.put_u8(tag);
    out.put_bytes(0, 3);
    out.put_u32_le(body_bytes as u32);
}

/// `number u32, image u8, 0 u8, size code u16, ...`: either the whole image or the image without
/// its longest run of zeros, which in a B-tree page lies between the cell pointers and the cells.
fn put_page(out: &mut BytesMut, number: PageNumber, page: &[u8]) {
    out.put_u32_le(number.0);
    let (start, end) = longest_zero_run(page);
    if end - start < ZERO_RUN_BYTES_MIN {
        out.put_u8(IMAGE_RAW);
        out.put_bytes(0, 3);
        out.put_u32_le(page.len() as u32);
        out.put_slice(page);
    } else {
        out.put_u8(IMAGE_ZERO_RUN);
        out.put_bytes(0, 3);
        out.put_u32_le(page.len() as u32);
        out.put_u32_le(start as u32);
        out.put_u32_le(end as u32);
        out.put_slice(&page[..start]);
        out.put_slice(&page[end..]);
    }
}

/// The longest run of zero words, as a byte range whose ends are multiples of eight.
fn longest_zero_run(page: &[u8]) -> (usize, usize) {
    let mut best = (0, 0);
    let mut run_start = 0;
    let mut end_run = |end: usize| {
        if end - run_start > best.1 - best.0 {
            best = (run_start, end);
        }
        run_start = end + 8;
    };
    for (word, bytes) in page.chunks_exact(8).enumerate() {
        if bytes != [0; 8] {
            end_run(word * 8);
        }
    }
    end_run(page.len());
    best
}

/// Decodes a payload. The pages are copies that share no memory with it.
pub fn decode(mut payload: &[u8]) -> Result<Vec<Section>, PayloadError> {
    let mut sections = Vec::with_capacity(1);
    while !payload.is_empty() {
        let header = take(&mut payload, SECTION_HEADER_BYTES, "a section header")?;
        let tag = header[0];
        let mut lengths = &header[4..];
        let mut body = take(&mut payload, lengths.get_u32_le() as usize, "a section")?;
        sections.push(match tag {
            TAG_PAGES | TAG_PAGES_WITH_DIGESTS => Section::Pages(decode_pages(tag, &mut body)?),
            TAG_PAGES_AHEAD => Section::PagesAhead(decode_pages(tag, &mut body)?),
            TAG_DISCARD_AHEAD => match body.try_into() {
                Ok(id) => Section::DiscardAhead(DatabaseId(LogIndex(u64::from_le_bytes(id)))),
                Err(_) => return Err(PayloadError::BadField("section length")),
            },
            TAG_WRITES => Section::Writes(Bytes::copy_from_slice(body)),
            tag => Section::Act(decode_act(tag, body)?),
        });
    }
    Ok(sections)
}

/// The databases that a payload drops or replaces, without decoding its pages.
pub fn ended_databases(mut payload: &[u8]) -> Result<Vec<DatabaseId>, PayloadError> {
    let mut ended = Vec::new();
    while !payload.is_empty() {
        let header = take(&mut payload, SECTION_HEADER_BYTES, "a section header")?;
        let tag = header[0];
        let mut lengths = &header[4..];
        let body = take(&mut payload, lengths.get_u32_le() as usize, "a section")?;
        if matches!(tag, TAG_DROP_DATABASE | TAG_FINISH_RESTORE) {
            ended.extend(match decode_act(tag, body)? {
                DatabaseAct::Drop { database } => Some(database),
                DatabaseAct::FinishRestore { replaces, .. } => replaces,
                _ => None,
            });
        }
    }
    Ok(ended)
}

fn decode_act(tag: u8, mut body: &[u8]) -> Result<DatabaseAct, PayloadError> {
    let body = &mut body;
    let act = match tag {
        TAG_CREATE_DATABASE => DatabaseAct::Create {
            page_size: PageSize::new(take_u32(body, "a page size")?)
                .map_err(|_| PayloadError::BadField("page size"))?,
            name: take_name(body)?,
        },
        TAG_DROP_DATABASE => DatabaseAct::Drop {
            database: DatabaseId(take_index(body, "a database id")?),
        },
        TAG_BEGIN_RESTORE => DatabaseAct::BeginRestore {
            file_bytes: take_u64(body, "a file length")?,
        },
        TAG_RESTORE_CHUNK => DatabaseAct::RestoreChunk {
            restore: RestoreId(take_index(body, "a restore id")?),
            offset: take_u64(body, "an offset")?,
            bytes: Bytes::copy_from_slice(std::mem::take(body)),
        },
        TAG_FINISH_RESTORE => DatabaseAct::FinishRestore {
            restore: RestoreId(take_index(body, "a restore id")?),
            replaces: Some(take_index(body, "a database id")?)
                .filter(|index| *index > LogIndex::ZERO)
                .map(DatabaseId),
            name: take_name(body)?,
        },
        TAG_ABORT_RESTORE => DatabaseAct::AbortRestore {
            restore: RestoreId(take_index(body, "a restore id")?),
        },
        TAG_REQUEST_DIGEST => DatabaseAct::RequestDigest {
            database: DatabaseId(take_index(body, "a database id")?),
        },
        TAG_SET_DIGEST => DatabaseAct::SetDigest {
            database: DatabaseId(take_index(body, "a database id")?),
            digest: match body.is_empty() {
                true => None,
                false => Some(ContentDigest(take_u64(body, "a digest")?)),
            },
        },
        unknown => return Err(PayloadError::UnknownSection(unknown)),
    };
    if !body.is_empty() {
        return Err(PayloadError::BadField("section length"));
    }
    Ok(act)
}

/// The rest of the body.
fn take_name(body: &mut &[u8]) -> Result<String, PayloadError> {
    let name = std::str::from_utf8(std::mem::take(body));
    name.map(str::to_owned)
        .map_err(|_| PayloadError::BadField("database name"))
}

fn decode_pages(tag: u8, body: &mut &[u8]) -> Result<DatabaseChange, PayloadError> {
    let database = DatabaseId(take_index(body, "a database id")?);
    let page_count = take_u32(body, "a database size")?;
    let count = take_u32(body, "a page count")?;
    let digests = match tag {
        TAG_PAGES_WITH_DIGESTS => Some(DigestStep::of(take(body, DigestStep::BYTES, "digests")?)),
        _ => None,
    };
    let mut pages = Vec::with_capacity((count as usize).min(PART_BYTES / 512));
    for _ in 0..count {
        pages.push(decode_page(body)?);
    }
    if !body.is_empty() {
        return Err(PayloadError::BadField("section length"));
    }
    Ok(DatabaseChange {
        database,
        page_count,
        pages,
        digests,
    })
}

fn decode_page(body: &mut &[u8]) -> Result<(PageNumber, Page), PayloadError> {
    let number = PageNumber(take_u32(body, "a page number")?);
    let image = take(body, 4, "an image kind")?[0];
    let page_bytes = take_u32(body, "a page length")?;
    let page_size = PageSize::new(page_bytes).map_err(|_| PayloadError::BadField("page length"))?;
    let page_bytes = page_size.bytes() as usize;
    match image {
        IMAGE_RAW => Ok((number, Page::from(take(body, page_bytes, "a page")?))),
        IMAGE_ZERO_RUN => {
            let start = take_u32(body, "a zero run")? as usize;
            let end = take_u32(body, "a zero run")? as usize;
            if start > end || end > page_bytes {
                return Err(PayloadError::BadField("zero run"));
            }
            let head = take(body, start, "a page")?;
            let tail = take(body, page_bytes - end, "a page")?;
            let page = Page::build(page_size, |page| {
                page[..start].copy_from_slice(head);
                page[end..].copy_from_slice(tail);
            });
            Ok((number, page))
        }
        _ => Err(PayloadError::BadField("image kind")),
    }
}

fn take<'a>(
    from: &mut &'a [u8],
    bytes: usize,
    what: &'static str,
) -> Result<&'a [u8], PayloadError> {
    let (head, rest) = from
        .split_at_checked(bytes)
        .ok_or(PayloadError::Truncated(what))?;
    *from = rest;
    Ok(head)
}

fn take_u32(from: &mut &[u8], what: &'static str) -> Result<u32, PayloadError> {
    Ok(take(from, 4, what)?.get_u32_le())
}

fn take_u64(from: &mut &[u8], what: &'static str) -> Result<u64, PayloadError> {
    Ok(take(from, 8, what)?.get_u64_le())
}

fn take_index(from: &mut &[u8], what: &'static str) -> Result<LogIndex, PayloadError> {
    take_u64(from, what).map(LogIndex)
}

#[cfg(test)]
mod tests;
