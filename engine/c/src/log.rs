//! The lines that nodes log, and the version that they are of.

use std::ffi::{c_char, c_int, c_void};

use ringlite_common::Error;
use ringlite_common::log::{self, Level, Sink};

use crate::border::call;
use crate::codes::c_text;

/// The node cannot do something that it has to.
pub const RINGLITE_LOG_ERROR: c_int = 1;
/// An operator should look at it.
pub const RINGLITE_LOG_WARNING: c_int = 2;
/// Elections, members, and other news.
pub const RINGLITE_LOG_INFO: c_int = 3;
/// What helps to find a fault.
pub const RINGLITE_LOG_DEBUG: c_int = 4;

const LEVELS: [(c_int, Level); 4] = [
    (RINGLITE_LOG_ERROR, Level::ERROR),
    (RINGLITE_LOG_WARNING, Level::WARN),
    (RINGLITE_LOG_INFO, Level::INFO),
    (RINGLITE_LOG_DEBUG, Level::DEBUG),
];

/// Takes a line of the log, which names its node, has no line end, and lasts for the call. Threads
/// of the nodes call it, several at once, and wait for it: it has to be quick, and must not call
/// this library.
pub type LogFunction =
    Option<unsafe extern "C" fn(context: *mut c_void, level: c_int, line: *const c_char)>;

/// From now on `function` gets the lines of all nodes of this process, of this level and of graver
/// ones. With NULL nobody gets them, as at first. `context` is only passed on, and may be NULL.
/// When this returns, the function before it runs no longer, so that its context may be freed.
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
            // SAFETY: the program has given a function that any thread may call with its context.
            unsafe { function(context, level, c_text(line).as_ptr()) };
        })
    });
    call(|| match LEVELS.iter().find(|(known, _)| *known == level) {
        Some((_, level)) => log::set(*level, sink),
        None => Err(Error::misuse(format!(
            "{level} is no level: pass one of RINGLITE_LOG_ERROR to RINGLITE_LOG_DEBUG"
        ))),
    })
}

/// The version of the library, such as "0.2.0". The text belongs to it, and lasts for ever.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}
