//! Lets application code use a session's `rusqlite::Connection` within a transaction.
//!
//! Its statements bypass the session's bookkeeping. So the authorizer rejects those that need it,
//! the commit hook rejects every commit, and the connection is discarded after the transaction.

use std::cell::Cell;
use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringlite_types::Error;
use rusqlite::{Connection, ffi};

use super::connection::SessionConnection;
use crate::authorizer::{self, Denial, Exposure};
use crate::depth;

/// The outcome of application code.
pub(super) struct Exposed<T> {
    /// The outer error is its panic.
    pub(super) result: std::thread::Result<Result<T, Error>>,
    /// Whether the whole transaction was rolled back meanwhile.
    pub(super) has_rolled_back: bool,
}

/// Calls `work` with the connection, under the restrictions of `exposure`.
pub(super) fn run<T>(
    connection: &SessionConnection,
    exposure: Exposure,
    work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> Exposed<T> {
    let sqlite = connection.sqlite();
    connection.joint().forbid_commits(true);
    let ((result, has_rolled_back), denial) = authorizer::expose(sqlite, exposure, || {
        watch_rollbacks(sqlite, || catch_unwind(AssertUnwindSafe(|| work(sqlite))))
    });
    depth::guarded(|| reset_leaked_statements(connection));
    connection.joint().forbid_commits(false);
    Exposed {
        result: result.map(|result| result.map_err(|error| error_of(&error, denial))),
        has_rolled_back,
    }
}

/// A statement that is still running would keep its snapshot, or prevent the commit.
fn reset_leaked_statements(connection: &SessionConnection) {
    // SAFETY: the connection is open, and none of the session's statements is running.
    unsafe {
        let connection = connection.sqlite().handle();
        let mut statement = ffi::sqlite3_next_stmt(connection, std::ptr::null_mut());
        while !statement.is_null() {
            ffi::sqlite3_reset(statement);
            statement = ffi::sqlite3_next_stmt(connection, statement);
        }
    }
}

/// Runs `body`, which must not unwind. Also returns whether a whole transaction was rolled back.
///
/// rusqlite's hook is not used, because SQLite frees its closure before the rollback of a close.
fn watch_rollbacks<T>(connection: &Connection, body: impl FnOnce() -> T) -> (T, bool) {
    unsafe extern "C" fn note(flag: *mut c_void) {
        // SAFETY: the argument is the flag below.
        unsafe { &*flag.cast::<Cell<bool>>() }.set(true);
    }
    let flag = Cell::new(false);
    // SAFETY: the connection is open, and the hook is removed while the flag still exists.
    unsafe {
        let argument = std::ptr::from_ref(&flag).cast_mut().cast();
        ffi::sqlite3_rollback_hook(connection.handle(), Some(note), argument);
    }
    let result = body();
    // SAFETY: the connection is open.
    unsafe { ffi::sqlite3_rollback_hook(connection.handle(), None, std::ptr::null_mut()) };
    (result, flag.get())
}

pub(super) fn error_of(error: &rusqlite::Error, denial: Option<Denial>) -> Error {
    let failure = match error {
        rusqlite::Error::SqliteFailure(failure, _)
        | rusqlite::Error::SqlInputError { error: failure, .. } => failure,
        _ => return Error::misuse(ffi::SQLITE_MISUSE, error.to_string()),
    };
    if matches!(failure.extended_code, ffi::SQLITE_NOMEM | ffi::SQLITE_AUTH)
        && let Some(too_deep) = depth::take_error()
    {
        return too_deep;
    }
    match (failure.extended_code, denial) {
        (code @ ffi::SQLITE_AUTH, Some(Denial::Because(message))) => {
            Error::Sqlite { code, message }
        }
        (ffi::SQLITE_CONSTRAINT_COMMITHOOK, _) => Error::rolled_back_earlier(),
        (code, _) => {
            let message = error.to_string();
            Error::Sqlite { code, message }
        }
    }
}
