//! The durable mark is saved in one copy of the hard state at a time.

use super::*;
use crate::{StorageError, hard_state};

/// The marks of both copies, after `ticks` ticks and the writes that they cause.
async fn marks_after(run: &mut Run, root: &Path, ticks: u32) -> [u64; 2] {
    (0..ticks).for_each(|_| run.writer.tick());
    // An empty append completes after everything that was queued before it.
    run.append(None, Vec::new());
    run.wait_durable().await;
    hard_state::copies(&root.join("shard-0")).map(|copy| copy.unwrap().durable_mark.0)
}

#[test]
fn marks_alternate_between_the_copies_and_an_idle_log_gets_both() {
    let data = new_directory();
    let root = data.path().to_owned();
    with_executor(async move || {
        let (mut run, _directory) = Run::begin(&root).await;
        for (index, marks) in [(1, [1, 0]), (2, [1, 2]), (3, [3, 2])] {
            run.append(None, vec![entry(index, 1, 10)]);
            run.wait_durable().await;
            assert_eq!(marks_after(&mut run, &root, 5).await, marks);
            assert_eq!(marks_after(&mut run, &root, 95).await, marks);
        }
        assert_eq!(marks_after(&mut run, &root, 200).await, [3, 3]);
        run.append(None, vec![entry(4, 1, 10)]);
        run.wait_durable().await;
        assert_eq!(marks_after(&mut run, &root, 5).await, [4, 3]);
        run.save(7);
        run.wait_durable().await;
        let [a, b] = hard_state::copies(&root.join("shard-0"));
        assert_eq!((a, a.unwrap().term), (b, Term(7)));
    });
}

#[test]
fn a_mark_in_either_copy_reveals_a_corrupt_last_record() {
    for last in [1, 2] {
        let data = new_directory();
        let root = data.path().to_owned();
        with_executor(async move || {
            let (mut run, _directory) = Run::begin(&root).await;
            for index in 1..=last {
                run.append(None, vec![entry(index, 1, 10)]);
                run.wait_durable().await;
                marks_after(&mut run, &root, 5).await;
            }
        });
        let path = data.path().join("shard-0/log/0000000000000001.seg");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[(last as usize - 1) * 4096 + 150] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let directory = DataDirectory::open(data.path(), &ALONE, SEGMENT_BYTES).unwrap();
        let rejected = directory.recover(true).err();
        assert!(matches!(rejected, Some(StorageError::LogCorrupt { .. })));
    }
}
