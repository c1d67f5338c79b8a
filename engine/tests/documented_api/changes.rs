//! Positions, watches and the change stream.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_lite::StreamExt as _;
use futures_lite::future::block_on;
use ringlite::{
    Change, ChangeBatch, ChangeCursor, ChangeStart, ChangeStream, ChangedRow, ChangedTable,
    Changes, InvalidCursor, Position, ReadLevel, Value,
};

use crate::{LONG, directory, start};

#[test]
fn a_position_orders_reads_and_watches() {
    let data = directory();
    let (node, _) = start(data.path());
    let database = node.database("app").unwrap();
    let before: Position = database.position().unwrap();
    database.execute("CREATE TABLE t (x)", ()).unwrap();
    let after: Option<Position> = database.wait_for_change(before, LONG).unwrap();
    let again: Position = block_on(database.wait_for_change_async(before)).unwrap();
    let parts: (u64, u32, u64) = (again.cluster(), again.shard(), again.index());
    assert!(parts.0 == before.cluster() && parts.1 == 0 && parts.2 > before.index());
    let parsed: Position = before.to_string().parse().unwrap();
    assert!(HashSet::from([before]).contains(&parsed));
    let level = ReadLevel::After(after.unwrap());
    assert!(
        database
            .query_with(level, "SELECT x FROM t", ())
            .unwrap()
            .is_empty()
    );
}

#[test]
fn changes_are_an_iterator_and_a_stream() {
    let data = directory();
    let (node, _) = start(data.path());
    let database = node.database("app").unwrap();
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY); PRAGMA capture_changes = '*'";
    database.execute(schema, ()).unwrap();
    let mut changes: Changes = database.changes(ChangeStart::Now).unwrap();
    let origin: ChangeCursor = changes.cursor().unwrap();
    assert_eq!(
        changes.next_timeout(Duration::ZERO),
        Ok(None::<ChangeBatch>)
    );
    database.execute("INSERT INTO t VALUES (7)", ()).unwrap();
    let batch: ChangeBatch = changes.next().unwrap().unwrap();
    assert_is_the_insert(batch.clone());

    assert_eq!(origin.to_string().parse(), Ok(origin));
    assert_eq!("".parse::<ChangeCursor>(), Err(InvalidCursor));
    let _: Box<dyn std::error::Error + Send + Sync> = Box::new(InvalidCursor);
    assert_eq!(HashSet::from([origin, batch.cursor.unwrap()]).len(), 2);
    let first = |start| {
        block_on(async {
            let mut stream: ChangeStream = database.changes_async(start).await.unwrap();
            let batch: ChangeBatch = stream.next().await.unwrap().unwrap();
            assert_eq!(stream.cursor(), batch.cursor);
            is_movable(&stream);
            batch
        })
    };
    assert_eq!(first(ChangeStart::After(origin)), batch);
    assert_eq!(first(ChangeStart::Copy).changes[0].operation(), "schema");
    assert!(first(ChangeStart::Oldest).is_last);
    is_movable(&changes);
}

fn is_movable(_: &(impl Send + std::fmt::Debug + 'static)) {}

fn assert_is_the_insert(batch: ChangeBatch) {
    let _: (Option<ChangeCursor>, u64, SystemTime) = (batch.cursor, batch.transaction, batch.time);
    assert!(batch.is_last && batch.time_ms() > 0_u64);
    let [change]: [Change; 1] = batch.changes.try_into().unwrap();
    assert_eq!(change.operation(), "insert");
    match change {
        Change::Row { table, old, new } => {
            let table: Arc<ChangedTable> = table;
            assert_eq!(table.name, String::from("t"));
            assert_eq!(table.columns, vec![String::from("id")]);
            assert!(table.key == vec![0_usize] && table.has_rowid);
            let (rowid, values) = (Some(7_i64), vec![Value::Integer(7)]);
            assert_eq!((old, new), (None, Some(ChangedRow { rowid, values })));
        }
        Change::Schema { table, sql } => {
            let texts: [String; 2] = [table, sql];
            panic!("{texts:?}");
        }
    }
}
