//! Values of parameters and results.

use std::ffi::{CStr, c_char, c_int, c_void};

use ringlite_bindings::{Error, Result, Value as Stored};
use rusqlite::types::ValueRef;

use crate::boundary::items;

/// Value type: NULL. A zero-initialised value has this type.
pub const RINGLITE_NULL: c_int = 0;
/// Value type: an integer in `integer`.
pub const RINGLITE_INTEGER: c_int = 1;
/// Value type: a floating-point number in `real`.
pub const RINGLITE_REAL: c_int = 2;
/// Value type: UTF-8 text in `bytes` and `size`.
pub const RINGLITE_TEXT: c_int = 3;
/// Value type: binary data in `bytes` and `size`.
pub const RINGLITE_BLOB: c_int = 4;

/// A SQLite value. It owns no memory, and is not freed. In values from the library, the fields for
/// other types are 0.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Value {
    /// One of RINGLITE_NULL to RINGLITE_BLOB.
    pub r#type: c_int,
    /// An integer.
    pub integer: i64,
    /// A floating-point number.
    pub real: f64,
    /// TEXT or BLOB data. TEXT from a row is NUL-terminated; a parameter need not be.
    pub bytes: *const c_char,
    /// The length of `bytes`, excluding any terminating NUL.
    pub size: usize,
}

impl Value {
    /// # Safety
    /// For TEXT and BLOB values, `bytes` must be NULL or point to `size` bytes.
    pub(crate) unsafe fn copy(&self) -> Result<Stored> {
        // SAFETY: guaranteed by the caller.
        let bytes = || unsafe { items(self.bytes.cast::<u8>(), self.size, "a value's `bytes`") };
        match self.r#type {
            RINGLITE_NULL => Ok(Stored::Null),
            RINGLITE_INTEGER => Ok(Stored::Integer(self.integer)),
            RINGLITE_REAL => Ok(Stored::Real(self.real)),
            RINGLITE_TEXT => match std::str::from_utf8(bytes()?) {
                Ok(text) => Ok(Stored::Text(text.into())),
                Err(error) => Err(Error::misuse(format!(
                    "a TEXT value must be UTF-8, so pass these bytes as a blob: {error}"
                ))),
            },
            RINGLITE_BLOB => Ok(Stored::Blob(bytes()?.into())),
            other => Err(Error::misuse(format!(
                "{other} is not a value type: pass one of RINGLITE_NULL to RINGLITE_BLOB"
            ))),
        }
    }
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Self {
        // `memcmp` and similar functions require a valid pointer even for zero bytes.
        let blob = |bytes: &[u8]| match bytes {
            [] => ringlite_blob(c"".as_ptr().cast(), 0),
            bytes => ringlite_blob(bytes.as_ptr().cast(), bytes.len()),
        };
        match value {
            ValueRef::Null => ringlite_null(),
            ValueRef::Integer(integer) => ringlite_integer(integer),
            ValueRef::Real(real) => ringlite_real(real),
            ValueRef::Text(text) => Self {
                r#type: RINGLITE_TEXT,
                ..blob(text)
            },
            ValueRef::Blob(bytes) => blob(bytes),
        }
    }
}

/// Returns a NULL value.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_null() -> Value {
    Value {
        r#type: RINGLITE_NULL,
        integer: 0,
        real: 0.0,
        bytes: std::ptr::null(),
        size: 0,
    }
}

/// Returns an INTEGER value.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_integer(integer: i64) -> Value {
    Value {
        r#type: RINGLITE_INTEGER,
        integer,
        ..ringlite_null()
    }
}

/// Returns a REAL value.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_real(real: f64) -> Value {
    Value {
        r#type: RINGLITE_REAL,
        real,
        ..ringlite_null()
    }
}

/// Returns a TEXT value, or a NULL value for NULL. The string is not copied, and must stay valid
/// until the value is used.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_text(text: *const c_char) -> Value {
    if text.is_null() {
        return ringlite_null();
    }
    // SAFETY: the header requires a valid string.
    let size = unsafe { CStr::from_ptr(text) }.count_bytes();
    Value {
        r#type: RINGLITE_TEXT,
        ..ringlite_blob(text.cast(), size)
    }
}

/// Returns a BLOB value. The bytes are not copied, and must stay valid until the value is used.
/// `bytes` may be NULL if `size` is 0.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_blob(bytes: *const c_void, size: usize) -> Value {
    Value {
        r#type: RINGLITE_BLOB,
        bytes: bytes.cast(),
        size,
        ..ringlite_null()
    }
}
