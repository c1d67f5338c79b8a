//! Migrations, sessions, and transactions with the application's error type.

use futures_lite::future::block_on;
use ringlite::{Database, Error, ReadLevel, Statements, Tx, rusqlite};

use crate::{directory, start};

#[derive(Debug, PartialEq)]
enum Failure {
    Database(Error),
    Own,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Database(error)
    }
}

fn count(tx: &Tx<'_>) -> Result<Vec<i64>, Failure> {
    Ok(tx.query_as("SELECT count(*) FROM t", ())?)
}

fn insert_and_fail(tx: &Tx<'_>) -> Result<(), Failure> {
    tx.execute("INSERT INTO t VALUES (9)", ())?;
    Err(Failure::Own)
}

#[test]
fn closures_return_their_own_errors_and_can_use_rusqlite() {
    let data = directory();
    let (node, _) = start(data.path());
    let database = node.database("app").unwrap();
    assert_eq!(database.migrate(&["CREATE TABLE t (x)"]), Ok(1_usize));
    let applied = [String::from("CREATE TABLE t (x)")];
    assert_eq!(block_on(database.migrate_async(&applied)), Ok(0_usize));

    let insert = |own: &rusqlite::Connection| own.execute("INSERT INTO t VALUES (1)", []);
    assert_eq!(database.write(|tx| tx.with_connection(insert)), Ok(1));
    assert_eq!(database.try_write(insert_and_fail), Err(Failure::Own));
    assert_eq!(
        block_on(database.try_write_async(insert_and_fail)),
        Err(Failure::Own)
    );
    let level = ReadLevel::Linearizable;
    assert_eq!(database.try_read(level, count), Ok(vec![1]));
    assert_eq!(block_on(database.try_read_async(level, count)), Ok(vec![1]));

    let session: Database = database.new_session();
    assert_eq!(session.try_read(level, count), Ok(vec![1]));
    let other: Database = node.database("other").unwrap().with_attached(&["app"]);
    assert_eq!(other.query_as("SELECT x FROM app.t", ()), Ok(vec![1_i64]));
}
