//! The functions of `ringlite-functions`, which Django's SQL needs.

use std::sync::{Arc, LazyLock};

use ringlite_functions::{AGGREGATES, Accumulator, Argument, Error, Limits, Output, SCALARS};
use rusqlite::ffi;
use rusqlite::types::{Value, ValueRef};

use super::super::limits::{LENGTH_MAX, heap_limit};
use super::application::{Aggregate, Function, FunctionError, FunctionResult, Origin};

/// The functions whose results can be much larger than their arguments.
const EXPANDING: [&str; 3] = ["lpad", "repeat", "rpad"];

pub(super) static FUNCTIONS: LazyLock<Vec<Function>> = LazyLock::new(|| {
    let scalars = SCALARS.iter().map(|scalar| Function {
        is_deterministic: scalar.is_deterministic,
        origin: Origin::BuiltIn {
            is_slow: Arc::new(|values| (scalar.is_slow)(&arguments(values))),
            expands: EXPANDING.contains(&scalar.name),
        },
        ..Function::scalar(scalar.name, scalar.arguments, |values| {
            // SQLite copies the result into its heap.
            let result_bytes_max = heap_limit().min(LENGTH_MAX as usize);
            (scalar.call)(&arguments(values), &Limits { result_bytes_max })
                .map(value)
                .map_err(|error| failure(scalar.name, error))
        })
    });
    let aggregates = AGGREGATES.iter().map(|aggregate| Function {
        origin: Origin::BuiltIn {
            is_slow: Arc::new(|_| false),
            expands: false,
        },
        ..Function::aggregate(aggregate.name, aggregate.arguments, || {
            Group(aggregate.name, (aggregate.start)())
        })
    });
    scalars.chain(aggregates).collect()
});

/// The name and the state of an aggregate.
struct Group(&'static str, Box<dyn Accumulator>);

impl Aggregate for Group {
    fn step(&mut self, values: &[ValueRef<'_>]) -> FunctionResult<()> {
        self.1
            .step(&arguments(values))
            .map_err(|error| failure(self.0, error))
    }

    fn finish(self: Box<Self>) -> FunctionResult {
        self.1
            .finish()
            .map(value)
            .map_err(|error| failure(self.0, error))
    }
}

fn arguments<'a>(values: &[ValueRef<'a>]) -> Vec<Argument<'a>> {
    let argument = |value: &ValueRef<'a>| match *value {
        ValueRef::Null => Argument::Null,
        ValueRef::Integer(integer) => Argument::Integer(integer),
        ValueRef::Real(real) => Argument::Real(real),
        ValueRef::Text(text) => Argument::Text(text),
        ValueRef::Blob(blob) => Argument::Blob(blob),
    };
    values.iter().map(argument).collect()
}

fn value(output: Output) -> Value {
    match output {
        Output::Null => Value::Null,
        Output::Integer(integer) => Value::Integer(integer),
        Output::Real(real) => Value::Real(real),
        Output::Text(text) => Value::Text(text),
        Output::Blob(blob) => Value::Blob(blob),
    }
}

fn failure(name: &str, error: Error) -> FunctionError {
    match error {
        Error::TooBig => ffi::Error::new(ffi::SQLITE_TOOBIG).into(),
        Error::Invalid(message) => format!("{name}: {message}").into(),
    }
}
