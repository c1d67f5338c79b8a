//! This node's record of the rows that the receiver has.
//!
//! rqlite's format has only row events, and the rows of a dropped table or a replaced database
//! cannot be read afterwards. The mirror supplies them. It is a local SQLite file that is derived
//! from the database, so it can be rebuilt.

mod comparison;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringlite_changes::{Change, ChangeCursor, ChangedTable};
use ringlite_sql::memory::{Charge, Consumer};
use ringlite_syntax::table_change::TableChange;
use ringlite_types::Value;
use ringlite_vfs::Disk;
use rusqlite::types::Type;
use rusqlite::{Connection, OptionalExtension as _, params};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(super) use self::comparison::Comparison;
use super::event::{Event, Layout, Row, put_json};
use super::failure::Result;
use super::report::CapturePeriod;

/// `name` and `layout` refer to `texts`. `key`, `row_id` and `json` are those of a [`Row`].
const ROW_COLUMNS: &str = "(name, key, layout, row_id, json, UNIQUE (name, key))";
/// The free space is checked each time that a transaction has written this much.
const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// An estimate of what SQLite adds to each row.
const ROW_OVERHEAD_BYTES: usize = 32;

pub(super) type Sink<'a> = &'a mut dyn FnMut(Event<'_>) -> Result<()>;

/// The position to which the mirror's rows belong. Everything up to it has been delivered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) database: String,
    #[serde(rename = "incarnation")]
    pub(super) period: CapturePeriod,
    #[serde(serialize_with = "cursor_text", deserialize_with = "parse_cursor")]
    pub(super) cursor: ChangeCursor,
    /// Set while some tables may be incomplete.
    pub(super) gap: Option<Gap>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Gap {
    /// From this batch on, a comparison with the database can close it.
    pub(super) until: u64,
    /// Whether the receiver needs the differences too.
    pub(super) is_shared: bool,
    /// Whether the missing rows predate the webhook, so that the receiver was never sent them.
    pub(super) is_initial: bool,
}

pub(super) struct Mirror {
    connection: Connection,
    directory: PathBuf,
    /// Caches of `texts` for the open transaction.
    names: HashMap<String, i64>,
    layouts: HashMap<Rc<Layout>, i64>,
    written_bytes: u64,
}

impl Mirror {
    pub(super) fn open(directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let connection = Connection::open(directory.join("mirror.db"))?;
        // After a power failure the mirror may be older, which the stored position corrects.
        connection.execute_batch(&format!(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL;
             PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 256;
             PRAGMA journal_size_limit = 2000000;
             CREATE TABLE IF NOT EXISTS state (id INTEGER PRIMARY KEY, json);
             CREATE TABLE IF NOT EXISTS streams (stream INTEGER PRIMARY KEY, batch);
             CREATE TABLE IF NOT EXISTS texts (id INTEGER PRIMARY KEY, text UNIQUE);
             CREATE TABLE IF NOT EXISTS rows {ROW_COLUMNS}"
        ))?;
        Ok(Self {
            connection,
            directory: directory.into(),
            names: HashMap::new(),
            layouts: HashMap::new(),
            written_bytes: 0,
        })
    }

    pub(super) fn state(&self) -> Result<Option<State>> {
        let mut select = self.connection.prepare_cached("SELECT json FROM state")?;
        Ok(select.query_row([], |row| from_json(row, 0)).optional()?)
    }

    pub(super) fn begin(&mut self) -> Result<()> {
        self.roll_back()?;
        self.execute("BEGIN", [])
    }

    pub(super) fn commit(&mut self, state: &State) -> Result<()> {
        self.execute(
            "REPLACE INTO state VALUES (0, ?)",
            [json!(state).to_string()],
        )?;
        self.execute("COMMIT", [])
    }

    /// Discards the open transaction, if there is one.
    pub(super) fn roll_back(&mut self) -> Result<()> {
        self.names.clear();
        self.layouts.clear();
        self.written_bytes = 0;
        if !self.connection.is_autocommit() {
            (self.connection).execute_batch("ROLLBACK; PRAGMA wal_checkpoint(TRUNCATE)")?;
        }
        Ok(())
    }

    /// Forgets all rows.
    pub(super) fn clear(&self) -> Result<()> {
        self.execute("DELETE FROM rows", [])
    }

    /// Records that the receiver knows the cursors up to this one.
    pub(super) fn note_delivered(&self, cursor: ChangeCursor) -> Result<()> {
        let numbers = [cursor.stream, cursor.batch].map(u64::cast_signed);
        self.execute("REPLACE INTO streams VALUES (?, ?)", numbers)
    }

    pub(super) fn was_delivered(&self, cursor: ChangeCursor) -> Result<bool> {
        let select = "SELECT 1 FROM streams WHERE stream = ? AND batch >= ?";
        let numbers = [cursor.stream, cursor.batch].map(u64::cast_signed);
        Ok(self.connection.prepare_cached(select)?.exists(numbers)?)
    }

    /// Applies a change, and passes on the events that do the same to the receiver's copy. Returns
    /// whether those depend on the rows in the mirror.
    pub(super) fn apply(&mut self, change: &Change, sink: Sink<'_>) -> Result<bool> {
        match change {
            Change::Row { table, old, new } => {
                let layout = self.layout_of(table);
                let [old, new] = [old, new].map(|row| Some(Row::new(&layout, row.as_ref()?)));
                // The change has its own copy of each.
                let bytes: usize = old.iter().chain(&new).map(|row| row.json.len()).sum();
                let _memory = Charge::new(Consumer::Webhook, 2 * bytes);
                let event = Event {
                    table: &table.name,
                    old: old.as_ref(),
                    new: new.as_ref(),
                    is_derived: false,
                };
                self.record(event, sink).map(|()| false)
            }
            Change::Schema { table, sql } => {
                let Some(change) = TableChange::parse(sql) else {
                    return Ok(false);
                };
                self.change_table(table, &change, sink)?;
                Ok(change != TableChange::Create)
            }
        }
    }

    fn change_table(&mut self, table: &str, change: &TableChange, sink: Sink<'_>) -> Result<()> {
        let mut added = Vec::new();
        match change {
            TableChange::Rename(name) => self.change_table(name, &TableChange::Create, sink)?,
            TableChange::AddColumn { kind, default, .. } => {
                put_json(&mut added, &default_value(kind, default));
            }
            _ => {}
        }
        let (name, mut key) = (self.name_id(table)?, Vec::new());
        while let Some(row) = self.row_after(name, &key)? {
            key = row.key();
            let mut record = |table, old, new| self.record(derived(table, old, new), sink);
            match change {
                // A new table has rows here only if the event that dropped them has expired.
                TableChange::Create | TableChange::Drop => record(table, Some(&row), None)?,
                TableChange::Rename(name) => {
                    record(table, Some(&row), None)?;
                    record(name, None, Some(&row))?;
                }
                _ => {
                    if let Some(new) = with_columns_changed(&row, change, &added) {
                        self.record(derived(table, Some(&row), Some(&new)), sink)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn record(&mut self, event: Event<'_>, sink: Sink<'_>) -> Result<()> {
        let name = self.name_id(event.table)?;
        if let Some(old) = event.old {
            let delete = "DELETE FROM rows WHERE name = ? AND key = ?";
            self.execute(delete, params![name, old.key()])?;
        }
        if let Some(new) = event.new {
            self.insert("REPLACE INTO rows VALUES (?, ?, ?, ?, ?)", name, new)?;
        }
        sink(event)
    }

    fn insert(&mut self, sql: &str, name: i64, row: &Row) -> Result<()> {
        let (key, layout) = (row.key(), self.layout_id(&row.layout)?);
        self.reserve(2 * key.len() + row.json.len() + ROW_OVERHEAD_BYTES)?;
        self.execute(sql, params![name, key, layout, row.rowid, row.json])
    }

    /// Fails before a large transaction, which the checkpoint writes again, can fill the disk.
    fn reserve(&mut self, bytes: usize) -> io::Result<()> {
        let checks = self.written_bytes / SPACE_CHECK_BYTES;
        self.written_bytes += bytes as u64;
        if self.written_bytes / SPACE_CHECK_BYTES == checks {
            return Ok(());
        }
        if Disk::at(&self.directory)?.free_bytes > 2 * self.written_bytes {
            Ok(())
        } else {
            Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "too little space for the webhook's mirror of the captured tables: free some",
            ))
        }
    }

    fn row_after(&self, name: i64, key: &[u8]) -> Result<Option<Row>> {
        let mut select = self.connection.prepare_cached(
            "SELECT text, row_id, json FROM rows JOIN texts ON id = layout
             WHERE name = ? AND key > ? ORDER BY key LIMIT 1",
        )?;
        let row = select.query_row(params![name, key], |row| read_row(row, 0));
        Ok(row.optional()?.flatten())
    }

    fn layout_of(&self, table: &ChangedTable) -> Rc<Layout> {
        let is_same = |it: &&Rc<Layout>| it.columns == table.columns && it.key == table.key;
        let known = self.layouts.keys().find(is_same).cloned();
        known.unwrap_or_else(|| {
            let (columns, key) = (table.columns.clone(), table.key.clone());
            Rc::new(Layout { columns, key })
        })
    }

    fn name_id(&mut self, name: &str) -> Result<i64> {
        if !self.names.contains_key(name) {
            self.names.insert(name.into(), self.text_id(name)?);
        }
        Ok(self.names[name])
    }

    fn layout_id(&mut self, layout: &Rc<Layout>) -> Result<i64> {
        if let Some(id) = self.layouts.get(layout) {
            return Ok(*id);
        }
        let id = self.text_id(&json!(**layout).to_string())?;
        self.layouts.insert(Rc::clone(layout), id);
        Ok(id)
    }

    fn text_id(&self, text: &str) -> Result<i64> {
        self.execute("INSERT OR IGNORE INTO texts (text) VALUES (?)", [text])?;
        let mut select = (self.connection).prepare_cached("SELECT id FROM texts WHERE text = ?")?;
        Ok(select.query_row([text], |row| row.get(0))?)
    }

    fn execute(&self, sql: &str, parameters: impl rusqlite::Params) -> Result<()> {
        self.connection.prepare_cached(sql)?.execute(parameters)?;
        Ok(())
    }
}

fn derived<'a>(table: &'a str, old: Option<&'a Row>, new: Option<&'a Row>) -> Event<'a> {
    Event {
        table,
        old,
        new,
        is_derived: true,
    }
}

/// Returns `None` if the row stays the same, as it does for a generated column.
fn with_columns_changed(row: &Row, change: &TableChange, added: &[u8]) -> Option<Row> {
    let (mut layout, mut values) = (Layout::clone(&row.layout), row.values());
    let columns = &row.layout.columns;
    let find = |name: &str| columns.iter().position(|it| it.eq_ignore_ascii_case(name));
    match change {
        TableChange::RenameColumn(from, to) => layout.columns[find(from)?].clone_from(to),
        TableChange::DropColumn(name) => {
            let at = find(name).filter(|at| !layout.key.contains(at))?;
            layout.columns.remove(at);
            values.remove(at);
            (layout.key.iter_mut()).for_each(|column| *column -= usize::from(*column > at));
        }
        TableChange::AddColumn { name, .. } if find(name).is_none() => {
            layout.columns.push(name.clone());
            values.push(added);
        }
        _ => return None,
    }
    Some(row.with(layout, &values))
}

/// The value of an added column in existing rows. A scratch database applies the affinity.
fn default_value(kind: &str, default: &str) -> Value {
    // ANY is the type without affinity in a STRICT table.
    let kind = if kind.eq_ignore_ascii_case("ANY") {
        ""
    } else {
        kind
    };
    let value = Connection::open_in_memory().and_then(|scratch| {
        scratch.execute_batch("CREATE TABLE t (a); INSERT INTO t VALUES (0)")?;
        scratch.execute(&format!("ALTER TABLE t ADD b {kind} DEFAULT {default}"), [])?;
        scratch.query_row("SELECT b FROM t", [], |row| row.get(0))
    });
    // Only a table without rows accepts a default that is not constant.
    value.unwrap_or(Value::Null)
}

/// Reads a layout, a rowid and the values from three columns. `None` if the layout is NULL.
fn read_row(row: &rusqlite::Row<'_>, first: usize) -> rusqlite::Result<Option<Row>> {
    if row.get_ref(first)?.data_type() == Type::Null {
        return Ok(None);
    }
    let read = Row {
        layout: Rc::new(from_json(row, first)?),
        rowid: row.get(first + 1)?,
        json: row.get(first + 2)?,
    };
    let count = read.layout.columns.len();
    if read.values().len() == count && read.layout.key.iter().all(|at| *at < count) {
        Ok(Some(read))
    } else {
        Err(rusqlite::Error::InvalidColumnIndex(first))
    }
}

fn from_json<T: DeserializeOwned>(row: &rusqlite::Row<'_>, column: usize) -> rusqlite::Result<T> {
    serde_json::from_str(&row.get::<_, String>(column)?).map_err(|error| {
        rusqlite::Error::FromSqlConversionFailure(column, Type::Text, error.into())
    })
}

fn cursor_text<S: serde::Serializer>(
    cursor: &ChangeCursor,
    output: S,
) -> std::result::Result<S::Ok, S::Error> {
    output.collect_str(cursor)
}

fn parse_cursor<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> std::result::Result<ChangeCursor, D::Error> {
    (String::deserialize(input)?.parse()).map_err(serde::de::Error::custom)
}
