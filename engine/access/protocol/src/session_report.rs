//! The encoding of a [`SessionReport`], in a trailer and in the response to a link's request.

use bytes::{Buf as _, BufMut as _};
use ringlite_types::{SessionCounts, SessionReport};

use super::WORD_BYTES;

pub(super) const REPORT_BYTES: usize = 4 * WORD_BYTES;
/// The first word has these flags in its lowest byte, and the serial above that.
const HAS_PRIVATE_STATE: u64 = 1;
const COMMITS_PRIVATE_STATE: u64 = 2;
const SERIAL_SHIFT: u32 = 8;

pub(super) fn put(report: SessionReport, out: &mut Vec<u8>) {
    let flags = (u64::from(report.has_private_state) * HAS_PRIVATE_STATE)
        | (u64::from(report.commits_private_state) * COMMITS_PRIVATE_STATE);
    out.put_u64_le(report.serial << SERIAL_SHIFT | flags);
    out.put_i64_le(report.counts.last_insert_rowid);
    out.put_i64_le(report.counts.changes.0);
    out.put_i64_le(report.counts.changes.1);
}

/// Reads the start of `bytes`. Returns `None` if they are too short.
pub(super) fn read(bytes: &[u8]) -> Option<SessionReport> {
    let mut fields = bytes.get(..REPORT_BYTES)?;
    let first = fields.get_u64_le();
    Some(SessionReport {
        serial: first >> SERIAL_SHIFT,
        counts: SessionCounts {
            last_insert_rowid: fields.get_i64_le(),
            changes: (fields.get_i64_le(), fields.get_i64_le()),
        },
        has_private_state: first & HAS_PRIVATE_STATE != 0,
        commits_private_state: first & COMMITS_PRIVATE_STATE != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this fails, the protocol has changed.
    #[test]
    fn golden_bytes() {
        let words = [5 << 8 | 2, -7, 8, 9].map(i64::to_le_bytes).concat();
        let report = read(&words).unwrap();
        assert!(report.serial == 5 && report.commits_private_state && !report.has_private_state);
        let counts = report.counts;
        assert_eq!((counts.last_insert_rowid, counts.changes), (-7, (8, 9)));
        let mut encoded = Vec::new();
        put(report, &mut encoded);
        assert_eq!(encoded, words);
    }
}
