//! Log compaction keeps exactly the right entries, also after a crash at any point.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use super::*;
use crate::StorageError;
use ringlite_runtime::executor;

/// Records of one block each: a segment holds 16 of them.
fn small(index: u64) -> Entry {
    entry(index, 1, 100)
}

fn log_of(root: &Path) -> PathBuf {
    root.join("shard-0/log")
}

fn segment(root: &Path, number: u64) -> PathBuf {
    log_of(root).join(format!("{number:016x}.seg"))
}

async fn append_up_to(run: &mut Run, last: &mut u64, up_to: u64) {
    while *last < up_to {
        let end = up_to.min(*last + 5);
        run.append(None, (*last + 1..=end).map(small).collect());
        run.wait_durable().await;
        *last = end;
    }
}

/// A directory whose log holds the records 1 to 100 in the segments 1 to 7. `last_action` runs just
/// before the node stops.
fn hundred(last_action: impl AsyncFnOnce(&mut Run) + 'static) -> tempfile::TempDir {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        append_up_to(&mut run, &mut 0, 100).await;
        last_action(&mut run).await;
    });
    data
}

fn recover(root: &Path) -> Result<Recovered, StorageError> {
    DataDirectory::open(root, &ALONE, SEGMENT_BYTES)
        .unwrap()
        .recover(true)
}

/// Checks that a start recovers the entries after `base` up to 100, and can append.
fn check_found(root: &Path, base: u64) {
    let owned = root.to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&owned).await;
        assert_eq!(run.manifest.log.base.index.0, base);
        let wanted: Vec<_> = (base + 1..=100).map(small).collect();
        assert_eq!(run.found, wanted);
        run.append(None, vec![small(101)]);
        run.wait_durable().await;
    });
    let copies =
        ["manifest.a", "manifest.b"].map(|name| std::fs::read(root.join("shard-0").join(name)));
    let [a, b] = copies.map(Result::unwrap);
    assert_eq!(a, b, "a start makes the copies equal");
    let found = recover(root).unwrap();
    let restored = found.restored_log().unwrap();
    assert_eq!(
        (restored.last, restored.commit),
        (LogIndex(101), LogIndex(base))
    );
    assert_eq!(restored.base, found.manifest.log.base);
    assert_eq!(entries_of(&found).len() as u64, 101 - base);
}

#[test]
fn a_regularly_compacted_log_uses_few_files() {
    let data = new_directory();
    let mut last = 0;
    let mut files_max = 0;
    let mut inodes = std::collections::BTreeSet::new();
    // 100 segments of 16 records, in four runs. The last 20 records are kept.
    for up_to in [400, 800, 1200, 1600] {
        let root = data.path().to_owned();
        let (files, seen) = with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            assert_eq!(run.found.last().map_or(0, |entry| entry.index.0), last);
            let mut files = 0;
            let mut inodes = std::collections::BTreeSet::new();
            while last < up_to {
                let end = last + 10;
                append_up_to(&mut run, &mut last, end).await;
                if last > 20 {
                    run.compact(last - 20).await;
                }
                files = files.max(segments(&root));
                for file in std::fs::read_dir(log_of(&root)).unwrap() {
                    inodes.extend(file.unwrap().metadata().map(|meta| meta.ino()));
                }
            }
            let first = last - 19;
            let read = run
                .log
                .read(LogIndex(first), LogIndex(last), usize::MAX)
                .await;
            assert_eq!(read.unwrap(), (first..=last).map(small).collect::<Vec<_>>());
            (files, inodes)
        });
        last = up_to;
        files_max = files_max.max(files);
        inodes.extend(seen);
    }
    // Two or three with records, two prepared, two old ones, and one about to be removed.
    assert!(files_max <= 8, "{files_max} files");
    // The same files are reused.
    assert!(
        inodes.len() <= 40,
        "{} files for 100 segments",
        inodes.len()
    );
    let found = recover(data.path()).unwrap();
    assert_eq!(found.manifest.log.base.index, LogIndex(1580));
}

#[test]
fn compacted_segments_are_reused() {
    let data = new_directory();
    let root = data.path().to_owned();
    let records = SEGMENT_BYTES / 4096;
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        let inode = |number| {
            let meta = std::fs::metadata(segment(&root, number));
            meta.map(|meta| meta.ino()).ok()
        };
        let mut last = 0;
        append_up_to(&mut run, &mut last, 3 * records).await;
        let old = [inode(1).unwrap(), inode(2).unwrap()];
        run.compact(3 * records - 2).await;
        let mut reused = Vec::new();
        for number in 4..=9 {
            // Fill the previous segment.
            append_up_to(&mut run, &mut last, (number - 1) * records).await;
            while inode(number).is_none() {
                executor::sleep(Duration::from_millis(1)).await;
            }
            if old.contains(&inode(number).unwrap()) {
                reused.push(number);
            }
        }
        // Segment 4 may have been prepared before the compaction.
        assert!(reused == [4, 5] || reused == [5, 6], "{reused:?}");
        let bytes = std::fs::read(segment(&root, reused[1])).unwrap();
        assert_eq!(bytes.len() as u64, SEGMENT_BYTES);
    });
    let found = recover(data.path()).unwrap();
    let wanted: Vec<_> = (3 * records - 1..=8 * records).map(small).collect();
    assert_eq!(entries_of(&found), wanted);
}

/// Clients control the contents of payloads.
#[test]
fn a_segment_whose_payload_looks_like_a_record_is_not_reused() {
    async fn compact_and_wait_for_removal(run: &mut Run, first: &std::fs::File) {
        run.compact(50).await;
        for _ in 0..5000 {
            if first.metadata().unwrap().nlink() == 0 {
                return;
            }
            executor::sleep(Duration::from_millis(1)).await;
        }
        panic!("the segment was not removed");
    }
    // Compact in the same run, and in the next one.
    for restarts in [false, true] {
        let data = new_directory();
        let root = data.path().to_owned();
        let first = with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            let mut payload = vec![0; 4096 - ringlite_raft::RECORD_HEADER_BYTES];
            payload.extend(b"RLRECORD");
            let looks_like_one = Entry {
                payload: payload.into(),
                ..small(1)
            };
            run.append(None, vec![looks_like_one]);
            append_up_to(&mut run, &mut 1, 100).await;
            let first = std::fs::File::open(segment(&root, 1)).unwrap();
            if !restarts {
                compact_and_wait_for_removal(&mut run, &first).await;
            }
            first
        });
        let root = data.path().to_owned();
        if restarts {
            with_executor(async move || {
                compact_and_wait_for_removal(&mut Run::begin(&root).await.0, &first).await;
            });
        }
    }
}

#[test]
fn old_records_in_a_reused_segment_are_ignored() {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        for round in 0..20 {
            let first = 21 * round + 1;
            append_up_to(&mut run, &mut (first - 1), first + 20).await;
            run.compact(first + 19).await;
        }
    });
    // The last of 27 segments holds 417 to 420, followed by old records.
    let bytes = std::fs::read(segment(data.path(), 27)).unwrap();
    assert_eq!(&bytes[4 * 4096..][..8], b"RLRECORD");
    let found = recover(data.path()).unwrap();
    assert_eq!(entries_of(&found), [small(420)]);
    assert!(!found.is_torn());
}

#[test]
fn zeros_are_written_as_the_log_is_used() {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin_with(&root, 4 << 20).await;
        let zeroed = || {
            let next = log_of(&root).join(format!("{:016x}.new", 2));
            // Space that is allocated but not written counts as a hole.
            let first_hole =
                |file| rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(0)).unwrap_or(0);
            std::fs::File::open(next).map_or(0, first_hole)
        };
        let mut last = 0;
        for (records, wanted) in [(0, 0), (96, 512 << 10), (384, 2 << 20)] {
            append_up_to(&mut run, &mut last, records).await;
            while zeroed() < wanted {
                executor::sleep(Duration::from_millis(1)).await;
            }
            executor::sleep(Duration::from_millis(20)).await;
            assert_eq!(zeroed(), wanted, "after {records} records of 4 KiB");
        }
    });
}

#[test]
fn surplus_segments_of_a_large_compaction_are_removed() {
    hundred(async |run| {
        append_up_to(run, &mut 100, 1168).await;
        run.compact(1168).await;
        let directory = run.log.directory();
        // The current segment, which has the base, two prepared ones, and 64 old ones.
        for _ in 0..2000 {
            if std::fs::read_dir(directory).unwrap().count() <= 67 {
                return;
            }
            executor::sleep(Duration::from_millis(1)).await;
        }
        panic!("old segments were not removed");
    });
}

#[test]
fn segments_of_another_size_are_not_reused() {
    for other_bytes in [SEGMENT_BYTES / 2, SEGMENT_BYTES * 2] {
        let data = hundred(async |_| ());
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin_with(&root, other_bytes).await;
            run.compact(100).await;
            append_up_to(&mut run, &mut 100, 250).await;
            for number in 9..13 {
                let bytes = std::fs::metadata(segment(&root, number)).unwrap().len();
                assert_eq!(bytes, other_bytes, "segment {number}");
            }
        });
        let found = recover(data.path()).unwrap();
        assert_eq!(
            entries_of(&found),
            (101..=250).map(small).collect::<Vec<_>>()
        );
    }
}

#[test]
fn a_start_removes_any_old_segments_that_a_crash_has_left() {
    // 50 is in the segment 4.
    for left in 0..8 {
        let data = hundred(async |run| {
            run.save_start(50).await;
        });
        for number in 1..=3 {
            if left & (1 << (number - 1)) == 0 {
                std::fs::remove_file(segment(data.path(), number)).unwrap();
            }
        }
        check_found(data.path(), 50);
        for number in 1..=3 {
            assert!(!segment(data.path(), number).exists(), "{number} was left");
        }
    }
}

#[test]
fn a_crash_before_the_manifest_is_durable_compacts_nothing() {
    let data = hundred(async |_| ());
    check_found(data.path(), 0);
}

#[test]
fn a_crash_between_the_manifests_copies_leaves_the_old_or_the_new_one() {
    // The second copy is still the old one, and the first is either intact or torn.
    let between = || {
        hundred(async |run| {
            run.compact(20).await;
            let second = run.log.directory().join("../manifest.b");
            let old = std::fs::read(&second).unwrap();
            run.save_start(50).await;
            std::fs::write(&second, old).unwrap();
        })
    };
    check_found(between().path(), 50);
    let data = between();
    let first = data.path().join("shard-0/manifest.a");
    let mut torn = std::fs::read(&first).unwrap();
    torn[60..].fill(0);
    std::fs::write(&first, torn).unwrap();
    check_found(data.path(), 20);
}

#[test]
fn a_partly_prepared_segment_is_discarded() {
    let data = hundred(async |run| {
        run.save_start(50).await;
    });
    let mut bytes = std::fs::read(segment(data.path(), 1)).unwrap();
    bytes[..20_000].fill(0);
    let half = log_of(data.path()).join(format!("{:016x}.new", 10));
    std::fs::remove_file(segment(data.path(), 1)).unwrap();
    std::fs::write(&half, bytes).unwrap();
    check_found(data.path(), 50);
}

#[test]
fn an_old_record_is_never_mistaken_for_a_new_one() {
    // A reused segment that was never written to, or whose first write is torn, must not be read as
    // part of the log.
    for from in [0, 16 << 10] {
        let data = hundred(async |run| {
            run.save_start(50).await;
        });
        let mut bytes = std::fs::read(segment(data.path(), 3)).unwrap();
        bytes[..from].fill(0);
        std::fs::write(segment(data.path(), 20), &bytes).unwrap();
        let found = recover(data.path()).unwrap();
        let wanted: Vec<_> = (51..=100).map(small).collect();
        assert_eq!(entries_of(&found), wanted);
    }
}

#[test]
fn the_whole_log_can_be_compacted() {
    let data = hundred(async |run| {
        run.compact(100).await;
        assert!(run.log.start_after(LogIndex(100)).is_none());
        assert!(run.log.start_after(LogIndex(101)).is_none());
    });
    check_found(data.path(), 100);
    let found = recover(data.path()).unwrap();
    assert_eq!(entries_of(&found), [small(101)]);
}

#[test]
fn a_corrupt_or_missing_base_record_is_rejected() {
    let rejected = |corrupt_files: &dyn Fn(&Path)| {
        let data = hundred(async |run| run.compact(50).await);
        corrupt_files(data.path());
        recover(data.path()).err().expect("an error").to_string()
    };
    // 50 is the second record of the segment 4.
    let error = rejected(&|root| {
        let mut bytes = std::fs::read(segment(root, 4)).unwrap();
        bytes[4096 + 40] ^= 1;
        std::fs::write(segment(root, 4), bytes).unwrap();
    });
    assert!(
        error.contains("i50") && error.contains("was durable"),
        "{error}"
    );
    let error = rejected(&|root| std::fs::remove_file(segment(root, 4)).unwrap());
    assert!(
        error.contains("i50") && error.contains("missing"),
        "{error}"
    );
    let error = rejected(&|root| {
        for number in 4..20 {
            drop(std::fs::remove_file(segment(root, number)));
        }
    });
    assert!(
        error.contains("i50") && error.contains("starts after i50"),
        "{error}"
    );
}

#[test]
fn a_manifest_of_another_node_is_rejected() {
    let data = hundred(async |_| ());
    let other = hundred(async |_| ());
    for name in ["manifest.a", "manifest.b"] {
        let from = other.path().join("shard-0").join(name);
        std::fs::copy(from, data.path().join("shard-0").join(name)).unwrap();
    }
    let error = recover(data.path()).err().expect("an error").to_string();
    assert!(error.contains("incarnation"), "{error}");
}

#[test]
fn only_entries_after_the_base_can_be_read() {
    hundred(async |run| {
        run.compact(50).await;
        let mut last = 100;
        // The compacted segments are reused.
        append_up_to(run, &mut last, 300).await;
        let log = Rc::clone(&run.log);
        let read = async |from, up_to| {
            let read = log.read(LogIndex(from), LogIndex(up_to), usize::MAX).await;
            read.unwrap()
        };
        assert_eq!(read(1, 300).await, []);
        assert_eq!(read(50, 60).await, []);
        assert_eq!(
            read(51, 300).await,
            (51..=300).map(small).collect::<Vec<_>>()
        );
        assert_eq!(read(299, 400).await, [small(299), small(300)]);
    });
}

#[test]
fn a_read_that_a_compaction_overtakes_returns_a_prefix() {
    // The compaction happens during the first steps of the read, whose segment must not be reused
    // meanwhile. Renaming it while it was being opened used to make the node panic.
    for steps in 1..7 {
        let data = hundred(async move |run| {
            let log = Rc::clone(&run.log);
            let read = || Box::pin(log.read(LogIndex(1), LogIndex(100), usize::MAX));
            let (mut reading, mut dropped) = (read(), read());
            for _ in 0..steps {
                for reading in [&mut reading, &mut dropped] {
                    let polled = futures_lite::future::poll_once(reading).await;
                    assert!(polled.is_none());
                }
                executor::sleep(Duration::from_millis(1)).await;
            }
            drop(dropped);
            run.compact(100).await;
            let mut last = 100;
            append_up_to(run, &mut last, 300).await;
            let read = reading.await.unwrap();
            let wanted: Vec<_> = (1..=read.len() as u64).map(small).collect();
            assert_eq!(read, wanted);
            assert!((1..100).contains(&read.len()), "{} records", read.len());
            // The segment is released afterwards.
            let first = run.log.directory().join(format!("{:016x}.seg", 1));
            append_up_to(run, &mut last, 400).await;
            for _ in 0..2000 {
                if !first.exists() {
                    return;
                }
                executor::sleep(Duration::from_millis(1)).await;
            }
            panic!("the segment was not released");
        });
        drop(data);
    }
}

#[test]
fn a_misplaced_record_is_an_error() {
    hundred(async |run| {
        let path = run.log.directory().join(format!("{:016x}.seg", 1));
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.copy_within(..4096, 4096);
        std::fs::write(&path, bytes).unwrap();
        let read = run.log.read(LogIndex(2), LogIndex(2), usize::MAX).await;
        let error = read.unwrap_err().to_string();
        assert!(
            error.contains("found i1 of t1 where i2 of t1 was"),
            "{error}"
        );
    });
}

#[test]
fn a_manifest_of_any_length_is_saved_and_recovered() {
    let data = new_directory();
    for count in [0, 3, 10_000, 100] {
        let root = data.path().to_owned();
        let databases: Vec<_> = (1..=count)
            .map(|id| database(id, &format!("database-{id}"), (0, 0)))
            .collect();
        let wanted = databases.clone();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            run.manifest.databases = databases;
            run.manifest_file.save(&run.manifest).await.unwrap();
            run.manifest_file.save(&run.manifest).await.unwrap();
        });
        assert_eq!(recover(data.path()).unwrap().manifest.databases, wanted);
    }
}

#[test]
fn a_log_that_ends_before_a_databases_target_is_rejected() {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        run.manifest.databases = vec![database(1, "bank", (1, 7))];
        run.manifest_file.save(&run.manifest).await.unwrap();
    });
    let error = recover(data.path()).err().unwrap().to_string();
    assert!(
        error.contains("\"bank\"") && error.contains("i7"),
        "{error}"
    );
}
