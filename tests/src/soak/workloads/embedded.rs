//! The Rust API of an embedded read replica.

use std::collections::BTreeMap;

use futures_lite::FutureExt as _;
use futures_lite::future::{block_on, poll_once, zip};
use ringlite::client::Executed;
use ringlite::{Database, Error, ErrorKind, Statements as _};

use super::{FrontEnd, Statement, two_integers};
use crate::soak::ledger::Failure;

const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) \
                       SELECT count(*) FROM n";

#[derive(Default)]
pub(super) struct Embedded(BTreeMap<&'static str, Database>);

impl Embedded {
    fn database(&mut self, statement: &Statement<'_>) -> Result<&Database, Error> {
        let name = statement.database;
        if !self.0.contains_key(name) {
            let node = statement.world.embedded.read().unwrap();
            let node = node.as_ref().ok_or(Error::Stopped)?;
            self.0.insert(name, node.database(name)?);
        }
        Ok(&self.0[name])
    }
}

impl FrontEnd for Embedded {
    fn insert(&mut self, statement: &mut Statement<'_>) -> Result<u64, Failure> {
        let database = self.database(statement);
        let database = database.map_err(|error| Failure::Rejected(error.to_string()))?;
        let executed = match statement.random.u8(..4) {
            0 => database.execute(statement.sql, ()),
            1 => database.write(|transaction| transaction.execute(statement.sql, ())),
            2 => execute_behind_other_calls(database, statement.sql),
            _ => Err(drop_before_commit(database, statement.sql)),
        };
        let executed = executed.map_err(|error| failure_of(&error));
        Ok(executed?.last_insert_rowid.cast_unsigned())
    }

    fn query(&mut self, statement: &mut Statement<'_>) -> Option<(u64, u64)> {
        let rows = self.database(statement).ok()?.query(statement.sql, ());
        Some(two_integers(&rows.ok()?.into_values()[0]))
    }
}

pub(super) fn failure_of(error: &Error) -> Failure {
    match error.kind() {
        ErrorKind::OutcomeUnknown | ErrorKind::ResultLost => Failure::Unknown(error.to_string()),
        _ => Failure::Rejected(error.to_string()),
    }
}

/// Pipelines a statement behind a read that is cancelled, and a write.
fn execute_behind_other_calls(database: &Database, sql: &str) -> Result<Executed, Error> {
    drop(block_on(poll_once(database.query_async(ENDLESS, ()))));
    let earlier = database.execute_async("DELETE FROM ledger WHERE false", ());
    block_on(zip(earlier, database.execute_async(sql, ()))).1
}

/// Drops the future of a closure that has run the statement, which must then not commit.
fn drop_before_commit(database: &Database, sql: &str) -> Error {
    let (has_run, ran) = flume::unbounded();
    let (_until_dropped, dropped) = flume::bounded::<()>(0);
    let sql = sql.to_owned();
    let write = database.write_async(move |transaction| {
        transaction.execute(&sql, ())?;
        has_run.send(()).ok();
        dropped.recv().ok();
        Ok(())
    });
    let abandon = async {
        // If the closure has failed, the write has the reason.
        if ran.recv_async().await.is_err() {
            std::future::pending::<()>().await;
        }
        Err(Error::interrupted())
    };
    block_on(write.or(abandon)).expect_err("the closure cannot end before it is dropped")
}
