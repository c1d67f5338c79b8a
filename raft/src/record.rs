//! The on-disk format of an entry: header, payload, and zero padding to the next 4 KiB block.
//!
//! The header has everything that recovery needs to classify the record and its neighbours; see
//! [`recover`](crate::recover). `docs/FORMAT.md` has the byte table. The magic, the version and the
//! header checksum have the same offsets in all versions, so that an unknown version can be
//! distinguished from a corrupt header.
//!
//! A record of version 3 may store its payload as an LZ4 block. The record's length and the payload
//! checksum refer to the stored bytes, so recovery classifies it without decompressing it.

use std::borrow::Cow;
use std::ops::Range;

use crate::entry::{Entry, EntryKind, PAYLOAD_BYTES_MAX};
use crate::{LogIndex, Term};

/// Records start at multiples of this, in bytes: the unit of direct IO.
pub const RECORD_ALIGN: usize = 4096;
/// The length of a record header, in bytes. The payload follows directly.
pub const RECORD_HEADER_BYTES: usize = HEADER_CRC_AT + size_of::<u32>();

const MAGIC: [u8; 8] = *b"RLRECORD";
const RESERVED_BYTES: usize = 16;

const MAGIC_AT: usize = 0;
const VERSION_AT: usize = MAGIC_AT + MAGIC.len();
const KIND_AT: usize = VERSION_AT + size_of::<u16>();
const ZERO_AT: usize = KIND_AT + size_of::<u8>();
const SHARD_AT: usize = ZERO_AT + size_of::<u8>();
const SEGMENT_AT: usize = SHARD_AT + size_of::<u32>();
const EPOCH_AT: usize = SEGMENT_AT + size_of::<u64>();
const EPOCH_FIRST_AT: usize = EPOCH_AT + size_of::<u64>();
const INDEX_AT: usize = EPOCH_FIRST_AT + size_of::<u64>();
const TERM_AT: usize = INDEX_AT + size_of::<u64>();
const DURABLE_UPTO_AT: usize = TERM_AT + size_of::<u64>();
const COMMIT_AT: usize = DURABLE_UPTO_AT + size_of::<u64>();
const CLUSTER_AT: usize = COMMIT_AT + size_of::<u64>();
const INCARNATION_AT: usize = CLUSTER_AT + size_of::<u128>();
const PAYLOAD_BYTES_AT: usize = INCARNATION_AT + size_of::<u64>();
const PAYLOAD_CRC_AT: usize = PAYLOAD_BYTES_AT + size_of::<u32>();
const PREVIOUS_CRC_AT: usize = PAYLOAD_CRC_AT + size_of::<u32>();
const EPOCH_PREVIOUS_TERM_AT: usize = PREVIOUS_CRC_AT + size_of::<u32>();
const ORIGINAL_BYTES_AT: usize = EPOCH_PREVIOUS_TERM_AT + size_of::<u64>();
const ORIGINAL_CRC_AT: usize = ORIGINAL_BYTES_AT + size_of::<u32>();
const RESERVED_AT: usize = ORIGINAL_CRC_AT + size_of::<u32>();
const HEADER_CRC_AT: usize = RESERVED_AT + RESERVED_BYTES;

const _: () = assert!(
    RECORD_HEADER_BYTES == 144,
    "the record header is 144 bytes long"
);
const _: () = assert!(
    RECORD_HEADER_BYTES < RECORD_ALIGN,
    "a header lies in one block"
);
const _: () = assert!(
    RECORD_HEADER_BYTES.is_multiple_of(8),
    "the payload is aligned to 8 bytes"
);
const _: () = assert!(CLUSTER_AT.is_multiple_of(8) && PAYLOAD_BYTES_AT.is_multiple_of(8));
const _: () = assert!(
    PAYLOAD_BYTES_MAX <= u32::MAX as usize,
    "a payload length fits its field"
);

/// The version of the record format. All records of a segment have the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordVersion {
    /// Every release reads it.
    #[default]
    V2 = 2,
    /// The payload may be compressed. Requires
    /// [`FormatLevel::COMPRESSION`](crate::FormatLevel::COMPRESSION).
    V3 = 3,
}

/// Identifies the log that a record belongs to. A record of another log is never accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordIdentity {
    /// The cluster.
    pub cluster: u128,
    /// The shard within the cluster.
    pub shard: u32,
    /// Identifies the data directory. A directory that is recreated gets a new number.
    pub incarnation: u64,
}

/// The position of a record, and the state of the log when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPlace {
    /// The log that it belongs to.
    pub identity: RecordIdentity,
    /// The number of the segment that holds the record.
    pub segment: u64,
    /// The log epoch: each restart and each truncation starts the next one, in a fresh segment.
    /// The first is 1.
    pub epoch: u64,
    /// The first index of the epoch. It invalidates the records of older epochs at or above it.
    /// Every header has it, so that it is known even if the first record of the epoch is corrupt.
    pub epoch_first: LogIndex,
    /// The term of the entry before `epoch_first`. If an epoch in between is missing, this
    /// distinguishes the log that this epoch continued from the stale records that remain. It is 0
    /// if the epoch starts with the very first entry, or with the record that represents a base.
    pub epoch_previous_term: Term,
    /// The header checksum of the record before this one in the segment; 0 for the first.
    pub previous_header_crc: u32,
    /// Everything up to here was durable in this node's log when the record was encoded.
    pub durable_upto: LogIndex,
    /// Everything up to here was known to be committed.
    pub commit: LogIndex,
}

/// The header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// Its position, and the state of the log when it was written.
    pub place: RecordPlace,
    /// The index of the entry.
    pub index: LogIndex,
    /// The term of the entry.
    pub term: Term,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The length of the payload as it is stored.
    pub payload_bytes: u32,
    /// The CRC-32 (IEEE) of the payload as it is stored.
    pub payload_crc: u32,
    /// The entry's payload before compression; `None` if it is stored uncompressed.
    pub original: Option<OriginalPayload>,
    /// The CRC-32 of the header up to this field; the next record of the segment repeats it.
    pub header_crc: u32,
}

/// The length and checksum of a payload before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OriginalPayload {
    /// Its length.
    pub bytes: u32,
    /// Its CRC-32 (IEEE).
    pub crc: u32,
}

impl RecordHeader {
    /// The length of the entry's payload, after decompression.
    pub fn entry_bytes(&self) -> u32 {
        self.original
            .map_or(self.payload_bytes, |original| original.bytes)
    }

    /// The entry's payload, given the record's stored payload.
    ///
    /// # Errors
    /// The stored payload does not decompress to the original length and checksum.
    pub fn entry_payload<'a>(&self, stored: &'a [u8]) -> Result<Cow<'a, [u8]>, RecordError> {
        let Some(original) = self.original else {
            return Ok(Cow::Borrowed(stored));
        };
        let mut payload = vec![0; original.bytes as usize];
        let bytes = lz4_flex::block::decompress_into(stored, &mut payload);
        if bytes.ok() != Some(payload.len()) || crc32fast::hash(&payload) != original.crc {
            return Err(RecordError::Decompression);
        }
        Ok(Cow::Owned(payload))
    }
}

/// Why a record is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// There are fewer bytes than a header, or than the header announces.
    #[error("a record of {needed} bytes does not fit into the {found} available bytes")]
    TooShort {
        /// How many bytes the record needs.
        needed: usize,
        /// How many bytes are available.
        found: usize,
    },
    /// No record starts here.
    #[error("the record mark is missing")]
    NoMagic,
    /// The header is corrupt.
    #[error("header checksum mismatch: stored {found:#010x}, computed {expected:#010x}")]
    HeaderChecksum {
        /// The computed checksum.
        expected: u32,
        /// The checksum stored in the header.
        found: u32,
    },
    /// The header is intact, but has an unsupported format version.
    #[error("the record has format version {found}, but this version reads 2 and 3")]
    UnknownVersion {
        /// The version of the record.
        found: u16,
    },
    /// The header is intact, but a field has a value that this version never writes.
    #[error("the field \"{field}\" has the invalid value {found}")]
    Field {
        /// The name of the field.
        field: &'static str,
        /// Its value.
        found: u64,
    },
    /// The payload is corrupt.
    #[error("payload checksum mismatch: stored {found:#010x}, computed {expected:#010x}")]
    PayloadChecksum {
        /// The computed checksum.
        expected: u32,
        /// The checksum stored in the header.
        found: u32,
    },
    /// The padding is not zero.
    #[error("the padding after the payload is not zero")]
    Padding,
    /// The record is intact, but its compressed payload does not yield the entry's.
    #[error("the payload does not decompress to its original length and checksum")]
    Decompression,
}

/// How many bytes a record takes in its segment: header, payload and padding.
///
/// # Panics
/// If the payload is longer than [`PAYLOAD_BYTES_MAX`].
pub const fn record_bytes(payload_bytes: usize) -> usize {
    assert!(
        payload_bytes <= PAYLOAD_BYTES_MAX,
        "the payload is too long for a record"
    );
    (RECORD_HEADER_BYTES + payload_bytes).next_multiple_of(RECORD_ALIGN)
}

/// Whether a block inside a record starts with the record magic. That can happen, because clients
/// control payloads. When the file is reused and the preceding blocks are overwritten, recovery
/// could mistake such a block for a record.
pub fn hides_record(record: &[u8]) -> bool {
    let mut inside = record.chunks(RECORD_ALIGN).skip(1);
    inside.any(|block| block.starts_with(&MAGIC))
}

/// An entry that is about to be written, with its payload in the form that will be stored.
#[derive(Debug)]
pub struct PendingRecord {
    entry: Entry,
    compressed: Option<(Vec<u8>, OriginalPayload)>,
}

impl From<Entry> for PendingRecord {
    fn from(entry: Entry) -> Self {
        Self {
            entry,
            compressed: None,
        }
    }
}

impl PendingRecord {
    /// The entry, with its original payload.
    pub fn entry(&self) -> &Entry {
        &self.entry
    }

    /// The payload as it will be stored.
    pub fn stored_payload(&self) -> &[u8] {
        match &self.compressed {
            Some((block, _)) => block,
            None => &self.entry.payload,
        }
    }

    /// How many bytes the record takes in its segment.
    pub fn bytes(&self) -> usize {
        record_bytes(self.stored_payload().len())
    }

    /// Compresses the payload, unless that does not shorten the record by at least one block.
    pub fn compress(&mut self) {
        if let Some(bytes_max) = self.bytes().checked_sub(RECORD_ALIGN + RECORD_HEADER_BYTES) {
            self.compress_within(bytes_max);
        }
    }

    /// Compresses the payload, if the result is shorter and has at most `bytes_max` bytes.
    pub fn compress_within(&mut self, bytes_max: usize) {
        let payload = &self.entry.payload;
        let block = lz4_flex::block::compress(payload);
        if block.len() < payload.len() && block.len() <= bytes_max {
            let original = OriginalPayload {
                bytes: payload.len() as u32,
                crc: crc32fast::hash(payload),
            };
            self.compressed = Some((block, original));
        }
    }

    /// Writes the record and returns its header checksum, for the record that follows.
    ///
    /// # Panics
    /// If `out` is not exactly [`bytes`](Self::bytes) long, or the payload is compressed and the
    /// version does not allow that.
    pub fn encode(&self, version: RecordVersion, place: &RecordPlace, out: &mut [u8]) -> u32 {
        let original = self.compressed.as_ref().map(|(_, original)| *original);
        assert!(
            original.is_none() || version == RecordVersion::V3,
            "only version 3 has compressed records"
        );
        let stored = (self.stored_payload(), original.unwrap_or_default());
        encode(version, place, &self.entry, stored, out)
    }
}

/// Writes an uncompressed record of version 2 and returns its header checksum, for the record that
/// follows.
///
/// # Panics
/// If `out` is not exactly [`record_bytes`] long, or the payload too long for a record.
pub fn encode_record(place: &RecordPlace, entry: &Entry, out: &mut [u8]) -> u32 {
    let stored = (&entry.payload[..], OriginalPayload::default());
    encode(RecordVersion::V2, place, entry, stored, out)
}

fn encode(
    version: RecordVersion,
    place: &RecordPlace,
    entry: &Entry,
    (payload, original): (&[u8], OriginalPayload),
    out: &mut [u8],
) -> u32 {
    let end = RECORD_HEADER_BYTES + payload.len();
    assert_eq!(
        out.len(),
        record_bytes(payload.len()),
        "the buffer has the wrong length"
    );
    let payload_bytes = payload.len() as u32;
    put(out, MAGIC_AT, &MAGIC);
    put(out, VERSION_AT, &(version as u16).to_le_bytes());
    put(out, KIND_AT, &[entry.kind.to_byte(), 0]);
    put(out, SHARD_AT, &place.identity.shard.to_le_bytes());
    put(out, SEGMENT_AT, &place.segment.to_le_bytes());
    put(out, EPOCH_AT, &place.epoch.to_le_bytes());
    put(out, EPOCH_FIRST_AT, &place.epoch_first.0.to_le_bytes());
    put(out, INDEX_AT, &entry.index.0.to_le_bytes());
    put(out, TERM_AT, &entry.term.0.to_le_bytes());
    put(out, DURABLE_UPTO_AT, &place.durable_upto.0.to_le_bytes());
    put(out, COMMIT_AT, &place.commit.0.to_le_bytes());
    put(out, CLUSTER_AT, &place.identity.cluster.to_le_bytes());
    put(
        out,
        INCARNATION_AT,
        &place.identity.incarnation.to_le_bytes(),
    );
    put(out, PAYLOAD_BYTES_AT, &payload_bytes.to_le_bytes());
    put(out, PAYLOAD_CRC_AT, &crc32fast::hash(payload).to_le_bytes());
    put(
        out,
        PREVIOUS_CRC_AT,
        &place.previous_header_crc.to_le_bytes(),
    );
    put(
        out,
        EPOCH_PREVIOUS_TERM_AT,
        &place.epoch_previous_term.0.to_le_bytes(),
    );
    put(out, ORIGINAL_BYTES_AT, &original.bytes.to_le_bytes());
    put(out, ORIGINAL_CRC_AT, &original.crc.to_le_bytes());
    put(out, RESERVED_AT, &[0; RESERVED_BYTES]);
    let header_crc = crc32fast::hash(&out[..HEADER_CRC_AT]);
    put(out, HEADER_CRC_AT, &header_crc.to_le_bytes());
    put(out, RECORD_HEADER_BYTES, payload);
    out[end..].fill(0);
    header_crc
}

fn put(out: &mut [u8], at: usize, bytes: &[u8]) {
    out[at..at + bytes.len()].copy_from_slice(bytes);
}

/// Decodes the header at the start of `bytes`. The payload may still be corrupt.
///
/// # Errors
/// Fails unless the bytes start with an intact header of a known format version.
pub fn decode_header(bytes: &[u8]) -> Result<RecordHeader, RecordError> {
    let Some(header) = bytes.first_chunk::<RECORD_HEADER_BYTES>() else {
        return Err(RecordError::TooShort {
            needed: RECORD_HEADER_BYTES,
            found: bytes.len(),
        });
    };
    if header[..VERSION_AT] != MAGIC {
        return Err(RecordError::NoMagic);
    }
    let (expected, found) = (
        crc32fast::hash(&header[..HEADER_CRC_AT]),
        u32_at(header, HEADER_CRC_AT),
    );
    if expected != found {
        return Err(RecordError::HeaderChecksum { expected, found });
    }
    let version = match u16::from_le_bytes(array_at(header, VERSION_AT)) {
        2 => RecordVersion::V2,
        3 => RecordVersion::V3,
        found => return Err(RecordError::UnknownVersion { found }),
    };
    check_zeros("zero byte", &header[ZERO_AT..SHARD_AT])?;
    check_zeros("reserved bytes", &header[RESERVED_AT..HEADER_CRC_AT])?;
    let wrong = |field, found| RecordError::Field { field, found };
    let kind =
        EntryKind::from_byte(header[KIND_AT]).ok_or(wrong("kind", header[KIND_AT].into()))?;
    let payload_bytes = u32_at(header, PAYLOAD_BYTES_AT);
    if payload_bytes as usize > PAYLOAD_BYTES_MAX {
        return Err(wrong("payload length", payload_bytes.into()));
    }
    let place = place_of(header);
    let index = LogIndex(u64_at(header, INDEX_AT));
    if index < place.epoch_first || index == LogIndex::ZERO || index > LogIndex::MAX {
        return Err(wrong("index", index.0));
    }
    if place.epoch_first == LogIndex::ZERO || place.epoch == 0 {
        return Err(wrong("epoch", place.epoch));
    }
    let term = Term(u64_at(header, TERM_AT));
    if term > Term::MAX {
        return Err(wrong("term", term.0));
    }
    let previous_term = place.epoch_previous_term;
    if previous_term > term || (place.epoch_first == LogIndex(1) && previous_term != Term(0)) {
        return Err(wrong("term before the epoch", previous_term.0));
    }
    let payload_crc = u32_at(header, PAYLOAD_CRC_AT);
    Ok(RecordHeader {
        place,
        index,
        term,
        kind,
        payload_bytes,
        payload_crc,
        original: original_of(header, version)?,
        header_crc: found,
    })
}

fn original_of(
    header: &[u8; RECORD_HEADER_BYTES],
    version: RecordVersion,
) -> Result<Option<OriginalPayload>, RecordError> {
    let bytes = u32_at(header, ORIGINAL_BYTES_AT);
    if version == RecordVersion::V2 || bytes == 0 {
        check_zeros("reserved bytes", &header[ORIGINAL_BYTES_AT..RESERVED_AT])?;
        return Ok(None);
    }
    if bytes <= u32_at(header, PAYLOAD_BYTES_AT) || bytes as usize > PAYLOAD_BYTES_MAX {
        return Err(RecordError::Field {
            field: "original length",
            found: bytes.into(),
        });
    }
    let crc = u32_at(header, ORIGINAL_CRC_AT);
    Ok(Some(OriginalPayload { bytes, crc }))
}

fn place_of(header: &[u8; RECORD_HEADER_BYTES]) -> RecordPlace {
    RecordPlace {
        identity: RecordIdentity {
            cluster: u128::from_le_bytes(array_at(header, CLUSTER_AT)),
            shard: u32_at(header, SHARD_AT),
            incarnation: u64_at(header, INCARNATION_AT),
        },
        segment: u64_at(header, SEGMENT_AT),
        epoch: u64_at(header, EPOCH_AT),
        epoch_first: LogIndex(u64_at(header, EPOCH_FIRST_AT)),
        epoch_previous_term: Term(u64_at(header, EPOCH_PREVIOUS_TERM_AT)),
        previous_header_crc: u32_at(header, PREVIOUS_CRC_AT),
        durable_upto: LogIndex(u64_at(header, DURABLE_UPTO_AT)),
        commit: LogIndex(u64_at(header, COMMIT_AT)),
    }
}

/// Reads the record at the start of `bytes`: its header, and where in `bytes` its stored
/// payload is.
///
/// # Errors
/// Fails unless the bytes start with a complete, intact record of a known format version.
pub fn decode_record(bytes: &[u8]) -> Result<(RecordHeader, Range<usize>), RecordError> {
    let header = decode_header(bytes)?;
    let payload = RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + header.payload_bytes as usize;
    let needed = record_bytes(header.payload_bytes as usize);
    let Some(record) = bytes.get(..needed) else {
        return Err(RecordError::TooShort {
            needed,
            found: bytes.len(),
        });
    };
    let expected = crc32fast::hash(&record[payload.clone()]);
    if expected != header.payload_crc {
        return Err(RecordError::PayloadChecksum {
            expected,
            found: header.payload_crc,
        });
    }
    if record[payload.end..].iter().any(|&byte| byte != 0) {
        return Err(RecordError::Padding);
    }
    Ok((header, payload))
}

/// Reads the entry of the record at the start of `bytes`.
///
/// # Errors
/// As [`decode_record`] and [`RecordHeader::entry_payload`].
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, RecordError> {
    let (header, stored) = decode_record(bytes)?;
    Ok(Entry {
        term: header.term,
        index: header.index,
        kind: header.kind,
        payload: header.entry_payload(&bytes[stored])?.into_owned().into(),
    })
}

fn check_zeros(field: &'static str, bytes: &[u8]) -> Result<(), RecordError> {
    match bytes.iter().find(|&&byte| byte != 0) {
        Some(&byte) => Err(RecordError::Field {
            field,
            found: byte.into(),
        }),
        None => Ok(()),
    }
}

fn array_at<const N: usize>(header: &[u8; RECORD_HEADER_BYTES], at: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&header[at..at + N]);
    array
}

fn u32_at(header: &[u8; RECORD_HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(array_at(header, at))
}

fn u64_at(header: &[u8; RECORD_HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(array_at(header, at))
}

#[cfg(test)]
mod tests;
