//! The body of a webhook request, in rqlite's format.

use std::io::{self, Seek as _, Write as _};
use std::path::Path;

use data_encoding::BASE64;
use ringlite_node::changes::{Change, ChangeBatch, ChangedRow, ChangedTable, put_value};
use ringlite_replica::rows::Value;
use serde_json::json;
use tempfile::SpooledTempFile;

/// A commit is never split, so a larger body goes to a file.
const MEMORY_BYTES_MAX: usize = 1 << 20;

pub(super) struct Payload {
    body: SpooledTempFile,
    commits: usize,
    /// Whether the last commit lacks further batches.
    is_open: bool,
}

impl Payload {
    pub(super) fn new(
        node_id: u64,
        service_id: Option<&str>,
        temporary_directory: &Path,
    ) -> io::Result<Self> {
        let mut body = tempfile::spooled_tempfile_in(MEMORY_BYTES_MAX, temporary_directory);
        let service = service_id.map(|id| format!(r#""service_id":{},"#, json!(id)));
        write!(
            body,
            r#"{{{}"node_id":"{node_id}","payload":["#,
            service.unwrap_or_default()
        )?;
        Ok(Self {
            body,
            commits: 0,
            is_open: false,
        })
    }

    pub(super) fn commits(&self) -> usize {
        self.commits
    }

    /// rqlite has no events for schema changes, so a commit with nothing else is omitted.
    pub(super) fn add(&mut self, batch: &ChangeBatch) -> io::Result<()> {
        let mut out = Vec::new();
        for change in &batch.changes {
            let Change::Row { table, old, new } = change else {
                continue;
            };
            out.extend((self.commits > 0).then_some(b','));
            if !std::mem::replace(&mut self.is_open, true) {
                let (index, time) = (batch.transaction, batch.time_ms());
                write!(
                    out,
                    r#"{{"index":{index},"commit_timestamp":{time},"events":["#
                )?;
                self.commits += 1;
            }
            let operation = change.operation().to_uppercase();
            write!(out, r#"{{"op":"{operation}","table":{}"#, json!(table.name))?;
            for (row, names) in [
                (old, ("old_row_id", "before")),
                (new, ("new_row_id", "after")),
            ] {
                row.iter()
                    .try_for_each(|row| put_row(&mut out, table, row, names))?;
            }
            out.push(b'}');
        }
        if batch.is_last && std::mem::take(&mut self.is_open) {
            // Unlike the index, it identifies a transaction also after a restore.
            write!(
                out,
                r#"],"cursor":{}}}"#,
                json!(batch.original_cursor.map(|it| it.to_string()))
            )?;
        }
        self.body.write_all(&out)
    }

    /// The body and its length.
    pub(super) fn finish(mut self) -> io::Result<(SpooledTempFile, u64)> {
        self.body.write_all(b"]}")?;
        let bytes = self.body.stream_position()?;
        Ok((self.body, bytes))
    }
}

fn put_row(
    out: &mut Vec<u8>,
    table: &ChangedTable,
    row: &ChangedRow,
    (id, values): (&str, &str),
) -> io::Result<()> {
    if let Some(rowid) = row.rowid.filter(|rowid| *rowid != 0) {
        write!(out, r#","{id}":{rowid}"#)?;
    }
    write!(out, r#","{values}":{{"#)?;
    for (index, (column, value)) in table.columns.iter().zip(&row.values).enumerate() {
        out.extend((index > 0).then_some(b','));
        write!(out, "{}:", json!(column))?;
        match value {
            Value::Blob(blob) => write!(out, r#""{}""#, BASE64.encode(blob))?,
            // Go writes 2.0 as 2, so a receiver may decode it as an integer.
            Value::Real(real) if real.fract() == 0.0 && real.abs() < 1e21 => write!(out, "{real}")?,
            value => put_value(out, value),
        }
    }
    out.write_all(b"}")
}
