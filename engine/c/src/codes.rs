//! Result codes, and the details of a thread's last error.

use std::cell::RefCell;
use std::ffi::{CString, c_char, c_int};

use ringlite_bindings::{Error, ErrorKind};

/// Success.
pub const RINGLITE_OK: c_int = 0;
/// The statement is invalid or failed. See ringlite_error_sqlite_code.
pub const RINGLITE_ERROR: c_int = 1;
/// A constraint was violated.
pub const RINGLITE_CONSTRAINT: c_int = 2;
/// The call had no effect, and may succeed later. Roll back the transaction, if there is one, and
/// retry all of it.
pub const RINGLITE_RETRY: c_int = 3;
/// The write may or may not have been committed. Check the data before you retry.
pub const RINGLITE_OUTCOME_UNKNOWN: c_int = 4;
/// The statement was cancelled by ringlite_interrupt.
pub const RINGLITE_INTERRUPTED: c_int = 5;
/// The node has stopped, or was removed from its cluster. The call had no effect.
pub const RINGLITE_STOPPED: c_int = 6;
/// Invalid use of the API: an argument, a setting, or the order of calls.
pub const RINGLITE_MISUSE: c_int = 7;
/// The node failed to start, or stopped after a fatal error.
pub const RINGLITE_NODE_FAILED: c_int = 8;
/// An internal error in the library. The outcome of the call is unknown.
pub const RINGLITE_BUG: c_int = 9;

/// The value of ringlite_error_sqlite_code while a connection fails because it has lost temporary
/// objects or attached databases. See ringlite_reset_session.
pub const RINGLITE_CODE_STATE_LOST: c_int = 11012;
const _: () = assert!(RINGLITE_CODE_STATE_LOST == ringlite_bindings::CODE_STATE_LOST);

/// The value of ringlite_error_sqlite_code after a statement of a batch has not changed the
/// required number of rows.
pub const RINGLITE_CODE_CHANGES_DIFFER: c_int = 11539;
const _: () = assert!(RINGLITE_CODE_CHANGES_DIFFER == ringlite_bindings::CODE_CHANGES_DIFFER);

thread_local! {
    /// The SQLite result code and the message of the last error.
    static LAST: RefCell<Option<(c_int, CString)>> = const { RefCell::new(None) };
}

/// Stores an error as the thread's last error, and returns its result code.
pub(crate) fn failed(error: &Error) -> c_int {
    let message = c_string(&error.message);
    // Thread-local storage is unavailable while a thread exits.
    let _ = LAST.try_with(|last| last.replace(Some((error.code, message))));
    match error.kind {
        ErrorKind::Sql => RINGLITE_ERROR,
        ErrorKind::Constraint => RINGLITE_CONSTRAINT,
        ErrorKind::Retry => RINGLITE_RETRY,
        ErrorKind::OutcomeUnknown => RINGLITE_OUTCOME_UNKNOWN,
        ErrorKind::Interrupted => RINGLITE_INTERRUPTED,
        ErrorKind::Stopped => RINGLITE_STOPPED,
        ErrorKind::Misuse => RINGLITE_MISUSE,
        ErrorKind::Node => RINGLITE_NODE_FAILED,
    }
}

/// Converts to a C string. NUL characters are escaped, because they would truncate it.
pub(crate) fn c_string(text: &str) -> CString {
    CString::new(text.replace('\0', "\\0")).unwrap_or_default()
}

fn last<T>(read: impl FnOnce(&(c_int, CString)) -> T) -> Option<T> {
    let read = LAST.try_with(|last| last.borrow().as_ref().map(read));
    read.ok().flatten()
}

/// Returns the message of this thread's last error, or an empty string. The library owns the
/// string, which is valid until the thread's next error or its exit.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_error_message() -> *const c_char {
    last(|(_, message)| message.as_ptr()).unwrap_or(c"".as_ptr())
}

/// Returns SQLite's extended result code for this thread's last error, such as 2067 for a UNIQUE
/// violation, or 0 if there was none.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_error_sqlite_code() -> c_int {
    last(|(code, _)| *code).unwrap_or(0)
}
