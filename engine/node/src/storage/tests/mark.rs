//! The durable mark is saved in one copy of the hard state at a time.

use super::*;
use crate::storage::{StorageError, hard_state};

/// The marks of both copies, after so many ticks and the writes that they cause.
async fn marks_after(life: &mut Life, root: &Path, ticks: u32) -> [u64; 2] {
    (0..ticks).for_each(|_| life.writer.tick());
    // An empty append completes after everything that was queued before it.
    life.append(None, Vec::new());
    life.settle().await;
    hard_state::copies(&root.join("shard-0")).map(|copy| copy.unwrap().durable_mark.0)
}

#[test]
fn marks_alternate_between_the_copies_and_an_idle_log_gets_both() {
    let data = new_directory();
    let root = data.path().to_owned();
    live(async move || {
        let (mut life, _directory) = Life::begin(&root).await;
        for (index, marks) in [(1, [1, 0]), (2, [1, 2]), (3, [3, 2])] {
            life.append(None, vec![entry(index, 1, 10)]);
            life.settle().await;
            assert_eq!(marks_after(&mut life, &root, 5).await, marks);
            assert_eq!(marks_after(&mut life, &root, 95).await, marks);
        }
        assert_eq!(marks_after(&mut life, &root, 200).await, [3, 3]);
        life.append(None, vec![entry(4, 1, 10)]);
        life.settle().await;
        assert_eq!(marks_after(&mut life, &root, 5).await, [4, 3]);
        life.save(7);
        life.settle().await;
        let [a, b] = hard_state::copies(&root.join("shard-0"));
        assert_eq!((a, a.unwrap().term), (b, Term(7)));
    });
}

#[test]
fn a_mark_in_either_copy_reveals_a_corrupt_last_record() {
    for last in [1, 2] {
        let data = new_directory();
        let root = data.path().to_owned();
        live(async move || {
            let (mut life, _directory) = Life::begin(&root).await;
            for index in 1..=last {
                life.append(None, vec![entry(index, 1, 10)]);
                life.settle().await;
                marks_after(&mut life, &root, 5).await;
            }
        });
        let path = data.path().join("shard-0/log/0000000000000001.seg");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[(last as usize - 1) * 4096 + 150] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let directory = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES).unwrap();
        let refused = directory.recover(true).err();
        assert!(matches!(refused, Some(StorageError::LogCorrupt { .. })));
    }
}
