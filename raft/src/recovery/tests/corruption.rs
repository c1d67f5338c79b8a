//! Recovery of corrupt logs and of misplaced records, and the resulting debt.

use super::*;

const HARD_STATE_TERM: Term = Term(9);

/// Overwrites the block at `to` with the record at `from`. Both are a segment and a block.
fn misdirect(mut log: Writer, from: (usize, usize), to: (usize, usize)) -> Writer {
    let block = |at: usize| at * RECORD_ALIGN..(at + 1) * RECORD_ALIGN;
    let bytes = log.segments[from.0 - 1][block(from.1)].to_vec();
    log.segments[to.0 - 1][block(to.1)].copy_from_slice(&bytes);
    log
}

/// Changes a record so that it belongs to another segment, shard, cluster or incarnation.
fn readdress(mut log: Writer, segment: usize, block: usize, change: fn(&mut [u8])) -> Writer {
    let start = block * RECORD_ALIGN;
    let header = &mut log.segments[segment - 1][start..start + 144];
    change(header);
    let crc = crc32fast::hash(&header[..140]);
    header[140..].copy_from_slice(&crc.to_le_bytes());
    log
}

/// Entries 1 to 6 of term 1 are on disk, and 3 to 6 are invalidated. The record that replaced 3, in
/// term 2, was acknowledged and has a corrupt header. A node once kept the invalidated records and
/// took their end as its debt, so it helped to elect a candidate that lacked the acknowledged
/// entry.
#[test]
fn a_missing_epoch_gives_an_upper_bound_as_debt_and_drops_uncertain_records() {
    let log = Writer::new().write(3).write(3).epoch(3).write(1);
    let log = log.break_header(2, 0);
    let mark = DurableMark {
        epoch: 2,
        index: LogIndex(3),
    };
    let (found, fault) = expect_corrupt(log.recover(mark));
    assert_eq!(fault.debt(HARD_STATE_TERM), id(9, 3));
    // The second write recorded that 1 was committed.
    assert_eq!((found.last, found.commit), (LogIndex(1), LogIndex(1)));
}

/// Forced recovery continues before the corruption, and must not reuse the indexes that later
/// headers report as committed.
#[test]
fn the_commit_index_in_headers_after_corruption_is_reported() {
    let log = Writer::new().write(1).write(1).write(1).write(3).write(1);
    let (found, _) = expect_corrupt(log.corrupt(1, 1).recover(NO_MARK));
    assert_eq!((found.last, found.commit), (LogIndex(1), LogIndex(1)));
    assert_eq!(found.named_commit, LogIndex(3));
}

#[test]
fn row_5_corrupt_a_record_of_a_later_segment_lies_here() {
    // The last write went to an unused block, and there is no other evidence of it.
    let log = Writer::new().write(2).segment().write(1);
    let log = misdirect(log, (2, 0), (1, 2)).zero(2, 0);
    let proof = evidence(log.recover(NO_MARK), 3);
    let wanted = Evidence::Misplaced {
        segment: 2,
        index: LogIndex(3),
    };
    assert_eq!(proof, wanted);
    assert_eq!(
        expect_corrupt(log.recover(NO_MARK)).1.debt(HARD_STATE_TERM),
        id(1, 3)
    );
    // It overwrote a record. The headers after that record are stronger evidence.
    let log = Writer::new().write(1).write(1).write(1).segment().write(1);
    let log = misdirect(log, (2, 0), (1, 1));
    let proof = evidence(log.recover(NO_MARK), 2);
    assert!(matches!(proof, Evidence::LaterRecord { .. }), "{proof:?}");
    // Two segments are swapped.
    let mut log = Writer::new().write(1).segment().write(1).segment().write(1);
    log.segments.swap(1, 2);
    evidence(log.recover(NO_MARK), 2);
}

#[test]
fn row_9_data_from_an_earlier_use_of_the_file_is_no_evidence() {
    let log = Writer::new().write(3).epoch(3).write(1);
    // An intact record, one whose payload is partly overwritten, and the inside of one.
    let log = misdirect(log, (1, 2), (2, 1));
    check_log(log.recover(NO_MARK), 3, None);
    let log = log.corrupt(2, 1);
    check_log(log.recover(NO_MARK), 3, None);
    let log = misdirect(log, (1, 0), (2, 2)).zero(2, 1);
    check_log(log.recover(NO_MARK), 3, None);
}

#[test]
fn a_foreign_record_is_a_defect_in_our_segment_and_otherwise_an_error() {
    type Change = fn(&mut [u8]);
    let changes: [Change; 3] = [|h| h[12] ^= 1, |h| h[72] ^= 1, |h| h[88] ^= 1];
    for change in changes {
        // After our last record, where no record of ours is known to have been.
        let log = Writer::new().write(3);
        let torn = readdress(log, 1, 2, change)
            .recover(NO_MARK)
            .expect("a log");
        assert_eq!(torn.cut.map(|cut| cut.reason), Some(Damage::Foreign));
        // In place of a record that was durable.
        let log = readdress(Writer::new().write(1).write(1).write(1), 1, 1, change);
        evidence(log.recover(NO_MARK), 2);
        // Before our records.
        let log = readdress(Writer::new().write(1).write(1), 1, 0, change);
        evidence(log.recover(NO_MARK), 1);
        // The file has no record of ours.
        let log = readdress(Writer::new().write(1), 1, 0, change);
        let error = log.recover(NO_MARK).expect_err("not ours").rejection();
        assert!(
            matches!(error, RecoveryError::WrongIdentity { .. }),
            "{error}"
        );
        // The file was ours in an earlier use.
        let log = readdress(Writer::new().write(3).segment(), 2, 0, change);
        check_log(log.recover(NO_MARK), 3, Some(4));
    }
}

/// Clients control the contents of payloads.
#[test]
fn an_old_payload_that_looks_like_a_record_is_no_evidence() {
    let mut log = Writer::new().write(3).segment();
    let later = Writer::new().write(3).segment().segment().write(1);
    let mut payload = vec![0; RECORD_ALIGN - RECORD_HEADER_BYTES];
    payload.extend_from_slice(&later.segments[2][..RECORD_ALIGN]);
    let (old, _) = decode_record(&log.segments[0]).expect("a record");
    let entry = Entry {
        term: old.term,
        index: old.index,
        kind: old.kind,
        payload: payload.into(),
    };
    encode_record(&old.place, &entry, &mut log.segments[1][..2 * RECORD_ALIGN]);
    check_log(log.recover(NO_MARK), 3, None);
}

/// The record that the payload was in is partly overwritten.
#[test]
fn the_inside_of_an_old_payload_does_not_fail_recovery() {
    let mut log = Writer::new().write(2).segment().write(1);
    let mut forged = log.segments[0][..RECORD_ALIGN].to_vec();
    forged[8] = 3;
    let crc = crc32fast::hash(&forged[..RECORD_HEADER_BYTES - 4]);
    forged[RECORD_HEADER_BYTES - 4..RECORD_HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    log.segments[1][RECORD_ALIGN..2 * RECORD_ALIGN].copy_from_slice(&forged);
    check_log(log.recover(NO_MARK), 3, None);
}

/// Its first block was written, but part of the payload was not.
#[test]
fn the_payload_of_a_torn_record_is_no_evidence() {
    let mut log = Writer::new().write(2);
    // The last of these would prove that the one before it was durable.
    let next = Writer::new().write(2).write(1).write(1);
    let header = decode_header(&next.segments[0][2 * RECORD_ALIGN..]).expect("a header");
    let mut payload = vec![0; RECORD_ALIGN - RECORD_HEADER_BYTES];
    payload.extend_from_slice(&next.segments[0][3 * RECORD_ALIGN..4 * RECORD_ALIGN]);
    payload.extend([b'p'; 9]);
    let entry = Entry {
        term: header.term,
        index: header.index,
        kind: header.kind,
        payload: payload.into(),
    };
    let torn = &mut log.segments[0][2 * RECORD_ALIGN..5 * RECORD_ALIGN];
    encode_record(&header.place, &entry, torn);
    torn[2 * RECORD_ALIGN..].fill(0);
    let found = log.recover(NO_MARK).expect("a log");
    assert_eq!(found.last, LogIndex(2));
    assert!(found.cut.is_some());
}

/// The next record was written over its second block, and proves that it was durable.
#[test]
fn a_misdirected_record_hides_no_evidence() {
    let mut log = Writer::new().write(2);
    let next = Writer::new().write(2).write(1).write(1);
    let block =
        |number: usize| &next.segments[0][number * RECORD_ALIGN..(number + 1) * RECORD_ALIGN];
    let header = decode_header(block(2)).expect("a header");
    let entry = Entry {
        term: header.term,
        index: header.index,
        kind: header.kind,
        payload: vec![b'p'; RECORD_ALIGN].into(),
    };
    let segment = &mut log.segments[0];
    encode_record(
        &header.place,
        &entry,
        &mut segment[3 * RECORD_ALIGN..5 * RECORD_ALIGN],
    );
    segment[4 * RECORD_ALIGN..5 * RECORD_ALIGN].copy_from_slice(block(3));
    evidence(log.recover(NO_MARK), 3);
}

#[test]
fn the_log_goes_up_to_the_fault_and_the_debt_to_its_old_end() {
    let log = Writer::new()
        .write(2)
        .write(2)
        .segment()
        .write(1)
        .epoch(6)
        .write(2);
    let (found, fault) = expect_corrupt(log.corrupt(1, 1).recover(NO_MARK));
    assert_eq!((found.last.0, fault.index.0), (1, 2));
    assert_eq!((fault.segment, fault.offset), (1, RECORD_ALIGN as u64));
    assert_eq!(fault.debt(HARD_STATE_TERM), id(2, 7));
    // The next write uses a higher epoch and segment than any on disk.
    assert_eq!((found.epoch, found.highest_segment), (2, 3));
    assert!(!found.lacks_base());
}

#[test]
fn the_debt_excludes_invalidated_records() {
    let log = Writer::new().write(2).write(5).epoch(4).write(1);
    let (_, fault) = expect_corrupt(log.corrupt(1, 1).recover(NO_MARK));
    assert_eq!(fault.debt(HARD_STATE_TERM), id(2, 4));
}

#[test]
fn corruption_below_at_and_above_the_durable_mark() {
    let log = || Writer::new().write(1).write(1).write(1).write(1);
    let mark = DurableMark {
        epoch: 1,
        index: LogIndex(3),
    };
    // Below and at the mark: the header of the last record is intact, and has its term.
    for block in [1, 2] {
        let (found, fault) = expect_corrupt(log().corrupt(1, block).recover(mark));
        assert_eq!(found.last.0, block as u64);
        assert_eq!(fault.debt(HARD_STATE_TERM), id(1, 4));
    }
    // At the mark, with no header left at or after it: the term is unknown, but has an upper bound.
    let lost = log().break_header(1, 2).zero(1, 3);
    let (_, fault) = expect_corrupt(lost.recover(mark));
    assert_eq!(fault.debt(HARD_STATE_TERM), id(9, 3));
    // Above the mark, in the last write: it may never have been acknowledged.
    check_log(log().corrupt(1, 3).recover(mark), 3, Some(4));
    // The mark refers to a missing epoch.
    let mark = DurableMark { epoch: 2, ..mark };
    let (_, fault) = expect_corrupt(log().write(1).recover(mark));
    assert_eq!((fault.index.0, fault.debt(HARD_STATE_TERM)), (6, id(9, 3)));
}

#[test]
fn a_log_without_its_base_record_is_empty_after_the_base() {
    let base = EntryId {
        index: LogIndex(3),
        term: Term(1),
    };
    for block in [0, 1, 2] {
        let log = Writer::new().write(5).corrupt(1, block);
        let (found, fault) = expect_corrupt(log.recover_from(1, base, NO_MARK));
        assert!(found.lacks_base());
        assert_eq!((found.last.0, found.records.len()), (3, 0));
        assert_eq!(fault.debt(HARD_STATE_TERM), id(1, 5));
        // The log continues with a new base record, in a segment that the manifest then points to.
        let log = log.epoch(3);
        let log = Writer { term: 1, ..log }.write(1);
        let log = Writer { term: 2, ..log }.write(2);
        let found = log.recover_from(2, base, NO_MARK).expect("a log");
        assert_eq!((found.last.0, found.records.len()), (5, 2));
    }
    // The manifest does not point to it yet, and only the base record was corrupt.
    let log = Writer::new()
        .write(1)
        .write(1)
        .write(1)
        .write(2)
        .corrupt(1, 2);
    let log = log.epoch(3);
    let log = Writer { term: 1, ..log }.write(1);
    let found = log.recover_from(1, base, NO_MARK).expect("a log");
    assert_eq!((found.last.0, found.records.len()), (3, 0));
}

proptest! {
    /// For any log with one corrupt block: the remaining records are unchanged, the debt covers the
    /// lost ones, and the log is no longer corrupt once it has been continued.
    #[test]
    fn the_debt_covers_all_lost_records_and_the_log_can_continue(
        acts in any_acts(), segment: u8, block in 0..BLOCKS, kind in 0..3,
    ) {
        let log = perform(&acts);
        let intact = log.recover(NO_MARK).expect("a log");
        let mark = DurableMark { epoch: intact.epoch, index: intact.last };
        let segment = segment as usize % log.segments.len() + 1;
        let log = match kind {
            0 => log.corrupt(segment, block),
            1 => log.zero(segment, block),
            _ => log.break_header(segment, block),
        };
        let Err(Failure::Corrupt(found, fault)) = log.recover(mark) else {
            return Ok(());
        };
        let old = &intact.records;
        if fault.index <= intact.last {
            prop_assert_eq!(&found.records[..], &old[..found.records.len()]);
            let last = old[old.len() - 1];
            let debt = fault.debt(HARD_STATE_TERM);
            prop_assert!(debt >= id(last.term.0, last.index.0), "the debt is {}", debt);
            prop_assert!(kind > 0 || debt == id(last.term.0, last.index.0));
        }
        // The next epoch is above all known ones, including one that only the mark proves.
        let log = Writer { epoch: found.epoch.max(mark.epoch), ..log };
        let terms = found.records.iter().map(|record| record.term.0).collect();
        let term = old.last().map_or(1, |record| record.term.0);
        let log = Writer { terms, ..log }.epoch(found.last.next().0);
        let log = Writer { term: term + 1, ..log }.write(2);
        let again = log.recover(mark).expect("a log that continues");
        prop_assert_eq!(again.last.0, found.last.0 + 2);
    }
}
