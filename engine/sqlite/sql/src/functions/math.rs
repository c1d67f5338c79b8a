//! SQLite's math functions (`SQLITE_ENABLE_MATH_FUNCTIONS`), which rusqlite's build omits. The
//! option can be set only in the build environment, which a crate cannot do for its users.
//!
//! As in SQLite, an argument or a result that is not a number gives NULL.

use std::f64::consts::PI;
use std::ffi::{CStr, c_int};

use rusqlite::{Connection, ffi};

use super::{Defined, PURE, register};

#[derive(Clone, Copy)]
enum Body {
    /// A constant.
    Constant(f64),
    /// A function of one number.
    One(fn(f64) -> f64),
    /// A function of one number that leaves integers as they are.
    Rounding(fn(f64) -> f64),
    /// A function of two numbers.
    Two(fn(f64, f64) -> f64),
}

/// The SQL name and the implementation of each function.
static FUNCTIONS: [(&CStr, Body); 30] = [
    (c"acos", Body::One(f64::acos)),
    (c"acosh", Body::One(f64::acosh)),
    (c"asin", Body::One(f64::asin)),
    (c"asinh", Body::One(f64::asinh)),
    (c"atan", Body::One(f64::atan)),
    (c"atan2", Body::Two(f64::atan2)),
    (c"atanh", Body::One(f64::atanh)),
    (c"ceil", Body::Rounding(f64::ceil)),
    (c"ceiling", Body::Rounding(f64::ceil)),
    (c"cos", Body::One(f64::cos)),
    (c"cosh", Body::One(f64::cosh)),
    (c"degrees", Body::One(|x| x * (180.0 / PI))),
    (c"exp", Body::One(f64::exp)),
    (c"floor", Body::Rounding(f64::floor)),
    (c"ln", Body::One(|x| logarithm(x, f64::ln))),
    (c"log", Body::One(|x| logarithm(x, f64::log10))),
    (c"log", Body::Two(logarithm_to_base)),
    (c"log10", Body::One(|x| logarithm(x, f64::log10))),
    (c"log2", Body::One(|x| logarithm(x, f64::log2))),
    (c"mod", Body::Two(|x, y| x % y)),
    (c"pi", Body::Constant(PI)),
    (c"pow", Body::Two(f64::powf)),
    (c"power", Body::Two(f64::powf)),
    (c"radians", Body::One(|x| x * (PI / 180.0))),
    (c"sin", Body::One(f64::sin)),
    (c"sinh", Body::One(f64::sinh)),
    (c"sqrt", Body::One(f64::sqrt)),
    (c"tan", Body::One(f64::tan)),
    (c"tanh", Body::One(f64::tanh)),
    (c"trunc", Body::Rounding(f64::trunc)),
];

/// NULL where the logarithm is undefined, including at 0.
fn logarithm(x: f64, of: impl Fn(f64) -> f64) -> f64 {
    if x > 0.0 { of(x) } else { f64::NAN }
}

/// NULL also for a base of at most 1, as in SQLite.
fn logarithm_to_base(base: f64, x: f64) -> f64 {
    if base > 1.0 {
        logarithm(x, f64::ln) / base.ln()
    } else {
        f64::NAN
    }
}

/// Adds the functions to a connection.
pub(super) fn add(connection: &Connection, defined: &Defined) -> rusqlite::Result<()> {
    for (name, body) in &FUNCTIONS {
        let arguments = match body {
            Body::Constant(_) => 0,
            Body::One(_) | Body::Rounding(_) => 1,
            Body::Two(_) => 2,
        };
        if defined.has(name.to_bytes(), arguments) {
            continue;
        }
        let body = std::ptr::from_ref(body).cast_mut().cast();
        // SAFETY: the body is a static, and has the type that `call` expects as user data.
        unsafe { register(connection, name, arguments, PURE, call, body)? };
    }
    Ok(())
}

unsafe extern "C" fn call(
    context: *mut ffi::sqlite3_context,
    count: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: the user data is the static body that `add` registered with this function.
    let body = unsafe { *ffi::sqlite3_user_data(context).cast::<Body>() };
    let mut numbers = [0.0; 2];
    let mut is_integer = false;
    for (position, number) in (0..count as usize).zip(&mut numbers) {
        // SAFETY: SQLite passes `count` values.
        unsafe {
            let value = *arguments.add(position);
            is_integer = match ffi::sqlite3_value_numeric_type(value) {
                ffi::SQLITE_INTEGER => true,
                ffi::SQLITE_FLOAT => false,
                // The result is NULL unless it is set.
                _ => return,
            };
            *number = ffi::sqlite3_value_double(value);
        }
    }
    let [x, y] = numbers;
    let result = match body {
        Body::Constant(constant) => constant,
        Body::Rounding(_) if is_integer => {
            // SAFETY: a rounding function has one argument, which is an integer.
            unsafe {
                let value = ffi::sqlite3_value_int64(*arguments);
                ffi::sqlite3_result_int64(context, value);
            }
            return;
        }
        Body::One(function) | Body::Rounding(function) => function(x),
        Body::Two(function) => function(x, y),
    };
    // SAFETY: the context belongs to this call. SQLite converts NaN to NULL.
    unsafe { ffi::sqlite3_result_double(context, result) };
}
