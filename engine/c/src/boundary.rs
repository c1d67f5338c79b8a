//! The FFI boundary: validates pointers, and keeps panics from unwinding into C.

use std::ffi::{CStr, OsStr, c_char, c_int};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use ringlite_bindings::{Error, Result};

use crate::codes::{RINGLITE_BUG, RINGLITE_OK, failed};

/// Runs the body of an API function, and returns its result code.
pub(crate) fn call(work: impl FnOnce() -> Result<()>) -> c_int {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => RINGLITE_OK,
        Ok(Err(error)) => failed(&error),
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or(panic.downcast_ref::<&str>().copied());
            failed(&Error::of_node(format!(
                "internal error in Ringlite, please report it: {}",
                message.unwrap_or("no message")
            )));
            RINGLITE_BUG
        }
    }
}

/// Runs an API function that creates a handle. Stores the handle in `place`, or NULL on failure.
pub(crate) fn make<T>(
    place: Option<&mut MaybeUninit<Option<Box<T>>>>,
    work: impl FnOnce() -> Result<T>,
) -> c_int {
    call(|| {
        let place = non_null(place, "the output pointer for the handle")?.write(None);
        *place = Some(Box::new(work()?));
        Ok(())
    })
}

/// Frees a handle.
pub(crate) fn free<T>(handle: T) {
    call(|| {
        drop(handle);
        Ok(())
    });
}

/// Unwraps an argument that must not be NULL.
pub(crate) fn non_null<T>(argument: Option<T>, name: &str) -> Result<T> {
    argument.ok_or_else(|| Error::misuse(format!("{name} is NULL: pass a valid pointer")))
}

/// # Safety
/// `start` must be NULL, or point to a NUL-terminated string that is valid for `'a`.
unsafe fn bytes<'a>(start: *const c_char, name: &str) -> Result<&'a [u8]> {
    non_null((!start.is_null()).then_some(()), name)?;
    // SAFETY: it is not NULL, and the caller guarantees the rest.
    Ok(unsafe { CStr::from_ptr(start) }.to_bytes())
}

/// # Safety
/// As for [`bytes`].
pub(crate) unsafe fn text<'a>(start: *const c_char, name: &str) -> Result<&'a str> {
    // SAFETY: the caller guarantees the same conditions.
    let text = std::str::from_utf8(unsafe { bytes(start, name) }?);
    text.map_err(|error| Error::misuse(format!("{name} must be UTF-8: {error}")))
}

/// # Safety
/// As for [`bytes`].
pub(crate) unsafe fn path<'a>(start: *const c_char, name: &str) -> Result<&'a Path> {
    // SAFETY: the caller guarantees the same conditions.
    match unsafe { bytes(start, name) }? {
        [] => Err(Error::misuse(format!("{name} is empty: pass a path"))),
        path => Ok(OsStr::from_bytes(path).as_ref()),
    }
}

/// # Safety
/// `start` must be NULL, or point to `count` items that are valid for `'a`.
pub(crate) unsafe fn items<'a, T>(start: *const T, count: usize, name: &str) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    non_null((!start.is_null()).then_some(()), name)?;
    if std::alloc::Layout::array::<T>(count).is_err() {
        return Err(Error::misuse(format!(
            "{name} has the invalid length {count}: pass its actual, non-negative length"
        )));
    }
    // SAFETY: it is not NULL, its size fits in `isize`, and the caller guarantees the rest.
    Ok(unsafe { std::slice::from_raw_parts(start, count) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::ringlite_error_message;

    #[test]
    fn a_panic_becomes_an_error_and_leaves_no_handle() {
        let mut place = MaybeUninit::new(None::<Box<u8>>);
        let code = make(Some(&mut place), || panic!("on {}", "purpose"));
        assert_eq!(code, RINGLITE_BUG);
        // SAFETY: it was initialised.
        assert_eq!(unsafe { place.assume_init() }, None);
        // SAFETY: the message is valid until the next error.
        let message = unsafe { text(ringlite_error_message(), "the message") }.unwrap();
        assert!(message.ends_with("report it: on purpose"), "{message}");
    }
}
