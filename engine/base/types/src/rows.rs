//! Query results: columns, values and batches of rows.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

pub use rusqlite::types::{Value, ValueRef};

/// The meaning of a column's declared type, for client protocols with more types than SQLite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ColumnKind {
    /// Values have the type of their storage class.
    #[default]
    Plain,
    /// Declared `DATETIME`, `DATE` or `TIMESTAMP`.
    DateTime,
    /// Declared `BOOLEAN`.
    Boolean,
}

impl ColumnKind {
    /// Returns the kind for a declared type, matched exactly but ignoring case. An expression has
    /// no declared type.
    pub fn of_declared_type(declared: Option<&str>) -> Self {
        match declared {
            Some(name)
                if ["DATETIME", "DATE", "TIMESTAMP"]
                    .iter()
                    .any(|known| name.eq_ignore_ascii_case(known)) =>
            {
                Self::DateTime
            }
            Some(name) if name.eq_ignore_ascii_case("BOOLEAN") => Self::Boolean,
            _ => Self::Plain,
        }
    }
}

/// One column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The column name, as SQLite reports it.
    pub name: String,
    /// The meaning of its declared type.
    pub kind: ColumnKind,
    /// Its declared type, which is empty for an expression. `None` unless the session has requested
    /// it, as those of the sqlx driver do.
    pub declared_type: Option<String>,
}

/// On the wire and in a stored write result, a declared type follows its name after this.
const TYPE_SEPARATOR: char = '\x1f';

/// The name of a column in those encodings.
pub fn join_declared_type(column: &Column) -> Cow<'_, str> {
    let Some(declared) = &column.declared_type else {
        return Cow::Borrowed(&column.name);
    };
    let declared = declared.replace(TYPE_SEPARATOR, " ");
    Cow::Owned(format!("{}{TYPE_SEPARATOR}{declared}", column.name))
}

/// Reverses [`join_declared_type`]. A name may contain the separator, so call this only for a
/// session that has requested declared types.
pub fn split_declared_types(columns: &[Column]) -> Arc<[Column]> {
    let split = |column: &Column| match column.name.rsplit_once(TYPE_SEPARATOR) {
        Some((name, declared)) => Column {
            name: name.to_owned(),
            kind: column.kind,
            declared_type: Some(declared.to_owned()),
        },
        None => column.clone(),
    };
    columns.iter().map(split).collect()
}

/// A batch of rows. A large result consists of several batches.
#[derive(Clone, Debug, PartialEq)]
pub struct RowBatch {
    /// The columns, the same in each batch of a result.
    pub columns: Arc<[Column]>,
    /// The rows, each with one value per column.
    pub rows: Vec<Vec<Value>>,
    /// Whether this is the last batch.
    pub complete: bool,
}

impl RowBatch {
    /// The size of its values, as limits on results count it.
    #[doc(hidden)]
    pub fn value_bytes(&self) -> usize {
        let bytes = self.rows.iter().flatten().map(|value| match value {
            Value::Text(text) => text.len(),
            Value::Blob(bytes) => bytes.len(),
            Value::Null | Value::Integer(_) | Value::Real(_) => 8,
        });
        bytes.sum()
    }
}

/// Chunks grow to this size, so that no large buffer is ever reallocated.
const CHUNK_BYTES: usize = 256 << 10;
/// A tag and a number of eight bytes.
const HEADER_BYTES_MAX: usize = 9;

// The high half of a value's first byte. The low half is the length of the number that follows.
const NULL: u8 = 0x00;
const INTEGER: u8 = 0x10;
const NEGATIVE_INTEGER: u8 = 0x20;
const REAL: u8 = 0x30;
const TEXT: u8 = 0x40;
const BLOB: u8 = 0x50;
const NUMBER_LENGTH: u8 = 0x0f;

/// A whole result in a compact in-memory form: a small value takes one or two bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedRows {
    /// The columns.
    pub columns: Arc<[Column]>,
    /// Their declared types; empty for an expression.
    pub declared: Vec<String>,
    /// That of the session after a statement that writes; otherwise 0.
    pub last_insert_rowid: i64,
    /// Whether SQLite considers the statement read-only.
    pub is_readonly: bool,
    value_count: u64,
    binary_columns: BTreeSet<usize>,
    chunks: Vec<Vec<u8>>,
}

impl PackedRows {
    /// A result without rows.
    pub fn new(columns: Arc<[Column]>, declared: Vec<String>) -> Self {
        Self {
            columns,
            declared,
            last_insert_rowid: 0,
            is_readonly: false,
            value_count: 0,
            binary_columns: BTreeSet::new(),
            chunks: Vec::new(),
        }
    }

    /// The number of rows.
    pub fn row_count(&self) -> u64 {
        self.value_count / self.columns.len().max(1) as u64
    }

    /// The approximate memory of the result apart from its values.
    pub fn overhead_bytes(&self) -> usize {
        const PER_COLUMN: usize = size_of::<Column>() + 2 * size_of::<String>();
        let columns = self.columns.iter().zip(&self.declared);
        let columns = columns.map(|(column, declared)| column.name.len() + declared.len());
        2 * size_of::<Self>() + columns.map(|bytes| PER_COLUMN + bytes).sum::<usize>()
    }

    /// The memory that [`PackedRows::push`] needs for a value.
    pub fn bytes_of(value: ValueRef<'_>) -> usize {
        let (_, number, content) = split(value);
        1 + length_of(number) + content.len()
    }

    /// Appends the next value. A TEXT that is not UTF-8 becomes a BLOB, which loses nothing.
    pub fn push(&mut self, column: usize, value: ValueRef<'_>) {
        self.value_count += 1;
        let (mut tag, number, content) = split(value);
        if !content.is_ascii() && std::str::from_utf8(content).is_err() {
            tag = BLOB;
            self.binary_columns.insert(column);
        }
        let bytes = HEADER_BYTES_MAX + content.len();
        let chunk = match self.chunks.last_mut() {
            Some(chunk) if chunk.len() + bytes <= CHUNK_BYTES => chunk,
            full => {
                full.into_iter().for_each(Vec::shrink_to_fit);
                self.chunks.push(Vec::with_capacity(bytes));
                let last = self.chunks.len() - 1;
                &mut self.chunks[last]
            }
        };
        let length = length_of(number);
        chunk.push(tag | length as u8);
        // A copy of a fixed size needs no call.
        chunk.extend_from_slice(&number.to_le_bytes());
        chunk.truncate(chunk.len() + length - size_of::<u64>());
        chunk.extend_from_slice(content);
    }

    /// Releases unused capacity, after the last value.
    pub fn finish(&mut self) {
        self.chunks.iter_mut().for_each(Vec::shrink_to_fit);
    }

    /// Whether a column has a value that is not valid UTF-8.
    pub fn is_binary(&self, column: usize) -> bool {
        self.binary_columns.contains(&column)
    }

    /// The approximate memory of [`PackedRows::unpack`].
    pub fn unpacked_bytes(&self) -> usize {
        let content: usize = self.chunks.iter().map(Vec::len).sum();
        let rows = self.row_count() as usize * 2 * size_of::<Vec<Value>>();
        content + rows + self.value_count as usize * size_of::<Value>()
    }

    /// The same rows with a separate allocation for each value.
    pub fn unpack(&self) -> RowBatch {
        let mut values = self.values().map(|value| match value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(value) => Value::Integer(value),
            ValueRef::Real(value) => Value::Real(value),
            ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Blob(blob) => Value::Blob(blob.to_vec()),
        });
        let row = |_| values.by_ref().take(self.columns.len()).collect();
        RowBatch {
            columns: Arc::clone(&self.columns),
            rows: (0..self.row_count()).map(row).collect(),
            complete: true,
        }
    }

    /// All values, row after row. Every TEXT is valid UTF-8.
    pub fn values(&self) -> PackedValues<'_> {
        PackedValues {
            rest: &[],
            chunks: self.chunks.iter(),
        }
    }
}

/// A value as its tag, a number and the bytes after the number.
fn split(value: ValueRef<'_>) -> (u8, u64, &[u8]) {
    match value {
        ValueRef::Null => (NULL, 0, &[]),
        ValueRef::Integer(value) if value < 0 => (NEGATIVE_INTEGER, !value.cast_unsigned(), &[]),
        ValueRef::Integer(value) => (INTEGER, value.cast_unsigned(), &[]),
        // Round numbers end in zero bytes.
        ValueRef::Real(value) => (REAL, value.to_bits().swap_bytes(), &[]),
        ValueRef::Text(text) => (TEXT, text.len() as u64, text),
        ValueRef::Blob(blob) => (BLOB, blob.len() as u64, blob),
    }
}

/// The bytes of a number without its leading zeros.
fn length_of(number: u64) -> usize {
    (u64::BITS - number.leading_zeros()).div_ceil(8) as usize
}

/// The iterator of [`PackedRows::values`].
#[derive(Clone, Debug)]
pub struct PackedValues<'a> {
    rest: &'a [u8],
    chunks: std::slice::Iter<'a, Vec<u8>>,
}

impl<'a> Iterator for PackedValues<'a> {
    type Item = ValueRef<'a>;

    fn next(&mut self) -> Option<ValueRef<'a>> {
        if self.rest.is_empty() {
            self.rest = self.chunks.next()?;
        }
        let first = *self.rest.split_off_first()?;
        let digits = self.rest.split_off(..usize::from(first & NUMBER_LENGTH))?;
        let number = (digits.iter()).rfold(0, |number, digit| number << 8 | u64::from(*digit));
        Some(match first & !NUMBER_LENGTH {
            INTEGER => ValueRef::Integer(number.cast_signed()),
            NEGATIVE_INTEGER => ValueRef::Integer((!number).cast_signed()),
            REAL => ValueRef::Real(f64::from_bits(number.swap_bytes())),
            TEXT => ValueRef::Text(self.rest.split_off(..usize::try_from(number).ok()?)?),
            BLOB => ValueRef::Blob(self.rest.split_off(..usize::try_from(number).ok()?)?),
            _ => ValueRef::Null,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_values_come_back_unchanged_across_chunks() {
        let large = vec![b'x'; CHUNK_BYTES + 1];
        let mut values = vec![
            ValueRef::Null,
            ValueRef::Text(b""),
            ValueRef::Text(&large),
            ValueRef::Blob(b"\xff\0"),
        ];
        for shift in 0..64 {
            for number in [i64::MAX >> shift, i64::MIN >> shift] {
                values.extend([ValueRef::Integer(number), ValueRef::Real(number as f64)]);
            }
            values.push(ValueRef::Blob(&large[..shift * 1_000]));
        }
        let mut rows = PackedRows::new([].into(), Vec::new());
        values.iter().for_each(|value| rows.push(0, *value));
        assert_eq!(rows.values().collect::<Vec<_>>(), values);
        let counted: usize = values.iter().copied().map(PackedRows::bytes_of).sum();
        assert_eq!(rows.chunks.iter().map(Vec::len).sum::<usize>(), counted);
        rows.push(1, ValueRef::Text(b"\xff"));
        assert_eq!(rows.values().last(), Some(ValueRef::Blob(b"\xff")));
        assert!(rows.is_binary(1) && !rows.is_binary(2));
    }
}
