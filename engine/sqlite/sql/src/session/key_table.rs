//! The reserved table in which a database keeps its idempotency keys.
//!
//! `docs/FORMAT.md` specifies its columns.

use ringlite_types::{Result, StoredKey, Value};

use super::adoption::allow_schema_writes;
use super::connection::SessionConnection;
use super::exposure::error_of;
use crate::authorizer::KEY_TABLE;
use crate::statement::{Statement, Step};

const DEFINITION: &str = "(id INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, \
    clock INTEGER NOT NULL, clock_ms INTEGER NOT NULL, time_ms INTEGER NOT NULL, \
    progress BLOB NOT NULL)";
const KEY_LIFETIME_MS: u64 = 3_600_000;
/// Each write deletes up to this many expired keys, so that the table shrinks after a burst.
const DELETIONS_MAX: u32 = 4;

/// The statements of one connection for that table.
#[derive(Default)]
pub(super) struct KeyTable(Option<Box<Statements>>);

struct Statements {
    find: Statement,
    put: Statement,
    prune: Statement,
}

impl KeyTable {
    /// The stored progress of a key's request.
    pub(super) fn find(
        &mut self,
        connection: &SessionConnection,
        key: &StoredKey,
    ) -> Result<Option<Vec<u8>>> {
        if !exists(connection)? {
            return Ok(None);
        }
        let find = &mut self.statements(connection)?.find;
        find.bind(&[Value::Blob(key.hash.into())])?;
        let found = find.step().and_then(|step| match step {
            Step::Row => Ok(find.row()?.0.pop()),
            Step::Done => Ok(None),
        });
        let reset = find.reset();
        let progress = found?.map(|value| match value {
            Value::Blob(progress) => progress,
            _ => Vec::new(),
        });
        reset.map(|()| progress)
    }

    /// Stores it in the open transaction, without an effect on the session's counts.
    pub(super) fn put(
        &mut self,
        connection: &SessionConnection,
        key: &StoredKey,
        progress: Vec<u8>,
    ) -> Result<()> {
        connection.flush_virtual_tables()?;
        let counts = connection.counts();
        let stored = connection.internal().despite_query_only(|| {
            if !exists(connection)? {
                create(connection)?;
            }
            let Statements { put, prune, .. } = self.statements(connection)?;
            put.bind(&[
                Value::Blob(key.hash.into()),
                Value::Integer(key.clock.cast_signed()),
                Value::Integer(key.clock_ms.cast_signed()),
                Value::Blob(progress),
            ])?;
            put.run_to_end()?;
            prune.run_to_end()
        });
        connection.set_counts(counts);
        stored
    }

    fn statements(&mut self, connection: &SessionConnection) -> Result<&mut Statements> {
        match &mut self.0 {
            Some(statements) => Ok(statements),
            empty => Ok(empty.insert(Box::new(Statements::prepare(connection)?))),
        }
    }
}

impl Statements {
    fn prepare(connection: &SessionConnection) -> Result<Self> {
        let prepare = |sql: String| connection.internal().prepare(&sql);
        let table = format!("main.{KEY_TABLE}");
        let newest = format!("FROM {table} ORDER BY id DESC LIMIT 1");
        // The table's time advances only by what one clock has measured, so it is never ahead.
        let now_ms = format!("SELECT time_ms + (clock = ?2) * (?3 - clock_ms) {newest}");
        let among_oldest = format!(
            "id <= (SELECT id FROM {table} ORDER BY id LIMIT 1 OFFSET {})",
            DELETIONS_MAX - 1
        );
        Ok(Self {
            find: prepare(format!("SELECT progress FROM {table} WHERE key = ?"))?,
            put: prepare(format!(
                "REPLACE INTO {table} VALUES (NULL, ?1, ?2, ?3, coalesce(({now_ms}), 0), ?4)"
            ))?,
            prune: prepare(format!(
                "DELETE FROM {table} \
                 WHERE {among_oldest} AND time_ms < (SELECT time_ms {newest}) - {KEY_LIFETIME_MS}"
            ))?,
        })
    }
}

fn exists(connection: &SessionConnection) -> Result<bool> {
    let exists =
        crate::depth::guarded(|| connection.sqlite().table_exists(Some("main"), KEY_TABLE));
    exists.map_err(|error| error_of(&error, None))
}

/// SQLite accepts the reserved name only while the schema is writable.
fn create(connection: &SessionConnection) -> Result<()> {
    let allow = |is_allowed| {
        allow_schema_writes(connection.sqlite(), is_allowed).map_err(|it| error_of(&it, None))
    };
    let create = format!("CREATE TABLE main.{KEY_TABLE} {DEFINITION}");
    let created = allow(true).and_then(|()| connection.internal().run(&create));
    allow(false).and(created)
}
