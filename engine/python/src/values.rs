//! Converts between SQLite values and Python objects.

use std::time::Duration;

use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    PyBool, PyByteArray, PyBytes, PyFloat, PyInt, PyIterator, PyList, PyMemoryView, PyString,
    PyTuple,
};
use ringlite_bindings::Value;
use rusqlite::types::ValueRef;

/// The values for a statement's parameters, which have these names. `ringlite._types` takes all but
/// a tuple or list of SQLite's own types.
pub(crate) fn to_values(
    names: &[Option<String>],
    given: &Bound<'_, PyAny>,
) -> PyResult<Vec<Value>> {
    let plain = match (given.cast_exact::<PyTuple>(), given.cast_exact::<PyList>()) {
        (Ok(tuple), _) if tuple.len() == names.len() => all_values(tuple.iter(), is_plain)?,
        (_, Ok(list)) if list.len() == names.len() => all_values(list.iter(), is_plain)?,
        _ => None,
    };
    if let Some(values) = plain {
        return Ok(values);
    }
    static VALUES_FOR: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let values_for = VALUES_FOR.import(given.py(), "ringlite._types", "values_for")?;
    let converted = values_for.call1((names, given))?;
    let values = all_values(converted.cast::<PyList>()?.iter(), |_| true)?;
    values.ok_or_else(|| PyTypeError::new_err("a parameter has an unsupported type"))
}

/// The parameters of `executemany`, in chunks that run without the GIL. Only a list or tuple is
/// read ahead, since an iterator may depend on the earlier runs.
pub(crate) struct Chunks<'a, 'py> {
    names: &'a [Option<String>],
    items: Bound<'py, PyIterator>,
    /// Whether the items are in a list or tuple, whose iterator runs no Python code.
    is_fixed: bool,
    /// Raised after the items before it have run.
    error: Option<PyErr>,
}

impl<'a, 'py> Chunks<'a, 'py> {
    const ROWS_MAX: usize = 256;
    const BYTES_MAX: usize = 64 << 10;

    pub(crate) fn of(names: &'a [Option<String>], items: &Bound<'py, PyAny>) -> PyResult<Self> {
        let is_fixed =
            items.is_exact_instance_of::<PyList>() || items.is_exact_instance_of::<PyTuple>();
        Ok(Self {
            names,
            items: items.try_iter()?,
            is_fixed,
            error: None,
        })
    }
}

impl Iterator for Chunks<'_, '_> {
    type Item = PyResult<Vec<Vec<Value>>>;

    fn next(&mut self) -> Option<Self::Item> {
        let rows_max = if self.is_fixed { Self::ROWS_MAX } else { 1 };
        let (mut chunk, mut bytes) = (Vec::with_capacity(rows_max), 0);
        while self.error.is_none() && chunk.len() < rows_max && bytes < Self::BYTES_MAX {
            let Some(item) = self.items.next() else { break };
            match item.and_then(|item| to_values(self.names, &item)) {
                Ok(values) => {
                    bytes += values.iter().map(payload_bytes).sum::<usize>();
                    chunk.push(values);
                }
                Err(error) => self.error = Some(error),
            }
        }
        if chunk.is_empty() {
            self.error.take().map(Err)
        } else {
            Some(Ok(chunk))
        }
    }
}

fn payload_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Blob(blob) => blob.len(),
        _ => 0,
    }
}

fn all_values<'py>(
    objects: impl ExactSizeIterator<Item = Bound<'py, PyAny>>,
    accepts: impl Fn(&Bound<'py, PyAny>) -> bool,
) -> PyResult<Option<Vec<Value>>> {
    let mut values = Vec::with_capacity(objects.len());
    for object in objects {
        let value = accepts(&object).then(|| to_value(&object));
        let Some(value) = value.transpose()?.flatten() else {
            return Ok(None);
        };
        values.push(value);
    }
    Ok(Some(values))
}

/// Whether an object is of a built-in type, and not of a subclass that may have an adapter.
fn is_plain(object: &Bound<'_, PyAny>) -> bool {
    object.is_exact_instance_of::<PyInt>()
        || object.is_exact_instance_of::<PyString>()
        || object.is_exact_instance_of::<PyFloat>()
        || object.is_none()
        || object.is_exact_instance_of::<PyBytes>()
        || object.is_exact_instance_of::<PyBool>()
}

/// Converts `None`, an `int`, a `str`, `bytes` or a `float` to a SQLite value.
fn to_value(object: &Bound<'_, PyAny>) -> PyResult<Option<Value>> {
    Ok(Some(if object.is_none() {
        Value::Null
    } else if object.is_instance_of::<PyInt>() {
        Value::Integer(object.extract()?)
    } else if let Ok(text) = object.cast::<PyString>() {
        Value::Text(text.to_str()?.to_owned())
    } else if let Ok(bytes) = object.cast::<PyBytes>() {
        Value::Blob(bytes.as_bytes().to_vec())
    } else if let Ok(real) = object.cast::<PyFloat>() {
        Value::Real(real.value())
    } else {
        return Ok(None);
    }))
}

/// Converts a timeout in seconds. A negative one is zero.
pub(crate) fn to_duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX)
}

/// Converts what a function has returned.
pub(crate) fn to_result(object: &Bound<'_, PyAny>) -> PyResult<Value> {
    if let Some(value) = to_value(object)? {
        return Ok(value);
    }
    if object.is_instance_of::<PyByteArray>() || object.is_instance_of::<PyMemoryView>() {
        return Ok(Value::Blob(PyByteArray::from(object)?.to_vec()));
    }
    Err(PyTypeError::new_err(
        "the result must be None, an int, a float, a str or bytes",
    ))
}

pub(crate) fn to_object(py: Python<'_>, value: ValueRef<'_>) -> PyResult<Py<PyAny>> {
    match value {
        ValueRef::Null => Ok(py.None()),
        ValueRef::Integer(integer) => integer.into_py_any(py),
        ValueRef::Real(real) => real.into_py_any(py),
        ValueRef::Text(text) => PyString::from_bytes(py, text)?.into_py_any(py),
        ValueRef::Blob(blob) => PyBytes::new(py, blob).into_py_any(py),
    }
}

/// Converts rows to a list of tuples.
pub(crate) fn to_list(py: Python<'_>, rows: Vec<Vec<Value>>) -> PyResult<Bound<'_, PyList>> {
    let list = PyList::empty(py);
    for row in rows {
        let objects = row.iter().map(|value| to_object(py, value.into()));
        list.append(PyTuple::new(py, objects.collect::<PyResult<Vec<_>>>()?)?)?;
    }
    Ok(list)
}
