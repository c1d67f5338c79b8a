//! Batches as JSON, in which every value keeps its type.

use std::io::Write as _;

use data_encoding::BASE64;
use ringlite_replica::rows::Value;

use super::{Change, ChangeBatch, ChangedRow, ChangedTable};

impl ChangeBatch {
    /// The batch as one line of JSON, in the format of `GET /db/changes`.
    pub fn to_json(&self) -> String {
        let out = &mut Vec::new();
        out.extend(b"{\"cursor\":");
        put_json(out, &self.cursor.map(|cursor| cursor.to_string()));
        let (transaction, time, last) = (self.transaction, self.time_ms(), self.is_last);
        // Writing to a vector cannot fail.
        let _ = write!(
            out,
            r#","transaction":{transaction},"time":{time},"last":{last}"#
        );
        out.extend(b",\"changes\":[");
        for (index, change) in self.changes.iter().enumerate() {
            out.extend((index > 0).then_some(b','));
            put_change(out, change);
        }
        out.extend(b"]}");
        String::from_utf8(std::mem::take(out)).expect("JSON is UTF-8")
    }
}

fn put_change(out: &mut Vec<u8>, change: &Change) {
    out.extend(b"{\"op\":");
    put_json(out, change.operation());
    out.extend(b",\"table\":");
    match change {
        Change::Schema { table, sql } => {
            put_json(out, table);
            out.extend(b",\"sql\":");
            put_json(out, sql);
        }
        Change::Row { table, old, new } => {
            put_json(out, &table.name);
            out.extend(b",\"rowid\":");
            put_json(
                out,
                &new.as_ref().or(old.as_ref()).and_then(|row| row.rowid),
            );
            out.extend(b",\"key\":");
            put_key(out, table, old.as_ref().or(new.as_ref()));
            for (name, row) in [(b",\"old\":", old), (b",\"new\":", new)] {
                out.extend(name);
                match row {
                    Some(row) => put_object(out, table.columns.iter().zip(&row.values)),
                    None => out.extend(b"null"),
                }
            }
        }
    }
    out.push(b'}');
}

fn put_key(out: &mut Vec<u8>, table: &ChangedTable, row: Option<&ChangedRow>) {
    // SQLite allows NULL in the primary key of a rowid table, also in several rows.
    let is_unique = |row: &ChangedRow| table.key.iter().all(|at| row.values[*at] != Value::Null);
    match row {
        Some(row) if !table.key.is_empty() && is_unique(row) => {
            let field = |column: &usize| (&table.columns[*column], &row.values[*column]);
            put_object(out, table.key.iter().map(field));
        }
        _ => put_json(
            out,
            &serde_json::json!({"rowid": row.and_then(|it| it.rowid)}),
        ),
    }
}

fn put_object<'a>(out: &mut Vec<u8>, fields: impl Iterator<Item = (&'a String, &'a Value)>) {
    out.push(b'{');
    for (index, (name, value)) in fields.enumerate() {
        out.extend((index > 0).then_some(b','));
        put_json(out, name);
        out.push(b':');
        put_value(out, value);
    }
    out.push(b'}');
}

/// Appends a value. A REAL has a point or an exponent, and a BLOB is `{"base64": "..."}`.
pub fn put_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Null => out.extend(b"null"),
        Value::Integer(integer) => put_json(out, integer),
        Value::Real(f64::INFINITY) => out.extend(b"9e999"),
        Value::Real(f64::NEG_INFINITY) => out.extend(b"-9e999"),
        Value::Real(real) => put_json(out, real),
        Value::Text(text) => put_json(out, text),
        Value::Blob(blob) => put_json(out, &serde_json::json!({"base64": BASE64.encode(blob)})),
    }
}

fn put_json(out: &mut Vec<u8>, value: &(impl serde::Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("writing to a vector cannot fail");
}
