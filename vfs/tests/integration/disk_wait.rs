//! Reads that miss the page cache notify the registered callback before the thread blocks.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::common::{Node, checkpoint, number};
use ringlite_vfs::{Database, DiskWait, Missing, with_disk_wait};

/// Counts waits, and optionally loads the missing range into the page cache.
#[derive(Default)]
struct WaitCounter {
    fetches: bool,
    waits: AtomicUsize,
}

impl DiskWait for WaitCounter {
    fn before_wait(&self, missing: Missing) -> bool {
        assert!(missing.bytes > 0, "{missing:?}");
        self.waits.fetch_add(1, Ordering::Relaxed);
        if self.fetches {
            let file = File::open(format!("/proc/self/fd/{}", missing.file)).unwrap();
            let mut bytes = vec![0; missing.bytes];
            // A block of checksums may extend beyond the end of the file.
            assert!(file.read_at(&mut bytes, missing.offset).unwrap() > 0);
        }
        self.fetches
    }
}

/// Sums a table on a new connection. Also returns how often a read was about to wait.
fn sum(database: &Database, fetches: bool) -> (i64, usize) {
    let counter = Arc::new(WaitCounter {
        fetches,
        ..WaitCounter::default()
    });
    let sum = with_disk_wait(counter.clone(), || {
        let sql = database.connect().unwrap();
        number(&sql, "SELECT sum(length(b)) FROM t")
    });
    (sum, counter.waits.load(Ordering::Relaxed))
}

/// Evicts a file from the page cache.
fn evict(path: &Path) {
    let file = File::open(path).unwrap();
    file.sync_all().unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
}

/// Whether the file system supports non-blocking reads. Some, such as overlay, do not.
fn supports_nowait(path: &Path) -> bool {
    let file = File::open(path).unwrap();
    let mut byte = [0];
    let mut into = [std::io::IoSliceMut::new(&mut byte)];
    let flags = rustix::io::ReadWriteFlags::NOWAIT;
    match rustix::io::preadv2(&file, &mut into, 0, flags) {
        Err(rustix::io::Errno::OPNOTSUPP) => false,
        Ok(_) | Err(rustix::io::Errno::AGAIN) => true,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn only_a_read_that_would_block_calls_the_callback() {
    let node = Node::new();
    let database = node.leader();
    let sql = database.connect().unwrap();
    sql.execute_batch(
        "CREATE TABLE t (a INTEGER PRIMARY KEY, b);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000)
         INSERT INTO t SELECT i, randomblob(3000) FROM n",
    )
    .unwrap();
    let end = database.take_capture().unwrap().commit_point;
    assert_eq!(checkpoint(&database, &[end]), Some(end));
    assert!(database.restart());
    let path = node.path().join(database.name());
    if !supports_nowait(&path) {
        println!(
            "NOT CHECKED: the file system of {} has no non-blocking reads",
            path.display()
        );
        return;
    }
    let cached = (6_000_000, 0);
    assert_eq!(sum(&database, false), cached, "what was just written");
    for fetches in [false, true] {
        // Eviction is only advice, and readahead can stay ahead of a thread that is preempted.
        let mut cold_reads = (0..20).map(|_| {
            evict(&path);
            evict(&node.path().join(format!("{}.sum", database.name())));
            let (cold, waits) = sum(&database, fetches);
            assert_eq!(cold, 6_000_000);
            waits
        });
        let waits = cold_reads.find(|waits| *waits > 0);
        let waits = waits.expect("no read reported a wait");
        let pages = end.page_count() as usize;
        assert!(
            waits <= pages + 2,
            "{waits} waits: a fetched page was not read from the cache"
        );
        println!("{waits} reads of {pages} pages waited");
        assert_eq!(sum(&database, fetches), cached, "what was just read");
    }
    // Without a callback, the read just blocks.
    evict(&path);
    assert_eq!(number(&sql, "SELECT sum(length(b)) FROM t"), 6_000_000);
}
