//! The encoding of a batch's changes, as `docs/FORMAT.md` specifies it.

use std::ops::Range;
use std::sync::Arc;

use ringlite_types::Value;
use ringlite_types::varint::{put_number, take_number};
use rusqlite::types::ValueRef;
use xxhash_rust::xxh3::xxh3_64;

use super::{Change, ChangedRow, ChangedTable};

/// The kinds of records. Rows belong to the last `TABLE` or `LAYOUT` before them.
const TABLE: u8 = 1;
const INSERT: u8 = 2;
const UPDATE: u8 = 3;
const DELETE: u8 = 4;
const SCHEMA: u8 = 5;
const LAYOUT: u8 = 6;

/// The ids of the reserved table's rows that hold a `TABLE` record for several batches.
pub const LAYOUT_IDS: Range<i64> = -(1 << 61)..-(1 << 60);

/// The types of values.
const NULL: u8 = 0;
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;
/// In the new row of an update: the value of the old row.
const UNCHANGED: u8 = 5;

/// A rowid, if the table has one, and a value for each column.
pub type RowRef<'a> = (Option<i64>, &'a [ValueRef<'a>]);

/// Appends the record that describes a table.
pub fn put_table(out: &mut Vec<u8>, table: &ChangedTable) {
    out.extend([TABLE, u8::from(table.has_rowid)]);
    put_bytes(out, table.name.as_bytes());
    put_number(out, table.columns.len() as u64);
    (table.columns.iter()).for_each(|column| put_bytes(out, column.as_bytes()));
    put_number(out, table.key.len() as u64);
    (table.key.iter()).for_each(|column| put_number(out, *column as u64));
}

/// Replaces the record of [`put_table`] from `start` on with a reference, and returns its id.
pub(crate) fn replace_table(out: &mut Vec<u8>, start: usize) -> i64 {
    let id = LAYOUT_IDS.start + (xxh3_64(&out[start..]) >> 4).cast_signed();
    out.truncate(start);
    out.push(LAYOUT);
    out.extend(id.to_le_bytes());
    id
}

/// Appends the record of a schema change.
pub(crate) fn put_schema(out: &mut Vec<u8>, table: &str, sql: &str) {
    out.push(SCHEMA);
    put_bytes(out, table.as_bytes());
    put_bytes(out, sql.as_bytes());
}

/// Appends the record of a row change. At least one of the rows must be given.
pub(crate) fn put_rows(out: &mut Vec<u8>, old: Option<RowRef<'_>>, new: Option<RowRef<'_>>) {
    out.push(match (old, new) {
        (None, _) => INSERT,
        (_, None) => DELETE,
        _ => UPDATE,
    });
    let mut before: &[ValueRef<'_>] = &[];
    for (rowid, values) in old.into_iter().chain(new) {
        rowid.into_iter().for_each(|rowid| put_signed(out, rowid));
        for (column, value) in values.iter().enumerate() {
            match before.get(column) {
                // Equal REALs may differ in the sign of zero.
                Some(old) if old == value && !matches!(old, ValueRef::Real(_)) => {
                    out.push(UNCHANGED);
                }
                _ => put_value(out, *value),
            }
        }
        before = values;
    }
}

fn put_value(out: &mut Vec<u8>, value: ValueRef<'_>) {
    match value {
        ValueRef::Null => out.push(NULL),
        ValueRef::Integer(integer) => {
            out.push(INTEGER);
            put_signed(out, integer);
        }
        ValueRef::Real(real) => {
            out.push(REAL);
            out.extend(real.to_le_bytes());
        }
        ValueRef::Text(bytes) => {
            out.push(TEXT);
            put_bytes(out, bytes);
        }
        ValueRef::Blob(bytes) => {
            out.push(BLOB);
            put_bytes(out, bytes);
        }
    }
}

fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_number(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Decodes the record that describes a table.
pub fn decode_table(bytes: &[u8]) -> Option<ChangedTable> {
    take_table(&mut bytes.strip_prefix(&[TABLE])?)
}

/// Decodes a batch. Returns `None` if the bytes are malformed, or if `layout` does not find a table
/// to which they refer.
pub fn decode(
    mut bytes: &[u8],
    mut layout: impl FnMut(i64) -> Option<Arc<ChangedTable>>,
) -> Option<Vec<Change>> {
    let (from, mut changes, mut current) = (&mut bytes, Vec::new(), None);
    while let Some(&kind) = from.split_off_first() {
        match kind {
            TABLE => current = Some(Arc::new(take_table(from)?)),
            LAYOUT => {
                let id = i64::from_le_bytes(from.split_off(..8)?.try_into().ok()?);
                current = Some(layout(id)?);
            }
            SCHEMA => changes.push(Change::Schema {
                table: take_text(from)?,
                sql: take_text(from)?,
            }),
            INSERT | UPDATE | DELETE => {
                let table = Arc::clone(current.as_ref()?);
                let first = take_row(from, &table, &[])?;
                let (old, new) = match kind {
                    INSERT => (None, Some(first)),
                    DELETE => (Some(first), None),
                    _ => {
                        let new = take_row(from, &table, &first.values)?;
                        (Some(first), Some(new))
                    }
                };
                changes.push(Change::Row { table, old, new });
            }
            _ => return None,
        }
    }
    Some(changes)
}

fn take_table(from: &mut &[u8]) -> Option<ChangedTable> {
    let has_rowid = *from.split_off_first()? != 0;
    let name = take_text(from)?;
    let columns = (0..take_number::<u16>(from)?).map(|_| take_text(from));
    let columns: Vec<_> = columns.collect::<Option<_>>()?;
    let key = (0..take_number::<u16>(from)?).map(|_| take_number(from));
    let key = key.map(|column| column.filter(|column| *column < columns.len()));
    Some(ChangedTable {
        key: key.collect::<Option<_>>()?,
        name,
        columns,
        has_rowid,
    })
}

fn take_row(from: &mut &[u8], table: &ChangedTable, before: &[Value]) -> Option<ChangedRow> {
    let rowid = if table.has_rowid {
        Some(take_signed(from)?)
    } else {
        None
    };
    let values = (0..table.columns.len()).map(|column| {
        Some(match *from.split_off_first()? {
            NULL => Value::Null,
            INTEGER => Value::Integer(take_signed(from)?),
            REAL => Value::Real(f64::from_le_bytes(from.split_off(..8)?.try_into().ok()?)),
            // Invalid UTF-8 becomes a BLOB, as in the result of a query.
            TEXT => String::from_utf8(take_bytes(from)?.to_vec())
                .map_or_else(|error| Value::Blob(error.into_bytes()), Value::Text),
            BLOB => Value::Blob(take_bytes(from)?.to_vec()),
            UNCHANGED => before.get(column)?.clone(),
            _ => return None,
        })
    });
    let values = values.collect::<Option<_>>()?;
    Some(ChangedRow { rowid, values })
}

fn take_signed(from: &mut &[u8]) -> Option<i64> {
    let number: u64 = take_number(from)?;
    Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
}

fn take_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length: usize = take_number(from)?;
    from.split_off(..length)
}

fn take_text(from: &mut &[u8]) -> Option<String> {
    Some(String::from_utf8_lossy(take_bytes(from)?).into_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn table(columns: usize, has_rowid: bool) -> ChangedTable {
        ChangedTable {
            name: "t".into(),
            columns: (0..columns).map(|column| format!("c{column}")).collect(),
            key: vec![0],
            has_rowid,
        }
    }

    fn encode(table: &ChangedTable, old: Option<&ChangedRow>, new: Option<&ChangedRow>) -> Vec<u8> {
        let rows = [old, new].map(|row| {
            row.map(|row| {
                (
                    row.rowid,
                    Vec::from_iter(row.values.iter().map(ValueRef::from)),
                )
            })
        });
        let [old, new] = rows
            .each_ref()
            .map(|row| row.as_ref().map(|row| (row.0, &row.1[..])));
        let mut bytes = Vec::new();
        put_table(&mut bytes, table);
        put_rows(&mut bytes, old, new);
        bytes
    }

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let row = |rowid, last| ChangedRow {
            rowid: Some(rowid),
            values: vec![Value::Text("a".into()), last],
        };
        let (old, new) = (row(-1, Value::Real(2.0)), row(64, Value::Blob(vec![9])));
        let mut bytes = encode(&table(2, true), Some(&old), Some(&new));
        put_schema(&mut bytes, "t", "x");
        let table = b"\x01\x01\x01t\x02\x02c0\x02c1\x01\x00";
        let update = b"\x03\x01\x03\x01a\x02\0\0\0\0\0\0\0\x40\x80\x01\x05\x04\x01\x09";
        assert_eq!(bytes, [&table[..], update, b"\x05\x01t\x01x"].concat());
    }

    fn value() -> impl Strategy<Value = Value> {
        prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::Integer),
            prop::num::f64::NORMAL.prop_map(Value::Real),
            "[a\0é]{0,2}".prop_map(Value::Text),
            prop::collection::vec(any::<u8>(), 0..200).prop_map(Value::Blob),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..Default::default() })]

        #[test]
        fn rows_are_read_back(
            values in prop::collection::vec((value(), value()), 1..6),
            rowids: Option<(i64, i64)>,
            kind in 0..3,
        ) {
            let table = table(values.len(), rowids.is_some());
            let ((old, new), rowids) = (values.into_iter().unzip(), rowids.unzip());
            let old = (kind != 0).then_some(ChangedRow { rowid: rowids.0, values: old });
            let new = (kind != 1).then_some(ChangedRow { rowid: rowids.1, values: new });
            let bytes = encode(&table, old.as_ref(), new.as_ref());
            prop_assert_eq!(decode(&bytes[..bytes.len() - 1], |_| None), None);
            let table = Arc::new(table);
            let changes = vec![Change::Row { table, old, new }];
            prop_assert_eq!(decode(&bytes, |_| None), Some(changes));
        }
    }
}
