//! The segments of the log: a format word, and then batches of entries.
//!
//! A batch has a checksum of its headers and one of its payloads, the number of entries, a header
//! for each entry, and the padded payloads.

use crate::fields::{Fields, Parsed, WORD_BYTES, checksum};

pub(crate) const COMMAND: u8 = 1;
const BARRIER: u8 = 2;
pub(crate) const CONFIGURATION: u8 = 3;

/// An entry of the log.
pub(crate) struct Entry<'a> {
    pub(crate) term: u64,
    pub(crate) kind: u8,
    pub(crate) payload: &'a [u8],
}

/// The entries of a closed segment, whose name says that there are `count`.
pub(crate) fn closed(bytes: &[u8], count: u64) -> Parsed<Vec<Entry<'_>>> {
    let mut rest = Fields(bytes);
    rest.format()?;
    let mut entries = Vec::new();
    while !rest.0.is_empty() {
        let offset = bytes.len() - rest.0.len();
        entries.extend(batch(&mut rest).map_err(|defect| at(offset, &defect))?);
    }
    if entries.len() as u64 == count {
        Ok(entries)
    } else {
        Err(format!(
            "it has {} entries instead of {count}",
            entries.len()
        ))
    }
}

/// The entries of an open segment, and whether an incomplete write follows them. The unused rest of
/// the file has zeros.
pub(crate) fn open(bytes: &[u8]) -> Parsed<(Vec<Entry<'_>>, bool)> {
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    let mut entries = Vec::new();
    if used == 0 {
        return Ok((entries, false));
    }
    let mut rest = Fields(bytes);
    rest.format()?;
    while let offset = bytes.len() - rest.0.len()
        && offset < used
    {
        match batch(&mut rest) {
            Ok(batch) => entries.extend(batch),
            Err(defect) => {
                // Only the last write can be incomplete.
                let mut later = (offset..used).step_by(WORD_BYTES);
                return if later.any(|start| batch(&mut Fields(&bytes[start..])).is_ok()) {
                    Err(at(offset, &defect))
                } else {
                    Ok((entries, true))
                };
            }
        }
    }
    Ok((entries, false))
}

fn at(offset: usize, defect: &str) -> String {
    format!("the batch at byte {offset} is unreadable: {defect}")
}

fn batch<'a>(rest: &mut Fields<'a>) -> Parsed<Vec<Entry<'a>>> {
    let (headers_checksum, payloads_checksum) = (rest.u32()?, rest.u32()?);
    let consumed = |start: &'a [u8], rest: &Fields<'a>| &start[..start.len() - rest.0.len()];
    let (start, mut headers) = (rest.0, Vec::new());
    for _ in 0..rest.u64()? {
        let (term, kind) = (rest.u64()?, rest.u8()?);
        if term == 0 || ![COMMAND, BARRIER, CONFIGURATION].contains(&kind) {
            return Err(format!("an entry has the term {term} and the type {kind}"));
        }
        rest.bytes(3)?;
        headers.push((term, kind, rest.u32()? as usize));
    }
    if headers.is_empty() || checksum(consumed(start, rest)) != headers_checksum {
        return Err("checksum mismatch in its headers".to_owned());
    }
    let (start, mut entries) = (rest.0, Vec::new());
    for (term, kind, bytes) in headers {
        let padded = bytes.checked_next_multiple_of(WORD_BYTES);
        let payload = &rest.bytes(padded.unwrap_or(usize::MAX))?[..bytes];
        entries.push(Entry {
            term,
            kind,
            payload,
        });
    }
    if checksum(consumed(start, rest)) == payloads_checksum {
        Ok(entries)
    } else {
        Err("checksum mismatch in its payloads".to_owned())
    }
}
