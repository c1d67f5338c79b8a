//! Writes to the reserved table: its configuration, and new batches with their epochs and layouts.

use std::time::{Duration, Instant};

use ringlite_changes::configuration::{Command, Configuration};
use ringlite_changes::epochs::{self, Epoch, Now};
use ringlite_changes::log::ChangeLog;
use ringlite_changes::tables::{self, DEFINITION, log_error};
use ringlite_changes::{ChangeCursor, TABLE, codec};
use ringlite_types::{DatabaseId, Error, Result, Value};
use rusqlite::ffi;

use super::retention::{Limits, Retention};
use crate::Environment;
use crate::limits::LENGTH_MAX;
use crate::statement::{InternalStatements, Statement, Step};

/// Retention runs with each batch whose id is a multiple of this, and after large transactions.
const PRUNE_EVERY: i64 = 32;
const LARGE_BYTES: u64 = 64 << 10;
/// In a quiet database it also runs with the first batch after this time, or after the retention
/// time if that is shorter.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// It deletes at most this multiple of the batches and bytes that were added, to keep commits
/// short.
const PRUNE_FACTOR: u64 = 4;
/// Leaves space for the other columns of a row.
const BATCH_BYTES_MAX: usize = LENGTH_MAX as usize - 1024;
/// A layout is kept for this many more batches, so that few commits have to extend its life.
const LAYOUT_LEASE_BATCHES: i64 = 1024;

/// The reserved table of one database.
pub(crate) struct Table {
    /// The quoted name of the schema.
    pub(super) schema: String,
    /// The table's name, qualified with the schema.
    pub(super) name: String,
    database: DatabaseId,
    environment: Environment,
}

/// The newest batch, or row 0 if there is none.
pub(super) struct Newest {
    pub(super) id: i64,
    time_ms: i64,
}

impl Table {
    /// The schema is quoted.
    pub(crate) fn new(schema: &str, database: DatabaseId, environment: Environment) -> Self {
        Self {
            schema: schema.to_owned(),
            name: format!("{schema}.{TABLE}"),
            database,
            environment,
        }
    }

    /// Executes a PRAGMA.
    pub(crate) fn configure(&self, internal: &InternalStatements, command: &Command) -> Result<()> {
        let (schema, table) = (&self.schema, &self.name);
        let configuration = match (command, tables::configuration(internal, schema)?) {
            (Command::Stop, None) => return Ok(()),
            (Command::Stop, Some(_)) => return internal.run(&format!("DROP TABLE {table}")),
            (Command::Delivered(cursor), Some(_)) => {
                return self.put(internal, -1, cursor.to_string());
            }
            (Command::Reported(json), Some(_)) => return self.put(internal, -2, json.clone()),
            (Command::Retain { bytes, ms }, Some(before)) => {
                let configuration = Configuration {
                    retention_bytes: bytes.unwrap_or(before.retention_bytes),
                    retention_ms: ms.unwrap_or(before.retention_ms),
                    ..before
                };
                self.prune_all(internal, &configuration)?;
                configuration
            }
            (Command::Capture(names), before) => {
                check_names(internal, schema, names.as_deref().unwrap_or_default())?;
                if before.is_none() {
                    internal.run(&format!("CREATE TABLE {table} {DEFINITION}"))?;
                }
                Configuration {
                    tables: names.clone(),
                    ..before.unwrap_or_default()
                }
            }
            (_, None) => {
                return Err(rejected(
                    "first turn capture on with PRAGMA capture_changes".into(),
                ));
            }
        };
        self.put_configuration(internal, &configuration)?;
        // Connections read the configuration again only when the schema has changed.
        let view = format!("{schema}._ringlite_changed");
        internal.run(&format!("CREATE VIEW {view} AS SELECT 1"))?;
        internal.run(&format!("DROP VIEW {view}"))
    }

    pub(super) fn put_configuration(
        &self,
        internal: &InternalStatements,
        configuration: &Configuration,
    ) -> Result<()> {
        self.put(internal, 0, serde_json::json!(configuration).to_string())
    }

    fn put(&self, internal: &InternalStatements, id: i64, text: String) -> Result<()> {
        let table = &self.name;
        let sql = format!("REPLACE INTO {table} (id, total_bytes, data) VALUES (?, 0, ?)");
        internal.execute(&sql, &[Value::Integer(id), Value::Text(text)])
    }

    pub(super) fn newest(&self, internal: &InternalStatements) -> Result<Newest> {
        let sql = format!(
            "SELECT id, time FROM {} ORDER BY id DESC LIMIT 1",
            self.name
        );
        let [id, time_ms] = internal.numbers(&sql)?.unwrap_or_default();
        Ok(Newest { id, time_ms })
    }

    fn now(&self, configuration: &Configuration) -> Now {
        let tenure = &self.environment.tenure;
        let origin = ChangeCursor::origin(tenure.cluster(), self.database, configuration.nonce);
        tenure.now(origin)
    }

    fn prepare_newest_epoch(&self, internal: &InternalStatements) -> Result<Statement> {
        let (table, end) = (&self.name, epochs::IDS.end);
        internal.prepare(&format!(
            "SELECT id, data FROM {table} WHERE id < {end} ORDER BY id DESC LIMIT 1"
        ))
    }

    /// Runs that statement.
    fn newest_epoch(select: &mut Statement, now: &Now) -> Result<Epoch> {
        let row = select.step().and_then(|step| match step {
            Step::Row => select.row().map(|(row, _)| Some(row)),
            Step::Done => Ok(None),
        });
        let reset = select.reset();
        let stored = row?.map(|row| Epoch::of_row(&row)).transpose()?;
        reset.map(|()| stored.unwrap_or_else(|| Epoch::untagged(now)))
    }

    /// Begins the epoch after the newest one.
    fn begin_epoch(
        &self,
        internal: &InternalStatements,
        newest: &Epoch,
        now: &Now,
    ) -> Result<Epoch> {
        let put =
            |epoch: &Epoch| self.put(internal, epoch.id(), serde_json::json!(epoch).to_string());
        let Newest { id, time_ms } = self.newest(internal)?;
        if newest.first == 0 && id > 0 {
            put(newest)?;
        }
        let epoch = newest.successor(id.cast_unsigned() + 1, now, time_ms);
        put(&epoch).map(|()| epoch)
    }

    fn prune_all(
        &self,
        internal: &InternalStatements,
        configuration: &Configuration,
    ) -> Result<()> {
        let (now, last_ms) = (self.now(configuration), self.newest(internal)?.time_ms);
        let epoch = Self::newest_epoch(&mut self.prepare_newest_epoch(internal)?, &now)?;
        let retention = Retention {
            internal,
            table: self,
            configuration,
            clock_ms: epoch.clock_ms(&now, last_ms),
        };
        retention.prune_all()
    }
}

fn check_names(internal: &InternalStatements, schema: &str, names: &[String]) -> Result<()> {
    let tables = tables::ordinary_tables(internal, schema)?;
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

/// Adds transactions to a table.
pub(super) struct Appender {
    insert: Statement,
    keep_layout: Statement,
    newest_epoch: Statement,
    pruned_at: Option<Instant>,
}

impl Appender {
    pub(super) fn new(internal: &InternalStatements, table: &Table) -> Result<Self> {
        let name = &table.name;
        let total = format!("(SELECT total_bytes FROM {name} ORDER BY id DESC LIMIT 1)");
        let insert = format!("INSERT INTO {name} VALUES (NULL, ?, ?, ?, {total} + ?, ?)");
        let keep_layout = format!(
            "INSERT INTO {name} (id, first_id, data) VALUES (?1, ?2 + {LAYOUT_LEASE_BATCHES}, ?3) \
             ON CONFLICT DO UPDATE SET first_id = excluded.first_id WHERE first_id < ?2"
        );
        Ok(Self {
            insert: internal.prepare(&insert)?,
            keep_layout: internal.prepare(&keep_layout)?,
            newest_epoch: table.prepare_newest_epoch(internal)?,
            pruned_at: None,
        })
    }

    /// Stores a transaction, which has at least one batch.
    pub(super) fn append(
        &mut self,
        log: &ChangeLog,
        configuration: &Configuration,
        (internal, table): (&InternalStatements, &Table),
    ) -> Result<()> {
        let now = table.now(configuration);
        let epoch = match Table::newest_epoch(&mut self.newest_epoch, &now)? {
            newest if !newest.continues(&now) => table.begin_epoch(internal, &newest, &now)?,
            newest => newest,
        };
        let (first, last) = self.insert(log, now.wall_ms, internal)?;
        let interval = PRUNE_INTERVAL.min(Duration::from_millis(configuration.retention_ms));
        let is_due = self.pruned_at.is_none_or(|at| at.elapsed() >= interval)
            || log.bytes() >= LARGE_BYTES
            || (first - 1) / PRUNE_EVERY < last / PRUNE_EVERY;
        if !is_due {
            return Ok(());
        }
        self.pruned_at = Some(Instant::now());
        let retention = Retention {
            internal,
            table,
            configuration,
            clock_ms: epoch.clock_ms(&now, now.wall_ms),
        };
        retention.prune(&Limits {
            kept: first,
            batches: PRUNE_FACTOR * (PRUNE_EVERY as u64 + log.batch_count() as u64),
            bytes: PRUNE_FACTOR * (PRUNE_EVERY as u64 * LARGE_BYTES + log.bytes()),
        })
    }

    /// Returns the ids of the first and the last batch.
    fn insert(
        &mut self,
        log: &ChangeLog,
        now_ms: i64,
        internal: &InternalStatements,
    ) -> Result<(i64, i64)> {
        let (mut first, mut last) = (None, 0);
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
            self.insert.run_to_end()?;
            last = internal.connection().last_insert_rowid();
            first.get_or_insert(last);
        }
        for (id, layout) in log.layouts() {
            let mut record = Vec::new();
            codec::put_table(&mut record, layout);
            let row = [
                Value::Integer(*id),
                Value::Integer(last),
                Value::Blob(record),
            ];
            self.keep_layout.bind(&row)?;
            self.keep_layout.run_to_end()?;
        }
        Ok((first.unwrap_or(last), last))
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
