//! The frames of snapshot and repair connections, each with a length, a type and a checksum.
//!
//! ```text
//! leader                                  member
//!   Offer: the snapshot's head     ->
//!                                  <-     Compare: the position     (or Done, Refused, NoSpace)
//!                                  <-     Hashes, ahead of the transfer
//!   Delta, Delta, FileEnd, ...     ->
//!                                  <-     Received, Hashes, ...
//!   End: the targets               ->
//!                                  <-     Done                      (or Refused)
//! ```
//!
//! ```text
//! a node with corrupt pages                another node
//!   AskPages                       ->
//!                                  <-     Pages                     (or Refused)
//!
//! a node with a wrong file                 another node
//!   AskChecksums                   ->
//!                                  <-     Checksums                 (or Refused)
//! ```

pub mod delta;

use bytes::{Buf as _, BufMut as _, Bytes};
use delta::{BlockHash, Delta};
use futures_lite::{AsyncRead, AsyncReadExt as _};
use ringlite_entries::writes::SavedWrites;
use ringlite_entries::{DatabaseFile, SnapshotHead, SnapshotId};
use ringlite_log::Position;
use ringlite_raft::{Configuration, EntryId, LogIndex, Term};
use ringlite_types::DatabaseId;
use ringlite_vfs::{PageNumber, PageSize, validate_database_name};

const VERSION: u16 = 1;
/// The value of the header's shard field. The connection's hello names the shard for all frames.
const SHARD: u32 = 0;
const HEADER_BYTES: usize = 16;
/// Enough for a head with several hundred thousand databases. All other frames are far shorter.
const BODY_BYTES_MAX: usize = 16 << 20;
/// The largest chunk. Each is read, verified and written as a unit, and occupies the event loop for
/// some tens of microseconds.
pub const CHUNK_BYTES_MAX: usize = 128 << 10;
/// The longest reason for a rejection.
const REASON_BYTES_MAX: usize = 1 << 10;

/// One frame. Files are identified by their position in the head's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The head of the snapshot, which lists its contents.
    Offer(SnapshotHead),
    /// The end of a file.
    FileEnd {
        /// The file's number.
        file: u32,
        /// The file's length.
        bytes: u64,
    },
    /// The file will not be sent: the head omits it, or its database was dropped meanwhile.
    FileGone {
        /// The file's number.
        file: u32,
    },
    /// All files were sent.
    End {
        /// The targets of the databases after their files were read, in order.
        targets: Vec<LogIndex>,
    },
    /// Acknowledges the data that has arrived on this connection.
    Received {
        /// The total bytes of files, counted after expansion.
        bytes: u64,
    },
    /// The member has installed the snapshot, or no longer needs it.
    Done,
    /// The member rejects the snapshot, or cannot provide the requested pages.
    Refused {
        /// A message for the log of the other node.
        reason: String,
    },
    /// Requests pages of a database.
    AskPages {
        /// The database's id.
        database: DatabaseId,
        /// The pages must be as of this index or a later one.
        index_min: LogIndex,
        /// The requested pages.
        numbers: Vec<PageNumber>,
    },
    /// The response to [`Frame::AskPages`].
    Pages {
        /// The index as of which the pages were read.
        applied: LogIndex,
        /// The size of each page.
        page_size: PageSize,
        /// The requested pages that the node has.
        pages: Vec<(PageNumber, Bytes)>,
    },
    /// The position from which the member needs the files, and sends hashes.
    Compare(Position),
    /// The hashes of consecutive blocks of the member's own file.
    Hashes {
        /// The position of the first block.
        at: Position,
        /// No more hashes of this file follow.
        is_last: bool,
        /// One hash for each block.
        hashes: Vec<BlockHash>,
    },
    /// The next bytes of a file, for a member that sends hashes.
    Delta(Delta),
    /// Requests the checksums of consecutive pages of a database. From format level 10 on.
    AskChecksums {
        /// The database's id.
        database: DatabaseId,
        /// The checksums must be as of this index or a later one.
        index_min: LogIndex,
        /// The first page, from 1.
        first: u32,
    },
    /// The response to [`Frame::AskChecksums`].
    Checksums {
        /// The index as of which they were read.
        applied: LogIndex,
        /// The size of the database then, in pages.
        page_count: u32,
        /// The CRC-32 of as many pages as the node has chosen; none if the database is shorter.
        checksums: Vec<u32>,
    },
    /// The member has space for one copy of the databases, but not for two. From format level 10.
    NoSpace,
}

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length does not match the body, or exceeds the limit.
    #[error("a frame's length is wrong or exceeds the limit")]
    Length,
    /// The checksum does not match.
    #[error("frame checksum mismatch")]
    Checksum,
    /// The version or the type is unknown.
    #[error("unknown frame version or type")]
    Unknown,
    /// A field is missing or invalid.
    #[error("a frame has an invalid field")]
    Content,
}

impl From<FrameError> for std::io::Error {
    fn from(error: FrameError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

impl Frame {
    /// Encodes the frame with its header.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = begin(self.type_byte());
        match self {
            Frame::Offer(head) => put_offer(&mut out, head),
            Frame::FileEnd { file, bytes } => {
                out.put_u32_le(*file);
                out.put_u64_le(*bytes);
            }
            Frame::FileGone { file } => out.put_u32_le(*file),
            Frame::End { targets } => out.extend(targets.iter().flat_map(|it| it.0.to_le_bytes())),
            Frame::Compare(at) => put_position(&mut out, *at),
            Frame::Hashes {
                at,
                is_last,
                hashes,
            } => put_hashes(&mut out, *at, *is_last, hashes),
            Frame::Delta(delta) => put_delta(&mut out, delta),
            Frame::Received { bytes } => out.put_u64_le(*bytes),
            Frame::Done | Frame::NoSpace => {}
            Frame::Refused { reason } => {
                let end = reason.floor_char_boundary(REASON_BYTES_MAX);
                out.put_slice(&reason.as_bytes()[..end]);
            }
            Frame::AskPages {
                database,
                index_min,
                numbers,
            } => put_words(
                &mut out,
                &[database.0.0, index_min.0],
                numbers.iter().map(|it| it.0),
            ),
            Frame::Pages {
                applied,
                page_size,
                pages,
            } => put_pages(&mut out, *applied, *page_size, pages),
            Frame::AskChecksums {
                database,
                index_min,
                first,
            } => put_words(&mut out, &[database.0.0, index_min.0], [*first]),
            Frame::Checksums {
                applied,
                page_count,
                checksums,
            } => put_words(
                &mut out,
                &[applied.0],
                [*page_count].iter().chain(checksums).copied(),
            ),
        }
        finish(&mut out);
        out
    }

    fn type_byte(&self) -> u8 {
        match self {
            Frame::Offer(head) if head.bytes == 0 => 1,
            Frame::FileEnd { .. } => 3,
            Frame::FileGone { .. } => 4,
            Frame::End { .. } => 5,
            Frame::Received { .. } => 7,
            Frame::Done => 8,
            Frame::Refused { .. } => 9,
            Frame::AskPages { .. } => 10,
            Frame::Pages { .. } => 11,
            Frame::Compare(_) => 12,
            Frame::Hashes { .. } => 13,
            Frame::Delta(_) => 14,
            Frame::AskChecksums { .. } => 15,
            Frame::Checksums { .. } => 16,
            Frame::Offer(_) => 17,
            Frame::NoSpace => 18,
        }
    }

    fn decode(header: &[u8; HEADER_BYTES], body: Bytes) -> Result<Frame, FrameError> {
        let mut fixed = &header[4..];
        let crc = fixed.get_u32_le();
        if crc != checksum(&header[8..], &body) {
            return Err(FrameError::Checksum);
        }
        if fixed.get_u16_le() != VERSION {
            return Err(FrameError::Unknown);
        }
        let type_byte = fixed.get_u8();
        if fixed.get_u8() != 0 || fixed.get_u32_le() != SHARD {
            return Err(FrameError::Content);
        }
        decode_body(type_byte, body).unwrap_or(Err(FrameError::Content))
    }

    /// Decodes a frame that occupies all of `bytes`.
    ///
    /// # Errors
    /// The bytes are not a valid frame.
    pub fn from_bytes(bytes: &[u8]) -> Result<Frame, FrameError> {
        let (header, body) = bytes.split_first_chunk().ok_or(FrameError::Length)?;
        if (&header[..4]).get_u32_le() as usize != body.len() {
            return Err(FrameError::Length);
        }
        Frame::decode(header, Bytes::copy_from_slice(body))
    }

    /// Reads the next frame.
    ///
    /// # Errors
    /// The stream fails or ends, or the frame is invalid.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Frame> {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let body_bytes = (&header[..4]).get_u32_le() as usize;
        if body_bytes > BODY_BYTES_MAX {
            return Err(FrameError::Length.into());
        }
        let mut body = vec![0; body_bytes];
        stream.read_exact(&mut body).await?;
        Ok(Frame::decode(&header, body.into())?)
    }
}

fn begin(type_byte: u8) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64_le(0); // length and checksum, once they are known
    out.put_u16_le(VERSION);
    out.put_u8(type_byte);
    out.put_u8(0);
    out.put_u32_le(SHARD);
    out
}

fn finish(out: &mut [u8]) {
    let body_bytes = (out.len() - HEADER_BYTES) as u32;
    out[..4].copy_from_slice(&body_bytes.to_le_bytes());
    let crc = checksum(&out[8..HEADER_BYTES], &out[HEADER_BYTES..]);
    out[4..8].copy_from_slice(&crc.to_le_bytes());
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(header);
    hasher.update(body);
    hasher.finalize()
}

/// Returns `None` if the body is truncated or has an invalid field.
fn decode_body(type_byte: u8, mut body: Bytes) -> Option<Result<Frame, FrameError>> {
    let frame = match type_byte {
        1 => Frame::Offer(take_head(&mut body)?),
        3 => Frame::FileEnd {
            file: body.try_get_u32_le().ok()?,
            bytes: body.try_get_u64_le().ok()?,
        },
        4 => Frame::FileGone {
            file: body.try_get_u32_le().ok()?,
        },
        5 => {
            let mut targets = Vec::with_capacity(body.len() / 8);
            while !body.is_empty() {
                targets.push(LogIndex(body.try_get_u64_le().ok()?));
            }
            Frame::End { targets }
        }
        7 => Frame::Received {
            bytes: body.try_get_u64_le().ok()?,
        },
        8 => Frame::Done,
        9 => {
            let reason = body.split_off(0);
            Frame::Refused {
                reason: String::from_utf8_lossy(&reason).into_owned(),
            }
        }
        10 => Frame::AskPages {
            database: DatabaseId(LogIndex(body.try_get_u64_le().ok()?)),
            index_min: LogIndex(body.try_get_u64_le().ok()?),
            numbers: take_numbers(&mut body)?
                .into_iter()
                .map(PageNumber)
                .collect(),
        },
        11 => take_pages(&mut body)?,
        12 => Frame::Compare(take_position(&mut body)?),
        13 => take_hashes(&mut body)?,
        14 => Frame::Delta(take_delta(&mut body)?),
        15 => Frame::AskChecksums {
            database: DatabaseId(LogIndex(body.try_get_u64_le().ok()?)),
            index_min: LogIndex(body.try_get_u64_le().ok()?),
            first: body.try_get_u32_le().ok().filter(|first| *first > 0)?,
        },
        16 => Frame::Checksums {
            applied: LogIndex(body.try_get_u64_le().ok()?),
            page_count: body.try_get_u32_le().ok().filter(|count| *count > 0)?,
            checksums: take_numbers(&mut body)?,
        },
        17 => Frame::Offer(take_sized_offer(&mut body)?),
        18 => Frame::NoSpace,
        _ => return Some(Err(FrameError::Unknown)),
    };
    body.is_empty().then_some(Ok(frame))
}

/// Appends fields of 8 bytes, and then numbers of 4 bytes.
fn put_words(out: &mut Vec<u8>, fields: &[u64], numbers: impl IntoIterator<Item = u32>) {
    out.extend(fields.iter().flat_map(|field| field.to_le_bytes()));
    out.extend(numbers.into_iter().flat_map(u32::to_le_bytes));
}

/// Takes the rest of a body as numbers of 4 bytes.
fn take_numbers(body: &mut Bytes) -> Option<Vec<u32>> {
    let rest = body.split_off(0);
    let (numbers, partial) = rest.as_chunks();
    (partial.is_empty()).then(|| numbers.iter().copied().map(u32::from_le_bytes).collect())
}

fn put_pages(out: &mut Vec<u8>, applied: LogIndex, size: PageSize, pages: &[(PageNumber, Bytes)]) {
    out.put_u64_le(applied.0);
    out.put_u32_le(size.bytes());
    for (number, page) in pages {
        out.put_u32_le(number.0);
        out.put_slice(page);
    }
}

fn take_pages(body: &mut Bytes) -> Option<Frame> {
    let applied = LogIndex(body.try_get_u64_le().ok()?);
    let page_size = PageSize::new(body.try_get_u32_le().ok()?).ok()?;
    let mut pages = Vec::new();
    while !body.is_empty() {
        let number = PageNumber(body.try_get_u32_le().ok()?);
        pages.push((number, take(body, page_size.as_usize())?));
    }
    Some(Frame::Pages {
        applied,
        page_size,
        pages,
    })
}

fn put_position(out: &mut Vec<u8>, at: Position) {
    out.put_u32_le(at.file);
    out.put_u64_le(at.offset);
}

/// Rejects an offset that no file can have, so that adding to one cannot overflow.
fn take_position(body: &mut Bytes) -> Option<Position> {
    let file = body.try_get_u32_le().ok()?;
    let offset = u64::try_from(body.try_get_i64_le().ok()?).ok()?;
    Some(Position { file, offset })
}

fn take_flag(body: &mut Bytes) -> Option<bool> {
    let flag = body.try_get_u8().ok()?;
    (flag <= 1).then_some(flag == 1)
}

fn put_hashes(out: &mut Vec<u8>, at: Position, is_last: bool, hashes: &[BlockHash]) {
    put_position(out, at);
    out.put_u8(is_last.into());
    out.put_slice(hashes.as_flattened());
}

fn take_hashes(body: &mut Bytes) -> Option<Frame> {
    let (at, is_last) = (take_position(body)?, take_flag(body)?);
    let rest = body.split_off(0);
    let (hashes, partial) = rest.as_chunks();
    let is_valid = partial.is_empty()
        && hashes.len() <= delta::REUSED_BLOCKS_MAX
        && (is_last || !hashes.is_empty());
    is_valid.then(|| Frame::Hashes {
        at,
        is_last,
        hashes: hashes.to_vec(),
    })
}

fn put_delta(out: &mut Vec<u8>, delta: &Delta) {
    put_position(out, delta.at);
    out.put_u32_le(delta.bytes);
    out.put_u32_le(delta.reused);
    out.put_u8(delta.is_compressed.into());
    out.put_slice(&delta.literals);
}

fn take_delta(body: &mut Bytes) -> Option<Delta> {
    let delta = Delta {
        at: take_position(body)?,
        bytes: body.try_get_u32_le().ok()?,
        reused: body.try_get_u32_le().ok()?,
        is_compressed: take_flag(body)?,
        literals: body.split_off(0),
    };
    let is_valid = (1..=CHUNK_BYTES_MAX).contains(&(delta.bytes as usize));
    is_valid.then_some(delta)
}

fn put_offer(out: &mut Vec<u8>, head: &SnapshotHead) {
    if head.bytes > 0 {
        out.put_u64_le(head.bytes);
        out.put_u8(head.overwrites.into());
    }
    put_head(out, head);
}

fn take_sized_offer(body: &mut Bytes) -> Option<SnapshotHead> {
    Some(SnapshotHead {
        bytes: body.try_get_u64_le().ok().filter(|bytes| *bytes > 0)?,
        overwrites: take_flag(body)?,
        ..take_head(body)?
    })
}

/// Encodes a head. A member also stores these bytes with the staged files.
pub fn put_head(out: &mut Vec<u8>, head: &SnapshotHead) {
    let configuration = head.configuration.encode();
    out.put_u64_le(head.id.term.0);
    out.put_u64_le(head.id.serial);
    out.put_u64_le(head.base.index.0);
    out.put_u64_le(head.base.term.0);
    out.put_u32_le(configuration.len() as u32);
    out.put_u32_le(head.databases.len() as u32);
    out.put_slice(&configuration);
    for database in &head.databases {
        database.encode(out);
    }
    out.put_slice(head.writes.as_bytes());
}

/// Decodes a head; `None` if it is invalid. A valid head can be installed: its names are valid and
/// unique database names.
pub(crate) fn take_head(body: &mut Bytes) -> Option<SnapshotHead> {
    let id = SnapshotId {
        term: Term(body.try_get_u64_le().ok()?),
        serial: body.try_get_u64_le().ok()?,
    };
    let base = EntryId {
        index: LogIndex(body.try_get_u64_le().ok()?),
        term: Term(body.try_get_u64_le().ok()?),
    };
    let configuration_bytes = body.try_get_u32_le().ok()? as usize;
    let count = body.try_get_u32_le().ok()?;
    let configuration = take(body, configuration_bytes)?;
    let configuration = Configuration::decode(configuration).ok()?;
    let mut databases = Vec::new();
    for _ in 0..count {
        databases.push(take_database(body)?);
    }
    let mut names: Vec<&str> = databases.iter().map(|file| file.name.as_str()).collect();
    names.sort_unstable();
    let is_valid = id.term >= base.term
        && base.index > LogIndex::ZERO
        && base.term > Term(0)
        && [id.term, base.term].iter().all(|term| *term <= Term::MAX)
        && base.index <= LogIndex::MAX
        && !configuration.members().is_empty()
        && names.windows(2).all(|pair| pair[0] != pair[1])
        && databases.windows(2).all(|pair| pair[0].id < pair[1].id);
    is_valid.then_some(SnapshotHead {
        id,
        base,
        configuration,
        databases,
        writes: SavedWrites::parse(body.split_off(0))?,
        bytes: 0,
        overwrites: false,
    })
}

fn take_database(body: &mut Bytes) -> Option<DatabaseFile> {
    let database = DatabaseFile::decode(body)?;
    validate_database_name(&database.name).ok()?;
    (database.target <= LogIndex::MAX).then_some(database)
}

fn take(body: &mut Bytes, bytes: usize) -> Option<Bytes> {
    (bytes <= body.len()).then(|| body.split_to(bytes))
}

#[cfg(test)]
mod tests;
