//! SQLite without replication, with a WAL and `synchronous=FULL`. Each client is a thread.

use std::hint::black_box;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use rusqlite::types::{ToSqlOutput, Value};
use rusqlite::{Connection, ToSql, params_from_iter};

use super::remote::check_rows;
use super::{Site, System};
use crate::generator::{Caller, Load, Outcome};
use crate::workload::{Operation, Parameter, Statement, only_reads};

pub(super) struct Sqlite {
    path: PathBuf,
    /// Held while writing, because SQLite's own wait for another writer sleeps for milliseconds.
    writer: Mutex<()>,
}

pub(super) fn start(site: &Site<'_>) -> Sqlite {
    Sqlite {
        path: site.data(1),
        writer: Mutex::new(()),
    }
}

struct Session<'a> {
    connection: Connection,
    writer: &'a Mutex<()>,
}

impl Sqlite {
    fn session(&self) -> Result<Session<'_>> {
        let connection = Connection::open(&self.path)?;
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "synchronous", "FULL")?;
        Ok(Session {
            connection,
            writer: &self.writer,
        })
    }
}

impl System for Sqlite {
    fn execute(&mut self, operations: Vec<Operation>) -> Result<()> {
        let mut session = self.session()?;
        (operations.iter()).try_for_each(|operation| smol::block_on(session.call(operation)))
    }

    fn load(&mut self, load: Load, _: Duration) -> Result<Outcome> {
        let sessions = (0..load.clients).map(|_| self.session());
        let sessions: Vec<_> = sessions.collect::<Result<_>>()?;
        let threads = sessions.len();
        Ok(load.in_threads(sessions, threads))
    }

    fn processes(&self) -> Vec<u32> {
        vec![std::process::id()]
    }
}

impl Caller for Session<'_> {
    async fn call(&mut self, operation: &[Statement]) -> Result<()> {
        let _writer = (!only_reads(operation)).then(|| self.writer.lock());
        if let [statement] = operation {
            return run(&self.connection, statement);
        }
        let transaction = self.connection.transaction()?;
        (operation.iter()).try_for_each(|statement| run(&transaction, statement))?;
        Ok(transaction.commit()?)
    }
}

fn run(connection: &Connection, statement: &Statement) -> Result<()> {
    let mut prepared = connection.prepare_cached(&statement.sql)?;
    let (columns, mut count) = (prepared.column_count(), 0);
    let mut rows = prepared.query(params_from_iter(&statement.parameters))?;
    while let Some(row) = rows.next()? {
        count += 1;
        for column in 0..columns {
            black_box(row.get::<_, Value>(column)?);
        }
    }
    check_rows(std::slice::from_ref(statement), count)
}

impl ToSql for Parameter {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        match self {
            Self::Integer(integer) => integer.to_sql(),
            Self::Real(real) => real.to_sql(),
            Self::Text(text) => text.to_sql(),
            Self::Blob(bytes) => bytes.to_sql(),
        }
    }
}
