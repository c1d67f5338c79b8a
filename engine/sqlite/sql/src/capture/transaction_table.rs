//! An empty virtual table through which a [`Recorder`] takes part in transactions.
//!
//! Once a transaction has written to a virtual table, SQLite notifies the table of every savepoint,
//! including those of single statements, and lets it write to the database before the commit. FTS5
//! relies on the same mechanism. The hooks offer neither.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::rc::{Rc, Weak};

use ringlite_types::{Error, Result, Value};
use rusqlite::{Connection, ffi};

use super::Recorder;
use crate::statement::InternalStatements;

const NAME: &CStr = c"_ringlite_transaction";
/// Makes the table a part of the open transaction.
pub(super) const JOIN: &str = "DELETE FROM main._ringlite_transaction WHERE 0";
/// A second such table, without a recorder. Users cannot take a name that begins with `sqlite_`.
const COUNTER: &CStr = c"sqlite_ringlite_counter";

/// Weak, because the recorder's statements keep the connection open.
pub(super) type Link = RefCell<Weak<Recorder>>;

#[repr(C)]
struct Table {
    base: ffi::sqlite3_vtab,
    link: *const Link,
}

/// Without `xCreate` the table exists in every connection that has the module, and in no schema.
static MODULE: ffi::sqlite3_module = ffi::sqlite3_module {
    iVersion: 2,
    xConnect: Some(connect),
    xDisconnect: Some(disconnect),
    xBestIndex: Some(best_index),
    xOpen: Some(open),
    xClose: Some(close),
    xFilter: Some(filter),
    xEof: Some(is_at_end),
    xUpdate: Some(update),
    xBegin: Some(begin),
    xSync: Some(sync),
    xCommit: Some(end),
    xRollback: Some(end),
    xSavepoint: Some(savepoint),
    xRollbackTo: Some(roll_back_to),
    // SAFETY: all other fields are optional functions.
    ..unsafe { std::mem::zeroed() }
};

/// Adds the table to a connection. The caller has to store the recorder in the returned link.
pub(super) fn register(connection: &Connection) -> Result<Rc<Link>> {
    register_as(connection, NAME)
}

/// Adds the table for [`count`] to a connection.
pub(crate) fn register_counter(connection: &Connection) -> Result<()> {
    register_as(connection, COUNTER).map(drop)
}

/// Sets SQLite's own `changes()`, which only a statement can do. It has no other effect.
pub(crate) fn count(internal: &InternalStatements, changes: i64) -> Result<()> {
    let insert = "INSERT INTO main.sqlite_ringlite_counter \
        WITH n(i) AS (SELECT 1 UNION ALL SELECT 1 FROM n LIMIT ?) SELECT i FROM n";
    internal.execute(insert, &[Value::Integer(changes)])
}

fn register_as(connection: &Connection, name: &CStr) -> Result<Rc<Link>> {
    unsafe extern "C" fn release(link: *mut c_void) {
        // SAFETY: SQLite calls this once, with the reference that is passed below.
        drop(unsafe { Rc::from_raw(link.cast::<Link>()) });
    }
    let link = Rc::<Link>::default();
    let reference = Rc::into_raw(Rc::clone(&link)).cast_mut().cast();
    // SAFETY: the connection is open, the module is static, and `release` drops the reference.
    let code = unsafe {
        let (handle, name) = (connection.handle(), name.as_ptr());
        ffi::sqlite3_create_module_v2(handle, name, &raw const MODULE, reference, Some(release))
    };
    match code {
        ffi::SQLITE_OK => Ok(link),
        code => Err(Error::misuse(code, "cannot register an internal table")),
    }
}

unsafe extern "C" fn connect(
    connection: *mut ffi::sqlite3,
    link: *mut c_void,
    _: c_int,
    _: *const *const c_char,
    table: *mut *mut ffi::sqlite3_vtab,
    _: *mut *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes its connection and a place for the table, whose base starts as zeros.
    unsafe {
        let code = ffi::sqlite3_declare_vtab(connection, c"CREATE TABLE x (unused)".as_ptr());
        if code == ffi::SQLITE_OK {
            let (base, link) = (std::mem::zeroed(), link.cast_const().cast());
            *table = Box::into_raw(Box::new(Table { base, link })).cast();
        }
        code
    }
}

unsafe extern "C" fn disconnect(table: *mut ffi::sqlite3_vtab) -> c_int {
    // SAFETY: `connect` has allocated it, and this is its last use.
    drop(unsafe { Box::from_raw(table.cast::<Table>()) });
    ffi::SQLITE_OK
}

extern "C" fn best_index(_: *mut ffi::sqlite3_vtab, _: *mut ffi::sqlite3_index_info) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vtab,
    cursor: *mut *mut ffi::sqlite3_vtab_cursor,
) -> c_int {
    // SAFETY: SQLite passes a place for the cursor, and fills in its only field.
    unsafe { *cursor = Box::into_raw(Box::new(std::mem::zeroed())) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn close(cursor: *mut ffi::sqlite3_vtab_cursor) -> c_int {
    // SAFETY: `open` has allocated it, and this is its last use.
    drop(unsafe { Box::from_raw(cursor) });
    ffi::SQLITE_OK
}

extern "C" fn filter(
    _: *mut ffi::sqlite3_vtab_cursor,
    _: c_int,
    _: *const c_char,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
) -> c_int {
    ffi::SQLITE_OK
}

/// There are no rows, so SQLite never calls `xNext`, `xColumn` or `xRowid`.
extern "C" fn is_at_end(_: *mut ffi::sqlite3_vtab_cursor) -> c_int {
    1
}

extern "C" fn update(
    _: *mut ffi::sqlite3_vtab,
    _: c_int,
    _: *mut *mut ffi::sqlite3_value,
    _: *mut i64,
) -> c_int {
    ffi::SQLITE_OK
}

/// Calls the table's recorder, unless its session is being dropped.
///
/// # Safety
/// `table` must come from `connect`.
unsafe fn call(table: *mut ffi::sqlite3_vtab, work: impl FnOnce(&Recorder) -> Result<()>) -> c_int {
    // SAFETY: guaranteed by the caller. The module keeps the link alive for its tables.
    let recorder = unsafe { &*(*table.cast::<Table>()).link }
        .borrow()
        .upgrade();
    let Some(Err(error)) = recorder.map(|recorder| work(&recorder)) else {
        return ffi::SQLITE_OK;
    };
    let message = CString::new(error.to_string()).unwrap_or_default();
    // SAFETY: SQLite takes the message after each call, and frees it.
    unsafe { (*table).zErrMsg = ffi::sqlite3_mprintf(c"%s".as_ptr(), message.as_ptr()) };
    error.code()
}

/// As [`call`], for work that cannot fail.
unsafe fn notify(table: *mut ffi::sqlite3_vtab, work: impl FnOnce(&Recorder)) -> c_int {
    let work = |recorder: &Recorder| {
        work(recorder);
        Ok(())
    };
    // SAFETY: guaranteed by the caller.
    unsafe { call(table, work) }
}

unsafe extern "C" fn begin(table: *mut ffi::sqlite3_vtab) -> c_int {
    // SAFETY: SQLite passes a table of this module.
    unsafe { notify(table, |recorder| recorder.is_joined.set(true)) }
}

unsafe extern "C" fn sync(table: *mut ffi::sqlite3_vtab) -> c_int {
    // SAFETY: as above.
    unsafe { call(table, Recorder::store) }
}

unsafe extern "C" fn end(table: *mut ffi::sqlite3_vtab) -> c_int {
    // SAFETY: as above.
    unsafe { notify(table, Recorder::end) }
}

unsafe extern "C" fn savepoint(table: *mut ffi::sqlite3_vtab, number: c_int) -> c_int {
    // SAFETY: as above.
    unsafe {
        notify(table, |it| {
            it.open_savepoint(number.try_into().unwrap_or(0));
        })
    }
}

unsafe extern "C" fn roll_back_to(table: *mut ffi::sqlite3_vtab, number: c_int) -> c_int {
    // SAFETY: as above.
    unsafe { notify(table, |it| it.roll_back_to(number.try_into().ok())) }
}
