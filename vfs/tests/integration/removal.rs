//! Removal: the file is deleted, open handles are invalidated, and the name can be reused.

use crate::common::{Node, code, content, number};
use ringlite_vfs::{PageSize, VfsError};
use rusqlite::ErrorCode;

const TABLE: &str = "CREATE TABLE t (a INTEGER PRIMARY KEY, b)";

#[track_caller]
fn assert_removed<T: std::fmt::Debug>(result: &Result<T, VfsError>) {
    assert!(
        matches!(result, Err(VfsError::Removed { .. })),
        "{result:?}"
    );
}

#[test]
fn open_handles_are_invalidated_and_the_name_is_free_immediately() {
    let node = Node::new();
    let old = node.leader();
    let sql = old.connect().unwrap();
    sql.execute_batch(TABLE).unwrap();
    sql.execute_batch("INSERT INTO t VALUES (1, zeroblob(100000))")
        .unwrap();
    let point = old.take_capture().unwrap().commit_point;
    let mut checkpoint = old.begin_backfill(&[point]).unwrap().unwrap();
    assert!(checkpoint.write_slice(1).unwrap());
    let writer = old.connect().unwrap();
    writer.pragma_update(None, "cache_size", 3).unwrap();
    writer
        .execute_batch("BEGIN; UPDATE t SET b = zeroblob(200000)")
        .unwrap();
    let reader = old.connect().unwrap();
    reader.execute_batch("BEGIN").unwrap();
    assert_eq!(number(&reader, "SELECT count(*) FROM t"), 1);

    node.vfs.remove("leader.db").unwrap();
    assert!(!node.path().join("leader.db").exists());
    let new = node.leader();
    let fresh = new.connect().unwrap();
    assert_eq!(content(&fresh), Vec::<String>::new());
    fresh.execute_batch("CREATE TABLE other (c)").unwrap();

    // Every operation on the old handles now fails, and none affects the new database.
    assert_eq!(old.wal_bytes(), 0);
    let failed = reader.query_row("SELECT hex(b) FROM t", [], |_| Ok(()));
    assert_eq!(code(failed), ErrorCode::SystemIoFailure);
    assert_eq!(
        code(sql.execute_batch("INSERT INTO t VALUES (2, 2)")),
        ErrorCode::SystemIoFailure
    );
    assert!(writer.execute_batch("COMMIT").is_err());
    let _ = writer.execute_batch("ROLLBACK");
    drop((sql, writer, reader));
    assert_removed(&checkpoint.write_slice(1));
    drop(checkpoint);
    assert_removed(&old.connect());
    assert_removed(&old.pin(&point));
    assert_removed(&old.roll_back(&point));
    assert_removed(&old.begin_backfill(&[point]));
    assert_removed(&old.apply(&[], 1));
    assert_removed(&old.read_pages_at(&point, &mut |_, _| ()));
    assert!(old.take_capture().is_none() && !old.restart());

    assert_eq!(content(&fresh), content(&new.connect().unwrap()));
    assert_eq!(number(&fresh, "SELECT count(*) FROM other"), 0);
    assert_eq!((old.recovery_requests(), new.recovery_requests()), (0, 0));
}

#[test]
fn removal_is_idempotent() {
    let node = Node::new();
    node.vfs.remove("never.db").unwrap();
    drop(node.database("closed.db", PageSize::MIN));
    node.vfs.remove("closed.db").unwrap();
    node.vfs.remove("closed.db").unwrap();
    assert!(matches!(
        node.vfs.open("closed.db"),
        Err(VfsError::Io { .. })
    ));
    assert!(matches!(
        node.vfs.remove("../outside"),
        Err(VfsError::InvalidName { .. })
    ));
}

#[test]
fn a_failed_removal_is_reported() {
    let node = Node::new();
    std::fs::create_dir(node.path().join("in-the-way.db")).unwrap();
    assert!(matches!(
        node.vfs.remove("in-the-way.db"),
        Err(VfsError::Io {
            operation: "remove",
            ..
        })
    ));
}
