//! The `Changes` class: a consumer of a change stream.

use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringlite_bindings::{Change, ChangeBatch, ChangeStart, ChangedRow, ChangedTable, Error};

use crate::calls::{in_slices, to_exception};
use crate::node::Node;
use crate::values::{to_duration, to_object};

#[pyclass(module = "ringlite._native")]
pub(crate) struct Changes(ringlite_bindings::Changes);

/// The cursor and the original one, the transaction, the time in ms, whether it is the last batch,
/// and the changes.
type Batch<'py> = ([Option<String>; 2], u64, u64, bool, Vec<Bound<'py, PyDict>>);

#[pymethods]
impl Changes {
    #[new]
    fn new(py: Python<'_>, node: &Node, database: String, start: &str) -> PyResult<Self> {
        let start = match start {
            "now" => ChangeStart::Now,
            "oldest" => ChangeStart::Oldest,
            "copy" => ChangeStart::Copy,
            cursor => ChangeStart::After(cursor.parse().map_err(|error| {
                let message =
                    format!(r#"start must be "now", "oldest", "copy" or a cursor; {error}"#);
                to_exception(py, Error::misuse(message))
            })?),
        };
        let changes = node.on_thread(py, move |node| {
            Ok(node.database(&database)?.changes(start)?)
        });
        changes.map(Self)
    }

    fn cursor(&self) -> Option<String> {
        self.0.cursor().map(|cursor| cursor.to_string())
    }

    fn next<'py>(&mut self, py: Python<'py>, seconds: f64) -> PyResult<Option<Batch<'py>>> {
        let batch = in_slices(py, to_duration(seconds), |timeout| {
            Ok(self.0.next_timeout(timeout)?)
        })?;
        batch.map(|batch| to_batch(py, &batch)).transpose()
    }
}

/// Waits until a database has changed after a position.
#[pyfunction]
pub(crate) fn wait_for_change(
    py: Python<'_>,
    node: &Node,
    database: String,
    after: &str,
    seconds: f64,
) -> PyResult<Option<String>> {
    let after = after
        .parse::<ringlite_bindings::Position>()
        .map_err(|error| to_exception(py, error))?;
    let database = node.on_thread(py, move |node| node.database(&database))?;
    let position = in_slices(py, to_duration(seconds), |timeout| {
        Ok(database.wait_for_change(after, timeout)?)
    })?;
    Ok(position.map(|position| position.to_string()))
}

fn to_batch<'py>(py: Python<'py>, batch: &ChangeBatch) -> PyResult<Batch<'py>> {
    let changes = batch.changes.iter().map(|change| to_fields(py, change));
    let cursors = [batch.cursor, batch.original_cursor];
    Ok((
        cursors.map(|cursor| cursor.map(|cursor| cursor.to_string())),
        batch.transaction,
        batch.time_ms(),
        batch.is_last,
        changes.collect::<PyResult<_>>()?,
    ))
}

/// The arguments of `ringlite.Change`.
fn to_fields<'py>(py: Python<'py>, change: &Change) -> PyResult<Bound<'py, PyDict>> {
    let fields = PyDict::new(py);
    fields.set_item("op", change.operation())?;
    let (table, old, new) = match change {
        Change::Schema { table, sql } => {
            fields.set_item("table", table)?;
            return fields.set_item("sql", sql).map(|()| fields);
        }
        Change::Row { table, old, new } => (table, old.as_ref(), new.as_ref()),
    };
    fields.set_item("table", &table.name)?;
    fields.set_item("rowid", new.or(old).and_then(|row| row.rowid))?;
    for (name, row) in [("old", old), ("new", new)] {
        let values = row.map(|row| to_values(py, table, row, 0..table.columns.len()));
        fields.set_item(name, values.transpose()?)?;
    }
    if let Some(row) = old.or(new) {
        let key = to_values(py, table, row, table.key.iter().copied())?;
        if key.is_empty() {
            key.set_item("rowid", row.rowid)?;
        }
        fields.set_item("key", key)?;
    }
    Ok(fields)
}

fn to_values<'py>(
    py: Python<'py>,
    table: &ChangedTable,
    row: &ChangedRow,
    columns: impl Iterator<Item = usize>,
) -> PyResult<Bound<'py, PyDict>> {
    let values = PyDict::new(py);
    for column in columns {
        values.set_item(
            &table.columns[column],
            to_object(py, (&row.values[column]).into())?,
        )?;
    }
    Ok(values)
}
