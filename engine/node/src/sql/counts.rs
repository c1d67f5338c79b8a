//! The results of `changes()` and `total_changes()`, which belong to a session rather than to the
//! connection that has run its statements.

use std::ffi::{CStr, c_int, c_void};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rusqlite::{Connection, ffi};

use super::functions::Callback;

/// What SQLite has counted for a session, which may have written on several connections. Each
/// connection has one, and counts on from what it was told last.
#[derive(Default)]
pub(super) struct Counts(Mutex<Told>);

/// What a connection was told.
#[derive(Default)]
struct Told {
    /// The rows changed by the session's newest INSERT, UPDATE or DELETE, until there is another
    /// one here, and what the connection itself said then.
    changes: Option<(i64, OwnCounts)>,
    /// How many more rows the session has changed in all than the connection.
    total_ahead: i64,
}

/// What a connection has counted itself: the changes of its newest INSERT, UPDATE or DELETE, and of
/// all.
#[derive(Clone, Copy, PartialEq, Eq)]
struct OwnCounts {
    changes: i64,
    total: i64,
}

impl OwnCounts {
    /// # Safety
    /// The connection must be open.
    unsafe fn of(connection: *mut ffi::sqlite3) -> Self {
        // SAFETY: as the caller vouches.
        unsafe {
            Self {
                changes: ffi::sqlite3_changes64(connection),
                total: ffi::sqlite3_total_changes64(connection),
            }
        }
    }
}

impl Counts {
    fn told(&self) -> MutexGuard<'_, Told> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many rows the session's newest INSERT, UPDATE or DELETE has changed, and all of them.
    ///
    /// # Safety
    /// `connection` must be open, and the one that these are of.
    pub(super) unsafe fn get(&self, connection: *mut ffi::sqlite3) -> (i64, i64) {
        // SAFETY: as the caller vouches.
        let own = unsafe { OwnCounts::of(connection) };
        let told = self.told();
        let changes = match told.changes {
            // Within a trigger the connection has counted since.
            Some((changes, before)) if before == own => changes,
            _ => own.changes,
        };
        (changes, own.total + told.total_ahead)
    }

    /// Goes on from what another connection has counted for the session.
    ///
    /// # Safety
    /// As of [`Counts::get`].
    pub(super) unsafe fn set(&self, connection: *mut ffi::sqlite3, (changes, total): (i64, i64)) {
        // SAFETY: as the caller vouches.
        let own = unsafe { OwnCounts::of(connection) };
        *self.told() = Told {
            changes: Some((changes, own)),
            total_ahead: total - own.total,
        };
    }

    /// An INSERT, UPDATE or DELETE has run on this connection.
    pub(super) fn note_write(&self) {
        self.told().changes = None;
    }

    /// Has the functions `changes` and `total_changes` of SQL tell them. A client that reuses a
    /// session clears them, and the last rowid, with `ringlite_reset_counts`.
    pub(super) fn install(self: &Arc<Self>, connection: &Connection) -> rusqlite::Result<()> {
        let functions: [(&CStr, Callback, c_int); 3] = [
            (c"changes", changes, ffi::SQLITE_INNOCUOUS),
            (c"total_changes", total_changes, ffi::SQLITE_INNOCUOUS),
            (
                c"ringlite_reset_counts",
                reset_counts,
                ffi::SQLITE_DIRECTONLY,
            ),
        ];
        for (name, function, flags) in functions {
            let share = Arc::into_raw(Arc::clone(self)).cast_mut();
            // SAFETY: the connection is open; `function` takes its user data for what is given
            // here; the share is given back by the destructor, which SQLite also calls if it fails.
            let code = unsafe {
                ffi::sqlite3_create_function_v2(
                    connection.handle(),
                    name.as_ptr(),
                    0,
                    ffi::SQLITE_UTF8 | flags,
                    share.cast(),
                    Some(function),
                    None,
                    None,
                    Some(drop_share),
                )
            };
            if code != ffi::SQLITE_OK {
                return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
            }
        }
        Ok(())
    }
}

unsafe extern "C" fn drop_share(share: *mut c_void) {
    // SAFETY: SQLite calls this once for what `install` has made of a share.
    drop(unsafe { Arc::from_raw(share.cast::<Counts>()) });
}

/// # Safety
/// `context` must be that of a call of a function that `install` has added.
unsafe fn counts_of(context: *mut ffi::sqlite3_context) -> (i64, i64) {
    // SAFETY: as the caller vouches, so that the user data is a share of what `install` was called
    // with, for this connection.
    unsafe {
        let counts = &*ffi::sqlite3_user_data(context).cast::<Counts>();
        counts.get(ffi::sqlite3_context_db_handle(context))
    }
}

unsafe extern "C" fn changes(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite calls this as the function of that name.
    unsafe { ffi::sqlite3_result_int64(context, counts_of(context).0) };
}

unsafe extern "C" fn total_changes(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: as above.
    unsafe { ffi::sqlite3_result_int64(context, counts_of(context).1) };
}

unsafe extern "C" fn reset_counts(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: as in `counts_of`.
    unsafe {
        let connection = ffi::sqlite3_context_db_handle(context);
        (*ffi::sqlite3_user_data(context).cast::<Counts>()).set(connection, (0, 0));
        ffi::sqlite3_set_last_insert_rowid(connection, 0);
    }
}
