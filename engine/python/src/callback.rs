//! Runs Python code from Rust, on a thread that may outlive the interpreter.
//!
//! Before version 3.14, CPython calls `pthread_exit` in a daemon thread that waits for the GIL
//! while the interpreter exits. That unwinds the stack, so Rust frames would release Python objects
//! without the GIL, and the process would crash. Such a thread blocks forever here instead, as it
//! does in Python 3.14. PyO3 does that only where it acquires the GIL itself, so calls that may run
//! bytecode must use this module.

use pyo3::BoundObject as _;
use pyo3::exceptions::PyStopIteration;
use pyo3::ffi::PyObject;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyIterator, PyString, PyTuple};

// PyO3 declares its functions as unable to unwind, and does not use this one.
unsafe extern "C-unwind" {
    fn PyObject_CallObject(callable: *mut PyObject, arguments: *mut PyObject) -> *mut PyObject;
}

struct BlockOnUnwind;

impl Drop for BlockOnUnwind {
    fn drop(&mut self) {
        loop {
            std::thread::park();
        }
    }
}

/// Returns `callable(*arguments)`.
pub(crate) fn call<'py>(
    callable: &Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py, Target = PyTuple>,
) -> PyResult<Bound<'py, PyAny>> {
    let py = callable.py();
    let arguments = arguments.into_pyobject(py).map_err(Into::into)?;
    let guard = BlockOnUnwind;
    // SAFETY: The thread holds the GIL, both objects are alive, and the second is a tuple.
    let result = unsafe { PyObject_CallObject(callable.as_ptr(), arguments.as_ptr()) };
    std::mem::forget(guard);
    // SAFETY: The result is a new reference, or null with an exception set.
    unsafe { Bound::from_owned_ptr_or_err(py, result) }
}

/// Returns `iter(iterable)`.
pub(crate) fn iter<'py>(iterable: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyIterator>> {
    static ITER: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let iter = ITER.import(iterable.py(), "builtins", "iter")?;
    Ok(call(iter, (iterable,))?.cast_into()?)
}

/// Returns `next(iterator)`, or `None` at its end.
pub(crate) fn next<'py>(iterator: &Bound<'py, PyIterator>) -> Option<PyResult<Bound<'py, PyAny>>> {
    static NEXT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = iterator.py();
    let next = NEXT.import(py, "builtins", "next");
    match next.and_then(|next| call(next, (iterator,))) {
        Err(error) if error.is_instance_of::<PyStopIteration>(py) => None,
        item => Some(item),
    }
}

/// Returns the name and the message of an exception.
pub(crate) fn describe(py: Python<'_>, error: &PyErr) -> PyResult<String> {
    let name = error.get_type(py).qualname()?;
    let message = call(&py.get_type::<PyString>(), (error.value(py),))?;
    Ok(format!("{name}: {message}"))
}
