//! SQL functions and collations of the application.

use std::ffi::{c_char, c_int, c_void};

use ringlite_bindings::Function;
use rusqlite::types::ValueRef;

use crate::boundary::{call, non_null, text};
use crate::codes::RINGLITE_OK;
use crate::node::Settings;
use crate::value::{Value, ringlite_null};

/// An SQL function. It stores its result in `result`, which is initially NULL, and returns
/// RINGLITE_OK. Any other code fails the statement, with the TEXT in `result` as the message.
///
/// The arguments are valid during the call, and their TEXT is not NUL-terminated. The library
/// copies the result's bytes on the same thread as soon as the function returns, so they may be in
/// an argument or a thread-local buffer. The function is called concurrently on any thread except
/// a shard's event loop. It must not use the node or its connections.
pub type SqlFunction = Option<
    unsafe extern "C" fn(
        context: *mut c_void,
        arguments: *const Value,
        count: usize,
        result: *mut Value,
    ) -> c_int,
>;

/// A collation. It compares two TEXT values, which are not NUL-terminated, and returns a negative
/// number, zero or a positive one. It must be a total order, and is called like an SQL function.
pub type Collation =
    Option<unsafe extern "C" fn(context: *mut c_void, left: Value, right: Value) -> c_int>;

/// Adds an SQL function that takes `arguments` arguments, or any number for -1. Only a
/// `deterministic` one, which gives the same result on all nodes, can be used in an index.
/// `context` is passed through, may be NULL, and must stay valid until the node is freed and its
/// connections are closed. No other thread may use the settings during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_settings_add_function(
    settings: Option<&mut Settings>,
    name: *const c_char,
    arguments: c_int,
    deterministic: bool,
    function: SqlFunction,
    context: *mut c_void,
) -> c_int {
    let context = context.expose_provenance();
    call(|| {
        // SAFETY: the header requires a valid string.
        let (name, function) = (
            unsafe { text(name, "name") }?,
            non_null(function, "function")?,
        );
        let own_name = name.to_owned();
        let mut scalar = Function::scalar(name, arguments, move |arguments| {
            let arguments: Vec<_> = arguments.iter().copied().map(Value::from).collect();
            let (context, mut result) = (
                std::ptr::with_exposed_provenance_mut(context),
                ringlite_null(),
            );
            // SAFETY: the application passed a function that any thread may call with its context,
            // and whose result is valid on return.
            let (code, result) = unsafe {
                let code = function(
                    context,
                    arguments.as_ptr(),
                    arguments.len(),
                    &raw mut result,
                );
                (code, result.copy().map_err(|error| error.message)?)
            };
            match (code, result) {
                (RINGLITE_OK, result) => Ok(result),
                (_, ringlite_bindings::Value::Text(message)) => Err(message.into()),
                _ => Err(format!("the function {own_name} failed with code {code}").into()),
            }
        });
        if deterministic {
            scalar = scalar.deterministic();
        }
        non_null(settings, "settings")?.0.add_function(scalar);
        Ok(())
    })
}

/// Adds a collation. See ringlite_settings_add_function for `context`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_settings_add_collation(
    settings: Option<&mut Settings>,
    name: *const c_char,
    compare: Collation,
    context: *mut c_void,
) -> c_int {
    let context = context.expose_provenance();
    call(|| {
        // SAFETY: the header requires a valid string.
        let (name, compare) = (
            unsafe { text(name, "name") }?,
            non_null(compare, "compare")?,
        );
        let collation = Function::collation(name, move |left, right| {
            let [left, right] = [left, right].map(|text| Value::from(ValueRef::from(text)));
            let context = std::ptr::with_exposed_provenance_mut(context);
            // SAFETY: the application passed a function that any thread may call with its context.
            unsafe { compare(context, left, right) }.cmp(&0)
        });
        non_null(settings, "settings")?.0.add_function(collation);
        Ok(())
    })
}
