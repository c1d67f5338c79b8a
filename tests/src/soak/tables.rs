//! The rows of a database, or of a copy of it. Each table has the integer key `id`.

use std::collections::BTreeMap;

use ringlite::{Client, ClientError};
use rusqlite::Connection;
use serde_json::{Map, Value};

const NAMES: &str = "SELECT name FROM sqlite_schema WHERE type = 'table' \
    AND name NOT GLOB '_ringlite*' AND name NOT GLOB 'sqlite_*'";

/// Each row as a JSON object, by table and id.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Tables(BTreeMap<(String, u64), Value>);

impl Tables {
    /// The client's open database, which must not change meanwhile.
    pub(super) fn of_cluster(client: &mut Client) -> Result<Self, ClientError> {
        Self::read(|sql| {
            let batch = client.query(sql, &[])?;
            let names = Vec::from_iter(batch.columns.iter().map(|it| it.name.to_string()));
            let rows = batch.rows.into_iter();
            Ok(rows.map(|values| object(&names, values)).collect())
        })
    }

    pub(super) fn of_sqlite(connection: &Connection) -> rusqlite::Result<Self> {
        Self::read(|sql| {
            let mut statement = connection.prepare(sql)?;
            let names = Vec::from_iter(statement.column_names().map(str::to_owned));
            let rows = statement.query_map([], |row| {
                let values = (0..names.len()).map(|column| row.get(column));
                Ok(object(&names, values.collect::<Result<_, _>>()?))
            });
            rows?.collect()
        })
    }

    fn read<E>(mut query: impl FnMut(&str) -> Result<Vec<Value>, E>) -> Result<Self, E> {
        let mut tables = Self::default();
        for table in query(NAMES)? {
            let name = table["name"].as_str().unwrap_or_default();
            for row in query(&format!("SELECT * FROM {name}"))? {
                tables.insert(name, row);
            }
        }
        Ok(tables)
    }

    pub(super) fn insert(&mut self, table: &str, row: Value) {
        self.0.insert(key(table, &row), row);
    }

    pub(super) fn remove(&mut self, table: &str, row: &Value) {
        self.0.remove(&key(table, row));
    }

    pub(super) fn remove_table(&mut self, table: &str) {
        self.0.retain(|(name, _), _| name != table);
    }

    /// In the order of their ids.
    pub(super) fn rows(&self, table: &str) -> impl Iterator<Item = (u64, &Value)> + use<'_> {
        let range = (table.to_owned(), 0)..=(table.to_owned(), u64::MAX);
        self.0.range(range).map(|((_, id), row)| (*id, row))
    }

    /// Describes the first row in which `copy` differs.
    pub(super) fn compare(&self, copy: &Self) -> Result<(), String> {
        let mut keys = self.0.keys().chain(copy.0.keys());
        let Some(key) = keys.find(|key| self.0.get(key) != copy.0.get(key)) else {
            return Ok(());
        };
        let row = |tables: &Self| tables.0.get(key).unwrap_or(&Value::Null).to_string();
        let (wanted, found) = (row(self), row(copy));
        Err(format!("{key:?} is {found:.100} instead of {wanted:.100}"))
    }
}

fn key(table: &str, row: &Value) -> (String, u64) {
    (table.to_owned(), row["id"].as_u64().unwrap_or(u64::MAX))
}

fn object(names: &[String], values: Vec<ringlite::Value>) -> Value {
    let values = values.into_iter().map(|value| match value {
        ringlite::Value::Null => Value::Null,
        ringlite::Value::Integer(integer) => integer.into(),
        ringlite::Value::Text(text) => text.into(),
        other => format!("{other:?}").into(),
    });
    Map::from_iter(names.iter().cloned().zip(values)).into()
}
