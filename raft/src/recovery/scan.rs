//! Scans one segment for its consecutive records, and for any intact headers after them.

use std::fmt;

use super::error::RecoveryError;
use crate::record::{
    RECORD_ALIGN, RecordError, RecordHeader, RecordIdentity, RecordPlace, decode_header,
    decode_record, record_bytes,
};
use crate::{EntryId, LogIndex, Term};

/// Why the records of a segment stop although more was written to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// There is no intact record.
    Record(RecordError),
    /// There is an intact record, but it was not written after the preceding one.
    Chain,
    /// This block was not written in the current use of the file, but intact headers follow.
    Hole,
    /// There is an intact record of a later segment: a misdirected write.
    Misplaced {
        /// The segment number in the record's header.
        named: u64,
    },
    /// There is an intact record of another log.
    Foreign,
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Damage::Record(error) => error.fmt(formatter),
            Damage::Chain => formatter.write_str("the record does not follow the one before it"),
            Damage::Hole => formatter.write_str("nothing was written here, but headers follow"),
            Damage::Misplaced { named } => {
                write!(formatter, "the record was written for segment {named}")
            }
            Damage::Foreign => formatter.write_str("the record belongs to another log"),
        }
    }
}

/// The contents of one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentScan {
    /// The number of the segment.
    pub segment: u64,
    /// The consecutive intact records from the start of the segment, each with its byte offset.
    pub(super) records: Vec<(u64, RecordHeader)>,
    /// The byte offset at which they end.
    pub(super) end_offset: u64,
    /// The defect at that offset; `None` at the end of the segment, or if nothing was written after
    /// it.
    pub(super) damage: Option<Damage>,
    /// Intact headers at or after `end_offset`. Their payloads may be corrupt.
    pub(super) after: Vec<RecordHeader>,
    /// Intact headers at or after `end_offset` that belong to a later segment of this log.
    pub(super) strays: Vec<RecordHeader>,
}

impl SegmentScan {
    /// The consecutive intact records from the start of the segment, each with its byte offset.
    pub fn records(&self) -> &[(u64, RecordHeader)] {
        &self.records
    }

    /// The byte offset at which the records end, and the defect there; `None` if nothing was
    /// written after them.
    pub fn end(&self) -> (u64, Option<Damage>) {
        (self.end_offset, self.damage)
    }

    /// The epoch of its records; `None` if no header is left.
    pub fn epoch(&self) -> Option<u64> {
        Some(self.any_header()?.place.epoch)
    }

    /// The entry before the first one of that epoch. Its term is 0 if it is unknown or does not
    /// exist.
    pub fn follows_on(&self) -> Option<EntryId> {
        let place = self.any_header()?.place;
        Some(EntryId {
            term: place.epoch_previous_term,
            index: place.epoch_first.prev(),
        })
    }

    /// The number of intact headers after the end of the records.
    pub fn headers_behind(&self) -> usize {
        self.after.len()
    }

    /// All intact headers, in order of offset.
    pub(super) fn headers(&self) -> impl Iterator<Item = &RecordHeader> {
        self.records
            .iter()
            .map(|(_, header)| header)
            .chain(&self.after)
    }

    /// A header of the segment: they all agree on the epoch.
    pub(super) fn any_header(&self) -> Option<&RecordHeader> {
        self.headers().next()
    }

    /// Whether nothing was written in the current use of the file.
    pub(super) fn is_unused(&self) -> bool {
        self.records.is_empty() && self.damage.is_none()
    }
}

/// Scans one segment. Corruption is not an error here: [`recover`](crate::recover) classifies it.
///
/// # Errors
/// Fails if the file has records of another log and none of this one, so it was put here by
/// mistake. Also fails if intact records contradict each other or have an unknown version.
pub fn scan_segment(
    bytes: &[u8],
    segment: u64,
    identity: &RecordIdentity,
) -> Result<SegmentScan, RecoveryError> {
    let mut scan = SegmentScan {
        segment,
        records: Vec::new(),
        end_offset: 0,
        damage: None,
        after: Vec::new(),
        strays: Vec::new(),
    };
    scan.damage = scan.walk(bytes, identity)?;
    let is_ours = scan.gather_evidence(bytes, identity)?;
    if scan.damage == Some(Damage::Foreign) && scan.records.is_empty() && !is_ours {
        return Err(scan.wrong_identity(bytes, identity));
    }
    if scan.damage.is_none() && !scan.after.is_empty() {
        scan.damage = Some(Damage::Hole);
    }
    Ok(scan)
}

impl SegmentScan {
    /// Collects the records from the start of the segment, and returns the defect that ends them,
    /// if any.
    fn walk(
        &mut self,
        bytes: &[u8],
        identity: &RecordIdentity,
    ) -> Result<Option<Damage>, RecoveryError> {
        loop {
            let rest = bytes.get(self.end_offset as usize..).unwrap_or(&[]);
            let Some(block) = rest.get(..RECORD_ALIGN) else {
                return Ok(None);
            };
            let header = match decode_record(rest) {
                Ok((header, _)) => header,
                // A writer changes the version only between segments. Further on, such a block is
                // left from an earlier use of the file, or is a client's data.
                Err(RecordError::UnknownVersion { found }) if self.end_offset == 0 => {
                    let (segment, offset) = (self.segment, self.end_offset);
                    return Err(RecoveryError::UnknownVersion {
                        segment,
                        offset,
                        found,
                    });
                }
                Err(_) if self.is_from_earlier_use(block, identity) => return Ok(None),
                Err(error) => return Ok(Some(Damage::Record(error))),
            };
            if header.place.identity != *identity {
                return Ok(Some(Damage::Foreign));
            }
            if header.place.segment < self.segment {
                return Ok(None);
            }
            if header.place.segment > self.segment {
                let named = header.place.segment;
                return Ok(Some(Damage::Misplaced { named }));
            }
            let before = self.records.last().map(|(_, header)| *header);
            if header.place.previous_header_crc != before.map_or(0, |before| before.header_crc) {
                return Ok(Some(Damage::Chain));
            }
            if let Some(before) = before {
                self.check_follows(&before, &header)?;
            }
            self.records.push((self.end_offset, header));
            self.end_offset += record_bytes(header.payload_bytes as usize) as u64;
        }
    }

    /// Whether a block without an intact record is left from an earlier use of the file: zeros, the
    /// inside of an old record, or the header of an old record whose payload is partly overwritten.
    fn is_from_earlier_use(&self, block: &[u8], identity: &RecordIdentity) -> bool {
        match decode_header(block) {
            Ok(RecordHeader { place, .. }) => {
                place.identity == *identity && place.segment < self.segment
            }
            Err(error) => matches!(
                error,
                RecordError::NoMagic | RecordError::UnknownVersion { .. }
            ),
        }
    }

    /// The error for a segment that starts with a record of another log.
    fn wrong_identity(&self, bytes: &[u8], expected: &RecordIdentity) -> RecoveryError {
        let found = decode_header(bytes).map_or(*expected, |header| header.place.identity);
        RecoveryError::WrongIdentity {
            segment: self.segment,
            offset: self.end_offset,
            found,
            expected: *expected,
        }
    }

    fn check_follows(
        &self,
        before: &RecordHeader,
        header: &RecordHeader,
    ) -> Result<(), RecoveryError> {
        let same_epoch = epoch_of(&before.place) == epoch_of(&header.place);
        let rule = if !same_epoch {
            "a segment holds one epoch"
        } else if header.index != before.index.next() {
            "indexes in a segment are consecutive"
        } else if header.term < before.term {
            "terms never decrease"
        } else {
            return Ok(());
        };
        Err(RecoveryError::Inconsistent {
            segment: self.segment,
            offset: self.end_offset,
            rule,
        })
    }

    /// Collects the intact headers of this log and segment in the remaining blocks. Returns whether
    /// any header belongs to this log, including those from earlier uses of the file.
    fn gather_evidence(
        &mut self,
        bytes: &[u8],
        identity: &RecordIdentity,
    ) -> Result<bool, RecoveryError> {
        let mut offset = self.end_offset as usize;
        let mut is_ours = false;
        // The expected offset of the next record, and its expected `previous_header_crc`.
        let mut due = (
            offset,
            self.records.last().map_or(0, |(_, last)| last.header_crc),
        );
        while let Some(block) = bytes.get(offset..offset + RECORD_ALIGN) {
            if let Ok(header) = decode_header(block)
                && header.place.identity == *identity
            {
                is_ours = true;
                if header.place.segment < self.segment {
                    // An intact old record contains no newer one, whatever its payload looks like.
                    let whole = decode_record(&bytes[offset..]).is_ok();
                    let payload_bytes = if whole { header.payload_bytes } else { 0 };
                    offset += record_bytes(payload_bytes as usize);
                    continue;
                }
                let at = offset as u64;
                // Skip the payload, which is client data and has not been overwritten since. The
                // exception is a misdirected write, whose blocks later records were still written
                // to.
                let extent = record_bytes(header.payload_bytes as usize);
                let is_expected = (offset, header.place.previous_header_crc) == due;
                if is_expected || decode_record(&bytes[offset..]).is_ok() {
                    due = (offset + extent, header.header_crc);
                    offset += extent;
                } else {
                    offset += RECORD_ALIGN;
                }
                if header.place.segment > self.segment {
                    self.strays.push(header);
                    continue;
                }
                let other = self.any_header().map(|other| epoch_of(&other.place));
                if other.is_some_and(|other| other != epoch_of(&header.place)) {
                    let rule = "a segment holds one epoch";
                    return Err(RecoveryError::Inconsistent {
                        segment: self.segment,
                        offset: at,
                        rule,
                    });
                }
                self.after.push(header);
            } else {
                offset += RECORD_ALIGN;
            }
        }
        Ok(is_ours)
    }
}

/// The epoch, its first index, and the term of the preceding entry.
fn epoch_of(place: &RecordPlace) -> (u64, LogIndex, Term) {
    (place.epoch, place.epoch_first, place.epoch_previous_term)
}
