//! The errors of log recovery.

use crate::record::RecordIdentity;
use crate::{EntryId, LogIndex, Term};

/// The proof that a corrupt or missing record was once durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Evidence {
    /// A later record reports it as durable.
    #[error("the record {index} in segment {segment} was written when {durable_upto} was durable")]
    LaterRecord {
        /// The segment of the later record.
        segment: u64,
        /// The index of the later record.
        index: LogIndex,
        /// The durable index when it was written.
        durable_upto: LogIndex,
    },
    /// The hard state reports it as durable.
    #[error("the hard state records that {index} of epoch {epoch} was durable")]
    DurableMark {
        /// The durable index.
        index: LogIndex,
        /// The epoch of the mark; 0 if unknown.
        epoch: u64,
    },
    /// The log was compacted up to or beyond it, so it was durable.
    #[error("the log starts after {index}, whose record is kept")]
    Base {
        /// The index of the base.
        index: LogIndex,
    },
    /// This record or a later one was written here, but belongs to another segment.
    #[error("the record {index} of segment {segment} is stored here")]
    Misplaced {
        /// The segment in the record's header.
        segment: u64,
        /// The index of the record.
        index: LogIndex,
    },
    /// A later segment of the same epoch continues after it.
    #[error("segment {segment} continues with {index}")]
    LaterSegment {
        /// The later segment.
        segment: u64,
        /// Its first index.
        index: LogIndex,
    },
    /// A later epoch starts after it.
    #[error("the epoch {epoch} in segment {segment} starts at {first}")]
    LaterEpoch {
        /// A segment of the later epoch.
        segment: u64,
        /// The later epoch.
        epoch: u64,
        /// Its first index.
        first: LogIndex,
    },
    /// A later epoch follows a different entry than the one that was found, so the epoch that held
    /// the right entry is missing.
    #[error(
        "the epoch {epoch} in segment {segment} follows {index} of {term}, which is missing, and \
         not that of {found}"
    )]
    EntryBefore {
        /// A segment of the later epoch.
        segment: u64,
        /// The later epoch.
        epoch: u64,
        /// The index of the entry before it.
        index: LogIndex,
        /// The term of that entry.
        term: Term,
        /// The term of the entry that was found at that index.
        found: Term,
    },
}

/// A position at which the log was durable, and is now corrupt or missing.
///
/// The recovered log ends before it, and much earlier if only the committed records are certain to
/// be valid. A single node must not continue with that log, because it would silently lose
/// acknowledged entries. A cluster member may, if it first makes its [debt](Fault::debt) durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the record {index} at offset {offset} of segment {segment} was durable, but is now corrupt or \
     missing: {evidence}"
)]
pub struct Fault {
    /// The segment.
    pub segment: u64,
    /// Where the record is or would be, in bytes.
    pub offset: u64,
    /// Its index.
    pub index: LogIndex,
    /// The proof that it was durable.
    pub evidence: Evidence,
    /// The end of the log according to the remaining headers.
    pub(super) end: EntryId,
    /// The index of the newest configuration in any header; 0 if there is none.
    pub(super) configuration: LogIndex,
    /// The highest index that the durable mark proves durable.
    pub(super) proven: LogIndex,
    /// No header is left of an entry that is known to have been durable, nor of any later one.
    pub(super) lacks_end: bool,
    /// The newest epoch is missing entirely, so its terms are unknown.
    pub(super) newest_is_missing: bool,
    /// There was an epoch after the corrupt one. A missing epoch between the two may have
    /// invalidated records before the corruption.
    pub(super) invalidated_from_is_unknown: bool,
}

impl Fault {
    /// Whether the newest records are gone without a trace. The log may then have ended anywhere
    /// after the durable mark, so [`Fault::debt`] is only a lower bound.
    pub fn lacks_end(&self) -> bool {
        self.lacks_end || self.newest_is_missing
    }

    /// The last entry that this node may have acknowledged before the corruption, or an upper bound
    /// of it, unless the log [lacks its end](Fault::lacks_end). `term` is the term of its hard
    /// state, which no entry exceeds.
    pub fn debt(&self, term: Term) -> EntryId {
        let bound = EntryId {
            term,
            index: self.proven,
        };
        if self.newest_is_missing {
            return bound.max(self.end);
        }
        if self.proven <= self.end.index {
            return self.end;
        }
        bound
    }
}

/// Why a log cannot be recovered. Nothing may be written to it, and this node must not vote as if
/// its log were empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// A record of another cluster, shard or incarnation of the data directory.
    #[error(
        "the record at offset {offset} of segment {segment} belongs to cluster \
         {:032x}, shard {}, incarnation {:016x}, but this log to cluster {:032x}, shard {}, \
         incarnation {:016x}", found.cluster, found.shard, found.incarnation,
        expected.cluster, expected.shard, expected.incarnation
    )]
    WrongIdentity {
        /// The segment.
        segment: u64,
        /// Where the record is, in bytes.
        offset: u64,
        /// The identity in the record.
        found: RecordIdentity,
        /// The identity of this log.
        expected: RecordIdentity,
    },
    /// A record that another version of Ringlite wrote.
    #[error(
        "the record at offset {offset} of segment {segment} has format version {found}, which this \
         version cannot read: start the newer version that wrote it"
    )]
    UnknownVersion {
        /// The segment.
        segment: u64,
        /// Where the record is, in bytes.
        offset: u64,
        /// Its format version.
        found: u16,
    },
    /// Intact records contradict each other. Only a bug can cause that, not a crash or corruption.
    #[error("the record at offset {offset} of segment {segment} violates the rule that {rule}")]
    Inconsistent {
        /// The segment.
        segment: u64,
        /// Where the record is, in bytes.
        offset: u64,
        /// The rule, as a clause.
        rule: &'static str,
    },
    /// The scans are not in the order of their segments.
    #[error("segment {after} cannot follow segment {before}")]
    SegmentOrder {
        /// The number of one segment.
        before: u64,
        /// The number of the one after it.
        after: u64,
    },
}
