//! Schema migrations that every node may run at its start.

use std::time::{Duration, Instant};

use ringlite_protocol::read_level::ReadLevel;
use ringlite_types::{Error, Result};
use rusqlite::ffi;

use crate::on_thread::on_thread;
use crate::{Database, Statements, Tx};

/// How long to retry a step while another node applies it, or the cluster has no leader.
const RETRY_TIME_MAX: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

const CREATE: &str = "CREATE TABLE IF NOT EXISTS ringlite_migrations (\
    step INTEGER PRIMARY KEY, sql TEXT NOT NULL, applied_at TEXT NOT NULL)";
const EXISTS: &str = "SELECT 1 FROM sqlite_schema WHERE name = 'ringlite_migrations'";
const APPLIED: &str = "SELECT sql FROM ringlite_migrations ORDER BY step";
const RECORD: &str = "INSERT INTO ringlite_migrations VALUES (?, ?, datetime())";

impl Database {
    /// Applies the steps that the database lacks, in order. Returns how many this call has applied.
    ///
    /// ```no_run
    /// # fn example(database: &ringlite::Database) -> ringlite::Result<()> {
    /// database.migrate(&[
    ///     "CREATE TABLE pets (id INTEGER PRIMARY KEY, name TEXT)",
    ///     "ALTER TABLE pets ADD COLUMN age INTEGER; CREATE INDEX pets_age ON pets (age)",
    /// ])?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Each step is one transaction, which also records it in the table `ringlite_migrations`. So
    /// it is applied once, even if all nodes call this at the same time, or the leader fails. Steps
    /// that a newer version of the application has applied are no error.
    ///
    /// Steps start with the default PRAGMAs. One that rebuilds a table, for example by creating a
    /// new one, copying, dropping and renaming, keeps the rows of its child tables.
    ///
    /// # Errors
    /// The error of the first step that fails, with its number; earlier steps stay applied. Also
    /// fails if an applied step differs in more than white space from the given one, or after ten
    /// minutes without a leader or the write lock.
    pub fn migrate(&self, steps: &[impl AsRef<str>]) -> Result<usize> {
        let database = Self::new(self.session.fork_with_defaults(), &self.procedures);
        let steps: Vec<&str> = steps.iter().map(AsRef::as_ref).collect();
        let read = || database.read(ReadLevel::Linearizable, |tx| count_applied(tx, &steps));
        let mut count = 0;
        for _ in retry(read)?..steps.len() {
            count += usize::from(retry(|| database.write(|tx| apply_next(tx, &steps)))?);
        }
        Ok(count)
    }

    /// Async version of [`Database::migrate`]. The migration continues if the future is dropped.
    ///
    /// # Errors
    /// See [`Database::migrate`].
    pub async fn migrate_async(&self, steps: &[impl AsRef<str>]) -> Result<usize> {
        let steps: Vec<_> = steps.iter().map(|step| step.as_ref().to_owned()).collect();
        let database = self.clone();
        on_thread(move || database.migrate(&steps)).await?
    }
}

/// An attempt first reads what is applied, so it is safe to retry even after an unknown outcome.
fn retry<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(error)
                if (error.is_retryable() || error == Error::OutcomeUnknown)
                    && started.elapsed() < RETRY_TIME_MAX =>
            {
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Returns false if other nodes have applied all steps meanwhile.
fn apply_next(tx: &Tx<'_>, steps: &[&str]) -> Result<bool> {
    let applied = count_applied(tx, steps)?;
    let Some(sql) = steps.get(applied) else {
        return Ok(false);
    };
    let number = applied as i64 + 1;
    tx.execute_batch(sql).map_err(|error| match error {
        Error::Sqlite { code, message }
        | Error::Misuse {
            code,
            what: message,
        } => Error::Sqlite {
            code,
            message: format!("migration step {number} failed, and was rolled back: {message}"),
        },
        error => error,
    })?;
    tx.execute(CREATE, ())?;
    tx.execute(RECORD, (number, sql)).map(|_| true)
}

fn count_applied(tx: &Tx<'_>, steps: &[&str]) -> Result<usize> {
    if tx.query_row(EXISTS, (), |_| Ok(()))?.is_none() {
        return Ok(0);
    }
    let applied: Vec<String> = tx.query_as(APPLIED, ())?;
    let differs = |(old, new): (&String, &&str)| old.split_whitespace().ne(new.split_whitespace());
    match applied.iter().zip(steps).position(differs) {
        None => Ok(applied.len()),
        Some(place) => Err(Error::misuse(
            ffi::SQLITE_MISUSE,
            format!(
                "migration step {} differs from the one in ringlite_migrations: restore its text, \
                 and append the change as a new step",
                place + 1
            ),
        )),
    }
}
