//! The table of applied steps, which is that of the SQLite driver.
//!
//! A row whose `success` is false is a *claim*: its step has committed a part. The claim's
//! `execution_time` is the negated owner of the lock.

use ringlite_types::{Value, Work};
use sqlx_core::Error;
use sqlx_core::migrate::{AppliedMigration, Migration};

use super::waiting::aborted;
use crate::session::Session;

#[derive(Clone, Copy)]
pub(super) struct History<'a> {
    pub(super) session: &'a Session,
    table: &'a str,
}

pub(super) enum State {
    Missing,
    Claimed { owner: i64 },
    Applied { checksum: Vec<u8> },
}

impl<'a> History<'a> {
    pub(super) fn new(session: &'a Session, table: &'a str) -> Self {
        Self { session, table }
    }

    pub(super) async fn create(self) -> Result<(), Error> {
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS {} (version BIGINT PRIMARY KEY, \
             description TEXT NOT NULL, installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, \
             success BOOLEAN NOT NULL, checksum BLOB NOT NULL, execution_time BIGINT NOT NULL)",
            self.table
        );
        self.session.execute(&sql).await
    }

    /// A write that changes neither the table nor `changes()`.
    pub(super) async fn take_write_lock(self) -> Result<(), Error> {
        self.session
            .execute(&format!("REINDEX {}", self.table))
            .await
    }

    pub(super) async fn applied(self) -> Result<Vec<AppliedMigration>, Error> {
        let rows = self
            .select("version, CAST(checksum AS BLOB)", "success")
            .await?;
        let applied = rows.iter().map(|row| match &row[..] {
            [Value::Integer(version), Value::Blob(checksum)] => Ok(AppliedMigration {
                version: *version,
                checksum: checksum.clone().into(),
            }),
            _ => Err(self.invalid(row)),
        });
        applied.collect()
    }

    /// Identifies the table, its applied steps, and the direction in which they are being run.
    pub(super) async fn fingerprint(self, reverts: bool) -> Result<u32, Error> {
        let mut hash = crc32fast::Hasher::new_with_initial(reverts.into());
        hash.update(self.table.as_bytes());
        for step in self.applied().await? {
            hash.update(&step.version.to_le_bytes());
        }
        Ok(hash.finalize())
    }

    /// The version of the first step that has a claim.
    pub(super) async fn first_claim(self) -> Result<Option<i64>, Error> {
        let rows = self.select("version", "NOT success").await?;
        match rows.first().map(Vec::as_slice) {
            None => Ok(None),
            Some([Value::Integer(version)]) => Ok(Some(*version)),
            Some(row) => Err(self.invalid(row)),
        }
    }

    pub(super) async fn state(self, version: i64) -> Result<State, Error> {
        let column = "iif(success, CAST(checksum AS BLOB), -execution_time)";
        match &self
            .select(column, &format!("version = {version}"))
            .await?
            .concat()[..]
        {
            [] => Ok(State::Missing),
            [Value::Integer(owner)] => Ok(State::Claimed { owner: *owner }),
            [Value::Blob(checksum)] => Ok(State::Applied {
                checksum: checksum.clone(),
            }),
            row => Err(self.invalid(row)),
        }
    }

    pub(super) async fn claim(self, step: &Migration, owner: i64) -> Result<(), Error> {
        self.write(step, false, -owner).await
    }

    pub(super) async fn record(self, step: &Migration, nanoseconds: u128) -> Result<(), Error> {
        self.write(step, true, i64::try_from(nanoseconds).unwrap_or(i64::MAX))
            .await
    }

    pub(super) async fn remove(self, version: i64) -> Result<(), Error> {
        let sql = format!("DELETE FROM {} WHERE version = {version}", self.table);
        self.session.rows(&sql).await.map(drop)
    }

    async fn write(self, step: &Migration, success: bool, time: i64) -> Result<(), Error> {
        let sql = format!(
            "INSERT INTO {} (version, success, description, checksum, execution_time) \
             VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO UPDATE \
             SET success = ?2, execution_time = ?5, installed_on = CURRENT_TIMESTAMP",
            self.table
        );
        let (description, checksum) = (step.description.to_string(), step.checksum.to_vec());
        let row = vec![
            step.version.into(),
            success.into(),
            description.into(),
            checksum.into(),
            time.into(),
        ];
        // After `PRAGMA count_changes`, a write returns a row.
        self.session.run(Work::query(&sql, row)).await.map(drop)
    }

    async fn select(self, columns: &str, condition: &str) -> Result<Vec<Vec<Value>>, Error> {
        let table = self.table;
        let sql = format!("SELECT {columns} FROM {table} WHERE {condition} ORDER BY version");
        self.session.rows(&sql).await
    }

    fn invalid(self, row: &[Value]) -> Error {
        aborted(format!(
            "a row of {} has the invalid values {row:?}: correct it",
            self.table
        ))
    }
}
