use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;
use crate::NodeId;
use crate::entry::{EntryKind, TermRun};

/// The term runs of a list of entries.
fn runs_of(entries: &[Entry]) -> Vec<TermRun> {
    let mut runs: Vec<TermRun> = Vec::new();
    for entry in entries {
        if runs.last().is_none_or(|run| run.term != entry.term) {
            runs.push(TermRun {
                first: entry.index,
                term: entry.term,
            });
        }
    }
    runs
}

fn id(index: u64, term: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

fn entry(index: u64, term: u64) -> Entry {
    let payload = Bytes::from(vec![0; 36]);
    Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Data,
        payload,
    }
}

/// A log whose entry i + 1 has the i-th term.
fn log(terms: &[u64], commit: u64) -> Log {
    log_with_base(0, terms, commit)
}

/// The same log, restored with the entry at index `base` as its base.
fn log_with_base(base: u64, terms: &[u64], commit: u64) -> Log {
    let mut tail: Vec<Entry> = (1..)
        .zip(terms)
        .map(|(index, &term)| entry(index, term))
        .collect();
    let last = LogIndex(terms.len() as u64);
    let term = base
        .checked_sub(1)
        .map_or(0, |before| terms[before as usize]);
    tail.drain(..base as usize);
    let found = RestoredLog {
        base: id(base, term),
        runs: runs_of(&tail),
        last,
        commit: LogIndex(commit.max(base)),
        tail,
        configuration: voters(),
        ..RestoredLog::default()
    };
    let log = Log::restore(found, voters(), 250).expect("a good log");
    log.check_invariants();
    log
}

fn voters() -> Configuration {
    Configuration::of_voters([1, 2, 3].map(NodeId)).expect("a configuration")
}

fn offer(log: &mut Log, prev: (u64, u64), terms: &[u64]) -> Offer {
    let entries = (prev.0 + 1..)
        .zip(terms)
        .map(|(index, &term)| entry(index, term))
        .collect::<Vec<_>>();
    let offer = log.offer(id(prev.0, prev.1), entries);
    log.check_invariants();
    offer
}

fn accepted(truncate: Option<u64>, new: &[(u64, u64)]) -> Offer {
    let new = new
        .iter()
        .map(|&(index, term)| entry(index, term))
        .collect();
    Offer::Accepted {
        truncate: truncate.map(LogIndex),
        new,
    }
}

#[test]
fn contiguous_entries_are_appended() {
    assert_eq!(
        offer(&mut log(&[1, 1], 1), (2, 1), &[2, 2]),
        accepted(None, &[(3, 2), (4, 2)])
    );
}

#[test]
fn a_duplicate_message_keeps_the_matching_suffix() {
    let mut log = log(&[1, 1, 2, 2], 1);
    assert_eq!(offer(&mut log, (1, 1), &[1, 2]), accepted(None, &[]));
    assert_eq!(log.last(), LogIndex(4));
}

#[test]
fn the_log_is_truncated_at_the_first_conflicting_entry() {
    let mut log = log(&[1, 1, 2, 2], 1);
    assert_eq!(
        offer(&mut log, (1, 1), &[1, 3]),
        accepted(Some(3), &[(3, 3)])
    );
    assert_eq!((log.last(), log.end().term), (LogIndex(3), Term(3)));
}

#[test]
fn a_committed_entry_is_never_contradicted() {
    assert_eq!(
        offer(&mut log(&[1, 1, 2], 3), (1, 1), &[1, 3]),
        Offer::ContradictsCommitted
    );
    assert_eq!(
        offer(&mut log(&[1, 1, 2], 3), (3, 3), &[3]),
        Offer::ContradictsCommitted
    );
}

#[test]
fn a_conflict_names_the_term_and_its_first_index() {
    let conflict = |index, term, first| {
        Offer::Conflict(Conflict {
            index: LogIndex(index),
            term: Term(term),
            first: LogIndex(first),
        })
    };
    assert_eq!(
        offer(&mut log(&[1, 2, 2, 2], 0), (3, 3), &[3]),
        conflict(3, 2, 2)
    );
    assert_eq!(
        offer(&mut log(&[1, 2, 2, 2], 0), (9, 3), &[3]),
        conflict(4, 2, 2)
    );
    assert_eq!(offer(&mut log(&[], 0), (9, 3), &[3]), conflict(0, 0, 0));
}

#[test]
fn backing_up_takes_one_round_per_term_and_never_skips_a_match() {
    // For all pairs of small logs: follow the conflict hints, and count the rounds.
    let logs: Vec<Vec<u64>> = small_logs();
    for leader_terms in &logs {
        for follower_terms in &logs {
            let matched = common_prefix(leader_terms, follower_terms);
            // Either side may have compacted the common prefix, each up to a different index.
            for (leader_base, follower_base) in [(0, 0), (matched / 2, matched), (matched, 0)] {
                let leader = log_with_base(leader_base, leader_terms, 0);
                let mut follower = log_with_base(follower_base, follower_terms, 0);
                let rounds = find_match(&leader, &mut follower, matched);
                let terms = follower_terms.iter().collect::<BTreeSet<_>>().len();
                assert!(rounds <= terms + 1, "{rounds} rounds for {terms} terms");
            }
        }
    }
}

/// Acts as the leader, which never probes below the higher of the two bases, since all members have
/// those entries. Returns the number of hints.
fn find_match(leader: &Log, follower: &mut Log, matched: u64) -> usize {
    let held_by_all = leader.base().max(follower.base());
    let mut prev = leader.last();
    let mut rounds = 0;
    loop {
        let offered = leader.id(prev).expect("prev is in the log");
        match follower.offer(offered, Vec::new()) {
            Offer::Conflict(conflict) => {
                let next = leader.last_possible_match(conflict).max(held_by_all);
                assert!(next < prev, "no progress");
                assert!(next.0 >= matched, "a match was skipped");
                prev = next;
            }
            other => {
                assert_eq!(other, accepted(None, &[]));
                return rounds;
            }
        }
        rounds += 1;
    }
}

/// All logs of up to five entries with terms from 1 to 3.
fn small_logs() -> Vec<Vec<u64>> {
    let mut logs = vec![vec![]];
    let mut done = 0;
    while done < logs.len() {
        let before = logs[done].clone();
        if before.len() < 5 {
            for term in before.last().copied().unwrap_or(1)..=3 {
                let mut longer = before.clone();
                longer.push(term);
                logs.push(longer);
            }
        }
        done += 1;
    }
    logs
}

/// The length of the prefix in which two logs agree. Arbitrary logs may agree again after a
/// difference, but the protocol rules that out, so the hint need not handle it.
fn common_prefix(left: &[u64], right: &[u64]) -> u64 {
    left.iter()
        .zip(right)
        .take_while(|(left, right)| left == right)
        .count() as u64
}

#[test]
fn only_applied_and_durable_entries_leave_the_cache() {
    let mut log = log(&[1, 1, 1, 1, 1], 4);
    log.evict(LogIndex(5), LogIndex(0));
    assert_eq!(log.cache_first(), LogIndex(1));
    log.applied(LogIndex(2));
    log.evict(LogIndex(1), LogIndex(0));
    assert_eq!(log.cache_first(), LogIndex(2));
    log.applied(LogIndex(4));
    log.evict(LogIndex(5), LogIndex(0));
    // 250 bytes hold two entries of 100 bytes.
    assert_eq!(log.cache_first(), LogIndex(4));
    assert_eq!(log.entry(LogIndex(3)), None);
    assert_eq!(
        log.entry(LogIndex(4)).map(|entry| entry.index),
        Some(LogIndex(4))
    );
    assert_eq!(log.id(LogIndex(3)), Some(id(3, 1)));
    log.check_invariants();
}

#[test]
fn a_slice_holds_at_least_one_entry_and_at_most_its_bytes() {
    let log = log(&[1, 1, 1], 0);
    assert_eq!(log.slice(LogIndex(1), 1).len(), 1);
    assert_eq!(log.slice(LogIndex(1), 200).len(), 2);
    assert_eq!(log.slice(LogIndex(4), 200).len(), 0);
}

#[test]
fn an_invalid_restored_log_is_rejected() {
    let check = |change: fn(&mut RestoredLog), text: &str| {
        let tail = vec![entry(1, 1), entry(2, 2), entry(3, 2)];
        let commit = LogIndex(1);
        let mut found = RestoredLog {
            base: EntryId::default(),
            runs: runs_of(&tail),
            last: LogIndex(3),
            commit,
            tail,
            ..RestoredLog::default()
        };
        change(&mut found);
        let error = Log::restore(found, voters(), 1).expect_err(text);
        assert!(error.to_string().contains(text), "{error}");
    };
    check(|found| found.runs.clear(), "are invalid");
    check(|found| found.runs[0].first = LogIndex(2), "at i2 with t1");
    check(|found| found.runs[1].term = Term(1), "at i2 with t1");
    check(|found| found.commit = LogIndex(4), "above the last index");
    check(|found| found.tail = found.tail.split_off(2), "breaks at i2");
    check(|found| found.tail[1].term = Term(1), "breaks at i2");
    check(|found| found.tail.truncate(2), "breaks at i3");
    let check_base = |index, term, change: fn(&mut RestoredLog), text: &str| {
        check_with_base(index, term, change, text);
    };
    check_base(1, 1, |_| (), "breaks at i1");
    check_base(1, 1, |found| drop(found.tail.remove(0)), "");
    check_base(1, 0, |_| (), "after i1 of t0");
    check_base(0, 1, |_| (), "after i0 of t1");
    check_base(2, 2, |_| (), "after i2 of t2");
    check_base(1, 3, |_| (), "at i2 with t2");
    check_base(
        1,
        1,
        |found| found.runs[0].first = LogIndex(3),
        "at i3 with t2",
    );
    check_base(1, 1, |found| found.runs.clear(), "are invalid");
}

/// Restores a log of three entries with the given base, and the first entry committed. `text` is
/// the expected error, or empty if the log is valid.
fn check_with_base(index: u64, term: u64, change: fn(&mut RestoredLog), text: &str) {
    let tail = vec![entry(1, 1), entry(2, 2), entry(3, 2)];
    let mut found = RestoredLog {
        base: id(index, term),
        runs: runs_of(&tail[1..]),
        last: LogIndex(3),
        commit: LogIndex(1),
        tail,
        configuration: voters(),
        ..RestoredLog::default()
    };
    change(&mut found);
    match Log::restore(found, voters(), 1) {
        Ok(log) => {
            log.check_invariants();
            assert_eq!(text, "");
        }
        Err(error) => assert!(
            !text.is_empty() && error.to_string().contains(text),
            "{error}"
        ),
    }
}

#[test]
fn a_compacted_log_equals_one_restored_with_the_same_base() {
    let offers: [((u64, u64), &[u64]); 9] = [
        ((0, 0), &[1, 1, 2, 2]),
        ((0, 0), &[1]),
        ((1, 1), &[1, 2]),
        ((2, 1), &[2, 2, 3]),
        ((3, 2), &[2, 2]),
        ((4, 2), &[3]),
        ((4, 2), &[]),
        ((4, 3), &[3]),
        ((6, 3), &[3]),
    ];
    for base in 1..=4 {
        for (prev, terms) in offers {
            let mut compacted = log(&[1, 1, 2, 2, 2], 4);
            compacted.applied(LogIndex(4));
            compacted.compact(LogIndex(base));
            compacted.check_invariants();
            let mut restored = log_with_base(base, &[1, 1, 2, 2, 2], 4);
            for index in 0..8 {
                let index = LogIndex(index);
                let expected = log(&[1, 1, 2, 2, 2], 4).id(index);
                let expected = expected.filter(|_| index.0 >= base);
                assert_eq!(
                    (compacted.id(index), restored.id(index)),
                    (expected, expected)
                );
                assert_eq!(compacted.entry(index), restored.entry(index));
            }
            let outcome = offer(&mut compacted, prev, terms);
            assert_eq!(outcome, offer(&mut restored, prev, terms));
            // The uncompacted log gives the same outcome, except that its hint can reach further
            // back.
            match (outcome, offer(&mut log(&[1, 1, 2, 2, 2], 4), prev, terms)) {
                (Offer::Conflict(hint), Offer::Conflict(whole)) => {
                    assert_eq!((hint.index, hint.term), (whole.index, whole.term));
                    assert_eq!(hint.first, whole.first.max(LogIndex(base)));
                }
                (outcome, whole) => assert_eq!(outcome, whole),
            }
            assert_eq!(compacted.end(), restored.end());
        }
    }
}

#[test]
fn a_message_from_before_the_base_is_compared_from_the_base_on() {
    let compacted = || log_with_base(3, &[1, 1, 2, 2], 3);
    assert_eq!(offer(&mut compacted(), (1, 1), &[1]), accepted(None, &[]));
    assert_eq!(
        offer(&mut compacted(), (1, 1), &[1, 2]),
        accepted(None, &[])
    );
    assert_eq!(
        offer(&mut compacted(), (1, 1), &[1, 2, 3, 3]),
        accepted(Some(4), &[(4, 3), (5, 3)])
    );
    // The terms must agree at the base, because that entry is committed.
    assert_eq!(
        offer(&mut compacted(), (1, 1), &[1, 3, 3]),
        Offer::ContradictsCommitted
    );
    assert_eq!(
        offer(&mut compacted(), (3, 3), &[3]),
        Offer::ContradictsCommitted
    );
}

#[test]
fn entries_that_all_members_have_are_evicted_immediately() {
    let mut log = log(&[1, 1, 1, 1], 4);
    log.applied(LogIndex(3));
    // 250 bytes hold two entries of 100 bytes. Entries are kept only for peers that may lack them.
    log.evict(LogIndex(4), LogIndex(1));
    assert_eq!(log.cache_first(), LogIndex(3));
    log.evict(LogIndex(2), LogIndex(4));
    assert_eq!(log.cache_first(), LogIndex(3), "not durable here");
    log.evict(LogIndex(4), LogIndex(4));
    assert_eq!(log.cache_first(), LogIndex(4), "not applied here");
    log.applied(LogIndex(4));
    log.evict(LogIndex(4), LogIndex(4));
    assert_eq!((log.cache_first(), log.cache_bytes), (LogIndex(5), 0));
    log.check_invariants();
}

#[test]
#[should_panic(expected = "only i1 is applied")]
fn unapplied_entries_cannot_be_compacted() {
    let mut log = log(&[1, 1, 1], 3);
    log.applied(LogIndex(1));
    log.compact(LogIndex(2));
}

#[test]
fn gaps_and_invalid_terms_are_not_contiguous() {
    let good = [entry(3, 2), entry(4, 3)];
    assert!(is_contiguous(id(2, 1), Term(3), &good));
    assert!(!is_contiguous(id(1, 1), Term(3), &good));
    assert!(!is_contiguous(id(2, 3), Term(3), &good));
    assert!(!is_contiguous(id(2, 1), Term(2), &good));
    assert!(!is_contiguous(id(2, 0), Term(2), &[entry(3, 0)]));
    assert!(!is_contiguous(id(2, 4), Term(3), &[]));
}
