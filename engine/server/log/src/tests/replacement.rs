//! Replacing the log for a snapshot is atomic under crashes.

use ringlite_raft::EntryId;

use super::*;
use crate::StorageError;

const BASE: EntryId = EntryId {
    index: LogIndex(1000),
    term: Term(3),
};

/// A directory whose log was replaced by one that starts after [`BASE`] and holds the entries 1001
/// to `last`. The old log had 40 entries, and its end was marked as durable.
fn replaced(last: u64) -> tempfile::TempDir {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, directory) = Run::begin(&root).await;
        run.append(None, (1..=40).map(|index| entry(index, 1, 100)).collect());
        run.save(2);
        run.wait_durable().await;
        replace(&mut run, &directory).await;
        run.append(
            None,
            (1001..=last).map(|index| entry(index, 4, 100)).collect(),
        );
        run.wait_durable().await;
    });
    data
}

async fn replace(run: &mut Run, directory: &DataDirectory) {
    let stand_in = ManifestFile::open(directory).unwrap().0;
    let file = std::mem::replace(&mut run.manifest_file, stand_in);
    let manifest = Manifest {
        installs: true,
        ..Manifest::default()
    };
    let (file, manifest) = run.writer.replace_log(BASE, file, manifest, false).await;
    assert_eq!((manifest.log.base, manifest.installs), (BASE, true));
    assert_eq!(run.log.start(), manifest.log);
    run.manifest_file = file;
    run.manifest = manifest;
}

fn recover(root: &Path) -> Result<Recovered, StorageError> {
    DataDirectory::open(root, &ALONE, SEGMENT_BYTES)
        .unwrap()
        .recover(true)
}

fn staged(root: &Path) -> Vec<std::path::PathBuf> {
    let files = std::fs::read_dir(root.join("shard-0/log")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|end| end == "base"))
        .collect()
}

/// The segment to which the manifest refers.
fn first_segment(root: &Path) -> std::path::PathBuf {
    let number = recover(root).unwrap().manifest.log.segment;
    root.join(format!("shard-0/log/{number:016x}.seg"))
}

#[test]
fn the_new_log_is_recovered_and_continued_in_each_run() {
    let data = replaced(1010);
    for last in [1010, 1020, 1030] {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            assert_eq!(run.manifest.log.base, BASE);
            let wanted: Vec<_> = (1001..=last).map(|index| entry(index, 4, 100)).collect();
            assert_eq!(run.found, wanted);
            assert_eq!(run.hard_state.term, Term(2), "promises are kept");
            let more = last + 1..=last + 10;
            run.append(None, more.map(|index| entry(index, 4, 100)).collect());
            // Tick long enough to save the mark of the new epoch.
            run.wait_durable().await;
            for _ in 0..9 {
                run.writer.tick();
            }
            run.save(2);
            run.wait_durable().await;
        });
    }
}

#[test]
fn an_empty_new_log_is_valid() {
    let data = replaced(1000);
    let found = recover(data.path()).unwrap();
    assert_eq!(found.restored_log().unwrap().last, BASE.index);
    assert_eq!(found.restored_log().unwrap().base, BASE);
}

#[test]
fn the_new_log_is_truncated_and_compacted_like_any_other() {
    let data = replaced(1010);
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        run.append(
            Some(1005),
            (1005..=1060).map(|index| entry(index, 5, 100)).collect(),
        );
        run.wait_durable().await;
        run.compact(1050).await;
    });
    let found = recover(data.path()).unwrap();
    let wanted: Vec<_> = (1051..=1060).map(|index| entry(index, 5, 100)).collect();
    assert_eq!(entries_of(&found), wanted);
}

/// A crash just before the manifest is saved leaves the new log's first segment, which is ignored.
#[test]
fn the_old_log_applies_until_the_manifest_is_saved() {
    let data = new_directory();
    let root = data.path().to_owned();
    let old = with_executor(async move || {
        let (mut run, directory) = Run::begin(&root).await;
        run.append(None, (1..=40).map(|index| entry(index, 1, 100)).collect());
        run.wait_durable().await;
        let old = files(&root);
        replace(&mut run, &directory).await;
        old
    });
    let segment = first_segment(data.path());
    for (path, bytes) in old {
        if path != segment {
            std::fs::write(path, bytes).unwrap();
        }
    }
    std::fs::rename(&segment, segment.with_extension("base")).unwrap();
    let found = recover(data.path()).unwrap();
    assert_eq!(entries_of(&found).len(), 40);
    assert!(staged(data.path()).is_empty(), "it is removed");
}

/// The manifest and the segments, with their contents.
fn files(root: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let shard = root.join("shard-0");
    let in_directory = |path: &Path| {
        let files = std::fs::read_dir(path).unwrap();
        files.map(|file| file.unwrap().path()).collect::<Vec<_>>()
    };
    let paths = in_directory(&shard)
        .into_iter()
        .chain(in_directory(&shard.join("log")));
    paths
        .filter(|path| path.is_file() && !path.ends_with("hard-state"))
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect()
}

#[test]
fn the_new_log_applies_once_the_manifest_is_saved() {
    let data = replaced(1010);
    let segment = first_segment(data.path());
    let staged_segment = segment.with_extension("base");
    std::fs::rename(&segment, &staged_segment).unwrap();
    let found = recover(data.path()).unwrap();
    assert_eq!(entries_of(&found).len(), 10);
    assert!(segment.exists() && staged(data.path()).is_empty());
}

#[test]
fn a_new_log_without_its_first_record_is_rejected() {
    let data = replaced(1000);
    let segment = first_segment(data.path());
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&segment, &bytes).unwrap();
    let error = recover(data.path()).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("now corrupt or missing"), "{error}");
    bytes.fill(0);
    std::fs::write(&segment, &bytes).unwrap();
    assert!(recover(data.path()).is_err());
}

/// A snapshot's files may be ahead of the log until it has caught up.
#[test]
fn a_target_from_a_snapshot_does_not_indicate_a_short_log() {
    let data = replaced(1010);
    let save = |target: u64, owed: u64| {
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            run.manifest.owed = LogIndex(owed);
            run.manifest.databases = vec![database(7, "bank", (1001, target))];
            run.manifest_file.save(&run.manifest).await.unwrap();
        });
        recover(data.path()).map(|found| found.restored_log().unwrap().commit)
    };
    assert_eq!(save(1020, 1020).unwrap(), BASE.index);
    assert!(matches!(
        save(1020, 1019),
        Err(StorageError::LogShort { .. })
    ));
}
