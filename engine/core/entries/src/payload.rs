//! The payload of a log entry: a list of typed sections.
//!
//! A section holds the pages that transactions changed in one database, or a [`DatabaseAct`], which
//! creates, drops or restores one. Its layout is `tag u8, 0 u8, 0 u16, body length u32, body`, and
//! a reader rejects an unknown tag. All integers are little-endian. The byte tables are in
//! `docs/FORMAT.md`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ringlite_raft::{EntryKind, LogIndex};
use ringlite_types::DatabaseId;
use ringlite_vfs::{ContentDigest, Page, PageNumber, PageSize, Patch};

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
/// The database, its size and the number of pages.
const PAGES_HEADER_BYTES: usize = 16;

const IMAGE_RAW: u8 = 0;
const IMAGE_ZERO_RUN: u8 = 1;
const IMAGE_PATCH: u8 = 2;
/// A shorter run of zeros is not worth encoding.
const ZERO_RUN_BYTES_MIN: usize = 64;

/// The changes of one entry to one database: its changed pages, and its new size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseChange {
    /// The database.
    pub database: DatabaseId,
    /// Its size in pages after the change.
    pub page_count: u32,
    /// The pages that are logged whole, by ascending page number.
    pub pages: Vec<(PageNumber, Page)>,
    /// The other changed pages, by ascending page number. Only a change with digests has any.
    pub patches: Vec<(PageNumber, Patch)>,
    /// From format level 10, if the database has a digest. A chunk has none.
    pub digests: Option<DigestStep>,
}

impl DatabaseChange {
    /// All its pages, by ascending page number.
    pub fn page_changes(&self) -> impl Iterator<Item = (PageNumber, PageChange)> {
        let mut pages = self.pages.iter().peekable();
        let mut patches = self.patches.iter().peekable();
        std::iter::from_fn(move || {
            let is_next = |(at, _): &&(_, _)| pages.peek().is_none_or(|(whole, _)| at < whole);
            match patches.next_if(is_next) {
                Some((number, patch)) => Some((*number, PageChange::Patch(patch.clone()))),
                None => (pages.next()).map(|(at, page)| (*at, PageChange::Whole(page.clone()))),
            }
        })
    }

    /// Adds a page after all others.
    pub fn push(&mut self, number: PageNumber, change: PageChange) {
        match change {
            PageChange::Whole(page) => self.pages.push((number, page)),
            PageChange::Patch(patch) => self.patches.push((number, patch)),
        }
    }
}

/// How an entry changes one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageChange {
    /// It has the new image.
    Whole(Page),
    /// It overwrites parts of the image after the database's previous entry.
    Patch(Patch),
}

impl PageChange {
    /// A patch if there is a base and most of the page is unchanged, otherwise the whole page.
    pub fn of(base: Option<&Page>, page: Page) -> Self {
        let patch = base.map(|base| Patch::between(base, &page));
        match patch.filter(|patch| patch.is_small(page.len())) {
            Some(patch) => Self::Patch(patch),
            None => Self::Whole(page),
        }
    }

    /// The length of the image, or of the ranges.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Whole(page) => page.len(),
            Self::Patch(patch) => patch.encoded().len(),
        }
    }

    /// One change with the effect of this one followed by `later`; `None` if they do not match.
    pub fn then(&self, later: Self) -> Option<Self> {
        match (self, later) {
            (_, whole @ Self::Whole(_)) => Some(whole),
            (Self::Whole(page), Self::Patch(patch)) => patch.apply(page).map(Self::Whole),
            (Self::Patch(earlier), Self::Patch(patch)) => Some(Self::Patch(earlier.then(&patch))),
        }
    }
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
        for (number, page) in change.page_changes() {
            if out.len() >= part_bytes {
                close_pages(&mut out, &section);
                parts.push((EntryKind::DataPart, out.split().freeze()));
                section = open_pages(&mut out, TAG_PAGES, change);
            }
            put_change(&mut out, number, &page);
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
        for (number, page) in change.page_changes() {
            put_change(&mut out, number, &page);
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
        let patches = change.patches.iter().map(|(_, it)| it.encoded().len() + 16);
        // With space for a few write records.
        pages.chain(patches).sum::<usize>() + 96 + DigestStep::BYTES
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

fn put_change(out: &mut BytesMut, number: PageNumber, change: &PageChange) {
    out.put_u32_le(number.0);
    match change {
        PageChange::Whole(page) => put_page(out, page),
        PageChange::Patch(patch) => {
            out.put_u8(IMAGE_PATCH);
            out.put_bytes(0, 3);
            out.put_u32_le(patch.encoded().len() as u32);
            out.put_u32_le(patch.checksum());
            out.put_slice(patch.encoded());
        }
    }
}

/// Either the whole image, or the image without its longest run of zeros, which in a B-tree page
/// lies between the cell pointers and the cells.
fn put_page(out: &mut BytesMut, page: &[u8]) {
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
    for (word, bytes) in page.as_chunks::<8>().0.iter().enumerate() {
        if *bytes != [0; 8] {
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
        let (tag, mut body) = take_section(&mut payload)?;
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
        let (tag, body) = take_section(&mut payload)?;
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

/// Whether a payload creates a database. An act is the first section of its entry.
pub fn creates_database(mut payload: &[u8]) -> bool {
    matches!(take_section(&mut payload), Ok((TAG_CREATE_DATABASE, _)))
}

/// Whether most pages of a payload are patches. Compressing it would then cost more than it saves,
/// except on a slow link.
pub fn is_mostly_patches(mut payload: &[u8]) -> bool {
    let (mut patches, mut pages) = (0, 0);
    while let Ok((tag, body)) = take_section(&mut payload) {
        if tag == TAG_PAGES_WITH_DIGESTS {
            let mut rest = (body.get(PAGES_HEADER_BYTES + DigestStep::BYTES..)).unwrap_or_default();
            while let Ok((_, stored)) = take_page(&mut rest) {
                patches += usize::from(matches!(stored, StoredPage::Patch { .. }));
                pages += 1;
            }
        }
    }
    2 * patches > pages
}

/// Splits off the next section: its tag and its body.
fn take_section<'a>(payload: &mut &'a [u8]) -> Result<(u8, &'a [u8]), PayloadError> {
    let header = take(payload, SECTION_HEADER_BYTES, "a section header")?;
    let body_bytes = (&header[4..]).get_u32_le() as usize;
    Ok((header[0], take(payload, body_bytes, "a section")?))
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
            digest: if body.is_empty() {
                None
            } else {
                Some(ContentDigest(take_u64(body, "a digest")?))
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
    let mut change = DatabaseChange {
        database,
        page_count,
        pages: Vec::new(),
        patches: Vec::new(),
        digests,
    };
    for _ in 0..count {
        let (number, stored) = take_page(body)?;
        change.push(number, stored.decode()?);
    }
    if !body.is_empty() {
        return Err(PayloadError::BadField("section length"));
    }
    if digests.is_some() || change.patches.is_empty() {
        Ok(change)
    } else {
        Err(PayloadError::BadField("image kind"))
    }
}

/// The fields of one page in a payload.
enum StoredPage<'a> {
    /// Zeros lie between `head` and `tail`.
    Whole {
        size: PageSize,
        head: &'a [u8],
        tail: &'a [u8],
    },
    Patch {
        checksum: u32,
        ranges: &'a [u8],
    },
}

impl StoredPage<'_> {
    fn decode(&self) -> Result<PageChange, PayloadError> {
        match *self {
            Self::Whole { size, head, .. } if head.len() == size.as_usize() => {
                Ok(PageChange::Whole(Page::from(head)))
            }
            Self::Whole { size, head, tail } => Ok(PageChange::Whole(Page::build(size, |page| {
                page[..head.len()].copy_from_slice(head);
                page[size.as_usize() - tail.len()..].copy_from_slice(tail);
            }))),
            Self::Patch { checksum, ranges } => (Patch::decode(checksum, ranges))
                .map(PageChange::Patch)
                .ok_or(PayloadError::BadField("range")),
        }
    }
}

fn take_page<'a>(body: &mut &'a [u8]) -> Result<(PageNumber, StoredPage<'a>), PayloadError> {
    let number = PageNumber(take_u32(body, "a page number")?);
    let image = take(body, 4, "an image kind")?[0];
    let length = take_u32(body, "a page length")?;
    if image == IMAGE_PATCH {
        let checksum = take_u32(body, "a checksum")?;
        let ranges = take(body, length as usize, "a patch")?;
        return Ok((number, StoredPage::Patch { checksum, ranges }));
    }
    let size = PageSize::new(length).map_err(|_| PayloadError::BadField("page length"))?;
    let (start, end) = match image {
        IMAGE_RAW => (length, length),
        IMAGE_ZERO_RUN => (take_u32(body, "a zero run")?, take_u32(body, "a zero run")?),
        _ => return Err(PayloadError::BadField("image kind")),
    };
    if start > end || end > length {
        return Err(PayloadError::BadField("zero run"));
    }
    let head = take(body, start as usize, "a page")?;
    let tail = take(body, (length - end) as usize, "a page")?;
    Ok((number, StoredPage::Whole { size, head, tail }))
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
