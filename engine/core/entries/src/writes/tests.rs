use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringlite_raft::{LogIndex, Term};
use ringlite_types::{Attempt, LogPosition, Owner, PendingWrite, WriteId, WriteIds};

use crate::writes::table::{KEYS_BYTES_MAX, WRITERS_BYTES_MAX, WRITERS_MAX};
use crate::writes::*;

fn writer(writer: u64, sequence: u32) -> WriteId {
    let owner = Owner::Writer(writer);
    WriteId { owner, sequence }
}

fn key(number: u64) -> WriteId {
    let owner = Owner::Key(u128::from(number).to_le_bytes());
    WriteId { owner, sequence: 0 }
}

fn started() -> WriteTable {
    let mut table = WriteTable::default();
    table.start(LogIndex(2));
    table
}

fn section(table: &WriteTable, index: u64, writes: &[(WriteId, &[u8])]) -> Vec<u8> {
    let mut records = Records::default();
    for (id, progress) in writes {
        records.add_note(&commit_note(*id, progress));
    }
    table.encode_section(LogIndex(index), &records, |_| false)
}

fn commit(table: &mut WriteTable, index: u64, writes: &[(WriteId, &[u8])]) -> Vec<u8> {
    let section = section(table, index, writes);
    table.apply(LogIndex(index), &section).unwrap();
    section
}

/// A change of these bytes is a new format.
#[test]
fn records_and_the_saved_table_are_laid_out_as_documented() {
    let mut table = started();
    let first = commit(&mut table, 3, &[(writer(7, 0), b"a"), (writer(9, 5), b"")]);
    let (seven, nine) = (7_u64.to_le_bytes(), 9_u64.to_le_bytes());
    assert_eq!(first, [&[5][..], &seven, b"\0a\x01", &nine, &[5]].concat());
    let second = commit(&mut table, 5, &[(writer(7, 1), b"b"), (writer(9, 8), b"c")]);
    assert_eq!(second, [7, 2, b'b', 6, 2, 1, 3, b'c']);
    let keyed = commit(&mut table, 6, &[(key(1), b"k")]);
    assert_eq!(keyed, [&[4][..], &1_u128.to_le_bytes(), b"k"].concat());
    let writers = [
        &[0, 2, 5, 0, 5][..],
        &seven,
        b"\x01b\0\x01\x05",
        &nine,
        b"\x08c",
    ];
    let saved = [&[2, 6, 0, 1, 6, 0][..], &keyed, &writers.concat()].concat();
    assert_eq!(table.save(LogIndex(6)).as_bytes(), saved);
}

#[test]
fn a_write_without_a_record_is_absent_only_after_the_horizon() {
    let lookup = |table: &WriteTable, id, after| match table.lookup(id, LogIndex(after)) {
        Lookup::Found(_) => "found",
        Lookup::Absent => "absent",
        Lookup::Expired => "expired",
    };
    assert_eq!(lookup(&WriteTable::default(), writer(1, 0), 9), "expired");
    let mut table = started();
    assert_eq!(lookup(&table, writer(1, 0), 1), "expired");
    assert_eq!(lookup(&table, writer(1, 0), 2), "absent");
    commit(&mut table, 3, &[(writer(0, 4), b""), (key(0), b"")]);
    let sequences = [3, 4, 5].map(|sequence| lookup(&table, writer(0, sequence), 2));
    assert_eq!(sequences, ["expired", "found", "absent"]);

    // The reference in this section loses its target before it is applied.
    let capacity = WRITERS_MAX as u64;
    let late = section(&table, 5 + capacity, &[(writer(0, 5), b"")]);
    for number in 1..=capacity {
        commit(&mut table, 3 + number, &[(writer(number, 0), b"")]);
    }
    assert_eq!(lookup(&table, writer(0, 4), 2), "expired");
    assert_eq!(lookup(&table, writer(0, 5), 3), "absent");
    assert_eq!(lookup(&table, key(0), 2), "found");
    table.apply(LogIndex(5 + capacity), &late).unwrap();
    assert_eq!(lookup(&table, writer(0, 5), 3), "expired");
}

#[test]
fn the_saved_table_is_bounded_and_encoded_only_when_the_base_needs_it() {
    let mut table = started();
    assert_eq!(table.save(LogIndex(1)), SavedWrites::default());
    for number in 3..2_000 {
        let progress = [1; 1_000];
        let writes = [(writer(number, 0), &progress[..]), (key(number), &progress)];
        commit(&mut table, number, &writes);
    }
    let saved = table.save(LogIndex(100));
    assert!(saved.as_bytes().len() <= KEYS_BYTES_MAX + WRITERS_BYTES_MAX);
    commit(&mut table, 2_000, &[(key(0), b"")]);
    assert_eq!(table.save(LogIndex(1_999)), saved);
    assert_ne!(table.save(LogIndex(2_000)), saved);
}

#[test]
fn keys_of_lost_entries_keep_an_unknown_outcome() {
    let mut table = started();
    commit(&mut table, 3, &[(key(1), b"a"), (writer(1, 0), b"a")]);
    commit(&mut table, 4, &[(key(2), b"b")]);
    let saved = table.save(LogIndex(3));
    assert_eq!(saved.truncated(LogIndex(4)), saved);
    let mut table = WriteTable::restore(&saved.truncated(LogIndex(3)));
    commit(&mut table, 4, &[(key(3), b"c")]);
    let found = [1, 2, 3].map(|number| table.lookup(key(number), LogIndex(2)));
    assert_eq!(found, [&b"a"[..], b"", b"c"].map(Lookup::Found));
}

#[test]
fn a_writer_id_is_reused_only_after_its_write_has_finished() {
    let ids = WriteIds::new(10);
    let send = |pending: &mut PendingWrite| pending.tag(Attempt::First).id();
    drop(ids.begin());
    let mut pending = ids.begin();
    assert_eq!(send(&mut pending), writer(10, 0));
    pending.finish();
    assert_eq!(send(&mut ids.begin()), writer(10, 1));
    assert_eq!(send(&mut ids.begin()), writer(11, 0));
}

#[test]
fn a_retry_keeps_the_lower_bound_of_the_first_attempt() {
    let ids = WriteIds::new(1);
    let mut pending = ids.begin_with_key([7; 16]);
    let tags = [(1, 5), (1, 6), (2, 7)].map(|(term, committed)| {
        ids.publish(LogPosition {
            term: Term(term),
            committed: LogIndex(committed),
        });
        let tag = pending.tag(Attempt::Retry);
        assert_eq!(WriteTag::from_bytes(&tag.to_bytes()), Some(tag));
        (tag.number, tag.term.0, tag.shares_term, tag.after.0)
    });
    assert_eq!(tags, [(0, 1, false, 5), (1, 1, true, 5), (2, 2, false, 5)]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(6), ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(prop_oneof![0_u8..8, any::<u8>()], 0..100),
    ) {
        fuzz(&bytes);
        fuzz(&[&bytes[..], &[0; WriteTag::BYTES]].concat()[..WriteTag::BYTES]);
    }

    /// A node that restarts from a saved table and replays the log gets the same table.
    #[test]
    fn replay_after_a_restart_gives_the_same_table(
        entries in prop::collection::vec(prop::collection::btree_set(0_u64..8, 1..4), 1..30),
        base in any::<prop::sample::Index>(),
    ) {
        let (mut table, mut log) = (started(), Vec::new());
        let (base, mut saved) = (3 + base.index(entries.len()) as u64, SavedWrites::default());
        for (index, owners) in (3..).zip(&entries) {
            let id = |n: &u64| if *n < 6 { writer(*n, index as u32) } else { key(*n) };
            let progress = [index as u8];
            let writes: Vec<_> = owners.iter().map(|n| (id(n), &progress[..])).collect();
            log.push((index, commit(&mut table, index, &writes)));
            for (id, _) in writes {
                prop_assert_eq!(table.lookup(id, LogIndex(2)), Lookup::Found(&progress));
            }
            if index == base {
                saved = table.save(LogIndex(2));
            }
        }
        fuzz(saved.as_bytes());
        let mut restarted = WriteTable::restore(&saved);
        for (index, section) in log {
            restarted.apply(LogIndex(index), &section).unwrap();
        }
        prop_assert_eq!(restarted.save(LogIndex::MAX), table.save(LogIndex::MAX));
    }
}
