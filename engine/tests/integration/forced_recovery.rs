//! Forced recovery of data directories that a real node has written.

use std::path::Path;
use std::time::{Duration, Instant};

use ringlite::{Client, Node, StorageError};
use ringlite_log::forced_recovery::ForcedRecovery;
use ringlite_log::{DataDirectory, Owner, SEGMENT_BYTES};
use ringlite_node::local_cluster::free_addresses;
use ringlite_raft::{Configuration, FormatLevel};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Opens the directory of a single node, whatever its id and number of shards.
fn open(root: &Path) -> Result<DataDirectory, StorageError> {
    let owner = Owner {
        node: None,
        cluster: &[],
        bootstrap_address: Some(""),
        needs_init: false,
        shards: None,
        is_managed: false,
    };
    DataDirectory::open(root, &owner, SEGMENT_BYTES)
}

/// The log may already use the features of that level.
#[test]
fn a_recovery_keeps_the_format_level() {
    let data = directory();
    let address = free_addresses(1).unwrap().remove(0);
    let node = Node::builder(data.path()).listen(&address).start().unwrap();
    let mut client = Client::connect_to(&address).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while client.status().unwrap()["format_level"] != FormatLevel::NEWEST.0 {
        assert!(Instant::now() < deadline, "the format level did not rise");
        std::thread::sleep(Duration::from_millis(1));
    }
    node.stop().unwrap();
    let shards = ForcedRecovery::plan(data.path()).unwrap();
    let last = shards[0].last();
    ForcedRecovery::apply_all(shards, |_, _| ()).unwrap();

    let recovered = open(data.path()).unwrap().recover(true).unwrap();
    let mut log = recovered.restored_log().unwrap();
    let written = log.configurations.pop().unwrap();
    assert_eq!(written.index, last.next(), "the recovery's configuration");
    let configuration = Configuration::decode(written.payload).unwrap();
    assert_eq!(configuration.format_level(), FormatLevel::NEWEST);
}

/// With a new identity, the node would ignore its own files or take them for another node's.
#[test]
fn only_a_recovery_replaces_a_lost_identity() {
    for is_missing in [true, false] {
        let data = directory();
        let node = Node::builder(data.path()).id(4).shards(2).start();
        node.unwrap().stop().unwrap();
        let before = open(data.path()).unwrap().identity().clone();
        let path = data.path().join("identity");
        if is_missing {
            std::fs::remove_file(&path).unwrap();
        } else {
            std::fs::write(&path, [0xff; 100]).unwrap();
        }
        let opened = open(data.path());
        assert!(matches!(opened, Err(StorageError::IdentityLost { .. })));

        let shards = ForcedRecovery::plan(data.path()).unwrap();
        assert!(!shards.iter().any(ForcedRecovery::is_unnecessary));
        ForcedRecovery::apply_all(shards, |_, _| ()).unwrap();
        let copy = std::fs::read(data.path().join("before-recover-1/identity"));
        assert_eq!(copy.ok(), (!is_missing).then(|| vec![0xff; 100]));
        let directory = open(data.path()).unwrap();
        let after = directory.identity();
        assert_eq!((after.node, after.shards), (4, 2));
        assert_eq!(after.incarnation, before.incarnation);
        assert_ne!(after.cluster, before.cluster);
        for shard in directory.shards() {
            shard.recover(true).unwrap();
        }
    }
}

/// The operator needs to know where the copies of the changed files are.
#[test]
fn a_recovered_shard_is_reported_although_a_later_one_fails() {
    let data = directory();
    let node = Node::builder(data.path()).shards(2).start().unwrap();
    node.stop().unwrap();
    let shards = ForcedRecovery::plan(data.path()).unwrap();
    std::fs::remove_dir_all(data.path().join("shard-1")).unwrap();
    let mut reported = Vec::new();
    let result = ForcedRecovery::apply_all(shards, |place, outcome| {
        reported.push((place.number, outcome.kept.clone()));
    });
    result.unwrap_err();
    assert_eq!(reported, [(0, data.path().join("before-recover-1"))]);
}
