//! Log entries and their kinds.

use bytes::Bytes;

use crate::{EntryId, LogIndex, Term};

/// The maximum payload of one entry, in bytes. A larger transaction is split into several entries.
///
/// It limits the size of a record on disk and, with
/// [`FRAME_BODY_BYTES_MAX`](crate::FRAME_BODY_BYTES_MAX), of a message between peers, so that both
/// decoders have a bound on their allocations.
pub const PAYLOAD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The kind of an entry. Raft itself interprets only configurations.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// The first entry of a leader. Committing it commits everything before it (thesis, 6.4).
    Noop = 1,
    /// A transaction batch, or the last part of a large one.
    Data = 2,
    /// A part of a large transaction; more parts follow, and the last one is `Data`.
    DataPart = 3,
    /// The members of the cluster from this entry onwards; see
    /// [`Configuration`](crate::Configuration).
    Configuration = 4,
}

impl EntryKind {
    /// Decodes a kind as stored on disk or sent to peers; `None` for an unknown byte.
    pub const fn from_byte(byte: u8) -> Option<EntryKind> {
        match byte {
            1 => Some(EntryKind::Noop),
            2 => Some(EntryKind::Data),
            3 => Some(EntryKind::DataPart),
            4 => Some(EntryKind::Configuration),
            _ => None,
        }
    }

    /// The byte that encodes this kind on disk and in messages.
    pub const fn to_byte(self) -> u8 {
        self as u8
    }
}

/// One entry of the replicated log.
///
/// Two entries with the same index and term are always identical, on every node (log matching, Raft
/// paper 5.3). Cloning is cheap: the payload is shared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its position in the log.
    pub index: LogIndex,
    /// Its kind.
    pub kind: EntryKind,
    /// At most [`PAYLOAD_BYTES_MAX`] bytes. Opaque to Raft, unless it is a configuration.
    pub payload: Bytes,
}

impl Entry {
    /// The term and index that identify this entry.
    pub fn id(&self) -> EntryId {
        EntryId {
            term: self.term,
            index: self.index,
        }
    }
}

/// A run of entries with the same term, from `first` up to the next run or the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermRun {
    /// The first index of the run.
    pub first: LogIndex,
    /// The term of all entries in it.
    pub term: Term,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_round_trip_and_other_bytes_are_rejected() {
        let known: Vec<u8> = (0..=255)
            .filter(|&byte| EntryKind::from_byte(byte).is_some_and(|kind| kind.to_byte() == byte))
            .collect();
        assert_eq!(known, [1, 2, 3, 4]);
        assert_eq!((0..=255).filter_map(EntryKind::from_byte).count(), 4);
    }
}
