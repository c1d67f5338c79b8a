//! Forced recovery of a corrupt log.

use std::collections::BTreeSet;

use ringlite_entries::payload;
use ringlite_entries::payload::{DatabaseAct, RestoreId, Section, encode_act};
use ringlite_types::DatabaseId;
use ringlite_vfs::PageSize;

use super::*;
use crate::StorageError;
use crate::forced_recovery::ForcedRecovery;

/// A log with one entry for each act, in segments of 16 records, and a manifest with one database.
fn directory_of(acts: Vec<DatabaseAct>, (id, applied): (u64, u64)) -> tempfile::TempDir {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        run.save(1);
        for (index, act) in (1..).zip(acts) {
            let payload = encode_act(&act);
            run.append(
                None,
                vec![Entry {
                    payload,
                    ..entry(index, 1, 0)
                }],
            );
            run.wait_durable().await;
        }
        run.manifest.databases = vec![database(id, "kept", (applied, applied))];
        run.manifest_file.save(&run.manifest).await.unwrap();
    });
    // A database without a file would be dropped.
    let databases = data.path().join("shard-0/databases");
    std::fs::create_dir_all(&databases).unwrap();
    std::fs::write(databases.join("kept"), []).unwrap();
    data
}

/// The databases that a start finds in the manifest and the log.
fn databases_of(root: &Path) -> BTreeSet<u64> {
    let directory = DataDirectory::open(root, &ALONE, SEGMENT_BYTES).unwrap();
    let found = directory.recover(true).unwrap();
    let named = found
        .manifest
        .databases
        .iter()
        .map(|database| database.id.0.0);
    let mut databases: BTreeSet<u64> = named.collect();
    for entry in entries_of(&found) {
        if entry.kind != EntryKind::Data {
            continue;
        }
        for section in payload::decode(&entry.payload).unwrap() {
            match section {
                Section::Act(DatabaseAct::Create { .. }) => {
                    databases.insert(entry.index.0);
                }
                Section::Act(DatabaseAct::Drop { database }) => {
                    databases.remove(&database.0.0);
                }
                _ => {}
            }
        }
    }
    databases
}

fn create(name: &str) -> DatabaseAct {
    DatabaseAct::Create {
        name: name.into(),
        page_size: PageSize::DEFAULT,
    }
}

#[test]
fn an_interrupted_recovery_must_be_completed_before_the_node_starts() {
    let data = directory_of(vec![create("kept")], (1, 1));
    let open = || DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES);
    let shards = ForcedRecovery::plan(data.path()).unwrap();
    assert!(shards.iter().all(ForcedRecovery::is_unnecessary));
    // The log cannot be continued.
    let log = data.path().join("shard-0/log");
    std::fs::rename(&log, data.path().join("away")).unwrap();
    ForcedRecovery::apply_all(shards, |_, _| ()).unwrap_err();
    std::fs::remove_dir_all(&log).ok();
    std::fs::rename(data.path().join("away"), &log).unwrap();
    assert!(matches!(open(), Err(StorageError::HalfForced { .. })));

    let shards = ForcedRecovery::plan(data.path()).unwrap();
    assert!(!shards.iter().any(ForcedRecovery::is_unnecessary));
    ForcedRecovery::apply_all(shards, |_, _| ()).unwrap();
    open().unwrap().recover(true).unwrap();
    assert_eq!(databases_of(data.path()), BTreeSet::from([1]));
}

/// A disk without space for the copies used to leave a node that could never start.
#[test]
fn a_recovery_changes_nothing_before_all_files_are_copied() {
    let data = directory_of(vec![create("kept")], (1, 1));
    let open = || DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES);
    let apply = || ForcedRecovery::apply_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ());
    let kept = data.path().join("before-recover-1");
    std::os::unix::fs::symlink("nowhere", &kept).unwrap();
    apply().unwrap_err();
    open().unwrap().recover(true).unwrap();

    std::fs::remove_file(&kept).unwrap();
    apply().unwrap();
    std::fs::copy(kept.join("identity"), data.path().join("identity")).unwrap();
    open().unwrap();
}

/// It describes the files of other databases.
#[test]
fn the_manifest_of_another_node_is_rejected() {
    let (data, other) = (directory_of(vec![], (1, 0)), directory_of(vec![], (1, 0)));
    for copy in ["shard-0/manifest.a", "shard-0/manifest.b"] {
        std::fs::copy(other.path().join(copy), data.path().join(copy)).unwrap();
    }
    let planned = ForcedRecovery::plan(data.path());
    assert!(matches!(planned, Err(StorageError::OtherNode { .. })));
}

/// A manifest lists all databases that existed when it was saved. A newer database is only in the
/// log, and is kept.
#[test]
fn a_database_whose_drop_is_lost_with_the_log_does_not_come_back() {
    let dropped = DatabaseId(LogIndex(2));
    let idle = || DatabaseAct::AbortRestore {
        restore: RestoreId(LogIndex(1)),
    };
    let mut acts = vec![create("kept"), create("dropped")];
    acts.extend((3..=8).map(|_| idle()));
    acts.push(DatabaseAct::Drop { database: dropped });
    acts.extend((10..=20).map(|_| idle()));
    for (applied, wanted) in [(12, vec![1]), (1, vec![1, 2])] {
        let data = directory_of(acts.clone(), (1, applied));
        // The record of the entry 6.
        let path = data.path().join("shard-0/log/0000000000000001.seg");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[5 * 4096 + 150] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let rejected = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES)
            .unwrap()
            .recover(true);
        assert!(matches!(rejected, Err(StorageError::LogCorrupt { .. })));
        ForcedRecovery::apply_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ()).unwrap();
        let wanted: BTreeSet<u64> = wanted.into_iter().collect();
        assert_eq!(databases_of(data.path()), wanted, "applied up to {applied}");
        // A data entry here would complete a large transaction whose end is lost.
        let directory = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES).unwrap();
        let entries = entries_of(&directory.recover(true).unwrap());
        let mut kinds = entries.iter().map(|entry| entry.kind);
        assert!(kinds.any(|kind| kind == EntryKind::Configuration));
        assert_eq!(kinds.next(), Some(EntryKind::Noop));
    }
}

#[test]
fn the_last_database_does_not_come_back_when_its_drop_is_lost() {
    let database = DatabaseId(LogIndex(1));
    let restore = RestoreId(LogIndex(1));
    let mut acts = vec![create("dropped"), DatabaseAct::Drop { database }];
    acts.extend((3..=8).map(|_| DatabaseAct::AbortRestore { restore }));
    let data = directory_of(acts, (1, 1));
    let shard = data.path().join("shard-0");
    let (stamp, mut saved) = crate::manifest::load(&shard, |_| true).unwrap();
    (saved.databases, saved.owed) = (Vec::new(), LogIndex(8));
    crate::manifest::replace(&shard, &stamp, &saved).unwrap();
    // The record of the drop.
    let path = shard.join("log/0000000000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 150] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    ForcedRecovery::apply_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ()).unwrap();
    assert_eq!(databases_of(data.path()), BTreeSet::new());
}
