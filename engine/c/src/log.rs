//! Logging, and the library's version.

use std::ffi::{c_char, c_int, c_void};

use ringlite_bindings::Error;
use ringlite_bindings::log::{self, Level, Sink};

use crate::boundary::call;
use crate::codes::c_string;

/// Log level: a required operation failed.
pub const RINGLITE_LOG_ERROR: c_int = 1;
/// Log level: a condition that an operator should check.
pub const RINGLITE_LOG_WARNING: c_int = 2;
/// Log level: elections, membership changes and other events.
pub const RINGLITE_LOG_INFO: c_int = 3;
/// Log level: details for debugging.
pub const RINGLITE_LOG_DEBUG: c_int = 4;

const LEVELS: [(c_int, Level); 4] = [
    (RINGLITE_LOG_ERROR, Level::ERROR),
    (RINGLITE_LOG_WARNING, Level::WARN),
    (RINGLITE_LOG_INFO, Level::INFO),
    (RINGLITE_LOG_DEBUG, Level::DEBUG),
];

/// Receives a log line, which names its node, has no newline, and is valid only during the call.
/// Node threads call it concurrently and wait for it, so it must be fast. It must not call this
/// library.
pub type LogFunction =
    Option<unsafe extern "C" fn(context: *mut c_void, level: c_int, line: *const c_char)>;

/// Sends log lines of this level or more severe, from all nodes in the process, to `function`. NULL
/// disables logging, which is the default. `context` is passed through, and may be NULL. On return
/// the previous function is no longer running, so its context may be freed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_set_log(
    level: c_int,
    function: LogFunction,
    context: *mut c_void,
) -> c_int {
    let context = context.expose_provenance();
    let sink = function.map(|function| -> Sink {
        Box::new(move |level, line| {
            let known = LEVELS.iter().find(|(_, known)| *known == level);
            let level = known.map_or(RINGLITE_LOG_DEBUG, |(number, _)| *number);
            let context = std::ptr::with_exposed_provenance_mut(context);
            // SAFETY: the application passed a function that any thread may call with its context.
            unsafe { function(context, level, c_string(line).as_ptr()) };
        })
    });
    call(|| match LEVELS.iter().find(|(known, _)| *known == level) {
        Some((_, level)) => log::set(*level, sink),
        None => Err(Error::misuse(format!(
            "{level} is not a log level: pass one of RINGLITE_LOG_ERROR to RINGLITE_LOG_DEBUG"
        ))),
    })
}

/// Returns the library's version as a static string, such as "0.4.0".
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}
