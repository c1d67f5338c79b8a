//! The queries of a consumer in the reserved table.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use ringlite_changes::epochs::Cursors;
use ringlite_changes::tables::{Queries, malformed};
use ringlite_changes::{Change, ChangeBatch, ChangeCursor, ChangedTable, TABLE, codec};
use ringlite_sql::direct::Direct;
use ringlite_types::{Error, Result, Value};

/// A larger batch is read alone, and only once there is memory for it.
const SMALL_BYTES_MAX: u64 = 256 << 10;

/// A read transaction in a database with a stream.
pub(super) struct Reading<'a>(pub(super) &'a Direct);

impl Queries for Reading<'_> {
    fn for_each(
        &self,
        sql: &str,
        parameters: &[Value],
        each: &mut dyn FnMut(Vec<Value>) -> Result<()>,
    ) -> Result<()> {
        let mut rows = self.0.query(sql, |_| Ok(parameters.to_vec()))?;
        while let Some(row) = rows.next_row()? {
            each(row)?;
        }
        Ok(())
    }
}

impl Reading<'_> {
    /// The first batch that a query finds.
    fn find(&self, clauses: &str) -> Result<Option<u64>> {
        let rows = self.rows(&format!(
            "SELECT id FROM {TABLE} WHERE id > 0 {clauses} LIMIT 1"
        ))?;
        Ok(rows.concat().first().and_then(unsigned))
    }

    fn last(&self) -> Result<u64> {
        Ok(self.find("ORDER BY id DESC")?.unwrap_or(0))
    }

    /// The cursor after the newest batch.
    pub(super) fn end(&self, origin: ChangeCursor) -> Result<ChangeCursor> {
        Cursors::new(self, origin).at(self.last()?)
    }

    /// The cursor before the oldest transaction that is retained as a whole.
    pub(super) fn oldest(&self, origin: ChangeCursor) -> Result<ChangeCursor> {
        match self.find("AND first_id IS NULL ORDER BY id")? {
            Some(first) => Cursors::new(self, origin).at(first - 1),
            None => self.end(origin),
        }
    }

    /// Returns the cursor if the stream can continue from it.
    pub(super) fn check(&self, cursor: ChangeCursor, origin: ChangeCursor) -> Result<ChangeCursor> {
        if (self.find("ORDER BY id")?).is_some_and(|first| first > cursor.batch + 1) {
            return Err(not_retained());
        }
        if cursor.batch <= self.last()? && Cursors::new(self, origin).at(cursor.batch)? == cursor {
            Ok(cursor)
        } else {
            Err(foreign_cursor())
        }
    }

    /// The batches after one, until they have `bytes_min`. `admit` gets the size of a large one.
    pub(super) fn batches(
        &self,
        origin: ChangeCursor,
        after: u64,
        bytes_min: usize,
        mut admit: impl FnMut(u64) -> Result<()>,
    ) -> Result<Vec<ChangeBatch>> {
        let select = format!(
            "SELECT id, coalesce(first_id, id), is_last, time, length(data), \
             CASE WHEN length(data) <= {SMALL_BYTES_MAX} THEN data END \
             FROM {TABLE} WHERE id > ? ORDER BY id"
        );
        let start = Value::Integer(after.cast_signed());
        let mut rows = self.0.query(&select, |_| Ok(vec![start]))?;
        let (mut cursors, mut layouts) = (Cursors::new(self, origin), HashMap::new());
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_min
            && let Some(mut row) = rows.next_row()?
        {
            let numbers = [0, 1, 2, 3, 4].map(|column| unsigned(&row[column]));
            let [Some(id), Some(first), Some(is_last), Some(ms), Some(size)] = numbers else {
                return Err(malformed());
            };
            if id != after + 1 + batches.len() as u64 {
                return Err(not_retained());
            }
            let is_large = size > SMALL_BYTES_MAX;
            let data = match row.pop() {
                Some(Value::Blob(data)) => data,
                _ if is_large && !batches.is_empty() => break,
                _ => admit(size).and_then(|()| self.data(id.cast_signed()))?,
            };
            bytes = if is_large {
                usize::MAX
            } else {
                bytes + data.len()
            };
            let time = UNIX_EPOCH + Duration::from_millis(ms);
            let (cursor, changes) = (cursors.at(id)?, self.decode(&data, &mut layouts)?);
            let mut batch = ChangeBatch::new(Some(cursor), first, time, is_last != 0, changes);
            batch.original_cursor = Some(cursors.original(id)?);
            batches.push(batch);
        }
        Ok(batches)
    }

    fn data(&self, id: i64) -> Result<Vec<u8>> {
        let select = format!("SELECT data FROM {TABLE} WHERE id = ?");
        let row = self.rows_with(&select, &[Value::Integer(id)])?.pop();
        match row.and_then(|mut row| row.pop()) {
            Some(Value::Blob(data)) => Ok(data),
            _ => Err(malformed()),
        }
    }

    fn decode(
        &self,
        data: &[u8],
        layouts: &mut HashMap<i64, Arc<ChangedTable>>,
    ) -> Result<Vec<Change>> {
        let mut failure = None;
        let changes = codec::decode(data, |id| {
            if let Some(known) = layouts.get(&id) {
                return Some(Arc::clone(known));
            }
            let record = self.data(id).map_err(|error| failure = Some(error)).ok()?;
            let table = Arc::new(codec::decode_table(&record)?);
            layouts.insert(id, Arc::clone(&table));
            Some(table)
        });
        changes.ok_or_else(|| failure.unwrap_or_else(malformed))
    }
}

pub(super) fn unsigned(value: &Value) -> Option<u64> {
    match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

pub(super) fn foreign_cursor() -> Error {
    Error::cursor_expired(
        "it belongs to another database or cluster, or is from before a restore or a rollback of \
         the disk, or capture was turned off in between",
    )
}

fn not_retained() -> Error {
    Error::cursor_expired("the changes after it are older than PRAGMA change_retention allows")
}
