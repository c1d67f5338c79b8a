//! The decision table for a compacted log, whose base record must exist.

use super::*;

fn check_with_base(outcome: Result<RecoveredLog, Failure>, base: u64, last: u64) {
    let found = outcome.expect("a log");
    assert_eq!((found.base.index.0, found.last.0), (base, last));
    assert!(found.base.index <= found.commit && found.commit <= found.last);
    let indexes: Vec<u64> = found.records.iter().map(|record| record.index.0).collect();
    assert_eq!(indexes, (base + 1..=last).collect::<Vec<_>>());
    let first_run = found.runs.first().map(|run| run.first.0);
    assert_eq!(first_run, (base < last).then_some(base + 1));
}

#[test]
fn a_log_is_recovered_from_any_base() {
    let log = Writer::new().write(2).write(2).segment().write(3);
    for (index, first) in [(1, 1), (3, 1), (4, 1), (5, 2), (6, 2), (7, 2)] {
        let found = log.recover_from(first, id(1, index), LogIndex(7));
        check_with_base(found, index, 7);
    }
}

#[test]
fn the_epoch_and_the_terms_continue_after_a_base() {
    let log = Writer::new().write(4).epoch(5).write(2).segment().write(2);
    let found = log.recover_from(1, id(1, 2), NO_MARK).expect("a log");
    let run = |first, term| TermRun {
        first: LogIndex(first),
        term: Term(term),
    };
    assert_eq!(found.runs, [run(3, 1), run(5, 2)]);
    let found = log.recover_from(1, id(1, 4), NO_MARK).expect("a log");
    assert_eq!(
        (found.runs.as_slice(), found.epoch),
        ([run(5, 2)].as_slice(), 2)
    );
    check_with_base(log.recover_from(3, id(2, 7), NO_MARK), 7, 8);
}

#[test]
fn the_commit_index_is_at_least_the_base() {
    // Each header's commit index is half of its durable index.
    let log = Writer::new().write(3).write(1);
    let commit = |index| {
        let found = log.recover_from(1, id(1, index), NO_MARK);
        found.expect("a log").commit.0
    };
    assert_eq!((commit(1), commit(3), commit(4)), (1, 3, 4));
}

#[test]
fn row_1_a_torn_tail_after_the_base_that_a_later_epoch_replaced_is_ignored() {
    let log = Writer::new()
        .write(2)
        .write(2)
        .corrupt(1, 2)
        .epoch(3)
        .write(2);
    check_with_base(log.recover_from(1, id(1, 1), NO_MARK), 1, 4);
    check_with_base(log.recover_from(1, id(1, 2), NO_MARK), 2, 4);
    // The base is in the new epoch. The segment with the invalidated records is not part of the
    // log.
    check_with_base(log.recover_from(2, id(2, 3), NO_MARK), 3, 4);
}

#[test]
fn an_epoch_that_invalidates_compacted_entries_is_rejected() {
    // As if the segment with invalidated records had been kept, with the base in the newer epoch.
    let log = Writer::new().write(6).epoch(3).write(3);
    let error = log
        .recover_from(1, id(2, 4), NO_MARK)
        .expect_err("not a log")
        .rejection();
    assert!(
        error.to_string().contains("no epoch invalidates"),
        "{error}"
    );
    let error = log
        .recover_from(1, id(1, 4), NO_MARK)
        .expect_err("not a log")
        .rejection();
    assert!(
        error.to_string().contains("no epoch invalidates"),
        "{error}"
    );
}

#[test]
fn row_3_a_corrupt_record_after_the_base_is_reported() {
    let log = Writer::new()
        .write(1)
        .write(1)
        .write(1)
        .write(1)
        .corrupt(1, 2);
    evidence(log.recover_from(1, id(1, 1), NO_MARK), 3);
    evidence(log.recover_from(1, id(1, 2), NO_MARK), 3);
}

#[test]
fn row_4_the_base_record_must_exist() {
    let proof = |index| Evidence::Base {
        index: LogIndex(index),
    };
    // Its record is corrupt, and there is no other evidence of it.
    let log = Writer::new().write(1).write(1).write(1).corrupt(1, 2);
    assert_eq!(
        evidence(log.recover_from(1, id(1, 3), NO_MARK), 3),
        proof(3)
    );
    // An earlier record in the same segment is corrupt, so the rest cannot be shown to be valid.
    let log = Writer::new().write(3).corrupt(1, 1);
    let outcome = log.recover_from(1, id(1, 3), NO_MARK);
    assert_eq!(place_of(outcome.clone()), (1, RECORD_ALIGN as u64));
    assert_eq!(evidence(outcome, 2), proof(3));
    // Its segment is empty, ends before it, or is missing, or all segments are missing.
    assert_eq!(
        evidence(Writer::new().recover_from(1, id(1, 3), NO_MARK), 3),
        proof(3)
    );
    let log = Writer::new().write(2);
    assert_eq!(
        evidence(log.recover_from(1, id(1, 3), NO_MARK), 3),
        proof(3)
    );
    let outcome = classified(recover(Vec::new(), NO_MARK, id(1, 3)));
    assert_eq!(evidence(outcome, 3), proof(3));
    let log = Writer::new().write(3).segment().write(2);
    let missing = evidence(log.recover_from(2, id(1, 3), NO_MARK), 3);
    assert!(
        matches!(missing, Evidence::LaterSegment { segment: 2, .. }),
        "{missing:?}"
    );
    let log = Writer::new().write(3).epoch(4).write(2);
    let missing = evidence(log.recover_from(2, id(1, 3), NO_MARK), 3);
    assert!(
        matches!(missing, Evidence::LaterEpoch { segment: 2, .. }),
        "{missing:?}"
    );
    // All headers of its segment are lost. The next segment continues the same epoch.
    let log = Writer::new().write(3).segment().write(2);
    let log = log.zero(1, 0).zero(1, 1).zero(1, 2);
    evidence(log.recover_from(1, id(1, 3), NO_MARK), 3);
}

#[test]
fn row_4_the_mark_also_covers_records_after_the_base() {
    let mark = |epoch, index| DurableMark {
        epoch,
        index: LogIndex(index),
    };
    let log = Writer::new().write(3).write(1);
    check_with_base(log.recover_from(1, id(1, 4), mark(1, 2)), 4, 4);
    check_with_base(log.recover_from(1, id(1, 4), mark(1, 4)), 4, 4);
    evidence(log.recover_from(1, id(1, 4), mark(1, 5)), 5);
    evidence(log.recover_from(1, id(1, 4), mark(2, 5)), 5);
    let log = log.corrupt(1, 3);
    check_with_base(log.recover_from(1, id(1, 3), mark(1, 3)), 3, 3);
    evidence(log.recover_from(1, id(1, 3), mark(1, 4)), 4);
}

#[test]
fn the_record_at_the_base_has_its_term() {
    let log = Writer::new().write(2).epoch(3).write(2);
    let error = |index, term| {
        let outcome = log.recover_from(1, id(term, index), NO_MARK);
        outcome.expect_err("another base").rejection().to_string()
    };
    assert!(error(2, 2).contains("the term of the base"));
    let log = Writer::new().epoch(1).write(3);
    let outcome = log.recover_from(1, id(1, 2), NO_MARK);
    let error = outcome.expect_err("another base").rejection().to_string();
    assert!(error.contains("the term of the base"), "{error}");
}

#[test]
fn row_8_torn_the_write_right_after_the_base_is_truncated() {
    let log = Writer::new().write(2).write(3).corrupt(1, 2);
    let found = log.recover_from(1, id(1, 2), NO_MARK).expect("a log");
    assert_eq!((found.last.0, found.commit.0), (2, 2));
    assert_eq!(found.cut.map(|cut| cut.index.0), Some(3));
    // The next epoch starts at that index, and the log is consistent.
    let log = log.epoch(3).write(2);
    check_with_base(log.recover_from(1, id(1, 2), NO_MARK), 2, 4);
    check_with_base(log.recover_from(2, id(2, 3), NO_MARK), 3, 4);
}

#[test]
fn row_9_an_empty_log_after_a_base() {
    let log = Writer::new().write(3).epoch(4);
    let found = log.recover_from(1, id(1, 3), LogIndex(3)).expect("a log");
    assert_eq!((found.last, found.commit), (LogIndex(3), LogIndex(3)));
    assert_eq!((found.records.len(), found.runs.len()), (0, 0));
}

proptest! {
    /// Compaction at any index leaves the rest of the log unchanged.
    #[test]
    fn any_base_leaves_the_rest_as_it_was(acts in any_acts(), pick: prop::sample::Index) {
        let log = perform(&acts);
        let intact = log.recover(NO_MARK).expect("a log");
        if intact.records.is_empty() {
            return Ok(());
        }
        let record = intact.records[pick.index(intact.records.len())];
        let base = id(record.term.0, record.index.0);
        let found = log.recover_from(record.segment, base, intact.last).expect("a log");
        let rest = intact.records.iter().filter(|r| r.index > record.index).copied();
        prop_assert_eq!(&found.records, &rest.collect::<Vec<_>>());
        prop_assert_eq!((found.last, found.epoch), (intact.last, intact.epoch));
        prop_assert_eq!(found.commit, intact.commit.max(record.index));
        prop_assert_eq!(found.highest_segment, intact.highest_segment);
    }

    /// As in an uncompacted log, the loss of a record that later records prove durable is always
    /// reported, and so is the loss of the base.
    #[test]
    fn corruption_after_a_base_is_always_reported(
        acts in any_acts(),
        pick: prop::sample::Index,
        segment: u8,
        block in 0..BLOCKS,
        kind in 0..3,
    ) {
        let log = perform(&acts);
        let intact = log.recover(NO_MARK).expect("a log");
        if intact.records.is_empty() {
            return Ok(());
        }
        let record = intact.records[pick.index(intact.records.len())];
        let base = id(record.term.0, record.index.0);
        let segment = segment as usize % log.segments.len() + 1;
        let log = match kind {
            0 => log.corrupt(segment, block),
            1 => log.zero(segment, block),
            _ => log.break_header(segment, block),
        };
        let Ok(found) = log.recover_from(record.segment, base, NO_MARK) else {
            return Ok(());
        };
        prop_assert!(found.last >= record.index);
        let last_write = acts.iter().rev().find_map(|act| match act {
            Act::Write(count) => Some(*count),
            _ => None,
        });
        let lost = intact.last.0.saturating_sub(found.last.0);
        prop_assert!(lost <= last_write.unwrap_or(0), "{lost} records vanished");
        prop_assert!(lost == 0 || kind == 1 || found.cut.is_some(), "truncated without a report");
        // If the only write of the newest epoch is lost, the records that it invalidated reappear.
        if found.epoch == intact.epoch {
            let rest = intact.records.iter().filter(|r| r.index > record.index);
            prop_assert!(found.records.iter().zip(rest).all(|(one, other)| one == other));
        }
        if lost > 0 {
            let mark = DurableMark { epoch: intact.epoch, index: intact.last };
            prop_assert!(log.recover_from(record.segment, base, mark).is_err());
        }
    }
}
