//! What a call returns, and what it leaves to be asked when it has failed.

use std::cell::RefCell;
use std::ffi::{CString, c_char, c_int};

use ringlite_common::{Error, ErrorKind};

/// It is done.
pub const RINGLITE_OK: c_int = 0;
/// The statement is wrong, or cannot be done. ringlite_error_sqlite_code tells more.
pub const RINGLITE_ERROR: c_int = 1;
/// A row breaks a constraint.
pub const RINGLITE_CONSTRAINT: c_int = 2;
/// Nothing was done, and the same may succeed later. Roll back the transaction, if there is one,
/// and run all of it again.
pub const RINGLITE_RETRY: c_int = 3;
/// It may be committed or not. Look at the data before you run it again.
pub const RINGLITE_OUTCOME_UNKNOWN: c_int = 4;
/// ringlite_interrupt has stopped it.
pub const RINGLITE_INTERRUPTED: c_int = 5;
/// The node has stopped, or was removed from its cluster. Nothing was done.
pub const RINGLITE_STOPPED: c_int = 6;
/// The call is wrong: an argument, a setting, or the order of calls.
pub const RINGLITE_MISUSE: c_int = 7;
/// The node cannot start, or could not go on.
pub const RINGLITE_NODE_FAILED: c_int = 8;
/// The library has met a bug of its own. What the call has done is unknown.
pub const RINGLITE_BUG: c_int = 9;

thread_local! {
    /// SQLite's code and the words of the last failure.
    static LAST: RefCell<Option<(c_int, CString)>> = const { RefCell::new(None) };
}

/// Keeps an error for its thread to ask for, and returns its code.
pub(crate) fn failed(error: &Error) -> c_int {
    let message = c_text(&error.message);
    // A thread that is ending has no place for it any more.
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

/// A text for C, in which a NUL would hide the rest.
pub(crate) fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', "\\0")).unwrap_or_default()
}

fn last<T>(read: impl FnOnce(&(c_int, CString)) -> T) -> Option<T> {
    let read = LAST.try_with(|last| last.borrow().as_ref().map(read));
    read.ok().flatten()
}

/// Why the last call of this thread that failed has failed; empty if none has. The text belongs to
/// the library, and lasts until the thread's next failure or its end.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_error_message() -> *const c_char {
    last(|(_, message)| message.as_ptr()).unwrap_or(c"".as_ptr())
}

/// SQLite's extended result code for that failure, such as 2067 for a value that has to be unique;
/// 0 if there was none.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_error_sqlite_code() -> c_int {
    last(|(code, _)| *code).unwrap_or(0)
}
