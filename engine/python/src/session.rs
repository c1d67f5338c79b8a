//! The `Session` and `Statement` classes, on which connections and cursors are built.

use std::path::PathBuf;
use std::sync::{Mutex, TryLockError};

use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyTuple};
use ringlite_bindings::{
    BatchResult, BatchStatement, Column, Connection, Error, Interrupter, Losses, OfProcess,
    ReadLevel, Result, Waiting,
};
use ringlite_syntax::statement_kind::{StatementKind, StatementText};

use crate::calls::{detached, interruptible, on_thread, to_exception};
use crate::node::Node;
use crate::values::{Chunks, to_duration, to_list, to_values};

/// One statement, classified from its text.
#[pyclass(frozen, module = "ringlite._native")]
pub(crate) struct Statement {
    text: StatementText,
    /// Whether it is an INSERT, a REPLACE, an UPDATE or a DELETE.
    #[pyo3(get)]
    changes_rows: bool,
    /// Whether it is an INSERT or a REPLACE.
    #[pyo3(get)]
    inserts: bool,
    /// Whether it may return rows.
    #[pyo3(get)]
    is_query: bool,
    /// Whether it only reads rows.
    #[pyo3(get)]
    is_select: bool,
}

#[pymethods]
impl Statement {
    #[new]
    fn new(py: Python<'_>, sql: &str) -> PyResult<Self> {
        let text = StatementText::new(sql).map_err(|error| to_exception(py, error))?;
        let inserts = text.kind() == StatementKind::Insert;
        let changes_rows = inserts || text.kind() == StatementKind::Change;
        Ok(Self {
            changes_rows,
            inserts,
            is_select: text.kind() == StatementKind::Select,
            is_query: !changes_rows || text.has_returning(),
            text,
        })
    }
}

/// A session. The caller ensures that one thread uses it at a time, except for `interrupt`.
#[pyclass(frozen, module = "ringlite._native")]
pub(crate) struct Session {
    shared: OfProcess<(Interrupter, Mutex<Option<Connection>>)>,
    losses: Losses,
    /// The level that it was opened with.
    read_level: ReadLevel,
}

impl Session {
    fn with_connection(mut connection: Connection, read_level: ReadLevel, has_node: bool) -> Self {
        connection.set_read_level(read_level);
        let losses = connection.losses();
        let shared = (connection.interrupter(), Mutex::new(Some(connection)));
        Self {
            losses,
            read_level,
            shared: if has_node {
                OfProcess::new(shared)
            } else {
                OfProcess::inheritable(shared)
            },
        }
    }

    fn with_slot<T>(&self, work: impl FnOnce(&mut Option<Connection>) -> Result<T>) -> Result<T> {
        match self.shared.get()?.1.try_lock() {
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

    /// Runs `work` for a statement, in a transaction if it needs one.
    fn run<T: Send>(
        &self,
        py: Python<'_>,
        statement: &Statement,
        autocommit: bool,
        work: impl FnOnce(&mut Connection, &mut Waiting) -> Result<T> + Send,
    ) -> PyResult<T> {
        interruptible(py, |waiting| {
            self.with(|connection| {
                if statement.changes_rows && !autocommit && !connection.in_transaction() {
                    connection.begin_implicitly(waiting)?;
                }
                work(connection, waiting)
            })
        })
    }
}

#[pymethods]
impl Session {
    #[new]
    fn new(py: Python<'_>, node: &Node, database: String, read_level: &str) -> PyResult<Self> {
        let level = parse_level(py, read_level)?;
        let connection = node.on_thread(py, move |node| Connection::open(node, &database))?;
        Ok(Self::with_connection(connection, level, true))
    }

    #[staticmethod]
    fn remote(
        py: Python<'_>,
        addresses: Vec<String>,
        database: String,
        read_level: &str,
        options: Vec<(String, String)>,
    ) -> PyResult<Self> {
        let level = parse_level(py, read_level)?;
        let connection = on_thread(py, || Connection::open_remote(addresses, database, options))?;
        Ok(Self::with_connection(connection, level, false))
    }

    fn validate_reads(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || {
            self.with(|connection| {
                connection.validate_reads();
                Ok(())
            })
        })
    }

    fn set_timeout(&self, py: Python<'_>, seconds: f64) -> PyResult<()> {
        detached(py, || {
            self.with(|connection| {
                connection.set_busy_timeout(to_duration(seconds));
                Ok(())
            })
        })
    }

    /// Returns the number of changed rows, and the last inserted rowid.
    fn execute(
        &self,
        statement: &Statement,
        parameters: &Bound<'_, PyAny>,
        autocommit: bool,
    ) -> PyResult<(u64, i64)> {
        let values = to_values(statement.text.parameters(), parameters)?;
        let executed = self.run(
            parameters.py(),
            statement,
            autocommit,
            |connection, waiting| connection.execute(&statement.text, values, waiting),
        )?;
        Ok((executed.changes, executed.last_insert_rowid))
    }

    /// Returns the names of the columns, and the rows.
    fn query<'py>(
        &self,
        statement: &Statement,
        parameters: &Bound<'py, PyAny>,
        autocommit: bool,
    ) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyList>)> {
        let py = parameters.py();
        let values = to_values(statement.text.parameters(), parameters)?;
        let rows = self.run(py, statement, autocommit, |connection, waiting| {
            connection.query(&statement.text, values, waiting)
        });
        let rows = rows?;
        Ok((
            to_names(py, rows.columns())?,
            to_list(py, rows.into_values())?,
        ))
    }

    /// Returns for each statement the names of its columns and its rows, or else its counts.
    #[expect(clippy::needless_pass_by_value, reason = "PyO3 extracts it")]
    fn batch<'py>(
        &self,
        py: Python<'py>,
        items: Vec<(Bound<'py, Statement>, Bound<'py, PyAny>, Option<u64>)>,
    ) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let blame = |error: PyErr, index: Option<usize>| {
            drop(error.value(py).setattr("batch_index", index));
            error
        };
        let mut statements = Vec::with_capacity(items.len());
        for (index, (statement, parameters, required_changes)) in items.iter().enumerate() {
            let text = &statement.get().text;
            let values = to_values(text.parameters(), parameters);
            statements.push(BatchStatement {
                text,
                values: values.map_err(|error| blame(error, Some(index)))?,
                required_changes: *required_changes,
            });
        }
        let ran = interruptible(py, |waiting| {
            self.with(|connection| Ok(connection.batch(statements, waiting)))
        })?;
        let results = ran.map_err(|it| blame(to_exception(py, it.error), it.index))?;
        let convert = |result| match result {
            BatchResult::Executed(it) => (it.changes, it.last_insert_rowid).into_bound_py_any(py),
            BatchResult::Rows(rows) => {
                let names = to_names(py, rows.columns())?;
                (names, to_list(py, rows.into_values())?).into_bound_py_any(py)
            }
        };
        results.into_iter().map(convert).collect()
    }

    /// Returns the names of the columns, the first rows, and whether these are all.
    fn start_stream<'py>(
        &self,
        statement: &Statement,
        parameters: &Bound<'py, PyAny>,
    ) -> PyResult<(Bound<'py, PyTuple>, Bound<'py, PyList>, bool)> {
        let (py, text) = (parameters.py(), &statement.text);
        let values = to_values(text.parameters(), parameters)?;
        let batch = interruptible(py, |waiting| {
            self.with(|connection| connection.start_stream(text, values, waiting))
        })?;
        Ok((
            to_names(py, &batch.columns)?,
            to_list(py, batch.rows)?,
            batch.complete,
        ))
    }

    fn next_rows<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyList>, bool)> {
        let batch = interruptible(py, |waiting| {
            self.with(|connection| connection.next_rows(waiting))
        })?;
        Ok((to_list(py, batch.rows)?, batch.complete))
    }

    fn end_stream(&self, py: Python<'_>) -> PyResult<()> {
        interruptible(py, |waiting| {
            self.with(|connection| {
                connection.end_stream(waiting);
                Ok(())
            })
        })
    }

    /// Returns the number of changed rows. An iterator may use the connection between two items.
    fn execute_many(
        &self,
        statement: &Statement,
        items: &Bound<'_, PyAny>,
        autocommit: bool,
    ) -> PyResult<u64> {
        let (py, text) = (items.py(), &statement.text);
        let shared = self.shared.get();
        let (interrupter, _) = shared.map_err(|error| to_exception(py, error))?;
        interrupter.reset();
        let changes = Chunks::of(text.parameters(), items)?.try_fold(0, |mut changes, chunk| {
            py.check_signals()?;
            let chunk = chunk?;
            self.run(py, statement, autocommit, |connection, waiting| {
                if !statement.is_query {
                    return Ok(changes + connection.execute_rows(text, chunk, waiting)?);
                }
                for values in chunk {
                    interrupter.check()?;
                    changes += connection.query(text, values, waiting)?.len() as u64;
                }
                Ok(changes)
            })
        });
        let ended = detached(py, || self.with(Connection::end_series));
        changes.and_then(|changes| ended.map(|()| changes))
    }

    fn position(&self, py: Python<'_>) -> PyResult<String> {
        Ok(detached(py, || self.with(Connection::position))?.to_string())
    }

    fn read_after(&self, py: Python<'_>, position: Option<&str>) -> PyResult<()> {
        let set = self.with(|connection| {
            let after = position.map(str::parse).transpose()?;
            connection.set_read_level(after.map_or(self.read_level, ReadLevel::After));
            Ok(())
        });
        set.map_err(|error| to_exception(py, error))
    }

    fn execute_script(&self, py: Python<'_>, sql: &str) -> PyResult<()> {
        interruptible(py, |waiting| {
            self.with(|connection| connection.execute_script(sql, waiting))
        })
    }

    fn begin(&self, py: Python<'_>) -> PyResult<()> {
        interruptible(py, |waiting| {
            self.with(|connection| connection.begin(waiting))
        })
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        interruptible(py, |waiting| {
            self.with(|connection| connection.commit(waiting))
        })
    }

    fn rollback(&self, py: Python<'_>) -> PyResult<()> {
        interruptible(py, |waiting| {
            self.with(|connection| {
                connection.rollback(waiting);
                Ok(())
            })
        })
    }

    fn reset(&self, py: Python<'_>) -> PyResult<()> {
        interruptible(py, |waiting| {
            self.with(|connection| {
                connection.reset_session(waiting);
                Ok(())
            })
        })
    }

    fn in_transaction(&self, py: Python<'_>) -> PyResult<bool> {
        let is_open = self.with(|connection| Ok(connection.in_transaction()));
        is_open.map_err(|error| to_exception(py, error))
    }

    fn is_aborted(&self, py: Python<'_>) -> PyResult<bool> {
        let is_aborted = self.with(|connection| Ok(connection.is_aborted()));
        is_aborted.map_err(|error| to_exception(py, error))
    }

    fn rollback_count(&self, py: Python<'_>) -> PyResult<u64> {
        let count = self.with(|connection| Ok(connection.rollback_count()));
        count.map_err(|error| to_exception(py, error))
    }

    fn has_private_state(&self, py: Python<'_>) -> PyResult<bool> {
        let has_private_state = self.with(|connection| Ok(connection.has_private_state()));
        has_private_state.map_err(|error| to_exception(py, error))
    }

    fn make_transaction_private(&self, py: Python<'_>) -> PyResult<()> {
        let made = self.with(|connection| {
            connection.make_transaction_private();
            Ok(())
        });
        made.map_err(|error| to_exception(py, error))
    }

    fn losses(&self) -> u64 {
        self.losses.count()
    }

    fn check_losses(&self, py: Python<'_>, count: u64) -> PyResult<()> {
        (self.losses.check(count)).map_err(|error| to_exception(py, error))
    }

    /// Whether a thread is within one of its calls.
    fn is_running(&self) -> bool {
        self.with_slot(|_| Ok(())).is_err()
    }

    fn backup(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let backup = detached(py, || self.with(|connection| Ok(connection.backup(path))))?;
        on_thread(py, backup)
    }

    fn interrupt(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || {
            self.shared
                .get()
                .map(|(interrupter, _)| interrupter.interrupt())
        })
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        detached(py, || self.with_slot(|slot| Ok(slot.take())).map(drop))
    }
}

fn parse_level(py: Python<'_>, name: &str) -> PyResult<ReadLevel> {
    match name {
        "linearizable" => Ok(ReadLevel::Linearizable),
        "leader" => Ok(ReadLevel::Leader),
        "local" => Ok(ReadLevel::LOCAL),
        other => {
            let known = r#""linearizable", "leader" or "local""#;
            let what = format!("{other:?} is not a read level: choose {known}");
            Err(to_exception(py, Error::misuse(what)))
        }
    }
}

fn to_names<'py>(py: Python<'py>, columns: &[Column]) -> PyResult<Bound<'py, PyTuple>> {
    PyTuple::new(py, columns.iter().map(|column| column.name.as_str()))
}
