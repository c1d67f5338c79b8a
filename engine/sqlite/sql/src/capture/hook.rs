//! SQLite's pre-update hook, which reports each row that a statement is about to change.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::rc::Rc;

use ringlite_changes::tables::{Layout, StoredColumn, log_error};
use ringlite_types::{Error, Result};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use super::Recorder;
use super::transaction_table::Link;
use crate::text_functions::zero_blob::HAS_HOOK;

type Hook = unsafe extern "C" fn(*mut c_void, *mut ffi::sqlite3, c_int, Name, Name, i64, i64);
type Name = *const c_char;
/// `sqlite3_preupdate_old` or `sqlite3_preupdate_new`.
type Side = unsafe extern "C" fn(*mut ffi::sqlite3, c_int, *mut *mut ffi::sqlite3_value) -> c_int;

// libsqlite3-sys declares them only with the feature that needs libclang.
unsafe extern "C" {
    fn sqlite3_preupdate_hook(
        connection: *mut ffi::sqlite3,
        hook: Option<Hook>,
        data: *mut c_void,
    ) -> *mut c_void;
    fn sqlite3_preupdate_old(
        connection: *mut ffi::sqlite3,
        column: c_int,
        value: *mut *mut ffi::sqlite3_value,
    ) -> c_int;
    fn sqlite3_preupdate_new(
        connection: *mut ffi::sqlite3,
        column: c_int,
        value: *mut *mut ffi::sqlite3_value,
    ) -> c_int;
    fn sqlite3_preupdate_blobwrite(connection: *mut ffi::sqlite3) -> c_int;
}

pub(crate) fn remove(connection: &Connection) {
    // SAFETY: the connection is open.
    unsafe { sqlite3_preupdate_hook(connection.handle(), None, std::ptr::null_mut()) };
}

/// `link` has to be that of the connection's transaction table, which keeps it alive.
pub(super) fn install(connection: &Connection, link: &Rc<Link>) -> Result<()> {
    let link = Rc::as_ptr(link).cast_mut().cast();
    // SAFETY: the connection is open, and holds a reference to the link until it is closed. The
    // client data is only compared with null.
    unsafe {
        match ffi::sqlite3_set_clientdata(connection.handle(), HAS_HOOK.as_ptr(), link, None) {
            ffi::SQLITE_OK => sqlite3_preupdate_hook(connection.handle(), Some(hook), link),
            code => return Err(Error::misuse(code, crate::memory::HEAP_IN_USE)),
        };
    }
    Ok(())
}

unsafe extern "C" fn hook(
    link: *mut c_void,
    connection: *mut ffi::sqlite3,
    operation: c_int,
    schema: Name,
    table: Name,
    old_rowid: i64,
    new_rowid: i64,
) {
    // SAFETY: `install` has set the data, and SQLite passes two names that outlive the call.
    let (link, schema, table) = unsafe {
        (
            &*link.cast::<Link>(),
            CStr::from_ptr(schema),
            CStr::from_ptr(table),
        )
    };
    let Some(recorder) = link.borrow().upgrade() else {
        return;
    };
    let Some(captured) = recorder.captured(schema) else {
        return;
    };
    let Some(layout) = captured.tables.get(&*table.to_string_lossy()) else {
        return;
    };
    let rowids = [
        (operation != ffi::SQLITE_INSERT).then_some(old_rowid),
        (operation != ffi::SQLITE_DELETE).then_some(new_rowid),
    ];
    // SAFETY: this is the connection's hook, and the rows are those that the operation has.
    if let Err(error) = unsafe { record(&recorder, connection, schema, layout, rowids) } {
        recorder.fail(error);
    }
}

/// # Safety
/// It must be called from the hook. The old and the new row have a rowid if they exist.
unsafe fn record(
    recorder: &Recorder,
    connection: *mut ffi::sqlite3,
    schema: &CStr,
    layout: &Layout,
    rowids: [Option<i64>; 2],
) -> Result<()> {
    // SAFETY: the hook is running.
    if !recorder.is_joined.get() || unsafe { sqlite3_preupdate_blobwrite(connection) } >= 0 {
        let what = "this write to a captured table cannot be recorded: use an SQL statement";
        return Err(Error::misuse(ffi::SQLITE_MISUSE, what));
    }
    let mut values = Vec::with_capacity(2 * layout.columns.len());
    let sides: [Side; 2] = [sqlite3_preupdate_old, sqlite3_preupdate_new];
    for (side, _) in sides
        .into_iter()
        .zip(rowids)
        .filter(|(_, row)| row.is_some())
    {
        for column in &layout.columns {
            // SAFETY: guaranteed by the caller. The values are used only during the hook.
            values.push(match unsafe { value(connection, side, column) }? {
                // SQLite stores a whole REAL as an integer.
                ValueRef::Integer(integer) if column.has_real_affinity => {
                    ValueRef::Real(integer as f64)
                }
                value => value,
            });
        }
    }
    let count = layout.columns.len();
    let row = |rowid: i64, values| (layout.table.has_rowid.then_some(rowid), values);
    let old = rowids[0].map(|rowid| row(rowid, &values[..count]));
    let new = rowids[1].map(|rowid| row(rowid, &values[values.len() - count..]));
    let mut pending = recorder.pending.borrow_mut();
    let mut own = pending.iter_mut().filter(|it| *it.schema == *schema);
    own.try_for_each(|it| it.log.push_rows(&layout.table, old, new).map_err(log_error))
}

/// # Safety
/// The hook must be running for an operation with this side, and the result must not outlive it.
unsafe fn value<'a>(
    connection: *mut ffi::sqlite3,
    side: Side,
    column: &'a StoredColumn,
) -> Result<ValueRef<'a>> {
    let failed = |code| Error::misuse(code, "cannot read a changed row to capture it");
    let mut value = std::ptr::null_mut();
    // SAFETY: guaranteed by the caller. The value is read in its own type, so its bytes stay in
    // place.
    unsafe {
        let code = side(connection, column.number, &raw mut value);
        if code != ffi::SQLITE_OK || value.is_null() {
            return Err(failed(code.max(ffi::SQLITE_ERROR)));
        }
        // `INSERT ... SELECT *` copies stored rows, which lack columns that were added later. For
        // those SQLite returns the constant that it also returns for no statement.
        if value == ffi::sqlite3_column_value(std::ptr::null_mut(), 0) {
            return Ok(column.value_if_missing().into());
        }
        // The type is read first, because a value that cannot be materialised becomes NULL.
        let kind = ffi::sqlite3_value_type(value);
        let is_empty = || ffi::sqlite3_value_bytes(value) == 0;
        let bytes = |start: *const u8| {
            if start.is_null() {
                Err(failed(ffi::SQLITE_NOMEM))
            } else {
                Ok(std::slice::from_raw_parts(
                    start,
                    ffi::sqlite3_value_bytes(value) as usize,
                ))
            }
        };
        Ok(match kind {
            ffi::SQLITE_INTEGER => ValueRef::Integer(ffi::sqlite3_value_int64(value)),
            ffi::SQLITE_FLOAT => ValueRef::Real(ffi::sqlite3_value_double(value)),
            ffi::SQLITE_TEXT => ValueRef::Text(bytes(ffi::sqlite3_value_text(value))?),
            ffi::SQLITE_BLOB if is_empty() => ValueRef::Blob(&[]),
            ffi::SQLITE_BLOB => ValueRef::Blob(bytes(ffi::sqlite3_value_blob(value).cast())?),
            _ => ValueRef::Null,
        })
    }
}
