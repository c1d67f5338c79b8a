//! SQLite's temporary files on a disk that fails after the kernel has accepted their data.

use std::fs::File;

use ringlite_tests::disk::{Disk, Fault, Operation};
use ringlite_vfs::{PageSize, Vfs, VfsOptions, create_database_file, first_page};
use rusqlite::ErrorCode;

/// Larger than the page cache of the connection, so that a scan reads the file.
const FILL: &str = "CREATE TEMP TABLE t AS
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000)
    SELECT i, randomblob(3000) FROM n";

#[test]
fn a_failed_write_back_fails_later_reads() {
    let disk = Disk::new(48 << 20);
    disk.format();
    let mounted = disk.mount().unwrap();
    let directory = tempfile::tempdir().unwrap();
    create_database_file(directory.path(), "app", &first_page(PageSize::DEFAULT)).unwrap();
    let vfs = Vfs::register(VfsOptions::new(directory.path(), mounted.path())).unwrap();
    let connection = vfs.open("app").unwrap().connect().unwrap();
    connection.execute_batch(FILL).unwrap();
    let scan = || connection.query_row("SELECT sum(i) FROM t", [], |row| row.get::<_, i64>(0));
    assert_eq!(scan().unwrap(), 2_001_000);

    disk.device.set_fault(Some(Fault {
        operation: Operation::Write,
        nth: 1,
        for_ever: true,
    }));
    rustix::fs::syncfs(File::open(mounted.path()).unwrap()).unwrap_err();
    disk.device.set_fault(None);

    // The kernel reports the failure once, and the data stays lost.
    for _ in 0..2 {
        let code = scan().unwrap_err().sqlite_error_code();
        assert_eq!(code, Some(ErrorCode::SystemIoFailure));
    }
}
