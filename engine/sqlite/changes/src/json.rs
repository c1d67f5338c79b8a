//! Batches as JSON, in which every value keeps its type.

use std::io::Write as _;

use data_encoding::BASE64;
use futures_lite::future::block_on;
use ringlite_types::Value;

use super::{Change, ChangeBatch, ChangedRow, ChangedTable};

/// Long values are encoded in chunks. Base64 needs a multiple of three.
const CHUNK_BYTES: usize = 3 << 12;

impl ChangeBatch {
    /// The batch as one line of JSON, in the format of `GET /db/changes`.
    pub fn to_json(&self) -> String {
        let mut out = Vec::new();
        block_on(self.write_json(&mut out, async |_| Some(())));
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    /// Appends [`ChangeBatch::to_json`] in small steps. After each, `flush` may take the output, or
    /// return `None` to stop.
    #[doc(hidden)]
    pub async fn write_json(
        &self,
        out: &mut Vec<u8>,
        flush: impl AsyncFnMut(&mut Vec<u8>) -> Option<()>,
    ) -> Option<()> {
        out.extend(b"{\"cursor\":");
        put_json(out, &self.cursor.map(|cursor| cursor.to_string()));
        if let Some(original) = self.original_cursor.filter(|it| Some(*it) != self.cursor) {
            out.extend(b",\"original_cursor\":");
            put_json(out, &original.to_string());
        }
        let (transaction, time, last) = (self.transaction, self.time_ms(), self.is_last);
        // Writing to a vector cannot fail.
        let _ = write!(
            out,
            r#","transaction":{transaction},"time":{time},"last":{last},"changes":["#
        );
        let mut writer = Writer { out, flush };
        for (index, change) in self.changes.iter().enumerate() {
            writer.out.extend((index > 0).then_some(b','));
            writer.change(change).await?;
        }
        writer.out.extend(b"]}");
        Some(())
    }
}

struct Writer<'a, F> {
    out: &'a mut Vec<u8>,
    flush: F,
}

impl<F: AsyncFnMut(&mut Vec<u8>) -> Option<()>> Writer<'_, F> {
    async fn change(&mut self, change: &Change) -> Option<()> {
        self.out.extend(b"{\"op\":");
        put_json(self.out, change.operation());
        self.out.extend(b",\"table\":");
        match change {
            Change::Schema { table, sql } => {
                put_json(self.out, table);
                self.out.extend(b",\"sql\":");
                self.long_text(sql).await?;
            }
            Change::Row { table, old, new } => {
                put_json(self.out, &table.name);
                self.out.extend(b",\"rowid\":");
                let rowid = new.as_ref().or(old.as_ref()).and_then(|row| row.rowid);
                put_json(self.out, &rowid);
                self.out.extend(b",\"key\":");
                self.key(table, old.as_ref().or(new.as_ref())).await?;
                for (name, row) in [(b",\"old\":", old), (b",\"new\":", new)] {
                    self.out.extend(name);
                    match row {
                        Some(row) => self.object(table.columns.iter().zip(&row.values)).await?,
                        None => self.out.extend(b"null"),
                    }
                }
            }
        }
        self.out.push(b'}');
        Some(())
    }

    async fn key(&mut self, table: &ChangedTable, row: Option<&ChangedRow>) -> Option<()> {
        // SQLite allows NULL in the primary key of a rowid table, also in several rows.
        let is_unique =
            |row: &ChangedRow| table.key.iter().all(|at| row.values[*at] != Value::Null);
        match row {
            Some(row) if !table.key.is_empty() && is_unique(row) => {
                let field = |column: &usize| (&table.columns[*column], &row.values[*column]);
                self.object(table.key.iter().map(field)).await
            }
            _ => {
                let rowid = row.and_then(|it| it.rowid);
                put_json(self.out, &serde_json::json!({"rowid": rowid}));
                Some(())
            }
        }
    }

    async fn object(&mut self, fields: impl Iterator<Item = (&String, &Value)>) -> Option<()> {
        self.out.push(b'{');
        for (index, (name, value)) in fields.enumerate() {
            self.out.extend((index > 0).then_some(b','));
            put_json(self.out, name);
            self.out.push(b':');
            match value {
                Value::Text(text) if text.len() > CHUNK_BYTES => self.long_text(text).await?,
                Value::Blob(blob) if blob.len() > CHUNK_BYTES => self.long_blob(blob).await?,
                value => put_value(self.out, value),
            }
            (self.flush)(self.out).await?;
        }
        self.out.push(b'}');
        Some(())
    }

    async fn long_text(&mut self, mut text: &str) -> Option<()> {
        self.out.push(b'"');
        while !text.is_empty() {
            let (chunk, rest) = text.split_at(text.floor_char_boundary(CHUNK_BYTES));
            let mut quoted = Vec::new();
            put_json(&mut quoted, chunk);
            self.out.extend_from_slice(&quoted[1..quoted.len() - 1]);
            (self.flush)(self.out).await?;
            text = rest;
        }
        self.out.push(b'"');
        Some(())
    }

    async fn long_blob(&mut self, blob: &[u8]) -> Option<()> {
        self.out.extend(b"{\"base64\":\"");
        for chunk in blob.chunks(CHUNK_BYTES) {
            self.out.extend_from_slice(BASE64.encode(chunk).as_bytes());
            (self.flush)(self.out).await?;
        }
        self.out.extend(b"\"}");
        Some(())
    }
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
