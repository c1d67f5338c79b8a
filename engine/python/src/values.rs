//! Converts between SQLite values and Python objects.

use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyFloat, PyList, PyString, PyTuple};
use ringlite::Value;

/// Converts `None`, a `str`, `bytes`, a `float` or an `int` to a SQLite value.
pub(crate) fn to_value(object: &Bound<'_, PyAny>) -> PyResult<Value> {
    Ok(if object.is_none() {
        Value::Null
    } else if let Ok(text) = object.cast::<PyString>() {
        Value::Text(text.to_str()?.to_owned())
    } else if let Ok(bytes) = object.cast::<PyBytes>() {
        Value::Blob(bytes.as_bytes().to_vec())
    } else if let Ok(real) = object.cast::<PyFloat>() {
        Value::Real(real.value())
    } else {
        Value::Integer(object.extract()?)
    })
}

/// Converts rows to a list of tuples.
pub(crate) fn to_list(py: Python<'_>, rows: Vec<Vec<Value>>) -> PyResult<Bound<'_, PyList>> {
    let list = PyList::empty(py);
    for row in rows {
        let objects = row.into_iter().map(|value| match value {
            Value::Null => Ok(py.None()),
            Value::Integer(integer) => integer.into_py_any(py),
            Value::Real(real) => real.into_py_any(py),
            Value::Text(text) => text.into_py_any(py),
            Value::Blob(blob) => PyBytes::new(py, &blob).into_py_any(py),
        });
        list.append(PyTuple::new(py, objects.collect::<PyResult<Vec<_>>>()?)?)?;
    }
    Ok(list)
}
