//! A `zeroblob` that allocates its bytes if the connection captures changes.
//!
//! SQLite's own leaves that to `sqlite3_preupdate_new`. If the allocation fails there, the INSERT
//! continues with a null pointer, and the process crashes.

use std::ffi::{CStr, c_int};

use rusqlite::ffi;

/// The name of the client data that a connection with a pre-update hook has.
pub(crate) const HAS_HOOK: &CStr = c"ringlite pre-update hook";

pub(super) unsafe extern "C" fn zero_blob(
    context: *mut ffi::sqlite3_context,
    _: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite calls this with one value. The block has `bytes` bytes, and SQLite frees it.
    unsafe {
        let bytes = ffi::sqlite3_value_int64(*arguments).max(0);
        let connection = ffi::sqlite3_context_db_handle(context);
        if bytes > ffi::sqlite3_limit(connection, ffi::SQLITE_LIMIT_LENGTH, -1).into() {
            return ffi::sqlite3_result_error_toobig(context);
        }
        if bytes == 0 || ffi::sqlite3_get_clientdata(connection, HAS_HOOK.as_ptr()).is_null() {
            return ffi::sqlite3_result_zeroblob(context, bytes as c_int);
        }
        let block = ffi::sqlite3_malloc(bytes as c_int);
        if block.is_null() {
            return ffi::sqlite3_result_error_nomem(context);
        }
        block.cast::<u8>().write_bytes(0, bytes as usize);
        ffi::sqlite3_result_blob(context, block, bytes as c_int, Some(ffi::sqlite3_free));
    }
}
