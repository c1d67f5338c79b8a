//! Forced recovery of a corrupt log.

use std::collections::BTreeSet;

use ringlite_raft::FormatLevel;
use ringlite_replica::{
    DatabaseId,
    payload::{self, DatabaseAct, RestoreId, Section, encode_act},
};
use ringlite_vfs::PageSize;

use super::*;
use crate::local_cluster::free_addresses;
use crate::storage::forced_recovery::ForcedRecovery;
use crate::storage::{Identity, StorageError};

/// A log of one entry for each act, in segments of 16 records, and a manifest that names one
/// database.
fn directory_of(acts: Vec<DatabaseAct>, (id, applied): (u64, u64)) -> tempfile::TempDir {
    let data = new_directory();
    let root = data.path().to_owned();
    live(async move || {
        let (mut life, _directory) = Life::begin(&root).await;
        for (index, act) in (1..).zip(acts) {
            let payload = encode_act(&act);
            life.append(
                None,
                vec![Entry {
                    payload,
                    ..entry(index, 1, 0)
                }],
            );
            life.settle().await;
        }
        life.manifest.databases = vec![database(id, "kept", (applied, applied))];
        life.manifest_file.save(&life.manifest).await.unwrap();
    });
    // A database without a file would be dropped.
    let databases = data.path().join("shard-0/databases");
    std::fs::create_dir_all(&databases).unwrap();
    std::fs::write(databases.join("kept"), []).unwrap();
    data
}

/// The databases that a start finds, by the manifest and the log behind it.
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
fn a_decree_that_was_interrupted_is_carried_out_before_a_node_starts() {
    let data = directory_of(vec![create("kept")], (1, 1));
    let open = || DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES);
    let shards = ForcedRecovery::plan(data.path()).unwrap();
    assert!(shards.iter().all(ForcedRecovery::is_needless));
    // The log cannot be continued.
    let log = data.path().join("shard-0/log");
    std::fs::rename(&log, data.path().join("away")).unwrap();
    ForcedRecovery::carry_out_all(shards, |_, _| ()).unwrap_err();
    std::fs::remove_dir_all(&log).ok();
    std::fs::rename(data.path().join("away"), &log).unwrap();
    assert!(matches!(open(), Err(StorageError::HalfForced { .. })));

    let shards = ForcedRecovery::plan(data.path()).unwrap();
    assert!(!shards.iter().any(ForcedRecovery::is_needless));
    ForcedRecovery::carry_out_all(shards, |_, _| ()).unwrap();
    open().unwrap().recover(true).unwrap();
    assert_eq!(databases_of(data.path()), BTreeSet::from([1]));
}

/// The log may hold what the level allows.
#[test]
fn a_decree_keeps_the_format_level() {
    let data = new_directory();
    let [address] = &free_addresses(1).unwrap()[..] else {
        panic!("one address was asked for");
    };
    let node = ringlite::Node::builder(data.path()).listen(address);
    let node = node.start().unwrap();
    let mut client = ringlite::Client::connect_to(address).unwrap();
    while client.status().unwrap()["format_level"] != FormatLevel::NEWEST.0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    node.stop().unwrap();
    ForcedRecovery::carry_out_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ()).unwrap();
    let directory = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES).unwrap();
    let members = directory.recover(true).unwrap().configuration().unwrap();
    assert_eq!(members.format_level(), FormatLevel::NEWEST);
}

/// A disk that had no room for the copies left a node that refused each start.
#[test]
fn a_decree_changes_nothing_before_all_is_copied() {
    let data = directory_of(vec![create("kept")], (1, 1));
    let open = || DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES);
    let carry_out =
        || ForcedRecovery::carry_out_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ());
    let kept = data.path().join("before-recover-1");
    std::os::unix::fs::symlink("nowhere", &kept).unwrap();
    carry_out().unwrap_err();
    open().unwrap().recover(true).unwrap();

    std::fs::remove_file(&kept).unwrap();
    carry_out().unwrap();
    std::fs::copy(kept.join("identity"), data.path().join("identity")).unwrap();
    open().unwrap();
}

/// With a new identity the node would take its own files for another one's, or for none.
#[test]
fn an_identity_that_is_lost_is_made_anew_by_decree_only() {
    for is_missing in [true, false] {
        let data = new_directory();
        let node = ringlite::Node::builder(data.path()).id(4).shards(2).start();
        node.unwrap().stop().unwrap();
        let path = data.path().join("identity");
        let before = Identity::load(data.path()).unwrap().unwrap();
        match is_missing {
            true => std::fs::remove_file(&path).unwrap(),
            false => std::fs::write(&path, [0xff; 100]).unwrap(),
        }
        let owner = Owner {
            node: None,
            ..ALONE
        };
        let open = || DataDirectory::open(data.path(), &owner, SEGMENT_BYTES);
        assert!(matches!(open(), Err(StorageError::IdentityLost { .. })));
        let shards = ForcedRecovery::plan(data.path()).unwrap();
        assert!(!shards.iter().any(ForcedRecovery::is_needless));
        ForcedRecovery::carry_out_all(shards, |_, _| ()).unwrap();
        let kept = std::fs::read(data.path().join("before-recover-1/identity"));
        assert_eq!(kept.ok(), (!is_missing).then(|| vec![0xff; 100]));
        let directory = open().unwrap();
        let (after, shards) = (directory.identity(), directory.shards());
        assert_eq!((after.node, after.shards), (4, 2));
        assert_eq!(after.incarnation, before.incarnation);
        assert_ne!(after.cluster, before.cluster);
        for shard in shards {
            shard.recover(true).unwrap();
        }
    }
}

/// It says what the files of other databases hold.
#[test]
fn the_manifest_of_another_node_is_refused() {
    let (data, other) = (directory_of(vec![], (1, 0)), directory_of(vec![], (1, 0)));
    for copy in ["shard-0/manifest.a", "shard-0/manifest.b"] {
        std::fs::copy(other.path().join(copy), data.path().join(copy)).unwrap();
    }
    let planned = ForcedRecovery::plan(data.path());
    assert!(matches!(planned, Err(StorageError::OtherNode { .. })));
}

/// Where the copies are of what was changed, above all.
#[test]
fn what_was_done_is_told_though_another_shard_fails() {
    let data = new_directory();
    let node = ringlite::Node::builder(data.path())
        .shards(2)
        .start()
        .unwrap();
    node.stop().unwrap();
    let shards = ForcedRecovery::plan(data.path()).unwrap();
    std::fs::remove_dir_all(data.path().join("shard-1")).unwrap();
    let mut kept = Vec::new();
    let done = ForcedRecovery::carry_out_all(shards, |place, done| {
        kept.push((place.number, done.kept.clone()));
    });
    done.unwrap_err();
    assert_eq!(kept, [(0, data.path().join("before-recover-1"))]);
}

/// A manifest names all databases that there were when it was saved. One that is younger than it
/// knows of is in the log alone, and stays.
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
        let refused = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES)
            .unwrap()
            .recover(true);
        assert!(matches!(refused, Err(StorageError::LogCorrupt { .. })));
        ForcedRecovery::carry_out_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ())
            .unwrap();
        let wanted: BTreeSet<u64> = wanted.into_iter().collect();
        assert_eq!(databases_of(data.path()), wanted, "applied up to {applied}");
        // A data entry would end a transaction of several ones whose end is lost.
        let directory = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES).unwrap();
        let entries = entries_of(&directory.recover(true).unwrap());
        let mut decreed = entries.iter().map(|entry| entry.kind);
        assert!(decreed.any(|kind| kind == EntryKind::Configuration));
        assert_eq!(decreed.next(), Some(EntryKind::Noop));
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
    let (stamp, mut saved) = crate::storage::manifest::load(&shard).unwrap();
    (saved.databases, saved.owed) = (Vec::new(), LogIndex(8));
    crate::storage::manifest::replace(&shard, &stamp, &saved).unwrap();
    // The record of the drop.
    let path = shard.join("log/0000000000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 150] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    ForcedRecovery::carry_out_all(ForcedRecovery::plan(data.path()).unwrap(), |_, _| ()).unwrap();
    assert_eq!(databases_of(data.path()), BTreeSet::new());
}
