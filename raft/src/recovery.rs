//! Log recovery: decides which records are valid and where the log ends.
//!
//! Where the records of a segment stop, recovery must distinguish two cases. A *torn* record was
//! never completely written before a crash. It was never reported as durable, and is truncated. A
//! *corrupt* record was durable once. It may have been acknowledged, so truncating it silently
//! could lose data. The decision rests on what later records prove, never on how the bad bytes
//! look; see [`verdict`]. A corrupt log is recovered up to the corruption, and its [`Fault`]
//! describes the rest.
//!
//! These conclusions hold only if the writer follows these rules:
//! 1. One log write is in flight at a time. It may hold several records, but lies in one segment.
//! 2. No offset is written twice in one use of a segment file. Data from earlier uses of the file
//!    has lower segment numbers, or is zero.
//! 3. A restart or a truncation waits for the write in flight, and continues in a fresh segment
//!    with the next epoch. All records of a segment have the same epoch.
//! 4. `durable_upto` covers only writes that have completed when the record is encoded.
//!
//! 5. Only entries that are applied and durable are compacted. The segment with the record at the
//!    new base and all later segments are kept and read again; older ones are not part of the log.
//!    So an invalidated record never outlives the epoch that invalidated it, and a missing base
//!    record is corruption.
//! 6. Every header has the term of the entry before its epoch. An index and a term identify an
//!    entry and all entries before it (Raft paper, 5.3). So if all records of an epoch are missing,
//!    the next epoch reveals that, unless none of them was live.
//!
//! With more writes in flight a third verdict would be needed, because a record could be durable
//! after a torn one without either having been acknowledged.

mod error;
mod scan;
mod verdict;

pub use error::{Evidence, Fault, RecoveryError};
pub use scan::{Damage, SegmentScan, scan_segment};
use verdict::{End, Verdict};

use crate::entry::{EntryKind, TermRun};
use crate::record::{RecordHeader, RecordPlace};
use crate::{EntryId, LogIndex, Term};

/// The hard state's record that the log was durable up to `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableMark {
    /// The log epoch that the mark refers to, as in the record headers. At least one record of that
    /// epoch was durable. If it is 0 (unknown), the mark applies to the newest epoch found, and
    /// cannot reveal that a whole epoch is missing.
    pub epoch: u64,
    /// The highest durable index; 0 proves nothing.
    pub index: LogIndex,
}

impl DurableMark {
    /// The highest index that the mark proves durable in a log whose newest epoch is `epoch`.
    fn proven_index(&self, epoch: u64) -> LogIndex {
        if self.epoch == 0 || self.epoch >= epoch {
            self.index
        } else {
            LogIndex::ZERO
        }
    }
}

impl From<LogIndex> for DurableMark {
    fn from(index: LogIndex) -> DurableMark {
        DurableMark { epoch: 0, index }
    }
}

/// Where a live record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    /// The index of its entry.
    pub index: LogIndex,
    /// The term of its entry.
    pub term: Term,
    /// The kind of its entry.
    pub kind: EntryKind,
    /// The number of its segment.
    pub segment: u64,
    /// Where the record starts in the segment, in bytes. The payload is
    /// [`RECORD_HEADER_BYTES`](crate::RECORD_HEADER_BYTES) further on.
    pub offset: u64,
    /// The length of the payload as it is stored, in bytes.
    pub payload_bytes: u32,
    /// The length of the entry's payload, in bytes. It is greater if the record is compressed.
    pub entry_bytes: u32,
}

impl RecordPosition {
    /// The position of the record with this header.
    pub fn new(segment: u64, offset: u64, header: &RecordHeader) -> Self {
        Self {
            index: header.index,
            term: header.term,
            kind: header.kind,
            segment,
            offset,
            payload_bytes: header.payload_bytes,
            entry_bytes: header.entry_bytes(),
        }
    }
}

/// A torn write that recovery truncated, for reporting to the operator. It was never acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The segment with the unfinished write.
    pub segment: u64,
    /// Where the first torn record starts, in bytes.
    pub offset: u64,
    /// The index that it had or would have had.
    pub index: LogIndex,
    /// How many intact headers of the same unfinished write were truncated with it.
    pub headers_after: usize,
    /// Why the first torn record is invalid.
    pub reason: Damage,
}

impl std::fmt::Display for Cut {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Cut {
            segment,
            offset,
            index,
            headers_after,
            reason,
        } = self;
        write!(
            formatter,
            "the incomplete write at offset {offset} of segment {segment}, starting at {index}, \
             was truncated with {headers_after} complete record headers ({reason})"
        )
    }
}

/// The result of log recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The entry after which the log starts.
    pub base: EntryId,
    /// Every live record in order of index, from right after the base to `last`.
    pub records: Vec<RecordPosition>,
    /// The terms of those records.
    pub runs: Vec<TermRun>,
    /// The last index; that of the base for an empty log.
    pub last: LogIndex,
    /// The highest commit index in any header, but not above `last` or below the base.
    pub commit: LogIndex,
    /// The highest commit index in any header, including invalidated headers and those after
    /// corruption. The next recovery may treat any entry up to this index as committed.
    pub named_commit: LogIndex,
    /// The highest epoch of any intact header, live or not. The next write uses a higher one.
    pub epoch: u64,
    /// The highest number of a segment that was written to. The next write uses a higher one.
    pub highest_segment: u64,
    /// The torn write that was truncated, if any.
    pub cut: Option<Cut>,
    /// Where the log is corrupt. The recovered log ends before that point, or at its base if the
    /// fault is below the base.
    pub fault: Option<Fault>,
}

impl RecoveredLog {
    /// Whether a membership change was lost after a fault, so that this node does not know the
    /// current members.
    pub fn lacks_members(&self) -> bool {
        self.fault
            .is_some_and(|fault| fault.configuration > self.last)
    }

    /// Whether the record at the base or an earlier one is corrupt, so that the next recovery would
    /// not find the base either.
    pub fn lacks_base(&self) -> bool {
        self.fault
            .is_some_and(|fault| fault.index <= self.base.index)
    }
}

/// Assembles the log from the scans of its segments, starting with the one that has the record at
/// `base`, or with the first if the log was never compacted. `durable_mark` is a [`DurableMark`]
/// or, if the epoch is unknown, a [`LogIndex`].
///
/// A corrupt or missing record that was durable is not an error. It ends the log, and is reported
/// as its [`fault`](RecoveredLog::fault). Nothing may be written to such a log until the caller has
/// decided how to handle the fault.
///
/// # Errors
/// Fails if the segments do not form one log.
pub fn recover(
    scans: Vec<SegmentScan>,
    durable_mark: impl Into<DurableMark>,
    base: EntryId,
) -> Result<RecoveredLog, RecoveryError> {
    let mark = durable_mark.into();
    let mut log = Assembly::with_base(base);
    let epochs = scans
        .iter()
        .filter_map(SegmentScan::any_header)
        .map(|header| header.place.epoch);
    log.found.epoch = epochs.max().unwrap_or(0);
    let commits = scans.iter().flat_map(SegmentScan::headers);
    let commits = commits.map(|header| header.place.commit);
    log.found.named_commit = commits.max().unwrap_or_default();
    let written = scans.iter().filter(|scan| !scan.is_unused());
    log.found.highest_segment = written.map(|scan| scan.segment).max().unwrap_or(0);
    match log.assemble(&scans, (mark, base)) {
        Ok(()) => {}
        Err(Stop::Rejected(error)) => return Err(error),
        Err(Stop::Corrupt(end, evidence)) => {
            let (last, configuration) = end_of(&scans);
            let proven = mark.proven_index(log.found.epoch);
            log.found.fault = Some(Fault {
                segment: end.segment,
                offset: end.offset,
                index: end.index,
                evidence,
                end: last.max(base),
                configuration,
                proven,
                lacks_end: last.index < proven.max(base.index),
                newest_is_missing: mark.epoch > log.found.epoch,
                invalidated_from_is_unknown: mark.epoch.max(log.found.epoch) > end.epoch,
            });
        }
    }
    drop(scans);
    Ok(log.finish())
}

/// The end of the log and the index of its newest configuration according to the headers, even if
/// their records are corrupt. Headers that a later epoch has invalidated do not count.
fn end_of(scans: &[SegmentScan]) -> (EntryId, LogIndex) {
    let mut end = EntryId::default();
    let mut configuration = LogIndex::ZERO;
    // The lowest first index of all later epochs, and the current epoch with its first index.
    let (mut invalid_from, mut epoch, mut epoch_first) = (LogIndex::MAX, u64::MAX, LogIndex::MAX);
    for scan in scans.iter().rev() {
        if let Some(header) = scan.any_header()
            && header.place.epoch < epoch
        {
            invalid_from = invalid_from.min(epoch_first);
            (epoch, epoch_first) = (header.place.epoch, header.place.epoch_first);
        }
        for header in scan.headers().chain(&scan.strays) {
            if header.index < invalid_from {
                end = end.max(EntryId {
                    term: header.term,
                    index: header.index,
                });
                if header.kind == EntryKind::Configuration {
                    configuration = configuration.max(header.index);
                }
            }
        }
    }
    (end, configuration)
}

/// Why the assembly of the log stops.
enum Stop {
    /// The record at this position was durable, and is corrupt or missing.
    Corrupt(End, Evidence),
    /// The segments do not form a valid log.
    Rejected(RecoveryError),
}

impl From<RecoveryError> for Stop {
    fn from(error: RecoveryError) -> Stop {
        Stop::Rejected(error)
    }
}

/// The log while it is being assembled, segment by segment.
#[derive(Default)]
struct Assembly {
    found: RecoveredLog,
    /// The epoch of the newest segment so far, and its first index.
    epoch: u64,
    epoch_first: LogIndex,
    epoch_previous_term: Term,
    /// The highest commit index in any header so far. `commit` is the same, but only of headers
    /// that are known to belong to the history of this log.
    named_commit: LogIndex,
    commit: LogIndex,
    /// Whether the first record has been seen.
    begun: bool,
}

impl Assembly {
    /// An empty assembly. The first record that it expects is the one at the base.
    fn with_base(base: EntryId) -> Assembly {
        let mut log = Assembly::default();
        log.found.base = base;
        log.found.last = base.index.prev();
        log
    }

    fn assemble(
        &mut self,
        scans: &[SegmentScan],
        (mark, base): (DurableMark, EntryId),
    ) -> Result<(), Stop> {
        if scans.is_empty() && mark.index.max(base.index) > LogIndex::ZERO {
            let end = End {
                segment: 0,
                offset: 0,
                index: self.found.last.next(),
                epoch: 0,
                has_defect: false,
            };
            let evidence = if base.index > LogIndex::ZERO {
                Evidence::Base { index: base.index }
            } else {
                Evidence::DurableMark {
                    index: mark.index,
                    epoch: mark.epoch,
                }
            };
            return Err(Stop::Corrupt(end, evidence));
        }
        let mut rest = scans;
        while let Some((scan, later)) = rest.split_first() {
            if let Some(next) = later.first()
                && next.segment <= scan.segment
            {
                return Err(Stop::Rejected(RecoveryError::SegmentOrder {
                    before: scan.segment,
                    after: next.segment,
                }));
            }
            self.take(scan, later)?;
            let end = End {
                segment: scan.segment,
                offset: scan.end_offset,
                index: self.found.last.next(),
                epoch: self.epoch,
                has_defect: scan.damage.is_some(),
            };
            match verdict::classify(&end, scan, later, (mark, base), self.found.epoch) {
                Verdict::Superseded | Verdict::Continued | Verdict::End => {}
                Verdict::Corrupt(evidence) => return Err(Stop::Corrupt(end, evidence)),
                Verdict::Torn => self.truncate(scan, &end),
            }
            rest = later;
        }
        Ok(())
    }

    fn take(&mut self, scan: &SegmentScan, later: &[SegmentScan]) -> Result<(), Stop> {
        let Some(place) = scan.any_header().map(|any| any.place) else {
            return Ok(());
        };
        let commits = scan.headers().map(|header| header.place.commit);
        self.named_commit = commits.fold(self.named_commit, LogIndex::max);
        // Records that a later epoch invalidates need not be contiguous: truncating a log at a
        // fault leaves records and epochs on disk whose predecessors are gone.
        let later = later.iter().filter_map(SegmentScan::any_header);
        let newer = later.filter(|header| header.place.epoch > place.epoch);
        let invalid_from = newer.map(|header| header.place.epoch_first).min();
        let is_invalidated = |index| invalid_from.is_some_and(|from| index >= from);
        if is_invalidated(place.epoch_first) {
            return Ok(());
        }
        // Even the header of a torn write invalidates older epochs. When it was written, the
        // previous write had been abandoned, and the entries that the new epoch replaces conflicted
        // with a newer leader.
        self.enter_epoch(scan.segment, &place)?;
        self.commit = self.named_commit;
        if !self.begun
            && let Some((_, first)) = scan.records.first()
        {
            self.begun = true;
            // The segment of the base may start with earlier records.
            self.found.last = self.found.last.min(first.index.prev());
        }
        for (offset, header) in &scan.records {
            if !is_invalidated(header.index) {
                self.push(scan.segment, *offset, header)?;
            }
        }
        Ok(())
    }

    fn enter_epoch(&mut self, segment: u64, place: &RecordPlace) -> Result<(), Stop> {
        let (epoch, first) = (place.epoch, place.epoch_first);
        let next = self.found.last.next();
        let inconsistent = |rule| {
            Stop::Rejected(RecoveryError::Inconsistent {
                segment,
                offset: 0,
                rule,
            })
        };
        if epoch < self.epoch {
            return Err(inconsistent("log epochs never decrease"));
        }
        if epoch == self.epoch {
            let same =
                (first, place.epoch_previous_term) == (self.epoch_first, self.epoch_previous_term);
            return if same {
                Ok(())
            } else {
                Err(inconsistent("an epoch begins in one place"))
            };
        }
        if first > next {
            let end = End {
                segment,
                offset: 0,
                index: next,
                epoch: self.epoch,
                has_defect: false,
            };
            let evidence = Evidence::LaterEpoch {
                segment,
                epoch,
                first,
            };
            return Err(Stop::Corrupt(end, evidence));
        }
        self.check_predecessor(segment, place)?;
        if self.epoch > 0 || self.found.base.index == LogIndex::ZERO {
            if first < self.found.base.index {
                return Err(inconsistent("no epoch invalidates compacted entries"));
            }
            self.found.records.retain(|record| record.index < first);
            self.found.last = first.prev();
        }
        (self.epoch, self.epoch_first) = (epoch, first);
        self.epoch_previous_term = place.epoch_previous_term;
        Ok(())
    }

    /// Checks that the log so far is the one that the new epoch continued. Otherwise the epoch that
    /// held the preceding entry is missing. Entries before the base are not checked.
    fn check_predecessor(&self, segment: u64, place: &RecordPlace) -> Result<(), Stop> {
        let index = place.epoch_first.prev();
        let base = self.found.base;
        let Some(after_base) = index.0.checked_sub(base.index.0) else {
            return Ok(());
        };
        let at = (after_base as usize).checked_sub(1);
        let left = at.and_then(|at| self.found.records.get(at));
        let found = left.map_or(base.term, |record| record.term);
        if found == place.epoch_previous_term {
            return Ok(());
        }
        match left {
            Some(left) if index > self.commit => {
                let end = End {
                    segment: left.segment,
                    offset: left.offset,
                    index,
                    epoch: self.epoch,
                    has_defect: false,
                };
                let evidence = Evidence::EntryBefore {
                    segment,
                    epoch: place.epoch,
                    index,
                    term: place.epoch_previous_term,
                    found,
                };
                Err(Stop::Corrupt(end, evidence))
            }
            _ => Err(Stop::Rejected(RecoveryError::Inconsistent {
                segment,
                offset: 0,
                rule: "committed entries are never replaced",
            })),
        }
    }

    fn push(&mut self, segment: u64, offset: u64, header: &RecordHeader) -> Result<(), Stop> {
        let next = self.found.last.next();
        let inconsistent = |rule| {
            Stop::Rejected(RecoveryError::Inconsistent {
                segment,
                offset,
                rule,
            })
        };
        if header.index > next {
            let end = End {
                segment,
                offset,
                index: next,
                epoch: self.epoch,
                has_defect: false,
            };
            let evidence = Evidence::LaterSegment {
                segment,
                index: header.index,
            };
            return Err(Stop::Corrupt(end, evidence));
        }
        if header.index < next {
            return Err(inconsistent("an epoch holds each index once"));
        }
        let base = self.found.base;
        self.found.last = header.index;
        if header.index <= base.index {
            // Earlier records cannot have a higher term, because terms never decrease within a
            // segment.
            return if header.index < base.index || header.term == base.term {
                Ok(())
            } else {
                Err(inconsistent(
                    "the record at the base has the term of the base",
                ))
            };
        }
        let last_term = self
            .found
            .records
            .last()
            .map_or(base.term, |record| record.term);
        if header.term < last_term || header.term == Term(0) {
            return Err(inconsistent("terms never decrease"));
        }
        let position = RecordPosition::new(segment, offset, header);
        self.found.records.push(position);
        Ok(())
    }

    fn truncate(&mut self, scan: &SegmentScan, end: &End) {
        if let (None, Some(reason)) = (self.found.cut, scan.damage) {
            let headers_after = scan.after.len();
            let End {
                segment,
                offset,
                index,
                ..
            } = *end;
            self.found.cut = Some(Cut {
                segment,
                offset,
                index,
                headers_after,
                reason,
            });
        }
    }

    fn finish(self) -> RecoveredLog {
        let mut found = self.found;
        if found
            .fault
            .is_some_and(|fault| fault.invalidated_from_is_unknown)
        {
            // The remaining records may have been invalidated. Only committed ones are certain to
            // be valid.
            let kept = self.commit.max(found.base.index).min(found.last);
            found.records.retain(|record| record.index <= kept);
            found.last = kept;
        }
        if found.lacks_base() {
            // The state up to the base is in the database files and the manifest.
            found.records.clear();
            found.last = found.base.index;
        }
        found.commit = self.commit.min(found.last).max(found.base.index);
        for record in &found.records {
            if found.runs.last().is_none_or(|run| run.term < record.term) {
                found.runs.push(TermRun {
                    first: record.index,
                    term: record.term,
                });
            }
        }
        assert_eq!(
            found.records.len() as u64 + found.base.index.0,
            found.last.0,
            "every index has one live record"
        );
        found
    }
}

#[cfg(test)]
mod tests;
