//! SQL functions, aggregates and collations that call Python.

use pyo3::prelude::*;
use pyo3::types::PyTuple;
use ringlite_bindings::{Aggregate, Function, FunctionResult};
use rusqlite::types::ValueRef;

use crate::values::{to_object, to_result};

/// A name, a number of arguments, whether it is deterministic, and a callable.
pub(crate) type Scalar = (String, i32, bool, Py<PyAny>);
/// A name, a number of arguments, and a class with `step` and `finalize`.
pub(crate) type Aggregation = (String, i32, Py<PyAny>);
/// A name, and a callable that compares two strings.
pub(crate) type Collation = (String, Py<PyAny>);

/// Calls Python for the function `name`, unless the interpreter has ended.
fn attached<T>(name: &str, body: impl FnOnce(Python<'_>) -> PyResult<T>) -> FunctionResult<T> {
    let result = Python::try_attach(|py| {
        body(py).map_err(|error| {
            let message = format!("the function {name} raised {error}");
            crate::calls::keep_if_signal(py, error);
            message
        })
    });
    Ok(result.ok_or("the Python interpreter has exited")??)
}

fn to_tuple<'py>(py: Python<'py>, arguments: &[ValueRef<'_>]) -> PyResult<Bound<'py, PyTuple>> {
    let objects = arguments.iter().map(|argument| to_object(py, *argument));
    PyTuple::new(py, objects.collect::<PyResult<Vec<_>>>()?)
}

pub(crate) fn scalar((name, arguments, is_deterministic, callable): Scalar) -> Function {
    let function = Function::scalar(&name.clone(), arguments, move |arguments| {
        attached(&name, |py| {
            to_result(&callable.bind(py).call1(to_tuple(py, arguments)?)?)
        })
    });
    if is_deterministic {
        function.deterministic()
    } else {
        function
    }
}

struct Group {
    name: String,
    state: Result<Py<PyAny>, String>,
}

impl Aggregate for Group {
    fn step(&mut self, arguments: &[ValueRef<'_>]) -> FunctionResult<()> {
        let state = self.state.as_ref().map_err(String::clone)?;
        attached(&self.name, |py| {
            state
                .bind(py)
                .call_method1("step", to_tuple(py, arguments)?)
                .map(drop)
        })
    }

    fn finish(self: Box<Self>) -> FunctionResult {
        let state = self.state?;
        attached(&self.name, |py| {
            to_result(&state.bind(py).call_method0("finalize")?)
        })
    }
}

pub(crate) fn aggregate((name, arguments, class): Aggregation) -> Function {
    Function::aggregate(&name.clone(), arguments, move || Group {
        state: attached(&name, |py| class.call0(py)).map_err(|error| error.to_string()),
        name: name.clone(),
    })
}

pub(crate) fn collation((name, compare): Collation) -> Function {
    Function::fallible_collation(&name.clone(), move |left, right| {
        attached(&name, |py| {
            compare.bind(py).call1((left, right))?.compare(0)
        })
    })
}
