//! Writes to the reserved table: its configuration, new batches, and retention.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringlite_replica::{Error, Result, rows::Value};
use rusqlite::ffi;
use rusqlite::types::ValueRef;

use super::super::limits::LENGTH_MAX;
use super::super::statement::{Statement, Step};
use super::{OwnStatements, run};
use crate::changes::TABLE;
use crate::changes::configuration::{Command, Configuration};
use crate::changes::log::ChangeLog;
use crate::changes::tables::{self, DEFINITION, Queries as _, log_error};

/// Retention runs with each batch whose id is a multiple of this, and after large transactions.
const PRUNE_EVERY: i64 = 32;
const LARGE_BYTES: u64 = 64 << 10;
/// In a quiet database it also runs with the first batch after this time, or the retention's.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// It deletes at most so many times the batches and bytes that were added, to keep commits short.
const PRUNE_FACTOR: u64 = 4;
/// Leaves room for the other columns in a row.
const BATCH_BYTES_MAX: usize = LENGTH_MAX as usize - 1024;

/// Carries out a PRAGMA in a schema, which is quoted.
pub(in super::super) fn configure(
    own: &OwnStatements,
    schema: &str,
    command: &Command,
) -> Result<()> {
    let execute = |sql: String, values: &[Value]| {
        let mut statement = own.prepare(&sql)?;
        statement.bind(values)?;
        run(&mut statement)
    };
    let put_row = |id: i64, text: String| {
        let sql = format!("REPLACE INTO {schema}.{TABLE} (id, total_bytes, data) VALUES (?, 0, ?)");
        execute(sql, &[Value::Integer(id), Value::Text(text)])
    };
    let configuration = match (command, tables::configuration(own, schema)?) {
        (Command::Stop, None) => return Ok(()),
        (Command::Stop, Some(_)) => return execute(format!("DROP TABLE {schema}.{TABLE}"), &[]),
        (Command::Delivered(cursor), Some(_)) => return put_row(-1, cursor.to_string()),
        (Command::Reported(json), Some(_)) => return put_row(-2, json.clone()),
        (Command::Retain { bytes, ms }, Some(before)) => Configuration {
            retention_bytes: bytes.unwrap_or(before.retention_bytes),
            retention_ms: ms.unwrap_or(before.retention_ms),
            ..before
        },
        (Command::Capture(names), before) => {
            check_names(own, schema, names.as_deref().unwrap_or_default())?;
            if before.is_none() {
                execute(format!("CREATE TABLE {schema}.{TABLE} {DEFINITION}"), &[])?;
            }
            // The keys of the hasher come from the operating system.
            let new = || Configuration::new(RandomState::new().hash_one(()) as u32);
            Configuration {
                tables: names.clone(),
                ..before.unwrap_or_else(new)
            }
        }
        (_, None) => {
            return Err(rejected(
                "first turn capture on with PRAGMA capture_changes".into(),
            ));
        }
    };
    put_row(0, serde_json::json!(configuration).to_string())?;
    // Connections read the configuration again only when the schema has changed.
    execute(
        format!("CREATE VIEW {schema}._ringlite_changed AS SELECT 1"),
        &[],
    )?;
    execute(format!("DROP VIEW {schema}._ringlite_changed"), &[])
}

fn check_names(own: &OwnStatements, schema: &str, names: &[String]) -> Result<()> {
    let tables = tables::ordinary_tables(own, schema)?;
    let is_unknown = |name: &&String| !tables.keys().any(|it| it.eq_ignore_ascii_case(name));
    match names.iter().find(is_unknown) {
        Some(name) => Err(rejected(format!(
            "cannot capture {name:?}: name existing tables, but no views or virtual tables"
        ))),
        None => Ok(()),
    }
}

fn rejected(what: String) -> Error {
    Error::misuse(ffi::SQLITE_ERROR, what)
}

/// Adds transactions to the table of one schema.
pub(super) struct Appender {
    table: String,
    insert: Statement,
    pruned_at: Option<Instant>,
}

impl Appender {
    pub(super) fn new(own: &OwnStatements, schema: &str) -> Result<Self> {
        let table = format!("{schema}.{TABLE}");
        let total = format!("(SELECT total_bytes FROM {table} ORDER BY id DESC LIMIT 1)");
        let insert = format!("INSERT INTO {table} VALUES (NULL, ?, ?, ?, {total} + ?, ?)");
        Ok(Self {
            insert: own.prepare(&insert)?,
            table,
            pruned_at: None,
        })
    }

    pub(super) fn append(
        &mut self,
        log: &ChangeLog,
        configuration: &Configuration,
        own: &OwnStatements,
    ) -> Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_ms = now.unwrap_or_default().as_millis() as i64;
        let interval = PRUNE_INTERVAL.min(Duration::from_millis(configuration.retention_ms));
        let is_late = self.pruned_at.is_none_or(|at| at.elapsed() >= interval);
        let (mut first, mut is_due) = (None, is_late || log.bytes() >= LARGE_BYTES);
        for index in 0..log.batch_count() {
            let batch = log.batch(index).map_err(log_error)?;
            if batch.len() > BATCH_BYTES_MAX {
                return Err(too_large());
            }
            self.insert.bind(&[
                first.map_or(Value::Null, Value::Integer),
                Value::Integer((index + 1 == log.batch_count()).into()),
                Value::Integer(now_ms),
                Value::Integer(batch.len() as i64),
                Value::Blob(batch),
            ])?;
            run(&mut self.insert)?;
            let id = own.0.last_insert_rowid();
            first.get_or_insert(id);
            is_due |= id % PRUNE_EVERY == 0;
        }
        match first {
            Some(first) if is_due => {
                self.pruned_at = Some(Instant::now());
                self.prune(log, first, now_ms, configuration, own)
            }
            _ => Ok(()),
        }
    }

    /// Deletes the oldest batches that exceed the retention, but none from `first` on.
    fn prune(
        &self,
        added: &ChangeLog,
        first: i64,
        now_ms: i64,
        configuration: &Configuration,
        own: &OwnStatements,
    ) -> Result<()> {
        let table = &self.table;
        let batches_max = PRUNE_FACTOR * (PRUNE_EVERY as u64 + added.batch_count() as u64);
        let bytes_max = PRUNE_FACTOR * (PRUNE_EVERY as u64 * LARGE_BYTES + added.bytes());
        let mut oldest = own.prepare(&format!(
            "SELECT id, length(data), {now_ms} - time, \
             (SELECT total_bytes FROM {table} ORDER BY id DESC LIMIT 1) - total_bytes \
             FROM {table} WHERE id BETWEEN 1 AND {first} - 1 ORDER BY id LIMIT {batches_max}"
        ))?;
        let (mut last, mut freed) = (0, 0);
        while freed < bytes_max && oldest.step()? == Step::Row {
            let (row, _) = oldest.row()?;
            let number = |column: usize| ValueRef::from(&row[column]).as_i64().unwrap_or(0).max(0);
            let [id, bytes, age_ms, later_bytes] = [0, 1, 2, 3].map(|it| number(it) as u64);
            if age_ms <= configuration.retention_ms && later_bytes < configuration.retention_bytes {
                break;
            }
            (last, freed) = (id, freed + bytes);
        }
        drop(oldest);
        if last > 0 {
            own.rows(&format!(
                "DELETE FROM {table} WHERE id BETWEEN 1 AND {last}"
            ))?;
        }
        Ok(())
    }
}

fn too_large() -> Error {
    Error::Sqlite {
        code: ffi::SQLITE_TOOBIG,
        message: format!(
            "the old and new values of a row in a captured table exceed {} MiB, so the transaction \
             was rolled back: delete the row and insert it again",
            BATCH_BYTES_MAX >> 20
        ),
    }
}
