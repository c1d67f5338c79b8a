//! sqlx's migrations, which several services may run at the same time.
//!
//! There is no lock around a whole run. Each step checks, under the write lock, that no other
//! service has applied it. A step without a transaction first claims its row, with `success` false,
//! and the other services wait for that row.

use std::time::{Duration, Instant};

use futures_core::future::BoxFuture;
use sqlx_core::Error;
use sqlx_core::connection::Connection as _;
use sqlx_core::executor::Executor as _;
use sqlx_core::migrate::{AppliedMigration, Migrate, MigrateError, Migration};
use sqlx_core::query::query;
use sqlx_core::query_as::query_as;
use sqlx_core::sql_str::AssertSqlSafe;

use crate::{RingliteConnection, RingliteError};

/// How long a service waits for the step of another one. A claim that is older counts as dirty.
const WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Migrated<'e, T> = BoxFuture<'e, Result<T, MigrateError>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Apply,
    Skip,
    Revert,
}

/// One migration, and the table that records it. The table is that of the SQLite driver.
#[derive(Clone, Copy)]
struct Step<'a> {
    table: &'a str,
    migration: &'a Migration,
    action: Action,
}

impl Step<'_> {
    async fn run(self, connection: &mut RingliteConnection) -> Result<Duration, MigrateError> {
        let started = Instant::now();
        let is_claimed = loop {
            match self.attempt(connection, started).await {
                Err(MigrateError::Dirty(version)) => {
                    if connection.dirty_version(self.table).await?.is_some() {
                        return Err(MigrateError::Dirty(version));
                    }
                }
                Err(MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _))
                    if !connection.is_in_transaction() && waits_after(&error, started).await => {}
                attempted => break attempted?,
            }
        };
        if is_claimed {
            let executed = self.execute(connection).await;
            let is_left_open =
                connection.session.in_transaction() && !connection.is_in_transaction();
            if executed.is_err() && is_left_open {
                drop(connection.execute("ROLLBACK").await);
            }
            // A failed step may run again, as with the SQLite driver.
            let is_applied = executed.is_ok() == (self.action == Action::Apply);
            let recorded = self
                .record(connection, is_applied.then_some(true), started)
                .await;
            executed.and(recorded)?;
        }
        Ok(started.elapsed())
    }

    /// Does the step in a transaction. Returns true if it has only claimed it.
    async fn attempt(
        self,
        connection: &mut RingliteConnection,
        started: Instant,
    ) -> Result<bool, MigrateError> {
        let (table, version) = (self.table, self.migration.version);
        let mut transaction = connection.begin_write().await?;
        let find = format!("SELECT success, checksum FROM {table} WHERE version = ?");
        let find = query_as::<_, (bool, Vec<u8>)>(AssertSqlSafe(find)).bind(version);
        match (find.fetch_optional(&mut *transaction).await?, self.action) {
            (Some((false, _)), _) => return Err(MigrateError::Dirty(version)),
            (Some(_), Action::Revert) | (None, Action::Apply | Action::Skip) => {}
            (Some((_, checksum)), _) if checksum != *self.migration.checksum => {
                return Err(MigrateError::VersionMismatch(version));
            }
            _ => return Ok(false),
        }
        let claims = self.migration.no_tx && self.action != Action::Skip;
        if !claims && self.action != Action::Skip {
            self.execute(&mut transaction).await?;
        }
        let success = (claims || self.action != Action::Revert).then_some(!claims);
        self.record(&mut transaction, success, started).await?;
        transaction.commit().await?;
        Ok(claims)
    }

    async fn execute(self, connection: &mut RingliteConnection) -> Result<(), MigrateError> {
        let executed = connection.execute(self.migration.sql.clone()).await;
        let failed = |error| MigrateError::ExecuteMigration(error, self.migration.version);
        executed.map(drop).map_err(failed)
    }

    /// Writes the step's row with this `success`, or deletes it.
    async fn record(
        self,
        connection: &mut RingliteConnection,
        success: Option<bool>,
        started: Instant,
    ) -> Result<(), MigrateError> {
        let (table, migration) = (self.table, self.migration);
        let sql = match success {
            None => format!("DELETE FROM {table} WHERE version = ?1"),
            Some(_) => format!(
                "INSERT INTO {table} (version, success, description, checksum, execution_time) \
                 VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO UPDATE \
                 SET success = ?2, execution_time = ?5, installed_on = CURRENT_TIMESTAMP"
            ),
        };
        let nanoseconds = i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX);
        let record = query(AssertSqlSafe(sql))
            .bind(migration.version)
            .bind(success);
        let record = record
            .bind(&*migration.description)
            .bind(&*migration.checksum);
        record.bind(nanoseconds).execute(connection).await?;
        Ok(())
    }
}

/// Pauses and returns true if the error comes from another service's step or a leader change.
async fn waits_after(error: &Error, started: Instant) -> bool {
    let is_retryable = RingliteError::of(error).is_some_and(RingliteError::is_retryable);
    let waits = is_retryable && started.elapsed() < WAIT_MAX;
    if waits {
        sqlx_core::rt::sleep(POLL_INTERVAL).await;
    }
    waits
}

impl RingliteConnection {
    /// Within the caller's transaction it is a savepoint.
    async fn begin_write(&mut self) -> Result<crate::RingliteTransaction<'_>, Error> {
        match self.is_in_transaction() {
            true => self.begin().await,
            false => self.begin_with("BEGIN IMMEDIATE").await,
        }
    }

    fn migrate<'e>(
        &'e mut self,
        table: &'e str,
        migration: &'e Migration,
        action: Action,
    ) -> Migrated<'e, Duration> {
        let step = Step {
            table,
            migration,
            action,
        };
        Box::pin(step.run(self))
    }
}

impl Migrate for RingliteConnection {
    fn create_schema_if_not_exists<'e>(&'e mut self, name: &'e str) -> Migrated<'e, ()> {
        Box::pin(async move {
            let find = query("SELECT 1 FROM pragma_database_list WHERE name = ?").bind(name);
            let missing = || format!("there is no schema {name}: attach a database of this name");
            let found = find.fetch_optional(self).await?.map(drop);
            found.ok_or_else(|| MigrateError::CreateSchemasNotSupported(missing()))
        })
    }

    fn ensure_migrations_table<'e>(&'e mut self, table: &'e str) -> Migrated<'e, ()> {
        let sql = format!(
            "CREATE TABLE IF NOT EXISTS {table} (version BIGINT PRIMARY KEY, \
             description TEXT NOT NULL, installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, \
             success BOOLEAN NOT NULL, checksum BLOB NOT NULL, execution_time BIGINT NOT NULL)"
        );
        Box::pin(async move {
            let started = Instant::now();
            while let Err(error) = self.execute(AssertSqlSafe(sql.as_str())).await {
                if self.is_in_transaction() || !waits_after(&error, started).await {
                    return Err(error.into());
                }
            }
            Ok(())
        })
    }

    /// It waits while another service's claim is recent.
    fn dirty_version<'e>(&'e mut self, table: &'e str) -> Migrated<'e, Option<i64>> {
        let sql = format!(
            "SELECT version, unixepoch() - unixepoch(installed_on) < {} FROM {table} \
             WHERE NOT success ORDER BY version LIMIT 1",
            WAIT_MAX.as_secs()
        );
        Box::pin(async move {
            loop {
                let find = query_as::<_, (i64, bool)>(AssertSqlSafe(sql.as_str()));
                match find.fetch_optional(&mut *self).await? {
                    Some((_, true)) => sqlx_core::rt::sleep(POLL_INTERVAL).await,
                    found => return Ok(found.map(|(version, _)| version)),
                }
            }
        })
    }

    fn list_applied_migrations<'e>(
        &'e mut self,
        table: &'e str,
    ) -> Migrated<'e, Vec<AppliedMigration>> {
        let sql = format!("SELECT version, checksum FROM {table} WHERE success ORDER BY version");
        Box::pin(async move {
            let rows: Vec<(i64, Vec<u8>)> = query_as(AssertSqlSafe(sql)).fetch_all(self).await?;
            let applied = rows
                .into_iter()
                .map(|(version, checksum)| AppliedMigration {
                    version,
                    checksum: checksum.into(),
                });
            Ok(applied.collect())
        })
    }

    fn lock(&mut self) -> Migrated<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn unlock(&mut self) -> Migrated<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn apply<'e>(&'e mut self, table: &'e str, step: &'e Migration) -> Migrated<'e, Duration> {
        self.migrate(table, step, Action::Apply)
    }

    fn revert<'e>(&'e mut self, table: &'e str, step: &'e Migration) -> Migrated<'e, Duration> {
        self.migrate(table, step, Action::Revert)
    }

    fn skip<'e>(&'e mut self, table: &'e str, step: &'e Migration) -> Migrated<'e, ()> {
        Box::pin(async move { self.migrate(table, step, Action::Skip).await.map(drop) })
    }
}
