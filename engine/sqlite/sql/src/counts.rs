//! The results of `changes()`, `total_changes()` and `last_insert_rowid()`, which belong to a
//! session rather than to the connection that has run its statements.

use std::ffi::{CStr, c_int, c_void};
use std::sync::{Arc, Mutex, MutexGuard};

use ringlite_os::lock;
use ringlite_types::SessionCounts;
use rusqlite::{Connection, ffi};

use super::functions::Callback;

/// The counts at the start of a request that has no session to continue. Reading one of the first
/// two is an error until a statement has set it: the client expects the value of another request.
///
/// SQLite does not report when it sets the rowid, so an arbitrary number stands for none.
pub(super) const UNSET: SessionCounts = SessionCounts {
    last_insert_rowid: -0x72b5_1c6e_93d4_a807,
    changes: (-1, 0),
};

const NO_ROWID: &CStr = c"last_insert_rowid() has no value, because this request has not inserted \
    a row: send the INSERT in the same request, or pass its last_insert_id as a parameter";
const NO_CHANGES: &CStr = c"changes() has no value, because this request has not written: send \
    the write in the same request, or use its rows_affected";

/// Replaces the [`UNSET`] counts with those of a new connection.
pub(super) fn or_zero(mut counts: SessionCounts) -> SessionCounts {
    if counts.last_insert_rowid == UNSET.last_insert_rowid {
        counts.last_insert_rowid = 0;
    }
    counts.changes.0 = counts.changes.0.max(0);
    counts
}

/// The change counts of a session, which may have written on several connections. Each connection
/// has one of these, and continues from the counts that were last set.
#[derive(Default)]
pub(super) struct Counts(Mutex<Offsets>);

/// The difference between the session's counts and the connection's.
#[derive(Default)]
struct Offsets {
    /// The rows changed by the session's latest INSERT, UPDATE or DELETE, and the connection's own
    /// counts when that was set. `None` after another such statement on this connection.
    changes: Option<(i64, OwnCounts)>,
    /// How many more rows the session has changed in total than the connection.
    total_ahead: i64,
}

/// SQLite's own `changes()` and `total_changes()` for a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
struct OwnCounts {
    changes: i64,
    total: i64,
}

impl OwnCounts {
    /// # Safety
    /// The connection must be open.
    unsafe fn of(connection: *mut ffi::sqlite3) -> Self {
        // SAFETY: guaranteed by the caller.
        unsafe {
            Self {
                changes: ffi::sqlite3_changes64(connection),
                total: ffi::sqlite3_total_changes64(connection),
            }
        }
    }
}

impl Counts {
    fn offsets(&self) -> MutexGuard<'_, Offsets> {
        lock(&self.0)
    }

    /// The session's `changes()` and `total_changes()`, between two statements.
    ///
    /// # Safety
    /// `connection` must be open, and the one to which these counts belong.
    pub(super) unsafe fn get(&self, connection: *mut ffi::sqlite3) -> (i64, i64) {
        // SAFETY: guaranteed by the caller.
        let own = unsafe { OwnCounts::of(connection) };
        let offsets = self.offsets();
        let changes = match offsets.changes {
            // If the connection's counts differ, a virtual table or a DROP has changed rows since.
            Some((changes, before)) if before == own => changes,
            _ => own.changes,
        };
        (changes, own.total + offsets.total_ahead)
    }

    /// Continues from the counts that the session had on another connection.
    ///
    /// # Safety
    /// As for [`Counts::get`].
    pub(super) unsafe fn set(&self, connection: *mut ffi::sqlite3, (changes, total): (i64, i64)) {
        // SAFETY: guaranteed by the caller.
        let own = unsafe { OwnCounts::of(connection) };
        *self.offsets() = Offsets {
            changes: Some((changes, own)),
            total_ahead: total - own.total,
        };
    }

    /// Records that an INSERT, UPDATE or DELETE has run on this connection.
    pub(super) fn note_write(&self) {
        self.offsets().changes = None;
    }

    /// Replaces the SQL functions with ones that return these counts. A client that reuses a
    /// session clears them with `ringlite_reset_counts`.
    pub(super) fn install(self: &Arc<Self>, connection: &Connection) -> rusqlite::Result<()> {
        let functions: [(&CStr, Callback, c_int); 4] = [
            (c"last_insert_rowid", rowid, ffi::SQLITE_INNOCUOUS),
            (c"changes", changes, ffi::SQLITE_INNOCUOUS),
            (c"total_changes", total_changes, ffi::SQLITE_INNOCUOUS),
            (
                c"ringlite_reset_counts",
                reset_counts,
                ffi::SQLITE_DIRECTONLY,
            ),
        ];
        for (name, function, flags) in functions {
            let reference = Arc::into_raw(Arc::clone(self)).cast_mut();
            // SAFETY: the connection is open, and `function` expects a `Counts` as its user data.
            // The destructor drops the reference, and SQLite also calls it if this fails.
            let code = unsafe {
                ffi::sqlite3_create_function_v2(
                    connection.handle(),
                    name.as_ptr(),
                    0,
                    ffi::SQLITE_UTF8 | flags,
                    reference.cast(),
                    Some(function),
                    None,
                    None,
                    Some(drop_reference),
                )
            };
            if code != ffi::SQLITE_OK {
                return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
            }
        }
        Ok(())
    }
}

unsafe extern "C" fn drop_reference(reference: *mut c_void) {
    // SAFETY: SQLite calls this once, with the pointer that `install` got from `into_raw`.
    drop(unsafe { Arc::from_raw(reference.cast::<Counts>()) });
}

/// # Safety
/// `context` must be that of a call of a function that `install` has added.
unsafe fn counts_of<'a>(context: *mut ffi::sqlite3_context) -> (&'a Counts, *mut ffi::sqlite3) {
    // SAFETY: the caller guarantees that the user data is the `Counts` that `install` has stored
    // for this connection.
    unsafe {
        let counts = &*ffi::sqlite3_user_data(context).cast::<Counts>();
        (counts, ffi::sqlite3_context_db_handle(context))
    }
}

/// # Safety
/// As for [`counts_of`].
unsafe fn report(context: *mut ffi::sqlite3_context, count: i64, unset: i64, error: &CStr) {
    // SAFETY: the context is that of a call, and SQLite copies the message.
    unsafe {
        if count == unset {
            ffi::sqlite3_result_error(context, error.as_ptr(), -1);
        } else {
            ffi::sqlite3_result_int64(context, count);
        }
    }
}

unsafe extern "C" fn rowid(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite calls this as a function that `install` has added.
    unsafe {
        let rowid = ffi::sqlite3_last_insert_rowid(counts_of(context).1);
        report(context, rowid, UNSET.last_insert_rowid, NO_ROWID);
    }
}

/// The session sets its counts before each statement, during which they do not change.
unsafe extern "C" fn changes(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: as above.
    unsafe {
        let (counts, connection) = counts_of(context);
        let set = counts.offsets().changes.map(|(changes, _)| changes);
        let changes = set.unwrap_or_else(|| ffi::sqlite3_changes64(connection));
        report(context, changes, UNSET.changes.0, NO_CHANGES);
    }
}

unsafe extern "C" fn total_changes(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: as above.
    unsafe {
        let (counts, connection) = counts_of(context);
        ffi::sqlite3_result_int64(context, counts.get(connection).1);
    }
}

unsafe extern "C" fn reset_counts(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: as above.
    unsafe {
        let (counts, connection) = counts_of(context);
        counts.set(connection, (0, 0));
        ffi::sqlite3_set_last_insert_rowid(connection, 0);
    }
}
