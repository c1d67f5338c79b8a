//! Starting with a corrupt log, the resulting debt, and later appends.

use std::path::PathBuf;

use ringlite_raft::{Configuration, EntryId, Member, MemberRole};

use super::*;
use crate::forced_recovery::ForcedRecovery;
use crate::hard_state;

/// A directory with 20 records of one block each in the segments 1 and 2, compacted up to `base`.
/// Its hard state has term 3.
fn twenty(base: u64) -> tempfile::TempDir {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        run.save(3);
        for index in 1..=20 {
            run.append(None, vec![entry(index, 1 + index / 15, 100)]);
            run.wait_durable().await;
        }
        if base > 0 {
            run.save_start(base).await;
        }
        run.save(3);
        run.wait_durable().await;
    });
    data
}

fn flip(root: &Path, segment: u64, at: u64) -> PathBuf {
    let path = root.join(format!("shard-0/log/{segment:016x}.seg"));
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[at as usize] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    path
}

fn open(root: &Path, alone: bool) -> Result<Recovered, crate::StorageError> {
    DataDirectory::open(root, &ALONE, SEGMENT_BYTES)
        .unwrap()
        .recover(alone)
}

fn debt_on_disk(root: &Path) -> Option<EntryId> {
    let shard = root.join("shard-0");
    hard_state::load(&shard).unwrap().unwrap().debt
}

const OLD_END: EntryId = EntryId {
    term: Term(2),
    index: LogIndex(20),
};

#[test]
fn a_single_node_rejects_a_corrupt_log_and_changes_nothing() {
    let data = twenty(0);
    let path = flip(data.path(), 1, 4 * 4096 + 150);
    let log = || {
        let files = std::fs::read_dir(data.path().join("shard-0/log")).unwrap();
        let mut files: Vec<_> = files
            .map(|file| file.unwrap().path())
            .map(|path| (path.clone(), std::fs::read(path).unwrap()))
            .collect();
        files.sort();
        files
    };
    let before = log();
    let message = open(data.path(), true).err().expect("an error").to_string();
    let command = format!("ringlite recover {}", data.path().display());
    for part in [path.to_str().unwrap(), "offset 16384", "i5", &command] {
        assert!(message.contains(part), "{part} in {message}");
    }
    assert!(before == log(), "the log was touched");
    assert_eq!(debt_on_disk(data.path()), None);
}

#[test]
fn a_member_starts_before_the_corruption_and_is_repaired() {
    let data = twenty(0);
    flip(data.path(), 1, 4 * 4096 + 150);
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
        assert_eq!(run.found.len(), 4);
        assert_eq!(debt_on_disk(&root), Some(OLD_END));
        run.append(None, (5..=19).map(|index| entry(index, 1, 10)).collect());
        run.wait_durable().await;
        assert_eq!(debt_on_disk(&root), Some(OLD_END), "it is not repaired yet");
    });
    // The corruption is gone, but the debt remains.
    let found = open(data.path(), false).unwrap();
    assert_eq!(
        (entries_of(&found).len(), found.restored_log().unwrap().debt),
        (19, Some(OLD_END))
    );
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
        run.append(None, vec![entry(20, 2, 10)]);
        run.wait_durable().await;
        assert_eq!(debt_on_disk(&root), None);
    });
    assert_eq!(entries_of(&open(data.path(), true).unwrap()).len(), 20);
}

/// An entry that makes the nodes 1 to `count` the voters.
fn voters(index: u64, count: u64) -> Entry {
    let members = (1..=count).map(|id| Member {
        id: NodeId(id),
        role: MemberRole::Voter,
        context: Bytes::new(),
    });
    Entry {
        kind: EntryKind::Configuration,
        payload: Configuration::new(members.collect()).unwrap().encode(),
        ..entry(index, 1, 0)
    }
}

/// The first node of a cluster loses the entry that added another voter, and restarts before the
/// leader has sent that entry again. Its log then lists no other voter.
#[test]
fn a_partly_repaired_node_does_not_take_itself_for_the_only_voter() {
    let data = new_directory();
    let start_and_append = |entries: Vec<Entry>| {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            for entry in entries {
                run.append(None, vec![entry]);
                run.wait_durable().await;
            }
        });
    };
    let recovery = || ForcedRecovery::plan(data.path()).unwrap().remove(0);
    let mut log: Vec<_> = (1..=5).map(|index| entry(index, 1, 100)).collect();
    (log[0], log[3]) = (voters(1, 1), voters(4, 2));
    start_and_append(log.clone());
    flip(data.path(), 1, 4096 + 150);

    start_and_append(log[1..3].to_vec());
    assert_eq!(debt_on_disk(data.path()), Some(log[4].id()));
    assert!(recovery().lacks_members());
    assert!(!recovery().is_unnecessary(), "it cannot lead");

    start_and_append(log[3..].to_vec());
    assert_eq!(debt_on_disk(data.path()), None);
    assert!(!recovery().lacks_members());
    assert_eq!(entries_of(&open(data.path(), true).unwrap()), log);
}

#[test]
fn the_corruption_is_found_again_after_a_crash_before_any_append() {
    let data = twenty(0);
    flip(data.path(), 2, 150);
    for _ in 0..3 {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
            assert_eq!(run.found.len(), 16);
            // This lowers the durable mark below the debt.
            run.save(4);
            run.wait_durable().await;
        });
        assert_eq!(debt_on_disk(data.path()), Some(OLD_END));
    }
}

/// If an epoch's only record is unrecognisable, the durable mark is the only evidence of that
/// epoch. It must remain so, or the entries that the epoch truncated would return at the next
/// start.
#[test]
fn a_lost_epoch_is_detected_at_every_start() {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        run.append(None, (1..=6).map(|index| entry(index, 1, 10)).collect());
        run.wait_durable().await;
        run.append(Some(3), vec![entry(3, 2, 10)]);
        run.save(2);
        run.wait_durable().await;
    });
    flip(data.path(), 2, 5);
    for start in 1..=3 {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
            assert_eq!(run.found.len(), 0, "start {start}");
            run.save(3);
            run.wait_durable().await;
        });
        assert!(debt_on_disk(data.path()).is_some(), "start {start}");
    }
}

/// The first epoch has 1 to 20. In the second, 15 to 17 replace the last six. After a restart, 18
/// and 19 follow. The file with 15 to 17 is then lost. Recovery used to take the first epoch's
/// entries in their place.
#[test]
fn a_lost_epoch_in_the_middle_is_detected() {
    let data = twenty(0);
    for (truncate_from, term, indexes) in [(Some(15), 3, 15..=17), (None, 4, 18..=19)] {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            let entries = indexes.map(|index| entry(index, term, 10)).collect();
            run.append(truncate_from, entries);
            run.save(term);
            run.wait_durable().await;
        });
    }
    let whole = open(data.path(), true).unwrap();
    assert_eq!(entries_of(&whole).len(), 19);
    let segment_of = |index: usize| whole.log().records[index - 1].segment;
    let (gone, last) = (segment_of(15), segment_of(19));
    assert_eq!((segment_of(14), segment_of(17)), (1, gone));
    drop(whole);
    let path = |segment| data.path().join(format!("shard-0/log/{segment:016x}.seg"));
    std::fs::remove_file(path(gone)).unwrap();

    let message = open(data.path(), true).err().expect("an error").to_string();
    let follows = format!("the epoch 4 in segment {last} follows i17 of t3");
    for part in [path(2).to_str().unwrap(), "i17", &follows] {
        assert!(message.contains(part), "{part} in {message}");
    }
    let end = EntryId {
        term: Term(4),
        index: LogIndex(19),
    };
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
        // There is no evidence that any entry was committed.
        assert_eq!(run.found.len(), 0);
        assert_eq!(debt_on_disk(&root), Some(end));
        let entries = (1..=19).map(|index| entry(index, 1 + index / 18 * 3, 10));
        run.append(None, entries.collect());
        run.wait_durable().await;
        assert_eq!(debt_on_disk(&root), None);
    });
    assert_eq!(entries_of(&open(data.path(), true).unwrap()).len(), 19);
}

/// A crash can come between the end of a repair and the next hard state.
#[test]
fn a_start_clears_a_debt_that_the_log_covers() {
    let data = twenty(0);
    let shard = data.path().join("shard-0");
    let mut state = hard_state::load(&shard).unwrap().unwrap();
    (state.debt, state.sequence) = (Some(OLD_END), state.sequence + 1);
    hard_state::save(&shard, &state).unwrap();
    open(data.path(), false).unwrap();
    assert_eq!(debt_on_disk(data.path()), None);
}

#[test]
fn a_second_corruption_does_not_reduce_the_debt() {
    let data = twenty(0);
    flip(data.path(), 1, 4 * 4096 + 150);
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
        run.append(None, vec![entry(5, 1, 10)]);
        run.append(None, vec![entry(6, 1, 10)]);
        run.wait_durable().await;
    });
    flip(data.path(), 1, 150);
    let found = open(data.path(), false).unwrap();
    assert_eq!(found.restored_log().unwrap().debt, Some(OLD_END));
    assert_eq!(entries_of(&found).len(), 0);
}

/// Saves a manifest with a database whose file may hold entries up to `target`.
fn save_target(data: &Path, target: u64) {
    let root = data.to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        let databases = &mut run.manifest.databases;
        databases.push(database(1, "db", (1, target)));
        run.manifest_file.save(&run.manifest).await.unwrap();
    });
}

/// A target counts with the hard state's term, which grows without bound. The node would otherwise
/// deny its vote to logs that have everything it ever held, and to more of them with each restart.
#[test]
fn a_target_does_not_raise_a_debt_that_covers_it() {
    let data = twenty(0);
    save_target(data.path(), 18);
    flip(data.path(), 1, 4 * 4096 + 150);
    for term in 4..7 {
        assert_eq!(open(data.path(), false).unwrap().last(), LogIndex(4));
        assert_eq!(debt_on_disk(data.path()), Some(OLD_END));
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
            run.save(term);
            run.wait_durable().await;
        });
    }
}

#[test]
fn a_target_beyond_the_end_of_the_log_becomes_debt() {
    let data = twenty(0);
    save_target(data.path(), 25);
    // The log may have ended anywhere in term 3.
    let owed = EntryId {
        term: Term(4),
        index: LogIndex(1),
    };
    assert_eq!(open(data.path(), false).unwrap().last(), LogIndex(20));
    assert_eq!(debt_on_disk(data.path()), Some(owed));
    flip(data.path(), 1, 4 * 4096 + 150);
    open(data.path(), false).unwrap();
    assert_eq!(debt_on_disk(data.path()), Some(owed));
}

#[test]
fn a_lost_log_moves_the_node_to_the_next_term_only_once() {
    let data = twenty(0);
    for file in data.path().join("shard-0/log").read_dir().unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    for _ in 0..2 {
        let state = open(data.path(), false).unwrap().hard_state;
        assert_eq!((state.term, state.vote), (Term(4), None));
        assert_eq!(state.debt.map(|it| (it.term.0, it.index.0)), Some((4, 1)));
    }
}

/// The base's changes are in the database files, and the manifest has its index and term.
#[test]
fn a_member_with_a_corrupt_base_record_starts_a_new_log_after_it() {
    for block in [2, 7] {
        let data = twenty(8);
        flip(data.path(), 1, block * 4096 + 150);
        assert!(open(data.path(), true).is_err());
        for run in 0..2 {
            let root = data.path().to_owned();
            with_executor(async move || {
                let (mut begun, _directory) = Run::begin_as(&root, SEGMENT_BYTES, false).await;
                assert_eq!(begun.found.len(), if run == 0 { 0 } else { 2 });
                if run == 0 {
                    assert_eq!(debt_on_disk(&root), Some(OLD_END));
                    assert_eq!(begun.log.start(), begun.manifest.log);
                    begun.append(None, vec![entry(9, 1, 10), entry(10, 1, 10)]);
                } else {
                    let missing = (11..=20).map(|index| entry(index, 1 + index / 15, 10));
                    begun.append(None, missing.collect());
                }
                begun.wait_durable().await;
            });
        }
        let found = open(data.path(), true).unwrap();
        assert_eq!(
            (
                found.restored_log().unwrap().base.index.0,
                entries_of(&found).len()
            ),
            (8, 12)
        );
        assert_eq!(debt_on_disk(data.path()), None);
    }
}
