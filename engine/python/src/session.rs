//! The `Session` and `Statement` classes, on which connections and cursors are built.

use std::path::PathBuf;
use std::sync::{Mutex, TryLockError};

use pyo3::prelude::*;
use pyo3::types::PyList;
use ringlite::{ReadLevel, StatementKind, StatementText};
use ringlite_bindings::{Connection, Error, Interrupter, OfProcess, Result};

use crate::calls::{detached, interruptible, on_thread, to_exception};
use crate::node::Node;
use crate::values::{to_list, to_value};

/// One statement, classified from its text.
#[pyclass(frozen, module = "ringlite._native")]
pub(crate) struct Statement {
    text: StatementText,
    /// The names of its parameters, with their prefixes.
    #[pyo3(get)]
    parameters: Vec<Option<String>>,
    /// Whether it is an INSERT, a REPLACE, an UPDATE or a DELETE.
    #[pyo3(get)]
    changes_rows: bool,
    /// Whether it is an INSERT or a REPLACE.
    #[pyo3(get)]
    inserts: bool,
    /// Whether it may return rows.
    #[pyo3(get)]
    is_query: bool,
}

#[pymethods]
impl Statement {
    #[new]
    fn new(py: Python<'_>, sql: &str) -> PyResult<Self> {
        let text = StatementText::new(sql).map_err(|error| to_exception(py, error))?;
        let inserts = text.kind() == StatementKind::Insert;
        let changes_rows = inserts || text.kind() == StatementKind::Change;
        Ok(Self {
            parameters: text.parameters().to_vec(),
            changes_rows,
            inserts,
            is_query: !changes_rows || text.has_returning(),
            text,
        })
    }
}

/// A session. The caller ensures that one thread uses it at a time, except for `interrupt`.
#[pyclass(frozen, module = "ringlite._native")]
pub(crate) struct Session {
    connection: OfProcess<Mutex<Option<Connection>>>,
    interrupter: OfProcess<Interrupter>,
}

impl Session {
    fn with_slot<T>(&self, work: impl FnOnce(&mut Option<Connection>) -> Result<T>) -> Result<T> {
        match self.connection.get()?.try_lock() {
            Ok(mut slot) => work(&mut slot),
            Err(TryLockError::Poisoned(poisoned)) => work(&mut poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => Err(Error::misuse(
                "this connection is running the statement that the signal interrupted: a handler \
                 may interrupt it, raise an exception, or use another connection",
            )),
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        let closed = || Error::misuse("the connection is closed: open another one");
        self.with_slot(|slot| work(slot.as_mut().ok_or_else(closed)?))
    }
}

#[pymethods]
impl Session {
    #[new]
    fn new(py: Python<'_>, node: &Node, database: String, read_level: &str) -> PyResult<Self> {
        let level = match read_level {
            "linearizable" => ReadLevel::Linearizable,
            "leader" => ReadLevel::Leader,
            "local" => ReadLevel::LOCAL,
            other => {
                let known = r#""linearizable", "leader" or "local""#;
                let what = format!("{other:?} is not a read level: choose {known}");
                return Err(to_exception(py, Error::misuse(what)));
            }
        };
        let node = node.0.clone();
        let mut connection = on_thread(py, move || Connection::open(&node, &database))?;
        connection.set_read_level(level);
        Ok(Self {
            interrupter: OfProcess::new(connection.interrupter()),
            connection: OfProcess::new(Mutex::new(Some(connection))),
        })
    }

    /// Returns the number of changed rows, and the last inserted rowid.
    fn execute(
        &self,
        statement: &Statement,
        values: &Bound<'_, PyList>,
        hears_signals: bool,
    ) -> PyResult<(u64, i64)> {
        let py = values.py();
        let values = values.iter().map(|value| to_value(&value));
        let values = values.collect::<PyResult<_>>()?;
        let executed = interruptible(py, hears_signals, |waiting| {
            self.with(|connection| connection.execute(&statement.text, values, waiting))
        })?;
        Ok((executed.changes, executed.last_insert_rowid))
    }

    /// Returns the names of the columns, and the rows.
    fn query<'py>(
        &self,
        statement: &Statement,
        values: &Bound<'py, PyList>,
        hears_signals: bool,
    ) -> PyResult<(Vec<String>, Bound<'py, PyList>)> {
        let py = values.py();
        let values = values.iter().map(|value| to_value(&value));
        let values = values.collect::<PyResult<_>>()?;
        let rows = interruptible(py, hears_signals, |waiting| {
            self.with(|connection| connection.query(&statement.text, values, waiting))
        })?;
        let Some(rows) = rows else {
            return Ok((Vec::new(), PyList::empty(py)));
        };
        let names = rows.columns().iter().map(|column| column.name.clone());
        Ok((names.collect(), to_list(py, rows.into_values())?))
    }

    fn execute_script(&self, py: Python<'_>, sql: &str, hears_signals: bool) -> PyResult<()> {
        interruptible(py, hears_signals, |waiting| {
            self.with(|connection| connection.execute_script(sql, waiting))
        })
    }

    fn begin(&self, py: Python<'_>, hears_signals: bool) -> PyResult<()> {
        interruptible(py, hears_signals, |waiting| {
            self.with(|connection| connection.begin(waiting))
        })
    }

    fn commit(&self, py: Python<'_>, hears_signals: bool) -> PyResult<()> {
        interruptible(py, hears_signals, |waiting| {
            self.with(|connection| connection.commit(waiting))
        })
    }

    fn rollback(&self, py: Python<'_>, hears_signals: bool) -> PyResult<()> {
        interruptible(py, hears_signals, |waiting| {
            self.with(|connection| {
                connection.rollback(waiting);
                Ok(())
            })
        })
    }

    fn in_transaction(&self, py: Python<'_>) -> PyResult<bool> {
        let is_open = self.with(|connection| Ok(connection.in_transaction()));
        is_open.map_err(|error| to_exception(py, error))
    }

    fn backup(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let database = detached(py, || self.with(|connection| Ok(connection.database())))?;
        on_thread(py, move || Ok(database.backup(path).map(drop)?))
    }

    fn interrupt(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || self.interrupter.get().map(Interrupter::interrupt))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || self.with_slot(|slot| Ok(slot.take())).map(drop))
    }
}
