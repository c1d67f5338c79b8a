//! Values, on their way into a statement and out of a row.

use std::ffi::{CStr, c_char, c_int, c_void};

use ringlite::Value as Stored;
use ringlite_common::{Error, Result};

use crate::border::items;

/// The type of NULL, and so of a value that is all zeros.
pub const RINGLITE_NULL: c_int = 0;
/// The type of a value that is in `integer`.
pub const RINGLITE_INTEGER: c_int = 1;
/// The type of a value that is in `real`.
pub const RINGLITE_REAL: c_int = 2;
/// The type of UTF-8 in `bytes` and `size`.
pub const RINGLITE_TEXT: c_int = 3;
/// The type of any bytes in `bytes` and `size`.
pub const RINGLITE_BLOB: c_int = 4;

/// A value of SQLite. It owns nothing, and needs no freeing. In one that the library makes, the
/// fields of other types are 0.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Value {
    /// One of RINGLITE_NULL to RINGLITE_BLOB.
    pub r#type: c_int,
    /// An integer.
    pub integer: i64,
    /// A floating-point number.
    pub real: f64,
    /// A text or a blob. Behind a text from a row stands a NUL; a parameter needs none.
    pub bytes: *const c_char,
    /// Its length in bytes, without that NUL.
    pub size: usize,
}

impl Value {
    /// # Safety
    /// The bytes of a text or a blob are NULL, or as many as it says.
    pub(crate) unsafe fn copy(&self) -> Result<Stored> {
        // SAFETY: the caller vouches for it.
        let bytes = || unsafe { items(self.bytes.cast::<u8>(), self.size, "a value's `bytes`") };
        match self.r#type {
            RINGLITE_NULL => Ok(Stored::Null),
            RINGLITE_INTEGER => Ok(Stored::Integer(self.integer)),
            RINGLITE_REAL => Ok(Stored::Real(self.real)),
            RINGLITE_TEXT => match std::str::from_utf8(bytes()?) {
                Ok(text) => Ok(Stored::Text(text.into())),
                Err(error) => Err(Error::misuse(format!(
                    "a text has to be UTF-8, so pass these bytes as a blob: {error}"
                ))),
            },
            RINGLITE_BLOB => Ok(Stored::Blob(bytes()?.into())),
            other => Err(Error::misuse(format!(
                "{other} is no type of a value: pass one of RINGLITE_NULL to RINGLITE_BLOB"
            ))),
        }
    }
}

/// The value NULL.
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

/// An integer as a value.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_integer(integer: i64) -> Value {
    Value {
        r#type: RINGLITE_INTEGER,
        integer,
        ..ringlite_null()
    }
}

/// A floating-point number as a value.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_real(real: f64) -> Value {
    Value {
        r#type: RINGLITE_REAL,
        real,
        ..ringlite_null()
    }
}

/// A text as a value, or NULL for NULL. It is not copied, and has to last until the value is used.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringlite_text(text: *const c_char) -> Value {
    if text.is_null() {
        return ringlite_null();
    }
    // SAFETY: the header asks for a valid text.
    let size = unsafe { CStr::from_ptr(text) }.count_bytes();
    Value {
        r#type: RINGLITE_TEXT,
        ..ringlite_blob(text.cast(), size)
    }
}

/// Bytes as a value. They are not copied, and have to last until the value is used. Where there are
/// none, `bytes` may be NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringlite_blob(bytes: *const c_void, size: usize) -> Value {
    Value {
        r#type: RINGLITE_BLOB,
        bytes: bytes.cast(),
        size,
        ..ringlite_null()
    }
}
