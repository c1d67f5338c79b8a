//! Reads that miss the page cache notify the registered callback before the thread blocks.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::common::{Node, checkpoint, number};
use ringlite_vfs::{Database, DiskWait, Missing, Vfs, VfsOptions, with_disk_wait};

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

/// Sums a table on a new connection. Also returns how often a read was about to wait. It reads the
/// table backwards, so that the kernel's readahead cannot hide the misses.
fn sum(database: &Database, fetches: bool) -> (i64, usize) {
    let counter = Arc::new(WaitCounter {
        fetches,
        ..WaitCounter::default()
    });
    let sum = with_disk_wait(counter.clone(), || {
        let sql = database.connect().unwrap();
        let rows = "SELECT b FROM t ORDER BY a DESC LIMIT 2000";
        number(&sql, &format!("SELECT sum(length(b)) FROM ({rows})"))
    });
    (sum, counter.waits.load(Ordering::Relaxed))
}

/// Evicts a file from the page cache.
fn evict(path: &Path) {
    let file = File::open(path).unwrap();
    file.sync_all().unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
}

/// Whether non-blocking reads of an evicted file report misses. Some file systems, such as overlay,
/// reject such reads. On newer kernels they also start the IO, which a virtual disk may complete
/// before the kernel looks at the page again.
fn reports_misses(path: &Path) -> bool {
    evict(path);
    let file = File::open(path).unwrap();
    let is_missed = |page: &u64| {
        let mut byte = [0];
        let mut into = [std::io::IoSliceMut::new(&mut byte)];
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        match rustix::io::preadv2(&file, &mut into, page * 4096, flags) {
            Err(rustix::io::Errno::AGAIN) => true,
            Ok(_) | Err(rustix::io::Errno::OPNOTSUPP) => false,
            Err(error) => panic!("{error}"),
        }
    };
    (0..2000).rev().filter(is_missed).count() >= 10
}

#[test]
fn only_a_read_that_would_block_calls_the_callback() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = VfsOptions::new(directory.path(), directory.path());
    // The VFS's own cache would serve all reads but those of the header.
    options.page_pool_bytes = 0;
    let vfs = Vfs::register(options).unwrap();
    let node = Node { vfs, directory };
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
    // The kernel may evict a page at any time.
    let is_cached = |fetches| (0..20).any(|_| sum(&database, fetches) == (6_000_000, 0));
    assert!(is_cached(false), "what was just written");
    if !reports_misses(&path) {
        println!("NOT CHECKED: no read of {} reports a miss", path.display());
        return;
    }
    for fetches in [false, true] {
        // Eviction is only advice.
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
            waits < pages + pages / 10,
            "{waits} waits: a fetched page was not read from the cache"
        );
        println!("{waits} reads of {pages} pages waited");
        assert!(is_cached(fetches), "what was just read");
    }
    // Without a callback, the read just blocks.
    evict(&path);
    assert_eq!(number(&sql, "SELECT sum(length(b)) FROM t"), 6_000_000);
}
