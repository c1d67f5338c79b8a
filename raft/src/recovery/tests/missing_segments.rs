//! Recovery of logs in which whole segments are missing or have no intact header.

use super::*;

const HARD_STATE_TERM: Term = Term(9);

impl Writer {
    /// The log without the file of one segment.
    fn recover_without(
        &self,
        missing: u64,
        base: EntryId,
        mark: impl Into<DurableMark>,
    ) -> Result<RecoveredLog, Failure> {
        let numbered = (1..).zip(&self.segments);
        let scans = numbered
            .filter(|(number, _)| *number != missing)
            .map(|(number, bytes)| scan_segment(bytes, number, &IDENTITY).expect("a segment"));
        classified(recover(scans.collect(), mark, base))
    }

    /// Corrupts all headers of the segment.
    fn without_headers(mut self, segment: usize) -> Writer {
        for block in 0..BLOCKS {
            self.segments[segment - 1][block * RECORD_ALIGN] ^= 1;
        }
        self
    }
}

/// Entries 1 to 6 of term 1, of which 3 to 6 are invalidated by 3 to 5 of term 2. After a restart
/// follow 6 and 7 of term 3. The segment with term 2 is missing. A node once silently recovered 3
/// to 5 of term 1 as its log.
#[test]
fn row_1_a_missing_epoch_in_the_middle_is_detected() {
    let log = || Writer::new().write(6).epoch(3).write(3).epoch(6).write(2);
    let proof = Evidence::EntryBefore {
        segment: 3,
        epoch: 3,
        index: LogIndex(5),
        term: Term(2),
        found: Term(1),
    };
    let unreadable = log().without_headers(2).recover(NO_MARK);
    for outcome in [log().recover_without(2, NO_BASE, NO_MARK), unreadable] {
        let (found, fault) = expect_corrupt(outcome);
        assert_eq!((fault.evidence, fault.index), (proof, LogIndex(5)));
        // The position of the stale record at that index.
        assert_eq!((fault.segment, fault.offset), (1, 4 * RECORD_ALIGN as u64));
        // It is unknown where the invalidated records start, and none is known to be committed.
        assert_eq!((found.last, found.commit), (LogIndex(0), LogIndex(0)));
        assert_eq!((found.epoch, found.highest_segment), (3, 3));
        assert_eq!(fault.debt(HARD_STATE_TERM), id(3, 7));
    }
}

#[test]
fn records_committed_before_a_missing_epoch_are_kept() {
    // The second write records that half of the first one was committed.
    let log = Writer::new().write(4).write(2).epoch(4).write(3).epoch(7);
    let log = log.write(2);
    let (found, _) = expect_corrupt(log.recover_without(2, NO_BASE, NO_MARK));
    assert_eq!((found.last, found.commit), (LogIndex(2), LogIndex(2)));
    // An invalidated epoch between the missing one and the next records that 5 was committed, but
    // the remaining entry 5 is a different one.
    let mut log = Writer::new().write(4).write(4).epoch(4).write(3).epoch(7);
    log.durable = 10;
    let log = log.write(2).epoch(7).write(2);
    let (found, fault) = expect_corrupt(log.recover_without(2, NO_BASE, NO_MARK));
    assert_eq!((fault.index, found.last.0), (LogIndex(6), 2), "{fault}");
}

/// The records before the gap may be invalid too, although the next epoch starts after all of them.
#[test]
fn row_7_records_that_a_missing_epoch_may_have_invalidated_are_dropped() {
    let log = Writer::new().write(2).write(4).epoch(3).write(6).epoch(9);
    let log = log.write(2);
    for outcome in [
        log.recover_without(2, NO_BASE, NO_MARK),
        log.recover_without(2, NO_BASE, LogIndex(10)),
    ] {
        let (found, fault) = expect_corrupt(outcome);
        assert_eq!((fault.index, found.last.0), (LogIndex(7), 1), "{fault}");
        assert_eq!(fault.debt(HARD_STATE_TERM), id(3, 10));
    }
}

#[test]
fn a_missing_epoch_without_live_records_is_harmless() {
    let log = Writer::new().write(4).epoch(4).write(2).epoch(4).write(3);
    let found = log.recover_without(2, NO_BASE, NO_MARK).expect("a log");
    assert_eq!((found.last, found.records.len()), (LogIndex(6), 6));
    // The same holds for an epoch that rewrote the same entries, as a repair does.
    let log = Writer::new().write(4).epoch(3);
    let log = Writer { term: 1, ..log }.write(2).epoch(5).write(1);
    let found = log.recover_without(2, NO_BASE, NO_MARK).expect("a log");
    assert_eq!((found.last, found.records.len()), (LogIndex(5), 5));
}

#[test]
fn the_epoch_after_the_base_must_follow_the_base() {
    let base = EntryId {
        index: LogIndex(4),
        term: Term(1),
    };
    let log = Writer::new().write(4).epoch(5).write(2).epoch(7).write(1);
    let found = log.recover_from(1, base, NO_MARK).expect("a log");
    assert_eq!((found.last, found.records.len()), (LogIndex(7), 3));
    let log = Writer::new().write(6).epoch(5).write(2).epoch(7).write(1);
    let (found, fault) = expect_corrupt(log.recover_without(2, base, NO_MARK));
    assert_eq!((fault.index, found.last), (LogIndex(6), LogIndex(4)));
    assert!(!found.lacks_base());
    // No epoch, missing or not, may replace a committed entry.
    let error = Writer {
        terms: vec![3; 4],
        term: 3,
        ..Writer::new().write(4)
    };
    let error = error.epoch(5).write(1).recover_from(1, base, NO_MARK);
    let error = error.expect_err("not a log").rejection().to_string();
    assert!(
        error.contains("committed entries are never replaced"),
        "{error}"
    );
}

proptest! {
    /// If any segment outside the newest epoch is missing, either the log is unchanged or the loss
    /// is reported. In the second case the debt covers all acknowledged entries, and the log can
    /// continue.
    #[test]
    fn a_missing_segment_is_harmless_or_reported(
        acts in any_acts(), segment: prop::sample::Index, is_file_there: bool,
    ) {
        let log = perform(&acts);
        let intact = log.recover(NO_MARK).expect("a log");
        let missing = segment.index(log.segments.len());
        let epoch_of = |number: usize| {
            let scan = scan_segment(&log.segments[number], number as u64 + 1, &IDENTITY);
            scan.expect("a segment").epoch()
        };
        if epoch_of(missing).is_none_or(|epoch| epoch == intact.epoch) {
            return Ok(());
        }
        let log = if is_file_there { log.without_headers(missing + 1) } else { log };
        let outcome = if is_file_there {
            log.recover(NO_MARK)
        } else {
            log.recover_without(missing as u64 + 1, NO_BASE, NO_MARK)
        };
        let terms = |found: &RecoveredLog| -> Vec<(u64, u64)> {
            found.records.iter().map(|record| (record.index.0, record.term.0)).collect()
        };
        let found = match outcome {
            Ok(found) => {
                prop_assert_eq!(terms(&found), terms(&intact));
                return Ok(());
            }
            Err(Failure::Corrupt(found, fault)) => {
                let (last, term) = terms(&intact).last().copied().expect("records");
                prop_assert_eq!(fault.debt(HARD_STATE_TERM), id(term, last));
                prop_assert!(found.last < fault.index);
                found
            }
            Err(Failure::Rejected(error)) => panic!("{error}"),
        };
        prop_assert_eq!(&terms(&found)[..], &terms(&intact)[..found.records.len()]);
        let mut log = log;
        if !is_file_there {
            log.segments[missing].fill(0);
        }
        log.terms = found.records.iter().map(|record| record.term.0).collect();
        let again = log.epoch(found.last.0 + 1).write(2).recover(NO_MARK);
        let again = again.expect("a log that continues");
        prop_assert_eq!(again.last.0, found.last.0 + 2);
    }
}
