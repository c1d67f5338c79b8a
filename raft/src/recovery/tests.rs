//! One test for each row of the decision table, and properties of random logs.

mod compacted;
mod corruption;
mod missing_segments;

use super::*;
use crate::entry::Entry;
use crate::record::{
    RECORD_ALIGN, RECORD_HEADER_BYTES, RecordIdentity, RecordPlace, decode_header, decode_record,
    encode_record, record_bytes,
};
use bytes::Bytes;
use proptest::prelude::*;

const IDENTITY: RecordIdentity = RecordIdentity {
    cluster: 7,
    shard: 2,
    incarnation: 5,
};
const BLOCKS: usize = 8;

/// A log under construction: writes of several records, segments, epochs.
struct Writer {
    segments: Vec<Vec<u8>>,
    epoch: u64,
    epoch_first: u64,
    epoch_previous_term: u64,
    offset: usize,
    crc: u32,
    next: u64,
    durable: u64,
    kind: EntryKind,
    /// The highest commit index in any record.
    commit: u64,
    term: u64,
    /// The terms of the entries, from index 1 on.
    terms: Vec<u64>,
}

impl Writer {
    fn new() -> Writer {
        Writer {
            segments: vec![vec![0; BLOCKS * RECORD_ALIGN]],
            epoch: 1,
            epoch_first: 1,
            epoch_previous_term: 0,
            offset: 0,
            crc: 0,
            next: 1,
            durable: 0,
            kind: EntryKind::Data,
            commit: 0,
            term: 1,
            terms: Vec::new(),
        }
    }

    /// Performs one complete write of `count` records of one block each.
    fn write(mut self, count: u64) -> Writer {
        self.commit = self.commit.max(self.durable / 2);
        for _ in 0..count {
            let place = RecordPlace {
                identity: IDENTITY,
                segment: self.segments.len() as u64,
                epoch: self.epoch,
                epoch_first: LogIndex(self.epoch_first),
                epoch_previous_term: Term(self.epoch_previous_term),
                previous_header_crc: self.crc,
                durable_upto: LogIndex(self.durable),
                commit: LogIndex(self.durable / 2),
            };
            let payload = Bytes::from(format!("{} of {}", self.next, self.epoch));
            let (term, index) = (Term(self.term), LogIndex(self.next));
            let entry = Entry {
                term,
                index,
                kind: self.kind,
                payload,
            };
            let end = self.offset + record_bytes(entry.payload.len());
            let segment = self.segments.last_mut().expect("a segment");
            self.crc = encode_record(&place, &entry, &mut segment[self.offset..end]);
            self.offset = end;
            self.next += 1;
            self.terms.push(self.term);
        }
        self.durable = self.next - 1;
        self
    }

    fn change_members(mut self) -> Writer {
        self.kind = EntryKind::Configuration;
        let mut log = self.write(1);
        log.kind = EntryKind::Data;
        log
    }

    /// Continues the epoch in a fresh segment. Its file is reused: a copy of the first segment, in
    /// which the second block looks like the inside of a record.
    fn segment(mut self) -> Writer {
        let mut file = self.segments[0].clone();
        file[RECORD_ALIGN..2 * RECORD_ALIGN].fill(b'p');
        self.segments.push(file);
        (self.offset, self.crc) = (0, 0);
        self
    }

    /// A restart or truncation: the next epoch starts at `first` in a fresh segment.
    fn epoch(mut self, first: u64) -> Writer {
        self.epoch += 1;
        self.term += 1;
        (self.epoch_first, self.next, self.durable) = (first, first, first - 1);
        self.terms.truncate(first as usize - 1);
        self.epoch_previous_term = self.terms.last().copied().unwrap_or(0);
        self.segment()
    }

    fn corrupt(mut self, segment: usize, block: usize) -> Writer {
        self.segments[segment - 1][block * RECORD_ALIGN + 150] ^= 1;
        self
    }

    fn zero(mut self, segment: usize, block: usize) -> Writer {
        let start = block * RECORD_ALIGN;
        self.segments[segment - 1][start..start + RECORD_ALIGN].fill(0);
        self
    }

    fn break_header(mut self, segment: usize, block: usize) -> Writer {
        self.segments[segment - 1][block * RECORD_ALIGN + 40] ^= 1;
        self
    }

    fn recover(&self, mark: impl Into<DurableMark>) -> Result<RecoveredLog, Failure> {
        self.recover_from(1, NO_BASE, mark)
    }

    /// Recovers the log after `base`, starting with segment `first`.
    fn recover_from(
        &self,
        first: u64,
        base: EntryId,
        mark: impl Into<DurableMark>,
    ) -> Result<RecoveredLog, Failure> {
        let numbered = (1..).zip(&self.segments);
        let scans = numbered
            .filter(|(number, _)| *number >= first)
            .map(|(number, bytes)| scan_segment(bytes, number, &IDENTITY));
        classified(recover(
            scans.collect::<Result<_, _>>().map_err(Failure::Rejected)?,
            mark,
            base,
        ))
    }
}

/// Why a log was not recovered completely.
#[derive(Clone, Debug)]
enum Failure {
    /// It is corrupt, and was recovered up to the corruption.
    Corrupt(Box<RecoveredLog>, Fault),
    /// It is not a valid log.
    Rejected(RecoveryError),
}

impl Failure {
    fn rejection(&self) -> RecoveryError {
        match self {
            Failure::Rejected(error) => *error,
            Failure::Corrupt(_, fault) => {
                panic!("reported as corrupt instead of rejected: {fault}")
            }
        }
    }
}

fn classified(outcome: Result<RecoveredLog, RecoveryError>) -> Result<RecoveredLog, Failure> {
    let found = outcome.map_err(Failure::Rejected)?;
    match found.fault {
        Some(fault) => Err(Failure::Corrupt(Box::new(found), fault)),
        None => Ok(found),
    }
}

fn expect_corrupt(outcome: Result<RecoveredLog, Failure>) -> (Box<RecoveredLog>, Fault) {
    match outcome {
        Err(Failure::Corrupt(found, fault)) => (found, fault),
        other => panic!("not reported as corrupt: {other:?}"),
    }
}

fn evidence(outcome: Result<RecoveredLog, Failure>, wanted: u64) -> Evidence {
    let (found, fault) = expect_corrupt(outcome);
    assert_eq!(fault.index.0, wanted, "{fault}");
    // It ends before the fault, but never before its base.
    let kept = if fault.invalidated_from_is_unknown {
        found.commit
    } else {
        fault.index.prev()
    };
    assert_eq!(found.last, kept.max(found.base.index));
    fault.evidence
}

fn check_log(outcome: Result<RecoveredLog, Failure>, last: u64, cut: Option<u64>) {
    let found = outcome.expect("a log");
    assert_eq!(found.last.0, last);
    assert_eq!(found.cut.map(|cut| cut.index.0), cut);
    let indexes: Vec<u64> = found.records.iter().map(|record| record.index.0).collect();
    assert_eq!(indexes, (1..=last).collect::<Vec<_>>());
}

/// The position of the corruption that is reported to the operator.
fn place_of(outcome: Result<RecoveredLog, Failure>) -> (u64, u64) {
    let (_, fault) = expect_corrupt(outcome);
    (fault.segment, fault.offset)
}

const NO_MARK: LogIndex = LogIndex(0);
const NO_BASE: EntryId = id(0, 0);

const fn id(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

#[test]
fn row_1_superseded_a_torn_tail_that_a_later_epoch_replaced_is_ignored() {
    let log = Writer::new()
        .write(2)
        .write(2)
        .corrupt(1, 2)
        .epoch(3)
        .write(2);
    check_log(log.recover(NO_MARK), 4, None);
    // The same holds for a truncation, where the old tail is intact.
    let log = Writer::new().write(4).epoch(3).write(1);
    let found = log.recover(NO_MARK).expect("a log");
    assert_eq!(
        found.runs,
        [
            TermRun {
                first: LogIndex(1),
                term: Term(1)
            },
            TermRun {
                first: LogIndex(3),
                term: Term(2)
            }
        ]
    );
    assert_eq!(
        (found.epoch, found.highest_segment, found.last),
        (2, 2, LogIndex(3))
    );
}

#[test]
fn row_2_continued_a_full_segment_continues_in_the_next() {
    let log = Writer::new().write(3).segment().write(3);
    check_log(log.recover(NO_MARK), 6, None);
    // Corruption in the unused rest of the first segment is harmless.
    check_log(log.corrupt(1, 5).recover(NO_MARK), 6, None);
}

#[test]
fn row_3_corrupt_a_later_record_proves_that_it_was_durable() {
    let log = Writer::new().write(1).write(1).write(1);
    let found = evidence(log.corrupt(1, 1).recover(NO_MARK), 2);
    let proof = Evidence::LaterRecord {
        segment: 1,
        index: LogIndex(3),
        durable_upto: LogIndex(2),
    };
    assert_eq!(found, proof);
    // The evidence is in a later segment, and the corrupt header is unreadable.
    let log = Writer::new()
        .write(2)
        .segment()
        .write(1)
        .write(1)
        .break_header(2, 0);
    evidence(log.recover(NO_MARK), 3);
    // Zeros in place of the record are corruption too.
    let log = Writer::new().write(1).write(1).write(1).zero(1, 1);
    evidence(log.recover(NO_MARK), 2);
}

#[test]
fn a_membership_change_after_a_fault_is_detected() {
    let log = |log: Writer| expect_corrupt(log.recover(NO_MARK)).0;
    let before = Writer::new().change_members().write(1).write(1).write(1);
    assert!(!log(before.corrupt(1, 1)).lacks_members());
    let after_fault = || Writer::new().write(1).write(1).change_members().write(1);
    assert!(log(after_fault().corrupt(1, 1)).lacks_members());
    assert!(log(after_fault().corrupt(1, 1).corrupt(1, 2)).lacks_members());
    // A later epoch has invalidated it.
    let invalidated = after_fault().epoch(3).write(1).write(1);
    assert!(!log(invalidated.corrupt(1, 1)).lacks_members());
}

#[test]
fn row_3_later_headers_reveal_a_corrupt_first_record_of_an_epoch() {
    // 1..6, truncated from 3. The first record of the new epoch is corrupted after it was durable.
    let log = Writer::new()
        .write(6)
        .epoch(3)
        .write(1)
        .write(1)
        .break_header(2, 0);
    evidence(log.recover(NO_MARK), 3);
}

#[test]
fn row_4_corrupt_the_durable_mark_covers_it() {
    let log = Writer::new().write(2).write(1).corrupt(1, 2);
    check_log(log.recover(LogIndex(2)), 2, Some(3));
    let proof = Evidence::DurableMark {
        index: LogIndex(3),
        epoch: 0,
    };
    assert_eq!(evidence(log.recover(LogIndex(3)), 3), proof);
    // Zeros, or no segments at all, where the mark promises records.
    evidence(
        Writer::new()
            .write(2)
            .write(1)
            .zero(1, 2)
            .recover(LogIndex(3)),
        3,
    );
    evidence(classified(recover(Vec::new(), LogIndex(1), NO_BASE)), 1);
    evidence(Writer::new().recover(LogIndex(1)), 1);
}

#[test]
fn row_4_a_mark_of_an_older_epoch_does_not_cover_a_newer_one() {
    let log = Writer::new()
        .write(6)
        .epoch(3)
        .write(1)
        .write(2)
        .corrupt(2, 1);
    let mark = |epoch, index| DurableMark {
        epoch,
        index: LogIndex(index),
    };
    check_log(log.recover(mark(1, 6)), 3, Some(4));
    evidence(log.recover(mark(2, 4)), 4);
}

#[test]
fn row_4_the_mark_reveals_a_missing_epoch() {
    // 1..6, truncated from 3. The only record of the new epoch has a corrupt header.
    let log = Writer::new().write(6).epoch(3).write(1).break_header(2, 0);
    let mark = DurableMark {
        epoch: 2,
        index: LogIndex(3),
    };
    let (found, fault) = expect_corrupt(log.recover(mark));
    // It is unknown which records the lost epoch invalidated, and none is known to be committed.
    assert_eq!((fault.index, found.last), (LogIndex(7), LogIndex(0)));
    // Without the mark it is the torn first write of the epoch, and nothing was lost.
    check_log(
        log.recover(DurableMark {
            epoch: 1,
            index: LogIndex(6),
        }),
        6,
        Some(7),
    );
}

#[test]
fn row_6_corrupt_a_later_segment_of_the_epoch_starts_beyond() {
    let log = Writer::new().write(2).segment().write(1).segment().write(1);
    let lost = log.zero(2, 0);
    let proof = evidence(lost.recover(NO_MARK), 3);
    assert!(
        matches!(proof, Evidence::LaterRecord { .. }),
        "row 3 sees it first: {proof:?}"
    );
    // Row 6 alone: records that prove nothing about durability.
    let mut log = Writer::new().write(2).segment();
    (log.next, log.durable) = (4, 0);
    let log = log.write(1);
    // The fault is reported where the record is missing, not where the log continues.
    assert_eq!(place_of(log.recover(NO_MARK)), (1, 2 * RECORD_ALIGN as u64));
    let proof = evidence(log.recover(NO_MARK), 3);
    assert_eq!(
        proof,
        Evidence::LaterSegment {
            segment: 2,
            index: LogIndex(4)
        }
    );
}

#[test]
fn row_7_corrupt_a_later_epoch_starts_beyond() {
    let mut log = Writer::new().write(2).write(1).corrupt(1, 2).epoch(4);
    log.durable = 0;
    let log = log.write(1);
    assert_eq!(place_of(log.recover(NO_MARK)), (1, 2 * RECORD_ALIGN as u64));
    let proof = evidence(log.recover(NO_MARK), 3);
    assert_eq!(
        proof,
        Evidence::LaterEpoch {
            segment: 2,
            epoch: 2,
            first: LogIndex(4)
        }
    );
    // The start of the log is missing altogether.
    let mut log = Writer::new();
    (log.epoch_first, log.next) = (5, 5);
    evidence(log.write(1).recover(NO_MARK), 1);
}

#[test]
fn row_8_torn_an_unfinished_write_is_truncated_with_all_its_records() {
    let log = Writer::new().write(2).write(3);
    check_log(log.corrupt(1, 2).recover(NO_MARK), 2, Some(3));
    // A hole: the first record of the write never reached the disk, the others did (etcd #6378).
    let log = Writer::new().write(2).write(3).zero(1, 2);
    let found = log.recover(NO_MARK).expect("a log");
    let cut = found.cut.expect("a truncation");
    assert_eq!(
        (cut.index, cut.headers_after, cut.reason),
        (LogIndex(3), 2, Damage::Hole)
    );
    assert_eq!(
        cut.to_string(),
        "the incomplete write at offset 8192 of segment 1, starting at i3, was truncated with 2 \
         complete record headers (nothing was written here, but headers follow)"
    );
    // The first write of a segment.
    let log = Writer::new().write(2).segment().write(2);
    check_log(log.break_header(2, 0).recover(NO_MARK), 2, Some(3));
}

#[test]
fn row_8_a_torn_truncation_still_invalidates_the_old_tail() {
    // 1..6, then a write from 3 in a new epoch. Its first record is torn, and its second is intact.
    let log = Writer::new().write(6).epoch(3).write(2).break_header(2, 0);
    let found = log.recover(NO_MARK).expect("a log");
    assert_eq!((found.last, found.epoch), (LogIndex(2), 2));
    // The next epoch starts at the same index as this one, and the log is consistent.
    check_log(log.epoch(3).write(2).recover(NO_MARK), 4, None);
}

#[test]
fn row_9_an_intact_log_ends_normally() {
    check_log(Writer::new().recover(NO_MARK), 0, None);
    check_log(classified(recover(Vec::new(), NO_MARK, NO_BASE)), 0, None);
    let log = Writer::new().write(8);
    check_log(log.recover(LogIndex(8)), 8, None);
    let found = Writer::new()
        .write(3)
        .write(1)
        .recover(LogIndex(4))
        .expect("a log");
    assert_eq!((found.commit, found.highest_segment), (LogIndex(1), 1));
    check_log(
        Writer::new().write(2).segment().recover(LogIndex(2)),
        2,
        None,
    );
}

#[test]
fn the_commit_index_is_never_above_the_last_index() {
    let mut log = Writer::new().write(2);
    log.durable = 40;
    let log = log.write(1);
    let found = log.recover(NO_MARK).expect("a log");
    assert_eq!((found.last, found.commit), (LogIndex(3), LogIndex(3)));
}

#[test]
fn a_segment_of_another_log_is_rejected() {
    let log = Writer::new().write(1);
    let bytes = &log.segments[0];
    let text = |number, identity: RecordIdentity| {
        scan_segment(bytes, number, &identity)
            .expect_err("not ours")
            .to_string()
    };
    assert!(
        text(
            1,
            RecordIdentity {
                cluster: 8,
                ..IDENTITY
            }
        )
        .contains("belongs to cluster")
    );
    assert!(
        text(
            1,
            RecordIdentity {
                shard: 8,
                ..IDENTITY
            }
        )
        .contains("shard 2")
    );
    assert!(
        text(
            1,
            RecordIdentity {
                incarnation: 8,
                ..IDENTITY
            }
        )
        .contains("incarnation")
    );
}

#[test]
fn an_unknown_version_is_not_reported_as_corruption() {
    let mut log = Writer::new().write(1);
    let header = &mut log.segments[0][..144];
    header[8] = 1;
    let crc = crc32fast::hash(&header[..140]);
    header[140..].copy_from_slice(&crc.to_le_bytes());
    let error = log.recover(NO_MARK).expect_err("an unknown version");
    assert_eq!(
        error.rejection(),
        RecoveryError::UnknownVersion {
            segment: 1,
            offset: 0,
            found: 1
        }
    );
}

#[test]
fn intact_records_that_contradict_each_other_are_inconsistent() {
    let check = |change: fn(&mut Writer), text: &str| {
        let mut log = Writer::new().write(3);
        change(&mut log);
        let error = log.write(1).recover(NO_MARK).expect_err(text).rejection();
        assert!(error.to_string().contains(text), "{error}");
    };
    check(|log| log.epoch = 2, "one epoch");
    check(|log| log.next = 3, "are consecutive");
    check(|log| log.term = 0, "terms never decrease");
    check(
        |log| {
            *log = Writer::new().write(3).segment();
            log.next = 3;
        },
        "holds each index once",
    );
    check(
        |log| {
            *log = Writer::new().write(3).epoch(3).write(1).segment();
            log.epoch = 1;
        },
        "epochs never decrease",
    );
    let scan = |number| scan_segment(&[], number, &IDENTITY).expect("an empty segment");
    let error = recover(vec![scan(2), scan(2)], NO_MARK, NO_BASE).expect_err("an order");
    assert_eq!(
        error,
        RecoveryError::SegmentOrder {
            before: 2,
            after: 2
        }
    );
}

#[test]
fn a_record_that_breaks_the_checksum_chain_is_truncated() {
    let mut log = Writer::new().write(2);
    log.crc ^= 1;
    let found = log.write(1).recover(NO_MARK).expect("a log");
    assert_eq!(found.cut.map(|cut| cut.reason), Some(Damage::Chain));
}

/// One step of a random log: a write of some records, a fresh segment, or the next epoch.
#[derive(Clone, Debug)]
enum Act {
    Write(u64),
    Segment,
    Epoch(u64),
}

fn any_acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        4 => (1u64..4).prop_map(Act::Write),
        1 => Just(Act::Segment),
        1 => (0u64..4).prop_map(Act::Epoch),
    ];
    prop::collection::vec(act, 0..14)
}

fn perform(acts: &[Act]) -> Writer {
    acts.iter().fold(Writer::new(), |log, act| match *act {
        Act::Write(count) if log.offset / RECORD_ALIGN + count as usize > BLOCKS => {
            log.segment().write(count)
        }
        Act::Write(count) => log.write(count),
        Act::Segment => log.segment(),
        Act::Epoch(back) => {
            let first = log.next.saturating_sub(back).max(log.epoch_first);
            let first = first.max(log.commit + 1);
            log.epoch(first)
        }
    })
}

proptest! {
    #[test]
    fn an_intact_log_is_recovered_completely(acts in any_acts()) {
        let log = perform(&acts);
        let found = log.recover(NO_MARK).expect("a log");
        // An epoch without records has invalidated nothing.
        let last_epoch = acts.iter().rposition(|act| matches!(act, Act::Epoch(_)));
        let silent = last_epoch.is_some_and(|at| {
            !acts[at..].iter().any(|act| matches!(act, Act::Write(_)))
        });
        prop_assert!(silent || found.last.0 == log.next - 1);
        prop_assert_eq!(found.cut, None);
    }

    /// Every record that was durable before the last write is either recovered or reported as lost.
    #[test]
    fn corruption_that_later_records_prove_is_always_reported(
        acts in any_acts(), segment: u8, block in 0..BLOCKS, kind in 0..3,
    ) {
        let log = perform(&acts);
        let intact = log.recover(NO_MARK).expect("a log");
        let segment = segment as usize % log.segments.len() + 1;
        let log = match kind {
            0 => log.corrupt(segment, block),
            1 => log.zero(segment, block),
            _ => log.break_header(segment, block),
        };
        let Ok(found) = log.recover(NO_MARK) else {
            return Ok(());
        };
        // Everything before the last write survives. At most that write was classified as torn.
        let last_write = acts.iter().rev().find_map(|act| match act {
            Act::Write(count) => Some(*count),
            _ => None,
        });
        let lost = intact.last.0.saturating_sub(found.last.0);
        prop_assert!(lost <= last_write.unwrap_or(0), "{lost} records vanished");
        prop_assert!(lost == 0 || kind == 1 || found.cut.is_some(), "truncated without a report");
        // With a mark from the hard state, even that loss is detected.
        let epoch = intact.epoch;
        if lost > 0 {
            let mark = DurableMark { epoch, index: intact.last };
            prop_assert!(log.recover(mark).is_err());
        }
    }

    #[test]
    fn random_blocks_are_classified_without_a_panic(
        blocks in prop::collection::vec((any::<u8>(), 0usize..4096), 0..6), mark in 0u64..3,
    ) {
        let mut bytes = Vec::new();
        for (fill, from) in blocks {
            let mut block = vec![0; RECORD_ALIGN];
            block[from..].fill(fill);
            bytes.extend(block);
        }
        let scan = scan_segment(&bytes, 1, &IDENTITY).expect("no record of any log");
        let outcome = recover(vec![scan], LogIndex(mark), NO_BASE);
        prop_assert_eq!(classified(outcome).is_err(), mark > 0);
    }
}
