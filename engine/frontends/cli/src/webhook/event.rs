//! Rows and events, in rqlite's JSON.

use std::io::{self, BufRead, Write};
use std::rc::Rc;

use data_encoding::BASE64;
use ringlite_changes::{ChangedRow, put_value};
use ringlite_types::Value;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Separates the values of a row. JSON escapes it within strings.
const SEPARATOR: u8 = b'\n';

/// The columns of a row.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) columns: Vec<String>,
    /// The primary key, as indexes into `columns`.
    pub(super) key: Vec<usize>,
}

/// A row as the receiver sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) layout: Rc<Layout>,
    pub(super) rowid: Option<i64>,
    /// The JSON of each value.
    pub(super) json: Vec<u8>,
}

/// An INSERT has only `new`, a DELETE only `old`, and an UPDATE both.
#[derive(Clone, Copy)]
pub(super) struct Event<'a> {
    pub(super) table: &'a str,
    pub(super) old: Option<&'a Row>,
    pub(super) new: Option<&'a Row>,
    /// Whether it stands for a schema change or a resynchronisation, and not for a captured row.
    pub(super) is_derived: bool,
}

pub(super) fn put_json(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Blob(blob) => {
            let (start, bytes) = (out.len() + 1, BASE64.encode_len(blob.len()));
            out.reserve(bytes + 2);
            out.push(b'"');
            out.resize(start + bytes, 0);
            BASE64.encode_mut(blob, &mut out[start..]);
            out.push(b'"');
        }
        // Go writes 2.0 as 2, so a receiver may decode it as an integer.
        Value::Real(real) if real.fract() == 0.0 && real.abs() < 1e21 => {
            out.extend(real.to_string().as_bytes());
        }
        value => put_value(out, value),
    }
}

impl Row {
    pub(super) fn new(layout: &Rc<Layout>, row: &ChangedRow) -> Self {
        let mut json = Vec::new();
        for (index, value) in row.values.iter().enumerate() {
            json.extend((index > 0).then_some(SEPARATOR));
            put_json(&mut json, value);
        }
        Self {
            layout: Rc::clone(layout),
            rowid: row.rowid,
            json,
        }
    }

    /// The same row with other columns.
    pub(super) fn with(&self, layout: Layout, values: &[&[u8]]) -> Self {
        Self {
            layout: Rc::new(layout),
            rowid: self.rowid,
            json: values.join(&SEPARATOR),
        }
    }

    pub(super) fn values(&self) -> Vec<&[u8]> {
        let ends = memchr::memchr_iter(SEPARATOR, &self.json).chain([self.json.len()]);
        let mut start = 0;
        Vec::from_iter(ends.map(|end| &self.json[std::mem::replace(&mut start, end + 1)..end]))
    }

    /// The columns and values of the primary key. There are none if the rowid identifies the row,
    /// which it also does if the key contains NULL.
    fn key_fields(&self) -> Vec<(&String, &[u8])> {
        let (values, Layout { columns, key }) = (self.values(), &*self.layout);
        let fields = Vec::from_iter(key.iter().map(|at| (&columns[*at], values[*at])));
        if fields.iter().any(|(_, value)| *value == b"null") {
            Vec::new()
        } else {
            fields
        }
    }

    /// Identifies it within its table. Positive integers sort by their value.
    pub(super) fn key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        for (_, value) in self.key_fields() {
            key.push(u8::try_from(value.len()).unwrap_or(u8::MAX));
            key.extend(value);
            key.push(SEPARATOR);
        }
        if key.is_empty() {
            key.push(0);
            key.extend(self.rowid.unwrap_or(0).to_be_bytes());
        }
        key
    }
}

impl Event<'_> {
    /// Appends one line with three parts, which tabs separate: the fields that name the event, the
    /// key, and the fields with the rows.
    pub(super) fn put_line(&self, out: &mut impl Write) -> io::Result<()> {
        let operation = match (self.old, self.new) {
            (None, _) => "INSERT",
            (_, None) => "DELETE",
            _ => "UPDATE",
        };
        write!(out, r#""op":"{operation}","table":{}"#, json!(self.table))?;
        for (name, row) in [("old_row_id", self.old), ("new_row_id", self.new)] {
            if let Some(rowid) = row.and_then(|row| row.rowid).filter(|rowid| *rowid != 0) {
                write!(out, r#","{name}":{rowid}"#)?;
            }
        }
        out.write_all(b"\t")?;
        let key = self.old.or(self.new).map(Row::key_fields);
        put_object(out, key.into_iter().flatten())?;
        out.write_all(b"\t")?;
        for (name, row) in [("before", self.old), ("after", self.new)] {
            if let Some(row) = row {
                write!(out, r#","{name}":"#)?;
                put_object(out, row.layout.columns.iter().zip(row.values()))?;
            }
        }
        out.write_all(b"\n")
    }
}

/// Copies the next part of a line without its `end`, in pieces, since it may hold large rows.
fn copy_part(line: &mut impl BufRead, end: u8, out: &mut impl Write) -> io::Result<()> {
    loop {
        let buffer = line.fill_buf()?;
        let found = memchr::memchr(end, buffer);
        if buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let bytes = found.unwrap_or(buffer.len());
        out.write_all(&buffer[..bytes])?;
        line.consume(bytes + usize::from(found.is_some()));
        if found.is_some() {
            return Ok(());
        }
    }
}

/// Reads a line from [`Event::put_line`], and writes its event.
pub(super) fn put_event(out: &mut impl Write, line: &mut impl BufRead) -> io::Result<()> {
    out.write_all(b"{")?;
    copy_part(line, b'\t', out)?;
    copy_part(line, b'\t', &mut io::sink())?;
    copy_part(line, b'\n', out)?;
    out.write_all(b"}")
}

/// Writes it with an error and its key instead of its rows.
pub(super) fn put_without_rows(out: &mut impl Write, line: &mut impl BufRead) -> io::Result<()> {
    out.write_all(b"{")?;
    copy_part(line, b'\t', out)?;
    out.write_all(br#","key":"#)?;
    copy_part(line, b'\t', out)?;
    copy_part(line, b'\n', &mut io::sink())?;
    out.write_all(br#","error":"the receiver has rejected this row as too large"}"#)
}

fn put_object<'a>(
    out: &mut impl Write,
    fields: impl Iterator<Item = (&'a String, &'a [u8])>,
) -> io::Result<()> {
    out.write_all(b"{")?;
    for (index, (column, value)) in fields.enumerate() {
        out.write_all(if index > 0 { b"," } else { b"" })?;
        serde_json::to_writer(&mut *out, column)?;
        out.write_all(b":")?;
        out.write_all(value)?;
    }
    out.write_all(b"}")
}
