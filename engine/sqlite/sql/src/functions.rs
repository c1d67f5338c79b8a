//! The SQL functions and collations that a connection has in addition to SQLite's.

mod application;
mod declared_types;
mod library;
mod math;
mod registration;

use std::ffi::{CStr, c_int, c_void};
use std::sync::Arc;

pub use application::{Aggregate, Function, FunctionError, FunctionResult, Functions};
use rusqlite::{Connection, ffi};

use super::watch::Watch;

/// The C signature of an SQL function: the context, the number of arguments and the arguments.
pub(super) type Callback =
    unsafe extern "C" fn(*mut ffi::sqlite3_context, c_int, *mut *mut ffi::sqlite3_value);

/// The flags of a function that depends on nothing but its arguments.
pub(super) const PURE: c_int = ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;

/// The functions that extensions have defined, which take precedence over built-in ones.
#[derive(Default)]
pub(super) struct Defined(Vec<(String, c_int)>);

impl Defined {
    pub(super) fn of(connection: &Connection) -> rusqlite::Result<Self> {
        let mut defined = Vec::new();
        connection.pragma_query(None, "function_list", |row| {
            if !row.get::<_, bool>("builtin")? {
                defined.push((row.get("name")?, row.get("narg")?));
            }
            Ok(())
        })?;
        Ok(Self(defined))
    }

    /// The name of each, and its number of arguments.
    pub(super) fn into_signatures(self) -> Vec<(String, c_int)> {
        self.0
    }

    pub(super) fn has(&self, name: &[u8], arguments: c_int) -> bool {
        self.0.iter().any(|(own_name, own_arguments)| {
            own_name.as_bytes().eq_ignore_ascii_case(name)
                && (*own_arguments == arguments || *own_arguments < 0)
        })
    }
}

/// Adds the built-in functions to a connection that belongs to no session.
pub fn add(connection: &Connection) -> rusqlite::Result<()> {
    add_built_in(connection, &Defined::default(), None)
}

pub(super) fn add_built_in(
    connection: &Connection,
    defined: &Defined,
    watch: Option<&Arc<Watch>>,
) -> rusqlite::Result<()> {
    math::add(connection, defined)?;
    for function in &*library::FUNCTIONS {
        if !defined.has(function.name.as_bytes(), function.arguments) {
            function.register(connection, watch)?;
        }
    }
    declared_types::add(connection)
}

/// Whether one call of this SQLite function can be slow even with values that are small enough for
/// the event loop: matching takes up to pattern x text steps. These functions cannot be replaced,
/// because the query planner uses an index only for the built-in ones.
pub(super) fn is_costly(name: &str) -> bool {
    name.eq_ignore_ascii_case("like") || name.eq_ignore_ascii_case("glob")
}

/// Registers a function, which replaces any of the same name.
///
/// # Safety
/// `function` must be safe to call with `user_data` as long as the connection is open.
pub(super) unsafe fn register(
    connection: &Connection,
    name: &CStr,
    arguments: c_int,
    flags: c_int,
    function: Callback,
    user_data: *mut c_void,
) -> rusqlite::Result<()> {
    // SAFETY: the connection is open, the name is NUL-terminated, and the caller guarantees the
    // rest.
    let code = unsafe {
        ffi::sqlite3_create_function_v2(
            connection.handle(),
            name.as_ptr(),
            arguments,
            ffi::SQLITE_UTF8 | flags,
            user_data,
            Some(function),
            None,
            None,
            None,
        )
    };
    match code {
        ffi::SQLITE_OK => Ok(()),
        code => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

/// Removes the modules of all virtual tables from a connection.
pub fn drop_modules(connection: &Connection) {
    // SAFETY: the handle is open, and null means that no module is kept.
    unsafe { rusqlite::ffi::sqlite3_drop_modules(connection.handle(), std::ptr::null_mut()) };
}
